// The page of routes, and real clients of the load balancer: Chromium, a WebSocket client and a gRPC client.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { fileURLToPath } from 'node:url';

import { accessibilityFindings, load, openProfile, options, rest, until } from './browser.mjs';

const grpc = load('@grpc/grpc-js');
const { WebSocket } = load('ws');

const HOST = 'site.localhost';
/** Larger than the buffers and flow-control windows on the way. */
const LARGE = 'x'.repeat(1 << 20);

/** Follows the link of the route, and then uses the site over HTTPS. */
async function useBrowser() {
  // Chromium reads its CAs only from a database of the user, so the other clients check the certificate.
  const profile = await openProfile({ bypassCSP: true, ignoreHTTPSErrors: true });
  const page = await profile.newPage();
  await page.goto('/ui');
  await page.getByRole('navigation', { name: 'Main' }).getByRole('link', { name: 'Routes' }).click();
  await page.getByRole('row', { name: /agent-1.*connected/ }).waitFor();
  const row = page.getByRole('row', { name: /1 ready.*local/ }).first();
  await row.waitFor();
  assert.deepEqual(await accessibilityFindings(page), []);
  await row.getByRole('link', { name: HOST }).click();
  await page.getByRole('heading', { name: 'Hello over http', exact: true }).waitFor();

  await page.goto(`https://${HOST}:${options.ingress.split(':')[1]}/`);
  await page.getByRole('heading', { name: 'Hello over https' }).waitFor();
  assert.equal(await page.evaluate(() => performance.getEntriesByType('navigation')[0].nextHopProtocol), 'h2');
  const echo = () => new Promise((resolve, reject) => {
    const socket = new globalThis.WebSocket(`wss://${location.host}/`);
    socket.onopen = () => socket.send('hello');
    socket.onmessage = ({ data }) => resolve(data);
    socket.onclose = ({ code }) => reject(new Error(`closed with ${code}`));
  });
  assert.equal(await page.evaluate(echo), 'hello');
  await profile.close();
}

async function useWebSocket(ca, signal) {
  const socket = new WebSocket(`wss://${options.ingress}/`, { ca, servername: HOST, headers: { host: HOST } });
  await once(socket, 'open', { signal });
  for (const text of ['hello', LARGE]) {
    socket.send(text);
    assert.ok(String(await once(socket, 'message', { signal }).then(([data]) => data)) === text);
  }
  socket.close(4000);
  assert.equal((await once(socket, 'close', { signal }))[0], 4000);
}

/** Sends each message only after the echo of the one before, which needs streaming in both directions. */
async function useGrpc(ca, signal) {
  const channel = { 'grpc.ssl_target_name_override': HOST, 'grpc.default_authority': HOST, 'grpc.enable_http_proxy': 0 };
  const client = new grpc.Client(`ipv4:${options.ingress}`, grpc.credentials.createSsl(Buffer.from(ca)), channel);
  try {
    const call = client.makeBidiStreamRequest('/echo.Echo/Chat', Buffer.from, String);
    for (const text of ['hello', LARGE]) {
      call.write(text);
      assert.ok((await once(call, 'data', { signal }))[0] === text);
    }
    call.end();
    const [{ code, details }] = await once(call, 'error', { signal });
    assert.deepEqual([code, details], [grpc.status.OUT_OF_RANGE, 'that was all']);
  } finally {
    client.close();
  }
}

/** Answers Chromium's prompt for a password, first wrongly, and closes the site for maintenance on the page of its app. */
async function useRules() {
  const profile = await openProfile({ bypassCSP: true, ignoreHTTPSErrors: true });
  const visitor = await profile.newPage();
  const devtools = await profile.newCDPSession(visitor);
  const realms = [];
  // A request may end with its page before it is continued.
  devtools.on('Fetch.requestPaused', ({ requestId }) => devtools.send('Fetch.continueRequest', { requestId }).catch(() => {}));
  devtools.on('Fetch.authRequired', ({ requestId, authChallenge }) => {
    const password = realms.push(authChallenge.realm) === 1 ? 'wrong' : 'open sesame';
    const authChallengeResponse = { response: 'ProvideCredentials', username: 'ann', password };
    return devtools.send('Fetch.continueWithAuth', { requestId, authChallengeResponse });
  });
  await devtools.send('Fetch.enable', { handleAuthRequests: true });
  const gets = (status) => until(`the status ${status}`, async () => {
    return (await visitor.goto(`https://${HOST}:${options.ingress.split(':')[1]}/staff`)).status() === status;
  });
  await gets(200);
  assert.deepEqual(realms, ['Staff', 'Staff']);

  const page = await profile.newPage();
  await page.goto('/ui/app/site');
  await page.getByRole('row', { name: /staff.*basicAuth/ }).waitFor();
  for (const [name, status] of [['Maintenance', 503], ['End maintenance', 200]]) {
    await page.locator('summary').getByText(name, { exact: true }).click();
    await page.getByRole('button', { name, exact: true }).click();
    await gets(status);
    if (status === 503) assert.deepEqual(await accessibilityFindings(visitor), []);
  }
  await profile.close();
}

/** Deploys an app with routes, uses it with each client, and removes it. */
export async function useRoutes() {
  await rest('POST', '/v2/apps', {
    id: '/site',
    args: [process.execPath, fileURLToPath(new URL('routes-app.mjs', import.meta.url)), options.modules],
    cpus: 0.1,
    mem: 256,
    portDefinitions: [{ port: 0 }, { port: 0, name: 'grpc' }],
    healthChecks: [{ protocol: 'MESOS_HTTP', path: '/', delaySeconds: 0, intervalSeconds: 2, timeoutSeconds: 1, maxConsecutiveFailures: 60 }],
    routes: [
      { host: HOST },
      { host: HOST, path: '/echo.Echo', port: 'grpc', http2: true },
      { host: HOST, path: '/staff', basicAuth: { realm: 'Staff', users: 'ann:$apr1$abcdefgh$T64oOxnD8c28.dQa.2Lty1' } },
    ],
  });
  // The ingress gets the task and the certificate some time after the API shows them, and another leader has another CA.
  for (const use of [useWebSocket, useGrpc]) {
    await until(use.name, async () => {
      await use((await rest('GET', '/v1/routes/ca')).certificate, AbortSignal.timeout(60_000));
      return true;
    });
  }
  await useBrowser();
  await useRules();
  await rest('DELETE', '/v2/apps/site?force=true');
}
