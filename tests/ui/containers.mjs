// The first hour with the web UI and real containers. `ingress::in_a_browser` starts it, with an image that has BusyBox.

import assert from 'node:assert/strict';

import { act, close, openProfile, options, until } from './browser.mjs';

const profile = await openProfile();
const [page, visitor] = [await profile.newPage(), await profile.newPage()];
const header = page.locator('main > header');

await page.goto('/ui');
await page.getByRole('link', { name: 'New app' }).click();
await page.getByLabel('Name', { exact: true }).fill('/site');
await page.getByLabel('Image').fill(options.image);
await page.getByLabel('Command').fill('echo "<h1>Hello</h1>" >/tmp/index.html; exec httpd -f -p 80 -h /tmp');
await page.getByLabel('Domain').fill('site.localhost');
await page.getByLabel('Port').fill('80');
await page.locator('.plan', { hasText: '/site is new' }).waitFor();
await page.getByRole('button', { name: /^Deploy/ }).click();
await header.getByText('1/1 ready').waitFor();
await page.locator('#deployment').waitFor({ state: 'detached' });

const url = await header.getByRole('link', { name: 'site.localhost' }).getAttribute('href');
const greets = async () => (await visitor.goto(url)).ok() && await visitor.getByRole('heading', { name: 'Hello' }).isVisible();
await until('the site', greets);

await page.getByRole('link', { name: 'Edit', exact: true }).click();
const known = JSON.parse(await page.locator('#document').inputValue());
await page.locator('#document').fill(JSON.stringify({ ...known, cmd: 'echo no such setting; exit 7' }));
await page.locator('.plan:not(.error)', { hasText: 'cmd: ' }).waitFor();
await page.getByRole('button', { name: /^(Deploy|Save)/ }).click();
await page.locator('[data-result]', { hasText: 'status 7' }).waitFor();
assert.ok(await greets(), 'the old task has stopped serving');

await act(page, 'Roll back');
await page.locator('[data-result]').waitFor({ state: 'detached' });
await header.getByText('1/1 ready').waitFor();
assert.ok(await greets(), 'the site is down after the rollback');
await page.goto('/ui/timeline/site');
await page.getByText(/rolled back to/i).first().waitFor();
await close();
