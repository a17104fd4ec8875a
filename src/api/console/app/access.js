// Who may do what, where; and accounts.

import { html, useState } from './vendor/preact-htm.js';
import { call, named, registryUrl, useLive } from './api.js';
import { Action } from './dialog.js';
import { LimitNetworks, NetworksField, fromField, fromOption, warnings } from './networks.js';
import { ChangePassword } from './password.js';
import { AddGrant, Grants, LockoutWarning, MemberActions, covers, expiryOption, findOwnAccess } from './permissions.js';
import { Answer, Command, Table, Time } from './ui.js';
import { commandOf, counted, duration, option, sh } from './words.js';

const RIGHTS = { push: ['create', 'overwrite', 'push'], pull: ['pull'], delete: ['delete'], admin: [] };

const allows = (grant, name, right) => covers(grant.pattern, name) && !(grant.expires_at_ms < Date.now() && grant.expires_at_ms) &&
  grant.rights.some(given => given === 'admin' || RIGHTS[right].includes(given));
const words = grant => `${grant.pattern}:${grant.rights.join(',')}`;
const TYPES = { user: 'user', token: 'robot account', key: 'access key', ci: 'CI identity' };
const typeOf = ({ kind, owner, provider }) => `${TYPES[kind] ?? kind}${owner || provider ? ` (${owner || provider})` : ''}`;

function WhoMay({ accounts, groups }) {
  const [asked, setAsked] = useState({ right: 'push', name: '' });
  const read = event => setAsked(Object.fromEntries(new FormData(event.currentTarget)));
  const { right, name } = asked;
  const through = account => {
    const owner = accounts.find(other => other.name === account.owner);
    const own = account.owner && !account.grants.length ? owner?.grants ?? [] : account.grants;
    const given = own.filter(grant => allows(grant, name, right)).map(words);
    const names = (owner ?? account).groups;
    const byGroup = groups.filter(group => names.includes(group.name))
      .flatMap(group => group.grants.filter(grant => allows(grant, name, right)).map(grant => `${group.name}: ${words(grant)}`));
    return [...given, ...byGroup];
  };
  const found = name ? accounts.map(account => ({ account, by: through(account) })).filter(({ by }) => by.length) : [];
  return html`<h2>Check access</h2>
    <form class="row" onInput=${read} onSubmit=${event => event.preventDefault()}>
      <label>Permission<select name="right">${Object.keys(RIGHTS).map(right => html`<option>${right}</option>`)}</select></label>
      <label>Repository<input name="name" placeholder="team/app" autocomplete="off" /></label></form>
    <div role="status">${name && (found.length ? html`<${Table} of="Accounts with ${right} access to ${name}" rows=${found} columns=${[
      ['Account', row => row.account.name], ['Type', row => typeOf(row.account)], ['Granted by', row => row.by.join('; ')]]} />`
      : html`<p>No accounts visible to you have ${right} access to <strong>${name}</strong>.</p>`)}
      ${name && right === 'pull' && html`<p class="quiet">Anyone can pull from repositories with the policy visibility=public, or from the networks in their policy anonymous-from.</p>`}</div>`;
}

const Grant = () => html`<label>Permissions (for example, <code>team/*:pull,push</code>)
  <input name="grant" required placeholder="team/*:pull,push" /></label>`;

const Secret = ({ name, secret, effects }) => html`${warnings({ effects })}<p>Copy the secret for <strong>${name}</strong> now. It will not be shown again.</p><${Command} text=${secret} />
  <${Command} text=${sh`docker login ${registryUrl.host} --username ${name}`} />`;

const AddToken = ({ done }) => html`<${Action} label="New robot account …" submitLabel="Create" title="Create robot account" done=${done}
  command=${it => sh`roadstead robot create ${it.name || 'NAME'} --grant ${it.grant || 'GRANT'} ${expiryOption(it.days)} ${fromOption(it.from)}`}
  run=${async it => html`<${Secret} ...${await call('PUT', `/accounts/${named(it.name)}`, { kind: 'token', grants: [{ grant: it.grant }],
    expires_in_seconds: it.days ? it.days * 86400 : null, ...fromField(it.from) })} />`}>
  <label>Name<input name="name" required /></label><${Grant} />
  <label>Expiration in days (leave empty for no expiration)<input name="days" type="number" min="1" max="3650" defaultValue="365" /></label><${NetworksField} /><//>`;

const AddKey = ({ me, done }) => html`<${Action} label="New access key …" submitLabel="Create"
  title="Create access key for Docker, Podman or Kubernetes" done=${done}
  command=${it => sh`roadstead access-key create ${it.name || 'NAME'} ${option('--grant', it.grant)} ${expiryOption(it.days)} ${fromOption(it.from)}`}
  run=${async it => html`<${Secret} ...${await call('PUT', `/accounts/${named(it.name)}`, { kind: 'key', grants: it.grant ? [{ grant: it.grant }] : [],
    expires_in_seconds: it.days ? it.days * 86400 : null, ...fromField(it.from) })} />`}>
  <label>Name<input name="name" required placeholder="${me.name}-laptop" autocomplete="off" /></label>
  <label>Limit permissions (optional)<input name="grant" placeholder="team/*:pull" /></label>
  <label>Expiration in days (leave empty to match your account)<input name="days" type="number" min="1" max="3650" /></label><${NetworksField} /><//>`;

const AddUser = ({ done }) => html`<${Action} label="New user …" submitLabel="Create" title="Create user" done=${done}
  command=${it => sh`roadstead user add ${it.name || 'NAME'} --grant ${it.grant || 'GRANT'} ${fromOption(it.from)}`}
  run=${it => call('PUT', `/accounts/${named(it.name)}`, { kind: 'user', password: it.password, grants: [{ grant: it.grant }], ...fromField(it.from) }).then(warnings)}>
  <label>Name<input name="name" required autocomplete="off" /></label><${Grant} />
  <label>Password<input name="password" type="password" required minlength="8" autocomplete="new-password" /></label><${NetworksField} /><//>`;

const mayManage = ({ kind, owner }, me) => me.administers.includes('*') || (kind === 'key' ? owner === me.name : kind === 'token' && me.administers.length > 0);
const Change = ({ account: { name, kind, from }, me, done }) => html`<div class="buttons left">
  <${LimitNetworks} name=${name} kind=${kind} from=${from} done=${done} />
  ${(kind === 'token' || kind === 'key') && html`<${Action} label="Rotate secret …" title="Rotate the secret for ${name}" done=${done}
    command=${sh`roadstead ${commandOf(kind)} rotate ${name}`} run=${async () => html`<${Secret} ...${await call('POST', `/accounts/${name}/rotate`, {})} />`}>
    <p>The old secret stops working immediately.</p><//>`}
  ${name !== me.name && html`<${Action} danger label="Remove …" title="Remove ${name}" typed=${name} done=${done}
    command=${sh`roadstead ${commandOf(kind)} remove ${name}`} run=${() => call('DELETE', `/accounts/${name}`).then(() => null)}>
    <p>The account loses access in all regions on its next request.</p>
    <${LockoutWarning} patterns=${me.names.includes(name) ? me.administers : []} /><//>`}</div>`;

function Providers({ ownProvider }) {
  const live = useLive('/providers', 10000);
  const groups = row => Object.entries(row.groups).map(([theirs, ours]) => `${theirs} → ${ours.join(', ')}`).join('; ');
  const columns = [
    ['Provider', row => row.title], ['Issuer', row => html`<code>${row.issuer}</code>`], ['Users', row => row.people],
    ['Groups', row => groups(row) || '–'], ['Access expires', row => `${duration(row.stay_seconds)} after last sign-in`],
    ['Actions', row => html`<${Action} danger label="Remove …" title="Remove identity provider ${row.title}" typed=${row.name} done=${live.again}
      command=${sh`roadstead sso remove ${row.name}`} run=${() => call('DELETE', `/providers/${row.name}`).then(() => null)}>
      <p>Users without a local password lose access immediately, and their access keys stop working.</p>
      <${LockoutWarning} patterns=${row.name === ownProvider ? ['*'] : []} /><//>`],
  ];
  return html`<h2>Identity providers</h2>${live.data?.providers.length
    ? html`<${Table} of="Identity providers" columns=${columns} rows=${live.data.providers} id=${row => row.name} />`
    : html`<p class="quiet">No identity providers. To set up single sign-on, see <code>roadstead sso add --help</code>.</p>`}`;
}

export default function AccessPage({ me: session, reloadMe, isAdmin }) {
  const accounts = useLive('/accounts', 10000), groups = useLive('/groups', 10000);
  const me = { ...session, ...findOwnAccess(session.name, accounts.data?.accounts ?? [], groups.data?.groups ?? []) };
  if (!me.kind) return html`<h1>Access</h1><p>Authentication is disabled: anyone who can reach this registry has full access. To enable
    authentication, start the nodes without <code>--no-auth</code>.</p>`;
  const refresh = () => (accounts.again(), groups.again(), reloadMe());
  const grants = (row, kind) => row.owner && !row.grants.length ? `same as ${row.owner}`
    : html`<${Grants} grantee=${{ kind, name: row.name, owner: row.owner }} grants=${row.grants} me=${me} done=${refresh} />`;
  const isLocalUser = me.kind === 'user' && accounts.data?.accounts.some(row => row.name === me.name && !row.provider);
  const columns = [
    ['Account', row => row.name], ['Type', typeOf],
    ['Permissions', row => grants(row, row.kind)], ['Groups', row => row.groups.join(', ') || '–'],
    ['Networks', row => row.from?.join(', ') || (row.owner ? `same as ${row.owner}` : 'any')],
    ['Last used', row => html`<${Time} at=${row.used_at_ms} />`],
    ['Expires', row => row.expires_at_ms ? html`${row.expires_at_ms < Date.now() && 'expired '}<${Time} at=${row.expires_at_ms} />` : 'never'],
    ...(accounts.data?.accounts.some(row => mayManage(row, me)) ? [['Actions', row => mayManage(row, me) && html`<${Change} account=${row} me=${me} done=${accounts.again} />`]] : []),
  ];
  return html`<div class="title"><h1>Access</h1><div class="buttons">${isLocalUser && html`<${ChangePassword} name=${me.name} />`}
      ${me.administers.length > 0 && html`<${AddGrant} me=${me} done=${refresh} />`}${me.kind === 'user' && html`<${AddKey} me=${me} done=${accounts.again} />`}
      ${me.administers.length > 0 && html`<${AddToken} done=${accounts.again} />`}${isAdmin && html`<${AddUser} done=${accounts.again} />`}</div></div>
    <${Answer} of=${accounts} what="accounts">${told => html`
      <${WhoMay} accounts=${told.accounts} groups=${groups.data?.groups ?? []} />
      <h2>Accounts</h2><p class="quiet">${counted(told.accounts.length, 'account')} visible to you.</p>
      <${Table} of="Accounts" columns=${columns} rows=${told.accounts} id=${row => row.name} />`}<//>
    ${groups.data?.groups.length > 0 && html`<h2>Groups</h2><${Table} of="Groups" rows=${groups.data.groups} id=${row => row.name} columns=${[
      ['Group', row => row.name], ['Permissions', row => grants(row, 'group')], ['Members', row => row.members.join(', ') || '–'],
      ...(me.administers.length ? [['Actions', row => html`<${MemberActions} group=${row} me=${me} done=${refresh} />`]] : [])]} />`}
    ${isAdmin && html`<${Providers} ownProvider=${accounts.data?.accounts.find(row => row.provider && me.names.includes(row.name))?.provider} />`}
    <${Command} text="roadstead user list">CLI equivalent:<//>`;
}
