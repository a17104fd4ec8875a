// Tests that a form does only what the user has entered and seen.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { accessible, dialogClosed } from './browser.mjs';

const DAY_MS = 86_400_000;
const EMPTY_INDEX = { mediaType: 'application/vnd.oci.image.index.v1+json', manifests: [] };
const UNUSED_URL = 'http://127.0.0.1:9';

/** Registers the tests. `current` returns the shared cluster, and the running test's page, on which `admin` is logged in. */
export function formTests({ current, go, row, button, act }) {
  /** Waits until the page has rendered a poll of the status, which it has once it polls again. */
  const poll = async page => {
    await page.waitForResponse('**/api/v1/status');
    await page.waitForResponse('**/api/v1/status');
  };

  test('a poll keeps what was typed', async t => {
    const { page, cluster } = current(), dialog = page.getByRole('dialog'), days = dialog.getByLabel('Expiration in days');
    t.after(() => cluster.api('DELETE', '/accounts/brief'));
    await go('access');
    await button('New robot account …').click();
    for (const value of ['', '30']) {
      await days.fill(value);
      await poll(page);
      assert.equal(await days.inputValue(), value);
    }
    await dialog.getByLabel('Name').fill('brief');
    await dialog.getByLabel('Permissions').fill('shop/*:pull');
    await button('Create', dialog).click();
    await button('Close', dialog).click();
    const robot = (await cluster.api('GET', '/accounts')).accounts.find(account => account.name === 'brief');
    assert.equal(Math.round((robot.expires_at_ms - Date.now()) / DAY_MS), 30);

    await button('Networks …', row('Accounts', 'brief')).click();
    await dialog.getByText('robot limit brief --from any').waitFor();
    await cluster.api('PUT', '/accounts/brief/networks', { from: ['10.0.0.0/8'] });
    await page.locator('td', { hasText: /^10\.0\.0\.0\/8$/ }).waitFor();
    assert.equal(await dialog.getByLabel('Allowed networks').inputValue(), '', 'the field differs from what Save would send');
    await button('Cancel', dialog).click();

    await go('regions/us-east');
    await button('Maintenance …').click();
    await dialog.getByLabel('Maximum duration').fill('1');
    await poll(page);
    assert.equal(await dialog.getByLabel('Maximum duration').inputValue(), '1');
  });

  test('what becomes public is shown before it is saved', async t => {
    const { page, cluster } = current(), dialog = page.getByRole('dialog'), save = dialog.locator('button.main');
    const preview = async (...texts) => {
      await dialog.getByText('Preview the change before you save it.').waitFor();
      assert.ok(await save.isDisabled());
      await button('Preview', dialog).click();
      for (const text of texts) await dialog.getByText(text).waitFor();
    };
    const isPublic = async name => (await fetch(`${cluster.url()}/v2/${name}/tags/list`)).ok;
    for (const name of ['pub/tool', 'pub/tool/internal', 'pub/tool/secret']) await cluster.manifest(name, 'v1', EMPTY_INDEX);
    await cluster.api('PUT', '/policies/pub/tool/secret', { visibility: 'private' });
    t.after(() => Promise.all(['pub/tool', 'pub/tool/secret'].map(prefix => cluster.api('DELETE', `/policies/${prefix}?key=visibility`))));
    await go('policies');
    await button('Set policy …').click();
    await dialog.getByLabel('Key').selectOption('anonymous-from');
    await dialog.getByLabel('Repository prefix').fill('pub');
    await dialog.getByLabel('Value').fill('10.0.0.0/8');
    await preview('anyone in 10.0.0.0/8 can pull these private repositories after the change: pub/tool,');
    await dialog.getByLabel('Key').selectOption('visibility');
    await dialog.getByLabel('Value').selectOption('public');
    for (const [prefix, ...texts] of [
      ['pub/tol', 'pub/tol covers no repository yet. Did you mean pub/tool?'],
      ['*', /anyone can pull these private repositories after the change: .* and \d+ more/],
      ['pub/tool', 'pub/tool covers 3 repositories.', /after the change: pub\/tool, pub\/tool\/internal$/],
    ]) {
      await dialog.getByLabel('Repository prefix').fill(prefix);
      await preview(...texts);
    }
    await accessible(page);
    assert.equal(await isPublic('pub/tool/internal'), false);
    await save.click();
    await button('Close', dialog).click();
    await dialogClosed(page);
    assert.equal(await isPublic('pub/tool/internal'), true);

    await button('Unset …', row('Policies', 'pub/tool/secret')).click();
    await preview(/after the change: pub\/tool\/secret$/);
    assert.equal(await isPublic('pub/tool/secret'), false);
  });

  test('adding under a name in use replaces nothing', async t => {
    const { page, cluster } = current(), other = 'http://127.0.0.1:10', login = { user: 'ann', password: 'a password' };
    for (const [at, label, fields, path, body, kept] of [
      ['upstreams', 'Add upstream …', { Registry: other, 'Local prefix': 'taken' }, '/upstreams/taken', { registry: UNUSED_URL, ...login }, ['address', 'user']],
      ['webhooks', 'Add webhook …', { Name: 'taken', 'Endpoint URL': other }, '/webhooks/taken', { url: UNUSED_URL, prefix: 'none' }, ['url', 'prefix']],
      ['replication', 'Add rule …', { 'Rule name': 'taken', 'Remote registry': other }, '/replication-rules/taken',
        { direction: 'import', remote: UNUSED_URL, ...login }, ['remote', 'user']],
      ['access', 'New robot account …', { Name: 'taken', Permissions: 'shop/*:pull' }, '/accounts/taken', { kind: 'token', grants: [{ grant: 'tools/*:pull' }] }, []],
    ]) {
      await go(at);
      await button(label).waitFor();
      const before = await cluster.api('PUT', path, body);
      t.after(() => cluster.api('DELETE', path));
      await assert.rejects(act(label, fields), /already (exists|in use)/);
      await button('Cancel').click();
      await dialogClosed(page);
      for (const field of kept) assert.equal((await cluster.api('GET', path))[field], before[field], `${path}: ${field}`);
    }
  });

  test('a link cannot add to the command that its page offers', async () => {
    const { page } = current();
    await go('images/team/app;id;');
    await page.getByText("roadstead image list 'team/app;id;' --sort").waitFor();
    await go('images/--server=other.example');
    await page.locator('main[data-page="images/--server=other.example"] h1').waitFor();
    assert.equal(await page.locator('.command', { hasText: 'other.example' }).count(), 0);
  });
}
