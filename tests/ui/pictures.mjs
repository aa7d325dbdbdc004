// Makes the pictures of the documentation. `cargo xtask ui-test --pictures` starts a cluster for them. Most of its agents simulate
// their tasks, so these can have any image; the one in the rack `r2` runs commands.

import { execFileSync } from 'node:child_process';
import { statSync } from 'node:fs';
import { get } from 'node:http';

import { close, openProfile, options, pause, rest, until } from './browser.mjs';
import { changeDocument } from './looks.mjs';
import { release } from './projects.mjs';

/** The documentation shows pictures in about this width, so that their text can be read. */
const VIEWPORT = { width: 1120, height: 720 };
/** The pictures are a part of the program. */
const BYTES_MAX = 100_000;

const container = (id, image, instances, more) => ({
  id,
  instances,
  cpus: 1,
  mem: 2048,
  portDefinitions: [],
  container: { type: 'DOCKER', docker: { image } },
  ...more,
});
const command = (id, cmd, more) => ({
  id, cmd, cpus: 0.1, mem: 64, portDefinitions: [], constraints: [['rack', 'IS', 'r2']], ...more,
});
/** Returns an app whose releases wait for a person. */
const web = (version) => container('/shop/web', `shop/web:${version}`, 3, {
  portDefinitions: [{ port: 0 }],
  routes: [{ host: 'shop.example.com', httpOnly: true }],
  upgradeStrategy: { canary: 1 },
});

const REQUESTS = ['GET /orders 200 12 ms', 'POST /orders 201 31 ms', 'GET /orders/4711 200 8 ms', 'GET /orders/4712 404 3 ms'];
const WRITE_REQUESTS = REQUESTS.map((line) => `echo "${line}"; sleep 1; `).join('');
const REPORT = {
  id: 'report',
  run: {
    cmd: 'echo "1284 orders"',
    cpus: 0.1,
    mem: 64,
    disk: 0,
    placement: { constraints: [{ attribute: 'rack', operator: 'EQ', value: 'r2' }] },
  },
  schedules: [{ id: 'daily', cron: '0 3 * * *' }],
};

/** The pages by the names of their pictures, each with an element that has to be there. */
const PAGES = {
  overview: ['/ui', 'text=req/s'],
  project: ['/ui/project/wiki', 'text=not protected'],
  metrics: ['/ui/app/shop/api?tab=metrics', 'figure canvas'],
  apps: ['/ui/apps?group=/shop', 'text=promotion'],
  app: ['/ui/app/shop/web', 'text=promotion'],
  'app-that-fails': ['/ui/app/shop/payments', '.last-lines:not(:empty)'],
  logs: ['/ui/logs/shop/orders', `.log pre div:nth-of-type(${3 * REQUESTS.length})`],
  'new-app': ['/ui/new-app?group=/shop', '.plan'],
  'edit-app': ['/ui/edit-app/shop/cart', '#document'],
  job: ['/ui/job/report', 'text=succeeded'],
  queue: ['/ui/queue', 'text=maximum'],
  agents: ['/ui/agents', 'text=reserved'],
  map: ['/ui/map?by=rack', 'text=rack r2'],
  masters: ['/ui/masters', 'text=leader'],
  problems: ['/ui', '.affected'],
};

const SERVER = "require('http').createServer((_, answer) => setTimeout(() => answer.end(), 5 + 20 * Math.random())).listen(process.env.PORT0)";
const API = command('/shop/api', undefined, {
  args: [process.execPath, '-e', SERVER],
  cpus: 0.25,
  mem: 128,
  portDefinitions: [{ port: 0 }],
  healthChecks: [{ protocol: 'MESOS_HTTP', path: '/', delaySeconds: 0, intervalSeconds: 2, timeoutSeconds: 1, maxConsecutiveFailures: 60 }],
  routes: [{ host: 'api.example.com', httpOnly: true }],
  autoscale: { min: 1, max: 4, requestsPerSecond: 20 },
});
/** Requests a second for the charts, each for half a minute. */
const RATES = [6, 8, 7, 25, 50, 62, 55, 48];

async function sendLoad() {
  for (const rate of RATES) {
    for (const end = Date.now() + 30_000; Date.now() < end; await pause(1000 / rate)) {
      get(`http://${options.ingress}/`, { headers: { host: API.routes[0].host } }, (answer) => answer.resume());
    }
  }
}

async function fillForm(page) {
  const fields = { Name: '/shop/blog', Image: 'ghost:5', Port: '2368', Domain: 'blog.example.com', Variables: 'NODE_ENV=production' };
  for (const [label, value] of Object.entries(fields)) await page.getByLabel(new RegExp(`^${label}`)).fill(value);
  await page.locator('.plan', { hasText: 'is new' }).waitFor();
}

await rest('PATCH', '/v1/quotas/shop', { guarantee: { cpus: 20, mem: 40960 } });
await rest('PATCH', '/v1/quotas/research', { guarantee: { cpus: 3 }, maximum: { cpus: 6, mem: 16384 } });
const wiki = (version) => container('/wiki/web', `wiki:${version}`, 2, {
  cpus: 0.25, portDefinitions: [{ port: 0 }], routes: [{ host: 'wiki.example.com', httpOnly: true }],
});
const volumes = [{ containerPath: 'data', mode: 'RW', persistent: { size: 1 } }];
const database = command('/wiki/db', 'exec sleep 1000000', { container: { type: 'MESOS', volumes } });
await release('wiki', [wiki('1.0'), database], { user: 'ann', commit: '9f2c41d7be', release: 'First release' });
await rest('POST', '/v2/apps', container('/billing/api', 'billing/api:3.0', 3));
await release('shop', [
  API,
  web('2.4'),
  container('/shop/cart', 'shop/cart:1.8', 3),
  container('/shop/search', 'shop/search:7.1', 4, { cpus: 2, mem: 4096 }),
  command('/shop/orders', `${WRITE_REQUESTS}exec sleep 1000000`, { instances: 3 }),
], { user: 'ann', commit: '5d1e08ac37' });
await until('the apps', async () => (await rest('GET', '/v2/deployments')).length === 0);
await release('wiki', [wiki('1.1')], { user: 'bob', commit: 'c03b7a91e4', release: 'Add page history' });
await sendLoad();

async function makeTrouble() {
  await release('shop', [web('2.5')], { user: 'bob', commit: '71aa3f60c2' });
  await rest('POST', '/v2/apps', container('/research/train', 'research/train:4', 5, { cpus: 1.5 }));
  const fail = 'echo "cannot reach the database at db:5432" >&2; sleep 2; exit 3';
  await rest('POST', '/v2/apps', command('/shop/payments', fail, { backoffSeconds: 300 }));
  await rest('POST', '/v1/jobs', REPORT);
  await rest('POST', '/v1/jobs/report/runs');
}

const profile = await openProfile({ viewport: VIEWPORT, bypassCSP: true });
const page = await profile.newPage();
const tooLarge = [];
for (const [name, [url, awaited]] of Object.entries(PAGES)) {
  if (name === 'apps') await makeTrouble();
  // It shows a machine that has died.
  if (name === 'problems') {
    process.kill(options.agentPids[1], 'SIGKILL');
    await pause(12_000);
  }
  await page.goto(url);
  // The font of a server without a desktop is wider than those that people see.
  await page.addStyleTag({ content: 'body { font-family: Inter, system-ui; }' });
  await page.locator(awaited).first().waitFor();
  if (name === 'edit-app') await changeDocument(page);
  if (name === 'new-app') await fillForm(page);
  if (name === 'metrics') await page.locator('.u-over').nth(2).hover({ position: { x: 250, y: 60 } });
  const path = `${options.pictures}/ui-${name}.png`;
  await page.screenshot({ path });
  execFileSync('pngquant', ['--nofs', '--force', '--output', path, path]);
  const { size } = statSync(path);
  if (size > BYTES_MAX) tooLarge.push(`${path} has ${size} bytes`);
}
await close();
if (tooLarge.length > 0) throw new Error(`more than ${BYTES_MAX} bytes:\n${tooLarge.join('\n')}`);
