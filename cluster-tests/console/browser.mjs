// A browser that takes no excuse: whatever a page says on its console, asks of another host, or does against its
// security policy, fails the test.

import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { mkdir, readFile } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { chromium } from 'playwright-core';

const AXE = await readFile(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8');
/// With ROADSTEAD_PAGES=1 pages are tried as they stand in the source, without building the program anew.
const PAGES = process.env.ROADSTEAD_PAGES && new URL('../../src/api/console/app/', import.meta.url);
const TYPES = { js: 'text/javascript', css: 'text/css', svg: 'image/svg+xml' };
/** The directory for screenshots, if they are requested. */
export const PICTURES = process.env.ROADSTEAD_PICTURES;

/** A name for 127.0.0.1 that the browser does not trust as it trusts localhost, so its pages have no secure context. */
export const HOST = 'console.test';

export const open = () => chromium.launch({
  executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium',
  args: ['--no-sandbox', '--no-proxy-server', `--host-resolver-rules=MAP ${HOST} 127.0.0.1`],
});

/// A page with a login of its own. `complaints`: what it did wrong.
export async function visitor(browser, url, options = {}) {
  const context = await browser.newContext({ viewport: { width: 1280, height: 900 }, reducedMotion: 'reduce', ...options });
  const page = await context.newPage();
  const complaints = [];
  page.on('console', said => {
    // A region that is down or an answer that is refused is a line of the browser's own.
    const isRefusal = said.text().startsWith('Failed to load resource');
    if (['error', 'warning'].includes(said.type()) && !isRefusal) complaints.push(said.text());
  });
  page.on('pageerror', error => complaints.push(error.stack));
  page.on('request', request => {
    if (!request.url().startsWith(url)) complaints.push(`it asked ${request.url()}`);
  });
  page.setDefaultTimeout(Number(process.env.ROADSTEAD_PAGE_TIMEOUT_MS ?? 60_000));
  if (PAGES) {
    const isPage = ({ pathname }) => pathname.startsWith('/console/') && !pathname.startsWith('/console/sign-in/');
    await page.route(isPage, async route => {
      const { pathname } = new URL(route.request().url());
      const file = new URL(pathname.slice('/console/'.length), PAGES);
      // Generated modules, such as policy-keys.js, exist only on the server.
      if (!existsSync(file)) return route.continue();
      await route.fulfill({ contentType: TYPES[pathname.split('.').at(-1)], body: await readFile(file) });
    });
  }
  await page.goto(url);
  return { page, complaints, close: () => context.close() };
}

export async function login(page, name, password) {
  await page.getByLabel('Username', { exact: true }).fill(name);
  await page.getByLabel('Password').fill(password);
  await page.getByRole('button', { name: 'Log in' }).click();
  await page.getByRole('navigation', { name: 'Main' }).waitFor();
}

/** Waits until no dialog is in the page. A closed dialog loses its role a frame before its text is removed. */
export const dialogClosed = page => page.locator('dialog').waitFor({ state: 'detached' });

/** Waits until the page has rendered two polls of the status. */
export async function twoPolls(page) {
  for (let poll = 0; poll < 2; poll++) await (await page.waitForResponse('**/api/v1/status')).finished();
  await page.evaluate(() => new Promise(rendered => requestAnimationFrame(rendered)));
}

/// No violation of the rules of axe, for all that it knows.
export async function accessible(page) {
  await page.evaluate(AXE);
  const { violations } = await page.evaluate(() => window.axe.run(document));
  const told = violations.map(({ id, help, nodes }) => `${id}: ${help}\n${nodes.map(node => `  ${node.html}\n  ${node.failureSummary}`).join('\n')}`);
  assert.equal(told.join('\n'), '');
}

/** Opens the first actions menu in `within`, once the previous dialog has closed. */
export async function openMenu(page, within = page) {
  await dialogClosed(page);
  await within.getByRole('button', { name: /^Actions for/ }).first().click();
  await within.getByRole('button', { name: /^Actions for/, expanded: true }).waitFor();
}

/** Saves a screenshot as `name`, if screenshots are requested. */
export async function savePicture(page, name, fullPage = true) {
  if (!PICTURES) return;
  await mkdir(PICTURES, { recursive: true });
  await page.screenshot({ path: `${PICTURES}/${name.replaceAll(/[^a-z0-9]+/g, '-')}.png`, fullPage });
}
