// The page of one repository: its tags, with search and sorting, and its recycle bin.

import { html, useEffect, useRef } from './vendor/preact-htm.js';
import { ChoiceField, SearchField, choice, param } from './address.js';
import { named, registryUrl, useLive } from './api.js';
import { AttachedTo, parseAttachedTag } from './attachments.js';
import { Badges, LastPull } from './badges.js';
import { Delete, useDeletion } from './deletion.js';
import { isChart } from './helm.js';
import { Menu } from './menu.js';
import { Pager, usePage } from './pager.js';
import { Promote, mayPromote } from './promote.js';
import { PullCommand } from './pull-command.js';
import { usePullCounts } from './pulls.js';
import { RecycleBin, useRecycleBin } from './recycle-bin.js';
import { Answer, Command, Table, Time } from './ui.js';
import { bytes, counted, sh, short } from './words.js';

/** @import { ImageRow, RepositoryShown, WhoAmI } from './schemas.js' */

const PAGE_SIZE = 50;
const REFRESH_INTERVAL_MS = 10_000;
const ORDERS = { newest: 'Newest first', oldest: 'Oldest first', name: 'Name' };
const IMAGE_CONFIG_TYPES = ['application/vnd.oci.image.config.v1+json', 'application/vnd.docker.container.image.v1+json'];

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
        <${Delete} label="Delete …" name="${name}:${row.tag}" digest=${row.digest} kind=${row.attachment?.kind} done=${deleted} />`}<//>`]);
  }
  return html`<${Table} stacked of="Tags of ${name}" columns=${columns} rows=${rows} id=${(/** @type {ImageRow} */ row) => row.tag} />${pulls.note}`;
}

/** @param {{page: RepositoryShown, me: WhoAmI}} props */
export function Visibility({ page, me }) {
  const rule = page.is_public ? 'Anyone can pull without logging in.'
    : `Pulls require permission${page.has_anonymous_networks ? ', except from the networks in the anonymous-from policy' : ''}.`;
  return html`${page.is_public !== undefined && html`<p>${visibilityBadge(page.is_public)} ${rule}</p>`}
    ${page.is_frozen && html`<p><span class="badge">Frozen</span> Pushes and deletions are refused.${' '}
      ${me.administers.includes('*') ? html`<a href="#/policies?effective=${encodeURIComponent(page.name)}">View or lift the freeze</a>`
        : 'A registry administrator can lift the freeze.'}</p>`}`;
}

/** @param {boolean} isPublic */
export const visibilityBadge = isPublic => html`<span class=${isPublic ? 'badge ill' : 'badge'}>${isPublic ? 'Public' : 'Private'}</span>`;

/**
 * Shows the command that pulls the first image among `tags`, or else the first file. A chart has its commands on its own page.
 * @param {{name: string, tags: ImageRow[]}} props
 */
function FirstPull({ name, tags }) {
  const pullable = tags.filter(row => !parseAttachedTag(row.tag) && row.badges?.decision !== 'deny');
  const image = pullable.find(row => row.artifact_type ? IMAGE_CONFIG_TYPES.includes(row.artifact_type) : row.platforms.length);
  const file = image ? undefined : pullable.find(row => row.artifact_type && !isChart({ config: { mediaType: row.artifact_type } }));
  /** @type {import('./api.js').Live<Parameters<typeof PullCommand>[0]['image']>} */
  const contents = useLive(file && `/contents/${named(name)}@${file.digest}`);
  if (image) return html`<${Command} text=${sh`docker pull ${registryUrl.host}/${name}:${image.tag}`} />`;
  return contents.data && html`<${PullCommand} image=${contents.data} tag=${file?.tag} />`;
}

/**
 * Keeps the last responses while others load, so that the search box does not move. `newest` has the newest tags.
 * @param {{name: string, shown?: RepositoryShown, newest?: RepositoryShown, me: WhoAmI}} props
 */
function Summary({ name, shown, newest, me }) {
  const kept = useRef({ shown, newest });
  kept.current = { shown: shown ?? kept.current.shown, newest: newest ?? kept.current.newest };
  const page = kept.current.shown;
  if (!page) return null;
  return html`${page.description && html`<p>${page.description}</p>`}<${Visibility} page=${page} me=${me} />
    <${FirstPull} name=${name} tags=${kept.current.newest?.tags ?? []} />
    <p class="quiet">${counted(page.manifests, 'manifest')}. Last pull: <${LastPull} at=${page.pulled_at_ms} />.
      ${' '}The last pull of each image is accurate to a day.</p>`;
}

/** @param {{name: string, me: WhoAmI}} props */
export function Repository({ name, me }) {
  const search = param('search'), sort = choice('sort', ORDERS);
  const path = `/repositories/${named(name)}?limit=${PAGE_SIZE}&badges=true`;
  /** @type {ReturnType<typeof usePage<RepositoryShown>>} */
  const tags = usePage(`${path}&sort=${sort}&search=${encodeURIComponent(search)}`, REFRESH_INTERVAL_MS);
  const showsNewest = sort === 'newest' && !search && !tags.previous;
  /** @type {import('./api.js').Live<RepositoryShown>} */
  const newest = useLive(!showsNewest && `${path}&sort=newest`);
  const bin = useRecycleBin(name);
  const reload = () => [tags, newest, bin].forEach(live => live.again());
  const { notice, isDeleted, onDeleted, onRestored } = useDeletion(reload);
  // Once shown, the recycle bin stays, so that its filter keeps the focus.
  const hasBin = useRef(false);
  hasBin.current ||= !bin.isEmpty || Boolean(bin.problem);
  // A link to a deleted image leads to the recycle bin, which is below the tags.
  const seeksBin = useRef(Boolean(bin.search)), isLoaded = Boolean(bin.data && (tags.data || tags.problem));
  useEffect(() => {
    if (!isLoaded || !seeksBin.current) return;
    seeksBin.current = false;
    document.getElementById('recycle-bin')?.scrollIntoView();
  }, [isLoaded]);
  // A repository ceases to exist with its last image, but its recycle bin remains.
  const isMissing = tags.problem?.status === 404;
  const isEmptied = isMissing && (isDeleted || !bin.isEmpty);
  const empty = tags.previous || tags.next ? 'No tags on this page.'
    : search ? html`No tags match <strong>${search}</strong>.` : 'This repository has no tags.';
  return html`<p><a href="#/images">← All repositories</a></p><h1>${name}</h1>${notice}
    ${!isMissing && html`<${Summary} name=${name} me=${me} shown=${tags.data} newest=${showsNewest ? tags.data : newest.data} />`}
    ${!isEmptied && html`<div class="row" role="search">
      <${SearchField} label="Search tags" name="search" /><${ChoiceField} label="Sort by" name="sort" choices=${ORDERS} /></div>`}
    ${isEmptied ? html`<p>This repository has no images.</p>` : html`
      <${Answer} of=${isMissing ? { problem: tags.problem } : tags} what=${name}>${(/** @type {RepositoryShown} */ page) => html`
        ${page.tags.length ? html`<${Tags} name=${name} page=${page} me=${me} reload=${reload} onDeleted=${onDeleted} />`
          : html`<p>${empty}</p>`}`}<//>
      <${Pager} page=${tags} of="tags" />`}
    <${Command} text=${sh`roadstead image list ${name} --sort ${sort} ${search ? [`--search=${search}`] : []}`}>CLI equivalent:<//>
    ${hasBin.current && html`<${RecycleBin} repository=${name} page=${bin} done=${onRestored} />`}`;
}
