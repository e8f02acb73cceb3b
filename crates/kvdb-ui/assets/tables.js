// The views of locks, queues and members.

import { button, byId, call, dim, duration, element, name, oneAtATime, patch, problem, show, sleep, visible } from "./common.js";

/** The locks of a page. */
const PAGE = 50;

/** How long a slow click takes. */
const CLICK_MS = 700;

let isWritable = false;

/** @param {{ writable: boolean }} store */
export function start(store) {
  isWritable = store.writable;
}

/**
 * @param {string[]} head
 * @param {(Node | string)[][]} rows
 */
function table(head, rows) {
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
const badge = (text, color = "") => element("span", { className: `badge ${color}` }, text);

/** @param {(Node | string)[]} items */
const lines = (items) => element("ol", {}, ...items.map((item) => element("li", {}, item)));

/** @param {number} number */
const grouped = (number) => number.toLocaleString("en");

/** @param {number | null} since */
const age = (since) => (since === null ? "–" : duration(Date.now() - since));

/** @param {number | null} since */
const clock = (since) => element("time", { since }, age(since));

/** @param {number} time */
const relative = (time) => (time > Date.now() ? `in ${age(2 * Date.now() - time)}` : `${age(time)} ago`);

/** @param {number | null} at */
const moment = (at) => (at === null ? "–" : element("time", { at, title: new Date(at).toJSON() }, relative(at)));

setInterval(() => {
  for (const time of document.querySelectorAll("time")) {
    patch(time, document.createTextNode(time.at === undefined ? age(time.since) : relative(time.at)));
  }
}, 1000);

/**
 * Returns the function that reads a view again, if it is visible.
 * @param {string} id
 * @param {() => Promise<Node | (() => Node)>} content Resolves to a function if a click can change what is drawn.
 */
const view = (id, content) =>
  oneAtATime(async () => {
    if (byId(`view-${id}`).hidden) return;
    if (!byId(id).firstChild) show(byId(id), dim("Loading…"));
    const fresh = await content().catch((error) => problem(error.message));
    // An update can move a button away from the pointer, so it waits a moment for a click to end.
    if (byId(id).querySelector("button:active")) await sleep(CLICK_MS);
    try {
      patch(byId(id), typeof fresh === "function" ? fresh() : fresh);
    } catch (error) {
      patch(byId(id), problem(error.message));
    }
  }, 500);

/**
 * Returns a button that asks, and then writes. A page that only reads has none.
 * @param {string} label
 * @param {Record<string, unknown>} properties
 * @param {string} question
 * @param {() => Promise<void>} write
 */
function action(label, properties, question, write) {
  const onclick = async () => {
    if (!confirm(visible(question))) return;
    await write().catch((error) => alert(visible(error.message)));
    openJobs = undefined;
    [locks, queues].forEach((refresh) => refresh());
  };
  return isWritable && button(label, onclick, properties);
}

/** The last list of locks with its scope. */
let listed;
/** The first row of the page of each table: by the name of an open set of shards, and by `null` for the other locks. */
const firstRows = new Map();
/** The names of the sets whose shards are shown. */
const openSets = new Set();

function lockRow({ name: lock, kind, holders, waiters, delayed }) {
  const who = ({ id, value, address = value }) => name(address ? `${id} (${address})` : id);
  const waiter = (one) => element("span", {}, who(one), " for ", clock(one.since));
  const holder = (one) => {
    const { id, token, since } = one;
    const question = `Take the lock ${lock} from ${id} (token ${token}, age ${age(since)})?\n\n` +
      "The next waiter gets it immediately. If kvdb runs a command for the holder, the command is killed. Other work of the holder can go on.";
    const write = () => call("locks", { key: lock, token }, { method: "DELETE" });
    const last = kind === "worker" ? badge("idle") : action("Break", { id: `break:${lock}:${token}`, className: "danger" }, question, write);
    return element("span", { className: "holder" }, who(one), last);
  };
  const former = (one) => element("span", { className: "holder" }, who(one), badge("lock delay", "bad"));
  const owners = [...holders, ...delayed];
  return [
    name(lock),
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
    // An empty member is a probe, which owns nothing.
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
  return element("div", {}, all.length > PAGE && pages, table(["Name", "Kind", "Holder", "Age", "Token", "Waiters, the next first"], rows));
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
    name(id),
    address ? name(address) : "–",
    shards.length === 0 ? badge("standby") : isRegistered ? badge("holds", "good") : badge("drains"),
    shards.length === 0 ? "–" : ranges(shards),
    clock(since),
  ];
  const isOpen = openSets.has(set);
  const toggle = () => {
    if (!openSets.delete(set)) openSets.add(set);
    showLocks();
  };
  const head = element(
    "div",
    { className: "buttons" },
    element("h2", {}, name(set)),
    badge(of === undefined ? "no owner" : `${grouped(owned)} of ${grouped(of)} shards owned`, owned === of ? "good" : "bad"),
    delayed > 0 && badge(`${grouped(delayed)} in lock delay`, "bad"),
    button(isOpen ? "Hide shards" : "Show shards", toggle, { id: `shards:${set}`, ariaExpanded: isOpen }),
  );
  const roster = members.length > 0 && table(["Member", "Address", "State", "Shards", "Age"], members.map(row));
  return element("section", { className: "card set" }, head, roster, isOpen && lockTable(found, set));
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
  return element("div", {}, found.length > 0 && lockTable(found, null), ...cards);
}

function showLocks() {
  if (listed) show(byId("locks"), lockPage());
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
    (all) => all.length > 0 && element("p", {}, "Other domains have locks: ", name(named(all)), ". ", name("kvdb --domain NAME ui"), " shows them."),
    (error) => dim(`The search for locks in other domains failed: ${error.message}`),
  );
  show(byId("domains"), found);
}, 500);

/** The names of the queues. Finding them reads all names, so changes keep them up to date. */
let queueNames;
/**
 * The jobs that are shown.
 * @type {{ key: string, state: string } | undefined}
 */
let opened;
/** The request for those jobs. It is repeated only after they may have changed. */
let openJobs;
/** Reads the queues again when the next job becomes due, which no watch reports. */
let dueTimer;

/** A timer cannot wait much longer than 24 days. */
const LONGEST_WAIT_MS = 3_600_000;

/**
 * Returns the buttons that apply to a job in this state.
 * @param {string} key
 * @param {string} state
 * @param {string} id
 */
function jobActions(key, state, id) {
  const write = (path, method) => () => call(path, { key, id }, { method });
  const retry = (question, path) => action("Retry", { id: `retry:${id}` }, question, write(path, "POST"));
  const question = `Cancel the job ${id} of the queue ${key}? It is deleted, and no worker will run it.`;
  const cancel = action("Cancel", { id: `cancel:${id}`, className: "danger" }, question, write("jobs", "DELETE"));
  if (state === "dead") return [retry(`Put the dead job ${id} back into the queue ${key}? A worker will run it again.`, "dead")];
  if (state === "running") return [];
  if (state === "waiting") return [cancel];
  return [retry(`Run the job ${id} of the queue ${key} now, before its time?`, "jobs"), cancel];
}

/** @param {{ key: string, state: string }} list */
async function jobTable({ key, state }) {
  const { jobs, more } = await (openJobs ??= call("jobs", { key, state }));
  const row = ({ id, value, due, attempts, failed_at: failedAt, reason }) => [
    element("span", { className: "holder job" }, name(id), ...jobActions(key, state, id)),
    ...(state === "dead" ? [] : [moment(due)]),
    String(attempts ?? "–"),
    name(value),
    moment(failedAt),
    reason ? name(reason) : "–",
  ];
  const head = ["Job", ...(state === "dead" ? [] : ["Due"]), "Attempts", "Value", "Failed", "Reason"];
  const title = element("h2", {}, `${state[0].toUpperCase()}${state.slice(1)} jobs of `, name(key));
  const rest = more && dim(`These are the first ${jobs.length}. `, name("kvdb queue ls"), " prints more.");
  return element("div", { id: "jobs" }, title, table(head, jobs.map(row)), rest);
}

const queues = view("queues", async () => {
  const names = (queueNames ??= new Set(await call("queues")));
  let details;
  let nextDueIn = LONGEST_WAIT_MS;
  const row = async (key) => {
    const { waiting, claimed, retrying, scheduled, dead, next_due_in_ms: dueIn } = await call("queue", { key });
    const counts = { waiting, running: claimed - retrying, retrying, scheduled, dead };
    nextDueIn = Math.min(nextDueIn, dueIn ?? LONGEST_WAIT_MS);
    if (opened?.key === key && counts[opened.state] > 0) {
      details = await jobTable(opened).catch((error) => {
        openJobs = undefined;
        return problem(error.message);
      });
    }
    const isOpen = (state) => opened?.key === key && opened.state === state;
    const opener = (state, label, className = "") => {
      const toggle = () => {
        opened = isOpen(state) ? undefined : { key, state };
        openJobs = undefined;
        queues();
      };
      return counts[state] > 0 && button(label, toggle, { id: `${state}:${key}`, className, title: `The ${state} jobs`, ariaExpanded: isOpen(state) });
    };
    const cell = (count, ...content) => (count > 0 ? element("span", { className: "holder" }, ...content) : "0");
    return [
      name(key),
      cell(waiting, opener("waiting", String(waiting))),
      cell(claimed, opener("running", `${counts.running} running`), opener("retrying", `${retrying} retrying`, "bad")),
      cell(scheduled, opener("scheduled", String(scheduled))),
      cell(dead, opener("dead", String(dead), "bad")),
    ];
  };
  const rows = await Promise.all([...names].sort().map(row));
  clearTimeout(dueTimer);
  dueTimer = setTimeout(() => {
    openJobs = undefined;
    queues();
  }, nextDueIn);
  if (rows.length === 0) return dim("No queue has jobs. ", name("kvdb queue put NAME VALUE"), " adds one.");
  const legend = dim("Click a count to list its jobs. A retrying job waits for its next attempt after a failure. A scheduled job is not due yet.");
  return element("div", {}, table(["Name", "Waiting", "Claimed", "Scheduled", "Dead"], rows), legend, details);
});

const members = view("members", async () => {
  const cluster = await call("members");
  if (!cluster) return dim("This store has no members to show. The state at the top tells whether it replies.");
  const row = ({ name: member, role, healthy, alarms, version, latency_ms: latency, addresses }) => [
    name(member),
    role,
    healthy ? badge("healthy", "good") : badge(alarms.join(", ") || (latency === null ? "no reply" : "up, but has no leader"), "bad"),
    version || "–",
    latency === null ? "–" : `${latency.toFixed(1)} ms`,
    name(addresses.join(", ") || "–"),
  ];
  const warning = !cluster.quorum && problem("There is no quorum. More than half of the voters must run and reach each other.");
  return element("div", {}, warning, table(["Name", "Role", "Health", "Version", "Reply time", "Address"], cluster.members.map(row)));
});

// No watch reports the health of members.
setInterval(() => document.hidden || members(), 5000);

/** A key that decides about the state of a job. The name of a parked job has its due time and its pause before the id. */
const JOB_KEY = /^(?<queue>.*)\/(?<directory>jobs|jobs-failed|jobs_scheduled|claims|dead)\/(?:[0-9a-f]{16}\.[0-9a-f]+\.)?[0-9a-f]{16}-[0-9a-f]{8}$/;

/** @param {{ event: string, key?: string }[]} changes */
export function update(changes) {
  const reloads = changes.some(({ event }) => event === "reload");
  const ofJobs = changes.flatMap(({ key }) => key?.match(JOB_KEY)?.groups ?? []);
  const changesOpenJobs = ({ queue, directory }) => queue === opened?.key && (directory === "dead") === (opened.state === "dead");
  if (reloads) queueNames = undefined;
  if (reloads || ofJobs.some(changesOpenJobs)) openJobs = undefined;
  ofJobs.forEach(({ queue }) => queueNames?.add(queue));
  if (reloads || changes.some(({ event }) => event === "locks")) locks();
  if (reloads || ofJobs.length > 0) queues();
  if (reloads) members();
}

export function showView() {
  openJobs = undefined;
  [locks, domains, queues, members].forEach((refresh) => refresh());
}
