// The console under the shared name of three regions, behind HAProxy with the configuration of the manual.

import assert from 'node:assert/strict';
import { readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { HOST, login, open, savePicture, twoPolls, visitor } from '../browser.mjs';
import { Cluster, REGIONS, until } from '../cluster.mjs';
import { daemonPort, startDaemon } from './daemon.mjs';

const port = await daemonPort();
const SHARED_NAME = `${HOST}:${port}`, SHARED_URL = `http://${SHARED_NAME}`;
const cluster = new Cluster({
  ROADSTEAD_REGISTRY__ALLOW_PLAIN_HTTP: 'true',
  ROADSTEAD_REGISTRY__EXTERNAL_URLS: SHARED_URL,
  ROADSTEAD_REGISTRY__TRUSTED_PROXIES: '127.0.0.1/32',
});
let balancer, browser;

async function startBalancer() {
  const manual = await readFile(new URL('../../../docs/install/load-balancing.md', import.meta.url), 'utf8');
  const config = manual.split('```haproxy\n')[1].split('```')[0].replace('bind :5000', `bind 127.0.0.1:${port}`)
    .replaceAll(/192\.0\.2\.(\d):5000/g, (_, number) => new URL(cluster.url(number - 1)).host);
  for (const [, address] of config.matchAll(/^ +(?:bind|server \S+) (\S+)/gm)) assert.match(address, /^127\.0\.0\.1:/);
  const file = join(cluster.dir, 'haproxy.cfg');
  await writeFile(file, config);
  return startDaemon('/usr/sbin/haproxy', ['-f', file], port);
}

before(async () => {
  await cluster.begin();
  await cluster.grow();
  await cluster.image('shop/web', { tag: 'v1' });
  await cluster.healthy(REGIONS.length);
  balancer = await startBalancer();
  browser = await open();
});
after(async () => {
  await browser?.close();
  await balancer?.stop();
  await cluster.stop();
});

/** Returns a page at `url` on which `admin` is logged in. */
async function logInAt(url, t) {
  const { page, complaints, close } = await visitor(browser, url);
  t.after(async () => {
    await close();
    assert.deepEqual(complaints, []);
  });
  await login(page, 'admin', cluster.password);
  return page;
}

test("commands use the shared name, also in a region's own console", async t => {
  for (const url of [SHARED_URL, cluster.url(1)]) {
    const page = await logInAt(url, t), command = `docker pull ${SHARED_NAME}/shop/web:v1`;
    for (const path of ['images/shop/web', 'image/shop/web:v1']) {
      await page.goto(`${url}/#/${path}`);
      await page.locator(`main[data-page="${path}"] .command`).filter({ hasText: command }).getByRole('button', { name: 'Copy command' }).first().click();
      await page.goto(`${url}/#/policies`);
      await page.getByLabel('Repository or prefix').fill('');
      await page.getByLabel('Repository or prefix').press('Control+V');
      assert.equal(await page.getByLabel('Repository or prefix').inputValue(), command);
    }
  }
});

test('the login and an open dialog survive the loss of the serving region, and the change is stored', async t => {
  const page = await logInAt(SHARED_URL, t), dialog = page.getByRole('dialog');
  const values = () => dialog.locator('form').evaluate(form => [...new FormData(form)]);
  await page.goto(`${SHARED_URL}/#/policies`);
  await page.getByText(`Served by ${REGIONS[0]}`).waitFor();
  await page.getByRole('button', { name: 'Set policy …' }).click();
  await dialog.getByLabel('Repository prefix').fill('shop');
  await dialog.getByLabel('Key').selectOption('quota-tags');
  await dialog.getByLabel('Value').fill('500');
  await dialog.getByRole('button', { name: 'Preview' }).click();
  await dialog.getByText('shop covers 1 repository.').waitFor();
  const entered = await values(), logged = balancer.log.length;

  await cluster.lose(REGIONS[0]);
  await until('HAProxy to stop sending changes to the lost region', () => balancer.log.slice(logged).includes('pushes/r1 is DOWN'));
  await until('a quorum of the other regions', async () => {
    const checks = await Promise.all([1, 2].map(region => fetch(`${cluster.url(region)}/healthz?for=pushes`)));
    return checks.every(check => check.ok);
  });
  await page.getByText(new RegExp(`Served by (${REGIONS.slice(1).join('|')})`)).waitFor();
  await twoPolls(page);
  assert.deepEqual(await values(), entered);
  assert.equal(await dialog.locator('.outdated').count(), 0);
  await savePicture(page, 'shared-name-failover', false);

  await dialog.locator('button.main').click();
  await page.locator('.confirmation').getByText('Set policy').waitFor();
  assert.deepEqual((await (await cluster.ask('GET', '/api/v1/policies/shop', undefined, {}, 2)).json()).set, { 'quota-tags': 500 });
  await page.reload();
  await page.getByRole('region', { name: 'Policies', exact: true }).getByText('quota-tags=500').waitFor();
});
