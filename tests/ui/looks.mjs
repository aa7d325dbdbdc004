// Looks at the pages in light and dark, wide and narrow: of an empty cluster, an ordinary one, and one with 1,000 apps.

import assert from 'node:assert/strict';

import { accessibilityFindings, openProfile, options, rest } from './browser.mjs';
import { BROKEN, WEB, app } from './steps.mjs';

/** The pages that every cluster has, by the names of their pictures. */
const LISTS = Object.fromEntries([
  ['overview', '/ui'],
  ...['apps', 'jobs', 'queue', 'events', 'routes', 'volumes', 'secrets', 'quotas', 'agents', 'map', 'network', 'masters', 'tokens',
    'machines', 'backups', 'alerts', 'accounting']
    .map((name) => [name, `/ui/${name}`]),
]);

/** What the pages load by themselves, and pictures must show. */
const LOADED = {
  logs: '.log pre .source-2',
  task: '.log pre div',
  metrics: 'figure canvas',
  'app-that-fails': '.last-lines:not(:empty)',
  'docs-api': 'details.try',
};

/** Has an editor show what a document would change. */
export async function changeDocument(page) {
  const text = page.locator('#document');
  await text.fill(JSON.stringify({ ...JSON.parse(await text.inputValue()), instances: 5 }, null, 2));
  await page.locator('.plan', { hasText: 'instances: ' }).waitFor();
}

/** Checks a page as it is now, in both themes. Its profile must not enforce the content security policy. */
export async function checkBothThemes(page) {
  for (const colorScheme of ['dark', 'light']) {
    await page.emulateMedia({ colorScheme });
    assert.deepEqual(await accessibilityFindings(page), [], `${page.url()}, ${colorScheme}`);
  }
}

/** Keeps a picture of each page, and checks it for people who need a screen reader, a keyboard or contrast. */
async function lookAt(pages, prefix) {
  const findings = [];
  const sizes = { wide: { width: 1280, height: 600 }, narrow: { width: 375, height: 740 } };
  for (const [size, viewport] of Object.entries(sizes)) {
    // The checks are a script that the pages themselves would refuse.
    const profile = await openProfile({ viewport, bypassCSP: true });
    const page = await profile.newPage();
    for (const [name, url] of Object.entries(pages)) {
      await page.goto(url);
      await page.getByText(/^(Checking\.\.\.|Loading\.\.\.)$/).waitFor({ state: 'detached' });
      if (LOADED[name]) await page.locator(LOADED[name]).first().waitFor();
      if (name === 'edit-app') await changeDocument(page);
      for (const colorScheme of ['light', 'dark']) {
        const view = `${prefix}${name}-${colorScheme}-${size}`;
        await page.emulateMedia({ colorScheme });
        // The browser fails at pictures of pages that are much longer.
        const fullPage = await page.evaluate(() => document.documentElement.scrollHeight < 16_384);
        await page.screenshot({ path: `${options.pictures}/${view}.png`, fullPage });
        findings.push(...(await accessibilityFindings(page)).map((finding) => `${view}: ${finding}`));
      }
      // Neither the page nor one of its tables. Those of the documentation may have to be scrolled, but not on a phone.
      const excess = await page.evaluate((tables) => {
        const parts = [document.documentElement, ...document.querySelectorAll(tables)];
        return Math.max(...parts.map((part) => part.scrollWidth - part.clientWidth));
      }, size === 'narrow' ? '.scroll, main table' : '.scroll');
      if (excess > 0) findings.push(`${prefix}${name}-${size}: it is ${excess} pixels wider than the screen`);
    }
    await profile.close();
  }
  assert.deepEqual(findings, []);
}

/** Keeps a picture of each page that shows the state of a project with a service `web`. */
export async function photograph(page, prefix, project) {
  const { tasks: [{ id, slaveId }] } = await rest('GET', `/v2/apps/${project}/web/tasks`);
  const pages = {
    ...LISTS,
    apps: `/ui/apps?group=/${project}`,
    project: `/ui/project/${project}`,
    logs: `/ui/project/${project}?tab=logs`,
    timeline: `/ui/timeline/${project}`,
    app: `/ui/app/${project}/web`,
    versions: `/ui/app/${project}/web?tab=versions`,
    task: `/ui/task/${id}`,
    agent: `/ui/agent/${slaveId}`,
  };
  for (const [name, url] of Object.entries(pages)) {
    assert.equal((await page.goto(url)).status(), 200, url);
    await page.screenshot({ path: `${options.pictures}/${prefix}-${name}.png`, fullPage: name !== 'events' });
  }
}

/** Opens the pages before anything is deployed. */
export async function lookAtEmpty() {
  await lookAt({ ...LISTS, 'new-app': '/ui/new-app', 'sign-in': '/ui/sign-in' }, 'empty-');
}

/** Opens all kinds of pages. */
export async function lookAtAll() {
  const { tasks: [{ id, slaveId }] } = await rest('GET', '/v2/apps/shop/web/tasks');
  await lookAt({
    ...LISTS,
    apps: '/ui/apps?group=/shop',
    project: '/ui/project/shop',
    'project-logs': '/ui/project/shop?tab=logs',
    app: WEB,
    metrics: `${WEB}?tab=metrics`,
    versions: `${WEB}?tab=versions`,
    definition: `${WEB}?tab=definition`,
    'app-that-fails': BROKEN,
    logs: '/ui/logs/shop/web',
    task: `/ui/task/${id}`,
    'edit-app': '/ui/edit-app/shop/web',
    job: '/ui/job/report',
    'edit-job': '/ui/edit-job/report',
    agent: `/ui/agent/${slaveId}`,
    missing: '/ui/none',
    docs: '/docs',
    'docs-api': '/docs/api',
    'docs-fields': '/docs/fields',
    'docs-troubleshooting': '/docs/troubleshooting',
    'docs-search': '/docs/search?q=deploy',
  }, '');
}

/** Opens the lists while 1,000 apps find no machine. */
export async function lookAtMany() {
  const waiting = (_, number) => app(`/many/team-${number % 20}/service-${number}`, 'exec sleep 1000', { cpus: 10_000 });
  await rest('PUT', '/v2/apps', Array.from({ length: 1000 }, waiting));
  const { overview, queue, events } = LISTS;
  await lookAt({ overview, groups: '/ui/apps?group=/many', apps: '/ui/apps?q=service', queue, events }, 'many-');
  await rest('DELETE', '/v2/groups/many?force=true');
}

/** Checks a few pages for accessibility. */
export async function lookAtSome() {
  const profile = await openProfile({ bypassCSP: true });
  const page = await profile.newPage();
  for (const url of ['/ui', '/ui/apps?group=/shop', WEB, BROKEN, '/ui/agents']) {
    await page.goto(url);
    assert.deepEqual(await accessibilityFindings(page), [], url);
  }
  await profile.close();
}
