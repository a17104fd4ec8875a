// The list of repositories, and the search box that finds whatever a user would paste.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { PROGRAM } from '../cluster.mjs';
import { byName, suite } from './suite.mjs';

const MANIFEST = 'application/vnd.oci.image.manifest.v1+json';
/** More than two pages of repositories, and more than one of images. */
const BULK = Array.from({ length: 101 }, (_, index) => `bulk/r${String(index).padStart(3, '0')}`);
let web, platform, layer, config, deleted;

const context = suite(async cluster => {
  await cluster.begin();
  platform = await cluster.image('shop/web');
  const manifests = [{ ...platform, platform: { os: 'linux', architecture: 'amd64' } }];
  web = await cluster.manifest('shop/web', 'v1', { mediaType: 'application/vnd.oci.image.index.v1+json', manifests });
  ({ layers: [layer], config } = await (await cluster.ask('GET', `/v2/shop/web/manifests/${platform.digest}`)).json());
  const mount = (repository, blob) => cluster.ask('POST', `/v2/${repository}/blobs/uploads/?mount=${blob.digest}&from=shop/web`);
  for (const blob of [layer, config]) await mount('old/app', blob);
  deleted = await cluster.manifest('old/app', 'v7', { mediaType: MANIFEST, config, layers: [layer] });
  await cluster.api('POST', '/deletions', { name: `old/app@${deleted.digest}` });
  await Promise.all(BULK.map(async repository => {
    const empty = await cluster.blob(repository, Buffer.from('{}'), 'application/vnd.oci.image.config.v1+json');
    await cluster.manifest(repository, 'one', { mediaType: MANIFEST, config: empty, layers: [] });
  }));
  for (const name of ['quay.io/team/tool', 'team/tool']) await cluster.image(name, { tag: '1.0.0_b1' });
  await cluster.image('zoo/untagged');
});
const { cluster, button, go } = context;

const table = of => context.page.getByRole('region', { name: of, exact: true });
const search = text => go(`images?${new URLSearchParams({ search: text })}`);

/** Returns the repositories of a table, once it starts with `first`. */
async function names(of, first) {
  const cells = table(of).getByRole('rowheader').getByRole('link');
  await cells.first().getByText(first, { exact: true }).waitFor();
  return cells.allTextContents();
}

/** Pastes `text` into an empty search box, and returns the repository and the shortened digest of each image that it finds. */
async function find(text) {
  await go('images');
  await context.page.getByText('roadstead repo list').waitFor();
  await context.page.getByRole('searchbox').fill(text);
  await table('Matching images').waitFor();
  return table('Matching images').locator('tbody tr').evaluateAll(rows => rows.map(row => `${row.cells[0].textContent}@${row.querySelector('code').textContent}`));
}

const named = (repository, { digest }) => `${repository}@${digest.slice(0, 19)}`;

/** Runs the page's equivalent command, and returns its images as `find` does. */
async function findWithCli() {
  const command = await context.page.locator('main .command code').textContent();
  const script = `roadstead() { "$PROGRAM" "$@" -o json --server "$SERVER" -u "$LOGIN"; }; ${command}`;
  const output = execFileSync('sh', ['-c', script], { env: { PROGRAM, SERVER: cluster.url(), LOGIN: `admin:${cluster.password}` } });
  return JSON.parse(output).images.map(image => named(image.repository, image));
}

test('a layer or an image ID is found in every form, as by the CLI', async () => {
  const hex = layer.digest.slice(7), expected = [named('old/app', deleted), named('shop/web', platform)];
  for (const text of [hex, hex.slice(0, 12), layer.digest.slice(0, 19), config.digest.slice(7, 19), layer.digest]) {
    assert.deepEqual(await find(text), expected, text);
    assert.deepEqual(await findWithCli(), expected, text);
  }
  assert.equal(await table('Matching images').getByText('contains this layer or config').count(), 2);
  await context.look('layer');
});

test('an image is found by its reference, its pull command and its digest', async () => {
  const { page } = context, { host } = new URL(byName(cluster.url())), expected = [named('shop/web', web)];
  await go('images/shop/web');
  const command = await page.locator('.command code').getByText(/^docker pull/).textContent();
  for (const text of [command, `${host}/shop/web:v1`, 'docker pull --platform linux/amd64 shop/web:v1', `docker-pullable://${host}/shop/web@${web.digest}`,
    `kubectl create deployment app --image=${host}/shop/web:v1`, web.digest.slice(7), web.digest.slice(0, 19), 'other.example/shop/web:v1']) {
    assert.deepEqual(await find(text), expected, text);
    assert.equal(await page.getByText('contains this layer').count(), 0, text);
  }
  await page.getByText('The search ignores the host name other.example.').waitFor();
  await page.getByText('Not listed: 1 platform or attachment').waitFor();
  assert.deepEqual((await findWithCli()).sort(), [...expected, named('shop/web', platform)].sort());
  await context.look('reference');

  const repositories = async text => (await find(text)).map(image => image.split('@')[0]);
  assert.deepEqual(await repositories('quay.io/team/tool:1.0'), ['quay.io/team/tool']);
  assert.deepEqual(await repositories(`helm install my-release oci://${host}/team/tool --version 1.0.0+b1 --plain-http`), ['quay.io/team/tool', 'team/tool']);
  assert.deepEqual(await repositories('untagged'), ['zoo/untagged']);
});

test('a repository without images is found, and leads to its recycle bin', async () => {
  for (const text of ['old/app:v7', deleted.digest, 'old/app']) assert.deepEqual(await find(text), [named('old/app', deleted)], text);
  await context.look('deleted');
  await table('Matching images').getByRole('link', { name: 'in the recycle bin' }).click();
  await table('Recycle bin').getByText('v7').first().waitFor();
});

test('only a complete search says that nothing matches', async () => {
  const { page } = context, noMatch = page.getByText('No images that you can access match');
  await search('shop/web:v9');
  await noMatch.waitFor();
  await context.look('no-match');
  await page.getByRole('link', { name: 'Search for shop/web' }).click();
  await names('Repositories', 'shop/web');

  const says = async (text, message) => {
    await search(text);
    await page.getByText(message).waitFor();
    assert.equal(await noMatch.count(), 0, text);
  };
  await says('web*', 'wildcards are not supported');
  await says('CVE-2021', 'enter its complete ID');
  await says(layer.digest.slice(0, 15), 'at least 12 digits');
  await says('cve-2021-44228', 'The result is incomplete: 0 affected, 100 unknown on this page');

  // A real page ends early only after 200,000 manifests or 100,000 repositories.
  let changes = { last: `shop/web@${web.digest}` };
  await page.route(/\/api\/v1\/(search|repositories)\?/, async route => {
    const { pathname, search: query, searchParams } = new URL(route.request().url());
    const found = await (await cluster.ask('GET', pathname + query)).json();
    await route.fulfill({ json: searchParams.has('last') ? found : { ...found, ...changes } });
  });
  await says('absent', 'The search is not finished');
  await page.getByText('Not all repositories have been searched yet').waitFor();
  await context.look('unfinished');
  await button('Next page', page.getByRole('group', { name: 'Pages of images' })).click();
  await page.getByText('Any matches are on the previous pages').waitFor();
  changes = { staleness_ms: 30_000 };
  await says('missing', 'no contact with the leader for 30 s');
});

test('two quick clicks on the next page list each repository once', async () => {
  await go('images');
  const seen = await names('Repositories', BULK[0]);
  await button('Next page').evaluate(next => [next.click(), next.click()]);
  seen.push(...await names('Repositories', BULK[50]));
  await button('Next page').click();
  seen.push(...await names('Repositories', BULK[100]));
  assert.deepEqual(seen, [...BULK, 'quay.io/team/tool', 'shop/web', 'team/tool', 'zoo/untagged']);
  assert.ok(await button('Next page').isDisabled());
  await context.look('list');
});

test('the search, the order and both pages survive Back and a reload', async () => {
  const { page } = context, next = of => button('Next page', page.getByRole('group', { name: `Pages of ${of}` })).click();
  await go('images');
  await page.getByLabel('Sort repositories by').selectOption('newest');
  assert.deepEqual((await names('Repositories', 'zoo/untagged')).slice(1, 3), ['team/tool', 'quay.io/team/tool']);
  await page.getByLabel('Sort repositories by').selectOption('oldest');
  await names('Repositories', 'shop/web');

  const order = (await cluster.api('GET', '/repositories?search=bulk&sort=oldest')).repositories.map(row => row.name);
  await page.getByRole('searchbox').fill('bulk');
  await names('Repositories', order[0]);
  await next('repositories');
  await next('images');
  const isRestored = async () => {
    assert.deepEqual(await names('Repositories', order[50]), order.slice(50, 100));
    assert.deepEqual(await names('Matching images', BULK[100]), [BULK[100]]);
    assert.deepEqual([await page.getByRole('searchbox').inputValue(), await page.getByLabel('Sort repositories by').inputValue()], ['bulk', 'oldest']);
  };
  await isRestored();
  await table('Repositories').getByRole('link').first().click();
  await page.getByRole('heading', { name: order[50] }).waitFor();
  await page.goBack();
  await isRestored();
  await page.reload();
  await isRestored();

  await page.getByRole('searchbox').fill(BULK[0]);
  for (const of of ['Repositories', 'Matching images']) assert.deepEqual(await names(of, BULK[0]), [BULK[0]]);
});
