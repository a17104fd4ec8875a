// A repository's tags, promotion, deletion and the recycle bin, and the Usage page.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { dialogClosed } from '../browser.mjs';
import { until } from '../cluster.mjs';
import { suite } from './suite.mjs';

const context = suite();
const { cluster, button, fill, go, look, openAction, row, testAction } = context;
const MANIFEST = 'application/vnd.oci.image.manifest.v1+json', INDEX = 'application/vnd.oci.image.index.v1+json';
const PAGE_SIZE = 50;

/** Pushes a manifest without blobs. Those with the same `id` are the same image. */
const push = (repository, tag, id = tag) => cluster.manifest(repository, tag, { mediaType: INDEX, manifests: [], annotations: { id } });
const remove = name => cluster.api('POST', '/deletions', { name });
const tagsOf = async repository => (await cluster.api('GET', `/repositories/${repository}?sort=newest`)).tags;
const tagNames = async repository => (await tagsOf(repository)).map(({ tag }) => tag).sort();
const digestOf = async name => (await cluster.api('GET', `/contents/${name}`)).digest;
const table = name => context.page.getByRole('region', { name, exact: true });
const tagRow = (repository, tag) => table(`Tags of ${repository}`).getByRole('row')
  .filter({ has: context.page.getByRole('link', { name: tag, exact: true }) });
const submit = () => context.dialog.locator('button.main').click();
const preview = () => button('Preview', context.dialog).click();
const shows = (cells, expected) => until(`the rows ${expected}`, async () => String(await cells.allTextContents()) === String(expected), 30_000);

/** Pushes the tags `t0`, `t1` and so on, one after the other, and returns their names, newest first. */
async function pushMany(repository, count) {
  const tags = Array.from({ length: count }, (_, n) => `t${n}`);
  for (const tag of tags) await push(repository, tag);
  return tags.toReversed();
}

testAction('delete-tag', {
  prepare: () => Promise.all(['v1', 'v2'].map(tag => push('act/delete', tag))),
  path: 'images/act/delete',
  within: () => tagRow('act/delete', 'v1'),
  label: 'Delete …',
  shows: ['This deletes 1 tag and 1 manifest'],
  stored: async () => assert.deepEqual(await tagNames('act/delete'), ['v2']),
});

testAction('promote', {
  prepare: () => Promise.all([push('act/stage', 'v2'), push('act/prod', 'stable')]),
  path: 'images/act/stage',
  label: 'Promote …',
  fields: { 'Destination repository': 'act/prod', 'Destination tag': 'stable' },
  shows: ['This replaces the image of act/prod:stable'],
  result: ['Copied to', 'The tag previously pointed to'],
  stored: async () => assert.equal(await digestOf('act/prod:stable'), await digestOf('act/stage:v2')),
});

testAction('restore-tag-of-kept-image', {
  async prepare() {
    for (const tag of ['v1', 'latest']) await push('act/kept', tag, 'same');
    await remove('act/kept:latest');
  },
  path: 'images/act/kept',
  within: () => row('Recycle bin', 'latest'),
  label: 'Restore …',
  shows: ['The image still exists'],
  stored: async () => assert.deepEqual(await tagNames('act/kept'), ['latest', 'v1']),
});

testAction('restore-on-usage', {
  async prepare() {
    for (const tag of ['v1', 'leaked', 'stable']) await push('act/gone', tag, 'same');
    await remove('act/gone');
  },
  path: 'usage?bin=act/gone',
  within: () => row('Recycle bin', 'act/gone:v1'),
  label: 'Restore …',
  fields: { 'act/gone:stable': true },
  requests: 2,
  stored: async () => assert.deepEqual(await tagNames('act/gone'), ['stable', 'v1']),
});

testAction('restore-all', {
  async prepare() {
    for (const tag of await pushMany('act/all', 3)) await remove(`act/all:${tag}`);
  },
  path: 'images/act/all',
  label: 'Restore all …',
  fields: { 'Deletions to undo': 't1 and all later ones' },
  shows: ['--since'],
  result: ['Restored 2 tags and 2 manifests'],
  stored: async () => assert.deepEqual(await tagNames('act/all'), ['t0', 't1']),
});

test('an undone deletion keeps the push time, the pusher and the pull command', async () => {
  const { page, dialog } = context, name = 'age/app';
  await cluster.api('PUT', '/accounts/ann', { kind: 'user', password: 'a password of hers', grants: [{ grant: 'age/*:pull,push' }] });
  const body = JSON.stringify({ schemaVersion: 2, mediaType: INDEX, manifests: [] });
  await cluster.ask('PUT', `/v2/${name}/manifests/old`, body, { authorization: `Basic ${btoa('ann:a password of hers')}`, 'content-type': INDEX });
  await cluster.image(name, { tag: 'new', size: 100 });
  const pushes = async () => (await tagsOf(name)).map(row => [row.tag, row.pushed_at_ms, row.pushed_by]);
  const before = await pushes();
  await go(`images/${name}`);
  await openAction('Delete …', tagRow(name, 'old'));
  await submit();
  await openAction('Undo …');
  await page.route('**/api/v1/restore', route => route.abort(), { times: 1 });
  await submit();
  await dialog.getByRole('alert').getByText('The outcome is unknown').waitFor();
  await submit();
  await tagRow(name, 'old').getByText('by ann').waitFor();
  await shows(table(`Tags of ${name}`).getByRole('link'), ['new', 'old']);
  assert.deepEqual(await pushes(), before);
  await go(`images/${name}?search=old`);
  await page.reload();
  await page.getByText(/^docker pull .*\/age\/app:new$/).waitFor();
});

test('a restore says that retention will delete the tag again', async () => {
  for (const tag of ['main', 'pr-1']) await push('due/app', tag);
  await remove('due/app:pr-1');
  await cluster.api('PUT', '/policies/due', { keep: 'main' });
  await go('images/due/app');
  await openAction('Restore …');
  await submit();
  await context.dialog.getByText('No retention rule keeps pr-1').waitFor();
});

test('a full page has no next page, a promotion outlives its row, and the address holds the view', async () => {
  const { page, dialog } = context, name = 'full/app', links = table(`Tags of ${name}`).getByRole('link');
  const tags = await pushMany(name, PAGE_SIZE);
  await go(`images/${name}`);
  await shows(links, tags);
  assert.equal(await button('Next page').count(), 0);

  await openAction('Promote …', tagRow(name, 't0'));
  await fill({ 'Destination repository': name, 'Destination tag': 'test' });
  await preview();
  await submit();
  await tagRow(name, 't0').waitFor({ state: 'detached' });
  await dialog.getByRole('link', { name: `${name}:test` }).waitFor();
  await button('Close', dialog).click();

  await push(name, 'other');
  await page.getByLabel('Sort by').selectOption('oldest');
  await page.getByLabel('Search tags').fill('T');
  await page.waitForURL(/search=T/);
  await button('Next page').click();
  await shows(links, ['test', 'other']);
  await links.first().click();
  await page.getByRole('heading', { level: 1, name: `${name}:test` }).waitFor();
  for (const step of [() => page.goBack(), () => page.reload()]) {
    await step();
    await shows(links, ['test', 'other']);
    assert.deepEqual([await page.getByLabel('Search tags').inputValue(), await page.getByLabel('Sort by').inputValue()], ['T', 'oldest']);
  }
});

test('the recycle bin is sorted across pages, filtered and refreshed', async () => {
  const { page } = context, name = 'bin/app', names = table('Recycle bin').getByRole('rowheader');
  const [last, ...tags] = await pushMany(name, PAGE_SIZE + 2);
  for (const tag of tags.toReversed()) await remove(`${name}:${tag}`);
  await go(`images/${name}`);
  await shows(names, tags.slice(0, PAGE_SIZE));
  await button('Next page').click();
  await shows(names, ['t0']);
  await page.getByLabel('Filter deleted images').fill('T5');
  await shows(names, ['t50', 't5']);
  await page.reload();
  await shows(names, ['t50', 't5']);
  await look('repository');
  await remove(`${name}:${last}`);
  await shows(names, ['t51', 't50', 't5']);
  await page.getByText('This repository has no images.').waitFor();
});

test('a failure to list the recycle bin is shown as that failure, and ends with it', async () => {
  await push('refused/app', 'v1');
  await remove('refused/app:v1');
  const { page } = context, refusal = { status: 400, json: { error: { code: 'INVALID', message: 'the test refused the bin', next: 'try again' } } };
  await page.route('**/api/v1/bin?*', route => route.fulfill(refusal));
  await go('images/refused/app');
  await page.getByRole('alert').getByText(refusal.json.error.message).waitFor();
  await page.unroute('**/api/v1/bin?*');
  await row('Recycle bin', 'v1').waitFor();
  await page.getByLabel('Filter deleted images').waitFor();
});

test('Promote questions a host name, and refuses a blank, immutable or changed tag', async () => {
  const { dialog } = context;
  await Promise.all([push('ask/app', 'v1'), push('ask/prod', 'fixed'), push('ask/prod', 'moving')]);
  await cluster.api('PUT', '/policies/ask/prod', { immutable: 'fixed' });
  await go('images/ask/app');
  await openAction('Promote …');
  await fill({ 'Destination repository': 'ask/prod', 'Destination tag': ' ' });
  assert.equal(await dialog.locator('form').evaluate(form => form.checkValidity()), false);

  await fill({ 'Destination repository': 'registry.example.com/prod/web', 'Destination tag': 'v1' });
  await preview();
  await dialog.getByText('registry.example.com looks like a host name').waitFor();
  assert.ok(await dialog.locator('button.main').isDisabled());
  await look('promote-host');
  await assert.rejects(tagsOf('registry.example.com/prod/web'), /404/);

  await fill({ 'Destination repository': 'ask/prod', 'Destination tag': 'fixed' });
  await preview();
  await dialog.getByRole('alert').getByText('immutable').first().waitFor();

  await fill({ 'Destination tag': 'moving' });
  await preview();
  await dialog.getByText('This replaces the image').waitFor();
  const { digest } = await push('ask/prod', 'moving', 'of a colleague');
  await submit();
  await dialog.getByRole('alert').getByText('changed after the preview').waitFor();
  await dialog.locator('.preview').getByText(digest.slice(0, 19)).waitFor();
  assert.equal(await digestOf('ask/prod:moving'), digest);
});

test('a promotion that is still fetching layers can be stopped', async () => {
  const { page, dialog } = context, held = Promise.withResolvers();
  const pending = { status: 503, json: { error: { code: 'STILL_FETCHING', message: 'the copy is not finished', next: 'copy it again' } } };
  await page.route('**/api/v1/copy', route => held.promise.then(() => route.fulfill(pending)));
  await push('slow/app', 'v1');
  await go('images/slow/app');
  await openAction('Promote …');
  await fill({ 'Destination repository': 'slow/prod' });
  await preview();
  await submit();
  await button('Stop', dialog).click();
  held.resolve();
  await dialog.getByRole('alert').getByText('stopped before it finished').waitFor();
  await button('Cancel', dialog).click();
  await dialogClosed(page);
});

test('a file is offered `oras pull`, even if it names a platform', async () => {
  const { page } = context, name = 'files/report';
  const config = await cluster.blob(name, Buffer.from('{"os":"linux","architecture":"amd64"}'), 'application/vnd.unknown.config.v1+json');
  const layer = await cluster.blob(name, Buffer.from('text'), 'application/vnd.oci.image.layer.v1.tar');
  const layers = [{ ...layer, annotations: { 'org.opencontainers.image.title': 'report.txt' } }];
  await cluster.manifest(name, 'v1', { mediaType: MANIFEST, config, layers });
  await go(`images/${name}`);
  await page.getByText(/^oras pull .*\/files\/report:v1 --plain-http$/).waitFor();
  assert.equal(await page.getByText('docker pull').count(), 0);
});

test('Usage marks a full quota, and the address holds the selected prefix', async () => {
  const { page } = context;
  for (const prefix of ['over', 'under']) await cluster.image(`${prefix}/app`, { tag: 'v1', size: 1000 });
  await cluster.api('PUT', '/policies/over', { quota: '3KB' });
  await cluster.api('PUT', '/policies/under', { quota: '1GB' });
  await go('usage?bin=t51');
  await row('Usage', 'over').getByText('new layers are refused').waitFor();
  const color = prefix => row('Usage', prefix).locator('progress').evaluate(bar => getComputedStyle(bar).accentColor);
  assert.notEqual(await color('over'), await color('under'));
  await button('over').click();
  await page.reload();
  await page.getByRole('heading', { name: 'over usage over time' }).waitFor();
  // A single push has no course over time.
  await page.getByText('Not enough data yet.').waitFor();
  await look('usage');
  await page.goBack();
  await page.getByRole('heading', { name: 'Total usage over time' }).waitFor();
});

test('a restore brings back nothing that was deleted after its dialog was opened', async () => {
  const { dialog } = context;
  await push('late/bin', 'kept');
  await push('late/bin', 'v1');
  await remove('late/bin:v1');
  await go('images/late/bin');
  await openAction('Restore …', row('Recycle bin', 'v1'));
  await push('late/bin', 'v1', 'of a colleague');
  await remove('late/bin:v1');
  await submit();
  await dialog.getByRole('alert').getByText('it has since been pushed again').waitFor();
  await button('Cancel', dialog).click();

  await openAction('Restore all …');
  await preview();
  await dialog.getByText('Selected deletions: v1').waitFor();
  await push('late/bin', 'leak');
  await remove('late/bin:leak');
  await submit();
  await dialog.getByText('Selected deletions: leak, v1').waitFor();
  assert.deepEqual(await tagNames('late/bin'), ['kept']);
});

test('the search leads to a deleted tag whose image still exists, also from the URL in an error', async () => {
  for (const tag of ['a', 'b']) await push('found/bin', tag, 'same');
  await remove('found/bin:b');
  for (const text of ['found/bin:b', `${cluster.url()}/v2/found/bin/manifests/b:`]) {
    await go(`images?search=${encodeURIComponent(text)}`);
    await context.page.getByRole('link', { name: 'in the recycle bin' }).click();
    await button('Restore …', row('Recycle bin', 'b')).waitFor();
  }
});
