// A worker process of BullMQ or graphile-worker, with their default settings: `node worker.js URL QUEUE`.
// `src/rows/queue/worker.rs` describes its commands.
import { randomUUID } from "node:crypto";
import process from "node:process";
import { createInterface } from "node:readline";

const JOB_BYTES = 200;
const MOST_WAITS = 1000;
const BULK = 1000;

const [url, name] = process.argv.slice(2);
const microseconds = () => Number(process.hrtime.bigint() / 1000n);
const newJob = () => ({ at: String(microseconds()).padStart(JOB_BYTES - '{"at":""}'.length, "0") });

/**
 * Returns a job's key and priority, if this queue's jobs have them.
 * @param {string} keyOption
 * @param {number} number
 */
const jobOptions = (keyOption, number) => (name.startsWith("options") ? { [keyOption]: randomUUID(), priority: 1 + (number % 3) } : {});

let since = microseconds();
let jobs = 0;
let waits = [];

/** @param {{ at: string }} job */
async function work(job) {
  jobs += 1;
  if (waits.length < MOST_WAITS) {
    waits.push(microseconds() - Number(job.at));
  }
}

async function bullmq() {
  const { Queue, Worker } = await import("bullmq");
  const { hostname, port } = new URL(url);
  const connection = { host: hostname, port: Number(port) };
  let queue;
  return {
    async add(values) {
      queue ??= new Queue(name, { connection });
      await queue.addBulk(values.map((data, number) => ({ name, data, opts: jobOptions("jobId", number) })));
    },
    async addOne(data) {
      queue ??= new Queue(name, { connection });
      await queue.add(name, data);
    },
    async start(concurrency) {
      const worker = new Worker(name, (job) => work(job.data), { connection, concurrency });
      await worker.waitUntilReady();
      return () => worker.close();
    },
  };
}

async function graphileWorker() {
  const { Logger, makeWorkerUtils, run } = await import("graphile-worker");
  const options = { connectionString: url, logger: new Logger(() => () => {}), schema: name };
  let utils;
  return {
    async add(values) {
      utils ??= await makeWorkerUtils(options);
      await utils.addJobs(values.map((payload, number) => ({ identifier: "work", payload, ...jobOptions("jobKey", number) })));
    },
    async addOne(payload) {
      utils ??= await makeWorkerUtils(options);
      await utils.addJob("work", payload);
    },
    async start(concurrency) {
      const runner = await run({ ...options, concurrency, noHandleSignals: true, taskList: { work } });
      return () => runner.stop();
    },
  };
}

const peer = await (url.startsWith("redis:") ? bullmq() : graphileWorker());
let stop;
for await (const line of createInterface({ input: process.stdin })) {
  const [command, argument] = line.split(" ");
  const number = Number(argument);
  if (command === "add") {
    for (let left = number; left > 0; left -= BULK) {
      await peer.add(Array(Math.min(left, BULK)).fill(newJob()));
    }
  } else if (command === "add-each") {
    for (let left = number; left > 0; left -= 1) {
      await peer.addOne(newJob());
    }
  } else if (command === "start") {
    stop = await peer.start(number);
  } else if (command === "stop") {
    await stop();
  }
  const { user, system } = process.cpuUsage();
  const now = microseconds();
  process.stdout.write(`${JSON.stringify({ jobs, waits, elapsed: now - since, cpu: user + system })}\n`);
  since = now;
  jobs = 0;
  waits = [];
}
process.exit();
