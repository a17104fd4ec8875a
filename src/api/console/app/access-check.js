// Shows the server's list of the accounts that have a permission on a repository.

import { html } from './vendor/preact-htm.js';
import { grantText } from './access-plan.js';
import { ChoiceField, SearchField, choice, param } from './address.js';
import { named, useLive } from './api.js';
import { Answer, Failure, Table } from './ui.js';

/**
 * @import { Live } from './api.js'
 * @import { AccessCheck, AccessHolder } from './schemas.js'
 * @import { Column } from './ui.js'
 * @typedef {{ repository: string, permission: string, problem?: { message: string }, live: Live<AccessCheck> }} Check
 */

const PERMISSIONS = { push: 'push', pull: 'pull', delete: 'delete', admin: 'admin' };
/** @type {Record<string, string>} */
const TYPES = { user: 'user', token: 'robot account', key: 'access key', ci: 'CI identity' };
const POLL_INTERVAL_MS = 10_000;

/** @param {{ kind: string, owner?: string | null, provider?: string | null }} account */
export const typeOf = ({ kind, owner, provider }) => `${TYPES[kind] ?? kind}${owner || provider ? ` (${owner || provider})` : ''}`;

/**
 * Runs the check that the address holds.
 * @returns {Check}
 */
export function useAccessCheck() {
  const repository = param('repository'), permission = choice('permission', PERMISSIONS);
  // The browser would resolve such a component, and so ask about another repository.
  const problem = /(^|\/)\.\.?(\/|$)/.test(repository) ? { message: `"${repository}" is not a valid repository name.` } : undefined;
  const path = repository && !problem && `/access/${named(repository)}?permission=${permission}`;
  return { repository, permission, problem, live: useLive(path, POLL_INTERVAL_MS) };
}

/** @type {Column<AccessHolder>[]} */
const COLUMNS = [
  ['Account', holder => holder.name], ['Type', typeOf],
  ['Granted by', holder => holder.sources.map(({ group, grant }) => `${grantText(grant)}${group ? ` (group ${group})` : ''}`).join('; '), 'response'],
];

/** @param {AccessCheck} check @param {string} repository */
function anonymousPulls({ is_public: isPublic, anonymous_from: networks }, repository) {
  if (isPublic) return html`<p class="warning response"><strong>Anyone can pull from ${repository},</strong> because it is public.</p>`;
  if (!networks) return html`<p>This repository is not public. Only its administrators can see whether some networks may pull without a login.</p>`;
  return networks.length ? html`<p class="warning response"><strong>Anyone in ${networks.join(', ')} can pull without a login,</strong>
    ${' '}because of the policy <code>anonymous-from</code>.</p>` : html`<p>Pulls require a login.</p>`;
}

/** @param {AccessCheck} check @param {Check} query */
function result(check, { repository, permission }) {
  const allowed = check.accounts.filter(holder => !holder.obstacle), denied = check.accounts.filter(holder => holder.obstacle);
  /** @param {string} of @param {AccessHolder[]} rows @param {Column<AccessHolder>} last */
  const table = (of, rows, last) => html`<p class="response"><strong>${of}</strong></p>
    ${Table({ of, rows, columns: [...COLUMNS, last], id: holder => holder.name, stacked: true })}`;
  return html`${permission === 'pull' && anonymousPulls(check, repository)}
    ${check.obstacle && html`<p class="warning response"><strong>No account can ${permission} now:</strong> ${check.obstacle}.</p>`}
    ${allowed.length ? table(`Accounts with ${permission} access to ${repository}`, allowed, ['Limits', holder => holder.limits.join('; ') || '–', 'response'])
      : html`<p class="response">No account${!check.is_complete && ' visible to you'} has a usable ${permission} grant on <strong>${repository}</strong>.</p>`}
    ${denied.length > 0 && table('Accounts that cannot use their grant', denied, ['Reason', holder => holder.obstacle, 'response'])}
    ${!check.is_complete && html`<p class="quiet">This covers only your own grants and those that you administer. Other accounts may have access too.</p>`}`;
}

/** @param {{ check: Check }} props */
export const CheckAccess = ({ check }) => html`<h2>Check access</h2>
  <div class="row"><${ChoiceField} label="Permission" name="permission" choices=${PERMISSIONS} />
    <${SearchField} label="Repository" name="repository" placeholder="team/app" /></div>
  <section aria-label="Result of the access check" aria-live="polite">${check.problem ? Failure({ problem: check.problem })
    : check.repository && Answer({ of: check.live, what: 'access', children: answer => result(answer, check) })}</section>`;
