// The terminal on a task's page, on a separate cluster with TLS and access tokens.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, writeFileSync } from 'node:fs';

import { load, openProfile, options, until } from './browser.mjs';
import { checkBothThemes } from './looks.mjs';

const { WebSocket } = load('ws');

const HOME = `${options.home}/terminal`;
const CA_FILE = `${HOME}/ca.pem`;
const DOMAIN = 'gantry.localhost';
const EXEC = /\/v1\/exec\//;
/** Undoes what the step has started, in this order. */
const cleanups = [];

/** Starts `clusterctl`, and returns its output once that mentions Ctrl-C. */
function serve(args, env = {}) {
  const child = spawn(options.clusterctl, args, { env: { HOME, PATH: process.env.PATH, ...env } });
  const exited = once(child, 'exit');
  cleanups.unshift(() => child.kill() && exited);
  let output = '';
  for (const stream of [child.stdout, child.stderr]) stream.on('data', (text) => { output += text; });
  return until(`clusterctl ${args[0]}`, () => {
    assert.ok(output.includes('Ctrl-C'), output);
    return output;
  });
}

async function startCluster() {
  mkdirSync(HOME, { recursive: true });
  const addresses = ['--http', '--dns', '--ingress-http', '--ingress-https'].flatMap((option) => [option, '127.0.0.1:0']);
  const output = await serve(['dev', '--tls', '--masters', '3', '--runtime', 'process', ...addresses]);
  const env = { HOME, CLUSTERCTL_MASTER: /unix:\S+/.exec(output)[0] };
  const run = (line, input) => execFileSync(options.clusterctl, line.split(' '), { env, input, encoding: 'utf8', stdio: 'pipe' });
  const json = (line) => JSON.parse(run(`--output json ${line}`));
  const ca = json('ca show').certificate;
  writeFileSync(CA_FILE, ca);
  run(`ingress set --api-host ${DOMAIN}`);
  run('deploy -', JSON.stringify({ id: '/shop/web', cmd: 'sleep 1000', cpus: 0.5, mem: 64, portDefinitions: [] }));
  return {
    run,
    ca,
    task: /shop_web\.instance-[^"]+_app\.\d+/.exec(run('--output json status /shop/web'))[0],
    follower: `https://${json('masters').masters.find(({ leader }) => !leader).http}`,
    domain: `https://${DOMAIN}:${/https:\/\/APP\.localhost:(\d+)/.exec(output)[1]}`,
    deployer: json('token create deploy --name ann --group /shop').token,
    viewer: json('token create view --name bob --group /shop').token,
    stranger: json('token create deploy --name eve --group /lab').token,
  };
}

async function newPage(more) {
  const profile = await openProfile({ ignoreHTTPSErrors: true, ...more });
  cleanups.unshift(() => profile.close());
  return profile.newPage();
}

async function signIn(url, token, more) {
  const page = await newPage(more);
  // The ingress gets the domain and its certificate some time after the change.
  await until(url, async () => await page.goto(url) && page.getByLabel('Access token').isVisible());
  await page.getByLabel('Access token').fill(token);
  await page.getByRole('button', { name: 'Sign in', exact: true }).click();
  await page.locator('.caller').waitFor();
  await page.waitForLoadState();
  return page;
}

const reports = (page, text) => page.locator('[data-terminal] [role=status]').getByText(text).waitFor();
const shown = (page, text) => page.locator('.xterm-rows').getByText(text).first();

async function enter(page, line, expected) {
  await page.keyboard.type(`${line}\n`);
  await shown(page, expected).waitFor();
}

async function open(page) {
  await page.getByRole('button', { name: 'Open terminal' }).press('Enter');
  await reports(page, /^Connected/);
  await enter(page, 'echo "$MARATHON_APP_ID $((6 * 7))"', '/shop/web 42');
}

/** Returns the status of a WebSocket handshake with the page's cookie. Browsers don't reveal it. */
async function handshake(cluster, page, origin = new URL(page.url()).origin) {
  const { protocol, host, port } = new URL(page.url());
  const cookie = (await page.context().cookies()).map(({ name, value }) => `${name}=${value}`).join('; ');
  const url = `${protocol}//127.0.0.1:${port}/v1/exec/${cluster.task}?command=sh&tty=true&stdin=true`;
  // Routes have another CA than the masters.
  const tls = host.startsWith(DOMAIN) ? { servername: DOMAIN, rejectUnauthorized: false } : { ca: cluster.ca };
  const socket = new WebSocket(url, { ...tls, origin, headers: { cookie, host } });
  return new Promise((resolve, reject) => {
    socket.on('open', () => resolve(101));
    socket.on('unexpected-response', (_, response) => resolve(response.statusCode));
    socket.on('error', reject);
  }).finally(() => socket.terminate());
}

async function useShell(page) {
  // Both kinds of colour need styles that the content security policy would block.
  await enter(page, String.raw`printf '\033[32m<b>%s\033[38;2;255;200;0m%s-\303\274\033[m\n' green gold`, 'gold-ü');
  for (const [text, colour] of [['<b>green', 'rgb(78, 154, 6)'], ['gold-', 'rgb(255, 200, 0)']]) {
    await until(colour, async () => await shown(page, text).evaluate((span) => getComputedStyle(span).color) === colour);
  }

  const rows = page.locator('.xterm-rows > div');
  const before = await rows.count();
  await page.setViewportSize({ width: 1100, height: 900 });
  await until('more rows', async () => await rows.count() > before);
  await enter(page, 'echo size $(stty size)', `size ${await rows.count()} `);

  // More than fits into one message.
  await enter(page, 'stty -echo; echo paste$((1)); wc -c; stty echo', 'paste1');
  await page.evaluate(() => {
    const clipboardData = new DataTransfer();
    clipboardData.setData('text/plain', `${'x'.repeat(99)}\n`.repeat(500));
    document.activeElement.dispatchEvent(new ClipboardEvent('paste', { clipboardData }));
  });
  await page.keyboard.press('Control+d');
  await shown(page, '50000').waitFor();

  // More than the backlog holds: the end must not be skipped.
  await enter(page, 'seq 500000; echo end$((1))', 'end1');

  await page.keyboard.press('Control+m');
  await page.locator('button:focus', { hasText: 'Close terminal' }).waitFor();
  await page.keyboard.press('Shift+Tab');
  await page.locator('.screen:focus-within').waitFor();
  await page.keyboard.press('Shift+Tab');
  await page.locator('.screen:not(:focus-within)').waitFor();
  await page.screenshot({ path: `${options.pictures}/terminal.png` });
  await page.getByRole('button', { name: 'Close terminal' }).click();
  await reports(page, 'Closed.');
  await open(page);
  await page.keyboard.type('exit 5\n');
  await reports(page, 'The shell exited with code 5.');
}

/** The task has no image, so this replays Docker's response. */
async function missShell(page) {
  await page.routeWebSocket(EXEC, (socket) => socket.onMessage(() => {
    socket.send(Buffer.from('\x01OCI runtime exec failed: exec: "sh": executable file not found in $PATH'));
    socket.send(Buffer.from('\x03{"exitCode":127}'));
  }));
  await page.reload();
  await page.getByRole('button', { name: 'Open terminal' }).click();
  await reports(page, 'The image has no shell');
}

async function useCluster(cluster) {
  const path = `/ui/task/${cluster.task}`;
  const atFollower = await signIn(cluster.follower + path, cluster.deployer);
  await open(atFollower);
  assert.match(cluster.run('--output json audit'), /"by":"ann".*"request":"GET \/v1\/exec\/shop_web/);
  await useShell(atFollower);

  const atDomain = await signIn(cluster.domain + path, cluster.deployer, { bypassCSP: true });
  await open(atDomain);
  await checkBothThemes(atDomain);
  await atDomain.getByLabel('Screen reader mode').check();
  await atDomain.getByRole('listitem').getByText('/shop/web 42').waitFor();
  await checkBothThemes(atDomain);

  const output = await serve(['ui', '--no-browser', '--master', cluster.follower, '--ca', CA_FILE], { CLUSTERCTL_TOKEN: cluster.deployer });
  const atProxy = await newPage();
  await atProxy.goto(/http:\S+/.exec(output)[0]);
  await atProxy.goto(new URL(path, atProxy.url()).href);
  await open(atProxy);

  for (const page of [atFollower, atDomain, atProxy]) {
    assert.equal(await handshake(cluster, page), 101, page.url());
    const otherPort = Object.assign(new URL(page.url()), { port: 1 }).origin;
    for (const origin of ['https://other.example', otherPort, 'null']) {
      assert.equal(await handshake(cluster, page, origin), 403, `${origin} at ${page.url()}`);
    }
  }
  for (const token of [cluster.viewer, cluster.stranger]) {
    const page = await signIn(cluster.follower + path, token);
    assert.equal(await page.locator('[data-terminal]').count(), 0);
    assert.equal(await handshake(cluster, page), 403);
  }
  await missShell(atFollower);

  cluster.run('scale /shop/web 0');
  await reports(atProxy, 'The task has exited.');
  await reports(atProxy, /^(The shell exited|Disconnected)/);
  await shown(atProxy, '/shop/web 42').waitFor();
  await atProxy.screenshot({ path: `${options.pictures}/terminal-exited.png` });
  await atProxy.reload();
  assert.ok(await atProxy.locator('[data-terminal]').isHidden());
}

/** Opens a terminal at a follower, at the UI's domain and through `clusterctl ui`. Viewers, other groups and other origins can't. */
export async function useTerminal() {
  try {
    await useCluster(await startCluster());
  } finally {
    for (const cleanup of cleanups.splice(0)) await cleanup();
  }
}
