// The view of queues and their jobs.

import { bringIntoView, button, byId, call, dim, element, escaped, keyName, name, problem } from "./common.js";
import { action, badge, missingActions, moment, table, view } from "./tables.js";

/** The names of the queues. Finding them reads all names, so changes keep them up to date. */
let queueNames;
/**
 * A list of jobs. `values` has the opened values by job id, or an error's text in their place.
 * @typedef {{ key: string, state: string, values: Map<string, { text?: string, error?: string }>, isDrawn?: boolean }} JobList
 */

/** @type {JobList | undefined} The jobs that are shown. */
let opened;
/** The request for those jobs. It is repeated only after they may have changed. */
let openJobs;
/** Reads the queues again when the next job becomes due, which no watch reports. */
let dueTimer;

/** The states of a job that has left only its record. */
const RECORD_STATES = ["finished", "cancelled"];

/** A longer id, which has a key's hash or a group, would leave the other columns no room. */
const LONGEST_UNBROKEN_ID = 40;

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
  const retry = (question, path) => action("Retry", { id: `retry:${id}` }, { question, write: write(path, "POST"), refresh: showView });
  const question = () => `Cancel the job ${id} of the queue ${key}? It is deleted, and no worker will run it.`;
  const cancel = action("Cancel", { id: `cancel:${id}`, className: "danger" }, { question, write: write("jobs", "DELETE"), refresh: showView });
  if (state === "dead") return [retry(() => `Put the dead job ${id} back into the queue ${key}? A worker will run it again.`, "dead")];
  if (state === "running") {
    const question = () => `Cancel the running job ${id} of the queue ${key}? Its worker stops it, and it is not retried.`;
    return [action("Cancel", { id: `cancel:${id}`, className: "danger" }, { question, write: write("job", "DELETE"), refresh: showView })];
  }
  if (RECORD_STATES.includes(state)) return [];
  if (state === "waiting" || state === "blocked") return [cancel];
  return [retry(() => `Run the job ${id} of the queue ${key} now, before its time?`, "jobs"), cancel];
}

/**
 * Returns a job's value, with a button that opens it if the list has only its beginning.
 * @param {JobList} list
 * @param {{ id: string, value: string, cut: boolean, binary: boolean }} job
 */
function jobValue({ key, values }, { id, value, cut: isCut, binary: isBinary }) {
  const shown = (text) => (isBinary ? escaped(text) : text);
  if (!isCut) return name(shown(value));
  const { text, error } = values.get(id) ?? {};
  const toggle = async () => {
    if (text) values.delete(id);
    else values.set(id, await call("job", { key, id }).catch(({ message }) => ({ error: message })));
    queues();
  };
  const opener = button(text ? "Show less" : "Show all", toggle, { id: `value:${id}` });
  return element("div", {}, text ? element("pre", {}, shown(text)) : name(shown(value), "… "), opener, error && problem(error));
}

/** @param {JobList} list */
async function jobTable(list) {
  const { key, state } = list;
  const { jobs, more } = await (openJobs ??= call("jobs", { key, state }));
  const isRecord = RECORD_STATES.includes(state);
  const canHaveFailed = !isRecord && state !== "running";
  const optional = (text) => (text ? name(text) : "–");
  const columns = [
    { title: "Job", cell: ({ id }) => element("span", { className: id.length > LONGEST_UNBROKEN_ID ? "holder job long" : "holder job" }, keyName(id), ...jobActions(key, state, id)) },
    jobs.some((job) => job.key) && { title: "Key", cell: (job) => optional(job.key) },
    jobs.some((job) => job.group) && { title: "Group", cell: (job) => optional(job.group) },
    state === "running" && { title: "Worker", cell: (job) => optional(job.worker) },
    isRecord && { title: "Ended", cell: (job) => moment(job.ended_at) },
    !isRecord && state !== "dead" && { title: "Due", cell: (job) => moment(job.due) },
    { title: "Attempts", cell: (job) => String(job.attempts ?? "–") },
    state !== "cancelled" && { title: isRecord ? "Result" : "Value", cell: (job) => jobValue(list, job) },
    canHaveFailed && { title: "Failed", cell: (job) => moment(job.failed_at) },
    canHaveFailed && { title: "Reason", cell: (job) => optional(job.reason) },
  ].filter(Boolean);
  const head = columns.map(({ title }) => title);
  const row = (job) => columns.map(({ cell }) => cell(job));
  const title = element("h2", {}, `${state[0].toUpperCase()}${state.slice(1)} jobs of `, keyName(key));
  const rest = more && dim(`These are the first ${jobs.length}. `, name("kvdb queue ls"), " prints more.");
  const missing = !isRecord && missingActions("retry or cancel jobs");
  return element("div", {}, title, missing, table(head, jobs.map(row)), rest);
}

/**
 * Returns whether a queue is paused, with the button that changes it.
 * @param {string} key
 * @param {boolean} isPaused
 */
function pauseCell(key, isPaused) {
  const question = () => (isPaused ? `Resume the queue ${key}?` : `Pause the queue ${key}? Running jobs finish, and no worker starts another one.`);
  const write = () => call("pause", { key }, { method: isPaused ? "DELETE" : "POST" });
  const toggle = action(isPaused ? "Resume" : "Pause", { id: `pause:${key}` }, { question, write, refresh: showView });
  return element("span", { className: "holder" }, isPaused ? badge("paused", "bad") : "active", toggle);
}

/** The list that `queueTable` has last returned. A click during a read changes `opened` before the list is drawn. */
let listed;

async function queueTable() {
  const names = (queueNames ??= new Set(await call("queues")));
  let details;
  listed = undefined;
  let nextDueIn = LONGEST_WAIT_MS;
  const row = async (key) => {
    const { waiting, blocked, in_inbox: inInbox, rejected, claimed, retrying, scheduled, dead, paused, next_due_in_ms: dueIn, ...records } = await call("queue", { key });
    // Counting the records would read all their names, so these only say whether there are any.
    const finished = Number(records.has_finished);
    const cancelled = Number(records.has_cancelled);
    const counts = { waiting: waiting - blocked - inInbox, blocked, running: claimed - retrying, retrying, scheduled, dead, finished, cancelled };
    nextDueIn = Math.min(nextDueIn, dueIn ?? LONGEST_WAIT_MS);
    if (opened?.key === key && counts[opened.state] > 0) {
      listed = opened;
      details = await jobTable(opened).catch((error) => {
        openJobs = undefined;
        return problem(error.message);
      });
    }
    const isOpen = (state) => opened?.key === key && opened.state === state;
    const opener = (state, label, className = "") => {
      const toggle = () => {
        opened = isOpen(state) ? undefined : { key, state, values: new Map() };
        openJobs = undefined;
        queues();
      };
      return counts[state] > 0 && button(label, toggle, { id: `${state}:${key}`, className, title: `The ${state} jobs`, ariaExpanded: isOpen(state) });
    };
    const cell = (count, ...content) => (count > 0 ? element("span", { className: "holder" }, ...content) : "0");
    return [
      keyName(key),
      cell(
        waiting + rejected,
        opener("waiting", String(counts.waiting)),
        opener("blocked", `${blocked} blocked`),
        inInbox > 0 && `${inInbox} in the SQL inbox`,
        rejected > 0 && badge(`${rejected} rejected by the SQL inbox`, "bad"),
      ),
      cell(claimed, opener("running", `${counts.running} running`), opener("retrying", `${retrying} retrying`, "bad")),
      cell(scheduled, opener("scheduled", String(scheduled))),
      cell(dead, opener("dead", String(dead), "bad")),
      finished + cancelled > 0 ? cell(1, opener("finished", "finished"), opener("cancelled", "cancelled")) : "–",
      pauseCell(key, paused),
    ];
  };
  const rows = await Promise.all([...names].sort().map(row));
  clearTimeout(dueTimer);
  dueTimer = setTimeout(showView, nextDueIn);
  if (rows.length === 0) return dim("No queue has jobs. ", name("kvdb queue put NAME VALUE"), " adds one.");
  const legend = dim("Click a count to list its jobs. A blocked job waits for its turn in its group. A retrying job waits for its next attempt after a failure. A scheduled job is not due yet.");
  const head = ["Name", "Waiting", "Started", "Scheduled", "Dead", "Records", "State"];
  return element("div", {}, table(head, rows), legend, details && element("div", { id: "jobs" }, details));
}

const queues = view("queues", queueTable, () => {
  if (!listed || listed.isDrawn || !byId("jobs")) return;
  listed.isDrawn = true;
  bringIntoView(byId("jobs"));
});

/** A key that decides about the state of a job. The name of a parked job has its due time and its pause before the id. */
const JOB_KEY =
  /^(?<queue>.*)\/(?:jobs-paused|(?<directory>jobs|job-groups\/[^/]+|jobs-failed|jobs_scheduled|claims|dead|finished|cancelled)\/(?:(?:high-|low-)?[0-9a-f]{16}\.[0-9a-f]+\.)?(?:high-|low-)?[0-9a-f]{16}-[0-9a-f]{8}(?:-t[1-9][0-9]*)?(?:-k[0-9a-f]{24})?(?:-g[\w.%~-]*)?)$/;

/** These states have directories of their own. */
const ENDINGS = ["dead", ...RECORD_STATES];

/** @param {{ event: string, key?: string }[]} changes */
export function update(changes) {
  const reloads = changes.some(({ event }) => event === "reload");
  const ofJobs = changes.flatMap(({ key }) => key?.match(JOB_KEY)?.groups ?? []);
  const changesOpenJobs = ({ queue, directory }) => queue === opened?.key && ENDINGS.indexOf(directory) === ENDINGS.indexOf(opened.state);
  if (reloads) queueNames = undefined;
  if (reloads || ofJobs.some(changesOpenJobs)) openJobs = undefined;
  ofJobs.forEach(({ queue }) => queueNames?.add(queue));
  if (reloads || ofJobs.length > 0) queues();
}

export function showView() {
  openJobs = undefined;
  queues();
}
