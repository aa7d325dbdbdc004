// The script of the pages that show what tasks write: logs, the last lines of tasks that have failed, and the output of commands.
// It is put into the page as text, never as HTML. `ui.js` is loaded before it, and has what all pages share.
'use strict';

// ---- Logs ----

/** Lines that are kept while the log follows. */
const LINES_MAX = 5000;
/** Outputs that have ended and are still known, so that they are not shown twice when the stream is opened again. */
const ENDED_MAX = 50;
/** Pages of a browser that read logs at the same time. Each holds one of the six connections that it opens to a host. */
const LOG_PAGES_MAX = 3;
const COLOUR = /\x1b\[([\d;]*)m/g;
const CONTROL = /[\x00-\x08\x0b-\x1f\x7f]/g;

/** Returns text as nodes and strings: colours of terminals as classes, other control characters as text. */
function coloured(text) {
  const nodes = [];
  let [colour, isBold] = ['', false];
  for (const [number, part] of text.split(COLOUR).entries()) {
    if (number % 2 === 0) {
      const shown = part.replace(CONTROL, (char) => (char === '\r' ? '' : `\\u{${char.charCodeAt(0).toString(16)}}`));
      const span = document.createElement('span');
      span.className = `${colour} ${isBold ? 'ansi-bold' : ''}`.trim();
      span.textContent = shown;
      if (shown) nodes.push(span.className ? span : shown);
      continue;
    }
    for (const code of part.split(';').map(Number)) {
      if (code === 0) [colour, isBold] = ['', false];
      else if (code === 1) isBold = true;
      else if (code === 39) colour = '';
      // Bright colours look like the others.
      else if (/^[39][0-7]$/.test(code)) colour = `ansi-${code % 10}`;
    }
  }
  return nodes;
}

/** Reads frames from a response: length (4 bytes), number of the source (2), and the frame. */
async function readFrames(response, take) {
  const reader = response.body.getReader();
  let rest = new Uint8Array();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const bytes = new Uint8Array(rest.length + value.length);
    bytes.set(rest);
    bytes.set(value, rest.length);
    let start = 0;
    while (bytes.length - start >= 6) {
      const head = new DataView(bytes.buffer, start);
      const end = start + 6 + head.getUint32(0);
      if (end > bytes.length) break;
      take(head.getUint16(4), bytes.subarray(start + 6, end));
      start = end;
    }
    rest = bytes.slice(start);
  }
}

/** Docker drops the beginning of a container's log without a mark, and keeps at least this much, with its own JSON around each line. */
const KEPT_BYTES = 9_500_000;
const DOCKER_BYTES_PER_LINE = 45;

/** Collects the frames of `/v1/log-stream` as the text of a file, and notes all that the text lacks. */
function logCollector(find) {
  const [outputs, missing, parts, bytesOfTasks] = [new Map(), new Set(), [], new Map()];
  let [count, isWhole] = [0, false];
  const add = (output, written) => {
    // Agents of earlier releases do not search.
    const wanted = written.filter((line) => `${output.name} ${line.replace(COLOUR, '')}`.toLowerCase().includes(find.toLowerCase()));
    const named = (line) => `${line.replace(' ', () => ` ${output.name} `)}\n`;
    parts.push(wanted.map(named).join(''));
    count += wanted.length;
  };
  const addRest = (output) => {
    if (output.rest) add(output, [output.rest]);
    output.rest = '';
  };
  function take(number, frame) {
    const kind = String.fromCharCode(frame[0]);
    const text = () => new TextDecoder().decode(frame.subarray(1));
    const output = outputs.get(number);
    if (kind === 's') outputs.set(number, { ...JSON.parse(text()), decoder: new TextDecoder(), rest: '' });
    else if (kind === 'x' || kind === 'n') missing.add(text());
    else if (!output) isWhole ||= kind === 'e';
    else if (kind === 'e') addRest(output);
    else if (kind === 'g') {
      addRest(output);
      parts.push(`(lines of ${output.name} are missing here)\n`);
      missing.add(`the ${output.file} of ${output.name} lacks lines that were rotated away`);
    } else if (kind === 'd') {
      const written = (output.rest + output.decoder.decode(frame.subarray(13), { stream: true })).split('\n');
      output.rest = written.pop();
      add(output, written);
      bytesOfTasks.set(output.name, (bytesOfTasks.get(output.name) ?? 0) + frame.length + written.length * DOCKER_BYTES_PER_LINE);
    }
  }
  function finish() {
    outputs.forEach(addRest);
    if (!isWhole) missing.add('the connection broke off, so the end is missing');
    for (const [task, bytes] of bytesOfTasks) {
      if (bytes > KEPT_BYTES) missing.add(`the log of ${task} is so long that its beginning may have been rotated away`);
    }
    return { parts, count, missing: [...missing], tasks: new Set([...outputs.values()].map(({ task }) => task)).size };
  }
  return { take, finish };
}

/** Saves all that the agents have of a log, and not only the lines that the page shows. The file begins with what it lacks. */
async function downloadLog(query) {
  const collector = logCollector(query.get('find') ?? '');
  // Also the tasks that have ended, as far as the masters remember them.
  query.set('endedSince', query.get('since') ?? new Date(0).toISOString());
  say('Download: reading the log. Stay on this page.');
  try {
    const response = await fetch(`/v1/log-stream?${query}`);
    if (!response.ok) return say(`Download: ${explain(await response.json())}`, 'error');
    // What has arrived is saved, with a note.
    await readFrames(response, collector.take).catch(() => {});
  } catch {
    return say('Download: the master is not responding.', 'error');
  }
  const { parts, count, missing, tasks } = collector.finish();
  const chosen = { file: 'only the output', container: 'only the container', find: 'only lines with', since: 'only the last seconds:' };
  const filters = Object.keys(chosen).filter((key) => query.has(key)).map((key) => `${chosen[key]} ${query.get(key)}`);
  const notes = [...filters, ...missing];

  const link = document.createElement('a');
  link.href = URL.createObjectURL(new Blob([...notes.map((note) => `(${note})\n`), ...parts], { type: 'text/plain' }));
  link.download = `${location.pathname.split('/').at(-1)}-log.txt`;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60000);
  const earlier = query.has('task') ? '' : ' Those of earlier tasks are in the archive.';
  const saved = `Download: saved ${count} lines of ${tasks === 1 ? '1 task' : `${tasks} tasks`}.${earlier}`;
  return say([saved, ...notes.map((note) => `Note: ${note}.`)].join('\n'), missing.length > 0 ? 'warning' : '');
}

/** Follows the log of an app or a task. The agents search it, since it may be much longer than what is shown. */
function showLog(section) {
  const parts = ['form', 'pre', '.log-state', '.newer', '.cut'];
  const [form, lines, state, newer, cut] = parts.map((part) => section.querySelector(part));
  const { find, file, since, container, times, save } = form.elements;
  /** Only tasks with several containers have a choice of one. */
  const choices = [container, file, since].filter(Boolean);
  // Outputs of tasks by their names, and by their numbers in the present response.
  let [outputs, numbered, waiting, request] = [new Map(), new Map(), [], null];
  /** Whether the view shows the end and follows it. Only scrolling changes that, not another size of the window. */
  let follows = true;
  /** Where the view was scrolled to last. */
  let top = 0;

  const isAtEnd = () => lines.scrollHeight - lines.scrollTop - lines.clientHeight < 30;
  const goToEnd = () => {
    lines.scrollTop = lines.scrollHeight;
    top = lines.scrollTop;
  };
  /** Whether a line has the text that is searched, in the parts that are shown. Agents also search the times, and those of earlier
   *  releases send all lines. */
  const matches = (output, time, text) => {
    const parts = [times.checked && time, section.classList.contains('several') && output.name, text.replace(COLOUR, '')];
    return parts.filter(Boolean).join(' ').toLowerCase().includes(find.value.toLowerCase());
  };

  /** Says how far the log was read, and what it means if there is no line. */
  function tell() {
    const read = [...numbered.values()];
    const interrupted = read.find(({ interruption }) => interruption);
    const isSearching = find.value !== '' && (read.length === 0 || read.some(({ isSearched }) => !isSearched));
    let text = isSearching ? 'Searching.' : 'Following.';
    const isOver = read.length > 0 && read.every(({ hasEnded }) => hasEnded);
    // The tasks of an app may have successors.
    if (isOver) text = section.dataset.log.includes('?task=') ? 'The log has ended.' : 'These logs have ended.';
    if (interrupted) text = `Interrupted, reconnecting: ${interrupted.interruption}`;
    // Screen readers read each change aloud.
    if (state.textContent !== text) state.textContent = text;
    lines.dataset.empty = isOver ? 'No output.' : 'No output yet.';
    if (since.value) lines.dataset.empty = 'No output in this period.';
    if (isSearching) lines.dataset.empty = text;
    else if (find.value) lines.dataset.empty = `No line has "${find.value}". Agents keep only the latest part of each output.`;
  }

  function lineOf({ output, time, text, at }) {
    const [line, stamp, name] = ['div', 'span', 'b'].map((kind) => document.createElement(kind));
    line.at = at;
    [stamp.className, stamp.textContent] = ['stamp', `${time} `];
    [name.className, name.textContent] = [`source-${output.colour}`, `${output.name} `];
    line.append(stamp, name, ...coloured(text), '\n');
    return line;
  }

  /** Takes a line that has arrived. The lines of one output keep their order, whatever their times are. Of the same time, errors
   *  come last. */
  function receive(output, time, text) {
    output.latest = output.latest > time ? output.latest : time;
    waiting.push({ output, time, text, at: output.latest + output.rank });
  }

  /** Takes a line that begins with its time, if it has the text that is searched. */
  function receiveTimed(output, line) {
    const [time, ...words] = line.split(' ');
    const text = words.join(' ');
    if (output.hasGap) receive(output, time, '(output is missing here: the log was rotated)');
    output.hasGap = false;
    if (matches(output, time, text)) receive(output, time, text);
  }

  /** Adds the lines that have arrived, in the order of their times. */
  function flush() {
    if (waiting.length === 0) return;
    waiting.sort((one, other) => (one.at < other.at ? -1 : Number(one.at > other.at)));
    const most = follows ? LINES_MAX : 4 * LINES_MAX;
    // To add those that would be removed at once takes long.
    const excess = waiting.splice(0, Math.max(0, waiting.length - most)).length;
    // Later lines of other agents may have arrived before.
    let next = null;
    for (const entry of waiting.splice(0).reverse()) {
      const line = lineOf(entry);
      const before = () => (next ? next.previousSibling : lines.lastChild);
      while (before()?.at > line.at) next = before();
      lines.insertBefore(line, next);
      next = line;
    }
    const height = lines.scrollHeight;
    if (cut.hidden && excess + lines.childElementCount > most) {
      cut.hidden = false;
      cut.textContent = find.value
        ? 'Only the newest matches are shown. Narrow your search to see older lines.'
        : 'Earlier lines are not shown. "Find" searches them, too, and "Download" saves them.';
    }
    while (lines.childElementCount > most) lines.firstChild.remove();
    if (follows) goToEnd();
    else if (lines.scrollHeight < height) lines.scrollTop -= height - lines.scrollHeight;
    newer.hidden = follows;
  }

  /** Notes which output of which task has a number. */
  function addOutput(number, { task, name, file: kind, checksum }) {
    const key = `${task}/${kind}`;
    // The address names all known outputs, and must not grow with each task that is replaced.
    const ended = [...outputs.keys()].filter((known) => known !== key && outputs.get(known).hasEnded);
    for (const known of ended.slice(0, -ENDED_MAX)) outputs.delete(known);
    if (!outputs.has(key)) {
      const others = [...outputs.values()];
      const tasks = [...new Set(others.map((output) => output.task))];
      // Tasks that have ended leave their colours to new ones.
      const isFree = (one) => !others.some((output) => output.colour === one && !output.hasEnded);
      const colour = others.find((output) => output.task === task)?.colour ?? [0, 1, 2, 3, 4].find(isFree) ?? tasks.length % 5;
      outputs.set(key, { task, name, checksum, colour, rank: kind === 'stderr' ? 1 : 0, decoder: new TextDecoder(), rest: '' });
      section.classList.toggle('several', tasks.length > 1 || (tasks.length === 1 && tasks[0] !== task));
    }
    outputs.get(key).isSearched = false;
    numbered.set(number, outputs.get(key));
    tell();
  }

  function take(number, frame) {
    const kind = String.fromCharCode(frame[0]);
    const text = () => new TextDecoder().decode(frame.subarray(1));
    if (kind === 's') return addOutput(number, JSON.parse(text()));
    const output = numbered.get(number);
    const isNews = kind !== 'd' || output.interruption;
    output.interruption = kind === 'w' ? text() : '';
    if (kind === 'e' || kind === 'x') output.hasEnded = true;
    if (kind === 'f' || output.hasEnded) output.isSearched = true;
    if (isNews) tell();
    if (kind === 'x') receive(output, new Date(Date.now() + ahead).toISOString(), `(${text()})`);
    if (kind === 'e' && output.rest) {
      // The last words of a task may lack a line break.
      receiveTimed(output, output.rest);
      output.rest = '';
    }
    if (kind === 'g') {
      // The rest of the interrupted line is gone.
      if (output.rest) receiveTimed(output, output.rest);
      Object.assign(output, { rest: '', hasGap: true });
    }
    if (kind !== 'd') return;
    // Position (8 bytes) and length (4) are before the data.
    const position = new DataView(frame.buffer, frame.byteOffset + 1).getBigUint64(0);
    if (position > 0n && position !== output.position) Object.assign(output, { position, beyond: 0 });
    else output.beyond += frame.length - 13;
    const parts = (output.rest + output.decoder.decode(frame.subarray(13), { stream: true })).split('\n');
    output.rest = parts.pop();
    for (const part of parts) receiveTimed(output, part);
  }

  function address() {
    const url = new URL(section.dataset.log, location.origin);
    for (const { name, value } of [...choices, find]) if (value) url.searchParams.set(name, value);
    for (const { checksum, position, beyond } of outputs.values()) {
      if (position !== undefined) url.searchParams.append('from', `${checksum}/${position}/${beyond}`);
    }
    return url;
  }

  /** Reads until the log ends. A broken stream is continued where it was. */
  async function follow() {
    const begun = new AbortController();
    request = begun;
    numbered = new Map();
    tell();
    while (request === begun) {
      try {
        const response = await fetch(address(), { signal: begun.signal });
        if (response.ok) {
          numbered = new Map();
          tell();
          await readFrames(response, take);
          if (numbered.size > 0 && [...numbered.values()].every((output) => output.hasEnded)) {
            state.textContent = 'The log has ended.';
            return;
          }
        } else {
          state.textContent = explain(await response.json());
          lines.dataset.empty = '';
          // No agent has it, and none will, or the person has to sign in again.
          if ([401, 403, 404].includes(response.status)) return;
        }
      } catch {
        if (request === begun) state.textContent = 'Connection lost. Reconnecting.';
      }
      await pause(1000);
    }
  }

  function stop() {
    request?.abort();
    request = null;
  }

  function restart() {
    stop();
    [outputs, waiting, cut.hidden, follows] = [new Map(), [], true, true];
    lines.replaceChildren();
    takeTurn();
  }

  /** The pages with a log that were looked at later than this one. */
  const later = new Set();
  const [channel, me] = [new BroadcastChannel('logs'), Math.random()];

  /** Reads the log while the page is visible, and while no more than a few others were looked at later. */
  function takeTurn() {
    const isPaused = later.size >= LOG_PAGES_MAX;
    if (!document.hidden && !isPaused) {
      if (!request) follow();
      return;
    }
    stop();
    if (isPaused) state.textContent = `Paused, because ${LOG_PAGES_MAX} other logs are open. Click to resume.`;
  }

  /** Tells the other pages that this one is looked at, or that it is hidden. */
  function look() {
    later.clear();
    channel.postMessage({ page: me, isShown: !document.hidden });
    takeTurn();
  }

  /** Keeps what was chosen in the address, so that it can be sent to others. */
  function keepChoices() {
    const url = new URL(location.href);
    for (const { name, value } of [find, ...choices, { name: 'times', value: times.checked ? 'yes' : '' }]) {
      if (value) url.searchParams.set(name, value);
      else url.searchParams.delete(name);
    }
    history.replaceState(null, '', url);
  }

  form.addEventListener('submit', (event) => event.preventDefault());
  form.addEventListener('input', keepChoices);
  section.classList.toggle('timed', times.checked);
  let timer = 0;
  find.addEventListener('input', () => {
    clearTimeout(timer);
    timer = setTimeout(restart, 400);
  });
  times.addEventListener('input', () => {
    section.classList.toggle('timed', times.checked);
    // Times are searched if they are shown.
    if (find.value) restart();
  });
  for (const choice of choices) choice.addEventListener('input', restart);
  save.addEventListener('click', async () => {
    const query = new URL(section.dataset.log, location.origin).searchParams;
    for (const { name, value } of [...choices, find]) if (value) query.set(name, value);
    save.disabled = true;
    await downloadLog(query);
    save.disabled = false;
  });
  newer.addEventListener('click', () => {
    [follows, newer.hidden] = [true, true];
    goToEnd();
  });
  lines.addEventListener('scroll', () => {
    // The browser tells this later, and new lines may have come below the end since. So only scrolling up ends following.
    if (isAtEnd()) follows = true;
    else if (lines.scrollTop < top) follows = false;
    top = lines.scrollTop;
    if (follows) newer.hidden = true;
  });
  new ResizeObserver(() => { if (follows) goToEnd(); }).observe(lines);
  // A log holds a connection that other pages need.
  document.addEventListener('visibilitychange', look);
  addEventListener('focus', look);
  channel.onmessage = ({ data: { page, isShown } }) => {
    if (isShown) later.add(page);
    else later.delete(page);
    takeTurn();
  };
  setInterval(flush, 100);
  look();
}

// ---- The archive ----

const FOUND_MAX = 1000;
const UNIT_SECONDS = { s: 1, m: 60, h: 3600, d: 86400 };

function foundLine({ time, task, text, gap }) {
  const [line, stamp, name] = ['div', 'span', 'b'].map((kind) => document.createElement(kind));
  Object.assign(stamp, { className: 'stamp', textContent: time && `${time.slice(0, 23)}Z ` });
  name.textContent = gap ? 'Gap: ' : task.replace(/\.instance-(.{8}).*/, ' $1 ');
  line.append(stamp, name, ...coloured(text.replace(/\n$/, '')), '\n');
  return line;
}

/** Searches the archives, and shows the newest lines that match. */
function offerSearch(section) {
  const [form, lines, state] = ['form', 'pre', '.log-state'].map((part) => section.querySelector(part));
  let request = null;
  async function search() {
    request?.abort();
    request = new AbortController();
    const { signal } = request;
    const query = new URLSearchParams([...new FormData(form)].filter(([, value]) => value));
    history.replaceState(null, '', `?${query}`);
    for (const key of ['since', 'until']) {
      const [, count, unit] = /^(\d+)([smhd])$/.exec(query.get(key)) ?? [];
      if (unit) query.set(key, count * UNIT_SECONDS[unit]);
      else if (query.get(key)?.trim().toLowerCase() === 'now') query.set(key, 0);
    }
    lines.replaceChildren();
    state.textContent = 'Searching.';
    try {
      const response = await fetch(`/v1/log-search?${query}&tail=${FOUND_MAX}`, { signal });
      if (!response.ok) throw new Error(explain(await response.json()));
      const entries = (await response.text()).split('\n').filter(Boolean).map((line) => JSON.parse(line));
      const gaps = entries.filter(({ gap }) => gap);
      const count = entries.length - gaps.length;
      lines.append(...entries.reverse().map(foundLine));
      lines.scrollTop = lines.scrollHeight;
      state.textContent = count < FOUND_MAX ? `Lines found: ${count}.` : `The newest ${count} lines. "Until" finds earlier ones.`;
      if (gaps.length > 0) state.append(` Incomplete: ${gaps[0].text}`);
    } catch (error) {
      if (!signal.aborted) state.textContent = `The search failed: ${error.message}`;
    }
  }
  form.addEventListener('submit', (event) => {
    event.preventDefault();
    search();
  });
  if (form.checkValidity()) search();
}

// ---- Last lines ----

/** Shows the last lines of an output. One without any is left out, unless the person has asked for it. */
async function loadText(part) {
  const text = (await loaded(part.dataset.text) ?? '').trimEnd();
  part.replaceChildren(...coloured(text));
  part.hidden = text === '' && !part.closest('details');
}

// ---- Commands in tasks ----

/** Characters that are shown of the output of a command, in at most `LINES_MAX` lines. More would stop the page for seconds. */
const OUTPUT_CHARS_MAX = 200000;

/** Returns the last lines of an output, as much as is shown. */
function endOf(text) {
  const end = text.slice(-OUTPUT_CHARS_MAX).split('\n').slice(-LINES_MAX).join('\n');
  return end.length < text.length ? end.slice(end.indexOf('\n') + 1) : text;
}

function offerCommands(section) {
  const [form, cut, output, state] = ['form', '.cut', 'pre', 'p[role=status]'].map((part) => section.querySelector(part));
  const { command, container, shell, stop } = form.elements;
  const run = form.querySelector('[type=submit]');
  const whenLeft = 'The command was stopped when you left this page.';
  /** Under this name a tab keeps the command that ended so, with its output. */
  const name = `gantry-command ${section.dataset.exec}`;
  const left = keptInTab(name);
  if (left) {
    output.append(...coloured(left.printed));
    [command.value, output.hidden, state.textContent] = [left.typed, false, whenLeft];
  }
  /** Keeps the focus in the form when the button that has it is disabled or hidden. */
  const keepFocus = () => { if (form.querySelector('button:focus-visible')) command.focus({ preventScroll: true }); };
  form.addEventListener('submit', (event) => {
    event.preventDefault();
    keepFocus();
    keepInTab(name, null);
    const typed = command.value;
    const words = command.value.match(/"[^"]*"|'[^']*'|\S+/g) ?? [];
    const plain = words.map((word) => word.replace(/^(["'])(.*)\1$/, '$2'));
    const query = new URLSearchParams((shell.checked ? ['sh', '-c', command.value] : plain).map((word) => ['command', word]));
    if (container) query.set('container', container.value);
    const scheme = location.protocol === 'https:' ? 'wss' : 'ws';
    const socket = new WebSocket(`${scheme}://${location.host}${section.dataset.exec}?${query}`);
    socket.binaryType = 'arraybuffer';
    let result = 'The command could not be started. The task may have exited.';
    const line = shell.checked ? `sh -c '${command.value.replaceAll("'", "'\\''")}'` : command.value;
    const option = container ? ` --container ${container.value}` : '';
    cut.textContent = `Only the last lines are shown. For the full output: ${section.dataset.line}${option} -- ${line}`;
    let [printed, shownChars, timer] = ['', 0, 0];
    const dropFirstLines = () => {
      const end = endOf(printed);
      if (end !== printed) [printed, shownChars, cut.hidden] = [end, 0, false];
    };
    const draw = () => {
      timer = 0;
      dropFirstLines();
      if (shownChars === 0) output.replaceChildren();
      output.append(...coloured(printed.slice(shownChars)));
      shownChars = printed.length;
      output.scrollTop = output.scrollHeight;
    };
    draw();
    // One at a time: the outputs of two would be mixed, and only one could be stopped.
    [cut.hidden, output.hidden, stop.hidden, run.disabled] = [true, false, false, true];
    state.textContent = 'Running. The command is stopped when you leave this page.';
    const running = new AbortController();
    const whileRunning = { signal: running.signal };
    // Browsers ask the person then, also before they follow a link.
    addEventListener('beforeunload', (leaving) => { leaving.returnValue = 'yes'; }, whileRunning);
    addEventListener('pagehide', () => {
      result = whenLeft;
      keepInTab(name, { typed, printed: endOf(printed) });
    }, whileRunning);
    const decoders = { 1: new TextDecoder(), 2: new TextDecoder() };
    socket.onopen = () => { result = 'The connection was lost, and the command was killed.'; };
    socket.onmessage = ({ data }) => {
      const [channelNumber, content] = [new Uint8Array(data)[0], new Uint8Array(data, 1)];
      if (channelNumber === 3) {
        const { exitCode, error } = JSON.parse(new TextDecoder().decode(content));
        result = error ?? `Exited with code ${exitCode}.`;
      } else if (decoders[channelNumber]) {
        printed += decoders[channelNumber].decode(content, { stream: true });
        // Browsers delay the timers of hidden pages, and the output may be endless.
        if (printed.length > 10 * OUTPUT_CHARS_MAX) dropFirstLines();
        timer ||= setTimeout(draw, 100);
      }
    };
    socket.onclose = () => {
      running.abort();
      keepFocus();
      clearTimeout(timer);
      draw();
      if (shell.checked && /exec: "sh": .*not found/.test(output.textContent + result)) {
        result = 'The image has no shell: untick "in a shell".';
      }
      [stop.hidden, run.disabled, state.textContent] = [true, false, result];
    };
    stop.onclick = () => {
      result = 'Stopped.';
      socket.close();
    };
  });
}

// ---- Begin ----

Object.assign(partLoaders, { '[data-text]': loadText, '[data-log]': showLog, '[data-log-search]': offerSearch, '[data-exec]': offerCommands });
loadParts();
