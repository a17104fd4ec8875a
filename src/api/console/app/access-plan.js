// Shows the server's account of what a change of access would do.

import { html } from './vendor/preact-htm.js';
import { call } from './api.js';
import { Time, Warnings } from './ui.js';
import { list } from './words.js';

/**
 * @import { ActionProps, Fields } from './dialog.js'
 * @import { AccessPlan, Grant } from './schemas.js'
 * @import { View } from './vendor/preact-htm.js'
 */

/** @param {Grant} grant */
export const grantText = ({ pattern, rights }) => `${pattern}:${rights.join()}`;

/**
 * Returns the path segment for the name of an account or group. Browsers resolve `.` and `..` even if they are encoded.
 * @param {string} name
 */
export function segment(name) {
  if (/^\.{0,2}$/.test(name)) throw new Error(`"${name}" is not a valid name: it must start with a letter or digit.`);
  return encodeURIComponent(name);
}

/** @param {object} change @returns {Promise<AccessPlan>} */
const loadPlan = change => call('POST', '/access-plan?dry_run=true', change);

/**
 * Returns a text that is equal for two plans with the same effect. It omits expiries, which move with the time of the request.
 * @param {AccessPlan} [plan]
 */
const effectOf = plan => JSON.stringify(plan, (key, value) => key === 'expires_at_ms' ? Boolean(value) : value);

/** @param {Grant[]} grants @param {string} [until] The word before an expiry. */
const grantList = (grants, until = 'expires') => grants.map((grant, index) => html`${index > 0 && ', '}<code>${grantText(grant)}</code>${
  grant.expires_at_ms && html` (${until} ${Time({ at: grant.expires_at_ms })})`}`);

/**
 * Describes how the effective permissions of the account or group `name` change.
 * @param {AccessPlan} plan @param {string} name
 */
export function permissionChanges({ replaced, gained, lost, extended, shortened, permissions, is_complete: isComplete }, name) {
  /** @param {string} text @param {Grant[]} grants @param {string} [until] */
  const line = (text, grants, until) => grants.length > 0 && html`<p class="response"><strong>${text}</strong> ${grantList(grants, until)}</p>`;
  return html`${replaced && html`<p class="response">This replaces the grant ${grantList([replaced], 'previous expiry')}.</p>`}
    ${line(`${name} gains`, gained)}${line(`${name} loses`, lost)}
    ${line('Lasts longer:', extended)}${line('Ends sooner:', shortened, 'previous expiry')}
    ${[gained, lost, extended, shortened].flat().length === 0 && html`<p><strong>The effective permissions of ${name} do not change.</strong></p>`}
    <p class="response">Permissions afterward: ${permissions.length ? grantList(permissions) : 'none'}</p>
    ${!isComplete && html`<p class="quiet">Grants that you may not see can give further access.</p>`}`;
}

/** @param {string[]} patterns */
const lockoutWarning = patterns => patterns.length > 0 && html`<p class="warning">
  <strong>You lose your own admin permission on ${list(patterns)}, now or earlier than planned.</strong> Only another administrator can grant it again.</p>`;

/**
 * Returns the dialog properties of a change that is saved only with the effect that its preview has shown.
 * @param {object} options
 * @param {(fields: Fields) => object} options.change Returns the request body of the plan.
 * @param {(plan: AccessPlan, fields: Fields) => unknown} [options.describe]
 * @param {(fields: Fields, plan?: AccessPlan) => Promise<View | null>} options.run
 * @param {string} [options.typed] A word that confirms the change, even if it costs the user no permission.
 * @returns {Pick<ActionProps<AccessPlan>, 'preview' | 'typed' | 'run'>}
 */
export const planned = ({ change, describe, run, typed }) => ({
  preview: fields => ({
    load: () => loadPlan(change(fields)),
    effect: effectOf,
    view: plan => html`${describe?.(plan, fields)}${Warnings({ of: plan.warnings })}${lockoutWarning(plan.lost_admin)}`,
  }),
  typed: (_, plan) => typed ?? (plan?.lost_admin.length ? 'remove my admin' : undefined),
  run: (fields, { previewed }) => run(fields, previewed),
});
