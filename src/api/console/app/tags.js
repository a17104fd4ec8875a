// The page of one repository: its tags, with search and sorting, and its recycle bin.

import { html, useEffect, useRef, useState } from './vendor/preact-htm.js';
import { named, registryUrl } from './api.js';
import { AttachedTo, parseAttachedTag } from './attachments.js';
import { Badges, LastPull } from './badges.js';
import { Delete, RecycleBin, useDeletion } from './deletion.js';
import { Menu } from './menu.js';
import { Pager, usePage } from './pager.js';
import { Promote, mayPromote } from './promote.js';
import { usePullCounts } from './pulls.js';
import { Answer, Command, Table, Time } from './ui.js';
import { bytes, counted, sh, short } from './words.js';

/**
 * @import { ImageRow, RepositoryShown, WhoAmI } from './schemas.js'
 * @typedef {Event & {currentTarget: {value: string}}} FieldEvent
 */

const PAGE_SIZE = 50;
const REFRESH_INTERVAL_MS = 10_000;
const SEARCH_DELAY_MS = 250;
const ORDERS = { newest: 'Newest first', oldest: 'Oldest first', name: 'Name' };

/**
 * Returns `text` once the user pauses typing, because each search may read all tags.
 * @param {string} text
 */
export function useDebounced(text) {
  const [debounced, setDebounced] = useState(text);
  useEffect(() => {
    const timer = setTimeout(() => setDebounced(text), SEARCH_DELAY_MS);
    return () => clearTimeout(timer);
  }, [text]);
  return debounced;
}

/**
 * @param {{name: string, page: RepositoryShown, me: WhoAmI, reload: () => void,
 *   onDeleted: ReturnType<typeof useDeletion>['onDeleted']}} props
 */
function Tags({ name, page: { tags, allowed }, me, reload, onDeleted }) {
  const pulls = usePullCounts(name, me);
  const entries = tags.map(row => ({ ...row, attachment: parseAttachedTag(row.tag) }));
  // An attachment keeps its own row if its image is untagged, deleted or on another page.
  const rows = entries.filter(({ attachment }) => !attachment || !entries.some(row => !row.attachment && row.digest === attachment.subject));
  /** @param {ImageRow} image */
  const attachments = image => entries.filter(row => row.attachment?.subject === image.digest)
    .map(row => html`<div class="quiet">↳ <a href="#/image/${name}:${row.tag}">${row.attachment?.kind}</a></div>`);
  /** @type {import('./ui.js').Column<typeof rows[number]>[]} */
  const columns = [
    ['Tag', row => html`<a href="#/image/${name}:${row.tag}">${row.tag}</a><div class="quiet"><code>${short(row.digest)}</code></div>
      ${attachments(row)}`, 'tag'],
    ['Status', row => row.attachment ? AttachedTo({ repository: name, attachment: row.attachment }) : html`<${Badges} of=${row.badges} />`],
    ['Pushed', row => html`${row.pushed_at_ms ? html`<${Time} at=${row.pushed_at_ms} />` : 'unknown'}
      <div class="quiet">by\u00a0${row.pushed_by || 'unknown'}</div>`],
    ['Last pull', row => html`<${LastPull} at=${row.pulled_at_ms} />${pulls.countOf(row.digest)}`],
    ['Size', row => bytes(row.bytes), 'number'],
    ['Platforms', row => row.platforms.join(', ') || '–'],
    ['Stored in', row => row.complete_in.length
      ? row.complete_in.map((region, index) => html`${index > 0 && ', '}<span class="nowrap">${region}</span>`) : 'no region'],
  ];
  /** @param {import('./deletion.js').Deletion} deletion */
  const deleted = deletion => onDeleted(deletion, allowed);
  if (allowed.delete || mayPromote(me)) {
    columns.push(['Actions', row => html`<${Menu} of=${row.tag}>
      ${mayPromote(me) && !row.attachment && html`<${Promote} repository=${name} digest=${row.digest} tag=${row.tag} done=${reload} />`}
      ${allowed.delete && !row.badges?.immutable && !row.badges?.held && html`
        <${Delete} label="Delete …" name="${name}:${row.tag}" kind=${row.attachment?.kind} done=${deleted} />`}<//>`]);
  }
  return html`<${Table} stacked of="Tags of ${name}" columns=${columns} rows=${rows} id=${(/** @type {ImageRow} */ row) => row.tag} />${pulls.note}`;
}

/** @param {{page: RepositoryShown}} props */
export function Visibility({ page }) {
  const rule = page.is_public ? 'Anyone can pull without logging in.'
    : `Pulls require permission${page.has_anonymous_networks ? ', except from the networks in the anonymous-from policy' : ''}.`;
  return html`${page.is_public !== undefined && html`<p>${visibilityBadge(page.is_public)} ${rule}</p>`}
    ${page.is_frozen && html`<p><span class="badge">Frozen</span> Pushes and deletions are refused.</p>`}`;
}

/** @param {boolean} isPublic */
export const visibilityBadge = isPublic => html`<span class=${isPublic ? 'badge ill' : 'badge'}>${isPublic ? 'Public' : 'Private'}</span>`;

/**
 * Keeps the last page while a search loads or matches nothing, so that the search box does not move.
 * @param {{name: string, latest?: RepositoryShown, isSearching: boolean}} props
 */
function Summary({ name, latest, isSearching }) {
  const kept = useRef(latest);
  if (latest && !isSearching) kept.current = latest;
  const page = kept.current;
  if (!page) return null;
  const tag = page.tags.find(row => row.platforms.length && !parseAttachedTag(row.tag) && row.badges?.decision !== 'deny')?.tag;
  return html`${page.description && html`<p>${page.description}</p>`}<${Visibility} page=${page} />
    ${tag && html`<${Command} text=${sh`docker pull ${registryUrl.host}/${name}:${tag}`} />`}
    <p class="quiet">${counted(page.manifests, 'manifest')}. Last pull: <${LastPull} at=${page.pulled_at_ms} />.
      ${' '}The last pull of each image is accurate to a day.</p>`;
}

/** @param {{name: string, me: WhoAmI}} props */
export function Repository({ name, me }) {
  const [typed, setTyped] = useState('');
  const [sort, setSort] = useState('newest');
  const search = useDebounced(typed.trim());
  /** @type {ReturnType<typeof usePage<RepositoryShown>>} */
  const tags = usePage(`/repositories/${named(name)}?limit=${PAGE_SIZE}&badges=true&sort=${sort}&search=${encodeURIComponent(search)}`,
    REFRESH_INTERVAL_MS);
  /** @type {ReturnType<typeof usePage<import('./schemas.js').Bin>>} */
  const bin = usePage(`/bin?limit=${PAGE_SIZE}&repository=${encodeURIComponent(name)}`);
  const { notice, isDeleted, onDeleted, onRestored } = useDeletion(() => {
    tags.again();
    bin.again();
  });
  // A repository ceases to exist with its last image, but its recycle bin remains.
  const isMissing = tags.problem?.status === 404;
  const isEmptied = isMissing && (isDeleted || Boolean(bin.data?.manifests.length));
  const empty = tags.previous || tags.next ? 'No tags on this page.'
    : search ? html`No tags match <strong>${search}</strong>.` : 'This repository has no tags.';
  return html`<p><a href="#/images">← All repositories</a></p><h1>${name}</h1>${notice}
    ${!isMissing && html`<${Summary} name=${name} latest=${tags.data} isSearching=${Boolean(search)} />`}
    <form class="row" role="search" onSubmit=${(/** @type {Event} */ event) => event.preventDefault()}>
      <label>Search tags<input type="search" value=${typed}
        onInput=${(/** @type {FieldEvent} */ event) => setTyped(event.currentTarget.value)} /></label>
      <label>Sort by<select value=${sort} onChange=${(/** @type {FieldEvent} */ event) => setSort(event.currentTarget.value)}>
        ${Object.entries(ORDERS).map(([value, label]) => html`<option value=${value}>${label}</option>`)}</select></label></form>
    ${isEmptied ? html`<p>This repository has no images.</p>` : html`
      <${Answer} of=${isMissing ? { problem: tags.problem } : tags} what=${name}>${(/** @type {RepositoryShown} */ page) => html`
        ${page.tags.length ? html`<${Tags} name=${name} page=${page} me=${me} reload=${tags.again} onDeleted=${onDeleted} />`
          : html`<p>${empty}</p>`}`}<//>
      <${Pager} page=${tags} of="tags" />`}
    <${Command} text=${sh`roadstead image list ${name} --sort ${sort} ${search ? [`--search=${search}`] : []}`}>CLI equivalent:<//>
    <${RecycleBin} repository=${name} page=${bin} done=${onRestored} />`;
}
