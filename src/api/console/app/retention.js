// Retention editor. A rule can be saved only after its deletions have been previewed.

import { html, useState } from './vendor/preact-htm.js';
import { call, named, useLive } from './api.js';
import { Action } from './dialog.js';
import { readValue, valueFields } from './policy-value.js';
import { Answer, Failure, Table, Time, withCode } from './ui.js';
import { counted, number, sh } from './words.js';

/**
 * @import { Problem } from './api.js'
 * @import { Fields } from './dialog.js'
 * @import { Column } from './ui.js'
 * @import { NameLookup, PlannedDeletion, PolicyAt, PolicyChange } from './schemas.js'
 * @typedef {{ key: string, title: string, label: string, help: string }} Rule
 * @typedef {{ prefix: string, key: string, value: string }} Proposal A policy change. An empty value unsets the key.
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
/** The keys that decide who can pull without a login. */
export const ACCESS_KEYS = ['visibility', 'anonymous-from'];
/** The keys that can leave a prefix without a trusted signer, which blocks every pull. */
export const SIGNATURE_KEYS = ['unsigned', 'signed-by'];
const MAX_LISTED_DELETIONS = 500;

/** @param {string[]} warnings @param {string} otherwise */
const warningsOr = (warnings, otherwise) => warnings.length ? warnings.map(warning => html`<p class="warning response">${withCode(warning)}</p>`)
  : html`<p>${otherwise}</p>`;

/** @param {{ prefix: string, coverage: NameLookup, warnings: string[] }} props */
function AccessPreview({ prefix, coverage: { repositories, is_capped: isCapped, suggestion }, warnings }) {
  const covered = repositories ? `${isCapped ? 'more than ' : ''}${counted(repositories, 'repository', 'repositories')}` : 'no repository yet';
  return html`<p class="response"><strong>${prefix} covers ${covered}.</strong>${suggestion && ` Did you mean ${suggestion.replace(/\/\*$/, '')}?`}</p>
    ${warningsOr(warnings, 'No existing private repository becomes public.')}
    <p class="quiet">The policy also applies to repositories that are created later.</p>`;
}

/** @param {{ prefix: string, key: string, change: PolicyChange }} props */
function Preview({ prefix, key, change: { effective, warnings, deletions } }) {
  if (SIGNATURE_KEYS.includes(key)) return warningsOr(warnings, 'The change blocks no tag that can be pulled now.');
  const items = deletions?.items ?? [];
  const { value, from } = effective[key];
  let summary = `${counted(items.length, 'untagged image')} would be deleted.`;
  if (deletions?.tags != null) summary = `${number(deletions.tags)} of ${counted(deletions.total_tags, 'tag')} would be deleted.`;
  // The server omits the deletions if the rule is off, and also if it cannot evaluate the rule.
  if (!deletions) {
    const isOff = key === 'untagged' ? value === 'keep' : effective.keep.value === 'all';
    summary = !isOff ? 'The deletions could not be determined.'
      : key === 'immutable' ? 'This prefix has no tag retention rule.' : 'This rule deletes nothing.';
  }
  /** @type {Column<PlannedDeletion>[]} */
  const columns = [['Image', item => item.reference, 'wrap'], ['Due', item => item.due_at_ms ? Time({ at: item.due_at_ms }) : 'next run']];
  return html`<p><strong>${summary}</strong></p>
    ${from && from !== prefix && html`<p>${prefix} would inherit <code>${key}=${value}</code> from ${from}.</p>`}
    ${warnings.map(warning => html`<p class="warning response">${withCode(warning)}</p>`)}
    ${deletions?.needs_confirmation && html`<p class="warning">Automatic runs skip this deletion, because it is too large or the rule looks like a mistake. After saving, approve the
      deletion with <code>${sh`roadstead retention run ${prefix}`}</code>.</p>`}
    ${items.length > 0 && Table({ of: 'Planned deletions', columns, rows: items.slice(0, MAX_LISTED_DELETIONS) })}
    ${items.length > MAX_LISTED_DELETIONS && html`<p class="quiet">Showing the first ${MAX_LISTED_DELETIONS}. To list all, add
      ${' '}<code>--dry-run</code> to the command below.</p>`}`;
}

/** @param {Proposal} proposal */
export const policyCommand = ({ prefix, key, value }) => value ? sh`roadstead policy set ${prefix} ${`${key}=${value}`}`
  : sh`roadstead policy unset ${prefix} ${key}`;

/** @param {Proposal} proposal */
export const savePolicy = ({ prefix, key, value }) => (value ? call('PUT', `/policies/${named(prefix)}`, { [key]: value })
  : call('DELETE', `/policies/${named(prefix)}?key=${key}`)).then(() => null);

/** Returns a dialog's preview of a policy change: `view` renders it, and `covers` returns whether it shows the given proposal. */
export function usePreview() {
  const [preview, setPreview] = useState(/** @type {{ path?: string, change?: ?PolicyChange, coverage?: NameLookup, problem?: Problem }} */ ({}));
  /** @param {Proposal} proposal */
  const pathOf = ({ prefix, key, value }) => `/policies/${named(prefix)}?${new URLSearchParams(value ? { set: `${key}=${value}` } : { unset: key })}`;
  /** @param {Proposal} proposal */
  const evaluate = async proposal => {
    const { prefix, preview: change } = /** @type {PolicyAt} */ (await call('GET', pathOf(proposal)));
    if (!ACCESS_KEYS.includes(proposal.key)) return { change };
    const query = new URLSearchParams({ name: prefix === '*' ? prefix : `${prefix}/*` });
    return { change, coverage: /** @type {NameLookup} */ (await call('GET', `/names?${query}`)) };
  };
  /** @param {Proposal} proposal */
  const load = async proposal => {
    const path = pathOf(proposal), pending = { path };
    setPreview(pending);
    const result = await evaluate(proposal).catch(problem => ({ problem }));
    setPreview(current => current === pending ? { path, ...result } : current);
  };
  /** @param {Proposal} proposal */
  const view = proposal => {
    const current = preview.path === pathOf(proposal) ? preview : undefined;
    /** @param {Event & { currentTarget: { form: HTMLFormElement } }} event */
    const start = event => event.currentTarget.form.reportValidity() && load(proposal);
    const { change, coverage } = current ?? {};
    return html`<button type="button" onClick=${start}>Preview</button>
      ${Failure({ problem: current?.problem })}
      <div class="preview" aria-live="polite">${change && coverage ? AccessPreview({ ...proposal, coverage, warnings: change.warnings })
        : change ? Preview({ ...proposal, change })
        : !current?.problem && html`<p class="quiet">${current ? 'Evaluating …' : 'Preview the change before you save it.'}</p>`}</div>`;
  };
  return { view, reset: () => setPreview({}), covers: (/** @type {Proposal} */ proposal) => preview.path === pathOf(proposal) && Boolean(preview.change) };
}

/** @param {{ policy: PolicyAt, rule: Rule, done: () => void }} props */
function Edit({ policy: { prefix, set }, rule, done }) {
  const { key } = rule, preview = usePreview();
  const current = /** @type {string | undefined} */ (set[key]);
  // Polling must not change the selection in an open form.
  const [stored, setStored] = useState(current);
  /** @param {Fields} fields */
  const proposal = fields => ({ prefix, key, value: readValue(key, fields) });
  /** @param {Fields} fields */
  const form = fields => html`${valueFields({ key, label: rule.label, fields, stored, emptyOption: 'Inherit from the parent prefix' })}
    <p class="quiet">${withCode(rule.help)} A changed rule first runs after one hour.</p>${preview.view(proposal(fields))}`;
  return html`<${Action} ...${/** @satisfies {Parameters<typeof Action>[0]} */ ({
    label: 'Edit …',
    submitLabel: 'Save',
    title: `Edit retention of ${rule.title.toLowerCase()} for ${prefix === '*' ? 'all repositories' : prefix}`,
    opened: () => {
      setStored(current);
      preview.reset();
    },
    ready: fields => preview.covers(proposal(fields)),
    command: fields => policyCommand(proposal(fields)),
    run: fields => savePolicy(proposal(fields)),
    done,
  })}>${form}<//>`;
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
    location.hash = `#/policies/${named(String(new FormData(event.target).get('prefix')).trim())}`;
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
