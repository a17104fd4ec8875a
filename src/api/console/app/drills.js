// The Drills page: preflight checks, the running drill and past reports.

import { html, useState } from './vendor/preact-htm.js';
import { call, useLive } from './api.js';
import { Action } from './dialog.js';
import { Answer, Command, Failure, Table, Time } from './ui.js';
import { counted, duration, option, sh } from './words.js';

const SCENARIOS = {
  'leader-move': 'Transfer leadership; pushes pause briefly',
  'region-drain': 'Fail health checks; direct requests still succeed',
  partition: 'Isolate a region from its peers; clients can still reach it',
  'region-down': 'Make a region unreachable for peers and clients',
  'broken-link': 'Break the link between two regions',
  'slow-link': 'Limit the bandwidth between two regions',
  'stalled-disk': 'Make writes to the blob volume hang',
};
const target = ({ region, peer_region: peer, bytes_per_second: rate }) =>
  region + (peer ? ` to ${peer}` : '') + (rate ? ` at ${Math.round(rate / 1024)} KiB/s` : '');
const CHECK_COLUMNS = [['Check', check => check.what], ['Result', check => check.ok === undefined ? 'not tested' : check.ok ? '✓ passed' : '✕ failed'], ['Details', check => check.detail]];
const seconds = ms => `${(ms / 1000).toFixed(1)} s`;

function Running({ running, events, isAdmin, done }) {
  const { region, what, by, id, seconds_left: left } = running;
  const isDrill = what !== 'maintenance';
  const stop = () => call('DELETE', isDrill ? `/drills/${id}` : '/maintenance').then(() => null);
  return html`<section class="health ill"><h2>${isDrill ? `Drill in progress: ${what} of ${target(running)}` : `${region} is in maintenance`}</h2>
    <p>Started by ${by}. Ends automatically within ${duration(left)}.</p>
    ${isAdmin && html`<${Action} label="End now" title="Return ${region} to service" run=${stop} done=${done}
      command=${isDrill ? 'roadstead drill abort' : 'roadstead maintenance end'}><p>The region resumes normal operation.</p><//>`}
    <h3>Live events</h3>
    ${events.length ? html`<ol class="events" aria-live="polite">${events.map(({ at, what }) => html`
      <li><time>${new Date(at).toLocaleTimeString()}</time> ${what}</li>`)}</ol>` : html`<p class="quiet">No events yet.</p>`}</section>`;
}

function Plan({ regions }) {
  const [plan, setPlan] = useState();
  const [problem, setProblem] = useState();
  const [scenario, setScenario] = useState('leader-move');
  const look = async event => {
    event.preventDefault();
    const { region, peer, rate, lasts } = Object.fromEntries(new FormData(event.target));
    try {
      setPlan(await call('POST', '/drills/plan', {
        scenario, region: region || null, peer_region: peer, bytes_per_second: rate && Number(rate) * 1024, seconds: Number(lasts) }));
      setProblem();
    } catch (problem) {
      setProblem(problem);
    }
  };
  const run = plan && sh`roadstead drill run ${plan.scenario} --region ${plan.region} --for ${plan.seconds}s ${[
    ...option('--peer-region', plan.peer_region), ...option('--rate', plan.bytes_per_second && `${plan.bytes_per_second / 1024}KiB`),
    ...option('--confirm', !['leader-move', 'region-drain'].includes(plan.scenario) && plan.region)]} --server URL,URL,URL`;
  return html`<h2>Plan a drill</h2><form onSubmit=${look} class="row">
    <label>Scenario<select name="scenario" value=${scenario} onChange=${event => setScenario(event.target.value)}>
      ${Object.entries(SCENARIOS).map(([word, what]) => html`
      <option value=${word}>${word}: ${what}</option>`)}</select></label>
    <label>Region<select name="region"><option value="">Current leader</option>
      ${regions.map(region => html`<option>${region.name}</option>`)}</select></label>
    ${scenario.endsWith('-link') && html`<label>Peer region<select name="peer">
      ${regions.map(region => html`<option>${region.name}</option>`)}</select></label>`}
    ${scenario === 'slow-link' && html`<label>Rate (KiB/s)<input name="rate" type="number" min="64" defaultValue="5120" required /></label>`}
    <label>Duration (seconds)<input name="lasts" type="number" min="5" max="86400" defaultValue="60" required /></label>
    <button>Run preflight checks</button></form>
    <${Failure} problem=${problem} />
    ${plan && html`<div role="status"><${Table} of="Preflight checks" rows=${plan.checks} columns=${CHECK_COLUMNS} />
      ${plan.checks.every(check => check.ok) ? html`<p>All checks passed. The drill measures client impact in every region, so run this
        command from a machine that can reach them all. Pass each region's registry URL to --server.</p><${Command} text=${run} />`
        : html`<p class="warning">The drill cannot start because a check failed. No changes were made.</p>`}</div>`}`;
}

function Report({ report }) {
  if (report.unfinished) {
    return html`<details><summary>✕ ${report.unfinished}: ${report.scenario} of ${target(report)}, <${Time} at=${report.began_ms} /></summary>
      ${report.problems.map(problem => html`<p class="warning">${problem}</p>`)}
      <${Command} text=${sh`roadstead drill report ${report.id} --as markdown`}>Export the report:<//></details>`;
  }
  const columns = [['Region', row => row.region], ['Pushes', row => row.pushes, 'number'], ['Failed pushes', row => row.failed_pushes, 'number'],
    ['Longest outage', row => seconds(row.longest_outage_ms), 'number'], ['Pulls', row => row.pulls, 'number'],
    ['Failed pulls', row => row.failed_pulls, 'number'], ['Lost pushes', row => row.lost_pushes, 'number']];
  const { checks = [], not_tested: untested = [], unmeasured_regions: unmeasured } = report;
  const untestedCount = untested.length + (unmeasured ? 1 : 0);
  return html`<details><summary>${report.passed ? '✓ passed' : '✕ failed'}${untestedCount > 0 && ` (${counted(untestedCount, 'check')} not tested)`}: ${report.scenario} of ${target(report)},
      ${' '}<${Time} at=${report.began_ms} />; write outage: ${report.stops_pushes ? 'planned' : seconds(report.write_outage_ms)}</summary>
    ${report.problems.map(problem => html`<p class="warning">${problem}</p>`)}
    ${!report.stops_pushes && html`<${Table} of="Client impact" columns=${columns} rows=${report.regions} />`}
    ${unmeasured && html`<p>Not measured: ${unmeasured.join(', ')}.</p>`}
    ${checks.length + untested.length > 0 && html`<${Table} of="Guarantees" columns=${CHECK_COLUMNS} rows=${[...checks, ...untested]} />`}
    <ol class="events">${report.timeline.map(({ at_ms: at, what }) => html`<li><time>${seconds(at)}</time> ${what}</li>`)}</ol>
    <${Command} text=${sh`roadstead drill report ${report.id} --as markdown`}>Export the report:<//></details>`;
}

export default function DrillsPage({ status, events, isAdmin }) {
  const live = useLive('/drills?scenarios=all', 2000);
  return html`<h1>Drills</h1>
    <p>A drill temporarily takes a region, link or disk out of service and measures the impact on clients. The fault always ends by itself.</p>
    <${Answer} of=${live} what="drills">${({ running, reports }) => html`
      ${running && html`<${Running} running=${running} events=${events} isAdmin=${isAdmin} done=${live.again} />`}
      ${isAdmin && !running && status && html`<${Plan} regions=${status.regions} />`}
      <h2>Reports</h2>${reports.length ? html`<p class="quiet">${counted(reports.length, 'drill')}, newest first.</p>
        ${reports.map(report => html`<${Report} key=${report.id} report=${report} />`)}`
        : html`<p>No drills yet. Run one to measure how long pushes are unavailable when a region fails.</p>`}`}<//>
    <${Command} text="roadstead drill history">CLI equivalent:<//>`;
}
