// The terminal of pages/terminal.rs: connects xterm.js to a shell in the task, with the messages of `spec::wire::exec`.

{
  const CHANNEL = { input: 0, result: 3, resize: 4 };
  const SHELL = ['sh', '-c', 'command -v bash >/dev/null && exec bash; exec sh'];
  /** A paste is split, because masters disconnect at a message above `EXEC_MESSAGE_BYTES_MAX`. */
  const INPUT_BYTES_MAX = 16 << 10;
  /** Output that may wait to be drawn. A browser can't slow down a WebSocket, so beyond this the oldest is skipped. */
  const BACKLOG_BYTES_MAX = 1 << 20;
  const CONNECTED = 'Connected. Press Ctrl+M or Shift+Tab to move the focus out of the terminal.';
  const encoder = new TextEncoder();

  /** xterm.js writes inline styles, which the content security policy forbids. This redirects them to the CSS object model,
   *  which only scripts can reach, so the policy needs no 'unsafe-inline'. */
  function redirectInlineStyles() {
    const create = document.createElement.bind(document);
    document.createElement = (/** @type {string} */ name) => {
      if (name !== 'style') return create(name);
      const sheet = new CSSStyleSheet();
      document.adoptedStyleSheets.push(sheet);
      return Object.defineProperty(create('template'), 'textContent', { set: (rules) => sheet.replaceSync(rules) });
    };
    HTMLSpanElement.prototype.setAttribute = function (name, value) {
      if (name === 'style') this.style.cssText = value;
      else Element.prototype.setAttribute.call(this, name, value);
    };
  }

  /**
   * Loads xterm.js, and returns a terminal that follows the size of `screen`.
   * @param {HTMLElement} screen
   * @param {HTMLElement} next Gets the focus on Ctrl+M. To a shell that key is the same as Enter, so none is lost.
   */
  async function createTerminal(screen, next) {
    const [{ Terminal }, { FitAddon }] = await Promise.all(['./xterm.js', './xterm-fit.js'].map((file) => import(file)));
    redirectInlineStyles();
    const terminal = new Terminal({ fontFamily: 'ui-monospace, monospace', fontSize: 13, minimumContrastRatio: 4.5, scrollback: 5000 });
    const fitter = new FitAddon();
    terminal.loadAddon(fitter);
    screen.hidden = false;
    terminal.open(screen);
    fitter.fit();
    new ResizeObserver(() => fitter.fit()).observe(screen);
    terminal.textarea.setAttribute('aria-describedby', 'terminal-status');
    terminal.attachCustomKeyEventHandler((/** @type {KeyboardEvent} */ event) => {
      if (terminal.options.disableStdin || (event.shiftKey && event.key === 'Tab')) return false;
      if (!event.ctrlKey || event.key.toLowerCase() !== 'm') return true;
      event.preventDefault();
      next.focus();
      return false;
    });
    return terminal;
  }

  /**
   * @param {{exitCode?: number, error?: string}} result
   * @param {string} firstOutput Docker reports a missing program there.
   */
  function resultText({ exitCode, error }, firstOutput) {
    if (exitCode !== 0 && /["`]sh["`].* not found/.test(error ?? firstOutput)) {
      return 'The image has no shell (sh). Use "Run a command" below to start one of its programs.';
    }
    return error ? `Disconnected: ${error}` : `The shell exited with code ${exitCode}.`;
  }

  /**
   * Browsers hide the response to a rejected WebSocket, so this repeats the request without an upgrade, which starts nothing.
   * @param {URL} url
   */
  async function rejectionText(url) {
    try {
      const response = await fetch(url);
      // 400 only objects to the missing upgrade.
      if (response.status !== 400) return (await response.json()).message;
      return 'the agent is unreachable, too many sessions are open, or a proxy blocks WebSockets.';
    } catch {
      return 'the master is not responding.';
    }
  }

  /**
   * Sends the terminal's input and size until the socket closes.
   * @param {any} terminal
   * @param {WebSocket} socket
   */
  function sendInput(terminal, socket) {
    /** @type {(channel: number, bytes: Uint8Array) => void} */
    const send = (channel, bytes) => {
      for (let start = 0; start < bytes.length && socket.readyState === WebSocket.OPEN; start += INPUT_BYTES_MAX) {
        socket.send(Uint8Array.of(channel, ...bytes.subarray(start, start + INPUT_BYTES_MAX)));
      }
    };
    const sendSize = () => send(CHANNEL.resize, encoder.encode(JSON.stringify({ width: terminal.cols, height: terminal.rows })));
    const listeners = [
      terminal.onData((/** @type {string} */ text) => send(CHANNEL.input, encoder.encode(text))),
      // Some mouse reports are not UTF-8.
      terminal.onBinary((/** @type {string} */ text) => send(CHANNEL.input, Uint8Array.from(text, (byte) => byte.charCodeAt(0)))),
      terminal.onResize(sendSize),
    ];
    // It may have changed while connecting.
    sendSize();
    socket.addEventListener('close', () => { for (const listener of listeners) listener.dispose(); });
  }

  /**
   * Returns a function that draws output. It keeps the newest, so the prompt appears soon after a flood is interrupted.
   * @param {any} terminal
   * @param {() => void} onSkip
   * @returns {(bytes: Uint8Array) => void}
   */
  function outputWriter(terminal, onSkip) {
    /** @type {Uint8Array[]} The first is being drawn. */
    const backlog = [];
    let size = 0;
    const draw = () => terminal.write(backlog[0], () => {
      size -= backlog.shift().length;
      if (backlog.length > 0) draw();
    });
    return (bytes) => {
      size += bytes.length;
      if (backlog.push(bytes) === 1) draw();
      while (size > BACKLOG_BYTES_MAX) {
        size -= backlog.splice(1, 1)[0].length;
        onSkip();
      }
    };
  }

  /**
   * Runs a shell until it exits or `signal` is aborted, and returns the reason.
   * @param {any} terminal
   * @param {URL} url
   * @param {HTMLElement} status
   * @param {AbortSignal} signal
   * @returns {Promise<string>}
   */
  function runShell(terminal, url, status, signal) {
    const { promise, resolve } = /** @type {any} */ (Promise).withResolvers();
    const socket = new WebSocket(url.href.replace(/^http/, 'ws'));
    socket.binaryType = 'arraybuffer';
    let firstOutput = '';
    const write = outputWriter(terminal, () => {
      if (status.textContent === CONNECTED) status.append(' Some output arrived too fast and was skipped.');
    });
    signal.onabort = () => {
      resolve('Closed.');
      socket.close();
    };
    socket.onclose = async () => resolve(`Could not open a terminal: ${await rejectionText(url)}`);
    socket.onopen = () => {
      socket.onclose = () => resolve('The connection was lost.');
      sendInput(terminal, socket);
      status.textContent = CONNECTED;
      terminal.reset();
      terminal.options.disableStdin = false;
      terminal.focus();
    };
    socket.onmessage = ({ data }) => {
      const content = new Uint8Array(data, 1);
      if (new Uint8Array(data)[0] === CHANNEL.result) {
        resolve(resultText(JSON.parse(new TextDecoder().decode(content)), firstOutput));
      } else {
        firstOutput ||= new TextDecoder().decode(content);
        write(content);
      }
    };
    return promise;
  }

  /** @param {HTMLElement} section */
  function offerTerminal(section) {
    const form = section.querySelector('form');
    const button = form.querySelector('button');
    const status = document.getElementById('terminal-status');
    /** @type {any} */
    let terminal = null;
    /** @type {AbortController | null} */
    let session = null;
    const applyMode = () => { if (terminal) terminal.options.screenReaderMode = form.reader.checked; };

    /** @param {AbortSignal} signal */
    async function open(signal) {
      terminal ??= await createTerminal(section.querySelector('.screen'), button);
      if (signal.aborted) return 'Closed.';
      applyMode();
      section.scrollIntoView({ block: 'nearest' });
      const url = new URL(`${section.dataset.terminal}?tty=true&stdin=true&width=${terminal.cols}&height=${terminal.rows}`, location.origin);
      for (const word of SHELL) url.searchParams.append('command', word);
      if (form.container) url.searchParams.set('container', form.container.value);
      // Ctrl+W deletes a word in a shell, and closes the tab here.
      addEventListener('beforeunload', (event) => event.preventDefault(), { signal });
      return runShell(terminal, url, status, signal);
    }

    form.onchange = applyMode;
    form.onsubmit = async (event) => {
      event.preventDefault();
      if (session) return session.abort();
      session = new AbortController();
      button.textContent = 'Close terminal';
      status.textContent = 'Connecting...';
      status.textContent = await open(session.signal).catch((error) => `Could not load the terminal. Reload the page. (${error.message})`);
      session.abort();
      session = null;
      button.textContent = 'Open terminal';
      if (terminal) terminal.options.disableStdin = true;
    };
  }

  document.querySelectorAll('[data-terminal]').forEach(offerTerminal);
}
