// What every dialog, and the frame of every page, does when the network or a colleague interferes.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { dialogClosed, twoPolls, visitor } from '../browser.mjs';
import { Cluster } from '../cluster.mjs';
import { byName, isChange, suite } from './suite.mjs';

const context = suite();
const { cluster, button, fill, go, openAction, row } = context;
const ROBOT = { kind: 'token', grants: [{ grant: 'shop/*:pull' }] };

const accountNames = async () => (await cluster.api('GET', '/accounts')).accounts.map(account => account.name);
const submit = () => context.dialog.locator('button.main').click();

async function startRobot(name) {
  await go('access');
  await openAction('New robot account …');
  await fill({ Name: name, Permissions: 'shop/*:pull' });
}

/** Checks that `secret` is the password of the robot. */
async function assertSecret(name, secret) {
  const response = await fetch(`${cluster.url()}/v2/`, { headers: { authorization: `Basic ${btoa(`${name}:${secret}`)}` } });
  assert.equal(response.status, 200);
}

test('a secret is copied without a secure context, and a refusal to copy is shown', async () => {
  const { page, dialog } = context;
  assert.equal(await page.evaluate(() => isSecureContext), false);
  await startRobot('copied');
  await submit();
  const copy = dialog.locator('.outcome button.copy').first();
  await copy.click();
  await copy.getByText('Copied').waitFor();
  await page.evaluate(() => void (document.execCommand = () => false));
  await copy.click();
  await dialog.getByRole('alert').getByText('refused to copy').waitFor();
  await assertSecret('copied', await page.evaluate(() => String(getSelection()).trim()));

  await button('Close', dialog).click();
  await openAction('New robot account …');
  await dialog.getByLabel('Name').press('Control+V');
  await assertSecret('copied', await dialog.getByLabel('Name').inputValue());
});

test('a dialog cannot be left while it works, and keeps its result', async () => {
  const { page, dialog } = context, held = Promise.withResolvers();
  await page.route('**/api/v1/accounts/slow', route => held.promise.then(() => route.fallback()));
  await startRobot('slow');
  await submit();
  await button('Working …', dialog).waitFor();
  assert.ok(await button('Cancel', dialog).isDisabled());
  for (let press = 0; press < 3; press++) await page.keyboard.press('Escape');
  await page.goBack();
  await page.locator('main[data-page="regions"]').waitFor();
  held.resolve();
  await assertSecret('slow', await dialog.locator('.outcome code').first().textContent());
  await dialog.getByRole('heading').click();
  await page.keyboard.press('Escape');
  await twoPolls(page);
  await dialog.getByText('It will not be shown again').waitFor();
});

test('a dialog outlives its row, and says that the row is gone', async () => {
  const { page, dialog } = context;
  await cluster.api('PUT', '/accounts/brief', ROBOT);
  await go('access');
  await openAction('Remove …', row('Accounts', 'brief'));
  await fill({ 'Type brief': 'brief' });
  await cluster.api('DELETE', '/accounts/brief');
  await dialog.getByText('This item has changed').waitFor();
  assert.equal(await dialog.getByLabel('Type brief').inputValue(), 'brief');
  await context.look('dialog-outdated');
  await page.keyboard.press('Escape');
  await dialogClosed(page);
  assert.equal(await page.evaluate(() => document.activeElement.id), 'main');
});

test("a proxy's error after a change makes the outcome unknown", async () => {
  const { page, dialog } = context;
  for (const [name, response] of Object.entries({
    json: { status: 502, json: { message: 'Bad gateway' } },
    nested: { status: 504, json: { error: { code: 504, message: 'Timeout' } } },
    page: { status: 503, body: '<h1>Unavailable</h1>' },
  })) {
    await page.route(`**/api/v1/accounts/${name}`, async route => {
      if (!isChange(route.request())) return route.fallback();
      await cluster.api('PUT', `/accounts/${name}`, route.request().postDataJSON());
      await route.fulfill(response);
    });
    await startRobot(name);
    await submit();
    await dialog.getByRole('alert').getByText('The outcome is unknown').waitFor();
    assert.ok((await accountNames()).includes(name));
    await button('Cancel', dialog).click();
  }
});

test('a failed logout is shown, and a successful one ends the session', async () => {
  const { page } = context;
  for (const fail of [route => route.fulfill({ status: 502, body: 'Bad gateway' }), route => route.abort()]) {
    await page.route('**/api/v1/session', fail);
    await button('Log out').click();
    await page.getByRole('alert').getByText('Failed to log out').waitFor();
    await page.unroute('**/api/v1/session');
    await page.reload();
    await button('Log out').waitFor();
  }
  await button('Log out').click();
  await page.getByLabel('Username').waitFor();
  await page.reload();
  await page.getByLabel('Username').waitFor();
});

test('Back closes a form that was not submitted', async () => {
  const { page } = context;
  await startRobot('abandoned');
  await page.goBack();
  await dialogClosed(page);
  assert.ok(!(await accountNames()).includes('abandoned'));
});

test('a login over plain HTTP that the operator has not allowed says why it fails', async t => {
  const strict = new Cluster();
  await strict.begin();
  t.after(() => strict.stop());
  const { page, close } = await visitor(context.browser, byName(strict.url()));
  t.after(close);
  await page.getByLabel('Username').fill('admin');
  await page.getByLabel('Password').fill(strict.password);
  await page.getByLabel('Password').press('Enter');
  await page.getByRole('alert').getByText('Open the console over HTTPS').waitFor();
});

test('the login page says why a session has ended', async () => {
  await context.page.context().clearCookies();
  await context.page.getByText('Your session has ended').waitFor();
});
