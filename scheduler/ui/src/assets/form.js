// The short form for a new app. It writes the document of the editor, and `editor.js` shows its plan and sends it.

{
  const editor = /** @type {HTMLFormElement} */ (document.querySelector('form.editor'));

  /** @param {string} name */
  const field = (name) => /** @type {HTMLInputElement} */ (editor.elements.namedItem(name));

  /** Returns the variables, which are written as `NAME=value` on a line each. Marks their field if a line is something else. */
  const variables = () => {
    const lines = field('variables').value.split('\n').map((line) => line.trimStart());
    const written = lines.filter((line) => line !== '' && !line.startsWith('#'));
    const wrong = written.find((line) => !/^[^=\s]+=/.test(line));
    field('variables').setCustomValidity(wrong ? `Write NAME=value in place of "${wrong.slice(0, 40)}".` : '');
    // Lines from a `.env` file may have quotes around their values.
    const unquoted = (value) => value.match(/^(["'])(.*)\1\s*$/)?.[2] ?? value;
    return written.map((line) => [line.slice(0, line.indexOf('=')), unquoted(line.slice(line.indexOf('=') + 1))]);
  };

  /** Writes the document. Fields that are empty leave no trace in it. */
  const write = () => {
    const [id, image, cmd, port, domain] = ['app', 'image', 'cmd', 'port', 'domain'].map((name) => field(name).value.trim());
    const [cpus, mem, instances] = ['cpus', 'mem', 'instances'].map((name) => Number(field(name).value));
    const env = variables();
    field('image').setCustomValidity(image || cmd ? '' : 'Enter an image, or a command to run without one.');
    field('port').setCustomValidity(image && domain && !port ? 'Enter the port for the domain.' : '');
    // A process is told its port.
    field('port').disabled = !image && cmd !== '';
    const portMappings = port ? [{ containerPort: Number(port), hostPort: 0 }] : undefined;
    const app = {
      id,
      cmd: cmd || undefined,
      container: image ? { docker: { image }, portMappings } : undefined,
      networks: image ? [{ mode: 'container/bridge' }] : undefined,
      routes: domain ? [{ host: domain }] : undefined,
      // Without a check, a program on the wrong port would look well.
      healthChecks: domain ? [{ protocol: 'MESOS_TCP', delaySeconds: 1, intervalSeconds: 5 }] : undefined,
      env: env.length > 0 ? Object.fromEntries(env) : undefined,
      cpus,
      mem,
      instances,
    };
    field('document').value = JSON.stringify(app, null, 2);
  };

  // It is written before the editor hears of the change.
  editor.addEventListener('input', write, true);
  write();
}
