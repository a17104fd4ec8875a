// Finds images by name, digest, layer or vulnerability. Each search is one `roadstead image find`, so both list the same images.

import { html } from './vendor/preact-htm.js';
import { registryUrl, useLive } from './api.js';
import { parseAttachedTag } from './attachments.js';
import { Pager, usePage } from './pager.js';
import { Answer, Command, Loading, Table, Time } from './ui.js';
import { counted, duration, list, number, option, sh, short } from './words.js';

/** @import { FoundImage, NameLookup, SearchResults } from './schemas.js' */

/** The parameter of the address that holds the page of the matching images. */
export const IMAGE_PAGES = 'image-page';
const PAGE_SIZE = 100;
/** @type {Record<string, string>} */
const STATUSES = { truncated: 'unknown: findings truncated', scan_failed: 'unknown: scan failed', not_scanned: 'unknown: not scanned' };

/**
 * Other databases' IDs, such as GO-2024-2687, must be in upper case, which no repository name is.
 * @param {string} text
 */
const isVulnerabilityId = text => /^(CVE-\d{4}-\d{4,}|GHSA(-\w{4}){3})$/i.test(text) || /^[A-Z]{2,}-\d{4}[-:]\d+$/.test(text);

/**
 * Returns the reference in a command such as `docker pull` or `helm install`, or else `pasted` itself, without quotes and a scheme.
 * @param {string} pasted
 */
function referenceIn(pasted) {
  const words = pasted.trim().split(/\s+/).map(word => word.replace(/^--image=/, '').replace(/^["'`]|["'`]$/g, ''));
  /** @param {string} name */
  const after = name => words.find((_, index) => words[index - 1] === name);
  const operands = words.filter((word, index) => !word.startsWith('-') && words[index - 1] !== '--platform');
  const word = words.length === 1 ? words[0]
    : operands.find(operand => operand.includes('/')) ?? operands.find((_, index) => operands[index - 1] === 'pull');
  if (word === undefined) return pasted.trim();
  // Helm writes the `+` of a version as `_` in the tag.
  const version = word.startsWith('oci://') && after('--version')?.replaceAll('+', '_');
  // Clients name the request's URL in their errors.
  const url = /^https?:\/\/([^/]+)\/v2\/(.+)\/(?:manifests|blobs)\/([^/]+?):?$/.exec(word);
  if (url) return `${url[1]}/${url[2]}${url[3].includes(':') ? '@' : ':'}${url[3]}`;
  return word.replace(/^[a-z-]+:\/\//, '').replace(/…$/, '') + (version ? `:${version}` : '');
}

/**
 * Returns the text to search for, and the host name of another registry that it omits. Returns nothing while that is undecided.
 * @param {string} pasted
 * @returns {{ text: string, host?: string } | undefined}
 */
export function useSearchTerm(pasted) {
  const reference = referenceIn(pasted);
  const [, host, path] = /^([^/@]*[.:][^/@]*|localhost)\/(.*)$/.exec(reference) ?? [];
  const isOwnHost = host === registryUrl.host || host === location.host;
  // A repository's name can start with what looks like a host, as in `quay.io/team/app`.
  /** @type {import('./api.js').Live<NameLookup>} */
  const { data, problem } = useLive(host && !isOwnHost && `/names?name=${encodeURIComponent(`${host}/${path.split(/[:@]/)[0]}`)}`);
  if (!host || data?.exists) return { text: reference };
  if (isOwnHost || data?.has_own_host) return { text: path };
  // The search without the host finds every image that the search with it would, so a failed lookup hides nothing.
  return data || problem ? { text: path, host } : undefined;
}

/** @param {FoundImage} image */
function references({ repository, digest, tags, indexes, subject, in_recycle_bin: isDeleted, has_more_references: hasMore }) {
  if (isDeleted) return html`<a href="#/images/${repository}?bin=${digest}">in the recycle bin</a>`;
  /** @param {string} note @returns {(tag: string) => unknown} */
  const link = note => tag => html`<div class="response"><a href="#/image/${repository}:${tag}">${tag}</a>${note}</div>`;
  const links = [...tags.map(link('')), ...indexes.flatMap(index => index.tags).map(link(' (platform)'))];
  return links.length ? [links, hasMore && 'and more'] : subject ? 'attachment' : 'untagged';
}

/**
 * Omits the platforms and attachments of other rows, which would repeat their image.
 * @param {FoundImage[]} images
 */
function withoutParts(images) {
  const live = new Set(images.filter(image => !image.in_recycle_bin).map(image => `${image.repository}@${image.digest}`));
  return images.filter(({ repository, digest, tags, indexes, subject, in_recycle_bin: isDeleted }) => {
    const attached = tags.map(tag => parseAttachedTag(tag)?.subject);
    const owners = [subject, ...attached, ...indexes.map(index => index.digest)];
    return isDeleted || attached.includes(undefined) || !owners.some(owner => owner !== digest && live.has(`${repository}@${owner}`));
  });
}

/**
 * Returns whether `image` matches `text` only because it lists a blob with that digest.
 * @param {FoundImage} image
 * @param {string} text
 */
function matchesByBlob(image, text) {
  const hex = /(?:^|@)(?:sha\d+:)?([0-9a-f]{12,})$/.exec(text.toLowerCase())?.[1];
  const names = [image.repository, ...[image, ...image.indexes].flatMap(({ digest, tags }) => [digest, ...tags])];
  // A deleted image may have matched by a former tag, which the response does not name.
  const hasOtherNames = image.has_more_references || (image.in_recycle_bin && !text.includes(':'));
  return hex !== undefined && !hasOtherNames && !names.some(name => name.toLowerCase().includes(hex));
}

/**
 * Explains a search that is complete and has no result. Only its repository's bin lists a deleted tag whose image still exists.
 * @param {{ text: string }} props
 */
function NoMatch({ text }) {
  const [, repository, tag] = /^(?!sha\d+:)([^:@]+)(?::([^@]+)|@)/i.exec(text) ?? [];
  /** @type {import('./api.js').Live<import('./schemas.js').Bin>} */
  const bin = useLive(tag && `/bin?${new URLSearchParams({ repository, sort: 'newest', search: tag, limit: '1' })}`);
  if (tag && !bin.data && !bin.problem) return Loading({ of: 'deleted tags' });
  if (bin.data?.manifests.some(entry => entry.tags.length)) {
    return html`<p>A deleted tag matches <strong class="response">${text}</strong>. It is
      ${' '}<a href="#/images/${repository}?bin=${encodeURIComponent(tag)}">in the recycle bin</a>.</p>`;
  }
  if (/^(cve|ghsa)-/i.test(text)) return html`<p>To search for a vulnerability, enter its complete ID, such as CVE-2021-44228.</p>`;
  const isShortDigest = /^([0-9a-f]{7,11}|sha\d+:[0-9a-f]{0,11})$/i.test(text);
  if (isShortDigest) return html`<p>No name matches. To search the digests of both images and layers, enter at least 12 digits.</p>`;
  return html`<p>No images that you can access match <strong class="response">${text}</strong>, including those in the recycle bin.
    ${repository && html`${' '}<a class="response" href="#/images?search=${encodeURIComponent(repository)}">Search for ${repository}</a>`}</p>`;
}

/** @param {{ text: string }} props */
export function ImageSearch({ text }) {
  const cve = isVulnerabilityId(text) && text.replace(/^(cve|ghsa)/i, name => name.toUpperCase());
  /** @type {ReturnType<typeof usePage<SearchResults>>} */
  const page = usePage(`/search?limit=${PAGE_SIZE}&${new URLSearchParams(cve ? { cve } : { name: text })}`, 0, IMAGE_PAGES);
  /** @type {import('./ui.js').Column<FoundImage>[]} */
  const columns = [
    ['Repository', row => html`<a href="#/images/${row.repository}">${row.repository}</a>`, 'tag'],
    ['Tags', references],
    ['Digest', row => html`${row.in_recycle_bin ? html`<code>${short(row.digest)}</code>`
      : html`<a href="#/image/${row.repository}@${row.digest}"><code>${short(row.digest)}</code></a>`}
      ${matchesByBlob(row, text) && html`<div class="quiet">contains this layer or config</div>`}`],
  ];
  const users = page.data?.in_use;
  if (users) columns.push(['Used in', row => list(users[`${row.repository}@${row.digest}`] ?? ['–'])]);
  if (cve) {
    columns.push(['Status', row => html`${row.status === 'affected' ? html`<span class="badge bad">affected</span>` : STATUSES[row.status ?? ''] ?? row.status}
      ${row.findings.map(finding => html`<div class="quiet">${finding.package} ${finding.version}, ${finding.fixed_in ? `fixed in ${finding.fixed_in}` : 'no fix'}</div>`)}`]);
  }
  /** @param {SearchResults} results */
  const empty = ({ oldest_scan_at_ms: oldestScan, staleness_ms: staleness }) => {
    if (page.next) return html`<p>The search is not finished. Continue with the next page.</p>`;
    if (page.previous) return html`<p>The search is finished. Any matches are on the previous pages.</p>`;
    if (staleness != null) return html`<p>This region cannot tell whether an image matches. Search in another region.</p>`;
    if (!cve) return html`<${NoMatch} text=${text} />`;
    return html`<p>${oldestScan ? `No scan found ${cve} in the images that you can access.` : 'You can access no container image that could be searched.'}</p>`;
  };
  /** @param {SearchResults} results */
  const results = results => {
    const { images, oldest_scan_at_ms: oldestScan, staleness_ms: staleness } = results;
    const rows = cve ? images : withoutParts(images), omitted = images.length - rows.length;
    const unknown = cve ? images.filter(image => image.status !== 'affected').length : 0;
    return html`${staleness != null && html`<p class="warning">
        This region has had no contact with the leader for ${duration(staleness / 1000)}, so the results may be stale.</p>`}
      ${unknown > 0 && html`<p class="warning">The result is incomplete: ${number(images.length - unknown)} affected,
        ${' '}${number(unknown)} unknown${page.next || page.previous ? ' on this page' : ''}. Open an image to see its scan results.</p>`}
      ${images.length ? Table({ of: 'Matching images', columns, rows, stacked: true }) : empty(results)}
      ${omitted > 0 && html`<p class="quiet">Not listed: ${counted(omitted, 'platform or attachment', 'platforms and attachments')} of these images.</p>`}
      ${oldestScan && html`<p class="quiet">Images whose scans did not find ${cve} are omitted. The oldest of those scans ran ${Time({ at: oldestScan })},
        ${' '}and could not detect vulnerabilities that were published later.</p>`}`;
  };
  return html`<h2>Matching images</h2>${Answer({ of: page, what: 'images', children: results })}<${Pager} page=${page} of="images" />
    <${Command} text=${sh`roadstead image find ${cve ? option('--cve', cve) : text}`}>CLI equivalent:<//>`;
}
