// The Drills page: preflight checks, the running drill and past reports.

import { html, useEffect, useState } from './vendor/preact-htm.js';
import { call, useLive } from './api.js';
import { Action } from './dialog.js';
import { Checks, PUSHES_STOP, Report, target } from './drill-report.js';
import { Answer, Command, Failure } from './ui.js';
import { counted, duration, list, option, sh } from './words.js';

const SCENARIOS = {
  'leader-move': 'Transfer leadership; pushes pause briefly',
  'region-drain': 'Fail health checks; direct requests still succeed',
  partition: 'Isolate a region from its peers; clients can still reach it',
  'region-down': 'Make a region unreachable for peers and clients',
  'broken-link': 'Break the link between two regions',
  'slow-link': 'Limit the bandwidth between two regions',
  'stalled-disk': 'Make writes to the blob volume hang',
};
/** Time by which a fault may outlast its plan, because it starts shortly after its drill. */
const FAULT_DELAY_SECONDS = 5;

async function abortDrill({ id, region }) {
  const { reports } = await call('DELETE', `/drills/${encodeURIComponent(id)}?scenarios=all`);
  return html`<p>The drill was aborted${reports.some(report => report.id === id) && ', and is listed under Reports'}.
    ${' '}${region} returns to service within ten seconds.</p>`;
}

async function endMaintenance({ id }) {
  const other = await call('DELETE', `/maintenance?id=${encodeURIComponent(id)}`);
  return other && html`<p class="warning">That maintenance is over, but ${other.by} has since taken ${other.region} out of service (${other.what}).</p>`;
}

/** Says when a drill ends. Its `seconds_left` is only the deadline for a drill whose command has stopped. */
function describeTiming({ by, seconds_left: left }, timing) {
  const deadline = `If the command that runs the drill has stopped, the drill stays registered for ${duration(left)}, or until it is ended.`;
  if (!timing) return `Started by ${by}. ${deadline}`;
  const { fault_seconds: planned, elapsed_ms: elapsedMs } = timing;
  return `Started by ${by} ${duration(elapsedMs / 1000)} ago. ${elapsedMs / 1000 < planned + FAULT_DELAY_SECONDS
    ? `The fault lasts ${duration(planned)}. The drill then waits for the recovery, and verifies the pushes.`
    : `The ${duration(planned)} of the fault have passed, and the drill waits for the recovery. ${deadline}`}`;
}

function Running({ live, events, isAdmin }) {
  const { running, timing } = live.data, { region, what, by, id, seconds_left: left } = running;
  const isDrill = what !== 'maintenance';
  // Events have the browser's time, which may differ from the server's.
  const [since] = useState(live.at - (timing?.elapsed_ms ?? 0));
  const recent = events.filter(event => event.at >= since);
  return html`<section class="health ill"><h2>${isDrill ? `Drill in progress: ${what} of ${target(running)}` : `${region} is in maintenance`}</h2>
    <p>${isDrill ? describeTiming(running, timing) : `Started by ${by}. Ends automatically within ${duration(left)}.`}</p>
    ${isAdmin && html`<${Action} label="End now" title=${isDrill ? `Abort the drill of ${target(running)}` : `Return ${region} to service`} subject=${id}
      run=${() => isDrill ? abortDrill(running) : endMaintenance(running)} done=${live.again}
      command=${isDrill ? 'roadstead drill abort' : 'roadstead maintenance end'}>
      <p>${isDrill ? 'The fault ends, and the drill has no result.' : 'The region resumes normal operation.'}</p><//>`}
    <h3>Live events</h3>
    ${recent.length ? html`<ol class="events" aria-live="polite">${recent.map(({ at, what }) => html`
      <li><time>${new Date(at).toLocaleTimeString()}</time> ${what}</li>`)}</ol>` : html`<p class="quiet">This page has seen no events yet.</p>`}</section>`;
}

function Plan({ regions, runningId }) {
  const [outcome, setOutcome] = useState({});
  const [scenario, setScenario] = useState('leader-move');
  // The results hold only for the values that were checked, and until another drill starts or ends.
  const forget = () => setOutcome({});
  useEffect(forget, [runningId]);
  const check = async event => {
    event.preventDefault();
    const { region, peer, rate, lasts } = Object.fromEntries(new FormData(event.target));
    const pending = { isBusy: true };
    setOutcome(pending);
    const request = { scenario, region: region || null, peer_region: peer, bytes_per_second: rate && Number(rate) * 1024, seconds: Number(lasts) };
    // `call` takes a POST without a response for a change whose outcome is unknown.
    const found = await call('POST', '/drills/plan', request).then(plan => ({ plan }), problem => ({
      problem: problem.code ? problem : { message: 'Failed to run the checks.', next: 'Try again, or open the console in another region.' } }));
    setOutcome(latest => latest === pending ? found : latest);
  };
  const { plan, problem, isBusy } = outcome;
  const run = plan && sh`roadstead drill run ${plan.scenario} --region ${plan.region} --for ${plan.seconds}s ${[
    ...option('--peer-region', plan.peer_region), ...option('--rate', plan.bytes_per_second && `${plan.bytes_per_second / 1024}KiB`),
    ...option('--confirm', !['leader-move', 'region-drain'].includes(plan.scenario) && plan.region)]} --server URL,URL,URL`;
  return html`<h2>Plan a drill</h2><form onSubmit=${check} onInput=${forget} class="row">
    <label>Scenario<select name="scenario" value=${scenario} onInput=${event => setScenario(event.target.value)}>
      ${Object.entries(SCENARIOS).map(([word, what]) => html`
      <option value=${word}>${word}: ${what}</option>`)}</select></label>
    <label>Region<select name="region"><option value="">Current leader</option>
      ${regions.map(region => html`<option>${region.name}</option>`)}</select></label>
    ${scenario.endsWith('-link') && html`<label>Peer region<select name="peer">
      ${regions.map(region => html`<option>${region.name}</option>`)}</select></label>`}
    ${scenario === 'slow-link' && html`<label>Rate (KiB/s)<input name="rate" type="number" min="64" defaultValue="5120" required /></label>`}
    <label>Duration (seconds)<input name="lasts" type="number" min="5" max="86400" defaultValue="60" required /></label>
    <button>Run preflight checks</button></form>
    <${Failure} problem=${problem} />${isBusy && html`<p class="quiet" role="status">Running the checks …</p>`}
    ${plan && html`<div role="status"><${Checks} of="Preflight checks" checks=${plan.checks} />
      ${plan.stops_pushes && html`<p class="warning">${PUSHES_STOP}</p>`}
      ${plan.checks.every(check => check.ok) ? html`<p>All checks passed. The drill measures client impact in every region, so run this
        command from a machine that can reach them all. Pass each region's registry URL to --server.</p><${Command} text=${run} />`
        : html`<p class="warning">The drill cannot start because a check failed. No changes were made.</p>`}</div>`}`;
}

function Schedule({ of: { interval_seconds: interval, overdue_at_ms: deadlines } }) {
  const due = Object.entries(deadlines).map(([region, at]) => `${region} by ${new Date(at).toLocaleString()}`);
  return html`<p>A drill is scheduled every ${duration(interval)}.${due.length > 0 && ` Due: ${list(due)}.`}</p>`;
}

export default function DrillsPage({ status, events, isAdmin }) {
  const live = useLive('/drills?scenarios=all', 2000);
  return html`<h1>Drills</h1>
    <p>A drill temporarily takes a region, link or disk out of service and measures the impact on clients. The fault always ends by itself.</p>
    <${Answer} of=${live} what="drills">${({ running, reports, schedule }) => html`
      ${running && html`<${Running} key=${running.id} live=${live} events=${events} isAdmin=${isAdmin} />`}
      ${schedule && html`<${Schedule} of=${schedule} />`}
      ${isAdmin && status && html`<${Plan} regions=${status.regions} runningId=${running?.id} />`}
      <h2>Reports</h2>${reports.length ? html`<p class="quiet">${counted(reports.length, 'drill')}, newest first.</p>
        ${reports.map(report => html`<${Report} key=${report.id} report=${report} />`)}`
        : html`<p>No reports yet. Run a drill to measure how long pushes are unavailable when a region fails.</p>`}`}<//>
    <${Command} text="roadstead drill history">CLI equivalent:<//>`;
}
