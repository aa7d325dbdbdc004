// The script of all pages. It keeps the page current, and sends changes to the REST API. Everything that a task or a user has
// written is put into the page as text, never as HTML.
'use strict';

const main = document.getElementById('main');
const notice = document.getElementById('notice');
const outdated = document.getElementById('outdated');
const pause = (millis) => new Promise((done) => setTimeout(done, millis));

// ---- Messages and requests ----

/** Number of messages that were shown. What waits while one is shown sees by this that another has taken its place. */
let messages = 0;

/** The button of the action that was sent last without a mouse. */
let sender = null;

/** Shows a text at a place, with a button for each action. */
function show(place, text, kind, actions) {
  place.className = `notice ${kind}`;
  place.textContent = text;
  for (const { label, run } of actions) {
    const button = document.createElement('button');
    button.textContent = label;
    button.onclick = run;
    place.append(' ', button);
  }
}

/** Shows a message at the top, with a button for each action. */
function say(text, kind = '', ...actions) {
  messages += 1;
  delete notice.dataset.lost;
  show(notice, text, kind, actions);
  // After a form was sent, the next Tab leads to these buttons, and Enter presses none of them unasked.
  const focused = document.activeElement;
  const isLeft = [document.body, sender].includes(focused) || focused.matches('[type=submit]');
  if (actions.length > 0 && isLeft) notice.focus({ preventScroll: true });
}

/** Says after a second that an action has no answer yet. Each one ends with a message, after which this says nothing. */
function sayIfSlow(name) {
  const shown = messages;
  const tell = () => { if (shown === messages) say(`${name}: sent, waiting for a response. Stay on this page.`); };
  setTimeout(tell, 1000);
}

/** Sends a request to the REST API. Returns whether it succeeded, and the JSON of the answer. */
async function call(method, url, body, headers = {}) {
  const options = { method, headers: { 'content-type': 'application/json', ...headers }, body };
  try {
    const response = await fetch(url, options);
    const text = await response.text();
    let json = {};
    try { json = text ? JSON.parse(text) : {}; } catch { json = { message: text }; }
    const [warning, tag, retry] = ['warning', 'etag', 'retry-after'].map((name) => response.headers.get(name));
    return { ok: response.ok, status: response.status, json, warning, tag, mayRepeat: retry !== null };
  } catch {
    const isChange = method !== 'GET' && !/^\/v1\/plan|^\/ui\/|[?&]dryRun=true/.test(url);
    const message = `The master is not responding.${isChange ? ' Check whether the change was applied.' : ''}`;
    return { ok: false, status: 0, json: { message } };
  }
}

/** Returns the texts of a header `Warning`, a line for each. */
function warningText(header) {
  const texts = [...(header ?? '').matchAll(/299 - "((?:[^"\\]|\\.)*)"/g)];
  return texts.map(([, text]) => text.replace(/\\(["\\])/g, '$1')).join('\n');
}

/** Returns what is wrong. Plans say that in words, and what to write instead. */
function explain({ message, details, hints }) {
  const fields = Array.isArray(details) ? details.map(({ path, errors }) => `${path}: ${errors.join(', ')}`) : [details];
  // Marathon says these of wrong fields, whose errors say more.
  const isHeadline = ['Invalid JSON', 'Object is not valid'].includes(message) && Array.isArray(details) && details.length > 0;
  return [isHeadline ? '' : message, ...(hints ?? fields)].filter(Boolean).join('\n');
}

/** Names a few apps or jobs, and says how many others there are. */
function listed(names) {
  return names.length <= 5 ? names.join(', ') : `${names.slice(0, 4).join(', ')} and ${names.length - 4} others`;
}

/** Leads to the page that takes an access token, and from there back to this one. Editors keep what was typed. */
const signInAgain = { label: 'Sign in again', run: () => location.reload() };

const OVERRIDE = { 'x-gantry-override-protection': 'true' };
/** The last sentence of a refusal that the header `OVERRIDE` would lift. It is written for the command line. */
const OVERRIDE_ADVICE = /\. [^.]*add --override-protection.*$/;

/** Sends a change. `done` gets the answer if it was accepted, and `refused` is called if it was not. Offers what to do if a
 *  deployment is in the way. `conflict` is called instead if a condition in `headers` has failed. */
async function change(name, request) {
  const { method, url, body, headers, done, conflict, refused = () => {} } = request;
  const again = { label: `${name} now`, run: () => change(name, request) };
  sayIfSlow(name);
  // If a master does not answer to a change, it may have made it all the same. So it is asked before whether it is there.
  // Another program may have its address.
  if ((await call('GET', '/ping')).json.message !== 'pong') {
    say(`${name}: not applied, because the master did not respond.`, 'error', again);
    notice.dataset.lost = 'yes';
    refused();
    return;
  }
  // Only with this the answer says which deployments the change may replace.
  const extended = new URL(url, location.origin);
  extended.searchParams.set('extensions', 'true');
  const answer = await call(method, extended, body, headers);
  if (answer.ok) {
    const warned = warningText(answer.warning);
    if (warned) say(`${name}: accepted, with a warning:\n${warned}`, 'warning');
    else say(`${name}: accepted.`);
    done(answer);
    return;
  }
  if (answer.status === 409 && answer.json.deployments) {
    offerToCancel(name, request, answer.json.deployments);
  } else if (answer.status === 412 && conflict) {
    return conflict();
  } else if (OVERRIDE_ADVICE.test(answer.json.message)) {
    const run = () => change(name, { ...request, headers: { ...headers, ...OVERRIDE } });
    say(`${name}: ${answer.json.message.replace(OVERRIDE_ADVICE, '.')}`, 'error', { label: 'Override the protection', run });
  } else {
    // Without a leader, for example, nothing was changed.
    const way = (answer.status === 401 && signInAgain) || (answer.mayRepeat && again);
    say(`${name}: ${explain(answer.json)}`, 'error', ...(way ? [way] : []));
    if (answer.status === 0) notice.dataset.lost = 'yes';
  }
  refused();
}

/** Returns those of these deployments that have not ended; `null` if the master does not say. */
async function stillRunning(ids) {
  const { ok, json } = await call('GET', '/v2/deployments?extensions=true');
  return ok ? json.filter(({ id }) => ids.includes(id)) : null;
}

/** Waits until these deployments have ended. Returns false if another message is shown before. */
async function haveEnded(ids) {
  const shown = messages;
  while (shown === messages) {
    await pause(2000);
    if ((await stillRunning(ids))?.length === 0) return shown === messages;
  }
  return false;
}

/** Lets a change take the place of the deployments in its way if the master says that it may. Otherwise this says which they are,
 *  until they have ended, and offers to cancel them. They go on with their other apps after the change, perhaps with a definition
 *  that fails, so these can roll back before it is made. */
async function offerToCancel(name, request, holders) {
  const send = () => change(name, request);
  const forced = new URL(request.url, location.origin);
  forced.searchParams.set('force', 'true');
  const cancel = { label: 'Cancel it and make this change instead', run: () => change(name, { ...request, url: forced }) };
  if (holders.every(({ replaceable }) => replaceable)) return cancel.run();
  const ids = holders.map(({ id }) => id);
  const running = await stillRunning(ids) ?? [];
  const apps = [...new Set(running.flatMap(({ affectedApps }) => affectedApps))];
  // A leader of an earlier release does not name them.
  const others = holders.flatMap(({ otherApps }) => otherApps ?? []);
  const goBack = async () => {
    const reverts = [];
    for (const id of ids) {
      const { ok, status, json } = await call('DELETE', `/v2/deployments/${id}`);
      if (ok) reverts.push(json.deploymentId);
      else if (status !== 404) return say(`${name}: ${explain(json)}`, 'error');
    }
    const stop = { label: 'Roll back only', run: () => say('') };
    say(`${name}: ${listed(apps)} roll back first. Stay on this page until it is done.`, '', stop);
    if (await haveEnded(reverts)) send();
  };
  // Apps that a deployment has created would be deleted.
  const isCreation = ({ action }) => action === 'StartApplication';
  const canGoBack = !running.some(({ steps }) => steps.some(({ actions }) => actions.some(isCreation)));
  // `clusterctl` says it like this, too (`error_text` in cli/client/src/errors.rs).
  let text = `${name}: the app is locked by a deployment${apps.length > 0 ? ` of ${listed(apps)}` : ''}, which finishes automatically `
    + 'unless it has failed. This message updates when you can retry.';
  let offered = [cancel];
  if (others.length > 0) {
    text += ` If it is cancelled, ${listed(others)} will follow after this change, or wait for a decision if a new task has failed.`;
    if (canGoBack) offered = [{ label: 'Roll back all, then do this', run: goBack }, cancel];
  }
  say(text, 'warning', ...offered);
  if (await haveEnded(ids)) say(`${name}: the app is no longer locked.`, '', { label: `${name} now`, run: send });
}

// ---- What a tab keeps ----

/** Keeps a value for this tab, also when its page is left; `null` forgets it. */
function keepInTab(name, value) {
  try {
    if (value === null) sessionStorage.removeItem(name);
    else sessionStorage.setItem(name, JSON.stringify(value));
  } catch { /* no storage */ }
}

/** Returns the value that was kept; `null` if there is none. */
function keptInTab(name) {
  try { return JSON.parse(sessionStorage.getItem(name)); } catch { return null; }
}

// ---- Times ----

/** Milliseconds by which the clock of the cluster is ahead of that of the browser. */
let ahead = Number(main.dataset.now) - Date.now();

/** The same rule as `age_text` in elements.rs. */
function ageText(seconds) {
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
}

function updateTimes() {
  for (const time of main.querySelectorAll('time')) {
    const seconds = Math.floor((Date.now() + ahead - Date.parse(time.dateTime)) / 1000);
    const text = 'until' in time.dataset ? `in ${ageText(Math.max(0, -seconds))}` : ageText(Math.max(0, seconds));
    if (time.textContent !== text) time.textContent = text;
  }
}

// ---- The page is kept current, and nothing moves under the mouse ----

/** The last movement of the mouse; `null` if it has left the page. */
let pointer = null;
document.addEventListener('pointermove', (event) => { pointer = event.pointerType === 'mouse' ? event : null; });
document.documentElement.addEventListener('mouseleave', () => { pointer = null; });

/** Returns the element that must stay in its place: under the mouse, selected, or with the focus. */
function heldElement() {
  const selection = getSelection();
  const selected = selection.isCollapsed ? null : selection.anchorNode?.parentElement;
  // What was under the mouse when it moved may have vanished since.
  const pointed = pointer && document.elementFromPoint(pointer.clientX, pointer.clientY);
  const held = [pointed, selected, document.activeElement];
  return held.find((element) => element && element !== main && main.contains(element)) ?? null;
}

/** Returns the child nodes by their keys. Those without one are known by their kind and number. */
function childrenByKey(parent) {
  const counts = {};
  const entry = (child) => {
    const kind = child.nodeName;
    counts[kind] = (counts[kind] ?? 0) + 1;
    return [child.dataset?.key ?? `${kind} ${counts[kind]}`, child];
  };
  return new Map([...parent.childNodes].map(entry));
}

/** Makes `old` like `fresh`, and returns the node that is in the page then. */
function merge(old, fresh, held) {
  if (old.isEqualNode(fresh)) return old;
  if (old.nodeName !== fresh.nodeName) {
    old.replaceWith(fresh);
    return fresh;
  }
  if (old.nodeType !== Node.ELEMENT_NODE) {
    old.data = fresh.data;
    return old;
  }
  // The script fills these itself.
  if ('own' in old.dataset || old.matches('form[data-command] .command')) return old;
  for (const { name } of [...old.attributes]) {
    if (!fresh.hasAttribute(name) && name !== 'open') old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const [known, wanted] = [childrenByKey(old), childrenByKey(fresh)];
  // While the mouse is in a list, its rows keep their places: new ones come last, and old ones are crossed out.
  const isHeld = held !== null && old.matches('tbody, ul') && old.contains(held);
  for (const [key, child] of known) {
    if (wanted.has(key)) continue;
    if (isHeld) child.classList.add('gone');
    // A command that was typed, and what it has printed, stay when their task has ended.
    else if (!child.querySelector?.('[data-exec] [name=command]:valid, [data-exec] > pre:not([hidden])')) child.remove();
  }
  let next = old.firstChild;
  for (const [key, child] of wanted) {
    const same = known.get(key);
    const isNext = same !== undefined && same === next;
    const node = same ? merge(same, child, held) : child;
    if (isHeld) {
      if (!same) old.append(node);
    } else if (isNext) {
      next = node.nextSibling;
    } else {
      old.insertBefore(node, next);
    }
  }
  return old;
}

/** Changes the page, and scrolls so that `held` stays where it is. If it vanishes, what was around it stays. */
function keepInPlace(held, changePage) {
  if (!held) main.removeAttribute('style');
  const tops = new Map();
  for (let around = held; around && around !== main; around = around.parentElement) {
    tops.set(around, around.getBoundingClientRect().top);
  }
  changePage();
  const [kept, top] = [...tops].find(([element]) => element.isConnected) ?? [];
  if (!kept) return;
  const moved = () => kept.getBoundingClientRect().top - top;
  scrollBy(0, moved());
  if (moved() > 1) {
    // The page was too short to scroll.
    main.style.paddingBottom = '100vh';
    scrollBy(0, moved());
  }
  // Pages scroll by whole pixels, and not beyond their top. What is left would add up with each change.
  const left = moved();
  if (left !== 0) main.style.paddingTop = `${parseFloat(getComputedStyle(main).paddingTop) - left}px`;
}

/** Time after which a master counts as silent, and longest pause before a page is asked for again. */
const PATIENCE_MILLIS = 20000;
/** Time that a master needs to make this page: the shortest until an answer, since the others have waited for their turn. */
let makingMillis = PATIENCE_MILLIS;
for (const { requestStart, responseStart } of performance.getEntriesByType('navigation')) makingMillis = responseStart - requestStart;
let latest = null;
let requests = 0;
/** Time after which a page says that it waits for its master. Those that take long to make wait longer. */
const SLOW_PAGE_MILLIS = 8000;
/** Whether the person has removed something on this page, perhaps that which it shows. */
let hasRemoved = false;
/** Under this name a tab keeps what was removed for the page that it shows next. */
const REMOVED = 'gantry-removed';

function showLatest() {
  const held = heldElement();
  keepInPlace(held, () => merge(main, latest.cloneNode(true), held));
  main.querySelectorAll('form[data-command]').forEach(showCommand);
  updateTimes();
  loadParts();
}

/** Returns the address of the script of a page, which changes with the script. */
const scriptOf = (page) => page.querySelector('script').getAttribute('src');

/** Says that this page is not current, until it is again. This has a place of its own: what a person is asked, or waits for,
 *  must not vanish because a master does not answer for a moment. */
function sayNotCurrent(reason, ...actions) {
  const text = `This page is out of date: ${reason}`;
  // Said again, it would be read aloud again, and its button would lose the focus.
  if (!outdated.textContent.startsWith(text)) show(outdated, text, 'warning', actions);
}

/** Asks for the page again, and puts what has changed into place. Returns whether a master has answered for good: then it is
 *  not asked again at once. */
async function update() {
  const number = ++requests;
  const tell = () => { if (number === requests) sayNotCurrent('the master has not responded yet.'); };
  const timer = setTimeout(tell, Math.max(SLOW_PAGE_MILLIS, 4 * makingMillis));
  try {
    const response = await fetch(location.href, { cache: 'no-store', signal: AbortSignal.timeout(PATIENCE_MILLIS) });
    const text = await response.text();
    if (number !== requests) return true;
    const page = new DOMParser().parseFromString(text, 'text/html');
    const fresh = page.getElementById('main');
    if (!fresh) {
      // Masters refuse with JSON, for example when the token of the person was revoked.
      sayNotCurrent(explain(JSON.parse(text)), ...(response.status === 401 ? [signInAgain] : []));
      return response.status < 500;
    }
    const list = main.querySelector('.crumb a');
    if (response.status === 404 && hasRemoved && list) {
      keepInTab(REMOVED, main.querySelector('h1').textContent);
      location.href = list.href;
      return true;
    }
    if (response.status === 404 && main.querySelector('.log')) {
      // The lines that a person reads must not vanish.
      sayNotCurrent('the app was removed. Its log stays until you leave.');
      return true;
    }
    show(outdated, '', '', []);
    // An editor does not change under the hands of the person who types.
    if (!main.dataset.topics) return true;
    // The master was upgraded, and this script may not fit its pages. What a person does or reads here must not vanish.
    const isUsed = heldElement() || notice.textContent || main.querySelector('.log');
    // What was not found exists now, and its page may need more scripts.
    const hasAppeared = response.ok && main.querySelector('[data-key=missing]');
    if (hasAppeared || (scriptOf(page) !== scriptOf(document) && !isUsed)) {
      location.reload();
      return true;
    }
    ahead = Number(fresh.dataset.now) - Date.now();
    document.title = page.title;
    document.getElementById('index').textContent = page.getElementById('index').textContent;
    latest = fresh;
    showLatest();
    return true;
  } catch {
    const others = document.querySelectorAll('footer a').length > 1 ? ' The other masters are listed below.' : '';
    sayNotCurrent(`the master is not responding.${others}`);
    return false;
  } finally {
    clearTimeout(timer);
  }
}

// When the mouse leaves a list, its rows get their order.
document.addEventListener('pointerout', (event) => {
  const list = event.target.closest?.('tbody, ul');
  if (latest && list && main.contains(list) && !list.contains(event.relatedTarget)) setTimeout(showLatest, 50);
});

let [isWanted, isBusy] = [false, false];

/** Asks for the page again, at most once a second, and only while a person can see it. */
async function refresh() {
  isWanted = true;
  if (isBusy) return;
  isBusy = true;
  while (isWanted && !document.hidden) {
    isWanted = false;
    const begun = performance.now();
    // A page that takes long to make is asked for less often. A master that is away refuses at once, which says nothing of that.
    if (await update()) makingMillis = Math.min(makingMillis, performance.now() - begun);
    else isWanted = true;
    await pause(Math.min(PATIENCE_MILLIS, Math.max(1000, 10 * makingMillis)));
  }
  isBusy = false;
}

// ---- Changes ----

/** Starts the worker that hears of changes for all tabs, unless another tab has. Its address changes with the files, so pages of
 *  another release have their own. If a tab crashes, the worker may end with it: then the regular refresh is left. */
function startWorker() {
  const url = new URL('changes.js', document.currentScript.src);
  // Browsers may have no shared workers, or refuse them together with cookies.
  try { return new SharedWorker(url).port; } catch { return new Worker(url); }
}

const changes = startWorker();

/** Asks for the page again if it shows one of these topics. An empty text stands for all, and for a master that may be away. */
changes.onmessage = ({ data: topics }) => {
  const shown = main.dataset.topics.split(' ').filter(Boolean);
  const concerns = (topic) => shown.some((name) => topic.startsWith(name) || name.startsWith(topic));
  if (topics === '' || topics.split(' ').some(concerns)) refresh();
};

/** Tells the worker the index of the state that this page shows, or that the page is hidden. */
function reportVisibility(isHidden) {
  changes.postMessage(isHidden ? null : Number(document.getElementById('index').textContent));
}

// The browser may keep a page that was left, and show it again.
addEventListener('pageshow', () => reportVisibility(document.hidden));
addEventListener('pagehide', () => reportVisibility(true));
document.addEventListener('visibilitychange', () => {
  reportVisibility(document.hidden);
  if (!document.hidden) refresh();
});

// ---- Parts that are loaded by themselves, such as charts ----

/** Returns the text at an address; `null` if there is none, or if no master answers. Another program lacks the header. */
async function loaded(url) {
  try {
    const response = await fetch(url);
    return response.ok && response.headers.has('x-content-type-options') ? await response.text() : null;
  } catch {
    return null;
  }
}

async function loadPart(part) {
  const text = await loaded(part.dataset.load);
  if (text === null) return;
  part.replaceChildren(...new DOMParser().parseFromString(text, 'text/html').body.childNodes);
  document.dispatchEvent(new Event('part-loaded'));
}

/** Fills a part that takes long to make, and has forms. If that fails, the part says why. */
async function loadPartOnce(part) {
  try {
    const response = await fetch(part.dataset.loadOnce);
    const text = await response.text();
    if (!response.ok) throw new Error(explain(JSON.parse(text)));
    part.replaceChildren(...new DOMParser().parseFromString(text, 'text/html').body.childNodes);
  } catch (error) {
    const place = document.createElement('p');
    show(place, `This could not be loaded: ${error.message}`, 'error', [{ label: 'Try again', run: () => loadPartOnce(part) }]);
    part.replaceChildren(place);
  }
}

/** The functions that fill parts of the page, by the selectors of these parts. Scripts that are loaded later add others. */
const partLoaders = { '[data-load]': loadPart, '[data-load-once]': loadPartOnce };

/** Begins with the parts that are new. Those in closed details wait until they are opened. */
function loadParts() {
  for (const [selector, load] of Object.entries(partLoaders)) {
    for (const part of main.querySelectorAll(`${selector}:not([data-begun]):not(details:not([open]) *)`)) {
      part.dataset.begun = 'yes';
      load(part);
    }
  }
}

// This event does not bubble.
document.addEventListener('toggle', ({ target }) => {
  loadParts();
  if (!target.matches('details.action[open]')) return;
  // It may open below the edge of the window.
  target.querySelector('.sheet').scrollIntoView({ block: 'nearest' });
  const field = target.querySelector('input, textarea');
  field?.focus({ preventScroll: true });
  // What is typed replaces the old value.
  field?.select();
}, true);

// ---- Actions and filters ----

/** Whether a field that had a value is empty now. */
const isCleared = ({ value, defaultValue }) => value === '' && Boolean(defaultValue);

/** Shows the `clusterctl` line of an action with what is in its fields: the same rule as `command_line` in action.rs. */
function showCommand(form) {
  const value = (_, name) => form.elements.namedItem(name).value || name.toUpperCase();
  const given = [...form.querySelectorAll('[data-option^="-"]')].filter((field) => field.value || isCleared(field));
  const quoted = (text) => (text.includes(' ') ? `'${text}'` : text);
  const options = given.map((field) => ` ${field.dataset.option} ${quoted(field.value) || 'none'}`).join('');
  const [code, text] = [form.querySelector('.command code'), form.dataset.command.replace(/\{(\w+)\}/g, value) + options];
  // A line that a person has selected to copy it stays selected.
  if (code.textContent !== text) code.textContent = text;
}

/** Returns what the person has to confirm before an action, if anything. Another page says that, since it takes long to make. */
async function questionOf({ dataset: { question: url } }) {
  if (!url) return '';
  const text = await loaded(url);
  if (text === null) return 'cannot check whether this stops tasks, because the master is not responding.';
  return new DOMParser().parseFromString(text, 'text/html').getElementById('question')?.textContent;
}

/** Returns the address and the body of an action, with what is in its fields. */
function requestOf(form) {
  const url = new URL(form.dataset.url, location.origin);
  const body = JSON.parse(form.dataset.body ?? '{}');
  let raw = null;
  for (const field of form.querySelectorAll('[data-in]')) {
    const { name, value, dataset: { in: place } } = field;
    if (value === '' && !isCleared(field)) continue;
    const [key, inner] = name.split('.');
    const number = value === '' ? null : Number(value);
    if (place === 'query') url.searchParams.set(name, value);
    else if (place === 'path') url.pathname += value.replace(/^\/+/, '');
    else if (place === 'text') raw = value;
    else if (field.type === 'text' || field.type === 'password') body[key] = value;
    else body[key] = inner ? { ...body[key], [inner]: number } : number;
  }
  return { url, body, text: form.dataset.method === 'DELETE' ? undefined : raw ?? JSON.stringify(body) };
}

/** Shows a new access token or signing key, which no later response has. */
function showToken({ name, signingKey, token = signingKey }) {
  const copy = { label: 'Copy', run: ({ target }) => navigator.clipboard.writeText(token).then(() => { target.textContent = 'Copied'; }) };
  // Browsers have no clipboard for pages without TLS.
  const what = signingKey ? 'signing key' : 'token';
  say(`The ${what} of ${name} is shown only once: `, '', ...(navigator.clipboard ? [copy] : []), { label: 'Hide', run: () => say('') });
  const code = document.createElement('code');
  code.textContent = token;
  notice.firstChild.after(code);
}

/** Waits until a volume has no transfer. */
async function transferEnds(url) {
  for (;;) {
    const { ok, status, json } = await call('GET', url);
    if (ok ? !json.transfer : status >= 400 && status < 500) return;
    await pause(1000);
  }
}

/** Sends the requests that prepare a change, each when the one before has succeeded, and then the change. */
function changeInSteps(name, [step, ...later], request) {
  if (!step) return change(name, request);
  const done = async () => {
    say(`${name}: in progress. Stay on this page.`);
    if (step.transferUrl) await transferEnds(step.transferUrl);
    changeInSteps(name, later, request);
  };
  return change(name, { method: 'POST', url: step.url, body: '{}', done });
}

async function sendAction(form) {
  const typed = form.querySelector('[data-expected]');
  if (typed && typed.value !== typed.dataset.expected) {
    typed.setCustomValidity(`Type ${typed.dataset.expected}`);
    typed.reportValidity();
    return;
  }
  const { url, body, text } = requestOf(form);
  for (const field of form.querySelectorAll('[type=password]')) field.value = '';
  const details = form.closest('details');
  const outer = details.closest('.menu') ?? details;
  const { method } = form.dataset;
  sender = details.querySelector(':focus-visible') && outer.querySelector('summary');
  [details.open, outer.open] = [false, false];
  // Otherwise the next Tab would begin at the top of the page.
  sender?.focus({ preventScroll: true });
  const done = ({ json }) => {
    if (json.token || json.signingKey) showToken(json);
    // Its fields follow the page again: another person may change the same.
    form.reset();
    if (method === 'DELETE') hasRemoved = true;
    refresh();
  };
  const name = details.querySelector('summary').textContent;
  const headers = 'override' in form.dataset ? OVERRIDE : {};
  const before = JSON.parse(form.dataset.before ?? '[]');
  const send = () => changeInSteps(name, before, { method, url, body: text, headers, done });
  const ask = (question) => say(`${name}: ${question}`, 'warning', { label: 'Continue anyway', run: send });
  sayIfSlow(name);
  const { instances } = form.elements;
  if (instances && Number(instances.value) > Number(instances.defaultValue)) {
    // A typing error could fill all machines.
    const scaled = { ...body, id: url.pathname.slice('/v2/apps'.length) };
    const { status, json } = await call('POST', '/v1/plan?force=true', JSON.stringify(scaled));
    if (status === 422) return say(`${name}: ${explain(json)}`, 'error');
    const { started, withoutRoom, noRoom } = json.apps?.[0] ?? {};
    if (noRoom) return ask(`${withoutRoom} of ${started} new tasks do not fit: ${noRoom}`);
  }
  const question = await questionOf(form);
  if (question) return ask(question);
  send();
}

document.addEventListener('submit', (event) => {
  if (!event.target.dataset.method) return;
  event.preventDefault();
  sendAction(event.target);
});

let filterTimer = 0;
document.addEventListener('input', (event) => {
  const { form } = event.target;
  if (event.target.matches('[data-expected]')) event.target.setCustomValidity('');
  if (form?.dataset.command) showCommand(form);
  if (form && 'live' in form.dataset) {
    clearTimeout(filterTimer);
    filterTimer = setTimeout(() => {
      const chosen = [...new FormData(form)].filter(([, value]) => value !== '');
      history.replaceState(null, '', `${location.pathname}?${new URLSearchParams(chosen)}`);
      update();
    }, 250);
  }
});

const openActions = () => document.querySelectorAll('details:is(.action, .menu)[open]');
document.addEventListener('click', (event) => {
  for (const details of openActions()) if (!details.contains(event.target)) details.open = false;
});
document.addEventListener('keydown', (event) => {
  if (event.key !== 'Escape') return;
  // A menu comes last, and keeps the focus.
  for (const details of [...openActions()].reverse()) {
    details.open = false;
    details.querySelector('summary').focus();
  }
});

// ---- Begin ----

if (keptInTab(REMOVED)) {
  say(`${keptInTab(REMOVED)} was removed.`);
  keepInTab(REMOVED, null);
}
updateTimes();
loadParts();
setInterval(updateTimes, 5000);
// What tasks use changes without an event.
setInterval(refresh, 15000);
// A chart stays while a person reads its values.
setInterval(() => { if (!document.hidden) main.querySelectorAll('[data-load]:not(:has(.plot:hover))').forEach(loadPart); }, 20000);
// On a phone the navigation is wider than the screen.
const pages = document.querySelector('body > header nav');
pages.scrollLeft = (pages.querySelector('[aria-current]')?.offsetLeft ?? 0) - pages.clientWidth / 3;
