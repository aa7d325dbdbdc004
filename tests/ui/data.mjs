// Getting data back with buttons alone: after the death of a machine, after a removal, and when backups are off.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdirSync } from 'node:fs';

import { fill, openProfile, options, rest, until } from './browser.mjs';
import { checkBothThemes } from './looks.mjs';
import { release } from './projects.mjs';
import { app } from './steps.mjs';

const container = { type: 'MESOS', volumes: [{ containerPath: 'data', mode: 'RW', persistent: { size: 1 } }] };
const database = (id, more) => app(id, 'touch data/rows; exec sleep 1000', { container, ...more });

async function clusterctl(...args) {
  const { leader } = await rest('GET', '/v2/leader');
  const how = { env: { HOME: options.home }, encoding: 'utf8', stdio: 'pipe' };
  return execFileSync(options.clusterctl, ['--master', leader, ...args], how);
}

/** Runs a step in a profile of its own, with backups that go to a new directory. */
const withBackups = (name, step) => async () => {
  // An earlier step may have created the cluster key.
  await clusterctl('ca', 'init').catch(() => {});
  const target = `${options.home}/${name}-backups`;
  mkdirSync(target, { recursive: true });
  await until('backups', () => rest('POST', '/v1/backups/enable', { target, password: '1234' }));
  const profile = await openProfile({ bypassCSP: true });
  await step(await profile.newPage());
  await profile.close();
  await rest('POST', '/v1/backups/disable');
  await rest('DELETE', `/v2/groups/${name}?force=true&wipe=true`);
};

const tasksOf = (id, count = 1) => until(`the tasks of ${id}`, async () => {
  const running = (await rest('GET', `/v2/apps${id}/tasks`)).tasks.filter(({ state }) => state === 'TASK_RUNNING');
  return running.length === count && running;
});
const write = (task, row) => clusterctl('exec', task.id, '--', 'sh', '-c', `echo ${row} >> data/rows`);
const rowsOf = async (task) => (await clusterctl('exec', task.id, '--', 'cat', 'data/rows')).trim().split('\n').join(' ');
const backUp = (id) => clusterctl('backups', 'run', id);
const picture = (page, name) => page.screenshot({ path: `${options.pictures}/data-${name}.png`, fullPage: true });

/** Stops the agent of a task while `step` runs, which gets the name of the other machine. */
async function withoutMachine({ host }, step) {
  const pid = options.agentPids[host === 'agent-1' ? 0 : 1];
  process.kill(pid, 'SIGSTOP');
  try {
    await step(host === 'agent-1' ? 'agent-2' : 'agent-1');
  } finally {
    process.kill(pid, 'SIGCONT');
  }
  await until('the machine', async () => (await rest('GET', '/v2/agents')).agents.every(({ presence }) => presence === 'connected'));
}

/** Every page offers these remedies in this order, and the first is the command that `status` prints. */
async function expectRemedies(page, project, labels) {
  for (const url of [`/ui/app/${project}/db`, `/ui/project/${project}`, '/ui/backups', '/ui/volumes', '/ui']) {
    await until(`the remedies of ${url}`, async () => {
      await page.goto(url);
      assert.deepEqual(await page.locator('[data-key=remedies] summary').allTextContents(), labels);
      return true;
    });
    await picture(page, project + url.replaceAll('/', '-'));
  }
  const command = await page.locator('[data-key=remedies] .command').first().textContent();
  const status = JSON.stringify(await rest('GET', '/v1/status'));
  assert.ok(status.includes(`\`${command}\``), `${command} is not in ${status}`);
}

/** Sends an action whose confirmation names this data. */
async function confirm(within, label, data, fields = {}) {
  const form = await fill(within, label, fields);
  await form.locator('form > p').first().getByText(data).waitFor();
  await checkBothThemes(form.page());
  await form.locator('[type=submit]').click();
  await form.page().locator('#notice', { hasText: `${label}: accepted` }).waitFor();
}

const expectRows = (id, rows, isWanted = () => true, count = 1) => until(`the rows "${rows}"`, async () => {
  assert.equal(await rowsOf((await tasksOf(id, count)).find(isWanted)), rows);
  return true;
});
const expectRowsOn = (host, id, rows) => expectRows(id, rows, (task) => task.host === host);

/** The machine of a volume without a mirror dies, and one button brings the app back with its last backup. */
export const recoverWithoutMirror = withBackups('plain', async (page) => {
  await release('plain', [database('/plain/db')], {});
  const [task] = await tasksOf('/plain/db');
  for (const row of ['old', 'new']) {
    await write(task, row);
    await backUp('/plain/db');
  }
  await withoutMachine(task, async (other) => {
    await expectRemedies(page, 'plain', [`Restore the backup on ${other}`]);
    await page.goto('/ui/volumes');
    await confirm(page, `Restore the backup on ${other}`, '/plain/db (instance', { [`Type ${task.host} to confirm`]: task.host });
    await expectRowsOn(other, '/plain/db', 'old new');
  });
});

/** The backup is newer than the mirror, so it comes first. It also works in a protected project. */
export const recoverWithMirror = withBackups('mirrored', async (page) => {
  await release('mirrored', [database('/mirrored/db')], {});
  const [task] = await tasksOf('/mirrored/db');
  await write(task, 'old');
  await rest('PUT', `/v1/volumes/${task.id}/mirror?everySeconds=3600`);
  await until('the mirror', async () => (await rest('GET', `/v1/volumes/${task.id}`)).mirror.takenAt);
  await write(task, 'new');
  await backUp('/mirrored/db');
  await rest('PUT', '/v1/protection/mirrored');
  await withoutMachine(task, async (other) => {
    await expectRemedies(page, 'mirrored', [`Restore the backup on ${other}`, `Fail over to ${other}`]);
    await confirm(page, `Restore the backup on ${other}`, 'overrides the protection', { [`Type ${task.host} to confirm`]: task.host });
    await expectRowsOn(other, '/mirrored/db', 'old new');
  });
  await rest('DELETE', '/v1/protection/mirrored');
});

/** A backup is picked from the list of one of two instances: also after the app was wiped, when backups are off, and for a volume
 *  whose machine is dead. */
export const pickBackup = withBackups('pair', async (page) => {
  const pair = database('/pair/db', { instances: 2 });
  const shortId = ({ id }) => id.match(/instance-(\w{8})/)[1];
  const is = (task) => (other) => shortId(other) === shortId(task);
  const listed = page.locator('[data-load-once] tbody tr');
  const openList = async (task) => {
    await page.goto('/ui/backups');
    await page.getByRole('row', { name: `instance ${shortId(task)}` }).getByRole('link', { name: 'Restore' }).click();
    await listed.first().waitFor();
  };
  await rest('POST', '/v2/apps', pair);
  const [first, second] = await tasksOf('/pair/db', 2);
  await write(second, 'other');
  for (const row of ['old', 'new']) {
    await write(first, row);
    await backUp('/pair/db');
  }
  await openList(first);
  assert.equal(await listed.filter({ hasText: shortId(second) }).count(), 0);
  await confirm(listed.nth(1), 'Restore', `/pair/db (instance ${shortId(first)}, data)`);
  await expectRows('/pair/db', 'old', is(first), 2);
  await expectRows('/pair/db', 'other', is(second), 2);

  await openList(first);
  await (await fill(page, 'Restore as of a time', { 'As of': '2d' })).locator('[type=submit]').click();
  await page.locator('#notice', { hasText: 'has no volume backup from' }).waitFor();
  await confirm(page, 'Restore as of a time', '/pair/db', { 'As of': new Date().toISOString().slice(0, 10) });
  await expectRows('/pair/db', 'old new', is(first), 2);

  await page.goto('/ui/app/pair/db');
  await confirm(page, 'Remove', `/pair/db (instance ${shortId(second)}, data)`, { 'Type /pair/db to confirm': '/pair/db' });
  await until('the wipe', async () => !(await rest('GET', '/v1/volumes')).volumes.some(({ owner }) => owner === '/pair/db'));
  await until('a new app', () => rest('POST', '/v2/apps', pair));
  const [successor] = await tasksOf('/pair/db', 2);
  await page.goto('/ui/backups');
  await confirm(page, 'Disable', 'can be restored');
  await page.getByText('ago, of an earlier volume').first().waitFor();
  await picture(page, 'off');
  await withoutMachine(successor, async (other) => {
    await openList(successor);
    const backup = listed.filter({ hasText: `the removed instance ${shortId(first)}`, has: page.locator('[data-expected]') }).first();
    await fill(backup, 'Restore');
    await picture(page, 'list');
    await page.keyboard.press('Escape');
    await confirm(backup, 'Restore', `restart on ${other}`, { [`Type ${successor.host} to confirm`]: successor.host });
    await until('the rows of the removed instance', async () => {
      const { tasks } = await rest('GET', '/v2/apps/pair/db/tasks');
      return await rowsOf(tasks.find((task) => is(successor)(task) && task.host === other)) === 'old new';
    });
  });
});

/** An app that was wiped and deployed again gets the data that it had some time ago. */
export const restoreAfterWipe = withBackups('again', async (page) => {
  await rest('POST', '/v2/apps', database('/again/db'));
  await write((await tasksOf('/again/db'))[0], 'old');
  await backUp('/again/db');
  await clusterctl('remove', '/again/db', '--wipe');
  await until('a new app', () => rest('POST', '/v2/apps', database('/again/db')));
  await tasksOf('/again/db');
  await page.goto('/ui/volumes');
  await page.getByRole('link', { name: 'of an earlier volume' }).click();
  await confirm(page, 'Restore as of a time', '/again/db (instance', { 'As of': '1ms' });
  await expectRows('/again/db', 'old');
});
