// The Access page: the server's access check, the previews of changes, and every action.

import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { test } from 'node:test';
import { dialogClosed, login, twoPolls, visitor } from '../browser.mjs';
import { PROGRAM, until } from '../cluster.mjs';
import { Provider } from '../provider.mjs';
import { NARROW, suite } from './suite.mjs';

const context = suite();
const { cluster, button, fill, go, openAction, row, testAction } = context;
const PASSWORD = 'a first password', NEW_PASSWORD = 'a second password', DAY_MS = 86_400_000;
const DENIED = 'Accounts that cannot use their grant';

const grantsOf = texts => texts.map(grant => ({ grant }));
const addUser = (name, grants = [], more = {}) => cluster.api('PUT', `/accounts/${name}`, { kind: 'user', password: PASSWORD, grants: grantsOf(grants), ...more });
const addAccount = async (kind, name, grants, more = {}) => (await cluster.api('PUT', `/accounts/${name}`, { kind, grants: grantsOf(grants), ...more })).secret;
const addGroup = (name, grants) => cluster.api('PUT', `/groups/${name}`, { grants: grantsOf(grants) });
const account = name => cluster.api('GET', `/accounts/${name}`);
const group = async name => (await cluster.api('GET', '/groups')).groups.find(other => other.name === name);
const texts = ({ grants }) => grants.map(({ pattern, rights }) => `${pattern}:${rights}`);
const daysLeft = ({ expires_at_ms: expiresAt }) => Math.round((expiresAt - Date.now()) / DAY_MS);
const statusOf = async (name, secret, path = '/v2/', method = 'GET') =>
  (await fetch(cluster.url() + path, { method, headers: { authorization: `Basic ${btoa(`${name}:${secret}`)}` } })).status;
const shownSecret = () => context.dialog.locator('.outcome code').first().textContent();
const namesIn = table => context.page.getByRole('region', { name: table, exact: true }).getByRole('rowheader').allTextContents();
const preview = () => button('Preview', context.dialog).click();
const submit = () => context.dialog.locator('button.main').click();

async function addExpiredRobot(name, grants) {
  const secret = await addAccount('token', name, grants, { expires_in_seconds: 1 });
  await until(`${name} has expired`, async () => await statusOf(name, secret) === 401);
  return secret;
}

async function switchTo(name) {
  await button('Log out').click();
  await login(context.page, name, PASSWORD);
}

async function signIn(t, provider, name, groups) {
  const issuer = await new Provider().start({ sub: name, preferred_username: name, groups: Object.keys(groups) });
  t.after(() => issuer.stop());
  await cluster.api('PUT', `/providers/${provider}`, { issuer: issuer.url, client_id: 'registry', title: provider, groups });
  const { page, close } = await visitor(context.browser, cluster.url());
  await page.getByRole('link', { name: `Sign in with ${provider}` }).click();
  await page.getByRole('button', { name: 'Continue' }).click();
  await page.getByRole('navigation', { name: 'Main' }).waitFor();
  await close();
}

test('the access check agrees with real pushes, and is part of the address', async () => {
  const { page } = context, table = 'Accounts with push access to shop/web';
  await addGroup('shop-devs', ['shop/*:pull,push']);
  await addUser('sam', [], { groups: ['shop-devs'] });
  const secrets = {
    sam: PASSWORD,
    'sam-all': await addAccount('key', 'sam-all', [], { owner: 'sam' }),
    'sam-other': await addAccount('key', 'sam-other', ['other/*:push'], { owner: 'sam' }),
    'shop-new': await addAccount('token', 'shop-new', ['shop/web:create'], { from: ['127.0.0.0/8'] }),
    'shop-old': await addExpiredRobot('shop-old', ['shop/*:push']),
  };
  await go('access');
  await page.getByLabel('Repository', { exact: true }).fill('shop/web');
  await row(table, 'sam').getByText('shop/*:pull,push (group shop-devs)').waitFor();
  await row(table, 'shop-new').getByText('only new tags; only from 127.0.0.0/8').waitFor();
  await row(DENIED, 'shop-old').getByText('the account has expired').waitFor();
  await row(DENIED, 'sam-other').getByText('limits of the access key').waitFor();
  const allowed = await namesIn(table);
  for (const [name, secret] of Object.entries(secrets)) {
    assert.equal(allowed.includes(name), await statusOf(name, secret, '/v2/shop/web/blobs/uploads/', 'POST') === 202, name);
  }
  await context.look('access-check');

  await page.getByLabel('Permission').selectOption('delete');
  await page.reload();
  await row('Accounts with delete access to shop/web', 'admin').waitFor();
  assert.deepEqual(await namesIn('Accounts with delete access to shop/web'), ['admin']);
  for (const name of ['Shop', 'x/../shop/web']) {
    await go(`access?repository=${name}`);
    await page.getByRole('alert').getByText(name).waitFor();
  }
});

test('the access check reports anonymous pulls and a freeze', async () => {
  await cluster.api('PUT', '/policies/open', { visibility: 'public', frozen: true });
  await cluster.api('PUT', '/policies/office', { 'anonymous-from': '10.0.0.0/8' });
  for (const [query, text] of [
    ['open/app&permission=pull', 'Anyone can pull from open/app'], ['office/app&permission=pull', 'Anyone in 10.0.0.0/8 can pull'],
    ['closed/app&permission=pull', 'Pulls require a login'], ['open/app', 'open/app is frozen'],
  ]) {
    await go(`access?repository=${query}`);
    await context.page.getByRole('region', { name: 'Result of the access check' }).getByText(text).waitFor();
  }
  await cluster.api('DELETE', '/policies/open?key=frozen');
});

test("an identity provider's groups count until it is removed", async t => {
  await addGroup('staff', ['wiki/*:push']);
  await signIn(t, 'corp', 'eva', { IT: ['staff'] });
  await go('access?repository=wiki/app');
  await row('Accounts with push access to wiki/app', 'eva').getByText('group staff').waitFor();
  await openAction('Remove member …', row('Groups', 'staff'));
  await preview();
  await context.dialog.getByText('permissions of eva do not change').waitFor();
  await submit();
  await context.dialog.getByRole('status').getByText('eva remains a member of staff').waitFor();
  await cluster.api('PUT', '/accounts/eva/grants', { grant: 'wiki/*:push' });
  await cluster.api('DELETE', '/providers/corp');
  await context.page.reload();
  await row(DENIED, 'eva').getByText('identity provider was removed').waitFor();
});

test('a prefix administrator gets only the answers and actions that the server allows', async () => {
  await addUser('lead', ['lab/*:admin']);
  await addAccount('token', 'lab-own', ['lab/*:push']);
  await addAccount('token', 'lab-shared', ['lab/*:push', 'hidden/*:pull']);
  await addGroup('lab-mixed', ['lab/*:pull', 'hidden/*:pull']);
  await switchTo('lead');
  await go('access?repository=lab/app');
  await context.page.getByText('Other accounts may have access too').waitFor();
  assert.deepEqual(await namesIn('Accounts with push access to lab/app'), ['lab-own', 'lab-shared', 'lead']);
  const actions = async within => (await within.waitFor(), within.getByRole('button').allTextContents());
  assert.deepEqual(await actions(row('Accounts', 'lab-own')), ['Edit …', 'Ungrant …', 'Networks …', 'Rotate secret …', 'Remove …']);
  assert.deepEqual(await actions(row('Accounts', 'lab-shared')), ['Ungrant …']);
  assert.deepEqual(await actions(row('Groups', 'lab-mixed')), ['Ungrant …']);
  assert.ok(!(await context.page.locator('main').textContent()).includes('hidden'));
});

test("a grant shows the CLI's warning first, and is not saved if its effect has changed", async () => {
  const { dialog } = context;
  await addUser('alma', ['alpha/*:pull,push']);
  await go('access');
  await openAction('Grant permissions …');
  await fill({ Name: 'alma', Repositories: 'alpha/*' });
  assert.ok(await dialog.locator('button.main').isDisabled());
  await preview();
  await dialog.getByText('alma loses alpha/*:push').waitFor();
  const warning = await dialog.locator('.preview .warning').textContent();
  await cluster.api('PUT', '/accounts/alma/grants', { grant: 'alpha/*:pull,push,delete' });
  await submit();
  await dialog.getByText('the effect changed after the preview').waitFor();
  await dialog.getByText('alma loses alpha/*:push,delete').waitFor();
  assert.deepEqual(texts(await account('alma')), ['alpha/*:pull,push,delete']);

  await cluster.api('PUT', '/accounts/alma/grants', { grant: 'alpha/*:pull,push' });
  const args = ['user', 'grant', 'alma', 'alpha/*:pull', '--server', cluster.url(), '--user', `admin:${cluster.password}`];
  const { stderr } = spawnSync(PROGRAM, args, { encoding: 'utf8' });
  assert.ok(stderr.includes(`warning: ${warning}\n`), stderr);
});

test('a preview shows the refusal of a change, and no access changes without a preview', async () => {
  const { dialog, page } = context;
  await addAccount('token', 'leaked', ['old/*:pull']);
  await go('access');
  await openAction('Ungrant …', row('Accounts', 'admin'));
  await dialog.getByRole('alert').getByText('administrator').first().waitFor();
  assert.ok(await dialog.locator('button.main').isDisabled());
  await button('Cancel', dialog).click();
  await page.route('**/access-plan*', route => route.fulfill({ status: 404, json: { error: { code: 'UNKNOWN', message: 'no endpoint', next: '' } } }));
  await openAction('Ungrant …', row('Accounts', 'leaked'));
  await dialog.getByRole('alert').getByText('no endpoint').waitFor();
  assert.ok(await dialog.locator('button.main').isDisabled());
  assert.deepEqual(texts(await account('leaked')), ['old/*:pull']);
  await page.unroute('**/access-plan*');
  await button('Preview', dialog).click();
  await submit();
  await dialogClosed(page);
  assert.deepEqual(texts(await account('leaked')), []);
});

test('an invalid account name is reported as such', async () => {
  await go('access');
  await openAction('New robot account …');
  for (const name of ['team/ci', 'admin/password', '..']) {
    await fill({ Name: name, Permissions: 'shop/*:pull' });
    await submit();
    await context.dialog.getByRole('alert').getByText(`"${name}" is not a valid name`).waitFor();
  }
});

testAction('new-robot', {
  path: 'access', label: 'New robot account …', fields: { Name: 'pusher', Permissions: 'push/*:push', Expiration: '30' }, result: ['will not be shown again'],
  async stored() {
    assert.equal(daysLeft(await account('pusher')), 30);
    // Without the pull permission, a client must still be able to check for a blob before it uploads.
    assert.equal(await statusOf('pusher', await shownSecret(), `/v2/push/app/blobs/sha256:${'0'.repeat(64)}`, 'HEAD'), 404);
  },
});

testAction('new-key', {
  path: 'access', label: 'New access key …', fields: { Name: 'admin-laptop', 'Limit permissions': 'keys/*:pull' },
  async stored() {
    assert.deepEqual(texts(await account('admin-laptop')), ['keys/*:pull']);
    assert.equal(await statusOf('admin-laptop', await shownSecret()), 200);
  },
});

testAction('new-user', {
  path: 'access', label: 'New user …', fields: { Name: 'nina', Permissions: 'new/*:pull', Password: PASSWORD },
  stored: async () => assert.deepEqual([await statusOf('nina', PASSWORD), texts(await account('nina'))], [200, ['new/*:pull']]),
});

testAction('grant', {
  prepare: () => addUser('gina', ['beta/*:pull,push']),
  path: 'access', label: 'Grant permissions …', fields: { Name: 'gina', Repositories: 'beta/*', 'Delete images': true },
  shows: ['gina gains beta/*:delete', 'gina loses beta/*:push', 'this removes the permission push on beta/*'],
  stored: async () => assert.deepEqual(texts(await account('gina')), ['beta/*:pull,delete']),
});

testAction('edit-grant', {
  prepare: () => addGroup('editors', ['edit/*:pull']),
  path: 'access', within: () => row('Groups', 'editors'), label: 'Edit …', fields: { Expiration: '7' }, shows: ['Ends sooner', 'every member of the group'],
  stored: async () => assert.equal(daysLeft((await group('editors')).grants[0]), 7),
});

testAction('ungrant', {
  prepare: async () => (await addGroup('readers', ['gone/*:pull']), addUser('uma', ['gone/*:pull,push'], { groups: ['readers'] })),
  path: 'access', within: () => row('Accounts', 'uma'), label: 'Ungrant …', shows: ['uma loses gone/*:push', 'Permissions afterward: gone/*:pull'],
  stored: async () => assert.deepEqual(texts(await account('uma')), []),
});

testAction('add-member', {
  prepare: async () => (await addGroup('joiners', ['join/*:admin']), addUser('jo')),
  path: 'access', within: () => row('Groups', 'joiners'), label: 'Add member …', fields: { User: 'jo' }, shows: ['jo gains join/*:admin'],
  stored: async () => assert.deepEqual((await group('joiners')).members, ['jo']),
});

testAction('remove-member', {
  prepare: async () => (await addGroup('leavers', ['leave/*:push']), addUser('lea', [], { groups: ['leavers'] })),
  path: 'access', within: () => row('Groups', 'leavers'), label: 'Remove member …', shows: ['lea loses leave/*:push'],
  stored: async () => assert.deepEqual((await group('leavers')).members, []),
});

testAction('networks', {
  prepare: () => addAccount('token', 'limited', ['net/*:pull'], { from: ['10.1.0.0/16'] }),
  path: 'access', within: () => row('Accounts', 'limited'), label: 'Networks …', fields: { 'Allowed networks': '10.0.0.0/8' },
  shows: ['replaces the limit to 10.1.0.0/16', 'widens access: use from 10.0.0.0/8'], result: ['widens access'],
  stored: async () => assert.deepEqual((await account('limited')).from, ['10.0.0.0/8']),
});

let lapsedSecret;
testAction('extend', {
  prepare: async () => lapsedSecret = await addExpiredRobot('lapsed', ['late/*:pull']),
  path: 'access', within: () => row('Accounts', 'lapsed'), label: 'Extend …', fields: { Expiration: '90' },
  stored: async () => assert.deepEqual([await statusOf('lapsed', lapsedSecret), daysLeft(await account('lapsed'))], [200, 90]),
});

testAction('rotate', {
  prepare: async () => lapsedSecret = await addExpiredRobot('rotated', ['late/*:pull']),
  path: 'access', within: () => row('Accounts', 'rotated'), label: 'Rotate secret …', fields: { Expiration: '10' },
  stored: async () => assert.deepEqual([await statusOf('rotated', lapsedSecret), await statusOf('rotated', await shownSecret())], [401, 200]),
});

testAction('reset-password', {
  prepare: () => addUser('rita'),
  path: 'access', within: () => row('Accounts', 'rita'), label: 'Reset password …', fields: { 'New password': NEW_PASSWORD, Repeat: NEW_PASSWORD },
  stored: async () => assert.deepEqual([await statusOf('rita', NEW_PASSWORD), await statusOf('rita', PASSWORD)], [200, 401]),
});

// This change ends the session, so the login page reports its success.
test('change-password: a failure is shown, and a success is stored', async () => {
  const { dialog, page } = context;
  await addUser('carl');
  await switchTo('carl');
  await page.setViewportSize(NARROW);
  await go('access');
  await openAction('Change password …');
  await fill({ 'Current password': PASSWORD, 'New password': NEW_PASSWORD, Repeat: NEW_PASSWORD });
  await twoPolls(page);
  await page.route('**/password', route => route.fulfill({ status: 503, json: { error: { code: 'UNAVAILABLE', message: 'no leader', next: '' } } }), { times: 1 });
  await submit();
  await dialog.getByRole('alert').getByText('no leader').waitFor();
  await submit();
  await page.getByText('Password changed.').waitFor();
  assert.equal(await statusOf('carl', NEW_PASSWORD), 200);
});

testAction('remove-account', {
  prepare: () => addUser('rex'),
  path: 'access', within: () => row('Accounts', 'rex'), label: 'Remove …', fields: { 'Type rex': 'rex' },
  stored: () => assert.rejects(account('rex'), /404/),
});

testAction('remove-provider', {
  prepare: t => signIn(t, 'partner', 'paul', {}),
  path: 'access', within: () => row('Identity providers', 'partner'), label: 'Remove …', fields: { 'Type partner': 'partner' },
  stored: () => assert.rejects(cluster.api('GET', '/providers/partner'), /404/),
});
