// Shows which Kubernetes clusters report an image as in use, and which regions they reach.

import { html } from './vendor/preact-htm.js';
import { useLive } from './api.js';
import { caveatsOf } from './outlook.js';
import { Answer, Table, Time } from './ui.js';
import { counted, list } from './words.js';

/** @typedef {Record<string, string[]>} Users The names of the clusters, by `REPOSITORY:TAG` or `REPOSITORY@DIGEST`. */

/**
 * Returns the clusters that use any of the images as text, which is empty if there are none.
 * @param {Users} [users]
 */
export function clusterNames(users = {}) {
  const names = [...new Set(Object.values(users).flat())].sort();
  return names.length ? list(names) : '';
}

/** @param {{ region: string, found?: { count: number, images: Users } }} props */
export function InUseAtRisk({ region, found }) {
  if (!found) return null;
  /** @type {import('./ui.js').Column<[string, string[]]>[]} */
  const columns = [
    ['Image', ([image]) => html`<a class="response" href="#/image/${image}">${image}</a>`],
    ['Used in', ([, clusters]) => list(clusters)],
  ];
  return html`<h2>Images in use at risk in ${region}</h2>
    <p class="warning">Without ${region}, new Pods could not pull ${counted(found.count, 'image reference')}.</p>
    ${Table({ of: 'Images in use at risk', columns, rows: Object.entries(found.images), stacked: true })}`;
}

const FALLBACKS = { direct: 'ok', shared: 'depends on the load balancer', unknown: 'unknown', none: 'none' };

/** @import { CoverageGap, Report } from './schemas.js' */

/** @param {Report} report */
function coverageOf({ name, coverage }) {
  if (!coverage) return null;
  /** @type {import('./ui.js').Column<CoverageGap>[]} */
  const columns = [['Not covered', gap => gap.image], ['Reason', gap => gap.reason]];
  const idle = Object.entries(coverage.idle_workloads ?? {})
    .flatMap(([workload, gaps]) => gaps.map(gap => ({ ...gap, image: `${gap.image} (${workload})` })));
  const rows = [...coverage.gaps, ...idle, ...coverage.bootstrap];
  return html`<h2>Coverage of ${name}</h2>
    <p>${coverage.covered} of ${coverage.total} running images survive the loss of their registry${caveatsOf(coverage)}.</p>
    ${rows.length > 0 && Table({ of: `Coverage of ${name}`, columns, rows, stacked: true })}`;
}

/** @param {{ reports: Report[] }} response */
function pathTable({ reports }) {
  const rows = reports.flatMap(({ paths, ...report }) => paths ? { ...report, paths } : []);
  if (!rows.length) return null;
  /** @type {import('./ui.js').Column<typeof rows[number]>[]} */
  const columns = [['Kubernetes cluster', row => row.name]];
  for (const region of Object.keys(rows[0].paths.regions)) columns.push([region, row => row.paths.regions[region]]);
  columns.push(['Fallback', row => FALLBACKS[row.paths.fallback]], ['Last report', row => Time({ at: row.reported_at_ms })]);
  return html`<h2>Failover paths</h2>${Table({ of: 'Failover paths', columns, rows, stacked: true })}
    ${rows.map(row => row.overdue && html`<p class="warning">The report of ${row.name} is overdue, so its paths may have changed. Check its agent.</p>`)}
    ${rows.map(row => row.paths.warnings.map(text => html`<p class="warning">${row.name}: ${text}</p>`))}
    ${rows.map(row => row.paths.probes.filter(probe => probe.error).map(probe => html`
      <p class="warning">${row.name} cannot pull from ${probe.address}: ${probe.error}</p>`))}
    ${rows.map(coverageOf)}`;
}

export function FailoverPaths() {
  return html`<${Answer} of=${useLive('/in-use', 60000)} what="failover paths">${pathTable}<//>`;
}
