// The image page and the list of blocks, with a mock scanner and a mock upstream on loopback.

import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { json } from 'node:stream/consumers';
import { test } from 'node:test';
import { login } from '../browser.mjs';
import { REGIONS, until } from '../cluster.mjs';
import { NARROW, suite } from './suite.mjs';

const MANIFEST = 'application/vnd.oci.image.manifest.v1+json', INDEX = 'application/vnd.oci.image.index.v1+json';
const CONFIG = 'application/vnd.oci.image.config.v1+json';
const PASSWORD = 'a password of hers';
const YEAR = new Date().getUTCFullYear() + 1;

const context = suite();
const { cluster, button, fill, go, look, openAction, row, testAction } = context;

const digestOf = bytes => `sha256:${createHash('sha256').update(bytes).digest('hex')}`;
const push = (repository, tag = 'v1') => cluster.image(repository, { tag, size: 100 });
const pull = (repository, tag = 'v1') => cluster.ask('GET', `/v2/${repository}/manifests/${tag}`);
const block = (image, reason) => cluster.api('PUT', `/blocks/${image}`, { reason });
const reasonOf = async digest => (await cluster.api('GET', '/blocks')).blocks.find(found => found.digest === digest)?.reason;
const holdOf = async repository => (await cluster.api('GET', '/holds')).holds.find(hold => hold.repository === repository);
const table = name => context.page.getByRole('region', { name, exact: true });
const cells = within => within.locator('th, td').allInnerTexts();

/** Pushes an image whose layers and variables are the given texts, and returns its descriptor for an index. */
async function pushPlatform(repository, architecture, contents, Env = [], tag = undefined) {
  const layers = [], platform = { os: 'linux', architecture };
  for (const content of contents) layers.push(await cluster.blob(repository, Buffer.from(content), 'application/vnd.oci.image.layer.v1.tar+gzip'));
  const config = await cluster.blob(repository, Buffer.from(JSON.stringify({ ...platform, config: { Env } })), CONFIG);
  return { ...await cluster.manifest(repository, tag, { mediaType: MANIFEST, config, layers }), platform };
}

const pushIndex = (repository, manifests) => cluster.manifest(repository, 'v1', { mediaType: INDEX, manifests });

/** Serves `respond` on loopback during the test, and returns its URL. `respond` returns a status, a body and any headers. */
async function mock(t, respond) {
  const server = createServer(async (request, response) => {
    const [status, body = {}, headers] = await respond(request), text = JSON.stringify(body);
    response.writeHead(status, { 'content-type': 'application/json', 'content-length': Buffer.byteLength(text), ...headers }).end(text);
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

async function logInAs(name, grants) {
  await cluster.api('PUT', `/accounts/${name}`, { kind: 'user', password: PASSWORD, grants: grants.map(grant => ({ grant })) });
  await button('Log out').click();
  await login(context.page, name, PASSWORD);
}

test('scan results come from the scanner: pending, failed, clean and vulnerable', async t => {
  const { page } = context, platforms = [];
  for (const architecture of ['amd64', 'arm64', 's390x', 'riscv64']) platforms.push(await pushPlatform('scanned/app', architecture, [architecture]));
  await pushIndex('scanned/app', platforms);
  const [vulnerable, clean, broken, pending] = platforms.map(({ digest }) => digest.slice('sha256:'.length));
  const findings = name => page.getByRole('region', { name: `Findings for linux/${name}` });
  await go('image/scanned/app:v1');
  await page.getByText('no scanner covers this repository').waitFor();

  const reports = {
    [vulnerable]: [200, { vulnerabilities: [
      { id: 'CVE-2026-1000', severity: 'Critical', package: '<b>zlib</b>', version: '1.2', fix_version: '1.3' },
      { id: 'CVE-2026-2000', severity: 'Low', package: 'curl', version: '8.0' }] }],
    [clean]: [200, { vulnerabilities: [] }],
    [broken]: [500, { error: { message: 'unreadable <layer>' } }],
    [pending]: [302, {}, { location: 'report', 'refresh-after': '1' }],
  };
  const url = await mock(t, async request => {
    if (request.url.endsWith('/metadata')) return [200, { scanner: { name: 'Test', vendor: 'nobody', version: '1' }, capabilities: [{ type: 'vulnerability' }] }];
    if (request.method === 'POST') return [202, { id: (await json(request)).artifact.digest.slice('sha256:'.length) }];
    return reports[request.url.split('/').at(-2)];
  });
  await cluster.api('PUT', '/scanners/checker', { url, prefix: 'scanned', registry: cluster.url() });
  t.after(() => cluster.api('DELETE', '/scanners/checker'));
  await until('two results and a failure', async () => (await cluster.api('GET', '/findings/scanned/app:v1')).images
    .filter(({ scans: [scan] }) => scan?.scanned_at_ms || scan?.failure).length === 3);
  await page.reload();
  await findings('amd64').getByText('1 critical, 1 low, scanned by checker').waitFor();
  await findings('arm64').getByText('No vulnerabilities found, scanned by checker').waitFor();
  await findings('s390x').getByText(/The last scan by checker failed .*unreadable <layer>/).waitFor();
  for (const name of ['s390x', 'riscv64']) await findings(name).getByText('Not scanned yet by checker').waitFor();
  assert.equal(await findings('riscv64').getByText('failed').count(), 0);
  await page.getByText('vulnerable: critical').waitFor();
  const listed = table('Vulnerabilities in linux/amd64');
  assert.equal(await listed.getByRole('link').first().getAttribute('href'), 'https://nvd.nist.gov/vuln/detail/CVE-2026-1000');
  await look('findings');

  await page.getByLabel('Filter vulnerabilities').fill('ZLIB');
  await listed.getByText('curl').waitFor({ state: 'detached' });
  await page.reload();
  await listed.getByText('<b>zlib</b>').waitFor();
  assert.equal(await listed.getByText('curl').count(), 0);
  await page.getByLabel('Filter vulnerabilities').fill('curl');
  await listed.getByText('curl').waitFor();
  await page.getByLabel('Show').selectOption('fixable');
  await page.reload();
  await findings('amd64').getByText('No listed vulnerabilities match the filter.').waitFor();

  reports[pending] = reports[clean];
  await findings('riscv64').getByText('No vulnerabilities found').waitFor();
  await page.route('**/api/v1/findings/**', route => route.abort());
  await page.reload();
  await page.getByRole('alert').getByText('This region is not responding').waitFor();
});

test('multi-platform images are compared for each platform, and the address holds the comparison', async () => {
  const { page } = context, name = 'compared/app';
  const same = await pushPlatform(name, 'arm64', ['same']);
  const previous = await pushIndex(name, [await pushPlatform(name, 'amd64', ['base', 'old'], ['MODE=a']), same, await pushPlatform(name, 's390x', ['gone'])]);
  await pushIndex(name, [same, await pushPlatform(name, 'riscv64', ['fresh']), await pushPlatform(name, 'amd64', ['base', 'newer'], ['MODE=b'])]);
  await page.setViewportSize(NARROW);
  await go(`image/${name}:v1`);
  const { x, width } = await button('Compare').boundingBox();
  assert.ok(x + width <= NARROW.width);
  await button('Compare').press('Enter');
  await table('Comparison').and(page.locator(':focus')).waitFor();
  assert.equal(new URLSearchParams(page.url().split('?')[1]).get('compare'), previous.digest);
  await page.reload();
  const changed = row('Configuration changes for linux/amd64', 'Env MODE');
  await changed.waitFor();
  assert.deepEqual(await cells(changed), ['Env MODE', 'a', 'b']);
  assert.deepEqual(await table('Layer comparison for linux/amd64').locator('td[data-label=Change]').allInnerTexts(), ['none', 'removed', 'added']);
  const text = (await table('Comparison').innerText()).replaceAll(/\s+/g, ' ');
  for (const part of ['linux/arm64 Unchanged.', 'linux/riscv64 Only in the current image (5 B).', 'linux/s390x Only in the previous image (4 B).',
    'linux/amd64 Previous size: 7 B. Current size: 9 B.']) assert.ok(text.includes(part), text);
  await look('comparison');
  await page.goBack();
  await table('Comparison').waitFor({ state: 'detached' });

  const single = await pushPlatform(name, 'amd64', ['base'], ['MODE=c'], 'single');
  await go(`image/${name}:v1?compare=${single.digest}`);
  await changed.getByText('c', { exact: true }).waitFor();
  await cluster.ask('DELETE', `/v2/${name}/manifests/${single.digest}`);
  await page.reload();
  await table('Comparison').getByRole('alert').getByText('is in the recycle bin').waitFor();
  await go(`image/${name}:v1?compare=nonsense`);
  await table('Comparison').getByRole('alert').getByText(/digest/).first().waitFor();
});

test('a comparison never reports an unreadable configuration as unchanged', async () => {
  const config = await cluster.blob('compared/odd', Buffer.from('no JSON'), CONFIG);
  const previous = await cluster.manifest('compared/odd', 'v1', { mediaType: MANIFEST, config, layers: [] });
  await push('compared/odd');
  await go(`image/compared/odd:v1?compare=${previous.digest}`);
  await context.page.getByText('The comparison is incomplete: failed to load a configuration').waitFor();
  assert.equal(await context.page.getByText('No configuration changes').count(), 0);
});

test("a layer's full digest is copied, and leads to the images that have the layer", async () => {
  const { page } = context, digest = digestOf('shared layer');
  for (const name of ['layered/one', 'layered/two']) await pushPlatform(name, 'amd64', ['shared layer', name], [], 'v1');
  await go('image/layered/one:v1');
  await row('Layers', '1').waitFor();
  await look('layers');
  await button('Copy command', row('Layers', '1')).click();
  await row('Layers', '1').getByRole('link', { name: 'Find images with this layer' }).click();
  await page.locator('main[data-page="images"]').getByText('layered/two').first().waitFor();
  assert.ok(page.url().endsWith(`#/images?search=${digest}`));
  await page.getByRole('searchbox').fill('');
  await page.getByRole('searchbox').press('Control+V');
  assert.equal(await page.getByRole('searchbox').inputValue(), digest);
});

test('a file is offered oras, and an image the client in the address', async () => {
  const { page } = context, host = new URL(page.url()).host;
  const config = await cluster.blob('files/report', Buffer.from('{}'), 'application/vnd.oci.empty.v1+json');
  const file = await cluster.blob('files/report', Buffer.from('a,b'), 'application/vnd.oci.image.layer.v1.tar');
  const artifact = { mediaType: MANIFEST, artifactType: 'application/vnd.unknown.artifact.v1', config };
  await cluster.manifest('files/report', 'named', { ...artifact, layers: [{ ...file, annotations: { 'org.opencontainers.image.title': 'report.csv' } }] });
  await cluster.manifest('files/report', 'bare', { ...artifact, layers: [file] });
  for (const [tag, command] of [['named', `oras pull ${host}/files/report:named --plain-http`],
    ['bare', `oras copy --to-oci-layout ${host}/files/report:bare artifact --from-plain-http`]]) {
    await go(`image/files/report:${tag}`);
    await page.getByText(command, { exact: true }).waitFor();
    assert.equal(await page.getByText(/docker/i).count(), 0);
  }
  await push('files/app');
  await go('image/files/app:v1');
  await page.getByText(`docker pull ${host}/files/app:v1`).waitFor();
  await page.getByLabel('Podman').check();
  await page.reload();
  await page.getByText(`podman pull ${host}/files/app:v1`).waitFor();
});

test('the pulls cover every repository that the user administers, and no other', async () => {
  const { page } = context, names = ['other/app', 'ours/copy', 'ours/main'];
  const repositoriesIn = async caption => {
    await table(caption).waitFor();
    return (await table(caption).locator('td[data-label=Repository]').allInnerTexts()).sort();
  };
  for (const name of names) {
    await pushPlatform(name, 'amd64', ['pulled'], [], 'v1');
    await pull(name);
  }
  await block('ours/main:v1', 'INC-7');
  for (const name of names) await assert.rejects(pull(name), /403/);
  await go('image/ours/main:v1');
  for (const caption of ['Pulls', 'Refused pulls']) assert.deepEqual(await repositoriesIn(caption), names);
  await look('blocked');

  await logInAs('olga', ['ours/*:admin,pull', 'other/*:pull']);
  await go('image/ours/main:v1');
  for (const caption of ['Pulls', 'Refused pulls']) assert.deepEqual(await repositoriesIn(caption), names.slice(1));
  await page.getByText('only from the repositories that you administer').waitFor();
  assert.doesNotMatch(await page.locator('main').innerText(), /other\/app|Blocked by|Unblock/);
});

test("a colleague's block is shown in an open dialog, and is never replaced silently", async () => {
  const { dialog } = context, { digest } = await push('raced/app');
  await go('image/raced/app:v1');
  await openAction('Block image …');
  await fill({ Reason: 'mine' });
  await button('Preview', dialog).click();
  await dialog.getByText('raced/app:v1').waitFor();
  await block(digest, 'theirs');
  await dialog.getByText('This item has changed').waitFor();
  await dialog.locator('button.main').click();
  await dialog.getByText('its reason "theirs" was replaced').waitFor();
  assert.equal(await reasonOf(digest), 'mine');
});

test('the server explains an image that cannot be blocked', async () => {
  const { dialog } = context;
  await go('policies');
  await openAction('Block image …');
  await fill({ Digest: 'missing/app:v1', Reason: 'INC-8' });
  await button('Preview', dialog).click();
  await dialog.getByRole('alert').getByText('does not exist').waitFor();
  assert.ok(await dialog.locator('button.main').isDisabled());
});

test('an image that a colleague deletes loses its actions', async () => {
  const { digest } = await push('vanishing/app');
  await go('image/vanishing/app:v1');
  await button('Actions for this image').waitFor();
  await cluster.ask('DELETE', `/v2/vanishing/app/manifests/${digest}`);
  await context.page.getByRole('link', { name: "repository's recycle bin" }).waitFor();
  assert.equal(await button('Actions for this image').count(), 0);
});

/** The image that the running test of an action has prepared. */
let image;

testAction('block', {
  prepare: async () => image = await push('incident/new'),
  path: 'image/incident/new:v1', label: 'Block image …', fields: { Reason: '<b>INC-1</b>' }, shows: ['incident/new:v1'],
  async stored() {
    assert.equal(await reasonOf(image.digest), '<b>INC-1</b>');
    await context.page.getByText('This image is blocked: <b>INC-1</b>').waitFor();
  },
});

testAction('block again by tag', {
  prepare: async () => block((image = await push('incident/twice')).digest, 'INC-2'),
  path: 'policies', label: 'Block image …', fields: { Digest: ' incident/twice:v1 ', Reason: 'INC-3' },
  shows: ['already blocked this image with the reason "INC-2"'], result: ['its reason "INC-2" was replaced'],
  stored: async () => assert.equal(await reasonOf(image.digest), 'INC-3'),
});

testAction('change the reason of a block', {
  prepare: async () => block((image = await push('incident/reason')).digest, 'INC-4'),
  path: 'image/incident/reason:v1', label: 'Change block reason …', fields: { Reason: 'INC-5' }, shows: ['with the reason "INC-4"'],
  stored: async () => assert.equal(await reasonOf(image.digest), 'INC-5'),
});

testAction("unblock a platform's index", {
  async prepare() {
    image = await pushPlatform('incident/index', 'amd64', ['incident']);
    await block((await pushIndex('incident/index', [image])).digest, 'INC-6');
  },
  path: () => `image/incident/index@${image.digest}`, label: 'Unblock …', shows: ['INC-6', 'incident/index:v1'],
  async stored() {
    await pull('incident/index', image.digest);
    await button('Unblock …').waitFor({ state: 'detached' });
  },
});

testAction('unblock from the list', {
  prepare: async () => block((image = await push('incident/listed')).digest, 'INC-9'),
  path: 'policies', within: () => row('Blocked images', image.digest), label: 'Unblock …', shows: ['incident/listed:v1'],
  stored: async () => assert.equal(await reasonOf(image.digest), undefined),
});

testAction('roll back', {
  async prepare() {
    image = await push('rolled/app');
    await push('rolled/app');
  },
  path: 'image/rolled/app:v1', label: 'Roll back …',
  async stored() {
    assert.equal((await cluster.api('GET', '/contents/rolled/app:v1')).digest, image.digest);
    await context.page.getByText('rolled back by admin').waitFor();
  },
});

testAction('place a hold', {
  prepare: () => push('evidence/new'),
  path: 'image/evidence/new:v1', label: 'Place hold …', fields: { 'Last day': `${YEAR}-12-31` },
  stored: async () => assert.equal((await holdOf('evidence/new')).until_ms, Date.UTC(YEAR + 1, 0)),
});

const pushHeld = repository => push(repository).then(() => cluster.api('PUT', `/holds/${repository}:v1`, { until_ms: Date.UTC(YEAR + 1, 0) }));

testAction('change a hold', {
  prepare: () => pushHeld('evidence/changed'),
  path: 'image/evidence/changed:v1', label: 'Change hold …', fields: { 'Last day': `${YEAR}-06-30` }, shows: [`last day is ${YEAR}-12-31`],
  stored: async () => assert.equal((await holdOf('evidence/changed')).until_ms, Date.UTC(YEAR, 6)),
});

testAction('release a hold', {
  prepare: () => pushHeld('evidence/released'),
  path: 'image/evidence/released:v1', label: 'Release hold …', fields: { 'Type release': 'release' },
  stored: async () => assert.equal(await holdOf('evidence/released'), undefined),
});

testAction('unpin', {
  async prepare(t) {
    const manifest = { schemaVersion: 2, mediaType: MANIFEST, config: { mediaType: CONFIG, digest: digestOf('{}'), size: 2 }, layers: [] };
    const headers = { 'content-type': MANIFEST, 'docker-content-digest': digestOf(JSON.stringify(manifest)) };
    const registry = await mock(t, ({ url }) => url.includes('/manifests/') && !url.includes('sha256-') ? [200, manifest, headers]
      : [url === '/v2/' || url.includes('/blobs/') ? 200 : 404]);
    await cluster.api('PUT', '/upstreams/vendor', { registry });
    t.after(() => cluster.api('DELETE', '/upstreams/vendor'));
    await cluster.api('PUT', '/upstreams/vendor', { pins: [{ image: 'acme/tool:v1' }, { image: 'acme/tool:v2' }] });
  },
  path: 'image/vendor/acme/tool:v1', label: 'Unpin …',
  stored: async () => assert.deepEqual((await cluster.api('GET', '/upstreams/vendor')).pins.map(pin => pin.image), ['acme/tool:v2']),
});

// The remaining tests need more than one region.
testAction('replicate', {
  async prepare() {
    await cluster.grow();
    for (const key of ['ack', 'copies']) await cluster.api('PUT', '/policies/solo', { [key]: '1' });
    await push('solo/app');
  },
  path: 'image/solo/app:v1', within: () => row('Replication status of solo/app:v1', REGIONS[1]), label: 'Replicate …', result: ['has started'],
  stored: () => until('the replicas', async () => (await cluster.api('GET', '/images/solo/app:v1')).regions
    .some(region => region.name === REGIONS[1] && region.counted === region.blobs_total)),
});

test('a block that a region has not confirmed says so', async () => {
  const { dialog } = context;
  if (!cluster.nodes[REGIONS[2]]) await cluster.grow();
  await push('incident/partial');
  await cluster.lose(REGIONS[2]);
  await go('image/incident/partial:v1');
  await openAction('Block image …');
  await fill({ Reason: 'INC-10' });
  await button('Preview', dialog).click();
  await dialog.locator('button.main').click();
  await dialog.getByText(`${REGIONS[2]} did not confirm the current blocks`).waitFor();
});

test('a block by tag says so if the tag has moved since the preview', async () => {
  const { dialog } = context;
  const { digest } = await cluster.image('moved/app', { tag: 'v1' });
  await go('policies');
  await context.openAction('Block image …');
  await context.fill({ 'Digest, image ID': 'moved/app:v1', Reason: 'malware' });
  await context.button('Preview', dialog).click();
  await dialog.getByText(digest.slice(0, 19)).first().waitFor();
  await cluster.image('moved/app', { tag: 'v1' });
  await dialog.locator('button.main').click();
  await dialog.getByText('moved/app:v1 now points to another image').waitFor();
  assert.ok((await cluster.api('GET', '/blocks')).blocks.some(block => block.digest === digest));
});

test('Unblock does not lift a block that a colleague has renewed since the preview', async () => {
  const { dialog } = context;
  const { digest } = await cluster.image('renewed/app', { tag: 'v1' });
  await cluster.api('PUT', `/blocks/${digest}`, { reason: 'suspected' });
  await go('image/renewed/app:v1');
  await context.openAction('Unblock …');
  await dialog.getByText('Affected images').waitFor();
  await cluster.api('PUT', `/blocks/${digest}`, { reason: 'confirmed' });
  await dialog.locator('button.main').click();
  await dialog.getByRole('alert').getByText('the effect changed after the preview').waitFor();
  assert.ok((await cluster.api('GET', '/blocks')).blocks.some(block => block.digest === digest));
});
