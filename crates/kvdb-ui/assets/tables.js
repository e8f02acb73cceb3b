// What the views of locks, queues and members share: tables, times, and buttons that write.

import { alertFailure, button, byId, dim, duration, element, endOfClick, oneAtATime, patch, problem, readOnly, visible } from "./common.js";

let isWritable;
/** Views wait for the server's description, or the next update would add buttons and notes, and move the rest. */
const described = Promise.withResolvers();

/** @param {{ writable: boolean }} store */
export function start(store) {
  isWritable = store.writable;
  described.resolve();
}

/**
 * @param {string[]} head
 * @param {(Node | string)[][]} rows
 */
export function table(head, rows) {
  // A narrow window shows each cell on its own line, after its title.
  const titled = (title, content) => {
    const cell = element("td", {}, element("div", {}, content));
    cell.dataset.title = title;
    return cell;
  };
  const row = (cells) => element("tr", { key: cells[0].textContent }, ...cells.map((cell, at) => titled(head[at], cell)));
  const titles = element("tr", {}, ...head.map((title) => element("th", {}, title)));
  return element("table", {}, element("thead", {}, titles), element("tbody", {}, ...rows.map(row)));
}

/**
 * @param {string} text
 * @param {string} [color]
 */
export const badge = (text, color = "") => element("span", { className: `badge ${color}` }, text);

/** @param {(Node | string)[]} items */
export const lines = (items) => element("ol", {}, ...items.map((item) => element("li", {}, item)));

/** @param {number} number */
export const grouped = (number) => number.toLocaleString("en");

/** @param {number | null} since */
export const age = (since) => (since === null ? "–" : duration(Date.now() - since));

/** @param {number | null} since */
export const clock = (since) => element("time", { since }, age(since));

/** @param {number} time */
const relative = (time) => (time > Date.now() ? `in ${age(2 * Date.now() - time)}` : `${age(time)} ago`);

/** @param {number | null} at */
export const moment = (at) => (at === null ? "–" : element("time", { at, title: new Date(at).toJSON() }, relative(at)));

setInterval(() => {
  for (const time of document.querySelectorAll("time")) {
    patch(time, document.createTextNode(time.at === undefined ? age(time.since) : relative(time.at)));
  }
}, 1000);

/**
 * Returns the function that reads a view again, if it is visible.
 * @param {string} id
 * @param {() => Promise<Node | (() => Node)>} content Resolves to a function if a click can change what is drawn.
 * @param {() => void} [onDrawn]
 */
export const view = (id, content, onDrawn) =>
  oneAtATime(async () => {
    if (byId(`view-${id}`).hidden) return;
    if (!byId(id).firstChild) patch(byId(id), dim("Loading…"));
    const fresh = await described.promise.then(content).catch((error) => problem(error.message));
    await endOfClick(byId(id));
    try {
      patch(byId(id), typeof fresh === "function" ? fresh() : fresh);
      onDrawn?.();
    } catch (error) {
      patch(byId(id), problem(error.message));
    }
  }, 500);

/**
 * Returns a button that asks, and then writes. A page that only reads has none.
 * @param {string} label
 * @param {Record<string, unknown>} properties
 * @param {{ question: () => string, write: () => Promise<void>, refresh: () => void }} steps They run after the click.
 */
export function action(label, properties, { question, write, refresh }) {
  const onclick = async () => {
    if (!confirm(visible(question()))) return;
    await write().catch(alertFailure);
    refresh();
  };
  return isWritable && button(label, onclick, properties);
}

/**
 * Explains why a page that only reads has no buttons for a task.
 * @param {string} task
 */
export const missingActions = (task) => !isWritable && readOnly(task);
