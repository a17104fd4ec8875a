// Files: what nobody names any more goes, and what is there is read again.

import { html, useState } from './vendor/preact-htm.js';
import { call, useLive } from './api.js';
import { Action } from './dialog.js';
import { Answer, Bar, Command, Failure, Table, Time } from './ui.js';
import { bytes, counted, duration, number, option, sh } from './words.js';

const WHY = { grace: 'in grace period', linked: 'awaiting a manifest', receipt: 'reserved for a push', 'in-use': 'in use' };

function Collection() {
  const runs = useLive('/garbage/run', 3000);
  const [plan, setPlan] = useState({});
  const look = async () => {
    setPlan({ isBusy: true });
    setPlan(await call('GET', '/garbage?limit=1').then(data => ({ data }), problem => ({ problem })));
  };
  const change = method => () => call(method, '/garbage/pause').then(({ paused }) => (setPlan({ data: plan.data && { ...plan.data, paused } }), null));
  const paused = plan.data?.paused;
  const columns = [
    ['Region', row => row.name],
    ['To delete', row => row.error ?? (row.goes ? `${counted(row.goes.blobs, 'blob')}, ${bytes(row.goes.bytes)}` : '–')],
    ['Retained', row => row.stays.map(it => `${number(it.blobs)} ${WHY[it.why] ?? it.why}`).join(', ') || 'none'],
    ['Grace period', row => duration(row.grace_seconds)],
    ['Blocked by', row => row.obstacle ?? '–'],
  ];
  return html`<h2>Garbage collection</h2>
    <p>Unreferenced blobs are deleted automatically after the grace period.</p>
    <div class="buttons left"><button onClick=${look} disabled=${plan.isBusy}>${plan.isBusy ? 'Scanning …' : 'Dry run'}</button>
      <${Action} label="Run GC now …" title="Run garbage collection in all regions" command="roadstead gc run" done=${runs.again}
        run=${() => call('POST', '/garbage/run').then(() => null)}><p>Deletes unreferenced blobs. Blobs within the grace period are kept.</p><//>
      <${Action} label="Pause …" title="Pause garbage collection" command="roadstead gc pause" run=${change('PUT')}>
        <p>No region reclaims space until garbage collection is resumed. The cluster status shows that it is paused.</p><//>
      <${Action} label="Resume" title="Resume garbage collection" command="roadstead gc resume" run=${change('DELETE')}>
        <p>All regions resume deleting unreferenced blobs.</p><//></div>
    <${Failure} problem=${plan.problem} />
    ${paused && html`<p class="warning">Paused by ${paused.by}, <${Time} at=${paused.at_ms} />.</p>`}
    ${plan.data && html`<div role="status"><${Table} of="Dry run results" columns=${columns} rows=${plan.data.regions} /></div>`}
    <${Answer} of=${runs} what="garbage collection status">${told => html`<${Table} of="Garbage collection runs" rows=${told.regions} columns=${[
      ['Region', row => row.name], ['Progress', row => row.error ?? (row.looked_at ? html`<${Bar} part=${row.percent} of=${100} what="Garbage collection progress for ${row.name}" /> ${row.percent} %` : 'not run since startup')],
      ['Scanned', row => row.error ? '–' : number(row.looked_at), 'number'], ['Deleted', row => row.error ? '–' : `${number(row.blobs)} (${bytes(row.bytes)})`, 'number']]} />`}<//>
    <${Command} text="roadstead gc plan">CLI equivalent:<//>`;
}

function Scrub() {
  const live = useLive('/scrub', 5000);
  const columns = [
    ['Region', row => row.name],
    ['Status', row => row.error ?? (row.running ? html`<${Bar} part=${row.running.percent} of=${100} what="Integrity check progress for ${row.name}" />
      ${' '}${row.running.percent} %` : row.next_in_seconds == null ? '–' : `next run in ${duration(row.next_in_seconds)}`)],
    ['Last completed', row => row.error ? '–' : html`<${Time} at=${row.last?.ended_ms} />`],
    ['Corrupt or missing', row => row.last ? number(row.last.corrupt + row.last.missing) : '–', 'number'],
    ['Awaiting repair', row => row.error ? '–' : number(row.waiting), 'number'],
    ['Lost', row => row.error ? '–' : number(row.lost), 'number'],
  ];
  return html`<h2>Integrity check (scrub)</h2><p>Each region periodically verifies its blobs and repairs corrupt or missing replicas.</p>
    <${Answer} of=${live} what="integrity check status">${told => html`
      <div class="buttons left"><${Action} label="Run check now …" title="Run integrity check" done=${live.again}
        command=${({ region }) => sh`roadstead scrub run ${option('--region', region)}`}
        run=${({ region }) => call('POST', `/scrub/run${region ? `?region=${region}` : ''}`).then(() => null)}>
        <label>Region<select name="region"><option value="">All regions</option>${told.regions.map(row => html`<option>${row.name}</option>`)}</select></label><//></div>
      <${Table} of="Integrity checks" columns=${columns} rows=${told.regions} />
      ${told.regions.flatMap(row => row.lost_blobs).map(blob => html`<p class="warning">No region has an intact replica of
        ${' '}<code>${blob.digest}</code>. Affected images: ${blob.images.join(', ') || 'none'}. Push them again from their source.</p>`)}`}<//>
    <${Command} text="roadstead scrub report">CLI equivalent:<//>`;
}

export default () => html`<h1>Storage</h1><${Collection} /><${Scrub} />`;
