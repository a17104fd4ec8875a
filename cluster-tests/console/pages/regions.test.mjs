// The overview and a region's page, against two data regions and a witness that joins by the command that the console shows.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { twoPolls } from '../browser.mjs';
import { REGIONS, until } from '../cluster.mjs';
import { suite } from './suite.mjs';

const [FIRST, SECOND, WITNESS] = REGIONS;

const context = suite(async cluster => {
  await cluster.begin();
  await join(SECOND, 'voter');
  await cluster.healthy(2);
  await cluster.image('shop/web', { tag: 'v1' });
});
const { cluster, button, go, look, openAction, row, testAction } = context;

const member = name => cluster.api('GET', `/regions/${name}`);
const members = async () => (await cluster.api('GET', '/regions')).regions.map(region => region.name);
const heading = name => context.page.getByRole('heading', { name, exact: true });
const fact = label => context.page.locator('main .facts > div').filter({ has: context.page.getByText(label, { exact: true }) }).locator('dd');
const drain = (name, seconds = 600) => cluster.api('POST', `/regions/${name}/drain`, { grace_seconds: seconds });
const resume = name => cluster.api('POST', `/regions/${name}/resume`);
const startMaintenance = region => cluster.api('PUT', '/maintenance', { region });
const endMaintenance = () => cluster.api('DELETE', '/maintenance');
const hasRole = (name, role) => until(`${name} to be a ${role}`, () => member(name).then(region => region.role === role && !region.becomes, () => false));

async function join(name, role) {
  const { token, join: addresses } = await cluster.api('POST', `/regions/${name}/join-token`, { role });
  cluster.serve(name, '--role', role, '--join-token', token, ...addresses.flatMap(address => ['--join', address]));
  await hasRole(name, role);
}

testAction('drain', {
  prepare: t => t.after(() => resume(SECOND)),
  path: `regions/${SECOND}`,
  label: 'Drain …',
  shows: ['pushes to * would stop'],
  result: [`The drain of ${SECOND} has started.`],
  stored: async () => assert.ok((await member(SECOND)).drain.grace_left_seconds > 500),
});

testAction('resume', {
  prepare: () => drain(SECOND),
  path: `regions/${SECOND}`,
  label: 'Resume',
  stored: async () => assert.equal((await member(SECOND)).drain, null),
});

test('an open dialog stays a drain when another user drains the region, and a finished drain is complete', async t => {
  const { page, dialog } = context;
  await go(`regions/${SECOND}`);
  await openAction('Drain …');
  await dialog.locator('button.main:enabled').waitFor();
  assert.equal((await member(SECOND)).drain, null, 'the preview started the drain');
  await drain(SECOND);
  t.after(() => resume(SECOND));
  await dialog.locator('.outdated').waitFor();
  assert.equal(await dialog.getByRole('heading').textContent(), `Drain ${SECOND}`);
  await dialog.locator('button.main').click();
  await dialog.getByRole('alert').getByText('the effect changed after the preview').waitFor();
  await dialog.locator('button.main').click();
  await button('Close', dialog).click();
  assert.notEqual((await member(SECOND)).drain, null);
  await heading('Drain complete').waitFor();
  await look('region-drained');

  for (const [left, text] of [[{ blobs_left: 2 }, '2 blobs'], [{ uploads_left: 1 }, '1 upload in progress'], [{ links_left: null }, 'cannot be checked']]) {
    const region = await member(SECOND);
    await page.route(`**/api/v1/regions/${SECOND}`, route => route.fulfill({ json: { ...region, drain: { ...region.drain, ...left } } }));
    await page.locator('section', { has: heading('Drain in progress') }).getByText(text).waitFor();
  }
});

test('a drained region says that it refuses pushes, with the next step, and the last data region cannot be drained', async t => {
  const { page, dialog } = context;
  // With the default, the other region could not acknowledge a push alone.
  await cluster.api('PUT', '/policies/*', { ack: '1' });
  await drain(FIRST, 0);
  t.after(() => resume(FIRST).then(() => cluster.api('DELETE', '/policies/*?key=ack')));
  const verdict = `Pushes fail in ${FIRST} on purpose, but work in ${SECOND}.`;
  await page.getByRole('region', { name: 'Health' }).getByText(verdict).waitFor();
  await assert.rejects(cluster.image('shop/web', { tag: 'v2' }), /503/);
  const { next_step: step } = (await cluster.api('GET', '/status')).conditions.find(({ code }) => code === 'region_draining');
  const nextStep = page.getByRole('list', { name: 'Conditions' }).getByText(`Next step: ${step} See docs/reference/conditions.md#region_draining`);
  await nextStep.waitFor();
  await look('overview-drained');
  await go(`regions/${FIRST}`);
  await page.locator('.outage').getByText(verdict).waitFor();
  await nextStep.waitFor();

  await go(`regions/${SECOND}`);
  await heading('Actions').waitFor();
  await openAction('Drain …');
  await dialog.getByRole('alert').getByText('the last active data region must keep storing images').waitFor();
  assert.ok(await dialog.locator('button.main').isDisabled());
});

test('a freeze of all repositories is shown on every page', async t => {
  const { page } = context, verdict = 'Pushes are frozen in all regions. Pulls work.';
  await cluster.api('PUT', '/policies/*', { frozen: 'true' });
  t.after(() => cluster.api('DELETE', '/policies/*?key=frozen'));
  await page.getByRole('region', { name: 'Health' }).getByText(verdict).waitFor();
  await look('overview-frozen');
  await go('images');
  await page.locator('.outage').getByText(verdict).waitFor();
});

testAction('start maintenance', {
  prepare: t => t.after(endMaintenance),
  path: `regions/${SECOND}`,
  label: 'Maintenance …',
  fields: { 'Maximum duration': '1' },
  result: ['all writes fail'],
  stored: async () => {
    const { region, seconds_left: seconds } = await cluster.api('GET', '/maintenance');
    assert.ok(region === SECOND && seconds > 3500 && seconds <= 3600, `${region} for ${seconds} s`);
    await button('Close', context.dialog).click();
    await heading(`${SECOND} is in maintenance`).waitFor();
    assert.equal(await button('Maintenance …').count(), 0);
    await look('region-maintenance');
  },
});

testAction('extend maintenance', {
  prepare: t => (t.after(endMaintenance), startMaintenance(SECOND)),
  path: `regions/${SECOND}`,
  label: 'Extend maintenance …',
  fields: { 'Maximum duration': '20' },
  stored: async () => assert.ok((await cluster.api('GET', '/maintenance')).seconds_left > 19 * 3600),
});

testAction('end maintenance', {
  prepare: () => startMaintenance(SECOND),
  path: `regions/${SECOND}`,
  label: 'End maintenance',
  stored: async () => assert.equal(await cluster.api('GET', '/maintenance'), null),
});

test('an outdated dialog does not end the maintenance of another region', async t => {
  const { page, dialog } = context;
  await startMaintenance(SECOND);
  t.after(endMaintenance);
  await go(`regions/${SECOND}`);
  await openAction('End maintenance');
  await endMaintenance();
  await startMaintenance(FIRST);
  await dialog.locator('.outdated').waitFor();
  await dialog.locator('button.main').click();
  await page.locator('.confirmation > p').waitFor();
  assert.equal((await cluster.api('GET', '/maintenance')).region, FIRST);
});

testAction('prefer as leader', {
  path: `regions/${FIRST}`,
  label: 'Prefer as leader …',
  stored: async () => assert.equal((await cluster.api('GET', '/preferred-leader')).region, FIRST),
});

testAction('clear preferred leader', {
  prepare: () => cluster.api('PUT', '/preferred-leader', { region: FIRST }),
  path: `regions/${FIRST}`,
  label: 'Clear preferred leader',
  stored: async () => assert.equal((await cluster.api('GET', '/preferred-leader')).region, null),
});

testAction('set location', {
  path: `regions/${SECOND}`,
  label: 'Set location …',
  fields: { City: 'new york' },
  shows: [`roadstead region place ${SECOND} 'new york'`],
  stored: async () => {
    assert.deepEqual((await member(SECOND)).place, { latitude: 40.7, longitude: -74 });
    await fact('Location').getByText('40.7,-74').waitFor();
  },
});

testAction('change role', {
  prepare: t => t.after(async () => {
    await cluster.api('PUT', `/regions/${SECOND}/role`, { role: 'voter' });
    await hasRole(SECOND, 'voter');
  }),
  path: `regions/${SECOND}`,
  label: 'Change to learner …',
  shows: ['2 → 1', 'with one voter, all writes stop if it fails'],
  result: [`${SECOND} is becoming a learner.`, 'with one voter'],
  stored: () => hasRole(SECOND, 'learner'),
});

testAction('add a witness', {
  path: 'regions',
  label: 'Add region …',
  fields: { Name: WITNESS, Role: 'witness' },
  result: ['The join token is shown only once', '2 → 3'],
  stored: async () => {
    const { page, dialog } = context, port = cluster.port + REGIONS.indexOf(WITNESS);
    const shown = await dialog.locator('.outcome .command code').textContent();
    // The usual ports may be taken on this machine.
    const command = shown.replace('DIR', `${cluster.dir}/${WITNESS}`).replace('HOST', '127.0.0.1').replaceAll(':5010', `:${port + 10}`);
    cluster.run(WITNESS, [...command.split(' ').slice(1), '--ops-listen', `127.0.0.1:${port + 20}`]);
    await hasRole(WITNESS, 'witness');
    await button('Close', dialog).click();
    await row('Regions', WITNESS).getByText('stores no blobs').waitFor();
    await page.getByText('tolerates 1 region failure').waitFor();
    await look('overview-witness');
    await page.locator('.picture').getByRole('link', { name: new RegExp(`^${WITNESS} witness`) }).click();
    await fact('Role').getByText('witness').waitFor();
    assert.deepEqual(await page.locator('main .buttons button').allTextContents(),
      ['Drain …', 'Maintenance …', 'Prefer as leader …', 'Set location …', 'Remove …']);
    assert.equal(await page.getByText(/Missing blobs|Last integrity check|impact of losing/).count(), 0);
    await look('region-witness');
  },
});

/** Adds the witness, unless the previous test has. */
const ensureWitness = async () => (await members()).includes(WITNESS) || join(WITNESS, 'witness');

test('a region that is not drained cannot be removed', async () => {
  const { page, dialog } = context;
  await ensureWitness();
  await go(`regions/${WITNESS}`);
  await openAction('Remove …');
  await dialog.getByText(`Drain ${WITNESS} first.`).waitFor();
  await twoPolls(page);
  assert.ok(await dialog.locator('button.main').isDisabled());
  await look('remove-undrained');
});

testAction('remove', {
  prepare: async () => {
    await ensureWitness();
    await drain(WITNESS, 0);
    await until('the drain', async () => (await cluster.api('GET', `/regions/${WITNESS}/removal`)).waits_for.length === 0);
  },
  path: `regions/${WITNESS}`,
  label: 'Remove …',
  fields: { [`Type ${WITNESS}`]: WITNESS },
  shows: ['3 → 2', 'with two voters, all writes stop'],
  result: [`The removal of ${WITNESS} has started`],
  stored: async () => {
    await until('the removal', async () => !(await members()).includes(WITNESS));
    await button('Close', context.dialog).click();
    await context.page.locator('main').getByRole('alert').getByText(WITNESS).waitFor();
    assert.equal(await context.page.locator('main .facts').count(), 0);
  },
});
