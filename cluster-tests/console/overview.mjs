// Browser tests of the overview's picture and banner. console.test.mjs has those that stop real regions.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { accessible } from './browser.mjs';
import { REGIONS, until } from './cluster.mjs';
import { contains, overlaps, pairs } from './geometry.mjs';
import { PLACES, addCondition, healthyStatus, placeOf, shareOf } from './statuses.mjs';

const CITIES = Object.keys(PLACES);
/** Names of the maximum length, with the widest letters and no place to wrap. */
const LONG_NAMES = CITIES.map((_, index) => `${'wm'.repeat(19)}w${index}`);

/** Returns the status of regions at `cities`, with a long problem in the second one and a relayed link between the first two. */
function troubledStatus(names, cities) {
  const status = healthyStatus(names);
  status.regions.forEach((region, index) => (region.place = placeOf(cities[index % cities.length])));
  status.regions[1].blobs_missing = 1_234_567;
  status.regions[1].share = shareOf(4, 6, 6000);
  addCondition(status, 'registry_certificate_invalid', { region: names[1], pulls: 'no', pushes: 'no', cause: 'certificate' });
  status.broken_links = [{ from: names[0], to: names[1], relays: [names[2]] }];
  return status;
}

const LAYOUTS = {
  'three neighbors': healthyStatus(CITIES.slice(0, 3)),
  'six cities': troubledStatus(CITIES.slice(0, 6), CITIES),
  'seven cities': troubledStatus(CITIES, CITIES),
  'five regions at one location': troubledStatus(CITIES.slice(0, 5), ['frankfurt']),
  'seven long names': troubledStatus(LONG_NAMES, CITIES),
  'seven long names without locations': troubledStatus(LONG_NAMES, [null]),
  'twenty regions': troubledStatus(Array.from({ length: 20 }, (_, index) => `r${index}`), CITIES),
};

/** Returns the rendered boxes of the picture, its markers, its labels and their lines of text, and points along its links. Runs in the browser. */
async function measure() {
  // The picture needs a frame to measure its labels.
  for (let frame = 0; frame < 3; frame++) await new Promise(requestAnimationFrame);
  const all = selector => [...document.querySelectorAll(selector)], boxOf = element => element.getBoundingClientRect().toJSON();
  const linesOf = label => {
    const walker = document.createTreeWalker(label, NodeFilter.SHOW_TEXT), range = new Range(), lines = [];
    while (walker.nextNode()) {
      range.selectNode(walker.currentNode);
      lines.push(...[...range.getClientRects()].map(line => line.toJSON()));
    }
    return lines;
  };
  const picture = boxOf(document.querySelector('.picture'));
  const pointsOf = path => Array.from({ length: 50 }, (_, index) => path.getPointAtLength(path.getTotalLength() * index / 50))
    .map(({ x, y }) => ({ x: picture.x + x, y: picture.y + y, width: 0, height: 0 }));
  return {
    picture, markers: all('.marker').map(boxOf), points: all('.picture .edge, .callout').flatMap(pointsOf),
    labels: all('.picture a').map(label => ({ ...boxOf(label), lines: linesOf(label) })),
    overflow: document.documentElement.scrollWidth - innerWidth,
  };
}

/** Returns the word, the outline and the color of the level inside `locator`. */
const appearance = locator => locator.evaluate(element => ({
  word: element.querySelector('.level-tag, .problems').textContent.trim(),
  outline: element.querySelector('.shape path').getAttribute('d'),
  color: getComputedStyle(element.querySelector('.shape')).fill,
}));

function isRed(color) {
  const [red, green, blue] = color.match(/\d+/g).map(Number);
  return red > 1.5 * green && Math.abs(green - blue) < 20;
}

export function overviewTests({ current, row, remember }) {
  const label = name => current().page.locator('.picture').getByRole('link', { name: new RegExp(`^${name}`) });

  /** Reloads the page, and answers its status requests with the results of `next`. */
  async function show(next) {
    const { page } = current();
    await page.unroute('**/api/v1/status');
    await page.route('**/api/v1/status', route => route.fulfill({ json: next() }));
    await page.reload();
    await page.locator('.picture').waitFor();
  }

  test('the map of a healthy cluster shows replication and no links, and the table has the latencies', async () => {
    const { page, cluster } = current();
    // `fill` pushes the three blobs of data/reports to the first region with `copies=1`. For screenshots, every region has them.
    const omitted = name => name === REGIONS[0] || process.env.ROADSTEAD_PICTURES ? 0 : 3;
    let regions;
    await until('every region has all other blobs', async () => {
      ({ regions } = await cluster.api('GET', '/status'));
      return regions.every(({ name, share }) => share && share.total_blobs - share.stored_blobs === omitted(name));
    });
    const bytesOf = name => regions.find(region => region.name === name).bytes_held;
    for (const name of REGIONS) {
      const share = omitted(name) ? `${Math.floor(100 * (bytesOf(name) / bytesOf(REGIONS[0])))}% stored` : 'complete';
      await label(name).and(page.locator('.level-ok')).getByText(`up to date, ${share}`).waitFor();
    }
    await page.locator('.world .edge').first().waitFor({ state: 'detached' });
    assert.doesNotMatch(await page.locator('.map').innerText(), /\bms\b|region place/);
    await row('Regions', 'eu-west').getByText(/^us-east [\d.]+ ms$/).waitFor();
  });

  test('one region without a location turns the map into a diagram, with the command that places it', async () => {
    const { page } = current();
    await show(() => healthyStatus(['frankfurt', 'singapore', 'virginia']));
    assert.equal(await page.locator('.diagram').getByRole('link').count(), 3);
    assert.equal(await page.locator('.land').count(), 0);
    assert.equal(await page.locator('.map .command code').textContent(), 'roadstead region place virginia LOCATION');
    await remember();
    await accessible(page);
  });

  test('a backfill shows what the region lacks, and a transfer only until it ends', async () => {
    const { page } = current(), status = healthyStatus(['ashburn', 'frankfurt', 'singapore']);
    Object.assign(status.regions[2], { blobs_held: 3, blobs_missing: 7, share: shareOf(3, 7, 180) });
    let bytes = 0, step = 1 << 20;
    await show(() => ({ ...status, traffic: [{ from: 'singapore', to: 'ashburn', bytes: 5 }, { from: 'ashburn', to: 'singapore', bytes: bytes += step }] }));
    await label('singapore').getByText('lacks 7 blobs').waitFor();
    for (const name of ['30%', '3 min']) await row('Regions', 'singapore').getByRole('cell', { name, exact: true }).waitFor();
    await page.locator('.legend').getByText(/Transferring .*\/s/).waitFor();
    assert.equal(await page.locator('.picture .edge').count(), 1);
    assert.match(await page.locator('.arrowhead').getAttribute('transform'), /rotate\(-?\d\d?\./, 'the arrow points east');
    step = 0;
    await page.locator('.picture .edge').waitFor({ state: 'detached' });
  });

  for (const colorScheme of ['light', 'dark']) {
    test(`a condition that stops requests is red, and has another symbol and word than a warning: ${colorScheme}`, async () => {
      const { page } = current(), status = healthyStatus(['ashburn', 'frankfurt', 'singapore']);
      await page.emulateMedia({ colorScheme });
      const parts = (region, code) => Promise.all([
        page.locator('.headline'), page.getByRole('listitem').filter({ hasText: `message of ${code}` }), label(region),
      ].map(appearance));
      addCondition(status, 'disk_low', { region: 'frankfurt', severity: 'warning' });
      await show(() => status);
      const warnings = await parts('frankfurt', 'disk_low');
      addCondition(status, 'volume_stalled', { region: 'singapore', pushes: 'no', cause: 'stalled_disk' });
      await show(() => status);
      const failures = await parts('singapore', 'volume_stalled');
      assert.deepEqual(warnings.map(({ word }) => word), ['Warning', 'Warning', 'up, 1 warning']);
      assert.deepEqual(failures.map(({ word }) => word), ['Critical', 'Critical', 'pushes fail: volume failing']);
      for (const [index, { color, outline }] of failures.entries()) {
        assert.ok(isRed(color) && !isRed(warnings[index].color), `${color} and ${warnings[index].color}`);
        assert.notEqual(outline, warnings[index].outline);
      }
      await page.getByText('Requests to singapore can fail.').waitFor();
      await accessible(page);
    });
  }

  test('rendered labels are never cut off, and overlap no label, marker or line', async () => {
    const { page } = current();
    for (const [name, status] of Object.entries(LAYOUTS)) {
      await show(() => status);
      for (const width of [1280, 390]) {
        await page.setViewportSize({ width, height: 800 });
        const { picture, markers, labels, points, overflow } = await page.evaluate(measure);
        const check = (holds, rule) => assert.ok(holds, `${rule}: ${name}, ${width} pixels`);
        check(labels.length === status.regions.length && markers.length === labels.length, 'each region has a label and a marker');
        check(labels.every(it => it.lines.length > 1 && it.lines.every(line => contains(it, line))), 'text is inside its label');
        check(overflow <= 0 && [...labels, ...markers].every(box => contains(picture, box)), 'everything is inside the picture');
        check(pairs([...labels, ...markers]).every(([a, b]) => !overlaps(a, b)), 'labels and markers do not overlap');
        check(labels.every(it => points.every(point => !overlaps(it, point))), 'no line crosses a label');
      }
    }
  });
}
