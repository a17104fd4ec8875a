// Lists what can be restored in one repository or in all, with the latest deletion first.

import { html } from './vendor/preact-htm.js';
import { SearchField, param } from './address.js';
import { call } from './api.js';
import { Restore, restoreResult, undeleteCommand } from './deletion.js';
import { Action } from './dialog.js';
import { Pager, usePage } from './pager.js';
import { Answer, Command, Table, Time } from './ui.js';
import { bytes, duration, list, sh, short, shortened } from './words.js';

/**
 * @import { Fields } from './dialog.js'
 * @import { Bin, BinnedManifest } from './schemas.js'
 * @typedef {ReturnType<typeof binRows>[number]} Row
 */

const PAGE_SIZE = 50;
/** Each request reads all selected bins, so the list of all repositories is refreshed less often. */
const REFRESH_INTERVAL_MS = 10_000, ALL_BINS_INTERVAL_MS = 60_000;
/** The parameters of the address. */
const SEARCH = 'bin', PAGES = 'bin-page';

/**
 * Loads the page of the recycle bin that the address selects.
 * @param {string} [repository]
 */
export function useRecycleBin(repository) {
  const search = param(SEARCH);
  const query = new URLSearchParams({ limit: String(PAGE_SIZE), ...repository && { repository }, sort: 'newest', search });
  /** @type {ReturnType<typeof usePage<Bin>>} */
  const page = usePage(`/bin?${query}`, repository ? REFRESH_INTERVAL_MS : ALL_BINS_INTERVAL_MS, PAGES);
  return { ...page, search, isEmpty: !page.data?.manifests.length && !page.previous && !search };
}

/**
 * Returns one row for each deleted tag or untagged manifest. The tags of a deletion precede its platforms and signatures.
 * @param {BinnedManifest[]} manifests
 */
const binRows = manifests => manifests.flatMap(entry => (entry.tags.length ? entry.tags : ['']).map(tag => ({
  ...entry,
  tag,
  name: tag ? `${entry.repository}:${tag}` : `${entry.repository}@${entry.digest}`,
  others: entry.tags.filter(other => other !== tag).map(other => `${entry.repository}:${other}`),
}))).sort((one, other) => (other.since ?? 0) - (one.since ?? 0) || Number(!one.tag) - Number(!other.tag));

/**
 * Lists the latest deletions, down to the log index `since`.
 * @param {Bin} bin
 * @param {number} since
 */
function undoneDeletions({ manifests, last }, since) {
  const isSelected = (/** @type {BinnedManifest} */ entry) => (entry.since ?? 0) >= since;
  const rows = binRows(manifests.filter(isSelected));
  return html`<p><strong>Selected deletions:</strong> ${rows.map(row => row.tag || short(row.digest)).join(', ') || 'none'}${
    last && manifests.every(isSelected) && ', and earlier ones'}</p>`;
}

/** @param {{repository: string, rows: Row[], done: () => void}} props */
function RestoreAll({ repository, rows, done }) {
  const deletions = rows.filter((row, index) => row.since && row.since !== rows[index - 1]?.since);
  /** @param {Fields} fields */
  const request = ({ since }) => ({ name: repository, since: since ? Number(since) : undefined });
  /** @param {Fields} fields */
  const run = async fields => restoreResult([await call('POST', '/restore', request(fields))]).view;
  /** @type {(fields: Fields) => import('./dialog.js').Preview<Bin>} */
  const preview = ({ since }) => ({
    load: () => call('GET', `/bin?${new URLSearchParams({ repository, sort: 'newest', limit: String(PAGE_SIZE) })}`),
    view: bin => undoneDeletions(bin, Number(since)),
    effect: bin => bin.manifests[0]?.since,
  });
  return html`<${Action} label="Restore all …" title="Restore ${repository}" submitLabel="Restore" subject=${rows.map(row => [row.name, row.since])}
    command=${(/** @type {Fields} */ fields) => undeleteCommand(request(fields))} preview=${preview} run=${run} done=${done}>${(/** @type {Fields} */ { since }) => html`
    <label>Deletions to undo<select name="since"><option value="">All in the recycle bin</option>
      ${deletions.map(row => html`<option value=${row.since}>${row.tag || shortened(row.digest)} and all later ones</option>`)}</select></label>
    <p>The images and their tags are restored in all regions, including those on other pages or hidden by the filter.</p>
    ${!since && html`<p>If an image still exists, its deleted tags are restored only if retention deleted them.</p>`}`}<//>`;
}

/** @param {{repository?: string, bin: Bin, done: () => void}} props */
function Entries({ repository, bin, done }) {
  const rows = binRows(bin.manifests), canRestore = rows.some(row => row.allowed.restore);
  /** @type {import('./ui.js').Column<Row>[]} */
  const columns = [
    repository ? ['Tag', row => row.tag || 'untagged', 'tag']
      : ['Image', row => html`<a href="#/images/${row.repository}">${row.repository}${row.tag && `:${row.tag}`}</a>`, 'tag'],
    ['Digest', row => html`<code>${short(row.digest)}</code>`],
    ['Deleted', row => html`<${Time} at=${Date.now() - row.deleted_seconds_ago * 1000} /> by ${row.deleted_by || 'unknown'}`],
    ['Size', row => row.bytes ? bytes(row.bytes) : '–', 'number'],
    ['Permanent deletion', row => {
      const clusters = bin.in_use?.[`${row.repository}@${row.digest}`];
      if (row.is_image_kept) return 'not while the image exists';
      return clusters ? `not while in use in ${list(clusters)}` : `in ${duration(row.seconds_left)}`;
    }],
  ];
  if (canRestore) {
    columns.push(['Actions', row => row.allowed.restore && html`<${Restore} label="Restore …" request=${{ name: row.name }}
      digest=${row.digest} others=${row.others} isImageKept=${row.is_image_kept} done=${done} />`]);
  }
  return html`<${Table} stacked of="Recycle bin" columns=${columns} rows=${rows} id=${(/** @type {Row} */ row) => row.name + row.digest} />
    ${repository && canRestore && html`<div class="buttons left"><${RestoreAll} repository=${repository} rows=${rows} done=${done} /></div>`}`;
}

/** @param {{repository?: string, page: ReturnType<typeof useRecycleBin>, done: () => void}} props */
export function RecycleBin({ repository, page, done }) {
  const empty = page.previous ? 'No deleted images on this page.'
    : page.search ? html`No deleted images match <strong>${page.search}</strong>.` : 'The recycle bin is empty.';
  return html`<h2 id="recycle-bin">Recycle bin</h2>
    <div class="row"><${SearchField} label="Filter deleted images" name=${SEARCH} pager=${PAGES}
      placeholder=${repository ? 'Tag or digest' : 'Name or digest'} /></div>
    <${Answer} of=${page} what="recycle bin">${(/** @type {Bin} */ bin) =>
      bin.manifests.length ? html`<${Entries} repository=${repository} bin=${bin} done=${done} />` : html`<p>${empty}</p>`}<//>
    <${Pager} page=${page} of="the recycle bin" />
    ${!repository && html`<p class="quiet">A deleted tag whose image still exists is listed on its repository's page.</p>`}
    <${Command} text=${repository ? sh`roadstead recycle-bin list ${repository}` : 'roadstead recycle-bin list'}>CLI equivalent:<//>`;
}
