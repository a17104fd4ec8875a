// The Storage, Drills, Risk and Audit pages. The last tests damage the cluster.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { readdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { test } from 'node:test';
import { twoPolls } from '../browser.mjs';
import { PROGRAM, REGIONS, until } from '../cluster.mjs';
import { suite } from './suite.mjs';

const context = suite(async cluster => {
  // A node deletes nothing until the receipts from before its start have expired.
  Object.assign(cluster.env, { ROADSTEAD_TEST__RECEIPT_TTL: '20', ROADSTEAD_TEST__GC_EVERY: '3600000' });
  await cluster.begin();
  await cluster.grow();
});
const { cluster, button, go, look, openAction, row, testAction } = context;

const text = pattern => context.page.locator('main').getByText(pattern);
const submit = () => context.dialog.locator('button.main').click();
const isPaused = async () => Boolean((await cluster.api('GET', '/garbage?limit=0')).paused);
const drills = () => cluster.api('GET', '/drills');

function resumeAfter(t) {
  t.after(() => cluster.api('DELETE', '/garbage/pause'));
}

async function pause(t) {
  await cluster.api('PUT', '/garbage/pause');
  resumeAfter(t);
}

/** Runs the CLI as the administrator, and returns its exit code and output. */
const cli = (...args) => new Promise(resolve => execFile(PROGRAM,
  [...args, '--server', REGIONS.map((_, region) => cluster.url(region)).join(), '--user', `admin:${cluster.password}`],
  (error, stdout, stderr) => resolve({ code: error?.code ?? 0, output: stdout + stderr })));

/** Pushes one image under `count` tags to a repository whose only replica is in the first region. */
async function pushSoleReplica(repository, count) {
  const { code, output } = await cli('policy', 'set', repository, 'ack=1', 'copies=1', `regions=${REGIONS[0]}`);
  assert.equal(code, 0, output);
  const { digest } = await cluster.image(repository, { size: 100 });
  const manifest = await (await cluster.ask('GET', `/v2/${repository}/manifests/${digest}`)).json();
  await Promise.all(Array.from({ length: count }, (_, n) => cluster.manifest(repository, `v${String(n).padStart(3, '0')}`, manifest)));
  return manifest;
}

test('a status without evidence says so', async () => {
  await go('storage');
  await row('Garbage collection runs', 'us-east').getByText('none since the node started').waitFor();
  await row('Integrity checks', 'us-east').getByText('none yet').waitFor();
  await look('storage-new');
  await go('risk');
  await text('No blobs are stored yet.').waitFor();
});

testAction('pause-gc', { prepare: resumeAfter, path: 'storage', label: 'Pause …', stored: async () => assert.ok(await isPaused()) });

testAction('resume-gc', { prepare: pause, path: 'storage', label: 'Resume …', stored: async () => assert.ok(!await isPaused()) });

testAction('run-gc', {
  prepare: () => until('no obstacle', async () => (await cluster.api('GET', '/garbage?limit=0')).regions.every(region => !region.obstacle)),
  path: 'storage', label: 'Run GC now …', result: ['Garbage collection has finished.', /ap-south: deleted 0 blobs/],
  stored: async () => assert.deepEqual((await cluster.api('GET', '/garbage/run')).regions.map(run => run.ended), [1, 1, 1]),
});

test('a pause of garbage collection is reported by a run, survives a reload, and offers only its end', async t => {
  const { page, dialog } = context;
  await go('storage');
  await openAction('Run GC now …');
  assert.equal(await button('Resume …').count(), 0);
  await pause(t);
  await dialog.getByText('This item has changed').waitFor();
  await submit();
  await dialog.getByText('did not succeed in ap-south, eu-west, and us-east').waitFor();
  await dialog.getByText(/us-east: .*garbage collection was paused by admin/).waitFor();
  await look('gc-blocked');
  await page.reload();
  await text(/Paused: .* by admin/).waitFor();
  assert.deepEqual(await Promise.all(['Resume …', 'Pause …', 'Run GC now …'].map(label => button(label).count())), [1, 0, 0]);
  await button('Dry run').click();
  await row('Dry run results', 'eu-west').getByText('paused by admin').waitFor();
  await look('storage-paused');
  await cluster.api('DELETE', '/garbage/pause');
  await row('Dry run results', 'eu-west').waitFor({ state: 'detached' });
});

testAction('run-check', {
  path: 'storage', label: 'Run check now …', fields: { Region: 'us-east' }, result: ['The integrity check has finished.', /us-east: read 0 files/],
  async stored() {
    const { regions } = await cluster.api('GET', '/scrub');
    assert.deepEqual(regions.filter(region => region.last?.asked).map(region => region.name), ['us-east']);
  },
});

test('preflight results belong to the drill that the form shows', async () => {
  const { page } = context, passed = text('All checks passed.'), run = button('Run preflight checks');
  await cluster.healthy(REGIONS.length);
  await go('drills');
  await page.getByLabel(/^Region/).selectOption('us-east');
  await page.getByLabel('Scenario').selectOption('region-drain');
  await run.click();
  await passed.waitFor();
  await look('drill-plan');
  await page.getByLabel('Scenario').selectOption('broken-link');
  await passed.waitFor({ state: 'detached' });
  await page.getByLabel('Peer region').selectOption('us-east');
  await run.click();
  await page.getByRole('alert').getByText('both ends of the link').waitFor();
  assert.equal(await text(/All checks passed|roadstead drill run/).count(), 0);

  await page.getByLabel('Scenario').selectOption('region-drain');
  await run.click();
  await passed.waitFor();
  await page.route('**/api/v1/drills/plan', route => route.abort());
  await run.click();
  await page.getByRole('alert').getByText('Failed to run the checks.').waitFor();
  assert.equal(await passed.count(), 0);
});

testAction('end-maintenance-from-drills', {
  prepare: () => cluster.api('PUT', '/maintenance', { region: 'us-east' }),
  path: 'drills', label: 'End now', stored: async () => assert.equal((await drills()).running, null),
});

test('a running drill shows its own duration and events', async t => {
  const { page } = context;
  /** Starts a drill that moves the leader, and waits until the console has seen that. */
  const moveLeader = async () => {
    await cluster.healthy(REGIONS.length);
    const { id, region } = await cluster.api('POST', '/drills', { scenario: 'leader-move', seconds: 100 });
    await cluster.api('PUT', `/drills/${id}`, { away: true });
    await until('another leader', async () => ![region, null].includes((await cluster.api('GET', '/status')).leader));
    await twoPolls(page);
    return id;
  };
  await go('regions');
  await twoPolls(page);
  await cluster.api('DELETE', `/drills/${await moveLeader()}`);
  const id = await moveLeader(), moves = page.locator('.events').getByText('is the leader');
  t.after(() => cluster.api('DELETE', `/drills/${id}`));
  await moves.nth(1).waitFor();
  await go('drills');
  await text('The fault lasts 100 s.').waitFor();
  assert.equal(await moves.count(), 1);
  assert.equal(await page.locator('section.health').getByText(/\d+ min/).count(), 0);
  await look('drill-running');
});

let command;
testAction('abort-drill', {
  async prepare() {
    await cluster.healthy(REGIONS.length);
    command = cli('drill', 'run', 'region-drain', '--region', 'us-east', '--for', '3m');
    await until('the drill', async () => (await drills()).running);
  },
  path: 'drills', label: 'End now', result: ['The drill was aborted, and is listed under Reports.'],
  async stored() {
    const { code, output } = await command;
    assert.match(output, /the drill was ended before this command had finished it/);
    assert.equal(code, 1, output);
    const { running, reports: [report] } = await drills();
    assert.deepEqual([running, report.unfinished, report.seconds, report.problems[0]], [null, 'aborted', 180, 'admin ended the drill']);
    await button('Close', context.dialog).click();
    await text('aborted: region-drain of us-east, ').click();
    await context.page.locator('details[open]').getByText('admin ended the drill').waitFor();
    await look('drill-aborted');
  },
});

test('Risk keeps its region and page in the address, and its advice adds a replica', async () => {
  const { page } = context, tags = page.getByRole('list', { name: 'Tags at risk' }).getByRole('link');
  await pushSoleReplica('solo/app', 101);
  await go('risk');
  await text(/but 3 blobs have only one/).waitFor();
  await page.getByRole('radio', { name: 'us-east' }).check();
  await page.reload();
  await text('All images would remain available without us-east').waitFor();
  await page.getByRole('radio', { name: 'eu-west' }).check();
  await button('Next page').click();
  await text('Page 2 of 2').waitFor();
  await look('risk');
  await tags.getByText('solo/app:v100').click();
  await page.locator('main[data-page^="image/"]').waitFor();
  await page.goBack();
  await text('Page 2 of 2').waitFor();
  assert.deepEqual(await tags.allTextContents(), ['solo/app:v100']);

  const advice = await text('roadstead policy set').textContent();
  const { code, output } = await cli(...advice.replace('OTHER_REGION', 'us-east').split(' ').slice(1));
  assert.equal(code, 0, output);
  await until('a second replica', async () => (await cluster.api('GET', '/risk')).regions.every(loss => !loss.unpullable_tags.length));
  await go('risk?lose=nowhere');
  await page.reload();
  await text('No region named nowhere stores images').waitFor();
  await text('All blobs are fully replicated.').waitFor();
});

test('the audit log keeps its filters and length in the address', async () => {
  const { page } = context, rows = page.getByRole('region', { name: 'Audit log' }).locator('tbody tr');
  await pushSoleReplica('logged/app', 101);
  await go('audit');
  await page.getByLabel('Time range').selectOption('Last hour');
  await page.getByLabel('Search').fill('Logged/app:v');
  await text(/^101 events/).waitFor();
  await button('Show more').click();
  await go('storage');
  for (const restore of [() => page.goBack(), () => page.reload()]) {
    await restore();
    await rows.nth(100).waitFor();
    assert.equal(await rows.count(), 101);
    assert.equal(await page.getByLabel('Search').inputValue(), 'Logged/app:v');
    await text('roadstead audit --since 1h').waitFor();
  }
  await page.getByLabel('Search').fill('logged/app:v00');
  await text(/^10 events/).waitFor();
  await look('audit');
  // The name of a field is no match.
  await page.getByLabel('Search').fill('outcome');
  await text('No events found.').waitFor();
});

test('a check reports a lost blob, and a check and a run name the region that did not respond', async () => {
  const { dialog } = context, { layers: [{ digest }] } = await pushSoleReplica('lost/app', 1);
  const files = await readdir(join(cluster.dir, REGIONS[0]), { recursive: true, withFileTypes: true });
  for (const file of files.filter(file => file.isFile() && file.name.includes(digest.slice(-40)))) await rm(join(file.parentPath, file.name));
  await go('storage');
  await openAction('Run check now …');
  await submit();
  await dialog.getByText('did not succeed in eu-west.').waitFor();
  await dialog.getByText(/eu-west: .*no region has an intact replica of 1 blob/).waitFor();
  await look('check-failed');
  await button('Close', dialog).click();
  await text('Affected images: lost/app:v000').waitFor();

  await cluster.lose('ap-south');
  for (const label of ['Run GC now …', 'Run check now …']) {
    await openAction(label);
    await submit();
    await dialog.getByText('did not succeed in ap-south').waitFor();
    await dialog.getByText('ap-south: no response').waitFor();
    await button('Close', dialog).click();
  }
  await look('storage-damaged');
});
