// What a person does with the pages. Each step begins at the first page or at an address, and leaves the cluster for
// the next one: an app `/shop/web` that runs, and an app `/shop/broken` that does not.

import { rmSync, writeFileSync } from 'node:fs';

import { act, openProfile, options, pause, rest, send, until } from './browser.mjs';

export const WEB = '/ui/app/shop/web';
export const BROKEN = '/ui/app/shop/broken';
const DOCUMENT = '/ui/new-app?as=document';

const repeat = (line) => `while true; do echo "${line}"; sleep 0.3; done`;
export const app = (id, cmd, more) => ({ id, cmd, cpus: 0.1, mem: 32, portDefinitions: [], ...more });

function check(condition, message) {
  if (!condition) throw new Error(message);
}

export const serves = (page, count) => page.locator('main > header').getByText(`${count}/${count} ready`).waitFor();

/** Waits until `/shop/web` can be changed again. Deployments of other apps may never end. */
export async function deploymentsEnd(master = options.masters[0]) {
  const isOfWeb = ({ affectedApps }) => affectedApps.includes('/shop/web');
  const deployments = () => rest('GET', '/v2/deployments', undefined, master);
  await until('deployments to end', async () => !(await deployments()).some(isOfWeb));
}

/** Writes a document into an editor, waits until its plan contains a text, and sends it. */
async function save(page, document, plan) {
  await page.locator('#document').fill(JSON.stringify(document));
  await page.locator('.plan:not(.error)', { hasText: plan }).waitFor();
  await page.getByRole('button', { name: /^(Deploy|Save)/ }).click();
}

/** Brings the cluster to where a step begins, after one that has failed. */
export async function recover(page) {
  await page.unrouteAll();
  const web = app('/shop/web', repeat('version one'), { instances: 3 });
  await rest('PUT', '/v2/apps/shop/web?partialUpdate=false&force=true', web);
  await deploymentsEnd();
}

/** A wrong document cannot be sent, and the page says what is wrong. Then the app is deployed. */
export async function deploy(page) {
  await page.goto('/ui/apps');
  await page.getByRole('link', { name: 'New app' }).click();
  await page.getByRole('link', { name: 'JSON or YAML' }).click();
  // As a block of the documentation is pasted.
  const written = '{"id": "/shop/web", "cmd": "true", "memory": 32}';
  await page.locator('#document').fill(`cat > web.json <<'END'\n${written}\nEND\nclusterctl deploy web.json\n`);
  await page.locator('.editor .warning', { hasText: 'memory' }).waitFor();
  await page.getByRole('button', { name: 'Correct or remove the field first', disabled: true }).waitFor();
  await page.locator('#document').fill('{"id": "/shop/web", "cmd": "true", "note": "ask Ann"}');
  await page.getByRole('button', { name: 'Deploy despite the warning' }).waitFor();
  await page.locator('#document').fill('services:\n  web:\n    image: nginx\n');
  await page.locator('.plan').getByRole('link', { name: '/docs/projects' }).waitFor();
  await page.locator('#document').fill('docker run -p 8080:80 nginx');
  await page.locator('.plan').getByRole('link', { name: '/docs/apps#a-container' }).waitFor();
  await page.locator('#document').fill('{"id": "/shop/web", "cmd": "one\ntwo"}');
  await page.locator('.plan.error', { hasText: '1: {"id": "/shop/web", "cmd": "one' }).waitFor();
  await page.locator('#document').fill('# The shop.\nid: /shop/web\ncmd: true\nmem: 32M\n');
  await page.locator('.plan:not(.error)', { hasText: '/shop/web is new' }).waitFor();
  await page.locator('#document').fill('{"id": "/shop/web", "cmd": "true", "cpus": "many"}');
  await page.locator('.plan.error', { hasText: '/cpus: has to be a number without quotes, such as' }).waitFor();
  check(await page.getByRole('button', { name: 'Deploy' }).isDisabled(), 'a wrong document can be sent');
  await page.getByRole('link', { name: 'App reference' }).click();
  await page.waitForURL('**/docs/apps');
  await page.goBack();
  await page.locator('.plan.error', { hasText: 'cpus' }).waitFor();
  check((await page.locator('#document').inputValue()).includes('many'), 'what was typed is lost');
  await save(page, app('/shop/web', repeat('version one'), { instances: 3 }), '/shop/web is new');
  await page.waitForURL(`**${WEB}`);
  await serves(page, 3);
}

/** A text that no app has is searched for in the documentation, and a section that was found is shown. */
export async function searchDocs(page) {
  await page.goto('/ui/apps?q=backup');
  await page.getByRole('link', { name: 'Search the documentation' }).click();
  await page.locator('mark', { hasText: 'backup' }).first().waitFor();
  await page.getByRole('searchbox').fill('rolling upgrade');
  await page.keyboard.press('Enter');
  await page.getByRole('link', { name: 'Rolling upgrade', exact: true }).first().click();
  await page.waitForURL('**/docs/upgrades#rolling-upgrade');
}

/** The page about the REST API sends a request, and shows the answer with the line for `curl`. */
export async function tryRequest(page) {
  await page.goto('/docs/api');
  const form = page.locator('#get-v2apps ~ details.try').first();
  await form.locator('summary').click();
  await form.getByLabel(/^id: /).fill('/shop/web');
  await form.getByRole('button', { name: 'Send GET' }).click();
  const answer = form.locator('pre', { hasText: '"id": "/shop/web"' });
  await answer.waitFor();
  check((await answer.textContent()).startsWith('curl -X GET '), 'the line for curl is missing');
}

/** A click before the plan is there counts when the plan comes. Then an app that exists is not replaced unasked. What was typed is
 *  kept. */
export async function keepExisting(page) {
  const plans = [];
  const planned = /\/v1\/plan\?/;
  await page.route(planned, (route) => { plans.push(route); });
  await page.goto(DOCUMENT);
  await until('the first plan', () => plans.length === 1);
  await page.locator('#document').fill(JSON.stringify(app('/shop/web', 'true')));
  const answered = page.waitForResponse(planned);
  await plans[0].continue();
  await answered;
  await until('the second plan', () => plans.length === 2);
  const button = page.getByRole('button', { name: 'Deploy' });
  const changes = [];
  page.on('request', (request) => { if (request.method() === 'PUT') changes.push(request.url()); });
  await button.click();
  await until('the plan that the click asks for', () => plans.length === 3);
  check(changes.length === 0, 'a document was sent before its plan was there');
  for (const plan of plans.slice(1)) await plan.continue();
  await page.unroute(planned);
  await page.locator('#notice', { hasText: '/shop/web exists already' }).waitFor();
  await page.locator('.plan', { hasText: 'instances: stays 3' }).waitFor();
  await page.keyboard.press('Tab');
  const replace = page.getByRole('button', { name: 'Replace it' });
  check(await replace.evaluate((one) => one === document.activeElement), 'Tab does not lead to the question');
  const { app: { cmd } } = await rest('GET', '/v2/apps/shop/web');
  check(cmd !== 'true', 'the app was replaced');
  await page.goto('/ui/apps');
  await page.getByRole('link', { name: 'New app' }).click();
  await page.getByRole('link', { name: 'JSON or YAML' }).click();
  await page.locator('.plan', { hasText: '/shop/web has' }).waitFor();
  const typed = '{\n  "id": "/shop/typed"\n  "cmd": "true"\n}';
  await page.locator('#document').fill(typed);
  await page.reload();
  await page.locator('.plan.error', { hasText: '2: "id": "/shop/typed"' }).waitFor();
  check(await page.locator('#document').inputValue() === typed, 'what was typed just before is lost');
  await page.getByRole('button', { name: 'Discard draft' }).click();
  await page.locator('.plan', { hasText: '/hello is new' }).waitFor();
}

/** A group, as users of Marathon have them, is deployed. It is replaced when the person has read what that removes. Then an array
 *  of two apps is deployed. */
export async function deployGroup(page) {
  const group = (...ids) => ({ id: '/pasted', apps: ids.map((id) => app(id, 'exec sleep 1000')) });
  const change = async (document, plan) => {
    await page.goto(DOCUMENT);
    await save(page, document, plan);
  };
  await change(group('one', 'two'), '/pasted/two is new');
  await page.waitForURL(/\/ui\/apps\?group=\/pasted$/);
  const isOfGroup = ({ affectedApps }) => affectedApps.includes('/pasted/one');
  await until('the group', async () => !(await rest('GET', '/v2/deployments')).some(isOfGroup));
  await change(group('one'), '/pasted/two is removed, with 1 task');
  await page.locator('#notice', { hasText: 'This removes /pasted/two.' }).waitFor();
  await page.getByRole('button', { name: 'Replace it' }).click();
  await page.waitForURL(/\/ui\/apps\?group=\/pasted$/);
  const { apps } = await rest('GET', '/v2/groups/pasted');
  check(apps.length === 1, `the group has ${apps.length} apps`);
  await rest('DELETE', '/v2/groups/pasted?force=true');
  // Data is deleted only after the name was typed.
  const volumes = [{ containerPath: 'data', mode: 'RW', persistent: { size: 1 } }];
  await rest('POST', '/v2/apps', app('/kept/db', 'exec sleep 1000', { container: { type: 'MESOS', volumes } }));
  const isOfKept = ({ affectedApps }) => affectedApps.includes('/kept/db');
  await until('the app with data', async () => !(await rest('GET', '/v2/deployments')).some(isOfKept));
  await change({ id: '/kept', apps: [] }, 'and its data');
  const wipe = page.getByRole('button', { name: 'Replace it and delete the data' });
  await wipe.click();
  await page.getByLabel('Type /kept to confirm').fill('/kept');
  check((await rest('GET', '/v2/groups/kept')).apps.length === 1, 'the data was deleted without the name');
  await wipe.click();
  await page.waitForURL(/\/ui\/apps\?group=\/kept$/);
  await rest('DELETE', '/v2/groups/kept?force=true');
  // The warning was read before, and the page names both apps.
  const first = app('/list/one', 'exec sleep 1000', { dependencies: ['/none'] });
  await change([first, app('/list/two', 'exec sleep 1000')], '/list/two is new');
  await page.waitForURL(/\/ui\/apps\?group=\/list&/);
  await page.getByRole('link', { name: '/list/two' }).waitFor();
  await rest('DELETE', '/v2/groups/list?force=true');
}

/** Opens seven tabs beside the first one. They stay open, so that each later step shows that the first tab still gets a
 *  connection: a browser opens six to a host. */
export async function openTabs(page) {
  for (const url of ['/ui', '/ui/apps', WEB, '/ui/logs/shop/web', '/ui/agents', '/ui/jobs', '/ui/events']) {
    await (await page.context().newPage()).goto(url);
  }
}

/** An app that fails is named on the first page, and its page shows what it has printed last. */
export async function findCause(page) {
  const cmd = 'echo "cannot reach the database" >&2; exit 3';
  await rest('POST', '/v2/apps', app('/shop/broken', cmd, { backoffSeconds: 120 }));
  await page.goto('/ui');
  await page.locator('.problems').getByRole('link', { name: '/shop/broken' }).first().click();
  await page.waitForURL(`**${BROKEN}`);
  await page.locator('.last-lines', { hasText: 'cannot reach the database' }).waitFor();
  await page.locator('.failures', { hasText: /task \w+, .*exit code 3: Command exited/ }).waitFor();
}

/** An app whose first deployment cannot end is edited, and the new definition takes its place at once. The page says what is not
 *  kept. It was open before the app existed. */
export async function repair(page) {
  await page.goto('/ui/edit-app/shop/stuck');
  await rest('POST', '/v2/apps', app('/shop/stuck', repeat('it fits'), { cpus: 10_000 }));
  const font = await page.locator('#document').evaluate((text) => getComputedStyle(text).fontFamily);
  check(font.includes('monospace'), `the editor has the font ${font}`);
  const button = await page.getByRole('button', { name: 'Deploy' }).boundingBox();
  check(button.y + button.height <= page.viewportSize().height, 'one has to scroll to the button');
  const known = JSON.parse(await page.locator('#document').inputValue());
  await save(page, { ...known, cpus: 0.1, note: 'ask Ann' }, 'cpus: ');
  await page.locator('#notice', { hasText: '"note" is not a field of an app' }).waitFor();
  check((await page.locator('#document').inputValue()).includes('ask Ann'), 'the document has changed');
  await page.getByRole('button', { name: 'Go to its page' }).click();
  await page.waitForURL('**/ui/app/shop/stuck');
  await serves(page, 1);
  await page.locator('#deployment').waitFor({ state: 'detached' });
  // Who has removed an app is led to the others.
  await send(page, 'Remove', { 'Type /shop/stuck to confirm': '/shop/stuck' });
  await page.waitForURL(/\/ui\/apps\?group=/);
  await page.locator('#notice', { hasText: '/shop/stuck was removed' }).waitFor();
}

/** The page follows an upgrade, and the row under the mouse keeps its place meanwhile. A change that has to wait for the upgrade
 *  says so. */
export async function upgrade(page) {
  // New tasks are healthy while this file exists, so the upgrade lasts as long as the test needs. Tasks may run as a user
  // who can read little else than `/tmp`.
  const ready = `/tmp/gantry-ui-test-${process.pid}`;
  process.on('exit', () => rmSync(ready, { force: true }));
  const value = `test -e ${ready}`;
  const health = { protocol: 'COMMAND', command: { value }, delaySeconds: 0, intervalSeconds: 1 };
  await page.goto(WEB);
  await page.getByRole('link', { name: 'Edit', exact: true }).click();
  const known = JSON.parse(await page.locator('#document').inputValue());
  await save(page, { ...known, cmd: repeat('version two'), healthChecks: [health] }, 'cmd: ');
  await page.waitForURL(`**${WEB}`);
  await page.locator('#deployment').waitFor();
  await send(page, 'Scale', { Instances: '2' });
  await page.locator('#notice', { hasText: 'which finishes automatically unless it has failed' }).waitFor();
  // The message would move the rows when it changes.
  await page.goto(WEB);
  await page.locator('[data-key=tasks] .badge', { hasText: /^outdated$/ }).first().waitFor();
  const row = await page.locator('[data-key=tasks] tbody tr', { hasText: 'not ready' }).first().elementHandle();
  // It says why the task is not ready, and vanishes under the mouse when it is.
  await (await row.$('p')).hover();
  const before = await row.boundingBox();
  writeFileSync(ready, '');
  await page.locator('#deployment').waitFor({ state: 'detached' });
  const after = await row.boundingBox();
  check(Math.abs(after.y - before.y) < 2, `the row under the mouse moved from ${before.y} to ${after.y}`);
  await page.mouse.move(0, 0);
  await page.locator('[data-key=tasks] .gone').first().waitFor({ state: 'detached' });
  await serves(page, 3);
}

/** The app rolls back to its version before. */
export async function goBack(page) {
  await page.goto(WEB);
  await act(page, 'Roll back');
  await page.locator('main > header code', { hasText: 'version one' }).waitFor();
  await page.locator('#deployment').waitFor({ state: 'detached' });
  await serves(page, 3);
}

/** One app of a stopped deployment is scaled. The page names the other app, also after a master was away for a moment, and both
 *  apps roll back first. */
export async function changeOneOfTwo(page) {
  const [one, two] = ['/pair/one', '/pair/two'];
  const deployments = () => rest('GET', '/v2/deployments?extensions=true');
  const ofPair = async () => (await deployments()).find(({ affectedApps }) => affectedApps.includes(two));
  await rest('PUT', '/v2/apps', [app(one, repeat('one')), app(two, repeat('two'))]);
  await until('both apps', async () => !await ofPair());
  await rest('PUT', '/v2/apps', [{ id: one, cmd: repeat('another') }, { id: two, cmd: 'exit 2' }]);
  await until('the failure', async () => (await ofPair()).waits[0]?.cause === 'failure');
  await page.goto(`/ui/app${one}`);
  await send(page, 'Scale', { Instances: '2' });
  await page.locator('#notice', { hasText: `${two} will follow after this change` }).waitFor();
  const address = page.url();
  await page.route(address, (route) => route.abort());
  await page.evaluate(() => globalThis.update());
  await page.locator('#outdated', { hasText: 'the master is not responding' }).waitFor();
  await page.unroute(address);
  await page.getByRole('button', { name: 'Roll back all, then do this' }).click();
  await page.locator('#notice', { hasText: 'Scale: accepted' }).waitFor();
  const { app: { cmd } } = await rest('GET', `/v2/apps${two}`);
  check(cmd === repeat('two'), `${two} has kept what has failed`);
  await rest('DELETE', '/v2/groups/pair?force=true');
}

/** A typing error does not fill the machines. */
export async function scaleTooFar(page) {
  await page.goto(WEB);
  await send(page, 'Scale', { Instances: '1000000000' });
  await page.locator('#notice', { hasText: 'new tasks do not fit: ' }).waitFor();
  const { app: { instances } } = await rest('GET', '/v2/apps/shop/web');
  check(instances < 10, `it has ${instances} instances`);
}

/** The queue says that an app is over its group's maximum, and lists the quota, which stays for the pictures. */
export async function waitAtMaximum(page) {
  await rest('PATCH', '/v1/quotas/team', { guarantee: { cpus: 0.1 }, maximum: { cpus: 0.1 } });
  await page.goto('/ui/queue');
  await rest('POST', '/v2/apps', app('/team/two', 'exec sleep 1000', { instances: 2 }));
  await page.locator('tr[data-key="/team/two"]', { hasText: 'maximum' }).waitFor();
  await page.locator('tr[data-key="/team"]', { hasText: '0.1 in use, 0.1 guaranteed, at most 0.1' }).waitFor();
  await rest('DELETE', '/v2/groups/team?force=true');
  await page.locator('tr[data-key="/team/two"]').waitFor({ state: 'detached' });
}

/** The number of instances is changed without a mouse. */
export async function scaleByKeyboard(page) {
  await page.goto(WEB);
  await page.keyboard.press('Tab');
  check(await page.locator('.skip').evaluate((link) => link === document.activeElement), 'the first link skips the top');
  await page.keyboard.press('Enter');
  const button = page.locator('details.action > summary', { hasText: /^Scale$/ });
  await button.focus();
  await page.keyboard.press('Enter');
  await page.locator('details.action[open] input:focus').waitFor();
  // It replaces the old number.
  await page.keyboard.type('4');
  // What was typed stays when the page is made again.
  await page.evaluate(() => globalThis.update());
  await page.locator('.command code', { hasText: 'clusterctl scale /shop/web 4' }).waitFor();
  await page.keyboard.press('Enter');
  check(await button.evaluate((one) => one === document.activeElement), 'the focus is not at the button that was used');
  await serves(page, 4);
  await page.locator('#deployment').waitFor({ state: 'detached' });
  // Another person scales it, too.
  await rest('PATCH', '/v2/apps/shop/web', { instances: 5 });
  await serves(page, 5);
  const offered = await page.locator('details.action [name=instances]').inputValue();
  check(offered === '5', `the form has the number ${offered}`);
  await deploymentsEnd();
}

/** The log shows all tasks, and goes on with the tasks that replace them. Earlier lines stay in place while they are read. */
export async function followLogs(page) {
  await page.goto(WEB);
  await page.getByRole('link', { name: 'Logs', exact: true }).click();
  const names = async () => new Set(await page.locator('.log pre b').allTextContents());
  const old = await until('the lines of all tasks', async () => {
    const found = await names();
    return found.size >= 4 && found;
  });
  const [log, newer] = [page.locator('.log pre'), page.getByRole('button', { name: 'New lines below' })];
  await until('a log that is longer than its view', () => log.evaluate(({ scrollTop }) => scrollTop > 200));
  await log.hover();
  // Only once: a busy browser scrolls late, and a second turn of the wheel would move the line that is measured.
  await page.mouse.wheel(0, -200);
  await newer.waitFor();
  // Older lines of other tasks may still come in above. Then the log scrolls by itself, so that what is read stays.
  const first = await log.evaluateHandle((element) => {
    const top = element.getBoundingClientRect().top;
    return [...element.children].find((line) => line.getBoundingClientRect().top >= top);
  });
  const top = () => first.evaluate((line) => Math.round(line.getBoundingClientRect().top));
  const before = await top();
  await pause(1000);
  const after = await top();
  check(Math.abs(after - before) <= 1, `the log moves while a person reads it: from ${before} to ${after}`);
  await newer.click();
  await newer.waitFor({ state: 'hidden' });
  await rest('POST', '/v2/apps/shop/web/restart');
  await until('lines of new tasks', async () => [...await names()].filter((name) => !old.has(name)).length >= 4);
  await page.getByLabel('Find', { exact: true }).fill('there is no such line');
  await page.locator('.log pre div').first().waitFor({ state: 'hidden' });
  await deploymentsEnd();
}

/** A page whose token was revoked says so, an editor keeps what was typed then, and a log says which machine it waits for. An
 *  editor goes on when the master is back, and another page says then which change was not made. */
export async function tellTrouble(page) {
  await page.goto(DOCUMENT);
  const button = page.getByRole('button', { name: 'Deploy' });
  await page.locator('.plan', { hasText: 'is new' }).waitFor();
  const requests = /\/v[12]\//;
  await page.route(requests, (route) => route.abort());
  await button.click();
  await page.locator('#notice', { hasText: 'The master is not responding' }).waitFor();
  await page.locator('.plan.error').waitFor();
  await page.unroute(requests);
  await page.locator('#notice', { hasText: 'The master is responding again' }).waitFor();
  check(await button.isEnabled(), 'the document cannot be sent again');
  const refusal = { status: 401, contentType: 'application/json', body: '{"message": "This access token was revoked"}' };
  const signInAgain = page.getByRole('button', { name: 'Sign in again' });
  await page.route(requests, (route) => route.fulfill(refusal));
  await page.locator('#document').fill('{"id": "/typed"}');
  await Promise.all([page.waitForEvent('load'), signInAgain.click()]);
  check((await page.locator('#document').inputValue()).includes('/typed'), 'what was typed is lost');
  await page.unroute(requests);

  const refresh = () => page.evaluate(() => document.dispatchEvent(new Event('visibilitychange')));
  await page.goto(`${WEB}?tab=metrics`);
  const all = /./;
  // Another program has the address while the master is restarted.
  await page.route(all, (route) => route.fulfill({ body: 'hello from v1' }));
  await page.evaluate(() => Promise.all([...document.querySelectorAll('[data-load]')].map(globalThis.loadPart)));
  check(!(await page.locator('main').textContent()).includes('hello'), 'the page shows what another program answers');
  await send(page, 'Restart');
  const notMade = page.locator('#notice', { hasText: 'Restart: not applied' });
  await notMade.waitFor();
  await Promise.all([page.waitForRequest(page.url()), refresh()]);
  await page.unroute(all);
  // The first answer has been shown when the second one comes.
  await Promise.all([page.waitForResponse(page.url()), refresh()]);
  await Promise.all([page.waitForResponse(page.url()), refresh()]);
  check(await notMade.isVisible(), 'the page no longer says that the change was not made');
  // The master hangs, and does not come back.
  const held = [];
  await page.route('**/ping', (route) => { held.push(route); });
  await send(page, 'Restart');
  await page.locator('#notice', { hasText: 'Restart: sent, waiting for a response' }).waitFor();
  await held[0].abort();
  await notMade.waitFor();
  await page.unroute('**/ping');
  const restart = /\/restart\?/;
  const noLeader = { status: 503, headers: { 'retry-after': '1' }, body: '{"message": "no leader"}' };
  await page.route(restart, (route) => route.fulfill(noLeader));
  await send(page, 'Restart');
  await page.locator('#notice', { hasText: 'Restart: no leader' }).getByRole('button', { name: 'Restart now' }).waitFor();
  await page.unroute(restart);

  await page.goto('/ui/apps');
  const address = page.url();
  await page.route(address, (route) => route.fulfill(refusal));
  await refresh();
  await page.locator('#outdated', { hasText: 'out of date: This access token was revoked' }).waitFor();
  await signInAgain.focus();
  // The first answer has been shown when the second one comes.
  await Promise.all([page.waitForResponse(address), refresh()]);
  await Promise.all([page.waitForResponse(address), refresh()]);
  check(await signInAgain.evaluate((one) => one === document.activeElement), 'the button has lost the focus');
  await page.unroute(address);
  await refresh();
  await signInAgain.waitFor({ state: 'detached' });

  await answerLogs(page, () => [logFrame(1, outputOf('web.1')), logFrame(1, 'wagent node-7 is not connected')]);
  await page.goto('/ui/logs/shop/web');
  await page.locator('.log-state', { hasText: 'agent node-7 is not connected' }).waitFor();
  await page.unroute(LOG_STREAM);
}

/** A master that was away is not asked more often than before. When it was upgraded, the page is loaded again, since its script
 *  may not fit the new pages. */
export async function masterReturns(page) {
  const tab = await page.context().newPage();
  await tab.goto('/ui/agents');
  const address = tab.url();
  await tab.route(address, (route) => route.abort());
  await tab.evaluate(() => { globalThis.refresh(); });
  await tab.locator('#outdated', { hasText: 'the master is not responding' }).waitFor();
  // As if the page took so long to make. The variable is that of the script.
  await Promise.all([tab.waitForEvent('requestfailed'), tab.evaluate(() => { makingMillis = 300; })]);
  await pause(200);
  check(await tab.evaluate(() => makingMillis) === 300, 'a refused request counts as a page that was made');

  await tab.evaluate(() => globalThis.document.querySelector('script').setAttribute('src', '/ui/assets/0/ui.js'));
  await tab.unroute(address);
  const script = () => tab.evaluate(() => globalThis.document.querySelector('script').getAttribute('src'));
  await until('the page to be loaded again', async () => !(await script()).includes('/0/'));
  await tab.close();
}

const LOG_STREAM = /\/ui\/log-stream\?/;

/** Answers the requests of a page for logs in the place of the master, each with the next frames for the text that it searches. */
async function answerLogs(page, nextFrames) {
  const textOf = (route) => new URL(route.request().url()).searchParams.get('find');
  const answer = (route) => ({ contentType: 'application/octet-stream', body: Buffer.concat(nextFrames(textOf(route))) });
  await page.route(LOG_STREAM, (route) => route.fulfill(answer(route)));
}

/** Returns a frame: length, number of the output, and payload, as in `streams/log_stream.rs`. */
function logFrame(number, payload) {
  const head = Buffer.alloc(6);
  head.writeUInt32BE(Buffer.byteLength(payload));
  head.writeUInt16BE(number, 4);
  return Buffer.concat([head, Buffer.from(payload)]);
}

/** Returns the payload that says which output of which task has a number. */
const outputOf = (task, file = 'stdout') => `s${JSON.stringify({ task, name: task, file, checksum: 7 })}`;

/** Returns a payload with text, as in `log_frame.rs`: its position, its length, and the text. */
function logText(text) {
  const head = Buffer.alloc(13);
  head.write('d');
  head.writeBigUInt64BE(BigInt(text.length), 1);
  head.writeUInt32BE(Buffer.byteLength(text), 9);
  return Buffer.concat([head, Buffer.from(text)]);
}

/** The lines of all tasks are in the order of their times, also if an agent answers late, and errors come after the output of the
 *  same time. The last words of a task need no line break. What a person has chosen is in the address. */
export async function readLogs(page) {
  const answers = [
    [logFrame(1, outputOf('web.1')), logFrame(1, logText('2020-01-01T00:00:03.000Z third\n'))],
    [
      logFrame(3, outputOf('web.2', 'stderr')),
      logFrame(3, logText('2020-01-01T00:00:02.000Z error\n')),
      logFrame(3, 'e'),
      logFrame(2, outputOf('web.2')),
      logFrame(2, logText('2020-01-01T00:00:01.000Z first\n2020-01-01T00:00:02.000Z second')),
      logFrame(2, 'e'),
    ],
  ];
  const last = [logFrame(1, outputOf('web.1')), logFrame(1, logText('2020-01-01T00:00:03.000Z third\n')), logFrame(1, 'f')];
  await answerLogs(page, (text) => (text ? last : answers.shift() ?? []));
  // Proxies refuse long addresses, so the outputs in it have no names.
  await Promise.all([page.waitForRequest(/&from=7%2F31%2F0$/), page.goto('/ui/logs/shop/web')]);
  const words = async () => (await page.locator('.log pre div').allTextContents()).map((line) => line.trim().split(' ').at(-1));
  await until('the lines in order', async () => (await words()).join(' ') === 'first second error third');
  // Agents find it in the times, which are not shown.
  await page.locator('.log [name=find]').fill('2020');
  await page.locator('.log pre[data-empty^="No line has"]:empty').waitFor();
  await page.locator('.log [name=find]').fill('second');
  await page.locator('.log [name=times]').check();
  await page.reload();
  check(await page.locator('.log [name=find]').inputValue() === 'second', 'the filter is not in the address');
  await page.locator('.log.timed').waitFor();
  await page.unroute(LOG_STREAM);
}

/** A line is found that is no longer among those that the page shows, and stays when the app is removed. */
export async function findInLog(page) {
  const [id, cmd] = ['/shop/flood', 'seq -f "line %g of the flood" 9000; exec sleep 1000'];
  await rest('POST', '/v2/apps', app(id, cmd));
  await page.goto(`/ui/logs${id}?since=3600`);
  await page.locator('.log .cut', { hasText: 'Earlier lines are not shown' }).waitFor();
  const lines = page.locator('.log pre div');
  check(!(await lines.first().textContent()).includes('line 1 '), 'the page shows all lines');
  await page.locator('.log [name=find]').fill('LINE 42 of');
  await until('the line', async () => (await lines.allTextContents()).join().endsWith('line 42 of the flood\n'));
  check(await lines.count() === 1 && await page.locator('.log .cut').isHidden(), 'other lines are shown, too');
  await page.locator('.log [name=find]').fill('line 9001 of');
  await page.locator('.log pre[data-empty^="No line has"]:empty').waitFor();
  await page.locator('.log [name=find]').fill('line 42 of');
  await until('the line again', async () => await lines.count() === 1);
  await rest('DELETE', `/v2/apps${id}?force=true`);
  await page.locator('#outdated', { hasText: 'the app was removed' }).waitFor();
  check(await lines.count() === 1, 'the lines have gone with the app');
  await page.goto(`/ui/log-search?path=${id}&since=1h`);
  await page.locator('.log-state', { hasText: 'The newest 1000 lines' }).waitFor();
  await page.locator('.log [name=grep]').fill('^line 4[23] ');
  await page.locator('.log [type=submit]').click();
  await page.locator('.log-state', { hasText: 'Lines found: 2.' }).waitFor();
  check((await lines.last().textContent()).endsWith('line 43 of the flood\n'), 'the archive lacks the removed app');
}

/** With many logs side by side other pages still open, since only the logs that were looked at last go on. */
export async function manyLogs() {
  const profile = await openProfile();
  const tabs = [];
  while (tabs.length < 7) {
    const tab = await profile.newPage();
    await tab.goto('/ui/logs/shop/web');
    tabs.push(tab);
  }
  const [first] = tabs;
  await first.locator('.log-state', { hasText: 'Paused' }).waitFor();
  await first.evaluate(() => globalThis.dispatchEvent(new Event('focus')));
  await first.locator('.log-state', { hasText: 'Following' }).waitFor();
  await profile.close();
}

/** All tasks of an agent move to the other agent, and then the first agent gets tasks again. While the other agent takes no tasks,
 *  the page asks before. */
export async function drain(page) {
  const { agents } = await rest('GET', '/v2/agents');
  const others = agents.filter(({ hostname }) => hostname !== 'agent-1');
  for (const { id } of others) await rest('POST', `/v2/agents/${id}/cordon`);
  await page.goto('/ui/agents');
  await page.getByRole('link', { name: 'agent-1' }).click();
  await send(page, 'Drain');
  await page.locator('#notice', { hasText: 'cannot move to another agent now' }).waitFor();
  for (const { id } of others) await rest('POST', `/v2/agents/${id}/resume`);
  await page.reload();
  await act(page, 'Drain');
  await page.locator('main > header .badge', { hasText: /^drain/ }).waitFor();
  await page.getByText('No tasks.').waitFor();
  await act(page, 'Resume');
  await page.locator('main > header .badge', { hasText: 'ready' }).waitFor();
}

/** A job is created, corrected and run, and its output can be read afterwards. The page of a job that fails has the last lines of
 *  its output. */
export async function runJob(page) {
  await page.goto('/ui/jobs');
  await page.getByRole('link', { name: 'New job' }).click();
  const run = { cmd: 'echo "the report is complete"', cpus: 0.1, mem: 32, disk: 0 };
  const daily = { id: 'daily', cron: '0 3 * * *', enabled: false };
  await page.locator('#document').fill(JSON.stringify({ id: 'report', run, schedules: [{ ...daily, note: 'ask Ann' }] }));
  // The editor's example has the same plan, so only the button shows that this text was checked.
  await page.getByRole('button', { name: 'Save despite the warning' }).click();
  await page.locator('#notice', { hasText: 'note" is not a field of a job' }).waitFor();
  await page.reload();
  check((await page.locator('#document').inputValue()).includes('ask Ann'), 'what the masters do not keep is lost');
  await save(page, { id: 'report', run, schedules: [daily] }, 'report has 0 changed fields');
  await page.waitForURL('**/ui/job/report');
  await act(page, 'Run now');
  await page.locator('[data-key=ended] .badge', { hasText: 'succeeded' }).waitFor();
  const ended = await page.locator('[data-key=ended]').textContent();
  check(ended.split('Command exited').length === 2, `it says more than once how the run has ended: ${ended}`);
  await page.getByRole('link', { name: 'Output of attempt 1' }).click();
  await page.locator('.log pre', { hasText: 'the report is complete' }).waitFor();
  await rest('POST', '/v1/jobs', { id: 'broken', run: { ...run, cmd: 'echo "the database refuses" >&2; exit 4' } });
  await page.goto('/ui/job/broken');
  await act(page, 'Run now');
  await page.locator('[data-key=ended] .last-lines', { hasText: 'the database refuses' }).waitFor();
  await rest('DELETE', '/v1/jobs/broken');
  await page.goto('/ui/new-job');
  await save(page, { id: 'report', run }, 'report has');
  await page.locator('#notice', { hasText: 'report exists already' }).waitFor();
}

/** A task that was ended by a person keeps its page, with its log, a link to its app, and what a command has printed. */
export async function readEnded(page) {
  await page.goto(WEB);
  await page.locator('[data-key=tasks] tbody th a').first().click();
  const lines = page.locator('.log pre div');
  await lines.first().waitFor();
  const command = page.locator('[data-exec]');
  await command.locator('[name=command]').fill('echo "the last words"');
  await command.getByRole('button', { name: 'Run' }).click();
  await command.getByText('Exited with code 0.').waitFor();
  await act(page, 'Kill');
  await page.locator('[data-key=task] .badge', { hasText: /^exited$/ }).waitFor();
  check(await command.locator('pre', { hasText: 'the last words' }).isVisible(), 'the output has gone with the task');
  await page.reload();
  await lines.first().waitFor();
  await page.locator('main > header').getByRole('link', { name: '/shop/web' }).waitFor();
  await deploymentsEnd();
}

/** A command runs in a task, and the page shows its output and its exit code, or what to do in an image without a shell. */
export async function runCommand(page) {
  await page.goto(WEB);
  await page.locator('[data-key=tasks] tbody th a').first().click();
  const section = page.locator('[data-exec]');
  await section.locator('[name=command]').fill('echo $((6 * 7)); exit 5');
  await section.getByRole('button', { name: 'Run' }).click();
  await section.locator('pre', { hasText: '42' }).waitFor();
  await section.getByText('Exited with code 5.').waitFor();
  // With all lines of a long output the page would not answer for a minute.
  await section.locator('[name=command]').fill('seq 300000; echo "that is all"');
  await section.getByRole('button', { name: 'Run' }).click();
  await section.getByText('Exited with code 0.').waitFor();
  const output = await section.locator('pre').textContent();
  check(output.endsWith('\n300000\nthat is all\n'), `the output ends with ${output.slice(-50)}`);
  check(output.length < 40_000, `the page shows ${output.length} characters`);
  await section.locator('.cut', { hasText: /clusterctl exec shop_web\..* -- sh -c 'seq 300000; / }).waitFor();
  // The next one begins when this one has ended.
  await section.locator('[name=command]').fill('echo begun; sleep 1000');
  await section.getByRole('button', { name: 'Run' }).click();
  await section.locator('pre', { hasText: 'begun' }).waitFor();
  await section.locator('[type=submit]:disabled').waitFor();
  await section.getByRole('button', { name: 'Stop' }).click();
  await section.getByText('Stopped.').waitFor();
  await section.locator('[type=submit]:enabled').waitFor();
  // It would end unnoticed with the page, perhaps halfway.
  await section.getByRole('button', { name: 'Run' }).click();
  await section.locator('pre', { hasText: 'begun' }).waitFor();
  await section.getByText('The command is stopped when you leave this page.').waitFor();
  let question = '';
  page.once('dialog', (dialog) => {
    question = dialog.type();
    dialog.accept();
  });
  await page.locator('main > header').getByRole('link', { name: '/shop/web' }).click();
  await page.waitForURL(`**${WEB}`);
  check(question === 'beforeunload', 'the page was left without a question');
  await page.goBack();
  await section.getByText('The command was stopped when you left this page.').waitFor();
  await section.locator('pre', { hasText: 'begun' }).waitFor();

  // The tasks of this test have no image.
  const other = await page.context().newPage();
  await other.routeWebSocket(/\/v1\/exec\//, (socket) => {
    const error = 'OCI runtime exec failed: exec: "sh": executable file not found in $PATH';
    socket.send(Buffer.from(`\x03${JSON.stringify({ error })}`));
    socket.close();
  });
  await other.goto(page.url());
  await other.locator('[data-exec] [name=command]').fill('ls');
  await other.locator('[data-exec]').getByRole('button', { name: 'Run' }).click();
  await other.getByText('The image has no shell').waitFor();
  await other.close();
}

/** Opens eight tabs with the same page. */
async function eightTabs(profile) {
  const tabs = [];
  while (tabs.length < 8) {
    const tab = await profile.newPage();
    await tab.goto(WEB);
    tabs.push(tab);
  }
  return tabs;
}

/** Opens a profile whose pages are only asked for again when they hear of a change. The regular refresh would hide what they
 *  miss. */
async function openListeningProfile() {
  const profile = await openProfile();
  await profile.addInitScript(() => {
    const begin = globalThis.setInterval;
    globalThis.setInterval = (run, millis) => (millis === 15000 ? 0 : begin(run, millis));
  });
  return profile;
}

/** Eight tabs hear of each change, and leave connections for pages: with a stream each, the seventh would not open. */
export async function manyTabs() {
  const profile = await openListeningProfile();
  const tabs = await eightTabs(profile);
  const scale = async (instances) => {
    await rest('PATCH', '/v2/apps/shop/web', { instances });
    // How many of them serve may change without an event.
    for (const tab of tabs) await tab.locator('main > header').getByText(`/${instances} ready`).waitFor();
    await deploymentsEnd();
  };
  await scale(4);
  // The first tab has started the worker that listens for all.
  await tabs.shift().close();
  await scale(3);
  await (await profile.newPage()).goto(WEB);
  await profile.close();
}

/** A tab that opens a page while another one listens is told of changes that came before it could listen. */
export async function missNothing() {
  // Those of the step before: their changes would come first, and lock the app.
  await deploymentsEnd();
  const profile = await openListeningProfile();
  const other = await profile.newPage();
  await other.goto('/ui/logs/shop/web');
  const tab = await profile.newPage();
  const { app: { instances } } = await rest('GET', '/v2/apps/shop/web');
  const heard = other.evaluate(() => new Promise((done) => {
    const known = globalThis.document.getElementById('index').textContent;
    const timer = setInterval(() => {
      if (Number(globalThis.document.getElementById('index').textContent) <= Number(known)) return;
      clearInterval(timer);
      done();
    }, 50);
  }));
  // The page is made before the change, and arrives after the other tab has heard of it.
  await tab.route(`**${WEB}`, async (route) => {
    const response = await route.fetch();
    await rest('PATCH', '/v2/apps/shop/web', { instances: instances + 1 });
    await deploymentsEnd();
    await heard;
    await pause(2000);
    await route.fulfill({ response });
  }, { times: 1 });
  await tab.goto(WEB);
  await serves(tab, instances + 1);
  await rest('PATCH', '/v2/apps/shop/web', { instances });
  await deploymentsEnd();
  await profile.close();
}

/** The leader is killed, and a page of it says that it is away. The pages of another master can be read all the time, and soon
 *  changes are possible again, which all eight tabs show. */
export async function loseLeader() {
  const { leader } = await rest('GET', '/v2/leader');
  const killed = options.masters.find(({ url }) => url === `http://${leader}`);
  const other = options.masters.find((master) => master !== killed);
  const listening = await openListeningProfile();
  const lost = await listening.newPage();
  await lost.goto(`${killed.url}${DOCUMENT}`);
  const profile = await openProfile({ baseURL: other.url });
  const tabs = await eightTabs(profile);
  process.kill(killed.pid, 'SIGKILL');
  const response = await tabs[0].reload();
  check(response.status() === 200, `without a leader, the page has the status ${response.status()}`);
  await lost.locator('#outdated', { hasText: 'the master is not responding' }).waitFor();
  await listening.close();
  await until('a new leader', async () => (await rest('GET', '/v2/leader', undefined, other)).leader !== leader);
  await deploymentsEnd(other);
  await act(tabs[0], 'Scale', { Instances: '2' });
  for (const tab of tabs) await serves(tab, 2);
  await profile.close();
}
