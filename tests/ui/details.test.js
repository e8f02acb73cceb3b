// The page shows all of a value or a change, or says why it doesn't.

import assert from "node:assert/strict";
import { answer, PHONE, browser, button, go, hold, screenshot, sees, withStore } from "./steps.js";

withStore("a read-only page says how to get the buttons that write", async (store) => {
  store.run(["put", "app", "first"]);
  store.run(["queue", "put", "mail", "hello"]);
  hold(store, "lock", "nightly");
  const page = await store.open(browser, `${await store.serve()}#keys?key=app`);
  await sees(page, "To create, edit or delete keys, run kvdb ui --write");
  await screenshot(page, "read-only");
  await go(page, "Locks");
  await sees(page, "To break locks, run kvdb ui --write");
  await go(page, "Queues");
  await page.getByTitle("The waiting jobs").click();
  await sees(page, "To retry or cancel jobs, run kvdb ui --write");
});

withStore("a value that cannot be edited says why", async (store) => {
  store.uri += "?max_value_bytes=2000000";
  const page = await store.open(browser, await store.serve("--write"));
  for (const { key, value, reason } of [
    { key: "binary", value: Buffer.from([0xff]), reason: "is not UTF-8 text" },
    { key: "crlf", value: "a\r\nb", reason: "has carriage returns" },
    { key: "large", value: "a".repeat(2 ** 20 + 1), reason: "is larger than 1 MiB" },
  ]) {
    store.run(["put", key, "-"], value);
    await button(page, key).click();
    await sees(page, reason);
    await screenshot(page, `no-edit-${key}`);
    assert.equal(await button(page, "Edit").count(), 0);
  }
});

// The stores without history are servers that these tests don't start, so the reply is a mock.
withStore("a store without history says so", async (store) => {
  store.run(["put", "app", "first"]);
  const page = await store.open(browser, "about:blank");
  await page.route(/api\/store/, (route) => route.fulfill({ json: { title: "mock", writable: false, history: false } }));
  await page.goto(`${await store.serve()}#keys?key=app`);
  await button(page, "History").click();
  await sees(page, "This store keeps no history");
});

async function historyOf(store, ...values) {
  for (const value of values) store.run(["put", "app", "-"], value);
  const page = await store.open(browser, `${await store.serve()}#keys?key=app`);
  await button(page, "History").click();
  await sees(page, "put at revision");
  return page;
}

withStore("a history that is cut or compacted says so", async (store) => {
  const page = await historyOf(store, ...Array.from({ length: 53 }, (_, n) => `v${n}`));
  await sees(page, "These are the last 50 of 53 changes");
  store.run(["compact", "52"]);
  store.run(["put", "app", "last"]);
  await sees(page, "The history before revision 52 has been compacted");
  await screenshot(page, "compacted");
  assert.equal(await page.getByText("These are the last").count(), 0);
});

withStore("the history shows changed line endings and trailing whitespace", async (store) => {
  const page = await historyOf(store, "a", "a\n", "a\r\n", "a  \n", "a  ");
  await sees(page, "The final newline was added");
  await sees(page, "The final newline was removed");
  await sees(page, String.raw`+ a\x0d`);
  assert.equal(await page.locator("#value ins").first().textContent(), "  ");
  await screenshot(page, "history-endings");
});

withStore("the history separates distant changes", async (store) => {
  const lines = Array.from({ length: 40 }, (_, n) => `row ${n + 1}\n`);
  const page = await historyOf(store, lines.join(""), lines.with(4, "five\n").with(29, "thirty\n").join(""));
  assert.match(await page.locator("#value pre").first().innerText(), /^⋯ line 3\n[^⋯]*\+ five[^⋯]*row 7\n⋯ line 28\n {2}row 28/);
  await screenshot(page, "history-distant");
});

withStore("the history does not mistake a binary or missing value for an empty one", async (store) => {
  const page = await historyOf(store, "", Buffer.from([0xff]), "text");
  await sees(page, "The previous value is binary or larger than 1 MiB");
  assert.equal(await page.locator("#value pre").last().textContent(), "(empty)");
});

withStore("the history of a value with 140,000 lines shows a small change, and cuts a large one", async (store) => {
  const lines = Array.from({ length: 140_000 }, (_, n) => `${n}\n`);
  const page = await historyOf(store, lines.join(""), lines.with(70_000, "changed\n").join(""));
  await sees(page, "+ changed");
  await sees(page, "It has 139,000 more lines");
  assert.deepEqual(page.errors, []);
});

withStore("the history leaves out the middle of a very long line", async (store) => {
  const page = await historyOf(store, "a".repeat(500_000), "b".repeat(500_000));
  assert.deepEqual(await page.locator("#value pre button").allTextContents(), Array(3).fill(" ⋯ 490,000 characters ⋯ "));
});

withStore("a click shows the omitted part of a line, and a later change does not hide it again", async (store) => {
  const before = Object.fromEntries(Array.from({ length: 1000 }, (_, n) => [`setting${n}`, "old"]));
  const after = { ...before, setting1: "first", setting500: "middle", setting998: "last" };
  const page = await historyOf(store, JSON.stringify(before), JSON.stringify(after));
  const added = page.locator("#value ins");
  assert.equal(await added.getByRole("button").count(), 1);
  await screenshot(page, "history-gap");
  await added.getByRole("button").click();
  assert.ok(JSON.stringify(after).includes(await added.textContent()));
  await sees(page, '"setting500":"middle"');
  store.run(["put", "app", "later"]);
  await sees(page, "+ later");
  assert.match(await added.textContent(), /"setting500":"middle"/);
  assert.deepEqual(page.errors, []);
});

withStore("the lines of a history share one limit on marks, and keep all their codes", async (store) => {
  const version = (letter) => Buffer.from(`${letter.repeat(50)}\n`.repeat(100), "utf16le");
  const page = await historyOf(store, version("a"), version("b"));
  const marks = await page.locator("#value mark").count();
  assert.ok(marks < 3000, `${marks} marks`);
  assert.equal((await page.locator("#value pre").last().textContent()).split(String.raw`a\x00`).length - 1, 5000);
  await button(page, "Text").click();
  assert.equal(await page.locator("#value mark").first().textContent(), String.raw`\x00`);
});

withStore("a history that cannot be read or drawn says so instead of loading", async (store) => {
  store.run(["put", "app", "first"]);
  const url = `${await store.serve()}#keys?key=app`;
  for (const reply of [{ status: 503, body: "the store is busy" }, { json: { changes: null } }]) {
    const page = await store.open(browser, url);
    await page.route(/api\/history/, (route) => route.fulfill(reply));
    await button(page, "History").click();
    await page.locator("#value").getByRole("alert").waitFor();
    assert.equal(await page.locator("#value").getByText("Loading…").count(), 0);
    await button(page, "Text").click();
    await sees(page, /^first$/);
  }
});

withStore("a due time is rounded, and has two units", async (store) => {
  for (const delay of ["72h", "60h"]) store.run(["queue", "put", "mail", delay, "--delay", delay]);
  const page = await store.open(browser, `${await store.serve()}#queues`);
  await page.getByTitle("The scheduled jobs").click();
  await sees(page, "72h");
  assert.deepEqual(await page.locator("#jobs time").allTextContents(), ["in 2 d 12 h", "in 3 d"]);
});

withStore("a job's value opens in full, and stays open during an update", async (store) => {
  const value = `<b>${"long ".repeat(100)}end`;
  store.run(["queue", "put", "mail", value]);
  const page = await store.open(browser, `${await store.serve()}#queues`, PHONE);
  await page.getByTitle("The waiting jobs").click();
  await button(page, "Show all").click();
  await sees(page, value);
  store.run(["queue", "put", "mail", "-"], Buffer.from([0x41, 0xff]));
  await sees(page, String.raw`A\xff`);
  await screenshot(page, "job-value");
  await button(page, "Show less").click();
  await page.getByText(value).waitFor({ state: "detached" });
  assert.deepEqual([await page.locator("#queues b").count(), page.errors], [0, []]);
});

withStore("a running job names its worker, and is cancelled after a question", async (store) => {
  store.run(["queue", "put", "mail", "hello", "--key", "<b>welcome/7", "--priority", "high", "--keep-finished", "1h"]);
  const page = await store.open(browser, `${await store.serve("--write")}#queues`);
  store.start(["queue", "work", "mail", "--", "sleep", "600"]);
  await button(page, "1 running").click();
  await page.getByRole("row", { name: /high-\S+ Cancel <b>welcome\/7 .* process \d+/ }).waitFor();
  await screenshot(page, "running");
  assert.match(await answer(page, button(page, "Cancel"), true), /^Cancel the running job high-/);
  await page.getByTitle("The cancelled jobs").click();
  await page.getByRole("row", { name: /<b>welcome\/7 .* ago 1/ }).waitFor();
  assert.deepEqual(page.errors, []);
});

withStore("the jobs that wait for their group are listed, and can be cancelled", async (store) => {
  const page = await store.open(browser, `${await store.serve("--write")}#queues`);
  ["first", "second"].forEach((value) => store.run(["queue", "put", "mail", value, "--group", "<b>acme/eu"]));
  store.start(["queue", "work", "mail", "--per-group", "1", "--", "sleep", "600"]);
  await button(page, "1 blocked").click();
  await page.getByRole("row", { name: /Cancel <b>acme\/eu .* second/ }).waitFor();
  await screenshot(page, "blocked");
  await answer(page, button(page, "Cancel"), true);
  await button(page, "1 blocked").waitFor({ state: "detached" });
  assert.deepEqual(page.errors, []);
});

withStore("a queue is paused and resumed, and its finished jobs are listed", async (store) => {
  const id = store.run(["queue", "put", "mail", "hello", "--keep-finished", "1h"]).trim();
  const page = await store.open(browser, `${await store.serve("--write")}#queues`);
  const reader = await store.open(browser, `${await store.serve()}#queues`);
  assert.match(await answer(page, button(page, "Pause"), true), /^Pause the queue mail\?/);
  await reader.getByRole("row", { name: "mail 1 0 0 0 – paused" }).waitFor();
  store.start(["queue", "work", "mail", "--", "true"]);
  await answer(page, button(page, "Resume"), true);
  await reader.getByTitle("The finished jobs").click();
  await sees(reader, id);
  await screenshot(reader, "finished");
  assert.deepEqual([await button(reader, "Pause").count(), page.errors, reader.errors], [0, [], []]);
});
