// Nothing gets lost on the way: a colleague's change, what was typed, and the lines of a log.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';

import { openProfile, rest } from './browser.mjs';
import { app } from './steps.mjs';

const DOCUMENT = '/ui/new-app?as=document';
const idle = (id, more) => app(id, 'exec sleep 1000', { instances: 0, ...more });
const memoryOf = async (id) => (await rest('GET', `/v2/apps${id}`)).app.mem;

/** Runs a step in a profile of its own, which has no drafts. */
const inNewProfile = (step) => async () => {
  const profile = await openProfile();
  await step(await profile.newPage());
  await profile.close();
};

/** Whatever form a document has, it replaces nothing that a colleague has changed, created or removed since its plan was made. */
export const keepColleaguesChange = inNewProfile(async (page) => {
  const press = (name) => page.getByRole('button', { name }).click();
  const told = (verb) => page.locator('#notice', { hasText: `This was ${verb} since you opened the page` }).waitFor();
  const type = async (text, plan) => {
    await page.locator('#document').fill(text);
    await page.locator('.plan:not(.error)', { hasText: plan }).waitFor();
  };
  const change = (mem) => rest('PATCH', '/v2/apps/team/one?force=true', { mem });
  const mine = [idle('/team/one', { cpus: 0.2 }), idle('/team/two')];
  const list = JSON.stringify(mine);
  const documents = mine.map((one) => Object.entries(one).map(([key, value]) => `${key}: ${JSON.stringify(value)}\n`).join('')).join('---\n');
  const group = JSON.stringify({ id: '/team', apps: mine });
  const colleagues = [
    [list, 'changed', () => change(77)],
    [documents, 'created', () => rest('POST', '/v2/apps', idle('/team/two', { mem: 77 }))],
    [JSON.stringify(mine[0]), 'removed', () => rest('DELETE', '/v2/apps/team/one?force=true')],
    [group, 'changed', () => change(77)],
  ];
  for (const [text, verb, act] of colleagues) {
    await rest('PUT', '/v2/groups/team?force=true', { id: '/team', apps: [idle('/team/one')] });
    await page.goto(DOCUMENT);
    await type(text, 'cpus: 0.1 -> 0.2');
    await press('Deploy');
    await page.getByRole('button', { name: 'Replace it' }).waitFor();
    await act();
    const theirs = await rest('GET', '/v2/groups/team');
    await press('Replace it');
    await told(verb);
    assert.equal((await rest('GET', '/v2/groups/team')).version, theirs.version, text);
  }

  // The consent is for the change that the plan shows, and not for the next one.
  await page.locator('.plan', { hasText: 'mem: 77 -> 32' }).waitFor();
  await change(88);
  await press('Continue anyway');
  await page.locator('.plan', { hasText: 'mem: 88 -> 32' }).waitFor();
  assert.equal(await memoryOf('/team/one'), 88);
  await press('Continue anyway');
  await page.waitForURL(/\/ui\/apps/);
  assert.equal(await memoryOf('/team/one'), 32);

  // A list in the editor of an app is based on that app as it was when the page was opened.
  await page.goto('/ui/edit-app/team/one');
  await change(99);
  await type(list, '/team/two has');
  await press('Deploy');
  await press('Replace them');
  await told('changed');
  assert.equal(await memoryOf('/team/one'), 99);
  await press('Continue anyway');
  await page.waitForURL(/\/ui\/apps/);
  assert.equal(await memoryOf('/team/one'), 32);
  await rest('DELETE', '/v2/groups/team?force=true');
});

/** Typed text survives a visit to the form, also if that is filled in. */
export const keepTypedText = inNewProfile(async (page) => {
  const typed = '# Mine.\nid: /typed\ncmd: sleep 1\n';
  await page.goto('/ui/new-app?example=command');
  await page.locator('#document').fill(typed);
  await page.getByRole('link', { name: 'Form', exact: true }).click();
  await page.getByLabel('Command').fill('sleep 2');
  await page.getByRole('link', { name: 'JSON or YAML' }).click();
  await page.locator('.plan', { hasText: '/typed is new' }).waitFor();
  assert.equal(await page.locator('#document').inputValue(), typed);
  await page.getByRole('button', { name: 'Replace it with the form' }).click();
  assert.equal(JSON.parse(await page.locator('#document').inputValue()).cmd, 'sleep 2');
});

/** Download saves all lines, and not only those that the page shows. A file that lacks some says so. */
export const downloadLog = inNewProfile(async (page) => {
  const download = async (id, last) => {
    await page.goto(`/ui/logs${id}`);
    await page.locator('.log pre', { hasText: last }).waitFor();
    const [file] = await Promise.all([page.waitForEvent('download'), page.getByRole('button', { name: 'Download' }).click()]);
    return readFileSync(await file.path(), 'utf8').trimEnd().split('\n');
  };
  await rest('POST', '/v2/apps', app('/long/log', 'seq -f "line %g" 8005; exec sleep 1000'));
  const lines = await download('/long/log', 'line 8005');
  assert.deepEqual(lines.map((line) => Number(line.split(' ').at(-1))), Array.from({ length: 8005 }, (_, index) => index + 1));
  await page.locator('#notice', { hasText: 'saved 8005 lines of 1 task' }).waitFor();

  await page.route(/\/v1\/log-stream/, async (route) => {
    const body = await (await route.fetch()).body();
    await route.fulfill({ body: body.subarray(0, body.length / 2) });
  });
  assert.match((await download('/long/log', 'line 8005'))[0], /the end is missing/);
  await page.unrouteAll();

  await rest('POST', '/v2/apps', app('/long/rotated', 'seq -f "%01000g" 30000; sleep 1; echo last; exec sleep 1000'));
  assert.match((await download('/long/rotated', 'last'))[0], /rotated away/);
  await page.locator('#notice.warning', { hasText: 'rotated away' }).waitFor();
  await rest('DELETE', '/v2/groups/long?force=true');
});
