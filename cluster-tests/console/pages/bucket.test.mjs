// The pages of a region that stores its blobs in an S3 bucket, while the bucket works and while it is stopped.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { REGIONS, until } from '../cluster.mjs';
import { daemonPort, startDaemon } from './daemon.mjs';
import { suite } from './suite.mjs';

const [REGION] = REGIONS;
const PAGES = ['regions', `regions/${REGION}`, 'risk', 'storage', 'usage', 'images', 'images/shop/web', 'image/shop/web:v1'];
const OUTAGE_TIMEOUT_MS = 120_000;

const dir = await mkdtemp(join(tmpdir(), 'roadstead-bucket-'));
const port = await daemonPort();
let bucket, image;

async function startBucket() {
  const goEnv = name => execFileSync('go', ['env', name], { encoding: 'utf8' }).trim();
  const program = join(goEnv('GOBIN') || join(goEnv('GOPATH'), 'bin'), 'gofakes3');
  bucket = await startDaemon(program, ['-backend', 'bolt', '-bolt.db', join(dir, 'objects'), '-host', `127.0.0.1:${port}`,
    ...bucket ? [] : ['-initialbucket', 'images']], port);
}

const context = suite(async cluster => {
  await startBucket();
  // The node must not see the credentials or the endpoint of a real account.
  for (const name of Object.keys(process.env).filter(name => name.startsWith('AWS_'))) cluster.env[name] = undefined;
  Object.assign(cluster.env, {
    ROADSTEAD_BLOBS__STORE: `s3://images/${REGION}`, ROADSTEAD_BLOBS__ENDPOINT: `http://127.0.0.1:${port}`,
    AWS_ACCESS_KEY_ID: 'test', AWS_SECRET_ACCESS_KEY: 'test',
  });
  await cluster.begin();
  image = await cluster.image('shop/web', { tag: 'v1' });
});
const { cluster, go } = context;

after(async () => {
  await bucket?.stop();
  await rm(dir, { recursive: true });
});

const fact = name => context.page.locator('.facts > div').filter({ has: context.page.getByText(name, { exact: true }) }).locator('dd');
const waitForBucket = state => until(`a bucket that is ${state}`, async () => {
  const { read, write } = (await cluster.api('GET', `/regions/${REGION}`)).object_storage;
  return read.state === state && write.state === state;
}, OUTAGE_TIMEOUT_MS);

/** Opens each page, and runs `check` once it has loaded. */
async function visitPages(state, check) {
  const { page } = context;
  for (const path of PAGES) {
    await go(path);
    await page.locator(`main[data-page="${path}"] h1`).waitFor();
    await page.waitForFunction(() => !document.body.innerText.includes('Loading '));
    await check(path);
    await context.look(`bucket-${state}-${path}`);
  }
}

test('a region on a working bucket shows the bucket, and no problem', async () => {
  const { page } = context;
  const { layers } = await (await cluster.ask('GET', `/v2/shop/web/manifests/${image.digest}`)).json();
  const objects = await (await fetch(`http://127.0.0.1:${port}/images`)).text();
  assert.ok(layers.every(({ digest }) => objects.includes(digest.split(':')[1])), objects);
  await waitForBucket('ok');
  await visitPages('ok', async path => assert.deepEqual(await page.locator('.problem').allTextContents(), [], path));
  await go(`regions/${REGION}`);
  for (const name of ['Bucket reads', 'Bucket writes']) await fact(name).getByText(/^ok/).waitFor();
  await fact('Free space (local disk)').waitFor();
});

test('every page says that pushes fail while the bucket is stopped, until it is back', async () => {
  const { page } = context, outage = page.getByText(`Pushes fail in ${REGION}`).first();
  await bucket.stop();
  await waitForBucket('failing');
  await visitPages('stopped', () => outage.waitFor());

  await go('risk');
  await page.getByText('1 tag cannot be pulled now').waitFor();
  await page.getByText(`The storage of ${REGION} is failing`).waitFor();
  await go('image/shop/web:v1');
  await context.row('Replication status of shop/web:v1', REGION).getByText('cannot read its bucket').waitFor();
  await go('regions');
  const { next_step: step } = (await cluster.api('GET', '/status')).conditions.find(({ code }) => code === 'bucket_failing');
  await page.getByText(step).waitFor();
  await go(`regions/${REGION}`);
  await page.locator('h1').getByText('bucket failing').waitFor();
  for (const name of ['Bucket reads', 'Bucket writes']) await fact(name).getByText(/^failing \(last error/).waitFor();

  await startBucket();
  await waitForBucket('ok');
  await outage.waitFor({ state: 'detached' });
  await fact('Bucket writes').getByText(/^ok/).waitFor();
  await cluster.image('shop/web', { tag: 'v2' });
});
