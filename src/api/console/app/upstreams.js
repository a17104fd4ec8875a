// Lists upstream registries with their errors in each region, their pinned images, and the imports and exports of the CLI.

import { html } from './vendor/preact-htm.js';
import { ONLY_NEW, call, useLive } from './api.js';
import { Action } from './dialog.js';
import { Answer, Command, Table, Time, Warnings, withCode } from './ui.js';
import { bytes, duration, list, number, option, sh } from './words.js';

const limits = row => [row.keep_seconds && `${duration(row.keep_seconds)} without a pull`, row.max_bytes && bytes(row.max_bytes)]
  .filter(Boolean).join(', ') || 'no limit';
const left = row => row.allowances.map(it => `${it.region}: ${number(it.left)} of ${number(it.most)}`).join(', ') || '–';

const upstreamPath = name => `/upstreams/${encodeURIComponent(name)}`;
const settings = ({ registry, address, prefix, user }) => ({ registry, address, prefix, user });
/** Returns the name in this registry of an image of the upstream. */
const localName = ({ prefix }, image) => prefix ? `${prefix}/${image}` : image;
/** Accepts a prefix as the table shows it, with a slash at the end. */
const nameOf = fields => (fields.name ?? '').trim().replace(/\/$/, '');

/** Adds the upstream even if it is unreachable now, and then tests it. */
async function add(fields) {
  const path = upstreamPath(nameOf(fields)), user = fields.user.trim();
  const added = await call('PUT', path, { registry: fields.registry.trim(), ...user && { user, password: fields.password } }, ONLY_NEW);
  const warning = await call('POST', `${path}/test`).then(
    ({ why }) => why && `The upstream was added, but its test failed: ${why}`,
    problem => `The upstream was added, but could not be tested: ${problem.message}`);
  return html`<p>Images from ${added.registry} are cached under <code>${added.prefix}/</code> on first pull.</p>
    <${Warnings} of=${warning ? [warning] : []} />`;
}

const Add = ({ done }) => html`<${Action} label="Add upstream …" title="Add upstream registry" done=${done} run=${add}
  command=${it => sh`roadstead upstream add ${nameOf(it) || 'hub'} ${it.registry?.trim() || 'docker.io'} ${option('--registry-user', it.user?.trim())}`}>
  ${it => html`<label>Registry<input name="registry" required placeholder="docker.io" autocapitalize="off" /></label>
  <label>Local prefix<input name="name" required pattern=".*\\w.*" title="Use a-z, 0-9 and dashes" placeholder="hub" autocapitalize="off" /></label>
  <label>Username (optional)<input name="user" required=${Boolean(it.password)} pattern=".*\\S.*" autocomplete="off" autocapitalize="off" /></label>
  <label>Password (optional)<input name="password" type="password" autocomplete="new-password" /></label>`}<//>`;

function testResult({ why, steps = [] }) {
  const hasPulled = steps.some(({ step, result }) => step === 'layer' && result === 'passed');
  return html`${why ? html`<p class="warning">The test failed. Correct the cause, and test again. Cached images are still served.</p>`
    : html`<p>The upstream is available, ${hasPulled ? 'and serves pulls' : 'but a pull was not tested'}.</p>`}
    ${steps.length ? steps.map(({ step, result, detail }) => html`<p class=${result === 'failed' ? 'warning response' : 'response'}>
      <strong>${step} ${result.replace('_', ' ')}:</strong> ${withCode(detail)}</p>`) : why && html`<${Warnings} of=${[why]} />`}`;
}

const Test = ({ row, row: { name }, done }) => html`<${Action} label="Test" title="Test connection to ${name}" subject=${settings(row)} done=${done}
  command=${sh`roadstead upstream test ${name}`} run=${() => call('POST', `${upstreamPath(name)}/test`).then(testResult)}>
  <p>Tests the login and the pull of a cached image, only from the region that serves this page.</p><//>`;

/** Replaces the pin of `image` with `pins`. The API takes the whole list, so it is read first, to keep the pins that others have added. */
async function replacePin(name, image, pins) {
  const stored = await call('GET', upstreamPath(name));
  await call('PUT', upstreamPath(name), { pins: [...stored.pins.filter(pin => pin.image !== image), ...pins] });
  return null;
}

const platformsOf = fields => (fields.platforms ?? '').split(/[\s,]+/).filter(Boolean);

function pinImage({ name, registry }, fields) {
  // On Docker Hub, `nginx` is short for `library/nginx`.
  const typed = fields.image.trim(), image = registry === 'docker.io' && !typed.includes('/') ? `library/${typed}` : typed;
  return replacePin(name, image, [{ image, platforms: platformsOf(fields) }]).catch(problem => {
    if (problem.code !== 'STILL_FETCHING') throw problem;
    return html`<p>The pin is saved, but the image is not complete yet. It is being fetched in the background.</p>`;
  });
}

const Pin = ({ row, done }) => html`<${Action} label="Pin …" title="Pin image" subject=${settings(row)} done=${done} run=${it => pinImage(row, it)}
  command=${it => sh`roadstead upstream pin ${localName(row, it.image?.trim() || 'library/nginx:1.29')} ${option('--platform', platformsOf(it).join())}`}>
  <label>Image name in ${row.registry}<input name="image" required placeholder="library/nginx:1.29" autocapitalize="off" /></label>
  <label>Platforms (leave empty for all)<input name="platforms" placeholder="linux/amd64, linux/arm64" autocapitalize="off" /></label>
  <p>Pinned images are fetched in advance, kept up to date and never evicted.</p><//>`;

function Pinned({ upstreams, done }) {
  const rows = upstreams.flatMap(upstream => upstream.pins.map(pin => ({ upstream, pin, image: localName(upstream, pin.image) })));
  const columns = [
    ['Image', row => row.image, 'tag'], ['Platforms', row => row.pin.platforms.join(', ') || 'all'],
    ['Actions', ({ upstream, pin, image }) => html`<${Action} label="Unpin …" title="Unpin ${image}" subject=${pin} done=${done}
      command=${sh`roadstead upstream unpin ${image}`} run=${() => replacePin(upstream.name, pin.image, [])}>
      <p>The image stays in the cache, but can then be evicted without the recycle bin.</p><//>`],
  ];
  return rows.length > 0 && html`<h2>Pinned images</h2><${Table} of="Pinned images" columns=${columns} rows=${rows} id=${row => row.image} />`;
}

const removalPreview = name => ({
  load: () => call('GET', `${upstreamPath(name)}/removal`),
  view: ({ effects }) => html`<p>The removal would have these effects:</p><${Warnings} of=${effects} />`,
});

const Remove = ({ row, row: { name, prefix, user }, done }) => html`<${Action} danger label="Remove …" title="Remove upstream ${name}"
  subject=${[settings(row), row.pins]} done=${done} preview=${() => removalPreview(name)}
  command=${sh`roadstead upstream remove ${name}`} run=${() => call('DELETE', upstreamPath(name)).then(() => null)}>
  <p>Cached images remain${prefix && ` under ${prefix}/`}.${user && ` The stored credentials of ${user} are deleted.`}</p><//>`;

/** Shows each error of an upstream with the regions that have it. A node of release 0.8.0 sends no `regions`, but only its own error. */
function Status({ row: { name, trouble }, regions = [{ region: 'this region', errors: trouble ? { [name]: trouble } : {} }] }) {
  const regionsByError = new Map(), working = [], unknown = [];
  for (const { region, errors } of regions) {
    if (!errors) unknown.push(region);
    else if (Object.hasOwn(errors, name)) regionsByError.set(errors[name], [...regionsByError.get(errors[name]) ?? [], region]);
    else working.push(region);
  }
  return html`${[...regionsByError].map(([error, names]) => html`
      <p class="warning response"><strong>Failing in ${list(names)}:</strong> ${withCode(error)}</p>`)}
    ${working.length > 0 && html`<div>No recent error in ${list(working)}</div>`}
    ${unknown.length > 0 && html`<p class="warning response">Unknown in ${list(unknown)}: no response, or an earlier release</p>`}`;
}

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
  const columns = told => [
    ['Name', row => row.name],
    ['Registry', row => html`${row.registry}${row.user && html`<div class="quiet">as ${row.user}</div>`}
      ${row.allow.length > 0 && html`<div class="quiet">only <code>${row.allow.join(', ')}</code></div>`}`, 'wrap'],
    ['Prefix', row => row.prefix ? `${row.prefix}/` : 'none'], ['Cache limits', limits], ['Pulls left', left],
    ['Status', row => html`<${Status} row=${row} regions=${told.regions} />`, 'wrap'],
    ['Actions', row => html`<div class="buttons left">
      <${Pin} row=${row} done=${live.again} /><${Test} row=${row} done=${live.again} /><${Remove} row=${row} done=${live.again} /></div>`],
  ];
  return html`<div class="title"><h1>Upstreams</h1><${Add} done=${live.again} /></div>
    <p>Images from upstream registries are cached on first pull and remain available if the upstream is down.</p>
    <${Answer} of=${live} what="upstreams">${told => told.upstreams.length
      ? html`<${Table} of="Upstreams" columns=${columns(told)} rows=${told.upstreams} id=${row => row.name} />
        <${Pinned} upstreams=${told.upstreams} done=${live.again} />`
      : html`<p class="quiet">No upstreams yet.</p>`}<//>
    <${Command} text="roadstead upstream list">CLI equivalent:<//>
    <${Transfers} />`;
}
