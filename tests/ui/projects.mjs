// The overview and the page of a project. The agents run no containers, so the services are commands with Compose's label.

import assert from 'node:assert/strict';
import { mkdirSync } from 'node:fs';
import { get } from 'node:https';

import { accessibilityFindings, act, fill, openProfile, options, rest, send, until } from './browser.mjs';
import { checkBothThemes, photograph } from './looks.mjs';
import { app } from './steps.mjs';

const MARKUP = '<b>new</b>';

/** Deploys a release, as `compose up` does. */
export function release(project, services, note) {
  const labels = { 'com.docker.compose.project': project };
  const query = new URLSearchParams({ force: 'true', release: '', ...note });
  return rest('PUT', `/v2/apps?${query}`, services.map((service) => ({ ...service, labels })));
}

const settled = (project) => until(`the deployment of ${project}`, async () => {
  const apps = (await rest('GET', '/v2/deployments')).flatMap(({ affectedApps }) => affectedApps);
  return !apps.some((id) => id.startsWith(`/${project}/`));
});

const printing = (id, line, more) => app(id, `echo "${line}"; exec sleep 1000`, more);

/** The overview leads to a project, which shows the logs of all services, and rolls back. */
export async function rollBackProject() {
  const profile = await openProfile({ bypassCSP: true });
  const page = await profile.newPage();
  await release('blog', [printing('/blog/web', 'serving')], { user: 'ann', commit: 'a1b2c3d' });
  await release('blog', [printing('/blog/mail', 'sending')], { user: 'bob', commit: 'e4f5a6b', release: MARKUP });
  await page.goto('/ui');
  await page.getByRole('row', { name: /2 services.*2\/2 ready.*e4f5a6b.*#2 by bob/ }).getByRole('link', { name: 'blog' }).click();
  await page.getByRole('link', { name: 'Logs' }).click();
  for (const hasText of [/web \w{8} serving/, /mail \w{8} sending/]) await page.locator('.log pre div', { hasText }).waitFor();
  await page.goBack();
  await page.getByRole('row', { name: /#2 current.*bob.*e4f5a6b/ }).getByText(MARKUP).waitFor();
  const form = await fill(page, 'Roll back');
  await form.getByText('Redeploys release 1 with its images, secrets and jobs, and removes /blog/mail.').waitFor();
  assert.deepEqual(await accessibilityFindings(page), []);
  await form.locator('[type=submit]').click();
  await page.getByRole('row', { name: /#3 current.*a1b2c3d.*Roll back to release 1/ }).waitFor();
  await assert.rejects(rest('GET', '/v2/apps/blog/mail'), /404/);
  await rest('DELETE', '/v2/groups/blog?force=true');
  await profile.close();
}

/** One entry of the menu leads to all pages about machines. */
export async function browseMachines(page) {
  await page.goto('/ui/machines');
  for (const name of ['Masters', 'Map', 'Network', 'Agents']) {
    await page.getByRole('link', { name, exact: true }).click();
    await page.waitForURL(`**/ui/${name.toLowerCase()}`);
    assert.deepEqual(await page.locator('[aria-current=page]').allTextContents(), ['Machines', name]);
  }
}

const on = (host) => ({ constraints: [['hostname', 'IS', host]] });
const migrate = (cmd) => app('/wiki/migrate', cmd, {
  restart: { policy: 'NEVER' }, runToCompletion: true, upgradeStrategy: { minimumHealthCapacity: 0, maximumOverCapacity: 0 },
});
const web = (VERSION) => app('/wiki/web', 'exec python3 -m http.server $PORT', {
  ...on('agent-1'),
  instances: 2,
  mem: 64,
  env: { VERSION },
  portDefinitions: [{ port: 0 }],
  routes: [{ host: 'wiki.localhost' }],
  dependencies: ['/wiki/migrate'],
  dependencyConditions: { '/wiki/migrate': 'READY' },
});

async function seeTraffic(page) {
  const request = { servername: 'wiki.localhost', headers: { host: 'wiki.localhost' }, rejectUnauthorized: false };
  await page.goto('/ui');
  const row = page.getByRole('row', { name: /wiki\.localhost.*[1-9]\d*\.\d req\/s/ });
  await until('traffic', () => {
    // The ingress may not have the certificate yet.
    get(`https://${options.ingress}/`, request, (response) => response.resume()).on('error', () => {});
    return row.isVisible();
  });
}

/** A token of the project sees its traffic and logs, and nothing of `/shop`. */
async function useGroupToken(baseURL) {
  const { token } = await rest('POST', '/v1/tokens?name=wiki&role=view&group=/wiki');
  const profile = await openProfile({ baseURL, extraHTTPHeaders: { authorization: `Bearer ${token}` } });
  const page = await profile.newPage();
  await until('the token at this master', async () => (await page.goto('/ui')).ok());
  await page.getByText('req/s').waitFor();
  assert.ok(!(await page.content()).includes('/shop'));
  for (const url of ['/ui/project/shop', '/ui/log-stream?group=/shop']) assert.equal((await page.goto(url)).status(), 404, url);
  await page.route(/log-stream/, (route) => route.continue({ url: `${baseURL}/ui/log-stream?group=/` }));
  await page.goto('/ui/project/wiki?tab=logs');
  for (const hasText of ['migrated', 'ready', 'GET /']) await page.locator('.log pre', { hasText }).waitFor();
  assert.ok(!(await page.locator('.log pre').textContent()).includes('version one'));
  await (await fill(page, 'Roll back')).getByText('this needs the role deploy').waitFor();
  await profile.close();
  await rest('DELETE', '/v1/tokens/wiki');
}

async function protectData(page) {
  const data = page.locator('[data-key=data]');
  const shows = (text) => data.getByText(text, { exact: true }).waitFor();
  await page.goto('/ui/project/wiki');
  await shows('no copy');
  await act(page, 'Mirror');
  await shows('mirror only');
  const target = `${options.home}/wiki-backups`;
  mkdirSync(target, { recursive: true });
  await rest('POST', '/v1/backups/enable', { target, password: '1234' });
  // This backup would be lost together with the volume.
  await data.locator('[data-heading=Backup]', { hasText: /ago.*same disk/ }).waitFor();
  await shows('mirror only');
  await checkBothThemes(page);
}

/** The advice of the refusal can be followed on the page. */
async function restartProtected(page) {
  await settled('wiki');
  await rest('PUT', '/v1/protection/wiki');
  await page.goto('/ui/app/wiki/db');
  await send(page, 'Restart');
  const notice = page.locator('#notice', { hasText: 'is protected' });
  assert.doesNotMatch(await notice.innerText(), /--override/);
  await notice.getByRole('button', { name: 'Override the protection' }).click();
  await page.locator('#notice', { hasText: 'Restart: accepted' }).waitFor();
  await settled('wiki');
  await rest('DELETE', '/v1/protection/wiki');
}

async function waitForMigration(page) {
  await release('wiki', [migrate('exec sleep 1000'), web('2')], { user: 'bob', commit: 'e4f5a6b', release: 'Add page history' });
  for (const url of ['/ui', '/ui/project/wiki', '/ui/app/wiki/web']) {
    await page.goto(url);
    // A locator fails if it matches twice.
    await page.getByText('Waiting for /wiki/migrate').waitFor();
    await checkBothThemes(page);
  }
  assert.equal(await page.locator('[data-key=tasks]').getByText('outdated').count(), 2);
  await photograph(page, 'release', 'wiki');
  await page.goto('/ui/project/wiki');
  await act(page, 'Roll back');
  await settled('wiki');
  assert.equal((await rest('GET', '/v2/apps/wiki/web')).app.env.VERSION, '1');
}

async function loseDatabase(page) {
  const { tasks: [{ host }] } = await rest('GET', '/v2/apps/wiki/db/tasks');
  const pid = options.agentPids[host === 'agent-1' ? 0 : 1];
  // A backup that is newer than the mirror would be offered instead.
  const begun = Date.now();
  const volume = async () => (await rest('GET', '/v1/volumes')).volumes.find(({ owner }) => owner === '/wiki/db');
  await rest('PUT', `/v1/volumes/${(await volume()).taskId}/mirror?everySeconds=10`);
  await until('a new snapshot', async () => Date.parse((await volume()).mirror.takenAt) > begun);
  process.kill(pid, 'SIGSTOP');
  try {
    await page.locator('.problems > li', { hasText: `agent ${host}` }).getByRole('link', { name: 'app /wiki/db' }).waitFor();
    await page.getByText('at risk').waitFor();
    await checkBothThemes(page);
    await photograph(page, 'dead', 'wiki');
    const other = host === 'agent-1' ? 'agent-2' : 'agent-1';
    await page.goto('/ui');
    await page.locator('.remedy').getByText(/^You lose the last \d+ (s|min) of writes\.$/).waitFor();
    await act(page, `Fail over to ${other}`, { [`Type ${host} to confirm`]: host });
    const moved = async () => (await rest('GET', '/v2/apps/wiki/db/tasks')).tasks.find((task) => task.host === other && task.startedAt);
    await until('the database at its mirror', moved);
    await page.goto(`/ui/task/${(await moved()).id}`);
    await page.locator('.log pre', { hasText: '2 starts' }).waitFor();
  } finally {
    process.kill(pid, 'SIGCONT');
  }
  await page.goto('/ui/project/wiki');
  await page.locator('main > header').getByText('3/3 ready').waitFor();
}

/** At a follower, a project gets traffic, a mirror and a release, loses a machine and fails over. It needs the cluster key of `keepSecret`. */
export async function operateProject() {
  const { leader } = await rest('GET', '/v2/leader');
  const baseURL = options.masters.find(({ url }) => !url.endsWith(leader)).url;
  const profile = await openProfile({ bypassCSP: true, baseURL });
  const page = await profile.newPage();
  const container = { type: 'MESOS', volumes: [{ containerPath: 'data', mode: 'RW', persistent: { size: 1 } }] };
  const database = app('/wiki/db', 'echo ready | tee -a data/rows; echo $(wc -l <data/rows) starts; exec sleep 1000', { container });
  await release('wiki', [migrate('echo migrated'), web('1')], { user: 'ann', commit: 'a1b2c3d' });
  await settled('wiki');
  await release('wiki', [database], { user: 'ann', commit: 'c7d8e9f', release: 'Add a database' });
  await settled('wiki');
  await seeTraffic(page);
  await useGroupToken(baseURL);
  await protectData(page);
  await photograph(page, 'healthy', 'wiki');
  await waitForMigration(page);
  await loseDatabase(page);
  await restartProtected(page);
  await rest('POST', '/v1/backups/disable');
  // The first release had no database, whose data has to survive.
  await send(page.getByRole('row', { name: /^#1 / }), 'Roll back to this');
  await page.getByText('No volumes with data.').waitFor();
  await page.goto('/ui/volumes');
  await page.locator('[data-key=copies]').getByRole('row', { name: /\/wiki\/db.*kept/ }).first().waitFor();
  await rest('DELETE', '/v2/groups/wiki?force=true&wipe=true');
  await profile.close();
}
