// Retention editor. A rule can be saved only after its deletions have been previewed.

import { html, useState } from './vendor/preact-htm.js';
import { call, named, useLive } from './api.js';
import { Action, Answer, Failure, Table, Time, withCode } from './ui.js';
import { counted, number, shellWord } from './words.js';

/**
 * @import { Problem } from './api.js'
 * @import { Column, Fields } from './ui.js'
 * @typedef {{ reference: string, due_at_ms: number | null }} Deletion
 * @typedef {{ tags: number | null, total_tags: number, needs_confirmation: boolean, items: Deletion[] }} Deletions
 * @typedef {Record<string, { value: string, from: string | null }>} Effective
 * @typedef {{ effective: Effective, warnings: string[], deletions?: Deletions }} Change
 * @typedef {{ prefix: string, set: Record<string, string>, effective: Effective, editable_keys?: string[], preview?: Change }} Policy
 * @typedef {{ key: string, title: string, label: string, help: string, off: string }} Rule
 */

/** @type {Rule[]} */
const RULES = [
  { key: 'keep', title: 'Tags', label: 'Tags to keep', off: 'all',
    help: 'A tag is deleted unless a rule keeps it. For example, `v*,*:newest=10,*:pulled=90d` keeps releases, the 10 newest images and '
      + 'tags that were used in the last 90 days.' },
  { key: 'untagged', title: 'Untagged images', label: 'Delete untagged images after', off: 'keep',
    help: 'Enter days, such as `30d`. An untagged image expires even if clients still pull it by digest.' },
];
export const RETENTION_KEYS = RULES.map(rule => rule.key);
const MAX_LISTED_DELETIONS = 500;

/** @param {Fields} fields */
const valueOf = fields => (fields.value ?? '').trim();

/** @param {{ prefix: string, rule: Rule, change: Change }} props */
function Preview({ prefix, rule, change: { effective, warnings, deletions } }) {
  const items = deletions?.items ?? [];
  const { value, from } = effective[rule.key];
  let summary = `${counted(items.length, 'untagged image')} would be deleted.`;
  if (deletions?.tags != null) summary = `${number(deletions.tags)} of ${counted(deletions.total_tags, 'tag')} would be deleted.`;
  // The server omits the deletions if the rule is off, and also if it cannot evaluate the rule.
  if (!deletions) summary = value === rule.off ? 'This rule deletes nothing.' : 'The deletions could not be determined.';
  /** @type {Column<Deletion>[]} */
  const columns = [['Image', item => item.reference, 'wrap'], ['Due', item => item.due_at_ms ? Time({ at: item.due_at_ms }) : 'next run']];
  return html`<p><strong>${summary}</strong></p>
    ${from && from !== prefix && html`<p>${prefix} would inherit <code>${rule.key}=${value}</code> from ${from}.</p>`}
    ${warnings.map(warning => html`<p class="warning response">${withCode(warning)}</p>`)}
    ${deletions?.needs_confirmation && html`<p class="warning">This is too many tags for an automatic run. After saving, approve the
      deletion with <code>roadstead retention run ${shellWord(prefix)}</code>.</p>`}
    ${items.length > 0 && Table({ of: 'Planned deletions', columns, rows: items.slice(0, MAX_LISTED_DELETIONS) })}
    ${items.length > MAX_LISTED_DELETIONS && html`<p class="quiet">Showing the first ${MAX_LISTED_DELETIONS}. To list all, add
      ${' '}<code>--dry-run</code> to the command below.</p>`}`;
}

/** @param {{ policy: Policy, rule: Rule, done: () => void }} props */
function Edit({ policy: { prefix, set }, rule, done }) {
  const { key } = rule, path = `/policies/${named(prefix)}`;
  const [preview, setPreview] = useState(/** @type {{ value?: string, change?: Change, problem?: Problem }} */ ({}));
  /** @param {string} value */
  const load = async value => {
    const pending = { value };
    setPreview(pending);
    const query = new URLSearchParams(value ? { set: `${key}=${value}` } : { unset: key });
    const result = await /** @type {Promise<Policy>} */ (call('GET', `${path}?${query}`))
      .then(policy => ({ change: policy.preview }), problem => ({ problem }));
    setPreview(current => current === pending ? { value, ...result } : current);
  };
  /** @param {Fields} fields */
  const form = fields => {
    const current = preview.value === valueOf(fields) ? preview : undefined;
    return html`<label>${rule.label}<input name="value" defaultValue=${set[key] ?? ''} autocomplete="off" spellcheck=${false} /></label>
      <p class="quiet">${withCode(rule.help)} Enter <code>${rule.off}</code> to turn the rule off, or leave the field empty to inherit it.
        A changed rule first runs after one hour.</p>
      <button type="button" onClick=${() => load(valueOf(fields))}>Preview</button>
      ${Failure({ problem: current?.problem })}
      <div class="preview" aria-live="polite">${current?.change ? Preview({ prefix, rule, change: current.change })
        : !current?.problem && html`<p class="quiet">${current ? 'Evaluating …' : 'Preview the change before you save it.'}</p>`}</div>`;
  };
  return html`<${Action} ...${/** @satisfies {Parameters<typeof Action>[0]} */ ({
    label: 'Edit …',
    submitLabel: 'Save',
    title: `Edit retention of ${rule.title.toLowerCase()} for ${prefix === '*' ? 'all repositories' : prefix}`,
    opened: () => setPreview({}),
    ready: fields => preview.value === valueOf(fields) && Boolean(preview.change),
    command: fields => valueOf(fields) ? `roadstead policy set ${shellWord(prefix)} ${shellWord(`${key}=${valueOf(fields)}`)}`
      : `roadstead policy unset ${shellWord(prefix)} ${key}`,
    run: fields => (valueOf(fields) ? call('PUT', path, { [key]: valueOf(fields) }) : call('DELETE', `${path}?key=${key}`)).then(() => null),
    done,
  })}>${form}<//>`;
}

/**
 * Shows the retention rules of `prefix`, or by default of the first prefix that the user administers.
 * @param {{ prefix: string, me: { administers: string[] }, done: () => void }} props
 */
export function Retention({ prefix, me, done }) {
  const own = me.administers.filter(pattern => pattern.endsWith('*')).map(pattern => pattern.replace(/\/\*$/, '')).sort();
  const shown = prefix || own[0];
  const live = /** @type {import('./api.js').Live<Policy>} */ (useLive(shown && `/policies/${named(shown)}`, 10000));
  if (!shown) return null;
  /** @param {SubmitEvent & { target: HTMLFormElement }} event */
  const select = event => {
    event.preventDefault();
    location.hash = `#/policies/${named(String(new FormData(event.target).get('prefix')).trim())}`;
  };
  const refresh = () => {
    live.again();
    done();
  };
  /** @param {Policy} policy */
  const rules = policy => {
    // A node of an earlier release does not list the editable keys.
    const mayEdit = policy.editable_keys?.includes('keep') ?? own.includes('*');
    /** @type {Column<Rule>[]} */
    const columns = [
      ['Applies to', rule => rule.title, 'narrow'],
      ['Rule', ({ key }) => html`<code class="response">${key}=<wbr />${policy.effective[key].value}</code>
        <div class="quiet">${policy.effective[key].from ? `set by ${policy.effective[key].from}` : 'default'}</div>`],
    ];
    if (mayEdit) columns.push(['Actions', rule => html`<${Edit} policy=${policy} rule=${rule} done=${refresh} />`]);
    return html`${Table({ of: `Retention for ${policy.prefix}`, columns, rows: RULES, id: rule => rule.key })}
      ${!mayEdit && html`<p class="quiet">To edit these rules, ask a registry administrator to delegate retention for ${policy.prefix}.</p>`}`;
  };
  return html`<h2>Retention for ${shown === '*' ? 'all repositories' : shown}</h2>
    <form class="row" onSubmit=${select}>
      <label>Prefix<input name="prefix" required defaultValue=${shown} list="own-prefixes" autocomplete="off" /></label>
      <datalist id="own-prefixes">${own.map(name => html`<option value=${name} />`)}</datalist>
      <button>Show rules</button></form>
    ${Answer({ of: live, what: 'retention rules', children: rules })}`;
}
