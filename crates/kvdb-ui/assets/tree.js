// The key tree and the search.

import { byId, call, dim, element, name, oneAtATime, problem, show } from "./common.js";
import { choose, chosen } from "./value.js";

/** @typedef {{ pages: number, isStale: boolean, keys?: string[], next?: string, error?: string }} Listing */

/** @returns {Listing} */
const unread = () => ({ pages: 1, isStale: true });

/** The open directories by name. A search replaces the whole domain, which is "". */
let open = new Map([["", unread()]]);
let search;

/**
 * Reads the pages of a listing that the user has asked for.
 * @param {string} directory
 * @param {Listing} listing
 */
async function read(directory, listing) {
  listing.isStale = false;
  try {
    const keys = [];
    let from;
    for (let page = 0; page < listing.pages && from !== null; page++) {
      const reply = await call("keys", { directory, from, search });
      keys.push(...reply.keys);
      from = reply.next;
    }
    Object.assign(listing, { keys, next: from, error: undefined });
  } catch (error) {
    listing.error = error.message;
  }
}

const refresh = oneAtATime(async () => {
  await Promise.all([...open].filter(([, listing]) => listing.isStale).map(([directory, listing]) => read(directory, listing)));
  draw();
}, 100);

/** @param {string} directory */
function toggle(directory) {
  if (open.has(directory)) open = new Map([...open].filter(([other]) => !other.startsWith(directory)));
  else open.set(directory, unread());
  draw();
  refresh();
}

/**
 * Opens the directories above a key.
 * @param {string} key
 */
export function reveal(key) {
  const above = search ? [] : [...key.matchAll(/\//g)].map(({ index }) => key.slice(0, index + 1));
  above.filter((directory) => !open.has(directory)).forEach((directory) => open.set(directory, unread()));
  draw();
  refresh();
}

/**
 * @param {string} directory
 * @param {string} key
 */
function entry(directory, key) {
  const isDirectory = !search && key !== directory && key.endsWith("/");
  const properties = isDirectory
    ? { id: `directory:${key}`, ariaExpanded: open.has(key), onclick: () => toggle(key) }
    : { id: `key:${key}`, ariaCurrent: key === chosen(), onclick: () => { choose(key); draw(); } };
  const button = element("button", { className: "name", ...properties }, key.slice(directory.length) || "(this key)");
  return element("li", {}, button, isDirectory && open.has(key) && list(key));
}

/** @param {string} directory */
function list(directory) {
  const listing = open.get(directory);
  if (!listing.keys) return listing.error ? problem(listing.error) : dim("Loading…");
  if (listing.keys.length === 0) {
    if (search || directory) return dim(search ? "No key contains this text." : "No keys.");
    return dim("The store is empty. ", name("kvdb put KEY VALUE"), " adds a key.");
  }
  const onclick = () => {
    Object.assign(listing, { pages: listing.pages + 1, isStale: true });
    refresh();
  };
  const more = listing.next && element("li", {}, element("button", { id: `more:${directory}`, className: "more", onclick }, "Show more"));
  const failed = listing.error && element("li", {}, problem(listing.error));
  return element("ul", {}, failed, ...listing.keys.map((key) => entry(directory, key)), more);
}

function draw() {
  show(byId("tree"), list(""));
}

/**
 * Reads the listings again in which a change adds or removes an entry.
 * @param {{ event: string, key?: string }[]} changes
 */
export function update(changes) {
  for (const [directory, listing] of open) {
    const matters = ({ event, key }) => {
      if (!key) return event === "reload";
      if (search ? !key.toLowerCase().includes(search.toLowerCase()) : !key.startsWith(directory)) return false;
      const slash = search ? -1 : key.indexOf("/", directory.length);
      return event !== "put" || !listing.keys?.includes(slash < 0 ? key : key.slice(0, slash + 1));
    };
    listing.isStale ||= changes.some(matters);
  }
  if ([...open.values()].some((listing) => listing.isStale)) refresh();
}

function find() {
  byId("search-hint").hidden = true;
  search = byId("search").value || undefined;
  open = new Map([["", unread()]]);
  draw();
  refresh();
}

// A search reads all names, so it waits for Enter.
byId("find").addEventListener("submit", (event) => {
  event.preventDefault();
  find();
});
byId("search").addEventListener("input", () => {
  const typed = byId("search").value || undefined;
  if (search && !typed) find();
  byId("search-hint").hidden = typed === search;
});

byId("tree").addEventListener("keydown", (event) => {
  const buttons = [...byId("tree").querySelectorAll("button")];
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (step) buttons[buttons.indexOf(event.target) + step]?.focus();
  else if (event.target.ariaExpanded === { ArrowRight: "false", ArrowLeft: "true" }[event.key]) event.target.click();
  else return;
  event.preventDefault();
});

draw();
