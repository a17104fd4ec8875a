// The pages of webhooks, upstreams and replication rules, with a receiver and a remote registry that the tests run.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { text } from 'node:stream/consumers';
import { after, test } from 'node:test';
import { promisify } from 'node:util';
import { PROGRAM, until } from '../cluster.mjs';
import { suite } from './suite.mjs';

const context = suite();
const { cluster, button, fill, go, openAction, row, testAction } = context;

const digestOf = bytes => `sha256:${createHash('sha256').update(bytes).digest('hex')}`;
const CONFIG = JSON.stringify({ architecture: 'amd64', os: 'linux' });
const MANIFEST_TYPE = 'application/vnd.oci.image.manifest.v1+json';
const MANIFEST = JSON.stringify({ schemaVersion: 2, mediaType: MANIFEST_TYPE, layers: [],
  config: { mediaType: 'application/vnd.oci.image.config.v1+json', digest: digestOf(CONFIG), size: CONFIG.length } });

/** Starts an HTTP server that runs until the tests end, and returns its URL. */
async function serve(handle) {
  const server = createServer(handle).listen(0, '127.0.0.1');
  await once(server, 'listening');
  after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

/** Responds to an event with 400 if its body contains `rejects`. */
const receiver = { rejects: null, accepted: [] };
const RECEIVER_URL = await serve(async (request, response) => {
  const body = await text(request), isRejected = receiver.rejects && body.includes(receiver.rejects);
  if (!isRejected) receiver.accepted.push(Number(request.headers['roadstead-event']));
  response.writeHead(isRejected ? 400 : 200).end(isRejected ? 'unsupported event' : 'thanks');
});

/** Has the same image under every name. */
const remote = { isDown: false };
const REMOTE_URL = await serve(({ url }, response) => {
  if (remote.isDown) return response.writeHead(503).end();
  const [body, type] = /\/manifests\/(v\d|sha256:)/.test(url) ? [MANIFEST, MANIFEST_TYPE] : url.includes('/blobs/') ? [CONFIG, 'application/octet-stream']
    : url.includes('/tags/list') ? ['{"tags":["v1"]}', 'application/json'] : url === '/v2/' ? ['{}', 'application/json'] : [];
  if (!body) return response.writeHead(404).end();
  response.writeHead(200, { 'content-type': type, 'content-length': body.length, 'docker-content-digest': digestOf(body) }).end(body);
});

const WEBHOOK = '/webhooks/ci', UPSTREAM = '/upstreams/hub', RULE = '/replication-rules/vendor';
const OBJECTS = {
  [WEBHOOK]: { url: RECEIVER_URL },
  [UPSTREAM]: { registry: REMOTE_URL },
  [RULE]: { direction: 'import', remote: `${REMOTE_URL}/team/app`, prefix: 'vendor' },
};
const stored = path => cluster.api('GET', path);
const assertAbsent = path => assert.rejects(stored(path), /: 404 /);
const removeAfter = (t, path) => t.after(() => cluster.api('DELETE', path).catch(error => assert.match(error.message, /: 404 /)));
const submit = () => context.dialog.locator('button.main').click();
const push = tag => cluster.image('shop/web', { tag, size: 10 });
const pinned = async () => (await stored(UPSTREAM)).pins.map(pin => pin.image);

function create(t, path, settings) {
  removeAfter(t, path);
  return cluster.api('PUT', path, { ...OBJECTS[path], ...settings });
}

const cli = async (...args) => (await promisify(execFile)(PROGRAM, [...args, '--server', cluster.url(), '--user', `admin:${cluster.password}`])).stdout;

/** Adds the webhook, and returns the number of its first event. */
async function addWebhook(t, rejects = null) {
  Object.assign(receiver, { rejects, accepted: [] });
  return (await create(t, WEBHOOK)).next_event;
}

/** The number of the event that the current test sends again. */
let event;

testAction('webhook-add', {
  prepare: t => removeAfter(t, WEBHOOK),
  path: 'webhooks',
  label: 'Add webhook …',
  fields: { Name: 'ci', 'Endpoint URL': RECEIVER_URL, 'Repository prefix': 'shop/', 'Image deleted': false, 'Signing secret': 'a secret' },
  async stored() {
    const { url, prefix, events, is_signed: isSigned } = await stored(WEBHOOK);
    assert.deepEqual([url, prefix, events, isSigned], [RECEIVER_URL, 'shop', ['push'], true]);
  },
});

testAction('webhook-test', {
  prepare: addWebhook,
  path: 'webhooks',
  label: 'Test',
  result: ['accepted the event with HTTP 200', 'thanks'],
  async stored() {
    assert.deepEqual(receiver.accepted, [0]);
    assert.equal((await stored(WEBHOOK)).last_delivery, null);
  },
});

testAction('webhook-replay', {
  async prepare(t) {
    event = await addWebhook(t);
    await push('replayed');
    await until('the delivery', async () => (await stored(WEBHOOK)).next_event > event);
  },
  path: 'webhooks',
  label: 'Replay …',
  result: ['in the background'],
  stored: () => until('the second delivery', () => receiver.accepted.filter(number => number === event).length === 2),
});

testAction('webhook-replay-event', {
  async prepare(t) {
    event = await addWebhook(t, 'refused');
    await push('refused');
    await push('taken');
    await until('the skipped event', async () => (await stored(WEBHOOK)).last_delivery?.is_accepted);
    await go('webhooks');
    await row('Webhooks', 'ci').getByText('1 event rejected').waitFor();
    assert.match(await cli('webhook', 'list'), /harbor +events rejected\n/);
    await context.look('webhook-rejected');
    receiver.rejects = null;
  },
  path: 'webhooks',
  within: () => context.page.getByRole('region', { name: 'Events rejected by ci' }),
  label: 'Replay …',
  result: ['accepted the event'],
  async stored() {
    assert.deepEqual(receiver.accepted, [event + 1, event]);
    assert.equal((await stored(WEBHOOK)).rejected_events, 0);
  },
});

testAction('webhook-resume', {
  async prepare(t) {
    event = await addWebhook(t);
    // Only a restore or a recovery pauses a webhook.
    const list = await stored('/webhooks');
    list.webhooks[0].is_paused = true;
    await push('resumed');
    await until('the delivery', async () => (await stored(WEBHOOK)).next_event > event);
    await context.page.route('**/api/v1/webhooks', route => route.fulfill({ json: list }));
  },
  path: 'webhooks',
  label: 'Resume …',
  result: ['in the background'],
  async stored() {
    await until('the delivery from the paused position', () => receiver.accepted.length > 1);
    assert.deepEqual(receiver.accepted, [event, event]);
  },
});

testAction('webhook-remove', { prepare: addWebhook, path: 'webhooks', label: 'Remove …', stored: () => assertAbsent(WEBHOOK) });

test('a webhook shows its last real delivery, and is ok only after one was accepted', async t => {
  const first = await addWebhook(t, 'bad-tag'), webhook = row('Webhooks', 'ci');
  await go('webhooks');
  await webhook.getByText('none yet').waitFor();
  assert.match(await cli('webhook', 'list'), /harbor +none yet\n/);

  await push('good-tag');
  await webhook.getByText('ok', { exact: true }).waitFor();
  await webhook.getByRole('cell', { name: `HTTP 200, just now Event ${first}: push shop/web:good-tag` }).waitFor();
  assert.match(await cli('webhook', 'list'), /harbor +ok\nci: last delivery: event \d+ \(push shop\/web:good-tag\) at .*: HTTP 200\n/);
  await context.look('webhook-ok');

  await push('bad-tag');
  await until('three rejections', async () => (await stored(WEBHOOK)).trouble?.tries >= 3);
  await webhook.getByText('failing', { exact: true }).waitFor();
  await webhook.getByText('unsupported event').waitFor();
  await webhook.getByRole('cell', { name: `HTTP 400, just now Event ${first + 1}: push shop/web:bad-tag` }).waitFor();
  assert.match(await cli('webhook', 'list'), /failing .*\nci: last delivery: .*bad-tag.*: HTTP 400\n/);
  await context.look('webhook-failing');
});

test('a webhook cannot be added without an event', async () => {
  await go('webhooks');
  await openAction('Add webhook …');
  await fill({ Name: 'ci', 'Endpoint URL': RECEIVER_URL, 'Image pushed': false, 'Image deleted': false });
  await context.dialog.getByText('Select at least one event.').waitFor();
  assert.ok(await context.dialog.locator('button.main').isDisabled());
  await context.dialog.locator('form').evaluate(form => form.requestSubmit());
  await assertAbsent(WEBHOOK);
});

test('a name with a slash, or one that is in use, gets a clear error and changes nothing', async t => {
  const { dialog } = context;
  for (const [page, path, label, nameField, addressField] of [
    ['webhooks', WEBHOOK, 'Add webhook …', 'Name', 'Endpoint URL'],
    ['upstreams', UPSTREAM, 'Add upstream …', 'Local prefix', 'Registry'],
    ['replication', RULE, 'Add rule …', 'Rule name', 'Remote registry'],
  ]) {
    await create(t, path, path !== WEBHOOK && { user: 'ann', password: 'a password' });
    const before = await stored(path);
    await go(page);
    await openAction(label);
    await fill({ [nameField]: '..', [addressField]: cluster.url() });
    assert.equal(await dialog.locator('form').evaluate(form => form.checkValidity()), false);
    for (const [name, error] of [['team/a', '"team/a" is not a valid name'], [before.name, /already (exists|in use)/]]) {
      await fill({ [nameField]: name });
      await submit();
      await dialog.getByRole('alert').getByText(error).waitFor();
    }
    await button('Cancel', dialog).click();
    assert.deepEqual(await stored(path), before);
  }
});

testAction('upstream-add', {
  prepare: t => removeAfter(t, UPSTREAM),
  path: 'upstreams',
  label: 'Add upstream …',
  fields: { Registry: REMOTE_URL, 'Local prefix': 'hub/', Username: 'ann lee', Password: 'a password' },
  shows: [`roadstead upstream add hub ${REMOTE_URL} --registry-user 'ann lee'`],
  result: ['are cached under hub/'],
  requests: 2,
  async stored() {
    const { address, prefix, user } = await stored(UPSTREAM);
    assert.deepEqual([address, prefix, user], [REMOTE_URL, 'hub', 'ann lee']);
  },
});

test('a password needs a username, and an upstream that is down is added with a warning', async t => {
  const { dialog } = context;
  removeAfter(t, UPSTREAM);
  remote.isDown = true;
  t.after(() => void (remote.isDown = false));
  await go('upstreams');
  await openAction('Add upstream …');
  await fill({ Registry: REMOTE_URL, 'Local prefix': 'hub', Password: 'a password' });
  await dialog.locator('[name=user]:invalid').waitFor();
  await fill({ Password: '' });
  await dialog.locator('[name=user]:valid').waitFor();
  await submit();
  await dialog.getByText('The upstream was added, but its test failed').waitFor();
  await button('Close', dialog).click();
  await openAction('Test');
  await submit();
  await dialog.getByText('login failed:').waitFor();
  await context.look('upstream-test-failed');
});

testAction('upstream-test', {
  prepare: t => create(t, UPSTREAM),
  path: 'upstreams',
  label: 'Test',
  result: ['The upstream is available, but a pull was not tested.', 'layer not tested:'],
  stored: async () => assert.equal((await stored(UPSTREAM)).trouble, null),
});

testAction('upstream-pin', {
  prepare: t => create(t, UPSTREAM),
  path: 'upstreams',
  label: 'Pin …',
  fields: { 'Image name': 'team/app:v1', Platforms: 'linux/amd64' },
  stored: async () => assert.deepEqual((await stored(UPSTREAM)).pins, [{ image: 'team/app:v1', platforms: ['linux/amd64'] }]),
});

test('a pin keeps the pins that were added while its dialog was open', async t => {
  await create(t, UPSTREAM);
  await go('upstreams');
  await openAction('Pin …');
  await fill({ 'Image name': 'team/app:v1' });
  await cluster.api('PUT', UPSTREAM, { pins: [{ image: 'team/app:v2' }] });
  await submit();
  await row('Pinned images', 'hub/team/app:v1').waitFor();
  assert.deepEqual(await pinned(), ['team/app:v2', 'team/app:v1']);
  await context.look('upstream-pins');
});

testAction('upstream-unpin', {
  prepare: t => create(t, UPSTREAM, { pins: [{ image: 'team/app:v1' }, { image: 'team/app:v2' }] }),
  path: 'upstreams',
  within: () => row('Pinned images', 'hub/team/app:v2'),
  label: 'Unpin …',
  result: ['no longer pinned'],
  stored: async () => assert.deepEqual(await pinned(), ['team/app:v1']),
});

testAction('upstream-remove', {
  prepare: t => create(t, UPSTREAM, { user: 'ann', password: 'a password', pins: [{ image: 'team/app:v1' }] }),
  path: 'upstreams',
  label: 'Remove …',
  shows: ['credentials of ann are deleted', /no longer pinned.*team\/app:v1/, 'no longer serves hub'],
  result: ['no longer serves hub'],
  stored: () => assertAbsent(UPSTREAM),
});

testAction('rule-add', {
  prepare: t => removeAfter(t, RULE),
  path: 'replication',
  label: 'Add rule …',
  fields: { 'Rule name': 'vendor', 'Remote registry': `${REMOTE_URL}/team/app`, 'Local prefix': 'vendor/', Exclude: 'a/*, b/*' },
  async stored() {
    const { direction, prefix, except } = await stored(RULE);
    assert.deepEqual([direction, prefix, except], ['import', 'vendor', ['a/*', 'b/*']]);
  },
});

testAction('rule-run', {
  prepare: t => create(t, RULE),
  path: 'replication',
  label: 'Run …',
  result: ['The run was requested.'],
  async stored() {
    await until('the run', async () => (await stored(RULE)).status.last_success_ms);
    await button('Close', context.dialog).click();
    await row('Replication rules', 'vendor').getByText('succeeded').waitFor();
    await context.look('rules');
  },
});

for (const [label, paused] of [['Pause', true], ['Resume', false]]) {
  testAction(`rule-${label.toLowerCase()}`, {
    prepare: t => create(t, RULE, { paused: !paused }),
    path: 'replication',
    label: `${label} …`,
    stored: async () => assert.equal((await stored(RULE)).paused, paused),
  });
}

testAction('rule-edit', {
  prepare: t => create(t, RULE, { paused: true, user: 'ann', password: 'a password' }),
  path: 'replication',
  label: 'Edit …',
  fields: { Schedule: 'interval', Minutes: '15' },
  shows: ['roadstead replication set vendor --every=900s'],
  async stored() {
    const { every_seconds: seconds, user, prefix } = await stored(RULE);
    assert.deepEqual([seconds, user, prefix], [900, 'ann', 'vendor']);
  },
});

test("an edit keeps a colleague's change, and does not drop the credentials of a rule", async t => {
  const { dialog } = context;
  await create(t, RULE, { user: 'ann', password: 'a password' });
  await go('replication');
  await openAction('Edit …');
  await fill({ 'Remote registry': cluster.url(), Exclude: 'a/*' });
  await cluster.api('PUT', RULE, { prefix: 'theirs' });
  await dialog.getByText('This item has changed').waitFor();
  await submit();
  await dialog.getByRole('alert').getByText(/password/).first().waitFor();
  await fill({ 'Remote registry': OBJECTS[RULE].remote });
  await submit();
  await context.page.getByText('Done: Edit vendor').waitFor();
  const { prefix, except, user } = await stored(RULE);
  assert.deepEqual([prefix, except, user], ['theirs', ['a/*'], 'ann']);
});

testAction('rule-remove', { prepare: t => create(t, RULE), path: 'replication', label: 'Remove …', stored: () => assertAbsent(RULE) });

// This test comes last, because it adds two regions and stops one of them.
test('an upstream shows the errors of all regions, and the regions that did not respond', async t => {
  await cluster.grow();
  await cluster.api('PUT', UPSTREAM, OBJECTS[UPSTREAM]);
  const upstream = row('Upstreams', 'hub');
  await go('upstreams');
  await upstream.getByText('No recent error in ap-south, eu-west, and us-east').waitFor();

  remote.isDown = true;
  t.after(() => void (remote.isDown = false));
  await assert.rejects(cluster.ask('GET', '/v2/hub/team/other/manifests/v1', undefined, {}, 1), /: 503 /);
  await cluster.lose('ap-south');
  await upstream.getByText('Unknown in ap-south').waitFor();
  await upstream.getByText('Failing in us-east').waitFor();
  await upstream.getByText('No recent error in eu-west', { exact: true }).waitFor();
  assert.match(await cli('upstream', 'list'), /us-east: .*503.*\nthe errors of region ap-south are unknown/);
  await context.look('upstream-regions');
});
