// What people do in the console, in a real browser, against three real regions.

import assert from 'node:assert/strict';
import { execFile, spawnSync } from 'node:child_process';
import { after, afterEach, before, beforeEach, test } from 'node:test';
import { promisify } from 'node:util';
import { adminTests } from './admin.mjs';
import { arbiterTests } from './arbiter.mjs';
import { PICTURES, accessible, dialogClosed, login, open, openMenu, savePicture, twoPolls, visitor } from './browser.mjs';
import { Cluster, PROGRAM, REGIONS, until } from './cluster.mjs';
import { formTests } from './forms.mjs';
import { imageTests } from './images.mjs';
import { overviewTests } from './overview.mjs';
import { Provider } from './provider.mjs';

const PAGES = ['regions', 'regions/eu-west', 'images', 'images/shop/web', 'image/shop/web:v1.4.0', 'image/shop/payments:v2.0.1',
  'risk', 'drills', 'storage', 'policies', 'policies/shop', 'upstreams', 'replication', 'webhooks', 'access', 'audit', 'usage'];
/// Each page is seen so; with ROADSTEAD_PICTURES=DIR a picture of it is kept.
const WAYS = { light: {}, dark: { colorScheme: 'dark' }, phone: { viewport: { width: 390, height: 800 }, hasTouch: true } };
/// Dialogs to check and to take screenshots of: the page, the button that opens the dialog, and the steps before the screenshot.
const DIALOGS = {
  retention: ['policies/shop', 'Edit …', async dialog => {
    await dialog.getByLabel('Tags to keep').fill('v1.*,v2.0.2');
    await button('Preview', dialog).click();
    await dialog.getByText('would be deleted').waitFor();
  }],
  rule: ['replication', 'Add rule …'],
  permissions: ['access', 'Grant permissions …'],
  password: ['access', 'Change password …'],
  promote: ['images/shop/web', 'Promote …'],
  delete: ['images/shop/web', 'Delete …', dialog => dialog.getByText('This deletes').waitFor()],
  'delete-image': ['image/shop/web:v1.4.0', 'Delete image …', dialog => dialog.getByText('This deletes').waitFor()],
};

let browser, cluster, page, complaints, close;
const commands = new Set();

const go = async path => {
  await page.goto(`${cluster.url()}/#/${path}`);
  await page.locator('h1').waitFor();
};
const cliStatus = async () => (await promisify(execFile)(PROGRAM, ['status', '--server', cluster.url(), '--user', `admin:${cluster.password}`])).stdout;
const button = (name, within = page) => within.getByRole('button', { name });
/// Of the table `of`, the row that begins with `name`.
const row = (of, name) => page.getByRole('region', { name: of, exact: true }).getByRole('row').filter({ has: page.getByRole('rowheader', { name, exact: true }) });
/// Opens what a button asks, remembers the command line that it shows, and does it.
async function act(label, fields = {}, within = page) {
  await button(label, within).click();
  const dialog = page.getByRole('dialog');
  for (const [name, value] of Object.entries(fields)) {
    const field = dialog.getByLabel(name);
    await (await field.evaluate(it => it.tagName) === 'SELECT' ? field.selectOption(value) : field.fill(value));
  }
  await remember();
  await Promise.all([accessible(page), twoPolls(page)]);
  if (await button('Preview', dialog).isVisible()) await button('Preview', dialog).click();
  await dialog.locator('button.main').click();
  await until('an answer', async () => {
    const problem = dialog.getByRole('alert');
    if (await problem.isVisible()) throw new Error(await problem.textContent());
    return await page.locator('dialog').count() === 0 || await dialog.locator('.outcome[role=status]').isVisible();
  });
  return dialog;
}
async function remember(seen = page) {
  for (const text of await seen.locator('.command code').allTextContents()) {
    for (const command of text.split(/\|| && /).filter(part => part.startsWith('roadstead '))) commands.add(command.trim());
  }
}

before(async () => {
  cluster = new Cluster();
  await cluster.begin();
  await cluster.grow();
  await cluster.fill();
  if (PICTURES) {
    // The screenshots show the default replication, without the single replicas that other tests need.
    await cluster.api('PUT', '/policies/data', { ack: '2', copies: '3' });
    await promisify(execFile)(PROGRAM, ['status', '--wait-healthy', '--server', cluster.url(), '--user', `admin:${cluster.password}`]);
  }
  browser = await open();
});
after(async () => {
  await browser?.close();
  await cluster?.stop();
});
beforeEach(async () => {
  ({ page, complaints, close } = await visitor(browser, cluster.url()));
  await login(page, 'admin', cluster.password);
});
afterEach(async () => {
  await remember();
  await close();
  assert.deepEqual(complaints, []);
});

for (const [way, options] of Object.entries(WAYS)) {
  test(`every page is for everybody: ${way}`, async () => {
    const seen = await visitor(browser, cluster.url(), options);
    await seen.page.getByLabel('Username').waitFor();
    const look = async (name, fullPage = true) => {
      await accessible(seen.page);
      const overflow = await seen.page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
      assert.ok(overflow <= 0, `${name} is ${overflow} pixels too wide`);
      await savePicture(seen.page, `${name}-${way}`, fullPage);
    };
    await look('login');
    await login(seen.page, 'admin', cluster.password);
    for (const path of PAGES) {
      await seen.page.goto(`${cluster.url()}/#/${path}`);
      await seen.page.locator('main h1').waitFor();
      await seen.page.waitForFunction(() => !document.body.innerText.includes('Loading '));
      await look(path);
      await remember(seen.page);
    }
    // Other tests check these dialogs at the default size.
    for (const [name, [path, label, prepare]] of PICTURES || way === 'phone' ? Object.entries(DIALOGS) : []) {
      await seen.page.goto(`${cluster.url()}/#/${path}`);
      if (path.startsWith('image')) await openMenu(seen.page, seen.page.locator(`main[data-page="${path}"]`));
      await button(label, seen.page.locator(`main[data-page="${path}"]`)).first().click();
      const dialog = seen.page.getByRole('dialog');
      await dialog.waitFor();
      await prepare?.(dialog);
      assert.ok(await dialog.evaluate(it => it.scrollWidth <= it.clientWidth), `the ${name} dialog is too wide`);
      await look(`dialog-${name}`, false);
      await seen.page.keyboard.press('Escape');
    }
    assert.deepEqual(seen.complaints, []);
    await seen.close();
  });
}

test('the overview needs no scrolling', async () => {
  await page.setViewportSize({ width: 1280, height: 800 });
  for (const part of [page.getByText('No Kubernetes cluster'), page.getByText('% used'), ...REGIONS.map(name => row('Regions', name))]) {
    const { y, height } = await part.boundingBox();
    assert.ok(y + height <= 800, `${part} ends at ${y + height}`);
  }
});

test('a wrong password says what to do, and the right one lasts until the logout', async () => {
  await button('Log out').click();
  await page.getByLabel('Username').fill('admin');
  await page.getByLabel('Password').fill('wrong');
  await button('Log in').click();
  await page.getByRole('alert').getByText('try again').waitFor();
  await page.getByLabel('Password').fill(cluster.password);
  await button('Log in').click();
  await page.getByRole('heading', { name: 'Cluster healthy' }).waitFor();
  await page.reload();
  await page.getByRole('heading', { name: 'Cluster healthy' }).waitFor();
  await button('Log out').click();
  await page.reload();
  await page.getByLabel('Username').waitFor();
});

test('people sign in with the account of their company, and make an access key', async t => {
  const provider = await new Provider().start({ sub: '7', preferred_username: 'eva', groups: ['IT'] });
  t.after(() => provider.stop());
  await cluster.api('PUT', '/groups/it', { grants: [{ grant: 'shop/*:pull' }] });
  await cluster.api('PUT', '/providers/corp', { issuer: provider.url, client_id: 'registry', title: 'Acme', groups: { IT: ['it'] } });
  const eva = await visitor(browser, cluster.url());
  const link = eva.page.getByRole('link', { name: 'Sign in with Acme' });
  await link.waitFor();
  await accessible(eva.page);
  await link.click();
  await eva.page.getByRole('button', { name: 'Continue' }).click();
  await eva.page.getByRole('navigation', { name: 'Main' }).waitFor();
  await eva.page.getByText('eva', { exact: true }).first().waitFor();
  // The other site was the provider, and no page of ours asked it anything.
  assert.deepEqual(eva.complaints.filter(told => !told.startsWith(`it asked ${provider.url}`)), []);
  await eva.page.goto(`${cluster.url()}/#/access`);
  await eva.page.getByRole('button', { name: 'New access key' }).click();
  const dialog = eva.page.getByRole('dialog');
  await dialog.getByLabel('Name').fill('eva-laptop');
  await remember(eva.page);
  await dialog.locator('button.main').click();
  const secret = await dialog.getByRole('status').locator('code').first().textContent();
  const pull = await fetch(`${cluster.url()}/v2/shop/web/tags/list`, { headers: { authorization: `Basic ${btoa(`eva-laptop:${secret}`)}` } });
  assert.equal(pull.status, 200);
  await eva.page.goto(`${cluster.url()}/console/sign-in/corp/callback?code=x&state=y`);
  await eva.page.context().clearCookies();
  await eva.page.reload();
  await eva.page.getByRole('alert').getByText('not started in this browser').waitFor();
  await eva.close();
  await go('access');
  await row('Identity providers', 'Acme').getByText('30 days').waitFor();
  await act('Remove', { 'Type corp': 'corp' }, row('Identity providers', 'Acme'));
});

test('a receiver is told of images, and its answer is shown', async () => {
  await go('webhooks');
  await act('Add webhook …', { Name: 'ci', 'Endpoint URL': `${cluster.url()}/v2/no-receiver` });
  const told = row('Webhooks', 'ci');
  await told.getByText('none yet', { exact: true }).waitFor();
  await cluster.manifest('shop/hooked', 'v1', { mediaType: 'application/vnd.oci.image.index.v1+json', manifests: [] });
  await told.getByText('up to 1 event pending').waitFor();
  const wraps = await told.locator('.response').evaluate(response => {
    response.textContent = 'x'.repeat(500);
    const table = response.closest('.scroll');
    return response.scrollWidth <= response.closest('td').clientWidth && table.scrollWidth <= table.clientWidth;
  });
  assert.ok(wraps, 'a long response overflows its cell or widens the table');
  const tested = await act('Test', {}, told);
  await tested.getByText('Delivery failed').waitFor();
  await button('Close', tested).click();
  await button('Close', await act('Replay', { 'From event': '1' }, told)).click();
  await act('Remove', {}, told);
  await page.getByText('No webhooks yet.').waitFor();

  await act('Add webhook …', { Name: 'flux', 'Endpoint URL': `${cluster.url()}/v2/no-receiver`, 'Authorization header': 'token' });
  assert.equal((await cluster.api('GET', '/webhooks/flux')).has_authorization, true);
  await cluster.api('DELETE', '/webhooks/flux');
});

test('another registry is added, tried and removed', async () => {
  // The cluster reserves this port, but no node listens on it.
  const unused = cluster.url(REGIONS.length);
  await go('upstreams');
  await button('Close', await act('Add upstream …', { Registry: unused, 'Local prefix': 'near' })).click();
  const near = row('Upstreams', 'near');
  await near.getByText(new URL(unused).host).first().waitFor();
  const told = await act('Test', {}, near);
  await told.getByText('is unavailable').waitFor();
  await button('Close', told).click();
  await button('Close', await act('Remove …', {}, near)).click();
  await near.waitFor({ state: 'detached' });
});

test('what an import could not copy is named', async () => {
  const differences = [{ image: 'team/<b>app</b>:v1', why: 'it is damaged' }];
  const report = { is_running: false, seconds: 9, every_seconds: 300, images: 7, same: 1, copied: 5, bytes: 2048, different: 1, differences };
  await cluster.api('POST', '/transfers', { name: 'import old.example.com', report });
  await go('upstreams');
  const told = row('Transfers', 'import old.example.com');
  await told.getByText('repeats every 5 min').waitFor();
  await told.getByText('team/<b>app</b>:v1').waitFor();
  await remember();
  await accessible(page);
  // A repeating transfer would become overdue, and later tests expect a healthy cluster.
  await cluster.api('POST', '/transfers', { name: 'import old.example.com', report: { ...report, every_seconds: null } });
});

test('a navigation immediately after the first render is not lost', async () => {
  await page.addInitScript(() => new MutationObserver((_, observer) => {
    if (!document.querySelector('nav')) return;
    observer.disconnect();
    location.hash = '#/drills';
  }).observe(document, { childList: true, subtree: true }));
  await page.reload();
  await page.locator('main[data-page="drills"]').waitFor({ timeout: 10_000 });
});

test('no script runs but those of the console', async () => {
  await page.evaluate(() => {
    const script = document.createElement('script');
    script.textContent = 'window.ran = true';
    document.body.append(script);
  });
  await until('the complaint', () => complaints.length);
  assert.match(complaints.pop(), /Content Security Policy/);
  assert.equal(await page.evaluate(() => window.ran), undefined);
});

test('the keyboard is enough', async () => {
  await go('regions');
  await page.reload();
  await row('Regions', 'eu-west').waitFor();
  await page.keyboard.press('Tab');
  assert.equal(await page.evaluate(() => document.activeElement.textContent), 'Skip to content');
  await page.keyboard.press('Enter');
  // The banner has a link to the images at risk if the cluster tolerates no failure. The map's regions follow it.
  const bannerLinks = await page.getByRole('region', { name: 'Health' }).getByRole('link').count();
  for (let stop = 0; stop <= bannerLinks; stop++) await page.keyboard.press('Tab');
  await page.keyboard.press('Enter');
  await page.getByRole('heading', { name: /^(eu|us|ap)-/ }).waitFor();
  await button('Drain …').focus();
  await page.keyboard.press('Enter');
  await page.getByRole('dialog').waitFor();
  await page.keyboard.press('Escape');
  await dialogClosed(page);
  assert.equal(await page.evaluate(() => document.activeElement.textContent), 'Drain …');
});

test('an image says what it is, where it is, and how to pull it', async () => {
  await go('images');
  await page.getByRole('searchbox').fill('web');
  await row('Repositories', 'shop/web The shop that customers see').getByRole('link').click();
  await page.getByRole('region', { name: 'Tags of shop/web' }).getByRole('link', { name: 'v1.4.0', exact: true }).click();
  await page.getByText('Stored in all regions.').waitFor();
  await page.getByRole('link', { name: 'signature' }).waitFor();
  await page.context().grantPermissions(['clipboard-read', 'clipboard-write']);
  await page.getByText('Podman').click();
  await button('Copy command').first().click();
  const copied = await page.evaluate(() => navigator.clipboard.readText());
  assert.equal(copied, `podman pull 127.0.0.1:${cluster.port}/shop/web:v1.4.0`);
  await page.getByRole('link', { name: 'linux/arm64' }).click();
  await row('Layers', '2').getByText('COPY app /app').waitFor();
  await page.getByText('History: 3 steps').click();
  await page.getByText('ENV PORT=8080').waitFor();
});

test('copied commands use the shared name', async () => {
  await page.route('**/api/v1/session', async route =>
    route.fulfill({ json: { ...await (await route.fetch()).json(), external_url: 'https://registry.example.com' } }));
  await page.reload();
  for (const path of ['images/shop/web', 'image/shop/web:v1.4.0']) {
    await go(path);
    await page.locator(`main[data-page="${path}"]`).getByText('docker pull registry.example.com/shop/web:v1.4.0').waitFor();
  }
  const config = await cluster.blob('tools/chart', Buffer.from('{}'), 'application/vnd.cncf.helm.config.v1+json');
  await cluster.manifest('tools/chart', '1.0.0', { mediaType: 'application/vnd.oci.image.manifest.v1+json', config, layers: [] });
  await go('image/tools/chart:1.0.0');
  await page.getByText('helm pull oci://registry.example.com/tools/chart --version 1.0.0', { exact: true }).waitFor();
  await go('access');
  const dialog = await act('New robot account …', { Name: 'shared', Permissions: 'tools/*:pull' });
  await dialog.getByText('docker login registry.example.com --username shared').waitFor();
  await cluster.api('DELETE', '/accounts/shared');
  await page.route(/\/api\/v1\/repositories(\?|$)/, route => route.fulfill({ json: { repositories: [] } }));
  await go('images');
  await page.getByText('docker push registry.example.com/team/app:v1').waitFor();
});

test('an image page tolerates config fields of the wrong type', async () => {
  const json = { os: 7, history: 'x', config: { Env: 'A=b', Entrypoint: 1, Cmd: [null, {}], Labels: ['a'], User: {} } };
  const config = await cluster.blob('tools/ci', Buffer.from(JSON.stringify(json)), 'application/vnd.oci.image.config.v1+json');
  await cluster.manifest('tools/ci', 'odd', { mediaType: 'application/vnd.oci.image.manifest.v1+json', config, layers: [] });
  await go('image/tools/ci:odd');
  await page.getByText('A=b').waitFor();
});

test('a tag goes back to what it was, and what was deleted comes back', async () => {
  await cluster.image('keep/app', { tag: 'main', architecture: 'amd64' });
  await cluster.image('keep/app', { tag: 'main', architecture: 'arm64' });
  await go('image/keep/app:main');
  const history = page.getByRole('region', { name: 'History of keep/app:main' });
  const before = history.getByRole('row').filter({ has: button('Roll back …') });
  await button('Compare', before).click();
  await row('Configuration changes', 'architecture').getByText('amd64').waitFor();
  await act('Roll back …', {}, before);
  await history.getByText('rolled back by admin').waitFor();
  await cluster.api('PUT', '/policies/keep', { quota: '1GB' });
  await cluster.ask('DELETE', '/v2/keep/app/manifests/main');
  await go('usage');
  await row('Usage', 'keep').getByText('% of').waitFor();
  const { manifests } = await cluster.api('GET', '/untagged/keep/app');
  await cluster.ask('DELETE', `/v2/keep/app/manifests/${manifests[0].digest}`);
  await page.reload();
  const deleted = page.getByRole('region', { name: 'Recycle bin' }).getByRole('row').filter({ has: button('Restore …') });
  await act('Restore …', {}, deleted);
  await page.getByText('The recycle bin is empty.').waitFor();
});

overviewTests({ current: () => ({ page, cluster }), row, remember });
imageTests({ current: () => ({ page, cluster }), go, row, button, act });
adminTests({ current: () => ({ page, cluster }), go, row, button, act, remember });
formTests({ current: () => ({ page, cluster }), go, row, button, act });
arbiterTests({ current: () => ({ browser }) });

test('what dies with a region is found, and brought to another', async () => {
  await go('policies');
  for (const Key of ['ack', 'copies']) {
    const dialog = await act('Set policy …', { 'Repository prefix': 'solo', Key, Value: '1' });
    await dialog.getByText('can be lost if one region is lost').waitFor();
    await button('Close', dialog).click();
    await page.locator('dialog').waitFor({ state: 'detached' });
  }
  await row('Policies', 'solo').getByText('copies=1').waitFor();
  await cluster.image('solo/app', { tag: 'v1' });
  await cluster.api('PUT', '/in-use/prod', { images: ['solo/app:v1'] });
  await cluster.api('PUT', '/in-use/prod/paths', { probes: [{ address: 'https://a', region: 'eu-west', shared: false, error: '<b>refused' }] });
  await go('risk');
  await row('Failover paths', 'prod').getByText('failed').waitFor();
  await page.getByText('prod cannot pull from https://a: <b>refused').waitFor();
  await page.getByText('Kubernetes cluster prod cannot reach any region now.').waitFor();
  const image = row('Images in use at risk', 'solo/app:v1').getByRole('link');
  const loses = page.getByRole('radio', { name: /[1-9]\d* tags? at risk/ });
  // Which region took it is nobody's choice.
  await until('the region that has it', async () => {
    for (const radio of await loses.all()) {
      await radio.check();
      if (await image.isVisible()) return true;
    }
  });
  await accessible(page);
  await image.click();
  await page.getByText('In use in prod').waitFor();
  await openMenu(page);
  await button('Delete tag …').click();
  await page.getByRole('dialog').getByText('This is in use in prod').waitFor();
  await page.keyboard.press('Escape');
  await dialogClosed(page);
  const lacks = page.getByRole('region', { name: /Replication status of/ }).getByRole('row').filter({ has: button('Replicate …') });
  const region = await lacks.first().getByRole('rowheader').textContent();
  await button('Close', await act('Replicate …', {}, lacks.first())).click();
  await row('Replication status of solo/app:v1', region).getByText('complete').waitFor();
  await until('no region with it alone', async () => {
    const told = await cluster.api('GET', '/risk');
    return !told.regions.some(region => region.unpullable_tags.includes('solo/app:v1'));
  });
});

test('a token is made, works, and is revoked; who may push where is answered', async () => {
  await go('access');
  const dialog = await act('New robot account …', { Name: 'shop-ci', Permissions: 'shop/*:push,pull', 'Expiration in days': '30' });
  const secret = await dialog.getByRole('status').locator('code').first().textContent();
  const asked = () => fetch(`${cluster.url()}/v2/shop/web/tags/list`, { headers: { authorization: `Basic ${btoa(`shop-ci:${secret}`)}` } });
  assert.equal((await asked()).status, 200);
  await button('Close').click();
  await page.getByLabel('Repository', { exact: true }).fill('shop/web');
  await row('Accounts with push access to shop/web', 'shop-ci').getByText('shop/*:').waitFor();
  await act('Remove …', { 'Type shop-ci': 'shop-ci' }, row('Accounts', 'shop-ci'));
  await row('Accounts', 'shop-ci').waitFor({ state: 'detached' });
  assert.equal((await asked()).status, 401);
});

test('whoever may do less sees less', async () => {
  await go('access');
  await act('New user …', { Name: 'mia', Permissions: 'shop/*:pull', Password: 'mia has a password' });
  await row('Accounts', 'mia').waitFor();
  await button('Log out').click();
  await login(page, 'mia', 'mia has a password');
  await page.getByRole('link', { name: 'Images' }).click();
  await row('Repositories', 'shop/payments').waitFor();
  assert.equal(await page.getByText('data/reports').count(), 0);
  await page.getByRole('link', { name: 'Administration' }).click();
  await page.getByRole('link', { name: 'Access', exact: true }).waitFor();
  assert.equal(await page.getByRole('link', { name: 'Audit' }).count(), 0);
  for (const path of PAGES) {
    await go(path);
    await accessible(page);
  }
});

test('a drill is seen while it runs, and its report is kept', async () => {
  await go('drills');
  await button('Run preflight checks').click();
  await page.getByText('All checks passed.').waitFor();
  const servers = REGIONS.map((_, region) => cluster.url(region)).join();
  const drill = ['drill', 'run', 'region-drain', '--region', 'us-east', '--for', '5s', '--server', servers, '--user', `admin:${cluster.password}`];
  const running = promisify(execFile)(PROGRAM, drill);
  await page.getByRole('heading', { name: 'Drill in progress: region-drain of us-east' }).waitFor();
  await running;
  await page.getByText(/passed( \(.* not tested\))?: region-drain of us-east/).click();
  await page.getByRole('region', { name: 'Client impact' }).waitFor();
});

test('a region is put out of service, and back, and roles change', async () => {
  await go('regions/us-east');
  await act('Maintenance …', { 'Maximum duration': '1' });
  // The dialog stays open with a warning if an earlier test has left a sole replica in the region.
  await page.keyboard.press('Escape');
  await go('drills');
  await page.getByRole('heading', { name: 'us-east is in maintenance' }).waitFor();
  await act('End now');
  await page.getByRole('heading', { name: 'us-east is in maintenance' }).waitFor({ state: 'detached' });
  await go('regions/eu-west');
  await act('Prefer as leader …');
  await act('Clear preferred leader');
  await button('Prefer as leader …').waitFor();
  await go('regions/us-east');
  for (const role of ['learner', 'voter']) {
    await act(`Change to ${role} …`);
    await button('Close').click();
    await page.locator('dd').getByText(role, { exact: true }).waitFor();
  }
  await cluster.healthy(REGIONS.length);
});

test('a secret is made anew, and a policy is taken back', async () => {
  await go('access');
  await act('Rotate secret …', {}, row('Accounts', 'deploy'));
  await button('Close').click();
  await go('policies');
  for (const Key of ['copies', 'ack']) {
    // The dialog stays open if the values that earlier tests have left cause a warning.
    await act('Unset …', { Key }, row('Policies', 'data'));
    await page.keyboard.press('Escape');
    await page.locator('dialog').waitFor({ state: 'detached' });
  }
  await row('Policies', 'data').waitFor({ state: 'detached' });
});

test('what garbage would go is said, and files are read again', async () => {
  await go('storage');
  await button('Dry run').click();
  await row('Dry run results', 'eu-west').waitFor();
  await (await act('Run GC now …')).getByText(/eu-west: deleted \d+ blobs?/).waitFor();
  await button('Close').click();
  await act('Pause …');
  await page.getByText(/Paused: .* by admin/).waitFor();
  await act('Resume …');
  await page.getByText(/Paused: .* by admin/).waitFor({ state: 'detached' });
  await (await act('Run check now …', { Region: 'us-east' })).getByText('The integrity check has finished.').waitFor();
  await button('Close').click();
  await row('Integrity checks', 'us-east').locator('time').waitFor();
});

test('a region dies, and comes back, while the page is open', async () => {
  await go('regions');
  await cluster.lose('ap-south');
  await row('Regions', 'ap-south').getByText('unreachable').waitFor();
  await page.locator('.map a.level-critical', { hasText: 'ap-south' }).getByText('unreachable').waitFor();
  assert.equal(await page.locator('.picture .edge.cut').count(), 1);
  await page.locator('.events').getByText('ap-south is unreachable').waitFor();
  // The policies of earlier tests decide which requests need the lost region, so the CLI gives the expected result.
  await until('the same availability as in the CLI', async () => {
    const [, pushes, pulls] = (await cliStatus()).match(/pushes (\w+) {2}pulls (\w+)/);
    return page.getByText(`${{ yes: 'Pushes work', degraded: 'Some pushes can fail' }[pushes]}. ${{ yes: 'Pulls work', degraded: 'Some pulls fail' }[pulls]}.`).isVisible();
  });
  await accessible(page);
  for (const [region, label, text] of [
    ['ap-south', 'Remove …', 'ap-south is unreachable, so its removal waits'],
    ['ap-south', 'Prefer as leader …', 'it can lead only after it returns'],
    ['us-east', 'Change to learner …', 'Unreachable now: ap-south.'],
  ]) {
    await go(`regions/${region}`);
    await button(label, page.locator(`main[data-page="regions/${region}"]`)).click();
    await page.getByRole('dialog').getByText(text).waitFor();
    await button('Cancel').click();
    await dialogClosed(page);
  }
  await go('regions');
  cluster.serve('ap-south');
  await page.getByRole('heading', { name: 'Cluster healthy' }).waitFor({ timeout: 60_000 });
  await page.locator('.events').getByText('ap-south is up').waitFor();
});

test('without a quorum, the pages agree with the CLI and show no region as up to date', async t => {
  const lost = REGIONS.slice(1);
  for (const region of lost) await cluster.lose(region);
  t.after(() => {
    for (const region of lost) cluster.serve(region);
    return cluster.healthy(REGIONS.length);
  });
  await row('Regions', 'eu-west').getByText('may be stale').waitFor();
  await page.locator('.map a.level-critical', { hasText: 'eu-west' }).getByText('may be stale').waitFor();
  await page.locator('.verdict.level-critical .headline').getByText('Critical').waitFor();
  await page.getByRole('listitem').filter({ hasText: 'pushes are blocked' }).getByText('Critical').waitFor();
  await page.getByText(/^Pushes fail in .*\. Pulls work\.$/).waitFor();
  assert.match(await cliStatus(), /^NOT HEALTHY {2}pushes no {2}pulls yes/);
  for (const region of lost) await row('Regions', region).getByText('unreachable').waitFor();
  assert.equal(await page.locator('.map, .region-state').getByText(/up to date|\bcomplete\b/).count(), 0);
  assert.equal(await row('Regions', 'us-east').locator('[data-label="Lag (entries)"]').textContent(), '–');
  await accessible(page);
  await go('image/shop/payments:v2.0.1');
  await page.locator('.problem', { hasText: 'This page may be out of date.' }).getByText('Critical').waitFor();
  await row('Replication status of shop/payments:v2.0.1', 'us-east').getByText('unreachable').waitFor();
  await accessible(page);
  await go('risk');
  await page.getByText('Any replicas in ap-south and us-east are unreachable.').waitFor();
  await page.getByRole('heading', { name: 'Tags at risk in eu-west' }).waitFor();
  assert.equal(await page.getByText('copies=2').count(), 0, 'the suggested policy would lower the number of replicas');
});

test('the overview names its region, and the regions that still accept pushes', async () => {
  const healthy = await cluster.api('GET', '/status');
  const works = { pushes: 'yes', causes: [] };
  let status;
  await page.route('**/api/v1/status', route => route.fulfill({ json: status }));
  for (const [cause, verdict, isStale] of [
    ['full_disk', 'Pushes fail in eu-west, but work in us-east. Pulls work.', false],
    ['stale', 'Pushes fail in eu-west. Pulls work.', true],
  ]) {
    status = { ...healthy, region: 'eu-west', healthy: false, writable: false, pushes: 'no',
      regions: healthy.regions.map(region => region.name === 'ap-south' ? { ...region, out_of_service: 'maintenance' } : region),
      serving: { 'eu-west': { pushes: 'no', causes: [cause] }, 'us-east': works, 'ap-south': works } };
    await page.getByText(verdict).waitFor();
    assert.equal(await row('Regions', 'eu-west').getByText('may be stale').isVisible(), isStale, cause);
  }
  await row('Regions', 'ap-south').getByText('up, maintenance').waitFor();
  await page.getByRole('banner').getByText('Served by eu-west').waitFor();
});

test('the status becomes unknown when its requests hang', async () => {
  await page.getByRole('heading', { name: 'Cluster healthy' }).waitFor();
  await page.route('**/api/v1/status', () => {});
  await page.getByRole('heading', { name: 'Cluster status unknown' }).waitFor();
  for (const region of REGIONS) await row('Regions', region).getByText('unknown').waitFor();
  assert.equal(await page.locator('.map a.level-unknown').count(), REGIONS.length);
  await accessible(page);
});

test('the map and the table show a relayed link, a stalled disk and traffic', async () => {
  await page.route('**/api/v1/status', async route => {
    const status = await (await route.fetch()).json();
    status.broken_links = [{ from: 'us-east', to: 'ap-south', relays: ['eu-west'] }];
    status.regions.find(region => region.name === 'ap-south').nodes[0].stalled_volumes = [{ kind: 'blobs', directory: '/data/blobs' }];
    status.serving['ap-south'] = { pulls: 'yes', pushes: 'no', causes: ['stalled_disk'] };
    status.traffic = [{ from: 'us-east', to: 'eu-west', bytes: 1 << 20, incomplete: true, saved_bytes: 9 << 20 }];
    await route.fulfill({ json: status });
  });
  await go('regions');
  await page.locator('.map a.level-critical').getByText('pushes fail: volume failing').waitFor();
  await page.locator('.map').getByText('us-east to ap-south: relayed via eu-west').waitFor();
  assert.equal(await page.locator('.picture .edge.relayed').count(), 1);
  await row('Regions', 'ap-south').getByText('volume failing').waitFor();
  await row('Regions', 'us-east').getByText(/^ap-south .* via eu-west$/).waitFor();
  assert.equal(await row('Regions', 'ap-south').getByText('via').count(), 0, 'the other direction is direct');
  const traffic = row('Traffic between regions', 'us-east to eu-west').getByRole('cell');
  assert.deepEqual(await traffic.allTextContents(), ['at least 1.0 MiB', '9.0 MiB']);
  await accessible(page);
  await page.unrouteAll({ behavior: 'ignoreErrors' });
});

test('the region that serves the page dies, and the page says what to do', async () => {
  const there = await visitor(browser, cluster.url(REGIONS.indexOf('ap-south')));
  await login(there.page, 'admin', cluster.password);
  await there.page.getByRole('heading', { name: 'Cluster healthy' }).waitFor();
  await cluster.lose('ap-south');
  await there.page.locator('.outage').getByRole('alert').getByText('open the console in another region').waitFor();
  await accessible(there.page);
  cluster.serve('ap-south');
  await there.page.getByRole('alert').first().waitFor({ state: 'detached', timeout: 60_000 });
  await there.page.getByRole('heading', { name: 'Cluster healthy' }).waitFor();
  assert.deepEqual(there.complaints, []);
  await there.close();
});

test('a fourth region joins by what the page says, moves on the map, and leaves', async () => {
  await go('regions');
  const dialog = await act('Add region …', { Name: 'edge' });
  const shown = await dialog.getByRole('status').locator('code').first().textContent();
  // As the newcomer fills it in, on a machine where the usual ports are taken.
  const port = cluster.port + REGIONS.length;
  const command = shown.replace('DIR', `${cluster.dir}/edge`).replace('HOST', '127.0.0.1').replaceAll(':5010', `:${port + 10}`);
  assert.doesNotMatch(command, /--registry-listen/, 'a cluster without TLS must not serve other machines by default');
  cluster.run('edge', [...command.split(' ').slice(1), '--registry-listen', `127.0.0.1:${port}`, '--ops-listen', `127.0.0.1:${port + 20}`]);
  await button('Close').click();
  await row('Regions', 'edge').getByText('up to date').waitFor({ timeout: 60_000 });
  await page.getByText('roadstead region place edge LOCATION').waitFor();
  await page.locator('.diagram').getByRole('link', { name: /^edge/ }).click();
  await act('Set location …', { City: 'tokyo' });
  await act('Drain …');
  await button('Close').click();
  await page.getByRole('heading', { name: 'Drain complete' }).waitFor();
  await act('Resume');
  await page.getByRole('heading', { name: /^Drain / }).waitFor({ state: 'detached' });
  await go('regions');
  await page.locator('.world a').getByText('edge').waitFor();
  await go('regions/edge');
  await act('Drain …');
  await button('Close').click();
  await until('the drain', async () => (await cluster.api('GET', '/regions/edge/removal')).waits_for.length === 0);
  await act('Remove …', { 'Type edge': 'edge' });
  await page.getByRole('link', { name: 'View all regions' }).click();
  await page.getByRole('heading', { name: 'Cluster healthy' }).waitFor();
  await row('Regions', 'edge').waitFor({ state: 'detached' });
  await cluster.nodes.edge.ended;
  await go('audit');
  await page.getByText('region-remove').waitFor();
});

test('a drain that stops pushes shows its warning before and after it starts', async () => {
  await go('regions/ap-south');
  const previewed = page.waitForResponse('**/regions/ap-south/drain');
  await button('Drain …').click();
  await previewed;
  // The drain would stop pushes only since a colleague's drain, which its first preview did not include.
  await cluster.api('POST', '/regions/us-east/drain', {});
  const dialog = page.getByRole('dialog'), warning = /pushes to \*.* would stop/;
  await dialog.locator('button.main').click();
  await dialog.getByRole('alert').getByText('the effect changed after the preview').waitFor();
  await dialog.locator('.preview').getByText(warning).waitFor();
  assert.equal((await cluster.api('GET', '/regions/ap-south')).drain, null);
  await dialog.locator('button.main').click();
  await dialog.locator('.outcome').getByText(warning).waitFor();
  await button('Close').click();
  await act('Resume');
  await button('Drain …').waitFor();
  await cluster.api('POST', '/regions/us-east/resume');
});

test('each command line that was shown is one', () => {
  assert.ok(commands.size > 20, [...commands].join('\n'));
  const refused = [...commands].filter(command => {
    const words = command.split(' ').slice(1).map(word => word.replace(/^'(.*)'$/, '$1'));
    return spawnSync(PROGRAM, [...words, '--help']).status !== 0;
  });
  assert.deepEqual(refused, []);
});
