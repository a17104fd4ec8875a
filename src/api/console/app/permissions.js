// Dialogs that change the grants of accounts and groups, and the members of groups.

import { html } from './vendor/preact-htm.js';
import { grantText, permissionChanges, planned, segment } from './access-plan.js';
import { call } from './api.js';
import { Action } from './dialog.js';
import { Time } from './ui.js';
import { commandOf, counted, option, sh } from './words.js';

/**
 * @import { ActionProps, Fields } from './dialog.js'
 * @import { AccessPlan, AllowedChanges, Grant, Group } from './schemas.js'
 * @typedef {{ kind: string, name: string, members?: string[] }} Grantee An account, or a group with the kind `group`.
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

/** @param {ActionProps<AccessPlan>} props */
const action = props => html`<${Action} ...${props} />`;

/**
 * Returns whether the pattern `outer` matches every repository that `inner` matches.
 * @param {string} outer
 * @param {string} inner
 */
export const covers = (outer, inner) => outer === '*' || outer === inner || outer.endsWith('/*') && `${inner}/`.startsWith(outer.slice(0, -1));

/** @param {Grantee} grantee */
const grantsPath = ({ kind, name }) => `/${kind === 'group' ? 'groups' : 'accounts'}/${segment(name)}/grants`;
/** @param {Grantee} grantee */
const granteeField = ({ kind, name }) => kind === 'group' ? { group: name } : { account: name };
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

/** @param {Fields} fields */
const lifetime = ({ days }) => days ? Number(days) * DAY_SECONDS : null;

/** @param {AccessPlan} plan @param {Grantee} grantee */
const describeGrantChange = (plan, { kind, name, members }) => html`${permissionChanges(plan, name)}
  ${kind === 'group' && html`<p>This applies to every member of the group${members && ` (${counted(members.length, 'user')})`}.</p>`}`;

/**
 * Returns the dialog properties that preview and save a grant.
 * @param {(fields: Fields) => { grantee: Grantee, pattern: string, seconds: number | null }} target
 */
function savingGrant(target) {
  /** @param {Fields} fields */
  const request = fields => ({ grant: `${target(fields).pattern}:${checkedRights(fields).join()}`, expires_in_seconds: target(fields).seconds });
  return planned({
    change: fields => ({ change: 'grant', ...granteeField(target(fields).grantee), ...request(fields) }),
    describe: (plan, fields) => describeGrantChange(plan, target(fields).grantee),
    run: fields => call('PUT', grantsPath(target(fields).grantee) + (fields.consent ? '?consent=true' : ''), request(fields)).then(() => null),
  });
}

/**
 * Only CI identities can have `pull-namespace`, so it is offered only for a grant that has it.
 * @param {string[]} rights @param {string} days
 */
const rightsFields = (rights, days) => html`<fieldset class="choice stacked"><legend>Permissions</legend>
  ${Object.entries(RIGHTS).filter(([right]) => right !== 'pull-namespace' || rights.includes(right)).map(([right, description]) => html`<label>
    <input type="checkbox" name=${right} defaultChecked=${rights.includes(right)} /> ${right} <span class="quiet">${description}</span></label>`)}
  </fieldset>
  <label>Expiration in days (leave empty for no expiration)<input name="days" type="number" min="1" max="7300" defaultValue=${days} /></label>`;

/** @param {{ administers: string[], done: () => void }} props */
export function AddGrant({ administers, done }) {
  /** @param {Fields} fields */
  const granteeOf = fields => ({ kind: fields.kind, name: fields.name?.trim() || 'NAME' });
  return action({
    label: 'Grant permissions …',
    title: 'Grant permissions',
    ready: fields => hasRights(fields) && Boolean(fields.name?.trim()),
    command: fields => grantCommand(granteeOf(fields), fields.pattern?.trim() || 'PATTERN', fields),
    ...savingGrant(fields => ({ grantee: { kind: fields.kind, name: fields.name.trim() }, pattern: fields.pattern.trim(), seconds: lifetime(fields) })),
    done,
    children: html`
      <label>Grant to<select name="kind">
        <option value="user">User</option><option value="group">Group</option><option value="token">Robot account</option></select></label>
      <label>Name<input name="name" required autocomplete="off" /></label>
      <label>Repositories<input name="pattern" required placeholder="team/*" autocomplete="off"
        defaultValue=${administers.includes('*') ? '' : administers[0]} /></label>
      ${rightsFields(['pull'], '')}
      <p class="quiet"><code>team/*</code> matches a whole prefix, and <code>team</code> only one repository.
        ${' '}The grant replaces an existing grant for the same pattern.</p>`,
  });
}

/** @param {Grantee} grantee @param {Grant} grant @param {() => void} done */
function editGrant(grantee, grant, done) {
  const { pattern, rights, expires_at_ms: expiresAt } = grant;
  const secondsLeft = () => Math.max(Math.ceil(((expiresAt ?? 0) - Date.now()) / 1000), 0);
  const days = expiresAt ? String(Math.ceil(secondsLeft() / DAY_SECONDS)) : '';
  return action({
    label: 'Edit …',
    submitLabel: 'Save',
    title: `Edit the permissions of ${grantee.name} on ${pattern}`,
    subject: [grant, grantee.members],
    ready: hasRights,
    command: fields => grantCommand(grantee, pattern, fields),
    // Rounding up to days must not extend the grant.
    ...savingGrant(fields => ({ grantee, pattern, seconds: days && fields.days === days ? secondsLeft() : lifetime(fields) })),
    done,
    children: rightsFields(rights, days),
  });
}

/** @param {Grantee} grantee @param {Grant} grant @param {() => void} done */
const revokeGrant = (grantee, grant, done) => action({
  label: 'Ungrant …',
  title: `Remove the permissions of ${grantee.name} on ${grant.pattern}`,
  subject: [grant, grantee.members],
  danger: true,
  command: sh`roadstead ${commandOf(noun(grantee))} ungrant ${grantee.name} ${grant.pattern}`,
  ...planned({
    change: () => ({ change: 'revoke', ...granteeField(grantee), pattern: grant.pattern }),
    describe: plan => describeGrantChange(plan, grantee),
    run: () => call('DELETE', `${grantsPath(grantee)}?${new URLSearchParams({ pattern: grant.pattern })}`).then(() => null),
  }),
  done,
  children: html`<p>The change takes effect in all regions on the next request.</p>`,
});

/**
 * Lists grants, with buttons for the changes that the server allows. An older node does not state them, so all are offered.
 * @param {{ grantee: Grantee, grants: Grant[], allowed?: AllowedChanges | null, done: () => void }} props
 */
export const Grants = ({ grantee, grants, allowed, done }) => grants.length === 0 ? '–' : html`<ul class="grants">${grants.map(grant => html`
  <li key=${grant.pattern}><code>${grantText(grant)}</code>
    ${grant.expires_at_ms && html`<span class="quiet">${grant.expires_at_ms < Date.now() ? 'expired' : 'expires'} ${Time({ at: grant.expires_at_ms })}</span>`}
    ${(allowed?.edit.includes(grant.pattern) ?? true) && editGrant(grantee, grant, done)}
    ${(allowed?.revoke.includes(grant.pattern) ?? true) && revokeGrant(grantee, grant, done)}</li>`)}</ul>`;

/** @param {{ group: Group, done: () => void }} props */
export function MemberActions({ group: { name, members, grants }, done }) {
  /** @param {'join' | 'leave'} verb @param {string} user @param {AccessPlan} [plan] */
  const remark = (verb, user, plan) => {
    if (!plan) return null;
    if (verb === 'join') return plan.was_member ? html`<p>${user} was already a member of ${name}.</p>` : null;
    if (plan.is_member) return html`<p class="warning">${user} remains a member of ${name}, through an identity provider.</p>`;
    return plan.was_member ? null : html`<p>${user} was not a member of ${name}.</p>`;
  };
  /** @param {string} method @param {'join' | 'leave'} verb */
  const change = (method, verb) => ({
    command: (/** @type {Fields} */ { user }) => sh`roadstead group ${verb} ${name} ${user?.trim() || 'USER'}`,
    ...planned({
      change: ({ user }) => ({ change: verb, group: name, account: user.trim() }),
      describe: (plan, { user }) => html`${remark(verb, user.trim(), plan)}${permissionChanges(plan, user.trim())}`,
      run: ({ user }, plan) => call(method, `/groups/${segment(name)}/members/${segment(user.trim())}`).then(() => remark(verb, user.trim(), plan)),
    }),
    done,
  });
  return html`<div class="buttons left">${action({
    label: 'Add member …',
    title: `Add a user to ${name}`,
    subject: grants,
    ...change('PUT', 'join'),
    children: html`<label>User<input name="user" required autocomplete="off" /></label>`,
  })} ${members.length > 0 && action({
    label: 'Remove member …',
    title: `Remove a user from ${name}`,
    subject: [grants, members],
    danger: true,
    ...change('DELETE', 'leave'),
    children: html`<label>User<select name="user">${members.map(member => html`<option>${member}</option>`)}</select></label>`,
  })}</div>`;
}
