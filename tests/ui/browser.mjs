// What the steps share: the browser, waiting, and requests that are sent without it.
// `cargo xtask ui-test` starts the cluster and passes its addresses as JSON in the first argument.

import { createRequire } from 'node:module';

export const options = JSON.parse(process.argv[2]);
/** Loads a package of npm. */
export const load = createRequire(`${options.modules}/`);
const { chromium } = load('playwright-core');
const AXE = load.resolve('axe-core/axe.min.js');

/** Time for anything that is waited for. It is generous, because test machines are small and shared. */
const TIMEOUT_MILLIS = 120_000;

export const pause = (millis) => new Promise((done) => { setTimeout(done, millis); });

/** Calls `condition` until it returns a true value, and returns that. */
export async function until(what, condition) {
  const end = Date.now() + TIMEOUT_MILLIS;
  let last;
  while (Date.now() < end) {
    try {
      last = await condition();
      if (last) return last;
    } catch (error) {
      last = error;
    }
    await pause(100);
  }
  throw new Error(`waited ${TIMEOUT_MILLIS / 1000} s for ${what}; last: ${last}`);
}

/** Sends a request to the REST API of a master, and returns the JSON of the answer. */
export async function rest(method, path, body, master = options.masters[0]) {
  const headers = { 'content-type': 'application/json' };
  const response = await fetch(`${master.url}${path}`, { method, headers, body: body && JSON.stringify(body) });
  const text = await response.text();
  if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${text}`);
  return text ? JSON.parse(text) : {};
}

const browser = await chromium.launch({ executablePath: options.browser, args: ['--no-sandbox', '--disable-lcd-text'] });

/** Errors of scripts, and loads that the content security policy has refused. */
const errors = [];

/** Opens a profile of the browser. Its tabs share what the pages store. */
export async function openProfile(more = {}) {
  const profile = await browser.newContext({ baseURL: options.masters[0].url, ...more });
  profile.setDefaultTimeout(TIMEOUT_MILLIS);
  profile.on('weberror', (error) => errors.push(`${error.page()?.url()}: ${error.error().stack}`));
  profile.on('console', (message) => {
    // A refused change, or a master that is gone, is also an error there.
    const isExpected = message.text().startsWith('Failed to load resource');
    if (message.type() === 'error' && !isExpected) errors.push(`${message.page()?.url()}: ${message.text()}`);
  });
  return profile;
}

/** Closes the browser. Fails if a page had an error. */
export async function close() {
  await browser.close();
  if (errors.length > 0) throw new Error(`errors in pages:\n${errors.join('\n')}`);
}

/** Opens an action by its name, in a page or in a part of it, fills its fields, and returns it. */
export async function fill(within, name, fields = {}) {
  const action = within.locator(`details.action:has(> summary:text-is("${name}"))`).first();
  await action.waitFor({ state: 'attached' });
  if (!await action.isVisible()) await within.locator('.menu > summary').click();
  await action.locator('summary').click();
  for (const [label, value] of Object.entries(fields)) await action.getByLabel(label).fill(value);
  return action;
}

/** Like `fill`, and sends the action. */
export async function send(within, name, fields = {}) {
  await (await fill(within, name, fields)).locator('button[type=submit]').click();
}

/** Like `send`, for an action that is accepted. */
export async function act(page, name, fields = {}) {
  await send(page, name, fields);
  await page.locator('#notice', { hasText: `${name}: accepted` }).waitFor();
}

/** Returns what a person who needs a screen reader, a keyboard or contrast would stumble over on a page. */
export async function accessibilityFindings(page) {
  await page.addScriptTag({ path: AXE });
  const { violations } = await page.evaluate(() => globalThis.axe.run({ resultTypes: ['violations'] }));
  const serious = violations.filter(({ impact }) => impact === 'serious' || impact === 'critical');
  return serious.map(({ id, help, nodes }) => `${id}: ${help}: ${nodes.slice(0, 3).map((node) => node.html).join(' ')}`);
}
