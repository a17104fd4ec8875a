// Shows an image's vulnerabilities and signature status for each platform.

import { html } from './vendor/preact-htm.js';
import { ChoiceField, SearchField, choice, param } from './address.js';
import { named, useLive } from './api.js';
import { Command, Failure, Table, Time, withCode } from './ui.js';
import { number, sh, short } from './words.js';

/** @import { Finding, ImageScan, ImageVerdict, ImageVerdicts } from './schemas.js' */

const POLL_INTERVAL_MS = 10_000;
const SHOWN = { all: 'All', fixable: 'Fixable only' };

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

/** @param {Finding} row */
const matchesFilter = row => (choice('findings', SHOWN) === 'all' || row.fixed_in)
  && `${row.id} ${row.package} ${row.severity}`.toLowerCase().includes(param('vulnerability').toLowerCase());

/**
 * @param {ImageScan} scan
 * @param {string} caption
 */
function scanResult({ scanner, scanned_at_ms: at, counts, findings, failure, failed_at_ms: failedAt }, caption) {
  const found = counts.filter(({ count }) => count).map(({ count, severity }) => `${count} ${severity}`).join(', ');
  const total = counts.reduce((sum, { count }) => sum + count, 0), rows = findings.filter(matchesFilter);
  return html`<p>${at ? html`<strong>${found || 'No vulnerabilities found'}</strong>, scanned by ${scanner} ${Time({ at })}.`
    : html`<strong>Not scanned yet</strong> by ${scanner}.`}</p>
    ${failure && html`<p class="warning response">The last scan by ${scanner} failed ${Time({ at: failedAt })}: ${failure}
      <br />It is retried automatically. An administrator can check the scanner with <code>${sh`roadstead scanner test ${scanner}`}</code>.</p>`}
    ${rows.length ? Table({ of: caption, columns: COLUMNS, rows, stacked: true })
      : findings.length > 0 && html`<p class="quiet">No listed vulnerabilities match the filter.</p>`}
    ${total > findings.length && html`<p class="quiet">The list and the filter cover only the ${number(findings.length)} most severe
      ${' '}of ${number(total)} vulnerabilities.</p>`}`;
}

/** @param {ImageVerdict} image */
const signature = ({ signers, signature_error: error }) => error ? html`<p class="warning response">The signatures could not be verified: ${error}</p>`
  : html`<p class="quiet">${signers.length ? 'Signed' : 'Not signed'} by a trusted key or signer.</p>`;

const OBJECTIONS = { deny: 'Pulls are denied', warn: 'Pulls succeed with a warning', unavailable: 'The pull policies could not be checked', allow: 'Pulls succeed' };
const NO_SCANNER = 'Not scanned, because no scanner covers this repository.';

/**
 * `platforms` maps manifest digests to platform names.
 * @param {{ repository: string, digest: string, platforms: Record<string, string | null>, isAttachment: boolean }} props
 */
export function Findings({ repository, digest, platforms, isAttachment }) {
  const name = `${repository}@${digest}`;
  /** @type {import('./api.js').Live<ImageVerdicts>} */
  const live = useLive(`/findings/${named(name)}`, POLL_INTERVAL_MS);
  const order = Object.keys(platforms);
  // An attachment needs no signature of its own, but a runnable image can also have a subject.
  const images = (live.data?.images ?? []).filter(image => !isAttachment || image.scans.length)
    .sort((one, other) => order.indexOf(one.digest) - order.indexOf(other.digest));
  const heading = html`<h2>Vulnerabilities and signatures</h2>${Failure(live)}`;
  if (!images.some(image => image.scans.length || image.objection || image.signers.length || image.signature_error)) {
    const needsScan = images.some(image => image.is_container_image);
    return (needsScan || live.problem) && html`<section>${heading}${needsScan && html`<p class="quiet">${NO_SCANNER}</p>`}</section>`;
  }
  /** @param {ImageVerdict} image */
  const group = image => {
    const title = platforms[image.digest] ?? short(image.digest), { scans, decision, objection } = image;
    return html`<section aria-label="Findings for ${title}, ${short(image.digest)}">
      <h3>${image.digest === digest ? title : html`<a href="#/image/${repository}@${image.digest}">${title}</a>`}</h3>
      ${objection && html`<p class="warning response"><strong>${OBJECTIONS[decision ?? 'unavailable']}:</strong> ${withCode(objection)}</p>`}
      ${scans.map(scan => scanResult(scan, `Vulnerabilities in ${title}${scans.length > 1 ? `, found by ${scan.scanner}` : ''}`))}
      ${!scans.length && html`<p>${image.is_container_image ? NO_SCANNER : 'Indexes and artifacts need no scan.'}</p>`}
      ${signature(image)}</section>`;
  };
  return html`<section>${heading}
    ${images.some(image => image.scans.some(scan => scan.findings.length)) && html`<div class="row">
      <${SearchField} label="Filter vulnerabilities" name="vulnerability" placeholder="ID, package or severity" />
      <${ChoiceField} label="Show" name="findings" choices=${SHOWN} /></div>`}
    ${images.map(group)}
    <${Command} text=${sh`roadstead image findings ${name}`}>CLI equivalent:<//></section>`;
}
