// The Policies page: every change shows the server's dry run before it can be saved.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { suite } from './suite.mjs';

const EMPTY_INDEX = { mediaType: 'application/vnd.oci.image.index.v1+json', manifests: [] };

const context = suite();
const { cluster, button, fill, go, openAction, row, testAction } = context;

const push = (repository, ...tags) => Promise.all(tags.map(tag => cluster.manifest(repository, tag, { ...EMPTY_INDEX, annotations: { tag } })));
const setPolicy = (prefix, values) => cluster.api('PUT', `/policies/${prefix}`, values);
const assertStored = async (prefix, values) => assert.deepEqual((await cluster.api('GET', `/policies/${prefix}`)).set, values);
const save = () => context.dialog.locator('button.main');

/** Enters `fields`, checks that they cannot be saved yet, and waits until their preview shows `texts`. */
async function preview(fields, ...texts) {
  await fill(fields);
  await context.dialog.getByText('Preview the change before you save it.').waitFor();
  assert.ok(await save().isDisabled());
  await button('Preview', context.dialog).click();
  for (const text of texts) await context.dialog.locator('.preview').getByText(text).waitFor();
}

testAction('set policy', {
  prepare: () => Promise.all(['pub/tool', 'pub/tool/internal'].map(name => push(name, 'v1'))),
  path: 'policies',
  label: 'Set policy …',
  fields: { 'Repository prefix': 'pub/tool', Key: 'visibility', Value: 'public' },
  shows: ['pub/tool covers 2 repositories.', 'visibility changes from private to public.', 'after the change: pub/tool, pub/tool/internal'],
  result: ['anyone can pull'],
  stored: () => assertStored('pub/tool', { visibility: 'public' }),
});

testAction('unset policy', {
  async prepare() {
    await push('sealed/app', 'v1', 'main');
    await setPolicy('sealed', { bin: '30d', immutable: 'v*' });
  },
  path: 'policies',
  within: () => row('Policies', 'sealed'),
  label: 'Unset …',
  fields: { Key: 'immutable' },
  shows: ['immutable changes from v* to false, the default.', /can be moved or deleted: sealed\/app:v1$/],
  stored: () => assertStored('sealed', { bin: '30d' }),
});

testAction('unfreeze', {
  prepare: () => setPolicy('cold', { frozen: true }),
  path: 'policies',
  within: () => row('Policies', 'cold'),
  label: 'Unfreeze …',
  shows: ['frozen changes from true to false'],
  async stored() {
    await assertStored('cold', {});
    await push('cold/app', 'v1');
  },
});

testAction('edit tag retention', {
  prepare: () => push('builds/app', 'v1', 'main', 'pr-1', 'pr-2'),
  path: 'policies/builds',
  within: () => row('Retention for builds', 'Tags'),
  label: 'Edit …',
  fields: { 'Tags to keep': 'v*,pr-*:pushed=30d' },
  shows: ['1 of 4 tags would be deleted. 2 tags would expire later.', 'builds/app:main'],
  result: ['1 of 4 tags will be deleted.', 'The first automatic run is not before'],
  stored: () => assertStored('builds', { keep: 'v*,pr-*:pushed=30d' }),
});

testAction('edit untagged retention', {
  prepare: () => cluster.image('loose/app'),
  path: 'policies/loose',
  within: () => row('Retention for loose', 'Untagged images'),
  label: 'Edit …',
  fields: { 'Delete untagged images': 'custom', Days: '30' },
  shows: ['1 untagged image would expire.', 'loose/app@sha256:'],
  result: ['1 untagged image will expire.'],
  stored: () => assertStored('loose', { untagged: '30d' }),
});

test('the preview of a rule has the same rules and expiry dates as the plan', async () => {
  await push('dated/app', 'v1', 'main', 'pr-1');
  await go('policies/dated');
  await openAction('Edit …', row('Retention for dated', 'Tags'));
  await preview({ 'Tags to keep': 'v*,*:pushed=30d' }, '0 of 3 tags would be deleted. 2 tags would expire later.');
  const shown = await context.dialog.getByRole('region', { name: 'Kept tags' }).locator('tbody tr').evaluateAll(rows =>
    rows.map(row => [row.cells[0].textContent, row.cells[1].textContent, row.querySelector('time')?.dateTime ?? null]));
  await assertStored('dated', {});
  await setPolicy('dated', { keep: 'v*,*:pushed=30d' });
  const { tags } = (await cluster.api('GET', '/retention/dated')).repositories[0];
  const planned = tags.map(({ tag, rule, until_ms: until }) => [`dated/app:${tag}`, rule, until && new Date(until).toISOString()]);
  assert.deepEqual(shown.toSorted(), planned.toSorted());
});

test('each change that removes a protection shows its effect first', async () => {
  const guards = { findings: 'high', immutable: 'true', 'min-age': '3d', quota: '1GB' };
  await cluster.image('guarded/app', { tag: 'v1' });
  await push('guarded/old', 'v0');
  await cluster.ask('DELETE', `/v2/guarded/old/manifests/${(await cluster.manifest('guarded/old', 'gone', EMPTY_INDEX)).digest}`);
  await cluster.api('PUT', '/accounts/exporter', { kind: 'token', grants: [{ grant: 'guarded/*:pull' }] });
  await setPolicy('guarded', guards);
  await go('policies');
  await openAction('Set policy …');
  await fill({ 'Repository prefix': 'guarded' });
  for (const [Key, Value, effect] of [
    ['findings', 'warn:high', 'the change unblocks pulls of guarded/app:v1'],
    ['immutable', 'false', 'can be moved or deleted: guarded/app:v1'],
    ['scanners', 'export*', 'exempt from the pull policies of guarded: exporter'],
    ['bin', 'none', '1 manifest(s) will be deleted permanently'],
    ['min-age', 'none', 'min-age changes from 3d to none.'],
    ['quota', 'none', 'quota changes from 1GB to none.'],
    ['delegate', 'retention', 'delegate changes from none to retention.'],
  ]) await preview({ Key, Value }, effect);
  await assertStored('guarded', guards);
});

test('a change that refuses every pull needs a typed confirmation', async () => {
  await go('policies');
  await openAction('Set policy …');
  await preview({ 'Repository prefix': 'closed', Key: 'unsigned', Value: 'refuse' }, 'refuses every pull from closed');
  assert.ok(await save().isDisabled());
  await fill({ 'Type refuse': 'refuse' });
  await save().click();
  await context.dialog.locator('.outcome[role=status]').waitFor();
  await assertStored('closed', { unsigned: 'refuse' });
  await cluster.api('DELETE', '/policies/closed?key=unsigned');
});

test("a blank value unsets nothing, and a colleague's value is not replaced silently", async () => {
  const { page, dialog } = context;
  await setPolicy('raced', { 'quota-tags': 5 });
  await go('policies');
  await openAction('Set policy …');
  await preview({ 'Repository prefix': 'raced', Key: 'quota-tags', Value: ' ' });
  await dialog.getByRole('alert').waitFor();
  assert.ok(await save().isDisabled());
  await preview({ Value: '9' }, 'changes from 5 to 9');
  await setPolicy('raced', { 'quota-tags': 7 });
  await save().click();
  await dialog.getByRole('alert').getByText('the effect changed after the preview').waitFor();
  await dialog.getByText('changes from 7 to 9').waitFor();
  await assertStored('raced', { 'quota-tags': 7 });
  await page.route('**/api/v1/policies/raced', route => setPolicy('raced', { 'quota-tags': 8 }).then(() => route.fallback()));
  await save().click();
  await dialog.getByText('It replaced quota-tags=8, which was set after the preview.').waitFor();
  await assertStored('raced', { 'quota-tags': 9 });
});

test('a repository that appears after the preview does not become public unseen', async () => {
  await go('policies');
  await openAction('Set policy …');
  await preview({ 'Repository prefix': 'late', Key: 'visibility', Value: 'public' }, 'No existing private repository becomes public');
  await cluster.image('late/app', { tag: 'v1' });
  await save().click();
  await context.dialog.locator('.preview').getByText('late/app').waitFor();
  assert.equal((await fetch(`${cluster.url()}/v2/late/app/tags/list`)).status, 401);
});

test('the address holds the effective policy, which offers to lift an inherited freeze', async () => {
  const { page, dialog } = context, field = page.getByLabel('Repository or prefix');
  const assertShown = async name => {
    await row(`Effective policy for ${name}`, 'frozen').waitFor();
    assert.equal(await field.inputValue(), name);
  };
  await push('ice/cube', 'v1');
  for (const prefix of ['ice', 'ice/berg']) await setPolicy(prefix, { frozen: true });
  await go('policies');
  for (const name of ['ice/cube', 'water']) {
    await field.fill(name);
    await field.press('Enter');
    await assertShown(name);
  }
  await page.goBack();
  await assertShown('ice/cube');
  await page.reload();
  await assertShown('ice/cube');
  await context.look('policies-effective');

  await openAction('Unfreeze …', row('Policies', 'ice/berg'));
  await dialog.getByText('ice/berg stays frozen, because ice is').waitFor();
  await button('Cancel', dialog).click();
  await go('images/ice/cube');
  await page.getByRole('link', { name: 'View or lift the freeze' }).click();
  const notice = page.locator('p', { hasText: 'The freeze of ice refuses' });
  await openAction('Unfreeze …', notice);
  await save().click();
  await notice.waitFor({ state: 'detached' });
  await assertStored('ice', {});
});
