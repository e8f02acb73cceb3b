// The web UI on an etcd cluster of three members.

import assert from "node:assert/strict";
import { once } from "node:events";
import { answer, browser, button, editing, go, hold, screenshot, sees, submit, withStore } from "./steps.js";

const state = (page, text) => page.getByRole("status").getByText(text, { exact: true }).waitFor();

async function allAreHealthy(page) {
  await page.getByRole("row", { name: "leader healthy" }).waitFor();
  await page.getByRole("row", { name: "follower healthy" }).nth(1).waitFor();
}

withStore("the members and the banner show that the quorum is lost, and that it is back", async (store) => {
  const members = await store.startEtcdCluster();
  const page = await store.open(browser, `${await store.serve()}#members`);
  await allAreHealthy(page);
  assert.deepEqual((await page.locator("#members td:first-child").allTextContents()).sort(), ["m0", "m1", "m2"]);

  await Promise.all(members.slice(1).map((member) => member.stop()));
  await page.getByRole("row", { name: "m0 follower up, but has no leader" }).waitFor();
  await sees(page, "There is no quorum");
  await page.getByRole("row", { name: /voter no reply.* http:\/\/127\.0\.0\.1:\d+/ }).nth(1).waitFor();
  await state(page, "no quorum");
  await sees(page, "The cluster has no quorum");
  await screenshot(page, "no-quorum");
  assert.throws(() => store.run(["status"]), ({ stdout }) => /m0 .*up, but has no leader/.test(stdout) && /no quorum/.test(stdout));

  members.slice(1).forEach((member) => member.start());
  await allAreHealthy(page);
  await state(page, "live");
  await page.locator("#problem").waitFor({ state: "hidden" });
  await go(page, "Keys");
  store.run(["--timeout", "60s", "put", "recovered", "1"]);
  await button(page, "recovered").waitFor();
  assert.deepEqual(page.errors, []);
});

withStore("an edit on a cluster keeps the key's TTL", async (store) => {
  await store.startEtcdCluster();
  const page = await editing(store, "first", "--ttl", "1h");
  const stored = () => JSON.parse(store.run(["get", "app", "--json"]));
  const { lease } = stored();
  assert.ok(lease);
  await submit(page, "second");
  await sees(page, `6 bytes · lease ${lease}`);
  assert.deepEqual([stored().value, stored().lease, page.errors], ["second", lease, []]);
});

withStore("a lock that is broken on a cluster passes to its waiter", async (store) => {
  await store.startEtcdCluster();
  const page = await store.open(browser, `${await store.serve("--write")}#locks`);
  const first = hold(store, "lock", "nightly", "--id", "alice", "--ttl", "10m");
  await sees(page, "alice");
  hold(store, "lock", "nightly", "--id", "bob", "--ttl", "10m");
  await sees(page, "bob");
  const exited = once(first, "exit", { signal: AbortSignal.timeout(60_000) });
  assert.match(await answer(page, button(page, "Break"), true), /^Take the lock nightly from alice/);
  await page.getByRole("row", { name: "nightly lock bob" }).waitFor();
  await exited;
  assert.deepEqual([JSON.parse(store.run(["locks", "--json"])).holders[0].id, page.errors], ["bob", []]);
});
