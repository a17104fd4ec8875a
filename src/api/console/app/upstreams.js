// Registries of others whose images are kept here.

import { html } from './vendor/preact-htm.js';
import { ONLY_NEW, call, named, useLive } from './api.js';
import { Action } from './dialog.js';
import { Answer, Command, Table, Time } from './ui.js';
import { bytes, duration, number, option, sh } from './words.js';

const limits = row => [row.keep_seconds && `${duration(row.keep_seconds)} without a pull`, row.max_bytes && bytes(row.max_bytes)]
  .filter(Boolean).join(', ') || 'no limit';
const left = row => row.allowances.map(it => `${it.region}: ${number(it.left)} of ${number(it.most)}`).join(', ') || '–';

const Add = ({ done }) => html`<${Action} label="Add upstream …" title="Add upstream registry" done=${done}
  command=${it => sh`roadstead upstream add ${it.name || 'hub'} ${it.registry || 'docker.io'} ${option('--registry-user', it.user)}`}
  run=${it => call('PUT', `/upstreams/${named(it.name)}`, {
    registry: it.registry, ...it.user && { user: it.user, password: it.password } }, ONLY_NEW).then(() => null)}>
  <label>Registry<input name="registry" required placeholder="docker.io" /></label>
  <label>Local prefix<input name="name" required placeholder="hub" /></label>
  <label>Username (optional)<input name="user" autocomplete="off" /></label>
  <label>Password (optional)<input name="password" type="password" autocomplete="new-password" /></label><//>`;

const Test = ({ name, done }) => html`<${Action} label="Test" title="Test connection to ${name}" done=${done} command=${sh`roadstead upstream test ${name}`}
  run=${() => call('POST', `/upstreams/${named(name)}/test`).then(({ why }) => why ? html`<p class="warning">${why}</p>` : html`<p>Connection successful.</p>`)}>
  <p>Checks that the upstream is reachable and accepts the credentials.</p><//>`;

const Pinned = ({ row: { prefix, pins } }) => pins.map(({ image, platforms }) => html`<div><code>${prefix}/${image}</code> ${platforms.join(', ')}</div>`);

const Pin = ({ row: { name, prefix, pins }, done }) => html`<${Action} label="Pin …" title="Pin image" done=${done}
  command=${it => sh`roadstead upstream pin ${prefix}/${it.image || 'library/nginx:1.29'}`}
  run=${it => call('PUT', `/upstreams/${named(name)}`, { pins: [...pins.filter(pin => pin.image !== it.image), { image: it.image }] }).then(() => null)}>
  <label>Image name in ${name}<input name="image" required placeholder="library/nginx:1.29" /></label>
  <p>Pinned images are fetched in advance, kept up to date and never evicted.</p><//>`;

const Remove = ({ row: { name, prefix }, done }) => html`<${Action} label="Remove …" title="Remove upstream ${name}" done=${done}
  command=${sh`roadstead upstream remove ${name}`} run=${() => call('DELETE', `/upstreams/${named(name)}`).then(() => null)}>
  <p>Cached images remain under ${prefix}/.</p><//>`;

const state = transfer => {
  const { at_ms, report } = transfer;
  if (transfer.is_overdue) return html`<p class="warning response">overdue${report.error && `: ${report.error}`}</p>`;
  if (report.error) return html`<p class="warning response">${report.error}</p>`;
  if (report.is_running) return Date.now() - at_ms > 90_000 ? html`<p class="warning response">stopped</p>` : 'running';
  if (report.every_seconds) return `repeats every ${duration(report.every_seconds)}`;
  if (transfer.next_run_ms) return `next run in ${duration(Math.max(transfer.next_run_ms - Date.now(), 0) / 1000)}`;
  return 'finished';
};
const differences = ({ report }) => report.differences.map(({ image, why }) => html`<div class="response"><code>${image}</code> ${why}</div>`);

function Transfers() {
  const live = useLive('/transfers', 5000);
  const commands = live.data?.transfers.filter(transfer => !transfer.rule);
  const columns = [
    ['Name', row => row.name], ['By', row => row.by], ['Last update', row => html`<${Time} at=${row.at_ms} />`],
    ['Images', row => number(row.report.images)], ['Copied', row => `${number(row.report.copied)} (${bytes(row.report.bytes)})`],
    ['Differences', row => html`${number(row.report.different)}${differences(row)}`], ['Status', state],
  ];
  return html`<h2>Imports and exports</h2>
    <p>This list shows CLI commands. Rules are on the <a href="#/replication">Replication</a> page.</p>
    <${Answer} of=${live} what="transfers">${() => commands.length
      ? html`<${Table} of="Transfers" columns=${columns} rows=${commands} id=${row => `${row.by} ${row.name}`} />`
      : html`<p class="quiet">No imports or exports yet.</p>`}<//>
    <${Command} text="roadstead transfers">CLI equivalent:<//>`;
}

export default function UpstreamsPage() {
  const live = useLive('/upstreams', 5000);
  const columns = [
    ['Name', row => row.name], ['Registry', row => row.registry], ['Prefix', row => `${row.prefix}/`],
    ['Allowed', row => row.allow.join(', ') || 'all'], ['Cache limits', limits], ['Pulls left', left],
    ['Status', row => row.trouble ? html`<p class="warning response">${row.trouble}</p>` : 'no recent error'],
    ['Pinned', row => html`<${Pinned} row=${row} />`],
    ['Actions', row => html`<${Pin} row=${row} done=${live.again} /> <${Test} name=${row.name} done=${live.again} /> <${Remove} row=${row} done=${live.again} />`],
  ];
  return html`<div class="title"><h1>Upstreams</h1><${Add} done=${live.again} /></div>
    <p>Images from upstream registries are cached on first pull and remain available if the upstream is down.</p>
    <${Answer} of=${live} what="upstreams">${told => told.upstreams.length
      ? html`<${Table} of="Upstreams" columns=${columns} rows=${told.upstreams} id=${row => row.name} />`
      : html`<p class="quiet">No upstreams yet.</p>`}<//>
    <${Command} text="roadstead upstream list">CLI equivalent:<//>
    <${Transfers} />`;
}
