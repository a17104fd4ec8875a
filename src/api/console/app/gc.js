// Garbage collection: its pause, a dry run, and the last run in each region.

import { html, useEffect, useState } from './vendor/preact-htm.js';
import { call, useLive } from './api.js';
import { Action } from './dialog.js';
import { Passes } from './passes.js';
import { Answer, Bar, Command, Failure, Table, withCode } from './ui.js';
import { bytes, counted, duration, number } from './words.js';

/**
 * @import { Live, Problem } from './api.js'
 * @import { GarbagePlan, GarbageRun, GarbageRuns, RegionGarbage } from './schemas.js'
 * @import { Status } from './status.js'
 * @import { Column } from './ui.js'
 */

/** The server's limit for a region to examine all of its blobs. */
const PLAN_TIMEOUT_MS = 600_000;

/** @type {Record<string, string>} */
const KEEP_REASONS = { grace: 'in grace period', linked: 'awaiting a manifest', receipt: 'reserved for a push', 'in-use': 'in use' };

/** @type {Column<RegionGarbage>[]} */
const PLAN_COLUMNS = [
  ['Region', row => row.name],
  ['To delete', row => row.goes ? `${counted(row.goes.blobs, 'blob')}, ${bytes(row.goes.bytes)}` : 'unknown'],
  ['Retained', row => row.error ? 'unknown' : row.stays.map(({ blobs, why }) => `${number(blobs)} ${KEEP_REASONS[why] ?? why}`).join(', ') || 'none'],
  ['Grace period', row => duration(row.grace_seconds)],
  ['Blocked by', row => row.error ? `no response: ${row.error}` : withCode(row.obstacle ?? '–'), 'wrap'],
];

/** @param {GarbageRun} run */
function describeRun({ name, error, awaited, ended, percent, obstacle }) {
  if (error) return `no response: ${error}`;
  if (awaited > ended) return html`${Bar({ part: percent, of: 100, what: `Garbage collection progress for ${name}` })} ${percent} %`;
  if (!ended) return 'none since the node started';
  return obstacle ? withCode(`was blocked: ${obstacle}`) : 'finished';
}

/** @param {GarbageRun} run */
const hasFigures = run => !run.error && run.awaited > 0;

/** @type {Column<GarbageRun>[]} */
const RUN_COLUMNS = [
  ['Region', run => run.name],
  ['Status', describeRun, 'wrap'],
  ['Scanned', run => hasFigures(run) ? number(run.looked_at) : '–', 'number'],
  ['Deleted', run => hasFigures(run) ? `${number(run.blobs)} (${bytes(run.bytes)})` : '–', 'number'],
];

/** @type {(now: GarbageRun, start: GarbageRun) => import('./passes.js').Stage} */
function stageOf(now, start) {
  if (now.boot !== start.boot) return { text: 'the node restarted during garbage collection', isOver: true, isFailed: true };
  if (now.ended < start.awaited) return { text: 'running' };
  const deleted = `deleted ${counted(now.blobs, 'blob')} (${bytes(now.bytes)})`;
  if (now.obstacle) return { text: `${deleted}; blocked: ${now.obstacle}`, isOver: true, isFailed: true };
  return { text: `${deleted} of ${number(now.looked_at)} scanned`, isOver: true };
}

async function collect() {
  /** @type {GarbageRuns} */
  const { regions } = await call('POST', '/garbage/run');
  return html`<${Passes} what="Garbage collection" path="/garbage/run" started=${regions} stageOf=${stageOf}
    next="A dry run shows what blocks each region." />`;
}

/** @param {{ status?: Status, again: () => void }} props `again` reloads the status, which reports the pause. */
export function Collection({ status, again }) {
  /** @type {Live<GarbageRuns>} */
  const runs = useLive('/garbage/run', 3000);
  const [plan, setPlan] = useState(/** @type {{ isBusy?: boolean, data?: GarbagePlan, problem?: Problem }} */ ({}));
  const pause = status?.conditions.find(({ code }) => code === 'gc_paused')?.message;
  const dryRun = async () => {
    const pending = { isBusy: true };
    setPlan(pending);
    const outcome = await call('GET', '/garbage?limit=0', undefined, {}, PLAN_TIMEOUT_MS)
      .then(data => ({ data: /** @type {GarbagePlan} */ (data) }), problem => ({ problem }));
    setPlan(latest => latest === pending ? outcome : latest);
  };
  // A pause, its end and a run each outdate the results of a dry run.
  useEffect(() => setPlan(latest => latest.data ? {} : latest), [pause]);
  const done = () => {
    setPlan({});
    runs.again();
    again();
  };
  const actions = pause ? html`
    <${Action} key="resume" label="Resume …" title="Resume garbage collection" subject=${pause} command="roadstead gc resume" done=${done}
      run=${() => call('DELETE', '/garbage/pause').then(() => null)}>
      <p>All regions resume deleting unreferenced blobs. Retention rules and the expiry of the recycle bin resume too.</p><//>` : html`
    <${Action} key="run" label="Run GC now …" title="Run garbage collection in all regions" command="roadstead gc run" done=${done} run=${collect}>
      <p>Deletes unreferenced blobs. Blobs within the grace period are kept.</p><//>
    <${Action} key="pause" label="Pause …" title="Pause garbage collection" command="roadstead gc pause" done=${done}
      run=${() => call('PUT', '/garbage/pause').then(() => null)}>
      <p>No region reclaims space until garbage collection is resumed. Retention rules and the expiry of the recycle bin pause too.</p><//>`;
  return html`<h2>Garbage collection</h2>
    ${pause ? html`<p class="warning"><strong>Paused:</strong> ${withCode(pause)}</p>`
      : html`<p>Unreferenced blobs are deleted automatically after the grace period.</p>`}
    <div class="buttons left"><button type="button" onClick=${dryRun} disabled=${plan.isBusy}>${plan.isBusy ? 'Scanning …' : 'Dry run'}</button>
      ${status && actions}</div>
    ${Failure({ problem: plan.problem })}
    ${plan.data && html`<div role="status"><h3>Dry run results</h3>
      ${Table({ of: 'Dry run results', columns: PLAN_COLUMNS, rows: plan.data.regions, stacked: true })}</div>`}
    <h3>Last run in each region</h3>
    ${Answer({ of: runs, what: 'garbage collection status',
      children: ({ regions }) => Table({ of: 'Garbage collection runs', columns: RUN_COLUMNS, rows: regions, stacked: true }) })}
    ${Command({ text: 'roadstead gc plan', children: 'CLI equivalent:' })}`;
}
