// Summarizes for the overview what is about to expire or fill up, the last backup and drills, and the coverage of each Kubernetes cluster.

import { html } from './vendor/preact-htm.js';
import { useLive } from './api.js';
import { Answer, Time } from './ui.js';
import { bytes, counted, list } from './words.js';

/** @import { Coverage, Region, Report, Status } from './schemas.js' */

const COVERAGE_INTERVAL_MS = 60_000;

/**
 * Returns what the figure of the covered images does not show, as clauses that follow it.
 * @param {Coverage} coverage
 */
export function caveatsOf({ unknown, idle_workloads: workloads = {}, nodes }) {
  const idle = Object.keys(workloads).length;
  return [
    unknown ? ` (${unknown} unknown)` : '',
    idle ? `; ${idle} workload(s) without a Pod may not start` : '',
    nodes ? `; ${nodes.reading} of ${nodes.total} nodes read the installed files` : '',
  ].join('');
}

/** @param {{ reports: Report[] }} response */
const coverageLines = ({ reports }) => reports.length ? reports.map(({ name, coverage }) => html`
  <div><a href="#/risk">${name}</a>: ${coverage ? `${coverage.covered} of ${coverage.total} running images survive${caveatsOf(coverage)}` : 'unknown'}</div>`)
  : 'No Kubernetes cluster reports its images';

/** @param {Region[]} regions */
function fullest(regions) {
  const known = regions.flatMap(({ name, disk_free: free, disk_total: total }) => total ? [{ name, free, used: 1 - (free ?? 0) / total }] : []);
  const [first] = known.sort((a, b) => b.used - a.used);
  return first ? `${first.name}: ${Math.round(100 * first.used)}% used, ${bytes(first.free)} free` : 'Unknown';
}

/**
 * @param {Status['last_drills']} drills
 * @param {Status['refused_drills']} refusals
 */
function drillLines(drills, refusals) {
  const never = Object.keys(drills).filter(name => !drills[name]);
  return html`${Object.entries(refusals ?? {}).map(([name, drill]) => html`
    <div><a href="#/drills">${name}</a>: ${drill.scenario} refused, <${Time} at=${drill.began_ms} /></div>`)}
    ${Object.entries(drills).map(([name, drill]) => drill && html`
    <div><a href="#/drills">${name}</a>: ${drill.scenario} ${drill.passed ? 'passed' : drill.aborted ? 'aborted' : 'failed'}${
      drill.checks_not_tested > 0 && ` (${counted(drill.checks_not_tested, 'check')} not tested)`}, <${Time} at=${drill.began_ms} /></div>`)}
    ${never.length > 0 && html`<div>${list(never)}: never</div>`}`;
}

/** @param {{ status: Status, isAdmin: boolean }} props */
export function Outlook({ status: { regions, expiries, last_backup_ms: backup, last_drills: drills, refused_drills: refusals }, isAdmin }) {
  const reports = useLive(isAdmin && '/in-use', COVERAGE_INTERVAL_MS);
  return html`<dl class="facts outlook">
    <div><dt>About to expire</dt><dd>${!expiries ? 'Unknown' : expiries.length ? `${counted(expiries.length, 'item')}; see the warnings`
      : isAdmin ? 'Nothing' : 'No certificate'}</dd></div>
    <div><dt>Last backup</dt><dd>${backup ? html`<${Time} at=${backup} />` : 'Never'}</dd></div>
    <div><dt>Fullest disk</dt><dd>${fullest(regions)}</dd></div>
    <div><dt>Last drill</dt><dd>${drills ? drillLines(drills, refusals) : 'Unknown'}</dd></div>
    ${isAdmin && html`<div><dt>Coverage if a registry fails</dt><dd><${Answer} of=${reports} what="coverage">${coverageLines}<//></dd></div>`}</dl>`;
}
