// Who may do what, where; and accounts.

import { html } from './vendor/preact-htm.js';
import { CheckAccess, typeOf, useAccessCheck } from './access-check.js';
import { planned, segment } from './access-plan.js';
import { call, registryUrl, useLive } from './api.js';
import { Action } from './dialog.js';
import { LimitNetworks, NetworksField, fromField, fromOption } from './networks.js';
import { ChangePassword, ResetPassword } from './password.js';
import { AddGrant, Grants, MemberActions, expiryOption } from './permissions.js';
import { Answer, Command, Failure, Table, Time } from './ui.js';
import { commandOf, counted, duration, option, sh } from './words.js';

const Grant = () => html`<label>Permissions (for example, <code>team/*:pull,push</code>)
  <input name="grant" required placeholder="team/*:pull,push" /></label>`;

const Secret = ({ name, secret }) => html`<p>Copy the secret for <strong>${name}</strong> now. It will not be shown again.</p><${Command} text=${secret} />
  <${Command} text=${sh`docker login ${registryUrl.host} --username ${name}`} />`;

const AddToken = ({ done }) => html`<${Action} label="New robot account …" submitLabel="Create" title="Create robot account" done=${done}
  command=${it => sh`roadstead robot create ${it.name?.trim() || 'NAME'} --grant ${it.grant || 'GRANT'} ${expiryOption(it.days)} ${fromOption(it.from)}`}
  run=${async it => html`<${Secret} ...${await call('PUT', `/accounts/${segment(it.name.trim())}`, { kind: 'token', grants: [{ grant: it.grant }],
    expires_in_seconds: it.days ? it.days * 86400 : null, ...fromField(it.from) })} />`}>
  <label>Name<input name="name" required /></label><${Grant} />
  <label>Expiration in days (leave empty for no expiration)<input name="days" type="number" min="1" max="3650" defaultValue="365" /></label><${NetworksField} /><//>`;

const AddKey = ({ me, done }) => html`<${Action} label="New access key …" submitLabel="Create"
  title="Create access key for Docker, Podman or Kubernetes" done=${done}
  command=${it => sh`roadstead access-key create ${it.name?.trim() || 'NAME'} ${option('--grant', it.grant)} ${expiryOption(it.days)} ${fromOption(it.from)}`}
  run=${async it => html`<${Secret} ...${await call('PUT', `/accounts/${segment(it.name.trim())}`, { kind: 'key', grants: it.grant ? [{ grant: it.grant }] : [],
    expires_in_seconds: it.days ? it.days * 86400 : null, ...fromField(it.from) })} />`}>
  <label>Name<input name="name" required placeholder="${me.name}-laptop" autocomplete="off" /></label>
  <label>Limit permissions (optional)<input name="grant" placeholder="team/*:pull" /></label>
  <label>Expiration in days (leave empty to match your account)<input name="days" type="number" min="1" max="3650" /></label><${NetworksField} /><//>`;

const AddUser = ({ done }) => html`<${Action} label="New user …" submitLabel="Create" title="Create user" done=${done}
  command=${it => sh`roadstead user add ${it.name?.trim() || 'NAME'} --grant ${it.grant || 'GRANT'} ${fromOption(it.from)}`}
  run=${it => call('PUT', `/accounts/${segment(it.name.trim())}`, { kind: 'user', password: it.password, grants: [{ grant: it.grant }], ...fromField(it.from) }).then(() => null)}>
  <label>Name<input name="name" required autocomplete="off" /></label><${Grant} />
  <label>Password<input name="password" type="password" required minlength="8" autocomplete="new-password" /></label><${NetworksField} /><//>`;

const Expiry = ({ at }) => at ? html`${at < Date.now() && 'expired '}<${Time} at=${at} />` : 'never';
/** Returns the stored values of an account that a decision about it depends on. */
const subjectOf = ({ created_at_ms, expires_at_ms, grants, groups, from, provider }) =>
  [created_at_ms, !provider && expires_at_ms, grants, groups, from, provider];

const Extend = ({ account, account: { name }, done }) => html`<${Action} label="Extend …" title="Extend ${name}" subject=${subjectOf(account)} done=${done}
  command=${fields => sh`roadstead robot extend ${name} ${expiryOption(fields.days)} ${option('--consent', Boolean(fields.consent))}`}
  run=${fields => call('PUT', `/accounts/${segment(name)}/expiry?consent=${Boolean(fields.consent)}`, { expires_in_seconds: fields.days * 86400 }).then(() => null)}>
  <p>Current expiration: <${Expiry} at=${account.expires_at_ms} />.</p>
  <label>Expiration in days from now<input name="days" type="number" required min="1" max="3650" /></label>
  <p>The current secret works until then, for everyone who has it. If it may have leaked, rotate it instead.</p><//>`;

const Rotate = ({ account, account: { name, kind, expires_at_ms: expiresAt }, done }) => html`
  <${Action} label="Rotate secret …" title="Rotate the secret for ${name}" subject=${subjectOf(account)} done=${done}
    command=${fields => sh`roadstead ${commandOf(kind)} rotate ${name} ${expiryOption(fields.days)}`}
    run=${async ({ days }) => html`<${Secret} ...${await call('POST', `/accounts/${segment(name)}/rotate`, days ? { expires_in_seconds: days * 86400 } : {})} />`}>
    <p>The old secret stops working immediately.</p>
    ${expiresAt && html`<label>Expiration in days from now (${expiresAt < Date.now() ? 'required, because the account has expired' : 'leave empty to keep it'})
      <input name="days" type="number" required=${expiresAt < Date.now()} min="1" max="3650" /></label>`}<//>`;

const Remove = ({ account, account: { name, kind }, done }) => html`
  <${Action} danger label="Remove …" title="Remove ${name}" subject=${subjectOf(account)} done=${done} command=${sh`roadstead ${commandOf(kind)} remove ${name}`}
    ...${planned({ typed: name, change: () => ({ change: 'remove-account', account: name }), run: () => call('DELETE', `/accounts/${segment(name)}`).then(() => null) })}>
    <p>The account loses access in all regions on its next request.${kind === 'user' && ' Its access keys are deleted too.'}</p><//>`;

/** An older node does not state what the user may change, so its responses offer every action. */
const mayManage = ({ allowed }) => allowed?.manage ?? true;
const Change = ({ account, account: { name, kind, from }, me, done }) => html`<div class="buttons left">
  <${LimitNetworks} name=${name} kind=${kind} from=${from} done=${done} />
  ${kind === 'token' && account.expires_at_ms && html`<${Extend} account=${account} done=${done} />`}
  ${(kind === 'token' || kind === 'key') && html`<${Rotate} account=${account} done=${done} />`}
  ${kind === 'user' && name !== me.name && html`<${ResetPassword} account=${account} />`}
  ${name !== me.name && html`<${Remove} account=${account} done=${done} />`}</div>`;

function Providers({ done }) {
  const live = useLive('/providers', 10000);
  const groups = row => Object.entries(row.groups).map(([theirs, ours]) => `${theirs} → ${ours.join(', ')}`).join('; ');
  const columns = [
    ['Provider', row => row.title], ['Issuer', row => html`<code>${row.issuer}</code>`], ['Users', row => row.people],
    ['Groups', row => groups(row) || '–'], ['Access expires', row => `${duration(row.stay_seconds)} after last sign-in`],
    ['Actions', row => html`<${Action} danger label="Remove …" title="Remove identity provider ${row.title}" subject=${[row.issuer, row.people, row.groups]}
      done=${() => (live.again(), done())} command=${sh`roadstead sso remove ${row.name}`} ...${planned({ typed: row.name,
        change: () => ({ change: 'remove-provider', provider: row.name }), run: () => call('DELETE', `/providers/${segment(row.name)}`).then(() => null) })}>
      <p>Users without a local password lose access immediately, and their access keys stop working.</p><//>`],
  ];
  return html`<h2>Identity providers</h2><${Answer} of=${live} what="identity providers">${({ providers }) => providers.length
    ? html`<${Table} of="Identity providers" columns=${columns} rows=${providers} id=${row => row.name} />`
    : html`<p class="quiet">No identity providers. To set up single sign-on, see <code>roadstead sso add --help</code>.</p>`}<//>`;
}

export default function AccessPage({ me, reloadMe, isAdmin }) {
  const accounts = useLive('/accounts', 10000), groups = useLive('/groups', 10000), check = useAccessCheck();
  if (!me.kind) return html`<h1>Access</h1><p>Authentication is disabled: anyone who can reach this registry has full access. To enable
    authentication, start the nodes without <code>--no-auth</code>.</p>`;
  const refresh = () => (accounts.again(), groups.again(), check.live.again(), reloadMe());
  const grants = (row, kind) => row.owner && !row.grants.length ? `same as ${row.owner}`
    : html`<${Grants} grantee=${{ kind, name: row.name, members: row.members }} grants=${row.grants} allowed=${row.allowed} done=${refresh} />`;
  const isLocalUser = me.kind === 'user' && accounts.data?.accounts.some(row => row.name === me.name && !row.provider);
  const columns = [
    ['Account', row => row.name], ['Type', typeOf],
    ['Permissions', row => grants(row, row.kind)], ['Groups', row => row.groups.join(', ') || '–'],
    ['Networks', row => row.from?.join(', ') || (row.owner ? `same as ${row.owner}` : 'any')],
    ['Last used', row => html`<${Time} at=${row.used_at_ms} />`],
    ['Expires', row => html`<${Expiry} at=${row.expires_at_ms} />`],
    ...(accounts.data?.accounts.some(mayManage) ? [['Actions', row => mayManage(row) && html`<${Change} account=${row} me=${me} done=${refresh} />`]] : []),
  ];
  return html`<div class="title"><h1>Access</h1><div class="buttons">${isLocalUser && html`<${ChangePassword} name=${me.name} />`}
      ${me.administers.length > 0 && html`<${AddGrant} administers=${me.administers} done=${refresh} />`}${me.kind === 'user' && html`<${AddKey} me=${me} done=${refresh} />`}
      ${me.administers.length > 0 && html`<${AddToken} done=${refresh} />`}${isAdmin && html`<${AddUser} done=${refresh} />`}</div></div>
    <${CheckAccess} check=${check} />
    <h2>Accounts</h2><${Answer} of=${accounts} what="accounts">${told => html`
      <p class="quiet">${counted(told.accounts.length, 'account')} visible to you.</p>
      <${Table} of="Accounts" columns=${columns} rows=${told.accounts} id=${row => row.name} />`}<//>
    <${Command} text="roadstead user list">CLI equivalent:<//>
    ${(groups.problem || groups.data?.groups.length > 0) && html`<h2>Groups</h2><${Failure} problem=${groups.problem} />`}
    ${groups.data?.groups.length > 0 && html`<${Table} of="Groups" rows=${groups.data.groups} id=${row => row.name} columns=${[
      ['Group', row => row.name], ['Permissions', row => grants(row, 'group')], ['Members', row => row.members.join(', ') || '–'],
      ...(groups.data.groups.some(mayManage) ? [['Actions', row => mayManage(row) && html`<${MemberActions} group=${row} done=${refresh} />`]] : [])]} />`}
    ${isAdmin && html`<${Providers} done=${refresh} />`}`;
}
