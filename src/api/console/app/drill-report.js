// The report of one drill, and the parts that it shares with a plan and a running drill.

import { html } from './vendor/preact-htm.js';
import { Command, Table, Time, Warnings, withCode } from './ui.js';
import { counted, duration, number, sh } from './words.js';

/** @import { DrillImageChecks, DrillRegion, DrillReport } from './schemas.js' */

export const PUSHES_STOP = 'Pushes stop during this drill, so it tests only pulls.';

/**
 * Names the region or link of a drill.
 * @param {Pick<DrillReport, 'region' | 'peer_region' | 'bytes_per_second'>} drill
 */
export const target = ({ region, peer_region: peer, bytes_per_second: rate }) =>
  region + (peer ? ` to ${peer}` : '') + (rate ? ` at ${Math.round(rate / 1024)} KiB/s` : '');

/** @param {number} ms */
const seconds = ms => `${(ms / 1000).toFixed(1)} s`;

/** @param {{ of: string, checks: { what: string, ok?: boolean, detail: string }[] }} props */
export const Checks = ({ of, checks }) => checks.length > 0 && Table({ of, rows: checks, stacked: true, columns: [
  ['Check', check => withCode(check.what), 'wrap'],
  ['Result', check => check.ok === undefined ? 'not tested' : check.ok ? '✓ passed' : html`<strong>✕ failed</strong>`],
  ['Details', check => check.detail ? withCode(check.detail) : null, 'wrap'],
] });

/** @type {import('./ui.js').Column<DrillRegion>[]} */
const IMPACT_COLUMNS = [
  ['Region', row => row.region], ['Pushes', row => row.pushes, 'number'], ['Failed pushes', row => row.failed_pushes, 'number'],
  ['Longest outage', row => seconds(row.longest_outage_ms), 'number'], ['Pulls', row => row.pulls, 'number'],
  ['Failed pulls', row => row.failed_pulls, 'number'], ['Lost pushes', row => row.lost_pushes, 'number'],
];

/** @param {DrillImageChecks} images */
function realImages({ source, total, selected, pulled, not_tested: untested, lacking_platforms: partial, failures, omitted_failures: omitted }) {
  if (!total) return html`<p>No real image was read, because none is reported as in use or was recently pulled.</p>`;
  const warnings = failures.map(({ image, addresses, error, is_already_broken: wasBroken }) =>
    `${image} ${wasBroken ? 'was already broken' : 'failed'}${addresses.length ? ` at ${addresses.join(', ')}` : ''}: ${error}`);
  if (omitted) warnings.push(`Not listed: ${counted(omitted, 'failed or broken image')}.`);
  return html`<p>${source === 'in-use' ? 'Images in use' : 'Recently pulled images'}: ${number(pulled)} of ${number(selected)} pulled during the fault${
    partial ? ` (${number(partial)} only for the platforms that the registry stores)` : ''}${untested ? `, ${number(untested)} not tested` : ''}${
    selected < total ? `, in a random sample of all ${number(total)}` : ''}.</p>${Warnings({ of: warnings })}`;
}

/** @param {{ report: DrillReport }} props */
export function Report({ report }) {
  const { unfinished, checks = [], not_tested: untested = [], unmeasured_regions: unmeasured, preconditions = [], timeline } = report;
  const untestedCount = untested.length + (unmeasured ? 1 : 0);
  const result = unfinished ? `✕ ${unfinished}`
    : `${report.passed ? '✓ passed' : '✕ failed'}${untestedCount ? ` (${counted(untestedCount, 'check')} not tested)` : ''}`;
  const hasMeasuredPushes = !report.stops_pushes && report.regions.length > 0;
  const outage = hasMeasuredPushes ? seconds(report.write_outage_ms) : report.stops_pushes ? 'planned' : 'not measured';
  return html`<details><summary>${result}: ${report.scenario} of ${target(report)}${!unfinished && ` for ${duration(report.seconds)}`},
      ${' '}${Time({ at: report.began_ms })}${!unfinished && `; write outage: ${outage}`}</summary>
    ${Warnings({ of: report.problems })}
    ${report.predates_region && html`<p>${report.region} has since been removed, and a new region has taken its name.</p>`}
    ${!unfinished && report.stops_pushes && html`<p>${PUSHES_STOP}</p>`}
    ${hasMeasuredPushes && Table({ of: 'Client impact', columns: IMPACT_COLUMNS, rows: report.regions })}
    ${unmeasured && html`<p>Not measured: ${unmeasured.join(', ')}. To measure a region, add its URL to <code>--server</code>.</p>`}
    ${Checks({ of: 'Failed preflight checks', checks: preconditions.filter(check => !check.ok) })}
    ${Checks({ of: 'Guarantees', checks: [...checks, ...untested] })}
    ${report.images && realImages(report.images)}
    ${timeline.length > 0 && html`<ol class="events">${timeline.map(({ at_ms: at, what }) => html`<li><time>${seconds(at)}</time> ${what}</li>`)}</ol>`}
    ${Command({ text: sh`roadstead drill report ${report.id} --as markdown`, children: 'Export the report:' })}</details>`;
}
