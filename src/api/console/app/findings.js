// Shows an image's vulnerabilities and signature status for each platform.

import { html, useState } from './vendor/preact-htm.js';
import { named, useLive } from './api.js';
import { Command, Table, Time, withCode } from './ui.js';
import { number, sh, short } from './words.js';

/** @import { Finding, ImageVerdict, ImageVerdicts } from './schemas.js' */

const POLL_INTERVAL_MS = 10_000;

/** @param {string} id */
function advisoryLink(id) {
  const site = id.startsWith('CVE-') ? 'https://nvd.nist.gov/vuln/detail/' : id.startsWith('GHSA-') && 'https://github.com/advisories/';
  return site ? html`<a href=${site + encodeURIComponent(id)} target="_blank" rel="noreferrer"><code>${id}</code></a>` : html`<code>${id}</code>`;
}

/** @type {import('./ui.js').Column<Finding>[]} */
const COLUMNS = [
  ['Vulnerability', row => advisoryLink(row.id)], ['Severity', row => row.severity], ['Package', row => `${row.package} ${row.version}`],
  ['Fixed in', row => row.fixed_in ?? 'no fix'],
];

/** @param {ImageVerdict} image */
function summary({ scanner, scanned_at_ms: at, counts, is_container_image: isScannable }) {
  if (!scanner) return isScannable === false ? 'Needs no scan' : 'Not scanned';
  const found = counts.filter(({ count }) => count).map(({ count, severity }) => `${count} ${severity}`).join(', ');
  return html`${found || 'No vulnerabilities'} (scanned by ${scanner} ${Time({ at })})`;
}

/**
 * `platforms` maps manifest digests to platform names.
 * @param {{ repository: string, digest: string, platforms: Record<string, string | null>, isAttachment: boolean }} props
 */
export function Findings({ repository, digest, platforms, isAttachment }) {
  const name = `${repository}@${digest}`;
  /** @type {import('./api.js').Live<ImageVerdicts>} */
  const live = useLive(`/findings/${named(name)}`, POLL_INTERVAL_MS);
  const [filter, setFilter] = useState({ text: '', fixable: '' });
  const order = Object.keys(platforms);
  // An attachment needs no signature of its own, but a runnable image can also have a subject.
  const images = (live.data?.images ?? []).filter(image => !isAttachment || image.scanner)
    .sort((one, other) => order.indexOf(one.digest) - order.indexOf(other.digest));
  if (!images.some(image => image.scanner || image.objection || image.scans?.some(scan => scan.failure) || image.signers.length)) return null;
  /** @param {Event & { currentTarget: HTMLFormElement }} event */
  const read = event => {
    const form = new FormData(event.currentTarget);
    setFilter({ text: String(form.get('text')).trim().toLowerCase(), fixable: String(form.get('fixable')) });
  };
  /** @param {ImageVerdict} image */
  const group = image => {
    const title = platforms[image.digest] ?? short(image.digest), total = image.counts.reduce((sum, { count }) => sum + count, 0);
    const rows = image.findings.filter(row => (!filter.fixable || row.fixed_in) && `${row.id} ${row.package} ${row.severity}`.toLowerCase().includes(filter.text));
    return html`<h3>${image.digest === digest ? title : html`<a href="#/image/${repository}@${image.digest}">${title}</a>`}</h3>
      <p>${summary(image)}; ${image.signers.length ? 'signed by a trusted key or signer' : 'not signed by a trusted key or signer'}</p>
      ${image.scans?.map(scan => scan.failure && html`<p class="warning response">The last scan by ${scan.scanner} failed: ${scan.failure}</p>`)}
      ${image.objection && html`<p class="warning response">${image.decision === 'deny' && html`<strong>Blocked: </strong>`}${withCode(image.objection)}</p>`}
      ${rows.length ? Table({ of: `Vulnerabilities in ${title}`, columns: COLUMNS, rows, stacked: true })
        : image.findings.length > 0 && html`<p class="quiet">No listed vulnerabilities match the filter.</p>`}
      ${total > image.findings.length && html`<p class="quiet">The list and the filter cover only the ${number(image.findings.length)} most severe
        ${' '}of ${number(total)} vulnerabilities.</p>`}`;
  };
  return html`<section><h2>Vulnerabilities and signatures</h2>
    ${images.some(image => image.findings.length) && html`<form class="row" onInput=${read} onSubmit=${(/** @type {Event} */ event) => event.preventDefault()}>
      <label>Filter vulnerabilities<input type="search" name="text" placeholder="ID, package or severity" /></label>
      <label>Show<select name="fixable"><option value="">All</option><option value="yes">Fixable only</option></select></label></form>`}
    ${images.map(group)}
    <${Command} text=${sh`roadstead image findings ${name}`}>CLI equivalent:<//></section>`;
}
