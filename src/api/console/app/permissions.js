// Dialogs that change the grants of accounts and groups, and the members of groups.

import { html } from './vendor/preact-htm.js';
import { call } from './api.js';
import { Action } from './dialog.js';
import { Time } from './ui.js';
import { commandOf, list, option, sh } from './words.js';

/**
 * @import { Fields } from './dialog.js'
 * @import { Grant } from './schemas.js'
 * @typedef {{ kind: string, name: string, owner?: string | null }} Grantee An account, or a group with the kind `group`.
 * @typedef {{ grantee: Grantee, pattern: string }} AdminGrant
 * @typedef {{ administers: string[], names: string[], adminGrants: AdminGrant[] }} Me
 */

const RIGHTS = {
  pull: 'Read images',
  'pull-cached': 'Read only the images that a pull-through cache already has',
  push: 'Push new and existing tags',
  create: 'Push new tags only',
  overwrite: 'Push existing tags only',
  delete: 'Delete images',
  admin: 'All of these, and manage access',
  report: 'Report images as in use',
  'pull-namespace': 'Read the prefix of a Kubernetes namespace (CI identities only)',
};
const DAY_SECONDS = 86400;

/** @param {Parameters<typeof Action>[0]} props */
const action = props => html`<${Action} ...${props} />`;

/**
 * Returns whether the pattern `outer` matches every repository that `inner` matches.
 * @param {string} outer
 * @param {string} inner
 */
export const covers = (outer, inner) => outer === '*' || outer === inner || outer.endsWith('/*') && `${inner}/`.startsWith(outer.slice(0, -1));

/** @param {Grantee} grantee */
const grantsPath = ({ kind, name }) => `/${kind === 'group' ? 'groups' : 'accounts'}/${encodeURIComponent(name)}/grants`;
/** @param {Grantee} grantee */
const noun = ({ kind }) => kind === 'group' || kind === 'token' ? kind : 'user';
/** @param {Fields} fields */
const checkedRights = fields => Object.keys(RIGHTS).filter(right => fields[right]);
/** @param {Fields} fields */
const hasRights = fields => checkedRights(fields).length > 0;

/** @param {string} [days] */
export const expiryOption = days => option('--expires', days && `${days}d`);

/** @param {Grantee} grantee @param {string} pattern @param {Fields} fields */
function grantCommand(grantee, pattern, fields) {
  const grant = `${pattern}:${checkedRights(fields).join() || 'PERMISSIONS'}`;
  return sh`roadstead ${commandOf(noun(grantee))} grant ${grantee.name} ${grant} ${expiryOption(fields.days)} ${option('--consent', Boolean(fields.consent))}`;
}

/** @param {Grantee} grantee @param {string} pattern @param {Fields} fields @param {number | null} seconds */
const putGrant = (grantee, pattern, fields, seconds = fields.days ? Number(fields.days) * DAY_SECONDS : null) =>
  call('PUT', grantsPath(grantee) + (fields.consent ? '?consent=true' : ''),
    { grant: `${pattern}:${checkedRights(fields).join()}`, expires_in_seconds: seconds }).then(() => null);

/**
 * Returns the logged-in account's name and, for an access key, its owner's, and the admin grants of these accounts and their groups.
 * @param {string} name
 * @param {{ name: string, kind: string, owner?: string | null, grants: Grant[] }[]} accounts
 * @param {{ name: string, members: string[], grants: Grant[] }[]} groups
 */
export function findOwnAccess(name, accounts, groups) {
  const names = [name, accounts.find(account => account.name === name)?.owner ?? name];
  const grantees = [...accounts.filter(account => names.includes(account.name)),
    ...groups.filter(group => group.members.some(member => names.includes(member))).map(group => ({ ...group, kind: 'group' }))];
  const adminGrants = grantees.flatMap(grantee =>
    grantee.grants.filter(grant => grant.rights.includes('admin')).map(({ pattern }) => ({ grantee, pattern })));
  return { names, adminGrants };
}

/**
 * Returns the patterns on which the logged-in user has admin through `grantee`, or only `pattern` if it is given.
 * @param {Me} me @param {Grantee} grantee @param {string} [pattern]
 */
const ownAdminPatterns = (me, grantee, pattern) => me.adminGrants
  .filter(own => grantsPath(own.grantee) === grantsPath(grantee) && own.pattern === (pattern ?? own.pattern)).map(own => own.pattern);

/** @param {{ patterns: string[] }} props */
export const LockoutWarning = ({ patterns }) => patterns.length > 0 && html`<p class="warning" role="alert">
  <strong>You may lose your own admin permission on ${list([...new Set(patterns)])}.</strong> Only another administrator can grant it again.
  ${patterns.includes('*') && html`${' '}If there is none, you must run the CLI with <code class="nowrap">--data-dir</code> on a node.`}</p>`;

/**
 * Returns the dialog properties that show a warning and require a typed confirmation while `atRisk` returns any patterns.
 * @param {(fields: Fields) => string[]} atRisk
 * @param {unknown} form
 */
const guardLockout = (atRisk, form) => ({
  typed: (/** @type {Fields} */ fields) => atRisk(fields).length ? 'remove my admin' : undefined,
  children: (/** @type {Fields} */ fields) => html`${form}${LockoutWarning({ patterns: atRisk(fields) })}`,
});

/**
 * Only CI identities can have `pull-namespace`, so it is offered only for a grant that has it.
 * @param {string[]} rights @param {string} days
 */
const rightsFields = (rights, days) => html`<fieldset class="choice stacked"><legend>Permissions</legend>
  ${Object.entries(RIGHTS).filter(([right]) => right !== 'pull-namespace' || rights.includes(right)).map(([right, description]) => html`<label>
    <input type="checkbox" name=${right} defaultChecked=${rights.includes(right)} /> ${right} <span class="quiet">${description}</span></label>`)}
  </fieldset>
  <label>Expiration in days (leave empty for no expiration)<input name="days" type="number" min="1" max="7300" defaultValue=${days} /></label>`;

/** @param {{ me: Me, done: () => void }} props */
export function AddGrant({ me, done }) {
  /** @param {Fields} fields */
  const granteeOf = fields => ({ kind: fields.kind, name: fields.name?.trim() || 'NAME' });
  return action({
    label: 'Grant permissions …',
    title: 'Grant permissions',
    ready: fields => hasRights(fields) && Boolean(fields.name?.trim()),
    command: fields => grantCommand(granteeOf(fields), fields.pattern?.trim() || 'PATTERN', fields),
    run: fields => putGrant(granteeOf(fields), fields.pattern.trim(), fields),
    done,
    ...guardLockout(fields => fields.admin && !fields.days ? [] : ownAdminPatterns(me, granteeOf(fields), fields.pattern?.trim() ?? ''), html`
      <label>Grant to<select name="kind">
        <option value="user">User</option><option value="group">Group</option><option value="token">Robot account</option></select></label>
      <label>Name<input name="name" required autocomplete="off" /></label>
      <label>Repositories<input name="pattern" required placeholder="team/*" autocomplete="off"
        defaultValue=${me.administers.includes('*') ? '' : me.administers[0]} /></label>
      ${rightsFields(['pull'], '')}
      <p class="quiet"><code>team/*</code> matches a whole prefix, and <code>team</code> only one repository.
        ${' '}The grant replaces an existing grant for the same pattern.</p>`),
  });
}

/** @param {{ grantee: Grantee, grant: Grant, me: Me, done: () => void }} props */
function GrantActions({ grantee, grant: { pattern, rights, expires_at_ms: expiresAt }, me, done }) {
  const own = ownAdminPatterns(me, grantee, pattern);
  const secondsLeft = () => Math.max(Math.ceil(((expiresAt ?? 0) - Date.now()) / 1000), 0);
  const days = expiresAt ? String(Math.ceil(secondsLeft() / DAY_SECONDS)) : '';
  const mayEdit = !grantee.owner || me.administers.includes('*') || me.names.includes(grantee.owner);
  return html`${mayEdit && action({
    label: 'Edit …',
    submitLabel: 'Save',
    title: `Edit the permissions of ${grantee.name} on ${pattern}`,
    ready: hasRights,
    command: fields => grantCommand(grantee, pattern, fields),
    // Rounding up to days must not extend the grant.
    run: fields => putGrant(grantee, pattern, fields, days && fields.days === days ? secondsLeft() : undefined),
    done,
    ...guardLockout(fields => fields.admin && (!fields.days || fields.days === days) ? [] : own, rightsFields(rights, days)),
  })} ${action({
    label: 'Ungrant …',
    title: `Remove the permissions of ${grantee.name} on ${pattern}`,
    danger: true,
    command: sh`roadstead ${commandOf(noun(grantee))} ungrant ${grantee.name} ${pattern}`,
    run: () => call('DELETE', `${grantsPath(grantee)}?${new URLSearchParams({ pattern })}`).then(() => null),
    done,
    ...guardLockout(() => own, html`<p>The change takes effect in all regions on the next request. Other grants still apply.</p>`),
  })}`;
}

/**
 * Lists grants, with buttons for those that the user administers.
 * @param {{ grantee: Grantee, grants: Grant[], me: Me, done: () => void }} props
 */
export const Grants = ({ grantee, grants, me, done }) => grants.length === 0 ? '–' : html`<ul class="grants">${grants.map(grant => html`
  <li key=${grant.pattern}><code>${grant.pattern}:${grant.rights.join()}</code>
    ${grant.expires_at_ms && html`<span class="quiet">${grant.expires_at_ms < Date.now() ? 'expired' : 'expires'} ${Time({ at: grant.expires_at_ms })}</span>`}
    ${me.administers.some(own => covers(own, grant.pattern)) && GrantActions({ grantee, grant, me, done })}</li>`)}</ul>`;

/** @param {{ group: { name: string, members: string[], grants: Grant[] }, me: Me, done: () => void }} props */
export function MemberActions({ group: { name, members, grants }, me, done }) {
  if (!grants.every(grant => me.administers.some(own => covers(own, grant.pattern)))) return null;
  /** @param {string} method @param {string} verb */
  const change = (method, verb) => ({
    command: (/** @type {Fields} */ { user }) => sh`roadstead group ${verb} ${name} ${user?.trim() || 'USER'}`,
    run: (/** @type {Fields} */ { user }) => call(method, `/groups/${encodeURIComponent(name)}/members/${encodeURIComponent(user.trim())}`).then(() => null),
    done,
  });
  return html`${action({
    label: 'Add member …',
    title: `Add a user to ${name}`,
    ...change('PUT', 'join'),
    children: html`<label>User<input name="user" required autocomplete="off" /></label>`,
  })} ${members.length > 0 && action({
    label: 'Remove member …',
    title: `Remove a user from ${name}`,
    danger: true,
    ...change('DELETE', 'leave'),
    ...guardLockout(({ user }) => me.names.includes(user) ? ownAdminPatterns(me, { kind: 'group', name }) : [], html`
      <label>User<select name="user">${members.map(member => html`<option>${member}</option>`)}</select></label>
      <p class="quiet">This does not change memberships that come from an identity provider.</p>`),
  })}`;
}
