// The views of locks, queues and members.

import { byId, call, dim, element, name, oneAtATime, problem, show } from "./common.js";

/**
 * @param {string[]} head
 * @param {(Node | string)[][]} rows
 */
function table(head, rows) {
  const row = (tag) => (cells) => element("tr", {}, ...cells.map((cell) => element(tag, {}, cell)));
  return element("table", {}, element("thead", {}, row("th")(head)), element("tbody", {}, ...rows.map(row("td"))));
}

/**
 * @param {string} text
 * @param {string} [color]
 */
const badge = (text, color = "") => element("span", { className: `badge ${color}` }, text);

/** @param {(Node | string)[]} items */
const lines = (items) => element("ol", {}, ...items.map((item) => element("li", {}, item)));

/** @param {number | null} since */
function age(since) {
  if (since === null) return "–";
  const seconds = Math.max(0, (Date.now() - since) / 1000);
  const [unit, length] = [["d", 86400], ["h", 3600], ["min", 60]].find(([, length]) => seconds >= 2 * length) ?? ["s", 1];
  return `${Math.floor(seconds / length)} ${unit}`;
}

/** @param {number | null} since */
const clock = (since) => element("time", { since }, age(since));

setInterval(() => document.querySelectorAll("time").forEach((time) => (time.textContent = age(time.since))), 1000);

/**
 * Returns the function that reads a view again, if it is visible.
 * @param {string} id
 * @param {() => Promise<Node>} content
 */
const view = (id, content) =>
  oneAtATime(async () => {
    if (byId(id).hidden) return;
    if (!byId(id).firstChild) show(byId(id), dim("Loading…"));
    show(byId(id), await content().catch((error) => problem(error.message)));
  }, 500);

const locks = view("view-locks", async () => {
  const all = await call("locks");
  if (all.length === 0) return dim("No lock is held. ", name("kvdb lock NAME -- COMMAND"), " takes one.");
  const who = ({ id, value }) => name(value ? `${id} (${value})` : id);
  const waiter = (one) => element("span", {}, who(one), " for ", clock(one.since));
  const row = ({ name: lock, kind, holders, waiters }) => [
    name(lock),
    badge(kind),
    holders.length ? lines(holders.map(who)) : "nobody, until a lock delay ends",
    lines(holders.map(({ since }) => clock(since))),
    lines(holders.map(({ token }) => token)),
    waiters.length ? lines(waiters.map(waiter)) : "–",
  ];
  return table(["Name", "Kind", "Holder", "Age", "Token", "Waiters, the next first"], all.map(row));
});

/** The names of the queues. Finding them reads all names, so changes keep them up to date. */
let queueNames;

const queues = view("view-queues", async () => {
  const names = (queueNames ??= new Set(await call("queues")));
  const row = async (key) => {
    const { waiting, claimed, dead } = await call("queue", { key });
    return [name(key), String(waiting), String(claimed), dead ? badge(String(dead), "bad") : "0"];
  };
  const rows = await Promise.all([...names].sort().map(row));
  if (rows.length === 0) return dim("No queue has jobs. ", name("kvdb queue put NAME VALUE"), " adds one.");
  return table(["Name", "Waiting", "Claimed", "Dead"], rows);
});

const members = view("view-members", async () => {
  const all = await call("members");
  if (!all) return dim("This store has no members to show. The state at the top tells whether it replies.");
  const row = ({ name: member, role, healthy, alarms, version, latency_ms: latency }) => [
    name(member),
    role,
    healthy ? badge("healthy", "good") : badge(alarms.join(", ") || "down", "bad"),
    version || "–",
    latency === null ? "–" : `${latency.toFixed(1)} ms`,
  ];
  return table(["Name", "Role", "Health", "Version", "Reply time"], all.map(row));
});

// No watch reports the health of members.
setInterval(() => document.hidden || members(), 5000);

/** @param {{ event: string, key?: string }[]} changes */
export function update(changes) {
  const reloads = changes.some(({ event }) => event === "reload");
  const ofQueues = changes.flatMap(({ key }) => key?.match(/^(.*)\/(?:jobs|claims|dead)\/[0-9a-f]{16}-[0-9a-f]{8}$/)?.[1] ?? []);
  if (reloads) queueNames = undefined;
  ofQueues.forEach((queue) => queueNames?.add(queue));
  if (reloads || changes.some(({ event }) => event === "locks")) locks();
  if (reloads || ofQueues.length > 0) queues();
  if (reloads) members();
}

export function showView() {
  [locks, queues, members].forEach((refresh) => refresh());
}
