// Runs the tests of a group of pages against a cluster of their own, on a plain HTTP host name other than localhost.

import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { after, afterEach, before, beforeEach, test } from 'node:test';
import { HOST, PICTURES, accessible, dialogClosed, login, open, savePicture, twoPolls, visitor } from '../browser.mjs';
import { Cluster, PROGRAM } from '../cluster.mjs';

export const WIDE = { width: 1280, height: 900 }, NARROW = { width: 390, height: 800 };
const REFUSAL = { error: { code: 'UNAVAILABLE', message: 'the test refused this request', next: 'try again' } };

/** @param {import('playwright-core').Request} request */
export const isChange = request => request.method() !== 'GET' && !/dry_run"?[:=]true/.test(request.url() + request.postData());

/** Returns the address at which the browser reaches `url` of a cluster. */
export const byName = url => url.replace('127.0.0.1', HOST);

/** Checks that the CLI accepts the options of each command that `within` shows. */
async function checkCommands(within) {
  for (const text of await within.locator('.command code').allTextContents()) {
    if (!text.startsWith('roadstead ')) continue;
    const script = `roadstead() { "$PROGRAM" "$@" --help >/dev/null; }; ${text.split(' | ')[0]}`;
    const { status, stderr } = spawnSync('sh', ['-c', script], { env: { PROGRAM }, encoding: 'utf8' });
    assert.equal(status, 0, `${text}\n${stderr}`);
  }
}

/**
 * Registers the hooks of a test file, and returns its context. Each test has a new `page` on which `admin` is logged in.
 * `start` starts the regions of the `cluster`, and by default only the first.
 */
export function suite(start = cluster => cluster.begin()) {
  let visit;
  const context = {
    cluster: new Cluster({ ROADSTEAD_REGISTRY__ALLOW_PLAIN_HTTP: 'true' }),
    browser: undefined,
    get page() {
      return visit.page;
    },
    get dialog() {
      return visit.page.getByRole('dialog');
    },
    async go(path) {
      await visit.page.goto(`${byName(context.cluster.url())}/#/${path}`);
      await visit.page.locator('main h1').waitFor();
    },
    button: (name, within = visit.page) => within.getByRole('button', { name, exact: true }),
    /** Returns the row of the table `of` whose first cell is `name`. */
    row: (of, name) => visit.page.getByRole('region', { name: of, exact: true }).getByRole('row')
      .filter({ has: visit.page.getByRole('rowheader', { name, exact: true }) }),

    /** Checks the page's accessibility and its width on a phone, and saves a wide and a narrow screenshot if they are requested. */
    async look(name) {
      const { page } = visit, size = page.viewportSize(), hasDialog = await context.dialog.count() > 0;
      await accessible(page);
      for (const [way, viewport] of Object.entries(PICTURES ? { wide: WIDE, narrow: NARROW } : { narrow: NARROW })) {
        await page.setViewportSize(viewport);
        const outer = hasDialog ? context.dialog : page.locator('html');
        await savePicture(page, `${name}-${way}`, !hasDialog);
        assert.ok(await outer.evaluate(element => element.scrollWidth <= element.clientWidth), `${name} is too wide`);
      }
      await page.setViewportSize(size);
    },

    /** Opens the dialog of an action with the keyboard, through the menu that contains it, if any. */
    async openAction(label, within = visit.page.locator('main')) {
      await dialogClosed(visit.page);
      const opener = within.getByRole('button', { name: label, exact: true, includeHidden: true }).first();
      await opener.waitFor({ state: 'attached' });
      const menu = opener.locator('xpath=ancestor::div[@class="menu"]/button');
      for (const control of await menu.count() ? [menu, opener] : [opener]) {
        await control.waitFor();
        const { x, width } = await control.boundingBox();
        assert.ok(x >= 0 && x + width <= visit.page.viewportSize().width, `"${label}" is off the screen`);
        await control.press('Enter');
      }
      await context.dialog.waitFor();
    },

    /** Enters `fields`, which maps labels to text, or to whether a box is checked. */
    async fill(fields) {
      for (const [label, value] of Object.entries(fields)) {
        const field = context.dialog.getByLabel(label).first();
        if (typeof value === 'boolean') await field.setChecked(value);
        else if (await field.evaluate(element => element.tagName) === 'SELECT') await field.selectOption(value);
        else await field.fill(value);
      }
    },

    /**
     * Tests one action on a phone's screen with the keyboard. The dialog must keep its `fields` through two polls and a failed request,
     * report that failure, and then make the change and report it.
     *
     * `prepare(t)` runs before the page at `path` is opened, and `within()` returns the part of the page that has the button `label`.
     * `shows` lists texts of the dialog before it is submitted, and `result` those afterward. `stored()` checks the server's state.
     * `requests` is the number of changes that the action sends.
     */
    testAction(name, { prepare, path, within, label, fields = {}, shows = [], result = [], requests = 1, stored }) {
      test(`${name}: a failure is shown, and a success is stored`, async t => {
        const { page, dialog } = context, submit = dialog.locator('button.main');
        await prepare?.(t);
        await page.setViewportSize(NARROW);
        await context.go(typeof path === 'function' ? path() : path);
        // The page still has the status from before `prepare`, which a dialog would rightly report as a change.
        if (prepare) await page.reload();
        await context.openAction(label, within?.());
        await context.fill(fields);
        const values = () => dialog.locator('form').evaluate(form => [...new FormData(form)]);
        const entered = await values(), polled = twoPolls(page);
        if (await context.button('Preview', dialog).isVisible()) await context.button('Preview', dialog).press('Enter');
        for (const text of shows) await dialog.getByText(text).first().waitFor();
        const enabled = submit.and(page.locator(':enabled'));
        await enabled.waitFor();
        await checkCommands(dialog);
        await context.look(`action-${name}`);
        await polled;
        assert.equal(await dialog.locator('.outdated').count(), 0, 'the dialog reports a change that nobody made');

        let isRefused = true, sent = 0;
        await page.route('**/api/v1/**', route => {
          if (!isChange(route.request())) return route.fallback();
          if (isRefused) return route.fulfill({ status: 503, json: REFUSAL });
          sent++;
          return route.fallback();
        });
        await submit.press('Enter');
        await dialog.getByRole('alert').getByText(REFUSAL.error.message).waitFor();
        assert.deepEqual(await values(), entered);

        isRefused = false;
        await enabled.waitFor();
        await dialog.locator('form').evaluate(form => [form.requestSubmit(), form.requestSubmit()]);
        const outcome = dialog.locator('.outcome[role=status]'), failure = dialog.locator('.outcome').getByRole('alert');
        await outcome.or(page.locator('.confirmation > p')).or(failure).first().waitFor();
        assert.deepEqual(await failure.allTextContents(), []);
        for (const text of result) await outcome.getByText(text).first().waitFor();
        if (await outcome.isVisible()) await context.look(`result-${name}`);
        assert.equal(sent, requests);
        await stored();
      });
    },
  };

  before(async () => {
    await start(context.cluster);
    context.browser = await open();
  });
  after(async () => {
    await context.browser?.close();
    await context.cluster.stop();
  });
  beforeEach(async () => {
    visit = await visitor(context.browser, byName(context.cluster.url()));
    await login(visit.page, 'admin', context.cluster.password);
  });
  afterEach(async () => {
    await visit.close();
    assert.deepEqual(visit.complaints, []);
  });
  return context;
}
