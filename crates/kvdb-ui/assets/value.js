// The chosen key: its value, its history, and the editor.

import { byId, call, dim, element, name, oneAtATime, problem, show } from "./common.js";

let store = { writable: false, history: false };
/** What the panel shows. `pair` is null for a key that does not exist. */
let view = {};

export const chosen = () => view.key;

/** @param {{ writable: boolean, history: boolean }} described */
export function start(described) {
  store = described;
  byId("new").hidden = !store.writable;
  draw();
}

/** @param {string} key */
export function choose(key) {
  if (view.isEditing && byId("text").value !== (view.pair?.text ?? "") && !confirm("Discard your edit?")) return;
  view = { key };
  draw();
  refresh();
}

/** @param {{ event: string, key?: string }[]} changes */
export function update(changes) {
  if (changes.some(({ event, key }) => event === "reload" || (key && key === view.key))) refresh();
}

const refresh = oneAtATime(async () => {
  const shown = view;
  if (!shown.key || shown.isEditing) return;
  const read = { failure: undefined };
  try {
    read.pair = await call("value", { key: shown.key });
    if (shown.tab === "History") read.history = await call("history", { key: shown.key });
  } catch (error) {
    read.failure = error.message;
  }
  // An editor keeps the revision that it began with.
  if (shown.isEditing) return;
  Object.assign(shown, read);
  if (shown === view) draw();
}, 100);

/**
 * Indents JSON, and keeps its numbers and its order. Returns undefined for other text.
 * @param {string | null} text
 */
function indented(text) {
  try {
    const parsed = JSON.parse(text);
    if (parsed === null || typeof parsed !== "object") return undefined;
  } catch {
    return undefined;
  }
  let depth = 0;
  const line = () => `\n${"  ".repeat(Math.min(depth, 40))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|\s+|[{}[\],:]/g, (token) => {
    if (token === "{" || token === "[") return ++depth, token + line();
    if (token === "}" || token === "]") return --depth, line() + token;
    return { ",": `,${line()}`, ":": ": " }[token] ?? token.trim();
  });
}

/** @param {{ bytes: number[], size: number }} pair */
function hexadecimal({ bytes, size }) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const row = bytes.slice(at, at + 16);
    const numbers = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const letters = row.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".")).join("");
    lines.push(`${at.toString(16).padStart(6, "0")}  ${numbers.padEnd(47)}  ${letters}`);
  }
  if (size > bytes.length) lines.push("… `kvdb get` prints the whole value");
  return lines.join("\n");
}

function history() {
  if (!view.history) return [dim("Loading…")];
  if (view.history.length === 0) return [dim("The store has no past changes of this key.")];
  const line = ([sign, text]) => element("span", { className: { "+": "good", "-": "bad" }[sign] ?? "" }, `${sign} ${text}`);
  return view.history.flatMap(({ event, revision, lines }) => [
    dim(`${event} at revision ${revision}`),
    element("pre", {}, ...(lines?.length ? lines.map(line) : [lines ? "(the same value)" : "(not shown as text)"])),
  ]);
}

/**
 * @param {string} label
 * @param {() => void} onclick
 * @param {Record<string, unknown>} [more]
 */
const button = (label, onclick, more) => element("button", { id: `button:${label}`, type: "button", onclick, ...more }, label);

function draw() {
  const { key, pair, failure } = view;
  if (!key) return show(byId("value"), dim("Choose a key."));
  const head = [element("h2", {}, name(key)), failure && problem(failure)];
  if (pair === undefined) return show(byId("value"), ...head, !failure && dim("Loading…"));
  const forms = pair ? { JSON: indented(pair.text), Text: pair.text, Bytes: hexadecimal(pair) } : {};
  const tabs = Object.keys(forms).filter((tab) => typeof forms[tab] === "string");
  const offered = [...tabs, ...(store.history ? ["History"] : [])];
  const tab = offered.includes(view.tab) ? view.tab : tabs[0];
  const switchTo = (other) => () => {
    view.tab = other;
    draw();
    refresh();
  };
  const buttons = offered.map((other) => button(other, switchTo(other), { ariaPressed: other === tab }));
  if (store.writable && pair) {
    // A text field would change every carriage return.
    if (pair.text !== null && !pair.text.includes("\r")) buttons.push(button("Edit", edit));
    buttons.push(button("Delete", remove));
  }
  const facts = pair && `revision ${pair.revision} · created at ${pair.created} · ${pair.size.toLocaleString("en")} ${pair.size === 1 ? "byte" : "bytes"}`;
  const about = dim(pair ? facts + (pair.lease ? ` · lease ${pair.lease}` : "") : "This key does not exist.");
  const body = tab === "History" ? history() : [pair && element("pre", {}, forms[tab] || "(empty)")];
  show(byId("value"), ...head, about, element("div", { className: "buttons" }, ...buttons), ...body);
}

/** @param {Error & { status?: number }} error */
function refusal(error) {
  if (error.status !== 409) return error.message;
  return view.pair ? `Nothing was written: somebody else changed this key after revision ${view.pair.revision}.` : "Nothing was written: this key exists.";
}

async function remove() {
  const shown = view;
  if (!confirm(`Delete ${shown.key}?`)) return;
  try {
    await call("value", { key: shown.key, revision: shown.pair.revision }, { method: "DELETE" });
  } catch (error) {
    alert(refusal(error));
  }
  refresh();
}

function edit() {
  const shown = Object.assign(view, { isEditing: true });
  const key = element("input", { ariaLabel: "Key", placeholder: "config/name", required: true });
  const text = element("textarea", { id: "text", ariaLabel: "Value", rows: 12, spellcheck: false, value: shown.pair?.text ?? "" });
  const message = element("div", {});
  const leave = (next) => {
    view = { key: next };
    draw();
    refresh();
  };
  const onsubmit = async (event) => {
    event.preventDefault();
    const query = { key: shown.key ?? key.value, revision: shown.pair?.revision };
    try {
      await call("value", query, { method: "PUT", headers: { "Content-Type": "application/json" }, body: JSON.stringify(text.value) });
      if (view === shown) leave(query.key);
    } catch (error) {
      show(message, problem(`${refusal(error)} Your text is still here.`));
    }
  };
  const buttons = element("div", { className: "buttons" }, element("button", {}, "Save"), button("Cancel", () => leave(shown.key)));
  const title = element("h2", {}, shown.key ? name(shown.key) : "New key");
  show(byId("value"), element("form", { onsubmit }, title, message, !shown.key && key, text, buttons));
  (shown.key ? text : key).focus();
}

byId("new").addEventListener("click", () => {
  choose(undefined);
  if (!view.isEditing) edit();
});
