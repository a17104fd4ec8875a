// Retention editor. A rule can be saved only after its deletions have been previewed.

import { html } from './vendor/preact-htm.js';
import { readAddress } from './address.js';
import { named, useLive } from './api.js';
import { Action } from './dialog.js';
import { policyChange } from './policy-preview.js';
import { readValue, valueFields } from './policy-value.js';
import { Answer, Table, withCode } from './ui.js';

/**
 * @import { Fields } from './dialog.js'
 * @import { Column } from './ui.js'
 * @import { PolicyAt } from './schemas.js'
 * @typedef {{ key: string, title: string, label: string, help: string }} Rule
 */

/** @type {Rule[]} */
const RULES = [
  { key: 'keep', title: 'Tags', label: 'Tags to keep',
    help: 'A tag is deleted unless a rule keeps it. For example, `v*,*:newest=10,*:pulled=90d` keeps releases, the 10 newest images and '
      + 'tags that were used in the last 90 days. Enter `all` to turn the rule off, or leave the field empty to inherit it.' },
  { key: 'untagged', title: 'Untagged images', label: 'Delete untagged images',
    help: 'An untagged image expires once no client has pulled it for this long.' },
];
export const RETENTION_KEYS = RULES.map(rule => rule.key);

/** @param {{ policy: PolicyAt, rule: Rule, done: () => void }} props */
function Edit({ policy: { prefix, set, effective }, rule: { key, title, label, help }, done }) {
  const stored = /** @type {string | undefined} */ (set[key]);
  /** @param {Fields} fields */
  const form = fields => html`${valueFields({ key, label, fields, stored, emptyOption: 'Inherit from the parent prefix' })}
    <p class="quiet">${withCode(help)} A changed rule first runs after one hour.</p>`;
  return html`<${Action} label="Edit …" submitLabel="Save" subject=${effective[key]} done=${done}
    title="Edit retention of ${title.toLowerCase()} for ${prefix === '*' ? 'all repositories' : prefix}"
    ...${policyChange(fields => ({ prefix, key, value: readValue(key, fields) || undefined }))}>${form}<//>`;
}

/**
 * Returns the prefixes whose policies the user administers.
 * @param {{ administers: string[] }} me
 */
export const ownPrefixes = me => me.administers.filter(pattern => pattern.endsWith('*')).map(pattern => pattern.replace(/\/\*$/, '')).sort();

/**
 * Shows the retention rules of `prefix`, or by default of the first prefix that the user administers.
 * @param {{ prefix: string, me: { administers: string[] }, done: () => void }} props
 */
export function Retention({ prefix, me, done }) {
  const own = ownPrefixes(me);
  const shown = prefix || own[0];
  const live = /** @type {import('./api.js').Live<PolicyAt>} */ (useLive(shown && `/policies/${named(shown)}`, 10000));
  if (!shown) return null;
  /** @param {SubmitEvent & { target: HTMLFormElement }} event */
  const select = event => {
    event.preventDefault();
    const typed = String(new FormData(event.target).get('prefix')).trim(), query = String(readAddress().params);
    location.hash = `#/policies/${named(typed)}${query && `?${query}`}`;
  };
  const refresh = () => {
    live.again();
    done();
  };
  /** @param {PolicyAt} policy */
  const rules = policy => {
    const mayEdit = policy.editable_keys.includes('keep');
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
