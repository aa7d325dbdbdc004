// Uses the web UI with a browser, step by step. `cargo xtask ui-test` starts it. The short form stops at the first failure; the
// whole form takes minutes, so it goes on and finds all failures.

import { close, openProfile, options } from './browser.mjs';
import * as dataSteps from './data.mjs';
import * as formSteps from './forms.mjs';
import * as lookSteps from './looks.mjs';
import * as projectSteps from './projects.mjs';
import { useRoutes } from './routes.mjs';
import * as pageSteps from './steps.mjs';
import { useTerminal } from './terminal.mjs';
import * as wholeSteps from './whole.mjs';

const steps = { ...pageSteps, ...formSteps, ...lookSteps, ...projectSteps, ...dataSteps, ...wholeSteps, useRoutes, useTerminal };
const SHORT = [
  'deploy', 'searchDocs', 'tryRequest', 'keepExisting', 'deployGroup', 'findCause', 'repair', 'runCommand', 'tellTrouble',
  'readLogs', 'findInLog', 'useRoutes', 'deployByForm', 'keepColleaguesChange', 'keepTypedText', 'rollBackProject', 'lookAtSome',
];
const FULL = [
  'lookAtEmpty', 'deploy', 'searchDocs', 'tryRequest', 'keepExisting', 'deployGroup', 'openTabs', 'findCause', 'repair', 'upgrade',
  'goBack', 'changeOneOfTwo', 'scaleTooFar', 'scaleByKeyboard', 'followLogs', 'tellTrouble', 'masterReturns', 'readLogs', 'findInLog',
  'drain', 'runJob', 'waitAtMaximum', 'runCommand', 'readEnded', 'manyTabs', 'manyLogs', 'missNothing', 'useRoutes', 'deployByForm',
  'useTerminal', 'keepSecret', 'addChannel', 'restoreBackup', 'rollBackProject', 'operateProject', 'browseMachines',
  'keepColleaguesChange', 'keepTypedText', 'downloadLog', 'recoverWithoutMirror', 'recoverWithMirror', 'pickBackup',
  'restoreAfterWipe', 'setQuota', 'followLoad', 'finishOnce', 'loseMachine', 'lookAtAll', 'lookAtMany', 'loseLeader', 'signIn',
];

const profile = await openProfile();
const page = await profile.newPage();
const failed = [];
const usual = options.short ? SHORT : FULL;
for (const name of options.steps.length > 0 ? options.steps : usual) {
  console.log(`web UI: ${name}`);
  try {
    await steps[name](page);
  } catch (error) {
    const picture = `${options.pictures}/failed-${name}.png`;
    await page.screenshot({ path: picture, fullPage: true }).catch(() => {});
    console.error(`${name} failed at ${page.url()}, see ${picture}:\n${error.stack}`);
    failed.push(name);
    if (options.short) break;
    await steps.recover(page).catch((reason) => console.error(`the next steps may fail, too: ${reason}`));
  }
}
if (failed.length > 0) {
  console.error(`failed: ${failed.join(', ')}`);
  process.exitCode = 1;
}
await close();
