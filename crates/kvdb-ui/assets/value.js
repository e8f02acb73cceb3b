// The chosen key: its value, its history, and the editor.

import { button, byId, call, dim, duration, element, name, oneAtATime, problem, show, visible } from "./common.js";
import { compare, isObjectOrArray, syntaxError } from "./json.js";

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

/**
 * Shows a key, unless the user keeps an edit. The address then names the key that is shown.
 * @param {string | undefined} key
 * @param {"pushState" | "replaceState"} [step] How the history of the browser changes.
 */
export function choose(key, step = "pushState") {
  if (!view.isEditing || byId("text").value === (view.pair?.text ?? "") || confirm("Discard your edit?")) {
    view = { key };
    draw();
    refresh();
  }
  const link = byId("to-keys");
  link.href = view.key ? `#keys?key=${encodeURIComponent(view.key).replaceAll("%2F", "/")}` : "#keys";
  if (!byId("view-keys").hidden && link.hash !== location.hash) window.history[step](null, "", link.hash);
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
    if (read.pair) read.pair.readAt = new Date();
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
  if (!isObjectOrArray(text)) return undefined;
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

/**
 * Draws a line diff. If one line of JSON replaces another, only the changed fields are marked.
 * @param {[string, string][]} lines The sign and the text of each line, including its line break.
 */
function difference(lines) {
  const signs = lines.map(([sign]) => sign).join("");
  const texts = lines.map(([, text]) => text);
  if (signs !== "-+" || !texts.every(isObjectOrArray)) {
    const colors = { "+": "good", "-": "bad" };
    return lines.map(([sign, text]) => element("span", { className: colors[sign] ?? "" }, `${sign} ${text.replace(/\n$/, "")}`));
  }
  // A line break has no width, so its mark would be invisible.
  const escaped = (text) => text.replace("\r", "\\x0d").replace("\n", "\\x0a");
  const marked = (runs, tag, className) => runs.map(({ text, isChanged }) => (isChanged ? element(tag, { className }, escaped(text)) : text));
  const { before, after } = compare(texts[0], texts[1]);
  return [element("span", {}, "- ", ...marked(before, "del", "bad")), element("span", {}, "+ ", ...marked(after, "ins", "good"))];
}

function history() {
  if (!view.history) return [dim("Loading…")];
  if (view.history.length === 0) return [dim("The store has no past changes of this key.")];
  return view.history.flatMap(({ event, revision, lines }) => [
    dim(`${event} at revision ${revision}`),
    element("pre", {}, ...(lines?.length ? difference(lines) : [lines ? "(the same value)" : "(not shown as text)"])),
  ]);
}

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
  const switches = offered.map((other) => button(other, switchTo(other), { ariaPressed: other === tab }));
  const buttons = [element("div", { className: "tabs" }, ...switches)];
  if (store.writable && pair) {
    // A text field would change every carriage return.
    if (pair.text !== null && !pair.text.includes("\r")) buttons.push(button("Edit", edit));
    buttons.push(button("Delete", remove, { className: "danger" }));
  }
  const facts = pair && `revision ${pair.revision} · created at ${pair.created} · ${pair.size.toLocaleString("en")} ${pair.size === 1 ? "byte" : "bytes"}`;
  const about = dim(pair ? facts + leaseFacts(pair) : "This key does not exist.");
  const body = tab === "History" ? history() : [pair && element("pre", {}, forms[tab] || "(empty)")];
  show(byId("value"), ...head, about, element("div", { className: "buttons" }, ...buttons), ...body);
}

/**
 * A renewal changes no key, so the page can't follow it. It names the time of its reading instead of counting down.
 * @param {{ lease: string | null, remaining_ms: number | null, readAt: Date }} pair
 */
function leaseFacts({ lease, remaining_ms: remaining, readAt }) {
  if (!lease) return "";
  return ` · lease ${lease}${remaining === null ? "" : ` · ${duration(remaining)} left as of ${readAt.toLocaleTimeString("en-GB")}`}`;
}

/**
 * @param {Error & { status?: number }} error
 * @param {string} [revision] The condition of the write; none for a new key.
 */
function refusal(error, revision) {
  if (error.status !== 409) return error.message;
  return revision ? `Nothing was written: somebody else changed this key after revision ${revision}.` : "Nothing was written: this key exists.";
}

/** @param {{ text: string | null, revision: string, size: number } | null} pair What somebody else wrote. */
function otherValue(pair) {
  if (!pair) return [dim("The key is deleted now. Save anyway creates it again.")];
  const text = pair.text ?? `(${pair.size} bytes that are not shown as text)`;
  return [dim(`This is the value now, at revision ${pair.revision}. Save anyway replaces it, and Cancel keeps it.`), element("pre", {}, text || "(empty)")];
}

async function remove() {
  const shown = view;
  const { revision } = shown.pair;
  if (!confirm(visible(`Delete ${shown.key}?`))) return;
  try {
    await call("value", { key: shown.key, revision }, { method: "DELETE" });
  } catch (error) {
    alert(visible(refusal(error, revision)));
  }
  refresh();
}

function edit() {
  const shown = Object.assign(view, { isEditing: true });
  const key = element("input", { ariaLabel: "Key", placeholder: "config/name", required: true });
  const text = element("textarea", { id: "text", ariaLabel: "Value", rows: 12, spellcheck: false, value: shown.pair?.text ?? "" });
  const hasInvisible = visible(text.value) !== text.value;
  const message = element("div", {}, hasInvisible && dim("This value has invisible characters. The editor keeps them, and does not show them."));
  const save = element("button", { className: "primary" }, "Save");
  // The next save replaces only the revision that the user has seen.
  let revision = shown.pair?.revision;
  let expectsJson = isObjectOrArray(shown.pair?.text);
  // The invalid JSON that the user has chosen to save. After a conflict, the editor does not ask about it again.
  let accepted;
  const warning = element("div", { id: "warning" });
  const saveInvalid = () => {
    accepted = text.value;
    save.click();
  };
  const warn = ({ offset, line, column }) => {
    const notice = problem(`Nothing was written: invalid JSON at line ${line}, column ${column}. Correct the text, or save it as it is.`);
    show(warning, notice, button("Save invalid JSON", saveInvalid, { className: "danger" }));
    text.setSelectionRange(offset, offset);
    text.focus();
    warning.scrollIntoView({ block: "nearest" });
  };
  text.oninput = () => show(warning);
  key.oninput = () => {
    revision = undefined;
    expectsJson = false;
    save.textContent = "Save";
    show(message);
    show(warning);
  };
  const leave = (next) => {
    shown.isEditing = false;
    choose(next, "replaceState");
  };
  const onsubmit = async (event) => {
    event.preventDefault();
    const position = expectsJson && text.value !== accepted && syntaxError(text.value);
    if (position) return warn(position);
    show(warning);
    const query = { key: shown.key ?? key.value, revision };
    save.disabled = key.disabled = true;
    try {
      await call("value", query, { method: "PUT", headers: { "Content-Type": "application/json" }, body: JSON.stringify(text.value) });
      if (view === shown) leave(query.key);
    } catch (error) {
      const other = error.status === 409 ? await call("value", { key: query.key }).catch(() => undefined) : undefined;
      show(message, problem(`${refusal(error, revision)} Your text is still here.`), ...(other === undefined ? [] : otherValue(other)));
      if (other !== undefined) [revision, save.textContent] = [other?.revision, "Save anyway"];
      expectsJson ||= isObjectOrArray(other?.text);
      text.focus();
    }
    save.disabled = key.disabled = false;
  };
  const buttons = element("div", { className: "buttons" }, save, button("Cancel", () => leave(shown.key)));
  const title = element("h2", {}, shown.key ? name(shown.key) : "New key");
  show(byId("value"), element("form", { onsubmit }, title, message, !shown.key && key, text, buttons, warning));
  (shown.key ? text : key).focus();
}

byId("new").addEventListener("click", () => {
  choose(undefined);
  if (!view.isEditing) edit();
});
