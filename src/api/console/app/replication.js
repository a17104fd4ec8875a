// Lists, runs and edits replication rules.

import { html } from './vendor/preact-htm.js';
import { ONLY_NEW, call, useLive } from './api.js';
import { Action } from './dialog.js';
import { Answer, Command, Table, Time, withCode } from './ui.js';
import { bytes, counted, duration, number, sh } from './words.js';

/**
 * @import { Fields } from './dialog.js'
 * @import { Column } from './ui.js'
 * @import { ReplicationRule, ReplicationRules } from './schemas.js'
 * @typedef {Pick<ReplicationRule, 'remote' | 'prefix' | 'only' | 'except' | 'platforms' | 'every_seconds' | 'cron' | 'user' | 'overwrite'
 *   | 'only_new'>} Settings The settings that the form offers.
 */

const POLL_INTERVAL_MS = 3000;
/** @type {Settings} */
const DEFAULTS = { remote: '', prefix: '', only: [], except: [], platforms: [], every_seconds: null, cron: null, user: null, overwrite: false, only_new: false };
/** @type {Record<string, string>} The CLI options whose names differ from the API fields. */
const OPTIONS = { platforms: 'platform', every_seconds: 'every', user: 'registry-user', only_new: 'only-new' };

/** @param {string} name */
const rulePath = name => `/replication-rules/${encodeURIComponent(name)}`;

/**
 * Returns the settings that the form changes. The server keeps the others, including those that the form does not offer.
 * @param {Fields} fields
 * @param {Settings} before
 */
function changes(fields, before) {
  const text = (/** @type {string} */ name) => (fields[name] ?? '').trim();
  const items = (/** @type {string} */ name) => text(name).split(/[\s,]+/).filter(Boolean);
  /** @type {Settings} */
  const after = {
    remote: text('remote'), prefix: fields.direction === 'export' ? '' : text('prefix'),
    only: items('only'), except: items('except'), platforms: items('platforms'),
    every_seconds: fields.schedule === 'interval' ? Math.round(Number(text('minutes')) * 60) : 0,
    cron: fields.schedule === 'cron' ? text('cron') : '',
    user: text('user'), overwrite: Boolean(fields.overwrite), only_new: Boolean(fields.only_new),
  };
  // The server removes the stored user when the host changes. Naming the user again makes it require a password instead.
  const needsUser = Boolean(after.user) && Boolean(fields.password || after.remote !== before.remote);
  return Object.entries(after).filter(([key, value]) =>
    String(value || '') !== String(before[/** @type {keyof Settings} */ (key)] || '') || key === 'user' && needsUser);
}

/** @param {ReturnType<typeof changes>} changed */
function options(changed) {
  // The CLI accepts only one kind of schedule, which replaces the other.
  const schedules = changed.filter(([key]) => key === 'every_seconds' || key === 'cron');
  const replaced = schedules.length > 1 && schedules.find(([, value]) => !value);
  return changed.filter(change => change !== replaced).flatMap(([key, value]) => (Array.isArray(value) && value.length ? value : [String(value)])
    .map(item => `--${OPTIONS[key] ?? key}=${key === 'every_seconds' ? `${item}s` : item}`));
}

/** @param {Fields} fields @param {Settings} rule */
function settingsFields(fields, rule) {
  /** @type {(label: string, name: string, value: unknown, attributes?: object) => unknown} */
  const input = (label, name, value, attributes) => html`<label key=${name}>${label}
    <input name=${name} defaultValue=${value ?? ''} autocomplete="off" autocapitalize="off" spellcheck=${false} ...${attributes} /></label>`;
  const stored = rule.cron ? 'cron' : rule.every_seconds ? 'interval' : 'manual', schedule = fields.schedule ?? stored;
  return html`${input('Remote registry', 'remote', rule.remote, { required: true, placeholder: 'registry.example.com' })}
    ${fields.direction !== 'export' && input('Local prefix (optional)', 'prefix', rule.prefix)}
    ${input('Include only (optional)', 'only', rule.only.join(', '), { placeholder: 'team/*, base/app:v*' })}
    ${input('Exclude (optional)', 'except', rule.except.join(', '), { placeholder: '*:dev-*' })}
    ${input('Platforms (optional)', 'platforms', rule.platforms.join(', '), { placeholder: 'linux/arm64' })}
    <label>Schedule<select name="schedule">${Object.entries({ manual: 'On request', interval: 'Repeat', cron: 'Cron' })
      .map(([value, label]) => html`<option value=${value} selected=${value === stored}>${label}</option>`)}</select></label>
    ${schedule === 'interval' && input('Minutes between runs', 'minutes', rule.every_seconds && rule.every_seconds / 60,
      { type: 'number', min: 1 / 60, step: 'any', required: true })}
    ${schedule === 'cron' && input('Cron expression (UTC)', 'cron', rule.cron, { required: true, placeholder: '30 2 * * *' })}
    ${input('Username (optional)', 'user', rule.user)}
    ${input('Password (optional)', 'password', '', { type: 'password', autocomplete: 'new-password' })}
    ${rule.user && html`<p class="quiet">Leave the password empty to keep it. If you change the host or username, enter it again.</p>`}
    <label><input type="checkbox" name="overwrite" defaultChecked=${rule.overwrite} /> Overwrite tags that were changed at the target</label>
    <label><input type="checkbox" name="only_new" defaultChecked=${rule.only_new} /> Never update a tag that exists at the target</label>`;
}

/** @param {string} name @param {Fields} fields @param {Settings} before @param {Record<string, string>} [headers] */
const save = (name, fields, before, headers) => call('PUT', rulePath(name),
  { ...Object.fromEntries(changes(fields, before)), direction: fields.direction, password: fields.password || undefined }, headers).then(() => null);

/** @param {{ done: () => void }} props */
function Add({ done }) {
  /** @param {Fields} fields */
  const command = fields => sh`roadstead replication add ${fields.name?.trim() || 'NAME'} ${fields.direction ?? 'import'} ${
    fields.remote?.trim() || 'REMOTE'} ${options(changes(fields, DEFAULTS).filter(([key]) => key !== 'remote'))}`;
  /** @param {Fields} fields */
  const run = fields => save(fields.name.trim(), fields, DEFAULTS, ONLY_NEW);
  return html`<${Action} label="Add rule …" title="Add replication rule" command=${command} run=${run} done=${done}>${(/** @type {Fields} */ fields) => html`
    <label>Rule name<input name="name" required pattern=".*\\w.*" title="Use a-z, 0-9 and dashes" autocomplete="off" autocapitalize="off" /></label>
    <label>Direction<select name="direction"><option value="import">Import</option><option value="export">Export</option></select></label>
    ${settingsFields(fields, DEFAULTS)}`}<//>`;
}

/** @param {{ rule: ReplicationRule, done: () => void }} props */
function Actions({ rule, done }) {
  const subject = { ...rule, status: undefined };
  const { name, paused, direction } = rule, path = rulePath(name), toggle = paused ? 'Resume' : 'Pause';
  return html`<div class="buttons left">
    <${Action} label="Run …" title="Run ${name} now" subject=${subject} command=${sh`roadstead replication run ${name}`} done=${done}
      run=${() => call('POST', `${path}/run`).then(() => html`<p>The run was requested. The table shows its progress and result.</p>`)}>
      <p>The run starts as soon as a region is available.</p><//>
    <${Action} label="${toggle} …" title="${toggle} ${name}" subject=${subject}
      command=${sh`roadstead replication set ${name} --paused=${!paused}`} done=${done}
      run=${() => call('PUT', path, { paused: !paused }).then(() => null)}>
      <p>${paused ? 'The rule runs on its schedule again.' : 'Pausing suspends the schedule and cancels a run in progress.'}</p><//>
    <${Action} label="Edit …" submitLabel="Save" title="Edit ${name}" subject=${subject} done=${done}
      command=${(/** @type {Fields} */ fields) => sh`roadstead replication set ${name} ${options(changes(fields, rule))}`}
      run=${(/** @type {Fields} */ fields) => save(name, fields, rule)}>
      ${(/** @type {Fields} */ fields) => settingsFields({ ...fields, direction }, rule)}<//>
    <${Action} danger label="Remove …" title="Remove ${name}" subject=${subject} command=${sh`roadstead replication remove ${name}`} done=${done}
      run=${() => call('DELETE', path).then(() => null)}><p>A run in progress is canceled. Copied images are kept.</p><//></div>`;
}

/** @param {ReplicationRule} rule */
function status({ paused, status: { report, has_failed: hasFailed, is_overdue: isOverdue, last_success_ms: succeededAt } }) {
  /** @type {[unknown, string, string][]} */
  const badges = [[report.is_running, 'running', ''], [paused, 'paused', ''], [isOverdue, 'overdue', 'ill'], [hasFailed, 'failed', 'bad'],
    [succeededAt && !hasFailed && !report.is_running, 'succeeded', 'well']];
  return html`${badges.map(([applies, label, tone]) => Boolean(applies) && html`<span class="badge ${tone}">${label}</span>${' '}`)}
    <div class="quiet">Last success: ${succeededAt ? Time({ at: succeededAt }) : 'none yet'}</div>
    ${report.images > 0 && html`<div class="quiet">Copied ${number(report.copied)} of ${counted(report.images, 'image')} (${bytes(report.bytes)})</div>`}
    ${report.error && html`<p class="warning response">${withCode(report.error)}</p>`}
    ${report.different > 0 && html`<details><summary>${counted(report.different, 'image')} not in sync</summary>
      ${report.differences.map(({ image, why }) => html`<p class="response"><code>${image}</code> ${withCode(why)}</p>`)}</details>`}`;
}

export default function ReplicationPage() {
  /** @type {import('./api.js').Live<ReplicationRules>} */
  const live = useLive('/replication-rules', POLL_INTERVAL_MS);
  /** @type {Column<ReplicationRule>[]} */
  const columns = [
    ['Rule', rule => rule.name],
    ['Remote', ({ direction, remote, prefix, only, except, platforms, labels }) => html`${direction === 'export' ? 'Export to' : 'Import from'} ${remote}
      ${Object.entries({ into: prefix, only, except, platforms, labels }).map(([label, value]) => value.length > 0 && html`
        <div class="quiet">${label} <code>${[value].flat().join(', ')}</code></div>`)}`, 'wrap'],
    ['Schedule', ({ cron, every_seconds: seconds, status: { next_run_ms: next } }) => html`
      ${cron ? html`<code>${cron}</code>` : seconds ? `every ${duration(seconds)}` : 'on request'}
      ${next && html`<div class="quiet nowrap">next in ${duration(Math.max(next - Date.now(), 0) / 1000)}</div>`}`],
    ['Status', status, 'wrap'],
    ['Actions', rule => html`<${Actions} rule=${rule} done=${live.again} />`],
  ];
  return html`<div class="title"><h1>Replication rules</h1>${live.data && html`<${Add} done=${live.again} />`}</div>
    <p>Rules import images from, or export images to, a remote registry.</p>
    ${Answer({ of: live, what: 'replication rules', children: ({ rules }) => rules.length
      ? Table({ of: 'Replication rules', columns, rows: rules, id: rule => rule.name, stacked: true })
      : html`<p class="quiet">No replication rules yet.</p>` })}
    <${Command} text="roadstead replication list">CLI equivalent:<//>`;
}
