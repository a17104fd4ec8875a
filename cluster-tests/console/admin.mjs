// Tests retention, permissions, passwords, the audit log and the overview, as a registry administrator and as the users of one prefix.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { accessible, dialogClosed, login } from './browser.mjs';

const EMPTY_INDEX = { mediaType: 'application/vnd.oci.image.index.v1+json', manifests: [] };
const PASSWORD = 'a lab password';
/** A registry administrator, a prefix administrator and a user without the admin permission. */
const USERS = { root: '*:admin', lena: 'lab/*:admin', lou: 'lab/*:pull' };

async function fill(cluster) {
  await Promise.all(Object.entries(USERS).map(([name, grant]) =>
    cluster.api('PUT', `/accounts/${name}`, { kind: 'user', password: PASSWORD, grants: [{ grant }] })));
  await cluster.api('PUT', '/accounts/lab-ci', { kind: 'token', grants: [{ grant: 'lab/ci:pull' }] });
  await cluster.api('PUT', '/groups/lab-devs', { grants: [{ grant: 'lab/ci:pull' }] });
  await Promise.all(['v1', 'pr-1', 'pr-2'].map(tag => cluster.manifest('lab/app', tag, { ...EMPTY_INDEX, annotations: { tag } })));
}

/** Registers the tests. `current` returns the shared cluster, and the running test's page, on which `admin` is logged in. */
export function adminTests({ current, go, row, button, act, remember }) {
  let filled;
  const switchTo = async user => {
    await button('Log out').click();
    await login(current().page, user, PASSWORD);
  };
  const testAs = (user, title, run) => test(`${title}: ${user}`, async t => {
    const { page, cluster } = current();
    await (filled ??= fill(cluster));
    if (user !== 'admin') await switchTo(user);
    await run(page, cluster, t);
  });
  const submit = async dialog => {
    await remember();
    await dialog.locator('button.main').click();
    await dialogClosed(dialog.page());
  };
  const previewAndSubmit = async dialog => {
    await button('Preview', dialog).click();
    await submit(dialog);
  };
  const submitAndRead = async (dialog, result) => {
    await remember();
    await dialog.locator('button.main').click();
    await dialog.locator('.outcome').getByText(result).waitFor();
    await button('Close', dialog).click();
    await dialogClosed(dialog.page());
  };

  for (const user of ['admin', 'lena']) {
    testAs(user, 'retention is previewed, saved and unset, and audited', async (page, cluster, t) => {
      const rule = row('Retention for lab', 'Tags'), dialog = page.getByRole('dialog'), save = button('Save', dialog);
      const auditLink = page.getByRole('link', { name: 'Audit' });
      const preview = async value => {
        await dialog.getByLabel('Tags to keep').fill(value);
        await dialog.getByText('Preview the change before you save it.').waitFor();
        assert.ok(await save.isDisabled());
        await button('Preview', dialog).click();
      };
      await go('policies/lab');
      if (user === 'lena') {
        await page.getByText('ask a registry administrator to delegate').waitFor();
        assert.deepEqual([await button('Edit …').count(), await auditLink.count()], [0, 0]);
        await cluster.api('PUT', '/policies/lab', { delegate: 'retention,audit' });
        t.after(() => cluster.api('DELETE', '/policies/lab?key=delegate'));
        await page.reload();
      }
      await button('Edit …', rule).click();
      await preview('*:newest=x');
      await dialog.getByRole('alert').waitFor();
      assert.ok(await save.isDisabled());
      await preview('v*,pr-2');
      await dialog.getByText('1 of 3 tags would be deleted.').waitFor();
      await preview('v*');
      await dialog.getByText('2 of 3 tags would be deleted.').waitFor();
      const deleted = dialog.getByRole('region', { name: 'Planned deletions' }).getByRole('rowheader');
      assert.deepEqual((await deleted.allTextContents()).sort(), ['lab/app:pr-1', 'lab/app:pr-2']);
      assert.equal((await cluster.api('GET', '/policies/lab')).set.keep, undefined);
      await accessible(page);
      await submitAndRead(dialog, '2 of 3 tags');
      await rule.getByText('keep=v*').waitFor();
      await button('Edit …', rule).click();
      await preview('');
      await dialog.getByText('This rule deletes nothing.').waitFor();
      await submit(dialog);
      await rule.getByText('keep=all').waitFor();

      await auditLink.click();
      const log = page.getByRole('region', { name: 'Audit log' });
      await log.getByRole('row').filter({ hasText: user }).getByText('keep=v*').waitFor();
      assert.ok(await log.evaluate(it => it.scrollWidth <= it.clientWidth), 'the audit log is wider than the page');
      // The search covers events beyond the rows that are shown.
      await page.getByLabel('Search').fill('shop/');
      await (user === 'admin' ? log.getByText('shop/').first() : page.getByText('No events found.')).waitFor();
    });

    testAs(user, 'a robot account is limited to networks, and the limit is removed', async page => {
      await go('access');
      const account = row('Accounts', 'lab-ci'), dialog = page.getByRole('dialog'), from = '10.0.0.0/8, 2001:db8::/32';
      await act('Networks …', { 'Allowed networks': from }, account);
      await account.getByRole('cell', { name: from, exact: true }).waitFor();
      await button('Networks …', account).click();
      await dialog.getByLabel('Allowed networks').fill('');
      await button('Preview', dialog).click();
      await dialog.getByText('the change widens access').waitFor();
      await button('Save', dialog).click();
      await dialog.getByRole('status').getByText('the change widens access').waitFor();
      await button('Close', dialog).click();
      await account.getByRole('cell', { name: 'any', exact: true }).waitFor();
    });

    testAs(user, 'permissions are granted, edited and revoked', async (page, cluster) => {
      const dialog = page.getByRole('dialog'), pattern = `lab/${user}/*`;
      await go('access');
      for (const [kind, name, table] of [['user', 'nora', 'Accounts'], ['group', 'lab-devs', 'Groups'], ['token', 'lab-ci', 'Accounts']]) {
        const stored = async () => {
          const list = table.toLowerCase();
          return (await cluster.api('GET', `/${list}`))[list].find(it => it.name === name).grants.find(it => it.pattern === pattern);
        };
        const grant = row(table, name).getByRole('listitem').filter({ hasText: pattern });
        await button('Grant permissions …').click();
        await dialog.getByLabel('Grant to').selectOption(kind);
        for (const [label, value] of Object.entries({ Name: name, Repositories: pattern, Expiration: '2' })) await dialog.getByLabel(label).fill(value);
        await previewAndSubmit(dialog);
        await grant.getByText(`${pattern}:pull`).waitFor();
        const before = await stored();
        await button('Edit …', grant).click();
        await dialog.getByRole('checkbox', { name: /^delete/ }).check();
        if (kind === 'user') await accessible(page);
        await previewAndSubmit(dialog);
        await grant.getByText(`${pattern}:pull,delete`).waitFor();
        assert.ok(Math.abs((await stored()).expires_at_ms - before.expires_at_ms) < 3_600_000, 'editing changed the expiry');
        await button('Ungrant …', grant).click();
        await submit(dialog);
        await grant.waitFor({ state: 'detached' });
        assert.equal(await stored(), undefined);
      }
      assert.equal(await button('Remove …', row('Accounts', 'lou')).count(), user === 'admin' ? 1 : 0);
      assert.equal(await button('Remove …', row('Accounts', 'lab-ci')).count(), 1);
      const group = row('Groups', 'lab-devs'), member = group.getByRole('cell', { name: 'lou', exact: true });
      await act('Add member …', { User: 'lou' }, group);
      await member.waitFor();
      await button('Remove member …', group).click();
      await previewAndSubmit(dialog);
      await member.waitFor({ state: 'detached' });
    });

    testAs(user, 'the overview shows the warnings of the status, and decides none itself', async (page, cluster) => {
      const healthy = { ...await cluster.api('GET', '/status'), healthy: true, reasons: [], warnings: [], conditions: [] };
      const message = 'background job <b>retention</b> is failing';
      const report = { is_running: false, every_seconds: 60, error: null };
      const transfers = [{ name: 'export edge', at_ms: 1, report, is_overdue: true }];
      await page.route(/\/api\/v1\/transfers$/, route => route.fulfill({ json: { transfers } }));
      // The status is always mocked, because a busy machine can degrade the real cluster.
      let status = healthy;
      await page.route(/\/api\/v1\/status$/, route => route.fulfill({ json: status }));
      await page.reload();
      const health = page.getByRole('region', { name: 'Health' });
      await health.getByRole('heading', { name: 'Cluster healthy', exact: true }).waitFor();
      status = { ...healthy, warnings: [message], conditions: [{ code: 'job_failing', severity: 'warning', subject: 'cluster', message }] };
      await page.reload();
      await health.getByText(message).waitFor();
      assert.equal(await health.getByRole('heading').textContent(), 'Cluster healthy, with warnings');
    });
  }

  testAs('lena', 'a prefix administrator sees the usage of the prefix, and restores from its recycle bin', async (page, cluster) => {
    const { digest } = await cluster.manifest('lab/old', 'v1', EMPTY_INDEX);
    for (const tag of ['leaked', 'stable']) await cluster.manifest('lab/old', tag, EMPTY_INDEX);
    await cluster.ask('DELETE', `/v2/lab/old/manifests/${digest}`);
    await go('usage');
    await page.getByRole('heading', { name: 'lab usage over time' }).waitFor();
    await page.getByText('Loading usage history').waitFor({ state: 'detached' });
    assert.equal(await page.getByRole('alert').count(), 0);
    await button('Restore …', page.getByRole('row').filter({ hasText: 'lab/old:v1' })).click();
    await page.getByLabel('lab/old:stable').check();
    await submit(page.getByRole('dialog'));
    await page.getByText('The recycle bin is empty.').waitFor();
    assert.deepEqual((await cluster.api('GET', '/repositories/lab/old')).tags.map(({ tag }) => tag), ['stable', 'v1']);
  });

  testAs('admin', 'the usage is shown by a node that rejects `brief`', async page => {
    const refusal = { status: 400, json: { error: { code: 'INVALID', message: 'unknown field `brief`' } } };
    await page.route(/\/api\/v1\/usage\?brief=true$/, route => route.fulfill(refusal));
    await go('usage');
    await page.getByRole('heading', { name: 'Total usage over time' }).waitFor();
    assert.equal(await page.getByText('unknown field').count(), 0);
  });

  testAs('admin', 'a replication rule is added, run, paused, edited and removed', async (page, cluster, t) => {
    const rule = row('Replication rules', 'vendor'), path = '/replication-rules/vendor';
    // A failed rule would make the cluster unhealthy for later tests.
    t.after(() => cluster.api('DELETE', path).catch(() => {}));
    await go('replication');
    // Runs fail, because the rule has no credentials for this cluster.
    await act('Add rule …', { 'Rule name': 'vendor', 'Remote registry': `${cluster.url()}/lab/app`, 'Local prefix': 'vendor', Exclude: 'a/*, b/*' });
    await button('Close', await act('Run …', {}, rule)).click();
    await rule.getByText('failed', { exact: true }).waitFor();
    await rule.getByText('not in sync').click();
    assert.ok(await rule.getByRole('cell').evaluateAll(cells => cells.every(cell => cell.scrollWidth <= cell.clientWidth)), 'an error overflows its cell');
    await accessible(page);
    await act('Pause …', {}, rule);
    await button('Resume …', rule).waitFor();
    await cluster.api('PUT', path, { labels: ['stage=release'] });
    await act('Edit …', { Schedule: 'interval', Minutes: '15' }, rule);
    const { every_seconds: seconds, except, labels, paused, prefix } = await cluster.api('GET', path);
    assert.deepEqual([seconds, except, labels, paused, prefix], [900, ['a/*', 'b/*'], ['stage=release'], true, 'vendor']);
    await go('upstreams');
    await page.getByText('Loading transfers').waitFor({ state: 'detached' });
    assert.equal(await page.getByText('rule vendor').count(), 0);
    await go('replication');
    await act('Remove …', {}, rule);
    await rule.waitFor({ state: 'detached' });
  });

  testAs('lena', 'a prefix administrator sets and unsets visibility', async (page, cluster) => {
    await go('policies');
    const dialog = page.getByRole('dialog');
    await button('Set policy …').click();
    await dialog.getByLabel('Repository prefix').fill('lab/open');
    await dialog.getByLabel('Value').selectOption('public');
    await button('Preview', dialog).click();
    await dialog.getByText('lab/open covers no repository yet.').waitFor();
    await submit(dialog);
    assert.deepEqual((await cluster.api('GET', '/policies/lab/open')).set, { visibility: 'public' });
    await button('Unset …', row('Policies', 'lab/open')).click();
    await button('Preview', dialog).click();
    await dialog.getByText('No existing private repository becomes public.').waitFor();
    await submit(dialog);
    await row('Policies', 'lab/open').waitFor({ state: 'detached' });
  });

  testAs('admin', 'typed controls set policies, and a change of immutable is previewed', async (page, cluster, t) => {
    const dialog = page.getByRole('dialog'), prefix = { 'Repository prefix': 'lab/app' };
    t.after(() => cluster.api('DELETE', '/policies/lab/app?key=keep&key=quota&key=untagged'));
    await cluster.api('PUT', '/policies/lab/app', { immutable: 'v*', keep: 'pr-*' });
    await go('policies/lab/app');
    await act('Set policy …', { ...prefix, Key: 'quota', Value: 'custom', Size: '2', Unit: 'TB' });
    await row('Policies', 'lab/app').getByText('quota=2TB').waitFor();
    await button('Edit …', row('Retention for lab/app', 'Untagged images')).click();
    await dialog.getByRole('combobox').selectOption('custom');
    await dialog.getByRole('spinbutton').fill('30');
    await button('Preview', dialog).click();
    await submitAndRead(dialog, 'The policy was saved.');
    await row('Policies', 'lab/app').getByText('untagged=30d').waitFor();
    await button('Unset …', row('Policies', 'lab/app')).click();
    await dialog.getByLabel('Key').selectOption('immutable');
    await dialog.getByText('Preview the change before you save it.').waitFor();
    assert.ok(await dialog.locator('button.main').isDisabled());
    await button('Preview', dialog).click();
    await dialog.getByRole('region', { name: 'Planned deletions' }).getByRole('rowheader', { name: 'lab/app:v1' }).waitFor();
    await submitAndRead(dialog, 'no longer immutable');
    assert.equal((await cluster.api('GET', '/policies/lab/app')).set.immutable, undefined);
  });

  testAs('admin', 'the effects of a change outlive its table row', async (page, cluster) => {
    await cluster.api('PUT', '/upstreams/spare', { registry: cluster.url() });
    await page.route('**/api/v1/upstreams/spare', async route =>
      route.fulfill({ json: { ...await (await route.fetch()).json(), effects: ['<b>3</b> images become deletable'] } }));
    await go('upstreams');
    await act('Remove …', {}, row('Upstreams', 'spare'));
    await row('Upstreams', 'spare').waitFor({ state: 'detached' });
    await page.getByRole('dialog').getByText('<b>3</b> images become deletable').waitFor();
    await accessible(page);
  });

  testAs('admin', 'a change whose response is lost has an unknown outcome', async page => {
    const dialog = page.getByRole('dialog'), grants = '**/api/v1/accounts/lab-ci/grants*';
    for (const lose of [route => route.fulfill({ status: 502, body: '<h1>502 Bad Gateway</h1>' }), route => route.fulfill({ body: '{"na' })]) {
      await page.route(grants, lose);
      await go('access');
      await button('Grant permissions …').click();
      await dialog.getByLabel('Name').fill('lab-ci');
      await dialog.getByLabel('Repositories').fill('shop/web');
      await button('Preview', dialog).click();
      await dialog.locator('button.main').click();
      await dialog.getByText('The outcome is unknown').waitFor();
      await button('Cancel').click();
      await dialog.waitFor({ state: 'detached' });
    }
  });

  testAs('admin', 'a long audit log is shown in steps, and says when it may be incomplete', async page => {
    const rows = page.getByRole('region', { name: 'Audit log' }).locator('tbody tr'), warning = page.getByText('Older events of this period may be missing');
    const push = (_, n) => ({ at: '2026-12-01T08:00:00Z', who: 'ci', action: 'push', target: `lab/app:v${n}`, outcome: 'done' });
    await page.route('**/api/v1/audit?*', route => {
      const length = route.request().url().endsWith('=3600') ? 9999 : 10_000;
      return route.fulfill({ json: { region: 'eu-west', regions: ['eu-west'], gaps: ['us-east (node 1) did not respond'], events: Array.from({ length }, push) } });
    });
    await go('audit');
    await warning.waitFor();
    await page.getByText('us-east (node 1) did not respond').waitFor();
    assert.equal(await rows.count(), 100);
    await button('Show more').click();
    await rows.nth(199).getByText('lab/app:v9800').waitFor();
    await page.getByLabel('Search').fill('app:v1234');
    await page.getByText('1 event in eu-west').waitFor();
    assert.deepEqual([await warning.count(), await button('Show more').count()], [1, 0]);
    await accessible(page);
    await page.getByLabel('Time range').selectOption('Last hour');
    await page.getByLabel('Search').fill('');
    await page.getByText('9,999 events in eu-west').waitFor();
    assert.equal(await warning.count(), 0);
  });

  testAs('admin', 'consent is explicit, and covers only the refused grant', async page => {
    const dialog = page.getByRole('dialog'), send = dialog.locator('button.main'), consent = dialog.getByLabel('consent to this change');
    const refusal = { status: 409, json: { error: { code: 'CONSENT_REQUIRED', message: 'a prefix administrator has the secret', next: 'give your consent' } } };
    await page.route('**/api/v1/accounts/lab-ci/grants*', route => route.fulfill(route.request().url().endsWith('?consent=true') ? { json: {} } : refusal));
    await go('access');
    await button('Grant permissions …').click();
    await dialog.getByLabel('Name').fill('lab-ci');
    for (const pattern of ['shop/web', 'shop/*']) {
      await dialog.getByLabel('Repositories').fill(pattern);
      await consent.waitFor({ state: 'detached' });
      await button('Preview', dialog).click();
      await send.click();
      await dialog.getByText('a prefix administrator has the secret').waitFor();
      assert.ok(await send.isDisabled());
      await consent.check();
      await dialog.getByText('--consent').waitFor();
    }
    await submit(dialog);
    await page.route('**/api/v1/accounts/lab-ci/networks*', route => route.fulfill(route.request().url().endsWith('?consent=true') ? { json: {} } : refusal));
    await button('Networks …', row('Accounts', 'lab-ci')).click();
    await button('Preview', dialog).click();
    await send.click();
    await consent.check();
    await submit(dialog);
  });

  for (const [user, pattern] of [['ada', '*'], ['pia', 'lab/*']]) {
    testAs('admin', `removing your own ${pattern}:admin requires a typed confirmation`, async (page, cluster) => {
      const dialog = page.getByRole('dialog'), group = `${user}-admins`, grants = [{ grant: `${pattern}:admin` }];
      const checkbox = name => dialog.getByRole('checkbox', { name: new RegExp(`^${name} `) });
      const expectGuard = async isGuarded => {
        await dialog.locator('.preview').waitFor();
        if (await button('Preview', dialog).isVisible()) await button('Preview', dialog).click();
        await dialog.getByText('Permissions afterward').waitFor();
        assert.equal(await dialog.getByText(`You lose your own admin permission on ${pattern},`).count(), Number(isGuarded));
        assert.equal(await dialog.locator('button.main').isDisabled(), isGuarded);
      };
      const cancel = async () => {
        await button('Cancel').click();
        await dialogClosed(dialog.page());
      };
      const confirm = async () => {
        await expectGuard(true);
        await dialog.getByLabel('Type remove my admin').fill('remove my admin');
        await submit(dialog);
      };
      await cluster.api('PUT', `/accounts/${user}`, { kind: 'user', password: PASSWORD, grants });
      await cluster.api('PUT', `/groups/${group}`, { grants });
      await cluster.api('PUT', `/groups/${group}/members/lena`);
      await switchTo(user);
      await go('access');

      for (const [kind, name, table] of [['user', user, 'Accounts'], ['group', group, 'Groups']]) {
        if (kind === 'group') {
          // A membership that starts after the login keeps the permission, so the user's own grant can go without a warning.
          await act('Add member …', { User: user }, row('Groups', group));
          await row('Groups', group).getByRole('cell', { name: 'lena' }).getByText(user).waitFor();
          await button('Ungrant …', row('Accounts', user)).click();
          await expectGuard(false);
          await submit(dialog);
        }
        await button('Edit …', row(table, name)).click();
        await checkbox('pull').check();
        await expectGuard(false);
        await dialog.getByLabel('Expiration').fill('1');
        await expectGuard(true);
        await dialog.getByLabel('Expiration').fill('');
        await expectGuard(false);
        await checkbox('admin').uncheck();
        await expectGuard(true);
        await cancel();

        await button('Grant permissions …').click();
        await dialog.getByLabel('Grant to').selectOption(kind);
        await dialog.getByLabel('Name').fill(name);
        await dialog.getByLabel('Repositories').fill(pattern);
        await expectGuard(true);
        await dialog.getByLabel('Repositories').fill('lab/other');
        await expectGuard(false);
        await cancel();
      }
      await button('Ungrant …', row('Groups', group)).click();
      await expectGuard(true);
      await accessible(page);
      await cancel();

      await button('Remove member …', row('Groups', group)).click();
      await dialog.getByRole('combobox').selectOption('lena');
      await expectGuard(false);
      await dialog.getByRole('combobox').selectOption(user);
      await confirm();
      await button('Grant permissions …').waitFor({ state: 'detached' });
      await cluster.api('DELETE', `/groups/${group}`);
    });
  }

  for (const user of ['root', 'lou']) {
    testAs(user, 'changing a password requires the current one', async page => {
      const dialog = page.getByRole('dialog'), password = 'ein neues Paßwort';
      const change = async (current, repeated) => {
        const fields = { 'Current password': current, 'New password': password, 'Repeat the password': repeated };
        for (const [label, value] of Object.entries(fields)) await dialog.getByLabel(label).fill(value);
        await dialog.locator('button.main').click();
      };
      await go('access');
      await row('Accounts', user).waitFor();
      assert.equal(await button(/^(Edit|Ungrant|Grant permissions) …$/).count() > 0, user === 'root');
      await button('Change password …').click();
      await remember();
      await change(PASSWORD, 'a typo');
      await dialog.getByText('do not match').waitFor();
      await change('not the password', password);
      await dialog.getByText('The current password is incorrect.').waitFor();
      const request = page.waitForRequest('**/password');
      await change(PASSWORD, password);
      assert.equal(await (await request).headerValue('cookie'), null);
      await page.getByText('Password changed.').waitFor();
      await login(page, user, password);
    });
  }
}
