// What all views use: requests, and elements that have only text.

/** @param {string} id */
export const byId = (id) => document.getElementById(id);

/** Characters that are invisible or change the direction of text. White space and the color selector of an emoji are harmless. */
const INVISIBLE = /(?![\t\n\r]|(?<=\p{Extended_Pictographic})\ufe0f)[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]/gu;

const encoder = new TextEncoder();

/**
 * Writes each byte of an invisible character as `\xNN`, which the command reads in a key.
 * @param {string} text
 */
export const visible = (text) =>
  text.replace(INVISIBLE, (found) => Array.from(encoder.encode(found), (byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join(""));

/**
 * Makes an element. A child that is a string becomes visible text, never markup.
 * @param {string} tag
 * @param {Record<string, unknown>} properties
 * @param {...(Node | string | false | null | undefined)} children
 * @returns {HTMLElement}
 */
export function element(tag, properties, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children.filter(Boolean).map((child) => (typeof child === "string" ? visible(child) : child)));
  return made;
}

/** @param {...(Node | string)} text */
export const dim = (...text) => element("p", { className: "dim" }, ...text);

/** @param {string} text */
export const name = (text) => element("code", { className: "name" }, text);

/** @param {string} text */
export const problem = (text) => element("p", { className: "problem", role: "alert" }, text);

/**
 * @param {string} label
 * @param {() => void} onclick
 * @param {Record<string, unknown>} [more]
 */
export const button = (label, onclick, more) => element("button", { id: `button:${label}`, type: "button", onclick, ...more }, label);

/**
 * Replaces the content of an element. The focus moves to the new element with the same id.
 * @param {HTMLElement} parent
 * @param {...(Node | false | null | undefined)} children
 */
export function show(parent, ...children) {
  const focused = parent.contains(document.activeElement) && document.activeElement.id;
  parent.replaceChildren(...children.filter(Boolean));
  if (focused) byId(focused)?.focus({ preventScroll: true });
}

/** The properties of elements that are not attributes. */
const PROPERTIES = ["onclick", "since", "at"];

/** @param {Node} node */
const identity = (node) => `${node.nodeName} ${node.id || node.key || ""}`;

/**
 * Like `show`, but keeps the nodes that remain, so that a selection or a click survives. Nodes match by their tag and
 * their `id` or `key`, and then by their order.
 * @param {Element} parent
 * @param {...Node} children
 */
export function patch(parent, ...children) {
  const unused = [...parent.childNodes];
  const kept = children.map((child) => {
    const at = unused.findIndex((old) => identity(old) === identity(child));
    return at < 0 ? child : adopt(unused.splice(at, 1)[0], child);
  });
  // Moving a node ends its selection. Once the others are removed, it moves only if the order has changed.
  unused.forEach((old) => old.remove());
  kept.forEach((node, at) => {
    if (parent.childNodes[at] !== node) parent.insertBefore(node, parent.childNodes[at] ?? null);
  });
}

/**
 * Makes a node equal to another one, and returns it.
 * @param {Node} old
 * @param {Node} wanted
 */
function adopt(old, wanted) {
  if (old.nodeType === old.TEXT_NODE) {
    if (old.data !== wanted.data) old.data = wanted.data;
    return old;
  }
  for (const attribute of old.getAttributeNames()) {
    if (!wanted.hasAttribute(attribute)) old.removeAttribute(attribute);
  }
  for (const { name: attribute, value } of wanted.attributes) {
    if (old.getAttribute(attribute) !== value) old.setAttribute(attribute, value);
  }
  for (const property of PROPERTIES) old[property] = wanted[property];
  patch(old, ...wanted.childNodes);
  return old;
}

/**
 * Calls the server. An error has the `status` of the response, if there was one.
 * @param {string} path
 * @param {Record<string, unknown>} [query]
 * @param {RequestInit} [options]
 */
export async function call(path, query = {}, options = {}) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined);
  const response = await fetch(`api/${path}?${new URLSearchParams(given)}`, options);
  if (!response.ok) throw Object.assign(new Error(await response.text()), { status: response.status });
  return response.json();
}

/**
 * Returns a function that runs `work`, never twice at once. Calls during a run or its pause cause one more run.
 * @param {() => Promise<void>} work
 * @param {number} pause Milliseconds.
 */
export function oneAtATime(work, pause) {
  let [isRunning, isWanted] = [false, false];
  return async () => {
    isWanted = true;
    if (isRunning) return;
    isRunning = true;
    try {
      while (isWanted) {
        isWanted = false;
        await work();
        await sleep(pause);
      }
    } finally {
      isRunning = false;
    }
  };
}

/** @param {number} milliseconds */
export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

/** @param {number} milliseconds */
export function duration(milliseconds) {
  const seconds = Math.max(0, milliseconds / 1000);
  const [unit, length] = [["d", 86400], ["h", 3600], ["min", 60]].find(([, length]) => seconds >= 2 * length) ?? ["s", 1];
  return `${Math.floor(seconds / length)} ${unit}`;
}
