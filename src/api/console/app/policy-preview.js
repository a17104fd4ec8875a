// A policy change, which can be saved only after the server's dry run of it has been shown.

import { html } from './vendor/preact-htm.js';
import { call, named } from './api.js';
import { valueLabel } from './policy-value.js';
import { Table, Warnings } from './ui.js';
import { counted, number, sh } from './words.js';

/**
 * @import { ActionProps, Fields } from './dialog.js'
 * @import { Column } from './ui.js'
 * @import { DeletionPreview, KeptTag, NameLookup, PlannedDeletion, PolicyAt, PolicyChange } from './schemas.js'
 * @typedef {{ prefix: string, key: string, value?: string }} Proposal A policy change. Without a value, it unsets the key.
 * @typedef {{ key: string, current: PolicyAt, change: PolicyChange, coverage: NameLookup }} DryRun
 */

const MAX_ROWS = 500;
const NOTHING_PUBLIC = 'No existing private repository becomes public.';
const SAME_PULLS = 'The change neither blocks nor unblocks the pull of an existing tag.';
/** The meaning of a dry run without warnings, by key. @type {Record<string, string | undefined>} */
const WITHOUT_WARNINGS = {
  visibility: NOTHING_PUBLIC, 'anonymous-from': NOTHING_PUBLIC,
  unsigned: SAME_PULLS, 'signed-by': SAME_PULLS, findings: SAME_PULLS, excepted: SAME_PULLS,
};

/** Shows a time in UTC, as the CLI does. @param {number} at */
function date(at) {
  const text = new Date(at).toISOString();
  return html`<time datetime=${text}>${text.slice(0, 16).replace('T', ' ')} UTC</time>`;
}

/** @type {Column<PlannedDeletion>[]} */
const DELETION_COLUMNS = [['Image', item => item.reference, 'wrap'], ['Due', item => item.due_at_ms ? date(item.due_at_ms) : 'next run']];
/** @type {Column<KeptTag>[]} */
const KEPT_COLUMNS = [['Tag', tag => tag.reference, 'wrap'], ['Kept by', tag => html`<code>${tag.rule}</code>`],
  ['Expires', tag => tag.until_ms ? date(tag.until_ms) : 'no date']];

/** @param {DeletionPreview} deletions @param {'will' | 'would'} verb */
const deletionCounts = ({ tags, total_tags: total, expiring_tags: expiring, untagged }, verb) => [
  tags != null && `${number(tags)} of ${counted(total, 'tag')} ${verb} be deleted.`,
  expiring > 0 && `${counted(expiring, 'tag')} ${verb} expire later.`,
  untagged != null && `${counted(untagged, 'untagged image')} ${verb} expire.`,
].filter(Boolean).join(' ');

/** @param {PolicyChange} change */
const skipNotice = ({ prefix, deletions }) => deletions?.needs_confirmation && html`<p class="warning">Automatic runs skip this deletion,
  ${' '}because it is too large or the rule looks like a mistake. Once the right rule is saved, confirm the deletion with
  ${' '}<code>${sh`roadstead retention run ${prefix}`}</code>.</p>`;

/**
 * @template Row
 * @param {{ of: string, columns: Column<Row>[], rows: Row[], total: number, more: unknown }} props `more` says how to list all rows.
 */
const Listing = ({ of, columns, rows, total, more }) => rows.length > 0 && html`<h3>${of}</h3>
  ${Table({ of, columns, rows: rows.slice(0, MAX_ROWS), stacked: columns.length > 2 })}
  ${total > MAX_ROWS && html`<p class="quiet">Showing the first ${MAX_ROWS} of ${number(total)}. ${more}</p>`}`;

/** @param {string} prefix @param {DeletionPreview} deletions */
const deletionTables = (prefix, { items, kept = [], tags, total_tags: total }) => html`
  ${Listing({ of: 'Planned deletions', columns: DELETION_COLUMNS, rows: items, total: items.length,
    more: html`To list all, add <code>--dry-run</code> to the command below.` })}
  ${Listing({ of: 'Kept tags', columns: KEPT_COLUMNS, rows: kept, total: total - (tags ?? 0),
    more: html`After saving, <code>${sh`roadstead retention plan ${prefix}`}</code> lists all.` })}`;

/** @param {DryRun} dryRun */
function DryRunView({ key, current, change, coverage: { repositories, is_capped: isCapped, suggestion } }) {
  const { prefix, warnings, deletions } = change, { value, from } = change.effective[key];
  const [before, after] = [current.effective[key].value, value].map(stored => valueLabel(key, stored));
  const covered = repositories ? `${isCapped ? 'more than ' : ''}${counted(repositories, 'repository', 'repositories')}` : 'no repository yet';
  const source = !from ? ', the default' : from === prefix ? '' : `, which ${prefix} inherits from ${from}`;
  return html`<p class="response"><strong>${prefix} covers ${covered}.</strong>${suggestion && ` Did you mean ${suggestion.replace(/\/\*$/, '')}?`}
      ${' '}The change also applies to repositories that are created later.</p>
    <p class="response"><code>${key}</code> ${before === after ? 'stays' : html`changes from <code>${before}</code> to`} <code>${after}</code>${source}.</p>
    ${deletions ? html`<p><strong>${deletionCounts(deletions, 'would')}</strong></p>`
      : ['keep', 'untagged'].includes(key) && html`<p><strong>This rule deletes nothing.</strong></p>`}
    ${warnings.length ? Warnings({ of: warnings }) : WITHOUT_WARNINGS[key] && html`<p>${WITHOUT_WARNINGS[key]}</p>`}
    ${skipNotice(change)}${deletions && deletionTables(prefix, deletions)}`;
}

/**
 * Omits the counts of tags, which change with every push to a busy prefix.
 * @param {DryRun} dryRun
 */
const effectOf = ({ key, current, change }) => [current.effective[key], change.effective[key], change.closed_prefixes,
  change.deletions?.needs_confirmation, WITHOUT_WARNINGS[key] === NOTHING_PUBLIC && change.warnings];

/** @param {Proposal} proposal @returns {Promise<DryRun>} */
async function loadDryRun({ prefix, key, value }) {
  const query = new URLSearchParams(value === undefined ? { unset: key } : { set: `${key}=${value}` });
  const current = /** @type {PolicyAt} */ (await call('GET', `/policies/${named(prefix)}?${query}`));
  if (!current.preview) throw { message: 'The server returned no preview.', next: 'Check the prefix, and try again.' };
  const name = current.prefix === '*' ? '*' : `${current.prefix}/*`;
  const coverage = /** @type {NameLookup} */ (await call('GET', `/names?${new URLSearchParams({ name })}`));
  return { key, current, change: current.preview, coverage };
}

/** @param {Proposal} proposal @param {DryRun} [dryRun] */
async function save({ prefix, key, value }, dryRun) {
  const path = `/policies/${named(prefix)}`;
  const change = /** @type {PolicyChange} */ (await (value === undefined ? call('DELETE', `${path}?key=${key}`) : call('PUT', path, { [key]: value })));
  const { before, set, deletions } = change;
  if (before[key] === set[key]) return html`<p>Nothing changed, because ${change.prefix} already ${key in set ? 'had this value' : `did not set ${key}`}.</p>`;
  const isUnexpected = key in before && before[key] !== dryRun?.change.before[key];
  if (!deletions && !isUnexpected) return null;
  const isAutomatic = !deletions?.needs_confirmation;
  return html`<p>The policy was saved. ${deletions && deletionCounts(deletions, isAutomatic ? 'will' : 'would')}</p>
    ${isAutomatic && deletions?.first_run_at_ms && html`<p>The first automatic run is not before ${date(deletions.first_run_at_ms)}.</p>`}
    ${skipNotice(change)}
    ${isUnexpected && html`<p class="warning response">It replaced <code>${key}=${valueLabel(key, before[key])}</code>, which was set after the preview.</p>`}`;
}

/**
 * Returns the props of an action that previews and saves the change that its fields describe.
 * @param {(fields: Fields) => Proposal} proposalOf
 * @returns {Pick<ActionProps<DryRun>, 'preview' | 'typed' | 'command' | 'run'>}
 */
export const policyChange = proposalOf => ({
  preview: fields => ({ load: () => loadDryRun(proposalOf(fields)), view: DryRunView, effect: effectOf }),
  // The CLI asks for confirmation too before a prefix refuses every pull.
  typed: (_, dryRun) => dryRun?.change.closed_prefixes?.length ? 'refuse' : undefined,
  command(fields) {
    const { prefix, key, value } = proposalOf(fields);
    return value === undefined ? sh`roadstead policy unset ${prefix} ${key}`
      : sh`roadstead policy set ${prefix || 'PREFIX'} ${`${key}=${value || 'VALUE'}`}`;
  },
  run: (fields, { previewed }) => save(proposalOf(fields), previewed),
});
