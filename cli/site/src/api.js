// Adds a form to each operation on the page about the API: it sends the request to the master that serves the page, shows
// the answer, and the same request as a `curl` command. The operations come from /v2/openapi.json.
"use strict";

// Longest answer that is shown, in characters.
const SHOWN_MAX = 100000;

function element(name, properties, ...children) {
  const made = Object.assign(document.createElement(name), properties);
  made.append(...children);
  return made;
}

// Returns the input for a parameter: a list, a box to tick, or a field for text.
function input(parameter) {
  const schema = parameter.schema.items || parameter.schema;
  if (schema.type === "boolean") {
    return element("select", {}, ...["", "true", "false"].map((value) => new Option(value, value)));
  }
  if (schema.enum) {
    const options = schema.enum.map((value) => new Option(value, value));
    const isList = parameter.schema.type === "array";
    return element("select", { multiple: isList }, ...(isList ? [] : [new Option("", "")]), ...options);
  }
  return element("input", { placeholder: parameter.example || "", required: parameter.in === "path" });
}

function values(field) {
  return field.multiple ? [...field.selectedOptions].map((option) => option.value) : [field.value];
}

// Returns the path with the values of the fields.
function target(path, fields) {
  const query = new URLSearchParams();
  for (const [parameter, field] of fields) {
    const given = values(field).filter((value) => value !== "");
    if (parameter.in === "path") {
      // Ids of apps have slashes, which may stand as they are.
      const value = encodeURIComponent(given[0] || "").replaceAll("%2F", "/");
      path = path.replace(`{${parameter.name}}`, value);
    } else {
      given.forEach((value) => query.append(parameter.name, value));
    }
  }
  return query.size ? `${path}?${query}` : path;
}

function quoted(text) {
  return `'${text.replaceAll("'", "'\\''")}'`;
}

function curl(method, url, body) {
  const content = body ? ` -H 'Content-Type: application/json' -d ${quoted(body)}` : "";
  return `curl -X ${method} ${quoted(new URL(url, location.href).href)}${content}`;
}

async function send(method, url, body, output) {
  const headers = body ? { "Content-Type": "application/json" } : {};
  try {
    const response = await fetch(url, { method, headers, body: body || undefined });
    let text = await response.text();
    if ((response.headers.get("Content-Type") || "").startsWith("application/json") && text) {
      text = JSON.stringify(JSON.parse(text), null, 2);
    }
    const rest = text.length > SHOWN_MAX ? "\n..." : "";
    output.textContent = `${response.status} ${response.statusText}\n\n${text.slice(0, SHOWN_MAX)}${rest}`;
  } catch (error) {
    output.textContent = String(error);
  }
}

function form(method, path, operation) {
  const fields = operation.parameters.map((parameter) => [parameter, input(parameter)]);
  const body = operation.requestBody ? element("textarea", { rows: 8, spellcheck: false }) : null;
  const isRead = method === "GET" || path.startsWith("/v1/plan");
  const output = element("pre", { hidden: true, tabIndex: 0 });
  output.setAttribute("aria-live", "polite");
  const made = element(
    "form",
    {},
    ...fields.map(([parameter, field]) => element("label", {}, `${parameter.name}: ${parameter.description}`, field)),
    ...(body ? [element("label", {}, "Body, as JSON", body)] : []),
    ...(isRead ? [] : [element("p", { className: "warning" }, "This changes the cluster.")]),
    element("button", {}, `Send ${method}`),
    output,
  );
  made.addEventListener("submit", (event) => {
    event.preventDefault();
    const url = target(path, fields);
    const text = body ? body.value : "";
    const answer = element("span", {}, "...");
    output.hidden = false;
    output.replaceChildren(`${curl(method, url, text)}\n\n`, answer);
    send(method, url, text, answer);
  });
  return element("details", { className: "try" }, element("summary", {}, "Try it"), made);
}

// Whether the answer ends by itself and is text: streams, WebSockets and files are for other programs.
function canBeShown(operation) {
  return Object.entries(operation.responses).every(([status, response]) => {
    const types = Object.keys(response.content || {});
    return status !== "101" && !types.includes("text/event-stream") && !types.includes("application/octet-stream");
  });
}

async function start() {
  const description = await (await fetch("/v2/openapi.json")).json();
  for (const heading of document.querySelectorAll("main h3")) {
    const [method, path] = heading.textContent.split(" ");
    const operation = (description.paths[path] || {})[method.toLowerCase()];
    if (operation && canBeShown(operation)) {
      let last = heading;
      while (last.nextElementSibling && !/^H[123]$/.test(last.nextElementSibling.tagName)) {
        last = last.nextElementSibling;
      }
      last.after(form(method, path, operation));
    }
  }
}

start();
