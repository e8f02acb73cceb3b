// The view of locks, elections, semaphores and shards.

import { bringIntoView, button, byId, call, dim, element, escaped, keyName, name, oneAtATime, patch, visible } from "./common.js";
import { action, age, badge, clock, grouped, lines, missingActions, table, view } from "./tables.js";

/** The locks of a page. */
const PAGE = 50;

/** The last list of locks with its scope. */
let listed;
/** The first row of the page of each table: by the name of an open set of shards, and by `null` for the other locks. */
const firstRows = new Map();
/** The names of the sets whose shards are shown. */
const openSets = new Set();

function lockRow({ name: lock, kind, holders, waiters, delayed }) {
  const who = ({ id, value, address = value }) => name(escaped(id), address && ` (${address})`);
  const waiter = (one) => element("span", {}, who(one), " for ", clock(one.since));
  const holder = (one) => {
    const { id, token, since } = one;
    const question = () => `Take the lock ${lock} from ${id} (token ${token}, age ${age(since)})?\n\n` +
      "The next waiter gets it immediately. If kvdb runs a command for the holder, the command is killed. Other work of the holder can go on.";
    const write = () => call("locks", { key: lock, token }, { method: "DELETE" });
    const properties = { id: `break:${lock}:${token}`, className: "danger" };
    const last = kind === "worker" ? badge("idle") : action("Break", properties, { question, write, refresh: locks });
    return element("span", { className: "holder" }, who(one), last);
  };
  const former = (one) => element("span", { className: "holder" }, who(one), badge("lock delay", "bad"));
  const owners = [...holders, ...delayed];
  return [
    keyName(lock),
    badge(kind),
    owners.length ? lines([...holders.map(holder), ...delayed.map(former)]) : "nobody",
    lines(owners.map(({ since }) => clock(since))),
    lines(owners.map(({ token }) => token)),
    waiters.length ? lines(waiters.map(waiter)) : "–",
  ];
}

/** Returns the fields in the value of a shard's holder, or none if it has taken the lock without the recipe. */
function record(value) {
  try {
    const { of, member, address = "" } = JSON.parse(value);
    return Number.isInteger(of) && typeof member === "string" && typeof address === "string" ? { of, member, address } : {};
  } catch {
    return {};
  }
}

/** Returns the locks of each set of shards, with `members` first and the rest by number, and all other locks. */
function split(all) {
  const sets = new Map();
  const others = [];
  for (const lock of all) {
    const [, set, seat] = (lock.kind === "shard" && lock.name.match(/^(.*)\/(\d+|members)$/s)) || [];
    if (set === undefined) {
      others.push(lock);
      continue;
    }
    if (!sets.has(set)) sets.set(set, []);
    const read = (one) => ({ ...one, ...record(one.value) });
    const number = seat === "members" ? null : Number(seat);
    sets.get(set).push({ ...lock, number, holders: lock.holders.map(read), waiters: lock.waiters.map(read) });
  }
  sets.forEach((locks) => locks.sort((a, b) => (a.number ?? -1) - (b.number ?? -1)));
  return { sets, others };
}

/** Returns the members of a set with their shards, and the counts of all, of owned and of delayed shards. */
function summary(all) {
  const members = new Map();
  for (const { number, holders } of all) {
    // A holder with an empty member only tests the shard.
    for (const holder of holders.filter(({ member }) => member)) {
      if (!members.has(holder.member)) members.set(holder.member, { ...holder, isRegistered: number === null, shards: [] });
      if (number !== null) members.get(holder.member).shards.push(number);
    }
  }
  const oldestFirst = [...members.values()].sort((a, b) => Number(BigInt(a.token) - BigInt(b.token)));
  return {
    of: oldestFirst[0]?.of,
    owned: oldestFirst.reduce((sum, { shards }) => sum + shards.length, 0),
    delayed: all.filter(({ number, delayed }) => number !== null && delayed.length > 0).length,
    members: oldestFirst.sort((a, b) => a.id.localeCompare(b.id, "en", { numeric: true })),
  };
}

/** Returns the count of sorted numbers, and their ranges if there are at most four: `5 (0-3, 9)`. */
function ranges(numbers) {
  const firsts = numbers.filter((number, at) => numbers[at - 1] !== number - 1);
  const lasts = numbers.filter((number, at) => numbers[at + 1] !== number + 1);
  const named = firsts.map((first, at) => (first === lasts[at] ? first : `${first}-${lasts[at]}`));
  return `${grouped(numbers.length)} (${named.length > 4 ? `in ${grouped(named.length)} ranges` : named.join(", ")})`;
}

/**
 * Returns one page of locks.
 * @param {object[]} all
 * @param {string | null} set
 */
function lockTable(all, set) {
  const first = Math.min(firstRows.get(set) ?? 0, Math.floor((all.length - 1) / PAGE) * PAGE);
  const rows = all.slice(first, first + PAGE).map(lockRow);
  const turn = (label, to) => {
    const onclick = () => {
      firstRows.set(set, to);
      showLocks();
    };
    return button(label, onclick, { id: `${label}:${JSON.stringify(set)}`, disabled: to < 0 || to >= all.length });
  };
  const range = dim(`${grouped(first + 1)} to ${grouped(first + rows.length)} of ${grouped(all.length)}`);
  const pages = element("div", { className: "buttons" }, turn("Previous", first - PAGE), turn("Next", first + PAGE), range);
  const head = ["Name", "Kind", "Holder", "Age", "Token", "Waiters, the next first"];
  return element("div", { id: `locks:${JSON.stringify(set)}` }, all.length > PAGE && pages, table(head, rows));
}

/**
 * Returns the card of a set of shards.
 * @param {string} set
 * @param {object[]} all Its locks.
 * @param {object[]} found Those that match the filter.
 */
function setCard(set, all, found) {
  const { of, owned, delayed, members } = summary(all);
  const row = ({ id, address, since, isRegistered, shards }) => [
    keyName(id),
    address ? name(address) : "–",
    shards.length === 0 ? badge("standby") : isRegistered ? badge("holds", "good") : badge("drains"),
    shards.length === 0 ? "–" : ranges(shards),
    clock(since),
  ];
  const isOpen = openSets.has(set);
  const toggle = () => {
    if (!openSets.delete(set)) openSets.add(set);
    showLocks();
    if (openSets.has(set)) bringIntoView(byId(`locks:${JSON.stringify(set)}`));
  };
  const head = element(
    "div",
    { className: "buttons" },
    element("h2", {}, keyName(set)),
    badge(of === undefined ? "no owner" : `${grouped(owned)} of ${grouped(of)} shards owned`, owned === of ? "good" : "bad"),
    delayed > 0 && badge(`${grouped(delayed)} in lock delay`, "bad"),
    button(isOpen ? "Hide shards" : "Show shards", toggle, { id: `shards:${set}`, ariaExpanded: isOpen }),
  );
  const roster = members.length > 0 && table(["Member", "Address", "State", "Shards", "Age"], members.map(row));
  return element("section", { key: set, className: "card set" }, head, roster, isOpen && lockTable(found, set));
}

function lockPage() {
  if (listed.locks.length === 0) return dim(`No lock found: ${listed.scope}.`);
  const wanted = byId("filter").value.toLowerCase();
  const texts = (lock) => [lock.name, ...[...lock.holders, ...lock.delayed, ...lock.waiters].flatMap(({ id, value }) => [id, value])];
  const matches = (lock) => !wanted || texts(lock).some((text) => visible(text).toLowerCase().includes(wanted));
  const { sets, others } = split(listed.locks);
  const cards = [...sets].filter(([, all]) => all.some(matches)).map(([set, all]) => setCard(set, all, all.filter(matches)));
  const found = others.filter(matches);
  if (found.length + cards.length === 0) return dim("No lock matches the filter.");
  return element("div", {}, missingActions("break locks"), found.length > 0 && lockTable(found, null), ...cards);
}

function showLocks() {
  if (listed) patch(byId("locks"), lockPage());
}

byId("filter").addEventListener("input", () => {
  firstRows.clear();
  showLocks();
});

const locks = view("locks", async () => {
  listed = await call("locks").catch((error) => {
    listed = undefined;
    throw error;
  });
  return lockPage;
});

// No watch reports the end of a lock delay.
setInterval(() => !document.hidden && listed?.locks.some(({ delayed }) => delayed.length > 0) && locks(), 1000);

/** Names the domains inside of this one that have locks. That reads all names, so it runs only when the view is opened. */
const domains = oneAtATime(async () => {
  if (byId("view-locks").hidden) return;
  const named = (all) => all.slice(0, 10).join(", ") + (all.length > 10 ? ` and ${all.length - 10} more` : "");
  const found = await call("domains").then(
    (all) => all.length > 0 && element("p", {}, "Other domains have locks: ", keyName(named(all)), ". ", name("kvdb --domain NAME ui"), " shows them."),
    (error) => dim(`The search for locks in other domains failed: ${error.message}`),
  );
  patch(byId("domains"), found);
}, 500);

/** @param {{ event: string }[]} changes */
export function update(changes) {
  if (changes.some(({ event }) => event === "reload" || event === "locks")) locks();
}

export function showView() {
  locks();
  domains();
}
