// Forms, charts and signing in. Each step checks accessibility in both themes while its form or chart is in use.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync } from 'node:fs';
import { createServer } from 'node:http';

import { act, fill, openProfile, options, rest, send, until } from './browser.mjs';
import { checkBothThemes } from './looks.mjs';
import { WEB, app, deploymentsEnd, runCommand, serves } from './steps.mjs';

/** A text that would run a script if it was not escaped. */
const HOSTILE = '<img src=x onerror=alert(1)>';

/** Runs a step in a profile of its own, whose pages can be checked for accessibility. */
const checked = (step) => async () => {
  const profile = await openProfile({ bypassCSP: true });
  await step(await profile.newPage());
  await profile.close();
};

const row = (page, key) => page.locator(`tr[data-key="${key}"]`);

/** The form says what is missing, shows its plan before anything changes, keeps what was typed, and deploys. */
export const deployByForm = checked(async (page) => {
  const plan = (hasText) => page.locator('.plan', { hasText }).waitFor();
  await page.goto('/ui');
  await page.getByRole('link', { name: 'New app' }).click();
  await plan('Enter an image');
  await page.getByLabel('Name', { exact: true }).fill('/form/site');
  await page.getByLabel('Image').fill('nginx:1.27');
  await page.getByLabel('Domain').fill('form.localhost');
  await plan('Enter the port');
  await page.getByLabel('Port').fill('80');
  await page.getByLabel('Domain').fill('https://form.localhost/');
  await plan('Domain: must be a host name');
  await page.getByLabel('Domain').fill('form.localhost');
  await page.getByLabel('Variables').fill('no value');
  await plan('Write NAME=value');
  await page.getByLabel('Variables').fill(`# A comment\nGREETING="a=${HOSTILE}"\n`);
  await plan('/form/site is new');
  await checkBothThemes(page);
  await assert.rejects(rest('GET', '/v2/apps/form/site'), /404/);
  await page.getByRole('link', { name: 'JSON or YAML' }).click();
  await plan('/form/site is new');
  const { container } = JSON.parse(await page.locator('#document').inputValue());
  assert.deepEqual(container, { docker: { image: 'nginx:1.27' }, portMappings: [{ containerPort: 80, hostPort: 0 }] });

  // The agents of this test run no containers.
  await page.getByRole('link', { name: 'Form', exact: true }).click();
  await plan('/form/site is new');
  await page.getByLabel('Image').fill('');
  await page.getByLabel('Command').fill('exec python3 -m http.server $PORT');
  await page.getByLabel('Instances').fill('2');
  await plan('new tasks: 2');
  await page.getByRole('button', { name: /^Deploy/ }).click();
  await page.waitForURL('**/ui/app/form/site');
  await serves(page, 2);
  await page.locator('main > header').getByRole('link', { name: 'form.localhost' }).waitFor();
  const { app: deployed } = await rest('GET', '/v2/apps/form/site');
  assert.deepEqual([deployed.env, deployed.container, deployed.mem], [{ GREETING: `a=${HOSTILE}` }, undefined, 128]);
  assert.equal(deployed.healthChecks[0].protocol, 'MESOS_TCP');
  await fill(page, 'Remove');
  await checkBothThemes(page);
  await rest('DELETE', '/v2/groups/form?force=true');
});

/** A secret is saved, changed and removed. A task gets its value, which no page shows. */
export const keepSecret = checked(async (page) => {
  await page.goto('/ui/secrets');
  await page.getByText('this cluster has none yet').waitFor();
  const { leader } = await rest('GET', '/v2/leader');
  execFileSync(options.clusterctl, ['--master', leader, 'ca', 'init'], { env: { HOME: options.home } });
  const form = await fill(page, 'New secret', { Name: '../tokens-required', Value: 'first' });
  assert.equal(await form.getByLabel('Name').evaluate((field) => field.checkValidity()), false);
  await form.getByLabel('Name').fill('vault/KEY');
  await form.getByText('clusterctl secrets put vault/KEY').waitFor();
  await checkBothThemes(page);
  await form.locator('[type=submit]').click();
  await send(row(page, 'vault/KEY'), 'Change', { Value: 'open "sesame"' });
  await page.locator('#notice', { hasText: 'Change: accepted' }).waitFor();
  const uses = { env: { KEY: { secret: 'key' } }, secrets: { key: { source: 'vault/KEY' } } };
  await rest('POST', '/v2/apps', app('/vault/app', 'echo "got $KEY."; exec sleep 1000', uses));
  await row(page, 'vault/KEY').getByRole('link', { name: '/vault/app' }).waitFor();
  assert.ok(!(await page.content()).includes('sesame'));
  await page.goto('/ui/logs/vault/app');
  await page.locator('.log pre', { hasText: 'got open "sesame".' }).waitFor();
  await page.goto('/ui/secrets');
  await send(row(page, 'vault/KEY'), 'Remove', { 'Type vault/KEY to confirm': 'vault/KEY' });
  await page.locator('#notice', { hasText: 'still used by /vault/app' }).waitFor();
  assert.deepEqual((await rest('GET', '/v1/secrets')).secrets, []);
  await rest('DELETE', '/v2/groups/vault?force=true');
});

/** A channel is added, tested and removed, and an app with a timeline is silenced. It needs the cluster key of `keepSecret`. */
export const addChannel = checked(async (page) => {
  const paths = [];
  const receiver = createServer((request, response) => { paths.push(request.url); response.end(); }).listen(0, '127.0.0.1').unref();
  await once(receiver, 'listening');
  await rest('POST', '/v2/apps', app('/quiet', `echo '${HOSTILE}'`, { instances: 0 }));
  await page.goto('/ui/app/quiet');
  await page.getByRole('link', { name: 'Timeline' }).click();
  await page.locator('td', { hasText: HOSTILE }).waitFor();
  await checkBothThemes(page);
  await page.getByRole('link', { name: 'Alerts' }).click();
  await send(page, 'New channel', { URL: `http://127.0.0.1:${receiver.address().port}/sesame` });
  await page.locator('#notice', { hasText: 'The signing key of webhook' }).waitFor();
  await act(page, 'Test');
  assert.deepEqual(paths, ['/sesame']);
  await act(page, 'Silence', { 'App, job, group or machine': 'quiet' });
  await row(page, '/quiet').waitFor();
  await checkBothThemes(page);
  await act(page, 'End');
  await act(page, 'Remove', { 'Type webhook to confirm': 'webhook' });
  assert.deepEqual(await rest('GET', '/v1/channels'), { channels: [], silences: [] });
  await rest('DELETE', '/v2/apps/quiet?force=true');
});

/** Backups are enabled and changed, and a volume is restored as of a time. It needs the cluster key of `keepSecret`. */
export const restoreBackup = checked(async (page) => {
  const volumes = [{ containerPath: 'data', mode: 'RW', persistent: { size: 1 } }];
  await rest('POST', '/v2/apps', app('/saved', 'echo row >> data/rows; exec sleep 1000', { container: { type: 'MESOS', volumes } }));
  const subjects = async () => (await rest('GET', '/v1/backups')).subjects;
  await until('the volume', async () => (await subjects()).some(({ name }) => name === '/saved'));
  await page.goto('/ui/backups');
  const target = `${options.home}/backups`;
  mkdirSync(target, { recursive: true });
  const form = await fill(page, 'Enable', { 'Bucket or directory': target, Password: '1234', 'Secret access key': 'sesame' });
  assert.equal(await form.locator('.command').textContent(), `clusterctl backups enable ${target}`);
  await checkBothThemes(page);
  await form.locator('[type=submit]').click();
  await act(page, 'Schedule', { Cron: '0 4 1 1 *', Daily: '9' });
  await page.getByText('and 9 daily').waitFor();
  await until('the first round', async () => (await subjects()).every(({ state }) => state === 'ok'));
  await page.getByRole('link', { name: 'All backups' }).click();
  await page.getByRole('link', { name: '/saved' }).first().click();
  await send(page, 'Restore as of a time', { 'As of': '2001-01-01T00:00:00Z' });
  await page.locator('#notice', { hasText: 'no volume backup from 2001' }).waitFor();
  await act(page, 'Restore as of a time', { 'As of': new Date().toISOString() });
  await page.goto('/ui/backups');
  await act(page, 'Disable');
  await page.getByText('Backups are off').first().waitFor();
  await rest('DELETE', '/v2/apps/saved?force=true&wipe=true');
});

/** A quota is set, loses the amount whose field is cleared, and is removed. */
export const setQuota = checked(async (page) => {
  const quotas = async () => (await rest('GET', '/v1/quotas/lab')).quotas.map(({ guarantee, maximum }) => [guarantee, maximum]);
  await page.goto('/ui/quotas');
  const form = await fill(page, 'New quota', { Group: '/lab', 'Guaranteed CPUs': '0.5', 'Maximum MiB': '2048' });
  await form.getByText('clusterctl quotas set /lab --guarantee-cpus 0.5 --max-mem 2048').waitFor();
  await checkBothThemes(page);
  await form.locator('[type=submit]').click();
  await row(page, '/lab').getByText('at most 2 GiB').waitFor();
  const change = await fill(row(page, '/lab'), 'Change', { 'Maximum MiB': '', 'Maximum CPUs': '2' });
  await change.getByText('--max-cpus 2 --max-mem none').waitFor();
  await change.locator('[type=submit]').click();
  await row(page, '/lab').getByText('0.5 guaranteed, at most 2').waitFor();
  assert.deepEqual(await quotas(), [[{ cpus: 0.5 }, { cpus: 2 }]]);
  await send(row(page, '/lab'), 'Remove');
  await until('the quota to go', async () => (await quotas()).length === 0);
});

/** A busy app is scaled up, which its page explains and its charts mark. Only pages with charts load their library. */
export const followLoad = checked(async (page) => {
  const autoscale = { min: 1, max: 2, cpuPercent: 20 };
  await rest('POST', '/v2/apps', app('/busy', 'while true; do :; done', { autoscale }));
  await page.goto('/ui/app/busy');
  await page.locator('[data-key=autoscaling] li', { hasText: 'from 1 to 2' }).waitFor();
  assert.equal(await page.locator('summary:text-is("Scale")').count(), 0);
  assert.equal(await page.evaluate(() => 'uPlot' in globalThis), false);
  await checkBothThemes(page);
  await page.getByRole('link', { name: 'Metrics' }).click();
  const chart = page.locator('figure', { has: page.getByText('Tasks', { exact: true }) });
  const pointAt = async (timeOf) => {
    const data = JSON.parse(await chart.getAttribute('data-chart'));
    const [plot, [from, to]] = [chart.locator('.u-over'), data.span];
    const { width } = await plot.boundingBox();
    await plot.hover({ position: { x: Math.min(width - 2, (width * (timeOf(data) - from)) / (to - from)), y: 20 } });
  };
  await until('the decision under the mouse', async () => {
    await pointAt(({ marks }) => marks.at(-1).at);
    return (await chart.locator('.mark').textContent()).includes('scaled from 1 to 2');
  });
  await pointAt(({ times }) => times.at(-1));
  await chart.locator('.u-value').getByText(/^[12]$/).waitFor();
  await checkBothThemes(page);
  await page.getByRole('link', { name: 'Last week' }).click();
  await page.locator('[data-key=usage-week] .u-over').first().waitFor();
  await rest('DELETE', '/v2/apps/busy?force=true');

  // With the policy of the masters, which the checks above have to do without.
  const strict = await openProfile();
  const tab = await strict.newPage();
  await tab.goto(`${WEB}?tab=metrics`);
  await tab.locator('figure .u-over').first().hover();
  await strict.close();
});

/** An app that is to run once is completed, which is no problem. */
export const finishOnce = checked(async (page) => {
  await rest('POST', '/v2/apps', app('/once/migrate', 'true', { restart: { policy: 'NEVER' } }));
  await page.goto('/ui/apps?group=/once');
  await row(page, '/once/migrate').getByText('completed').waitFor();
  await page.getByRole('link', { name: '/once/migrate' }).click();
  await page.locator('main > header').getByText('1 instance done').waitFor();
  await checkBothThemes(page);
  await page.goto('/ui');
  assert.equal(await page.locator('.problems', { hasText: '/once/' }).count(), 0);
  await rest('DELETE', '/v2/groups/once?force=true');
});

/** A machine that hangs is one problem, with the apps that it affects below it. The map has their tasks in the colour of their group. */
export const loseMachine = checked(async (page) => {
  const there = { constraints: [['hostname', 'IS', 'agent-2']] };
  await rest('PUT', '/v2/apps', ['one', 'two', 'three'].map((name) => app(`/there/${name}`, 'exec sleep 1000', there)));
  await page.goto('/ui/apps?group=/there');
  await until('the apps', async () => await page.locator('.badge', { hasText: 'running' }).count() === 3);
  await page.goto('/ui/map');
  await page.locator('.legend').getByRole('link', { name: '/there/' }).click();
  await page.locator('.machine', { hasText: 'agent-2' }).locator('rect.tone-2', { hasText: '/there/two: 0.1 CPUs' }).waitFor();
  await page.goto('/ui');
  process.kill(options.agentPids[1], 'SIGSTOP');
  try {
    const cause = page.locator('.problems > li', { has: page.locator('.head', { hasText: 'agent agent-2' }) });
    await until('the effects', async () => await cause.locator('.affected').getByRole('link', { name: 'app /there/' }).count() === 3);
    assert.equal(await page.locator('.problems .head', { hasText: '/there/' }).count(), 0);
    await checkBothThemes(page);
  } finally {
    process.kill(options.agentPids[1], 'SIGCONT');
  }
  await page.locator('.problems .head', { hasText: 'agent agent-2' }).waitFor({ state: 'detached' });
  await rest('DELETE', '/v2/groups/there?force=true');
});

/** Tokens are made on their page, and people sign in with them. One who may only look reads why changes are refused, and sees the
 *  changes of others. This is the last step, since the other steps have no token. */
export async function signIn(first) {
  await first.context().close();
  const asked = (master) => rest('GET', '/v2/leader', undefined, master).then(({ leader }) => ({ ...master, leader }), () => null);
  // It has to pass the tokens on to the leader.
  const master = (await Promise.all(options.masters.map(asked))).find((one) => one && !one.url.endsWith(one.leader));
  const open = async (more) => (await openProfile({ baseURL: master.url, ...more })).newPage();
  const [admin, deployer, viewer] = [await open({ bypassCSP: true }), await open(), await open()];
  await deploymentsEnd(master);
  await admin.goto('/ui/tokens');
  const tokens = {};
  for (const role of ['admin', 'deploy', 'view']) {
    const form = await fill(admin, 'New token', { Name: `${role}-test` });
    await form.getByLabel('Role').selectOption(role);
    await form.locator('[type=submit]').click();
    tokens[role] = await admin.locator('#notice', { hasText: `${role}-test` }).locator('code').textContent();
    await row(admin, `${role}-test`).waitFor();
  }
  await checkBothThemes(admin);
  await rest('PUT', '/v1/tokens-required', undefined, master);
  await admin.getByRole('button', { name: 'Sign in again' }).click();
  const enter = async (page, token) => {
    await page.getByLabel('Access token').fill(token);
    await page.getByRole('button', { name: 'Sign in', exact: true }).click();
  };
  await enter(admin, 'a guess');
  await admin.getByRole('alert').getByText('This token is not known').waitFor();
  await checkBothThemes(admin);
  await enter(admin, tokens.admin);
  await row(admin, 'admin-test').getByText('yours').waitFor();
  assert.equal(await admin.evaluate(() => document.cookie), '');

  for (const [page, role] of [[viewer, 'view'], [deployer, 'deploy']]) {
    await page.goto(WEB);
    await enter(page, tokens[role]);
    await page.locator('.caller', { hasText: `${role}-test` }).waitFor();
  }
  await (await fill(viewer, 'Scale')).getByText('this needs the role deploy').waitFor();
  await act(deployer, 'Scale', { Instances: '3' });
  await serves(viewer, 3);
  await runCommand(deployer);
  await deployer.goto(WEB);
  await deployer.getByRole('button', { name: 'Sign out' }).click();
  await deployer.getByLabel('Access token').waitFor();
  await send(row(admin, 'view-test'), 'Revoke', { 'Type view-test to confirm': 'view-test' });
  await viewer.getByRole('button', { name: 'Sign in again' }).click();
  await viewer.getByRole('alert').getByText('was revoked').waitFor();
}
