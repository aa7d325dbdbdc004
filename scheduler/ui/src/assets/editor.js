// The script of the editors of apps and jobs. It checks the document while the person types, keeps it in the tab, and sends it.
// `ui.js` is loaded before it, and has what all pages share.
'use strict';

/** The same rule as `count` in elements.rs. */
function count(number, noun) {
  return `${number} ${noun}${number === 1 ? '' : 's'}`;
}

/** Returns the id of a part of a plan. */
const idOf = ({ app, job }) => app ?? job;

/** Whether a change removes apps with persistent volumes. */
const deletesData = ({ removed = [] }) => removed.some((app) => app.deletesData);

/** Returns an element with a text. */
const tagged = (tag, textContent) => Object.assign(document.createElement(tag), { textContent });

/** Describes what a document would change, as texts and elements. */
function planNodes(plan) {
  const shown = (value) => (value === undefined ? '(none)' : JSON.stringify(value));
  const changed = ({ field, before, after }) => [`  ${field}: `, tagged('del', shown(before)), ' -> ', tagged('ins', shown(after))];
  const parts = (plan.apps ?? [plan]).flatMap((part) => {
    const kind = part.created ? 'is new' : `has ${count(part.changes.length, 'changed field')}`;
    const keepsNumber = part.instances !== undefined && !part.created && part.changes.every(({ field }) => field !== 'instances');
    const number = keepsNumber && part.changes.length > 0 ? [`  instances: stays ${part.instances}`] : [];
    const tasks = part.started === undefined ? [] : [`  new tasks: ${part.started}, replaced ones: ${part.replaced}`];
    const room = part.noRoom ? [`  no capacity for ${count(part.withoutRoom, 'new task')}: ${part.noRoom}`] : [];
    const evictions = (part.evictions ?? []).map((one) => `  evicts ${count(one.tasks, 'task')} of ${one.name ?? 'another group'}`);
    const risks = [...room, ...evictions].map((text) => tagged('em', text));
    return [tagged('b', `${idOf(part)} ${kind}`), ...part.changes.map(changed), ...number, ...tasks, ...risks];
  });
  const removed = (plan.removed ?? []).map((part) => {
    return tagged('em', `${part.app} is removed, with ${count(part.tasks, 'task')}${part.deletesData ? ' and its data' : ''}`);
  });
  const groups = (plan.groups ?? []).flatMap((part) => {
    const change = (part.created && 'is new') || (part.removed && 'is removed') || 'changes';
    return [tagged('b', `The group ${part.group} ${change}`), ...part.changes.map(changed)];
  });
  const lines = [...parts, ...removed, ...groups];
  return lines.length > 0 ? lines.flatMap((line) => ['\n', line].flat()).slice(1) : ['Nothing would change.'];
}

/** Returns the fields of a document; none if it is not JSON. */
function fieldsOf(text) {
  try { return JSON.parse(text.trim()) ?? {}; } catch { return {}; }
}

/** Returns the group that a document defines, and where it is sent. `null` for other documents, and for one without an id, which
 *  would be about all apps of the cluster. */
function groupOf(text) {
  const { id, apps, groups } = fieldsOf(text);
  const isGroup = apps !== undefined || groups !== undefined;
  if (!isGroup || typeof id !== 'string' || id === '') return null;
  // An access token may be for this group only. An id without a slash is relative to the group that the document is sent to.
  if (id.startsWith('/')) return { id, url: `/v2/groups${id}?keepInstances=true` };
  return { id: `/${id}`, url: '/v2/groups?keepInstances=true' };
}

/** Returns how apps are replaced: as by the verb `deploy`, they keep their number of tasks if the document names none. Masters
 *  of earlier releases would keep it also if the document names another one. */
function replacement(text) {
  return `partialUpdate=false&keepInstances=${(fieldsOf(text).instances ?? null) === null}`;
}

/** What people paste who know Docker, and what is said about it: the part of Compose's documents with the containers, in YAML or
 *  JSON, and a command. */
const OF_DOCKER = [
  [
    /(^|[{,])\s*"?services"?\s*:/m,
    'This is a Compose file. Deploy it with "clusterctl compose up": see /docs/projects.',
  ],
  [/^\s*(\$ )?(sudo )?docker /, 'This is a Docker command. /docs/apps#a-container shows how to define a container.'],
];

/** What a warning says of a field that the masters do not keep. */
const NOT_KEPT = '" is not a field of ';

/** What a warning says of a field that is most likely misspelt: `MEANT` in violation.rs. */
const MISSPELT = '; did you mean ';

/** Returns the list that has all of these apps, those that were changed last at the top. */
function listOf(ids) {
  const groups = ids[0].split('/').slice(0, -1);
  const isShared = (_, level) => ids.every((id) => id.startsWith(`${groups.slice(0, level + 1).join('/')}/`));
  return `/ui/apps?group=${groups.filter(isShared).join('/') || '/'}&sort=changed`;
}

/** A shell command that writes a document into a file, as in the documentation. */
const SHELL_COMMAND = /^\s*cat > \S+ <<'?(\w+)'?\n([^]*?)\n\1(\n[^]*)?$/;

/** Characters that are shown of a wrong line: some programs write a whole document into one. */
const LINE_CHARS_MAX = 200;

/** Says what is wrong with a document. Shows the line that cannot be read, and the one before, which often lacks a comma. */
function errorText(written, error) {
  if (written.trim() === '') return 'The definition is empty.';
  const hints = OF_DOCKER.filter(([pattern]) => pattern.test(written)).map(([, hint]) => hint);
  const reason = explain(error);
  const last = error.line ?? 0;
  const numbered = (line, index) => `  ${index + 1}: ${line.slice(0, LINE_CHARS_MAX)}`;
  const lines = written.split('\n').map(numbered).slice(Math.max(0, last - 2), last);
  return [...hints, reason, ...lines].join('\n');
}

/** The labels of the short form, each after a pattern for the paths that it fills in the document. The first match counts. */
const LABELS = [
  [/\/(portMappings|portDefinitions|healthChecks)\b|\/routes\(0\)\/port/, 'Port'],
  [/\/env\b/, 'Variables'],
  [/\/container\b/, 'Image'],
  [/\/(cmd|args)$/, 'Command'],
  [/\/routes\b/, 'Domain'],
  [/\/id$/, 'Name'],
  [/\/cpus$/, 'CPUs'],
  [/\/mem$/, 'Memory'],
  [/\/instances$/, 'Instances'],
];

/** Says what is wrong with the fields of the short form, whose user has not seen the document. */
function formErrorText(error) {
  const labelOf = (path) => LABELS.find(([pattern]) => pattern.test(path))?.[1] ?? path;
  return explain(error).replace(/^\S*\/\S*(?=:)/gm, labelOf);
}

/** Returns a text as nodes in which pages of the documentation are links. */
function linked(text) {
  return text.split(/(\/docs\/[\w#-]+)/).map((part, index) => {
    if (index % 2 === 0) return part;
    const link = document.createElement('a');
    [link.href, link.textContent] = [part, part];
    return link;
  });
}

/** The name of the draft, which a tab keeps for the address of this page. */
const DRAFT = `gantry-draft ${location.pathname}${location.search}`;

/** Lets the two tabs for a new app share what was entered. The form's document goes to the text, unless the person has typed there. */
function linkFormAndText(form) {
  const [formTab, textTab] = document.querySelectorAll('nav.tabs a');
  if (!textTab) return;
  const textDraft = `gantry-draft ${textTab.pathname}${textTab.search}`;
  const onward = form.querySelector('[data-continue]');
  if (!onward) {
    // The page of an example has another address than the tab that leads back.
    formTab.addEventListener('click', () => keptInTab(DRAFT) && keepInTab(textDraft, keptInTab(DRAFT)));
    return;
  }
  const kept = keptInTab(textDraft);
  const isTyped = kept !== null && !kept.isOfForm;
  if (isTyped) say('What you typed is kept under "JSON or YAML". This form does not have it.');
  const carryOver = () => {
    const ofForm = form.elements.document.value;
    keepInTab(textDraft, isTyped ? { ...kept, ofForm } : { typed: ofForm, dataset: {}, isOfForm: true });
  };
  onward.addEventListener('click', carryOver);
  // The tab of the document shows an example as long as the form names nothing to run.
  textTab.addEventListener('click', () => form.elements.image.validity.valid && carryOver());
}

/** Checks the document of an editor while the person types, and sends it when they ask. */
function checkDocument(form) {
  const isApp = form.dataset.editor === 'app';
  const { document: text } = form.elements;
  const parts = ['.plan', '.warning', '[type=submit]', '.command code'];
  const [output, warning, button, command] = parts.map((part) => form.querySelector(part));
  /** The fields of the short form, if that writes the document. */
  const fields = [...form.querySelectorAll('.fields [name]')];
  const [line, name] = [command.textContent, button.textContent];
  let [timer, checks, plan] = [0, 0, null];
  /** The strict JSON of the text that `plan` is about. */
  let definition = '';
  /** Whether the person has sent the document before its plan was there. */
  let isSent = false;

  /** Keeps what was typed, and what it was based on. */
  const keep = () => {
    const values = fields.map(({ value }) => value);
    keepInTab(DRAFT, { typed: text.value, values, dataset: { ...form.dataset } });
  };
  const draft = keptInTab(DRAFT);
  if (draft && draft.typed !== text.value) {
    text.value = draft.typed;
    Object.assign(form.dataset, draft.dataset);
    fields.forEach((field, number) => { field.value = draft.values?.[number] ?? field.value; });
    form.dispatchEvent(new Event('input'));
    const run = () => {
      keepInTab(DRAFT, null);
      location.reload();
    };
    const takeForm = () => {
      text.value = draft.ofForm;
      form.dispatchEvent(new Event('input'));
    };
    const others = draft.ofForm ? [{ label: 'Replace it with the form', run: takeForm }] : [];
    if (!draft.isOfForm) say('Your draft was restored.', '', { label: 'Discard draft', run }, ...others);
  }

  async function check() {
    const number = ++checks;
    clearTimeout(timer);
    const wrong = form.querySelector('.fields :invalid');
    if (wrong) {
      output.classList.remove('error');
      [output.textContent, warning.textContent] = [`${wrong.labels[0].firstChild.data}: ${wrong.validationMessage}`, ''];
      [button.textContent, button.disabled] = [name, true];
      return;
    }
    const typed = text.value;
    const read = await call('POST', '/ui/definition', JSON.stringify({ text: typed }));
    // A leader of an earlier release lacks this address, and takes strict JSON only.
    const isRead = read.ok || read.status === 404 || read.status === 405;
    const json = read.json.definition ?? typed;
    const group = isApp ? groupOf(json) : null;
    // A deployment that is in the way, perhaps one that fails, must not prevent the plan of what would replace it.
    const url = isApp ? `/v1/plan?${replacement(json)}&force=true&extensions=true` : '/v1/plan/job';
    // The plan of a job has no tag. One that is read before the plan can only be too old, and never too new.
    const job = isApp ? undefined : fieldsOf(json).id;
    const known = typeof job === 'string' ? await call('GET', `/v1/jobs/${encodeURIComponent(job)}`) : {};
    const ask = () => (group ? call('PUT', `${group.url}&dryRun=true&extensions=true`, json) : call('POST', url, json));
    const answer = isRead ? await ask() : read;
    if (number !== checks) return;
    definition = json;
    const [knownWarning, knownLabel] = [warning.textContent, button.textContent];
    plan = { ...answer.json, tag: isApp ? answer.tag : known.tag, group: group && { ...group, tag: answer.tag } };
    // A master that has just started may know no leader.
    if (answer.status === 0 || answer.status >= 500) timer = setTimeout(check, 2000);
    else if (answer.status === 401) say('Your draft is saved.', 'error', signInAgain);
    else if (notice.dataset.lost) say('The master is responding again. The plan shows what is still to be changed.');
    // Room may come, for example when an agent is back.
    const lacksRoom = answer.ok && plan.apps?.some(({ noRoom }) => noRoom);
    if (!document.hidden && lacksRoom) timer = setTimeout(check, 10000);
    command.textContent = deletesData(plan) ? `${line} --wipe` : line;
    output.classList.toggle('error', !answer.ok);
    const others = answer.status === 0 ? '\nOther masters do not have your draft: copy it before you switch.' : '';
    const error = () => (fields.length > 0 ? formErrorText(plan) : errorText(text.value, plan));
    const shown = answer.ok ? planNodes(plan) : linked(error() + others);
    // Screen readers read each change aloud.
    if (output.textContent !== shown.map((node) => node.textContent ?? node).join('')) output.replaceChildren(...shown);
    // Masters accept fields that they do not know, as Marathon does. Misspelt ones are refused here, as by the verb `deploy`.
    warning.textContent = answer.ok ? warningText(answer.warning) : '';
    const isMisspelt = warning.textContent.includes(MISSPELT);
    button.disabled = !answer.ok || isMisspelt;
    const label = (warning.textContent && `${name} despite the warning`) || (lacksRoom && `${name} despite missing capacity`);
    button.textContent = isMisspelt ? 'Correct or remove the field first' : label || name;
    // What was in the way when the person sent the document.
    const isKnown = warning.textContent === knownWarning && button.textContent === knownLabel;
    const isWanted = isSent && !button.disabled && (!label || isKnown);
    isSent = false;
    if (isWanted) form.requestSubmit();
  }

  /** Leads to the page of what was deployed. With new warnings the document stays in view, and is sent again only after a
   *  change. `edited` is the id if it was one app or job. The person has read the text `accepted` before. */
  const leaveFor = (url, edited, accepted) => ({ json, warning: header, tag }) => {
    const leave = () => {
      keepInTab(DRAFT, null);
      location.href = url;
    };
    if (warningText(header).split('\n').every((text) => accepted.includes(text))) return leave();
    // What was new exists now, and the page edits it.
    if (edited) form.dataset.edited = edited;
    if (form.dataset.tag) form.dataset.tag = tag ?? `"${json.version}"`;
    // What the masters do not keep is only here.
    keep();
    // No plan that is still asked for may show the warnings once more.
    checks += 1;
    clearTimeout(timer);
    say(`Accepted, with a warning:\n${warningText(header)}`, 'warning', { label: 'Go to its page', run: leave });
    [output.textContent, warning.textContent, button.textContent, button.disabled] = ['', '', 'Accepted', true];
  };

  const readEdited = () => call('GET', `${isApp ? '/v2/apps' : '/v1/jobs/'}${form.dataset.edited}?extensions=true`);

  /** Says that another person has changed something that the document replaces, beside the plan as it is now. `before` is the plan
   *  that the person has read. */
  async function tellConflict(before) {
    const existing = (one) => (one.group ? Number(Boolean(one.group.tag)) : (one.apps ?? [one]).filter(({ created }) => !created).length);
    const { edited } = form.dataset;
    const current = edited ? await readEdited() : {};
    await check();
    // The person has typed meanwhile, or the document no longer has a plan.
    if (!plan || button.disabled) return say('This was changed since you opened the page. Nothing was sent.', 'warning');
    const [read, now] = [existing(before), existing(plan)];
    const isGone = current.status === 404;
    const verb = ((isGone || now < read) && 'removed') || (now > read && 'created') || 'changed';
    const shown = plan;
    const run = () => {
      // From here on, the change is based on the plan that the person has seen.
      if (current.tag) form.dataset.tag = current.tag;
      else delete form.dataset.tag;
      keep();
      deploy(shown, true);
    };
    say(`This was ${verb} since you opened the page. The plan shows what you would revert.`, 'warning', { label: 'Continue anyway', run });
  }

  /** Sends a request only if all that it replaces is still as in the plan, and the edited app still as when the page was opened. */
  async function sendUnchanged(planned, request, headers) {
    const { edited, tag } = form.dataset;
    const conflict = () => tellConflict(planned);
    const touched = isApp ? [...planned.apps, ...(planned.removed ?? [])].map(idOf) : [];
    // A request has one condition, and for a list or a group that is the tag of its plan.
    if (tag && headers['if-match'] !== tag && touched.includes(edited)) {
      const current = await readEdited();
      if (current.status === 404 || (current.ok && current.tag !== tag)) return conflict();
    }
    return change(name, { ...request, headers, conflict, refused: check });
  }

  /** Deploys a group: apps that the document does not list are removed. */
  function deployGroup(planned, isConfirmed) {
    const { group: { id, url, tag }, removed = [] } = planned;
    const done = leaveFor(`/ui/apps?group=${id}`, '', warning.textContent);
    const wiped = removed.filter((app) => app.deletesData).map(idOf);
    const request = { method: 'PUT', url: wiped.length > 0 ? `${url}&wipe=true` : url, body: definition, done };
    const send = () => sendUnchanged(planned, request, tag ? { 'if-match': tag } : { 'if-none-match': '*' });
    if (wiped.length === 0 && (!tag || isConfirmed)) return send();
    const ended = listed(removed.map(idOf));
    const removal = ended && ` This removes ${ended}.`;
    const question = `The group ${id} exists already. The plan shows what would change.${removal}`;
    if (wiped.length === 0) return say(question, 'warning', { label: 'Replace it', run: send });
    // What cannot be undone asks for the name of the thing.
    const [field, typed] = [document.createElement('label'), document.createElement('input')];
    Object.assign(typed, { type: 'text', autocomplete: 'off', spellcheck: false });
    field.append(` Type ${id} to confirm `, typed);
    const run = () => (typed.value.trim() === id ? send() : typed.focus());
    const data = `It deletes all data in the persistent volumes of ${wiped.join(', ')}.`;
    say(`${question} ${data}`, 'warning', { label: 'Replace it and delete the data', run });
    notice.querySelector('button').before(field);
  }

  /** Sends the document of a plan. Unless `isConfirmed`, it asks before it replaces anything but what the page edits. */
  function deploy(planned, isConfirmed) {
    if (planned.group) return deployGroup(planned, isConfirmed);
    const parts = planned.apps ?? [planned];
    if (parts.length === 0) return say('The definition has no app.', 'error');
    const id = idOf(parts[0]);
    const isList = definition.trim().startsWith('[');
    const { edited, tag } = form.dataset;
    const isEdited = !isList && id === edited;
    const page = parts.length > 1 ? listOf(parts.map(idOf)) : `/ui/app${id}`;
    // Fields that no app or job has are only in the document, so that stays in view with them.
    const accepted = warning.textContent.includes(NOT_KEPT) ? '' : warning.textContent;
    const done = leaveFor(isApp ? page : `/ui/job/${id}`, isList ? '' : id, accepted);
    const request = { method: 'PUT', body: definition, done };
    const existing = parts.filter(({ created }) => !created).map(idOf);
    let headers = planned.tag ? { 'if-match': planned.tag } : {};
    if (!isApp && planned.created) {
      // It refuses a job that exists.
      [request.method, request.url] = ['POST', '/v1/jobs'];
    } else if (isEdited && tag) {
      request.url = isApp ? `/v2/apps${id}?${replacement(definition)}` : `/v1/jobs/${id}?replaceSchedules=true`;
      headers = { 'if-match': tag };
    } else if (isApp) {
      request.url = `/v2/apps?${replacement(definition)}`;
      if (!isList) request.body = `[${definition}]`;
      if (existing.length === 0) headers = { 'if-none-match': '*' };
    } else {
      request.url = `/v1/jobs/${id}?replaceSchedules=true`;
    }
    const send = () => sendUnchanged(planned, request, headers);
    if (isEdited || isConfirmed || existing.length === 0) return send();
    const [verb, object] = existing.length === 1 ? ['exists', 'it'] : ['exist', 'them'];
    const question = `${listed(existing)} ${verb} already. The plan shows what would change.`;
    return say(question, 'warning', { label: `Replace ${object}`, run: send });
  }

  if (isApp) linkFormAndText(form);
  form.addEventListener('input', () => {
    const pasted = text.value.match(SHELL_COMMAND);
    if (pasted) text.value = pasted[2];
    keep();
    // An answer about the text before says nothing of this one. The button stays where Tab and a click find it, and the document
    // is sent when its own plan is there.
    checks += 1;
    [plan, isSent, button.disabled] = [null, false, false];
    // What is offered concerns the text before, too.
    if (notice.querySelector('button')) say('');
    clearTimeout(timer);
    timer = setTimeout(check, 400);
  });
  text.addEventListener('keydown', ({ key, ctrlKey, metaKey }) => {
    if (key === 'Enter' && (ctrlKey || metaKey)) button.click();
  });
  form.addEventListener('submit', (event) => {
    event.preventDefault();
    if (!plan) {
      isSent = true;
      check();
      return;
    }
    deploy(plan, false);
  });
  output.textContent = 'Checking...';
  check();
}

partLoaders['[data-editor]'] = checkDocument;
loadParts();
