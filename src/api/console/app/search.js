// Finds images by tag, digest or vulnerability.

import { html } from './vendor/preact-htm.js';
import { parseAttachedTag } from './attachments.js';
import { Pager, usePage } from './pager.js';
import { Answer, Command, Table, Time } from './ui.js';
import { list, option, sh, short } from './words.js';

/** @import { FoundImage, SearchResults } from './schemas.js' */

const PAGE_SIZE = 100;
/** @type {Record<string, string>} */
const STATUSES = { truncated: 'unknown: findings truncated', scan_failed: 'unknown: scan failed', not_scanned: 'unknown: not scanned' };

/**
 * Other databases' IDs, such as GO-2024-2687, must be in upper case, which no repository name is.
 * @param {string} text
 */
const isVulnerabilityId = text => /^(CVE-\d{4}-\d{4,}|GHSA(-\w{4}){3})$/i.test(text) || /^[A-Z]{2,}-\d{4}[-:]\d+$/.test(text);

/** @param {FoundImage} image */
function references({ repository, tags, indexes, subject, in_recycle_bin: isDeleted, has_more_references: hasMore }) {
  if (isDeleted) return 'in the recycle bin';
  /** @param {string} note @returns {(tag: string) => unknown} */
  const link = note => tag => html`<div class="response"><a href="#/image/${repository}:${tag}">${tag}</a>${note}</div>`;
  const links = [...tags.map(link('')), ...indexes.flatMap(index => index.tags).map(link(' (platform)'))];
  return links.length ? [links, hasMore && 'and more'] : subject ? 'attachment' : 'untagged';
}

/** @param {{ text: string }} props */
export function ImageSearch({ text }) {
  const cve = isVulnerabilityId(text) && text.replace(/^(cve|ghsa)/i, name => name.toUpperCase());
  /** @type {ReturnType<typeof usePage<SearchResults>>} */
  const page = usePage(`/search?limit=${PAGE_SIZE}&${new URLSearchParams(cve ? { cve } : { name: text })}`);
  /** @type {import('./ui.js').Column<FoundImage>[]} */
  const columns = [
    ['Repository', row => html`<a href="#/images/${row.repository}">${row.repository}</a>`, 'tag'],
    ['Tags', references],
    ['Digest', ({ repository, digest, in_recycle_bin: isDeleted }) => isDeleted ? html`<code>${short(digest)}</code>`
      : html`<a href="#/image/${repository}@${digest}"><code>${short(digest)}</code></a>`],
  ];
  const users = page.data?.in_use;
  if (users) columns.push(['Used in', row => list(users[`${row.repository}@${row.digest}`] ?? ['–'])]);
  if (cve) {
    columns.push(['Status', row => html`${row.status === 'affected' ? html`<span class="badge bad">affected</span>` : STATUSES[row.status ?? ''] ?? row.status}
      ${row.findings.map(finding => html`<div class="quiet">${finding.package} ${finding.version}, ${finding.fixed_in ? `fixed in ${finding.fixed_in}` : 'no fix'}</div>`)}`]);
  }
  /** @param {SearchResults} results */
  const results = ({ images, oldest_scan_at_ms: oldestScan }) => {
    // A name also matches each platform and signature of an image, which would repeat it.
    const rows = cve || /sha\d+[:-]/i.test(text) ? images : images.filter(image => image.tags.some(tag => !parseAttachedTag(tag)));
    return html`${rows.length ? Table({ of: 'Matching images', columns, rows, stacked: true })
      : html`<p>${page.next || page.previous ? 'No images on this page match' : 'No images that you can access match'} <strong class="response">${text}</strong>.</p>`}
      ${oldestScan && html`<p class="quiet">Images whose scans did not find ${cve} are omitted. The oldest of those scans ran ${Time({ at: oldestScan })}.</p>`}`;
  };
  return html`<h2>Matching images</h2>${Answer({ of: page, what: 'images', children: results })}<${Pager} page=${page} of="images" />
    <${Command} text=${sh`roadstead image find ${cve ? option('--cve', cve) : text}`}>CLI equivalent:<//>`;
}
