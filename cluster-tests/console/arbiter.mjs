// The browser test of the arbiter, against the two regions of `roadstead dev --arbiter`.

import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { test } from 'node:test';
import { promisify } from 'node:util';
import { accessible, login, savePicture, visitor } from './browser.mjs';
import { PROGRAM, freePorts } from './cluster.mjs';

const READY = /^The arbiter is ready\. Pushes continue if either region fails\.$/;
const HELD = /^r2 holds the arbiter, so .+ cannot take over\.$/;

/** Starts both regions for the duration of the test. Returns the URL of r2, the admin's login, and a function that kills a region. */
async function startRegions(context) {
  const dir = await mkdtemp(join(tmpdir(), 'roadstead-console-'));
  const port = await freePorts(2);
  const dev = spawn(PROGRAM, ['dev', '--regions', '2', '--arbiter', '--auth', '--base-port', String(port), '--data-dir', dir, '-o', 'json'],
    { stdio: ['ignore', 'pipe', 'inherit'] });
  const exited = once(dev, 'exit');
  context.after(async () => {
    dev.kill();
    await exited;
    await rm(dir, { recursive: true });
  });
  const kill = region => promisify(execFile)(PROGRAM, ['dev', 'kill', region, '--data-dir', dir]);
  for await (const line of createInterface({ input: dev.stdout })) {
    const { event, admin } = JSON.parse(line);
    if (event === 'ready') return { url: `http://127.0.0.1:${port + 1}`, admin, kill };
  }
  throw new Error('`roadstead dev` exited before its regions were ready');
}

export function arbiterTests({ current }) {
  test('the arbiter is shown as ready, and with its holder after a failover', async context => {
    const { url, admin, kill } = await startRegions(context);
    const { page, complaints, close } = await visitor(current().browser, url);
    context.after(close);
    await login(page, admin.user, admin.password);

    /** Checks that the overview and Risk show `expected` and not `absent`. */
    async function checkPages(state, expected, absent) {
      for (const path of ['regions', 'risk']) {
        await page.goto(`${url}/#/${path}`);
        const main = page.locator(`main[data-page="${path}"]`);
        await main.getByText(expected).waitFor();
        assert.equal(await main.getByText(absent).count(), 0, path);
        await page.waitForFunction(() => !document.body.innerText.includes('Loading '));
        await accessible(page);
        await savePicture(page, `${path}-arbiter-${state}-light`);
      }
    }

    await checkPages('ready', READY, HELD);
    await kill('r1');
    await checkPages('held', HELD, READY);
    assert.deepEqual(complaints, []);
  });
}
