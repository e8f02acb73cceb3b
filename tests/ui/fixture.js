// Stores, commands and browser tabs for the tests and the benchmark of the page.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { chromium } from "playwright-core";

const { KVDB_COMMAND, KVDB_ETCD, KVDB_CHROMIUM } = process.env;

export const launch = () => chromium.launch({ executablePath: KVDB_CHROMIUM });

async function freePorts(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const ports = servers.map((server) => server.address().port);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return ports;
}

async function kill(child) {
  if (child.exitCode !== null || child.signalCode !== null) return;
  child.kill("SIGKILL");
  await once(child, "exit");
}

/** A store in a new directory: a file, or an etcd after `startEtcd`. */
export class Store {
  directory = mkdtempSync(join(tmpdir(), "kvdb-ui-"));
  uri = "redb:app.redb";
  children = [];
  contexts = [];

  get options() {
    return { cwd: this.directory, env: { PATH: process.env.PATH, KVDB_URL: this.uri } };
  }

  run(words, input) {
    return execFileSync(KVDB_COMMAND, words, { ...this.options, input, encoding: "utf8", stdio: "pipe" });
  }

  /** Starts a command that runs until the store is closed. */
  start(words) {
    const child = spawn(KVDB_COMMAND, words, { ...this.options, stdio: ["ignore", "pipe", "ignore"] });
    this.children.push(child);
    return child;
  }

  async startEtcd() {
    this.ports ??= await freePorts(2);
    const [client, peer] = this.ports.map((port) => `http://127.0.0.1:${port}`);
    const urls = [`--listen-client-urls=${client}`, `--advertise-client-urls=${client}`, `--listen-peer-urls=${peer}`];
    const cluster = ["--name=one", `--initial-advertise-peer-urls=${peer}`, `--initial-cluster=one=${peer}`];
    this.etcd = spawn(KVDB_ETCD, [...urls, ...cluster], { ...this.options, stdio: "ignore" });
    this.children.push(this.etcd);
    this.uri = `etcd://127.0.0.1:${this.ports[0]}/shop`;
    this.run(["--timeout", "60s", "ls", "none"]);
  }

  /** Starts a cluster of three, and returns its members. A member that you `stop` and `start` keeps its data. */
  async startEtcdCluster() {
    const addresses = (await freePorts(6)).map((port) => `127.0.0.1:${port}`);
    const clients = addresses.slice(0, 3);
    const peers = addresses.slice(3);
    const cluster = `--initial-cluster=${peers.map((peer, at) => `m${at}=http://${peer}`)}`;
    const members = clients.map((client, at) => {
      const urls = [`--listen-client-urls=http://${client}`, `--advertise-client-urls=http://${client}`, `--listen-peer-urls=http://${peers[at]}`];
      // A slow disk must not cause an election. A restarted process keeps its unsynced writes.
      const words = [...urls, `--name=m${at}`, `--initial-advertise-peer-urls=http://${peers[at]}`, cluster, "--unsafe-no-fsync"];
      let child;
      const start = () => {
        child = spawn(KVDB_ETCD, words, { ...this.options, stdio: "ignore" });
        this.children.push(child);
      };
      start();
      return { start, stop: () => kill(child) };
    });
    this.uri = `etcd://${clients}/shop`;
    this.run(["--timeout", "60s", "ls", "none"]);
    return members;
  }

  /** Takes the locks `job-00000` and so on as `etcdctl lock` does, without a process for each. */
  async holdEtcdLocks(count) {
    const post = async (path, body) => (await fetch(`http://127.0.0.1:${this.ports[0]}/v3/${path}`, { method: "POST", body: JSON.stringify(body) })).json();
    await post("lease/grant", { ID: 255, TTL: 600 });
    const puts = Array.from({ length: count }, (_, n) => ({ requestPut: { key: btoa(`shop/job-${String(n).padStart(5, "0")}/ff`), lease: 255 } }));
    while (puts.length > 0) await post("kv/txn", { success: puts.splice(0, 100) });
    this.uri += "?lock_layout=etcd";
  }

  /** Writes the keys of locks that `Shards` holds. Each seat has a `lock`, an `id` and the fields of its value. */
  async holdShards(seats) {
    const encode = (text) => Buffer.from(text).toString("base64");
    const puts = seats.map(({ lock, id, ...value }, at) => {
      const mode = lock.endsWith("/members") ? "shared" : "exclusive";
      const record = { id, since: Date.now(), mode, purpose: "shard", value: encode(JSON.stringify(value)) };
      return { requestPut: { key: encode(`shop/_kvdb/lock/${lock}/_kvdb/${at}`), value: encode(JSON.stringify(record)) } };
    });
    const url = `http://127.0.0.1:${this.ports[0]}/v3/kv/txn`;
    while (puts.length > 0) await fetch(url, { method: "POST", body: JSON.stringify({ success: puts.splice(0, 100) }) });
  }

  stopEtcd() {
    return kill(this.etcd);
  }

  /** Starts `kvdb ui` and returns its address. */
  async serve(...words) {
    for await (const line of createInterface(this.start(["ui", ...words]).stdout)) return line;
    throw new Error("kvdb ui has ended");
  }

  /** Opens a tab. Errors of its scripts and of the content security policy go to `errors`. */
  async open(browser, url, options = {}) {
    const context = await browser.newContext({ viewport: { width: 1100, height: 560 }, ...options });
    this.contexts.push(context);
    const page = Object.assign(await context.newPage(), { errors: [] });
    page.setDefaultTimeout(60_000);
    page.on("pageerror", (error) => page.errors.push(error.message));
    page.on("console", (message) => /Content Security|Trusted/.test(message.text()) && page.errors.push(message.text()));
    await page.goto(url);
    return page;
  }

  async close() {
    await Promise.all(this.contexts.map((context) => context.close()));
    await Promise.all(this.children.map(kill));
    rmSync(this.directory, { recursive: true });
  }
}
