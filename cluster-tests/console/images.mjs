// Tests tag lists and the image page, as a registry administrator and as the user of one prefix.

import assert from 'node:assert/strict';
import { generateKeyPairSync, sign } from 'node:crypto';
import { test } from 'node:test';
import { accessible, login, openMenu } from './browser.mjs';
import { until } from './cluster.mjs';

const MANIFEST = 'application/vnd.oci.image.manifest.v1+json';
const EMPTY_INDEX = { mediaType: 'application/vnd.oci.image.index.v1+json', manifests: [] };
const PASSWORD = 'a gallery password';
/** One more than fits on a page. */
const TAG_COUNT = 51;

/** Pushes a cosign signature of `image`, and returns the public key in the format of the `signed-by` policy. */
async function pushSignature(cluster, repository, image) {
  const { publicKey, privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' });
  const critical = { identity: {}, image: { 'docker-manifest-digest': image.digest }, type: 'cosign container image signature' };
  const payload = Buffer.from(JSON.stringify({ critical, optional: null }));
  const artifactType = 'application/vnd.dev.cosign.simplesigning.v1+json';
  const layer = await cluster.blob(repository, payload, artifactType);
  layer.annotations = { 'dev.cosignproject.cosign/signature': sign('sha256', payload, privateKey).toString('base64') };
  const config = await cluster.blob(repository, Buffer.from('{}'), 'application/vnd.oci.empty.v1+json');
  await cluster.manifest(repository, undefined, { mediaType: MANIFEST, artifactType, config, layers: [layer], subject: image });
  return publicKey.export({ type: 'spki', format: 'der' }).toString('base64');
}

async function fill(cluster) {
  for (const [name, grant] of [['gus', 'gallery/*:pull,push,delete'], ['rita', 'gallery/*:pull']]) {
    await cluster.api('PUT', `/accounts/${name}`, { kind: 'user', password: PASSWORD, grants: [{ grant }] });
  }
  await cluster.manifest('gallery/many', 'm-oldest', EMPTY_INDEX);
  await Promise.all(Array.from({ length: TAG_COUNT - 2 }, (_, n) => cluster.manifest('gallery/many', `pr-${n}`, EMPTY_INDEX)));
  const signed = await cluster.image('gallery/guarded', { tag: 'v1', size: 100 });
  await cluster.image('gallery/guarded', { tag: 'dev', size: 100 });
  const key = await pushSignature(cluster, 'gallery/guarded', signed);
  await cluster.api('PUT', '/policies/gallery/guarded', { 'signed-by': key, unsigned: 'refuse', immutable: 'v*' });
  await cluster.api('PUT', '/holds/gallery/guarded:v1', { until_ms: Date.now() + 86_400_000 });
  const config = await cluster.blob('gallery/chart', Buffer.from('{"name":"chart"}'), 'application/vnd.cncf.helm.config.v1+json');
  const layer = await cluster.blob('gallery/chart', Buffer.from('chart'), 'application/vnd.cncf.helm.chart.content.v1.tar+gzip');
  await cluster.manifest('gallery/chart', '1.2.0_build5', { mediaType: MANIFEST, config, layers: [layer] });
  const binned = await cluster.manifest('gallery/binned', 'v1', EMPTY_INDEX);
  await cluster.ask('DELETE', `/v2/gallery/binned/manifests/${binned.digest}`);
  await cluster.manifest('gallery/many', 'n-newest', EMPTY_INDEX);
}

/** Lets `change` edit the server's JSON responses to the requests that match `url`. */
const editResponses = (page, url, change) => page.route(url, async route => {
  const response = await route.fetch(), json = await response.json();
  if (response.ok()) change(json);
  await route.fulfill({ response, json });
});

/** Registers the tests. `current` returns the shared cluster, and the running test's page, on which `admin` is logged in. */
export function imageTests({ current, go, row, button, act }) {
  let filled;
  const testAs = (user, title, run) => test(`${title}: ${user}`, async () => {
    const { page, cluster } = current();
    await (filled ??= fill(cluster));
    if (user !== 'admin') {
      await button('Log out').click();
      await login(page, user, PASSWORD);
    }
    await run(page, cluster);
  });
  const tagRow = (repository, tag) => {
    const { page } = current();
    return page.getByRole('region', { name: `Tags of ${repository}` }).getByRole('row').filter({ has: page.getByRole('link', { name: tag, exact: true }) });
  };
  const open = async path => {
    await go(path);
    await current().page.getByRole('heading', { level: 1, name: path.slice(path.indexOf('/') + 1), exact: true }).waitFor();
  };
  /** Reloads the page if necessary, because a busy server reports the pull checks that miss its deadline as unknown. */
  const showsBadges = (within, labels) => until(`the badges ${labels}`, async () => {
    await within.waitFor();
    if (String(await within.locator('.badge').allTextContents()) === String(labels)) return true;
    await current().page.reload();
  });
  const tagsOf = async (cluster, repository) => (await cluster.api('GET', `/repositories/${repository}`)).tags.map(({ tag }) => tag);

  for (const user of ['admin', 'gus']) {
    testAs(user, 'tags are searched, sorted and paged, and show badges and commands', async page => {
      const links = page.getByRole('region', { name: 'Tags of gallery/many' }).getByRole('link');
      const shows = (first, count) => until(`${count} tags from ${first}`, async () => {
        const tags = await links.allTextContents();
        return tags[0] === first && tags.length === count;
      });
      await open('images/gallery/many');
      await shows('n-newest', TAG_COUNT - 1);
      await button('Next page').click();
      await shows('m-oldest', 1);
      await page.getByLabel('Sort by').selectOption('oldest');
      await shows('m-oldest', TAG_COUNT - 1);
      await page.getByLabel('Sort by').selectOption('name');
      await page.getByLabel('Search tags').fill('PR-4');
      await shows('pr-4', 10);
      await page.getByText('roadstead image list gallery/many --sort name --search=PR-4').waitFor();
      await tagRow('gallery/many', 'pr-4').getByText('none recorded').waitFor();

      await open('images/gallery/guarded');
      const [v1, dev] = ['v1', 'dev'].map(tag => tagRow('gallery/guarded', tag));
      await showsBadges(v1, ['signed', 'immutable', 'held']);
      await showsBadges(dev, ['blocked', 'unsigned']);
      assert.deepEqual([await v1.getByText('Delete …').count(), await dev.getByText('Delete …').count()], [0, 1]);
      await accessible(page);
      await open('image/gallery/guarded:v1');
      await showsBadges(page.locator('.badges'), ['signed', 'immutable', 'held']);
      await page.getByText('A legal hold protects this image').waitFor();
      await open('image/gallery/guarded:dev');
      await showsBadges(page.locator('.badges'), ['blocked', 'unsigned']);
      await page.getByText('Pulls are denied:', { exact: true }).waitFor();

      // The cluster tests cover scans and the reporting of pulls, which take long.
      await editResponses(page, '**/api/v1/repositories/gallery/chart?limit=50*', ({ tags: [tag] }) => {
        tag.badges.severity = 'high';
        tag.pulled_at_ms = Date.now() - 3 * 86_400_000;
      });
      await open('images/gallery/chart');
      const chart = tagRow('gallery/chart', '1.2.0_build5');
      await showsBadges(chart, ['vulnerable: high']);
      await chart.getByText('3 days ago').waitFor();

      await open('image/gallery/chart:1.2.0_build5');
      await page.getByText(/^helm pull oci:\/\/[\d.:]+\/gallery\/chart --version 1\.2\.0\+build5 --plain-http$/).waitFor();
      assert.equal(await page.getByText('docker pull').count(), 0);
    });

    testAs(user, 'an image is promoted, deleted and restored', async (page, cluster) => {
      const [name, promoted] = [`gallery/${user}`, `gallery/${user}-prod`];
      const image = await cluster.image(name, { tag: 'v1', size: 100 });
      await open(`images/${name}`);
      await editResponses(page, '**/api/v1/copy', copied => copied.warnings.push('a <b>warning</b>'));
      const pending = { status: 503, json: { error: { code: 'STILL_FETCHING', message: 'the copy is not finished', next: 'copy it again' } } };
      await page.route('**/api/v1/copy', route => route.fulfill(pending), { times: 2 });
      await openMenu(page);
      const dialog = await act('Promote …', { 'Destination repository': promoted, 'Destination tag': 'stable' });
      await dialog.getByRole('link', { name: `${promoted}:stable` }).waitFor();
      await dialog.getByText('a <b>warning</b>').waitFor();
      await button('Close').click();
      assert.equal((await cluster.api('GET', `/contents/${promoted}:stable`)).digest, image.digest);

      // Deleting the only tag empties the repository, whose recycle bin must stay reachable.
      await openMenu(page);
      await button('Delete …').click();
      await dialog.getByText('This deletes 1 tag and 1 manifest').waitFor();
      await button('Cancel').click();
      await openMenu(page);
      await act('Delete …');
      await page.getByText(`roadstead undelete ${name}:v1`).waitFor();
      await page.reload();
      await act('Restore …', {}, row('Recycle bin', 'v1'));
      await tagRow(name, 'v1').waitFor();

      // A tag that is pushed after the preview must not be deleted unseen.
      await open(`image/${name}:v1`);
      await openMenu(page);
      await button('Delete image …').click();
      await dialog.getByText('This deletes 1 tag and 1 manifest').waitFor();
      const manifest = await (await cluster.ask('GET', `/v2/${name}/manifests/v1`, undefined, { accept: MANIFEST })).json();
      await cluster.manifest(name, 'v2', manifest);
      await dialog.locator('button.main').click();
      await dialog.getByRole('alert').getByText('changed after the preview').waitFor();
      await button('Cancel').click();
      await openMenu(page);
      await act('Delete image …');
      await assert.rejects(cluster.api('GET', `/contents/${name}:v2`), /404/);
      await act('Undo …');
      await page.getByRole('heading', { name: 'Pull command' }).waitFor();
      assert.deepEqual(await tagsOf(cluster, name), ['v1', 'v2']);
    });
  }

  testAs('admin', 'a signature is listed under its image, also on a phone', async (page, cluster) => {
    const image = await cluster.image('gallery/cosign', { tag: 'v1', size: 100 });
    const tag = `${image.digest.replace(':', '-')}.sig`;
    await cluster.image('gallery/cosign', { tag, size: 100 });
    await page.setViewportSize({ width: 390, height: 800 });
    await open('images/gallery/cosign');
    const v1 = tagRow('gallery/cosign', 'v1');
    await openMenu(page);
    for (const element of [v1.locator('time').first(), button('Promote …'), button('Delete …')]) {
      const { x, width } = await element.boundingBox();
      assert.ok(x + width <= 390);
    }
    await v1.getByRole('link', { name: 'signature' }).click();
    await button('Actions for this signature').waitFor();
    await openMenu(page);
    await button('Delete signature …').waitFor();
    assert.equal(await button('Promote …').count(), 0);
    await open('image/gallery/cosign:v1');
    await button('Delete …', row('Attached artifacts', 'signature')).click();
    await page.getByText('Deleting it may block pulls of that image').waitFor();
    await page.getByRole('dialog').locator('button.main').click();
    await page.getByText('No attached artifacts.').waitFor();
    assert.deepEqual(await tagsOf(cluster, 'gallery/cosign'), ['v1']);
    await act('Undo …');
    await row('Attached artifacts', 'signature').waitFor();
  });

  testAs('admin', 'images are found by tag, digest and CVE', async (page, cluster) => {
    const { digest } = await cluster.api('GET', '/contents/gallery/guarded:dev');
    const results = page.getByRole('region', { name: 'Matching images' });
    await go('images');
    for (const [text, expected] of [['web:v1.4', 'v1.4.0'], [digest.slice(0, 20), 'dev'], ['cve-2021-44228', 'unknown: not scanned']]) {
      await page.getByRole('searchbox').fill(text);
      await results.getByText(expected, { exact: true }).first().waitFor();
    }
    await accessible(page);
  });

  testAs('admin', 'the actions menu works with the keyboard', async page => {
    const reaches = async (key, label) => {
      await page.keyboard.press(key);
      await page.locator(':focus').getByText(label, { exact: true }).waitFor();
    };
    await open('image/gallery/guarded:dev');
    for (const opensDialog of [false, true]) {
      await button('Actions for').press('Enter');
      await reaches('ArrowDown', 'Promote …');
      await reaches('Tab', 'Delete tag …');
      await accessible(page);
      if (opensDialog) {
        await page.keyboard.press('Enter');
        await page.getByRole('dialog').waitFor();
      }
      await reaches('Escape', 'Actions');
      await button('Promote …').waitFor({ state: 'hidden' });
    }
  });

  testAs('admin', 'a legal hold is placed and released', async (page, cluster) => {
    await cluster.image('gallery/evidence', { tag: 'v1', size: 100 });
    const year = new Date().getUTCFullYear() + 1;
    await open('image/gallery/evidence:v1');
    await openMenu(page);
    await act('Place hold …', { 'Last day': `${year}-12-31` });
    await openMenu(page);
    await page.getByText(`Held through ${year}-12-31 (UTC) by admin.`).waitFor();
    const { holds } = await cluster.api('GET', '/holds');
    assert.equal(holds.find(hold => hold.repository === 'gallery/evidence').until_ms, Date.UTC(year + 1, 0));
    await act('Release hold …', { 'Type release': 'release' });
    await openMenu(page);
    await button('Delete image …').waitFor();
  });

  testAs('rita', 'a user who may only pull is offered no action', async page => {
    for (const [path, heading] of [['images/gallery/guarded', 'Last pull'], ['image/gallery/guarded:dev', 'Event']]) {
      await open(path);
      await page.getByRole('columnheader', { name: heading }).waitFor();
      assert.equal(await button(/…$|^Actions/).count(), 0);
    }
    await go('usage');
    await page.getByRole('region', { name: 'Recycle bin' }).getByText('gallery/binned:v1').waitFor();
    assert.equal(await button(/…$/).count(), 0);
  });

  testAs('rita', 'a repository shows its visibility and a pull command', async (page, cluster) => {
    await cluster.api('PUT', '/policies/gallery/open', { visibility: 'public' });
    for (const [name, label] of [['gallery/open', 'Public'], ['gallery/closed', 'Private']]) {
      await cluster.image(name, { tag: 'v1', size: 100 });
      await open(`images/${name}`);
      await page.getByText(label, { exact: true }).waitFor();
      await page.getByText(`docker pull ${new URL(page.url()).host}/${name}:v1`).waitFor();
    }
    await cluster.api('PUT', '/policies/gallery/closed', { visibility: 'public' });
    await page.getByText('Public', { exact: true }).waitFor({ timeout: 30_000 });
    await cluster.image('gallery/open/nested', { tag: 'v1', size: 100 });
    await go('images');
    assert.match(await row('Repositories', 'gallery/closed').innerText(), /Public[^]*\s1\s+[\d.]+ (Ki)?B$/);
    assert.match(await row('Repositories', 'gallery/open').innerText(), /\s1\s+–$/);
  });

  testAs('admin', 'a pulled image is blocked and unblocked', async (page, cluster) => {
    await cluster.image('incident/app', { tag: 'v1', size: 100 });
    const pull = () => cluster.ask('GET', '/v2/incident/app/manifests/v1');
    await pull();
    await open('images/incident/app');
    await page.getByText('1 pull in 30 days').waitFor();
    await open('image/incident/app:v1');
    await page.getByRole('region', { name: 'Pulls', exact: true }).getByText('admin').waitFor();
    await openMenu(page);
    await button('Block image …').click();
    const dialog = page.getByRole('dialog');
    await dialog.getByLabel('Reason').fill('<b>INC-1</b>');
    await button('Preview', dialog).click();
    await dialog.getByText('incident/app:v1').waitFor();
    await accessible(page);
    await dialog.locator('button.main').click();
    await page.getByText('administrator: <b>INC-1</b>').first().waitFor();
    await assert.rejects(pull);
    await go('policies');
    await button('Unblock …').click();
    await dialog.locator('button.main').click();
    await page.getByText('No image is blocked.').waitFor();
    await pull();
  });

  testAs('admin', 'replication is not offered for a region that a policy excludes', async (page, cluster) => {
    const { regions } = await cluster.api('GET', '/status');
    await cluster.api('PUT', '/policies/gallery/resident', { regions: regions.slice(0, 2).map(({ name }) => name).join(','), copies: '2' });
    await cluster.image('gallery/resident', { tag: 'v1', size: 100 });
    await open('image/gallery/resident:v1');
    const excluded = row('Replication status of gallery/resident:v1', regions[2].name);
    await excluded.getByText('excluded by the regions policy').waitFor();
    assert.equal(await button('Replicate …', excluded).count(), 0);
  });
}
