// The page of `kvdb ui` in a real browser.

import assert from "node:assert/strict";
import { once } from "node:events";
import { request } from "node:http";
import { setTimeout } from "node:timers/promises";
import { answer, browser, button, go, hold, screenshot, sees, withStore } from "./steps.js";

/** Returns the status of a request that no browser would send. */
const status = (url, options = {}) =>
  new Promise((resolve, reject) => request(url, options, (response) => resolve(response.resume().statusCode)).on("error", reject).end());

withStore("changes, locks and jobs of other processes appear without a reload", async (store) => {
  const page = await store.open(browser, await store.serve("--write"));
  await sees(page, "The store is empty");
  await screenshot(page, "empty");
  store.run(["put", "config/db", '{"host":"db1","id":12345678901234567890,"replicas":["db2","db3"]}']);
  store.run(["put", "config/color", "red"]);
  store.run(["put", "services/web/1", "10.0.0.7"]);
  await button(page, "config/").click();
  await button(page, "db").click();
  await sees(page, '"id": 12345678901234567890,');
  await screenshot(page, "keys");
  await button(page, "color").click();
  await sees(page, /^red$/);
  store.run(["put", "config/color", "blue"]);
  await sees(page, /^blue$/);
  await button(page, "History").click();
  await sees(page, "- red");
  await screenshot(page, "history");
  store.run(["del", "config/db"]);
  await button(page, "db").waitFor({ state: "detached" });

  await go(page, "Locks");
  await sees(page, "No lock found");
  for (const words of [
    ["lock", "nightly-backup", "--id", "alice@web1"],
    ["lock", "nightly-backup", "--id", "cron@web2"],
    ["elect", "scheduler", "--value", "10.0.0.7:80", "--id", "web1"],
    ["elect", "scheduler", "--value", "10.0.0.8:80", "--id", "web3"],
    ["lock", "builds", "--holders", "2", "--id", "runner-1"],
    ["lock", "builds", "--holders", "2", "--id", "runner-2"],
    ["lock", "builds", "--holders", "2", "--id", "runner-3"],
  ]) {
    hold(store, ...words);
    await sees(page, new RegExp(`^${words.at(-1)}`));
  }
  const cells = await page.getByRole("row", { name: "nightly-backup" }).getByRole("cell").allTextContents();
  assert.deepEqual([cells[1], cells[2].replace(/Break$/, ""), cells[5].split(" ")[0]], ["lock", "alice@web1", "cron@web2"]);
  await page.setViewportSize({ width: 1000, height: 340 });
  await screenshot(page, "locks");
  await page.emulateMedia({ colorScheme: "dark" });
  await screenshot(page, "locks-dark");

  await go(page, "Queues");
  await sees(page, "No queue has jobs");
  store.run(["queue", "put", "mail", "hello"]);
  await page.getByRole("row", { name: "mail 1 0 0" }).waitFor();
  assert.deepEqual(page.errors, []);
});

withStore("a stopped server shows as such, and the page recovers", async (store) => {
  await store.startEtcd();
  store.run(["put", "before", "1"]);
  const page = await store.open(browser, await store.serve());
  await button(page, "before").waitFor();
  await store.stopEtcd();
  await sees(page, "The store does not reply");
  await screenshot(page, "outage");
  await store.startEtcd();
  store.run(["put", "after", "2"]);
  await button(page, "after").waitFor();
  await page.getByRole("status").getByText("live", { exact: true }).waitFor();
  await go(page, "Members");
  await page.getByRole("row", { name: "one leader healthy" }).waitFor();
});

withStore("keys, values and holders stay text", async (store) => {
  const markup = "<img src=x onerror=alert(1)>";
  store.run(["put", markup, `<script>alert(2)</script>${markup}`]);
  store.run(["put", "raw\\xff", "-"], Buffer.from([0xff, 0x41]));
  hold(store, "elect", markup, "--id", markup, "--value", markup);
  const page = await store.open(browser, await store.serve());
  await page.getByRole("button", { name: "raw\\xff" }).click();
  await sees(page, "ff 41");
  await page.getByRole("button", { name: markup }).click();
  await sees(page, "<script>alert(2)</script>");
  await button(page, "History").click();
  await sees(page, "+ <script>");
  await go(page, "Locks");
  await sees(page, `${markup} (${markup})`);
  assert.deepEqual([await page.locator("img, main script").count(), page.errors], [0, []]);
});

withStore("the tree is paged and searched by keyboard", async (store) => {
  store.run(["txn"], Array.from({ length: 60 }, (_, n) => `\nput d/k${n + 10} ${n}`).join(""));
  const page = await store.open(browser, await store.serve());
  await button(page, "d/").focus();
  await page.keyboard.press("ArrowRight");
  await button(page, "k10").waitFor();
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  await sees(page, "1 byte");
  assert.deepEqual([await button(page, "k69").count(), await button(page, "Edit").count()], [0, 0]);
  await button(page, "Show more").press("Enter");
  await button(page, "k69").waitFor();
  await page.keyboard.press("/");
  await page.keyboard.type("K42\n");
  await button(page, "d/k42").waitFor();
  assert.equal(await page.locator("#tree button").count(), 1);
});

withStore("requests without the token, from another site, or that write are refused", async (store) => {
  store.uri += "?Password=canary";
  store.run(["put", "a", "1"]);
  const url = await store.serve();
  const [root, value] = [new URL("/", url), `${url}api/value?key=a&revision=2`];
  assert.equal(root.hostname, "127.0.0.1");
  assert.equal(await status(value), 200);
  for (const [address, options] of [
    [root],
    [`${root}api/value?key=a`],
    [`${root}${"0".repeat(32)}/api/value?key=a`],
    [value, { headers: { Host: "site.example" } }],
    [value, { headers: { Origin: "http://site.example" } }],
    [value, { headers: { Origin: "http://127.0.0.1:1" } }],
    [value, { method: "DELETE" }],
    [`${url}api/locks?key=a&token=2`, { method: "DELETE" }],
    [`${url}api/dead?key=a&id=1`, { method: "POST" }],
    [`${url}api/jobs?key=a&id=1`, { method: "POST" }],
    [`${url}api/jobs?key=a&id=1`, { method: "DELETE" }],
    [`${url}api/job?key=a&id=1`, { method: "DELETE" }],
    [`${url}api/pause?key=a`, { method: "POST" }],
    [`${url}api/pause?key=a`, { method: "DELETE" }],
  ]) {
    assert.equal(await status(address, options), 403, `${address} ${JSON.stringify(options)}`);
  }
  const described = await fetch(`${url}api/store`);
  assert.match(described.headers.get("content-security-policy"), /^default-src 'none'/);
  assert.doesNotMatch(await described.text(), /canary/);
  assert.equal(store.run(["get", "a"]), "1");
});

withStore("the address names the chosen key", async (store) => {
  const key = "a b/c?&#%+=é";
  store.run(["put", key, "odd"]);
  store.run(["put", "plain", "simple"]);
  const url = await store.serve("--write");
  const page = await store.open(browser, url);
  await button(page, "a b/").click();
  await page.getByRole("button", { name: "c?&#" }).click();
  await page.reload();
  await sees(page, /^odd$/);
  await page.locator("#tree [aria-current=true]").getByText("c?&#").waitFor();
  await button(page, "plain").click();
  assert.equal(page.url(), `${url}#keys?key=plain`);
  await go(page, "Locks");
  await go(page, "Keys");
  await sees(page, /^simple$/);
  for (let step = 0; step < 3; step++) await page.goBack();
  await sees(page, /^odd$/);

  const address = page.url();
  await button(page, "Edit").click();
  await page.getByLabel("Value").fill("mine");
  assert.equal(await answer(page, { click: () => page.goto(`${url}#keys?key=plain`) }, false), "Discard your edit?");
  await page.waitForFunction((kept) => globalThis.location.href === kept, address);
  assert.deepEqual([await page.getByLabel("Value").inputValue(), page.errors], ["mine", []]);
});

withStore("the history marks the changed fields of one-line JSON", async (store) => {
  const page = await store.open(browser, await store.serve("--write"));
  const many = Array.from({ length: 2000 }, (_, n) => n);
  const cases = [
    ['{"a":1,"b":2,"c":{"d":3}}', '{"a":4,"b":2,"c":{"d":5}}', ['"a":1', '"d":3'], ['"a":4', '"d":5']],
    ["[12345678901234567890,1.0]", "[12345678901234567891,1]", ["12345678901234567890", "1.0"], ["12345678901234567891", "1"]],
    ['["\\u0061,\\"<img>"]', '["a,\\"<img>"]', ['"\\u0061,\\"<img>"'], ['"a,\\"<img>"']],
    ['{"a":1}', '{"a":1,"a":1}', [], [',"a":1']],
    ['{"2":0,"1":0}', '{"1":0,"2":0}', ['"2":0,'], [',"2":0']],
    ["[1,2]", "[1, 2] ", [], [" ", " "]],
    [`[${many}]`, `[${many.with(900, -1)}]`, ["900"], ["-1"]],
    [`[${many}]`, `[${many.toReversed()}]`, [`${many}`], [`${many.toReversed()}`]],
    ["a,b", "a,c", [], []],
    ["[1]", "[2]\n", ["1"], ["2", "\\x0a"]],
  ];
  for (const [at, [before, after, removed, added]] of cases.entries()) {
    store.run(["put", `k${at}`, before]);
    store.run(["put", `k${at}`, after]);
    await button(page, `k${at}`).click();
    await button(page, "History").click();
    await sees(page, "put at revision");
    const texts = (tag) => page.locator("#value pre").first().locator(tag).allTextContents();
    assert.deepEqual([await texts("del"), await texts("ins")], [removed, added]);
    if (before.length < 200) assert.deepEqual(await texts("span"), [`- ${before}`, `+ ${after.replace("\n", "\\x0a")}`]);
    await screenshot(page, `history-json-${at}`);
  }
  assert.deepEqual(page.errors, []);
});

withStore("the address works without its last slash, and an unknown path is explained", async (store) => {
  store.run(["put", "app", "first"]);
  const url = await store.serve();
  const page = await store.open(browser, `${url.slice(0, -1)}#keys?key=app`);
  await sees(page, /^first$/);
  const unknown = await fetch(`${url}keys`);
  assert.equal(unknown.status, 404);
  assert.match(await unknown.text(), /open the address that `kvdb ui` has printed/);
});

withStore("the search asks for Enter until it has run", async (store) => {
  const page = await store.open(browser, await store.serve("--write"));
  const hint = page.getByText("Press Enter to search");
  await sees(page, "The store is empty");
  await page.getByLabel("Search keys").fill("app");
  await hint.waitFor();
  await screenshot(page, "search");
  await page.keyboard.press("Enter");
  await hint.waitFor({ state: "hidden" });
  await page.keyboard.type("s");
  await hint.waitFor();
  await page.getByLabel("Search keys").fill("");
  await hint.waitFor({ state: "hidden" });
});

withStore("the locks table fits the ids of Kubernetes pods", async (store) => {
  const page = await store.open(browser, `${await store.serve("--write")}#locks`);
  for (const pod of ["x2k4q", "m8n7p", "z5w6r"]) {
    hold(store, "lock", "nightly-backup", "--holders", "2", "--id", `checkout-api-7d9f8b6c5d-${pod}:1-0123456789abcdef`);
    await sees(page, pod);
  }
  const top = async (selector) => (await page.locator(selector).nth(1).boundingBox()).y;
  assert.ok(Math.abs((await top(".holder")) - (await top("time"))) < 8, "the second holder is level with its age");
  for (const width of [1400, 1100, 800, 420]) {
    await page.setViewportSize({ width, height: 400 });
    await screenshot(page, `locks-pods-${width}`);
    assert.ok(await page.locator("#view-locks").evaluate((it) => it.scrollWidth <= it.clientWidth), `overflow at ${width} px`);
    assert.deepEqual(await page.locator("time").evaluateAll((all) => all.map((it) => it.getClientRects().length)), [1, 1, 1]);
  }
});

withStore("a lock is broken after a question, and is readable at 420 px", async (store) => {
  const lock = "billing/nightly-backup-of-the-database";
  const url = await store.serve("--write");
  const page = await store.open(browser, `${url}#locks`, { viewport: { width: 420, height: 560 } });
  const first = store.start(["lock", lock, "--id", "alice@web1.example process 4711", "--", "sleep", "600"]);
  await sees(page, "alice@web1");
  hold(store, "lock", lock, "--id", "cron@web2");
  await sees(page, "cron@web2");
  await screenshot(page, "locks-narrow");
  const boxes = await Promise.all((await page.locator("td").all()).map((cell) => cell.boundingBox()));
  assert.ok(boxes.every(({ x, width, height }) => x + width <= 420 && width > 300 && height < 70), JSON.stringify(boxes));

  const reader = await store.open(browser, `${await store.serve()}#locks`);
  await sees(reader, "cron@web2");
  assert.equal(await button(reader, "Break").count(), 0);
  const holder = () => JSON.parse(store.run(["locks", "--json"])).holders[0];
  const request = `${url}api/locks?key=${lock}&token=${holder().token}`;
  assert.equal(await status(request, { method: "DELETE", headers: { Origin: "http://site.example" } }), 403);
  assert.match(await answer(page, button(page, "Break"), false), /^Take the lock billing\S+ from alice@web1.* \(token \d+/);
  assert.match(holder().id, /^alice/);
  await Promise.all([once(first, "exit"), answer(page, button(page, "Break"), true)]);
  await page.getByText("alice@web1").waitFor({ state: "detached" });
  assert.equal(await status(request, { method: "DELETE" }), 409, "the old token does not remove the next holder");
  assert.deepEqual([holder().id, page.errors], ["cron@web2", []]);
});

withStore("the question before a break has the lock's age at the click", async (store) => {
  hold(store, "lock", "nightly", "--id", "alice", "--ttl", "1h");
  const page = await store.open(browser, `${await store.serve("--write")}#locks`);
  await button(page, "Break").waitFor();
  // No later reply redraws the table.
  await page.route(/api\/locks/, () => {});
  await page.clock.setFixedTime(Date.now() + 3 * 86_400_000);
  await sees(page, /^3 d$/);
  assert.match(await answer(page, button(page, "Break"), false), /age 3 d\)/);
});

withStore("a key with a TTL shows the time that is left", async (store) => {
  store.run(["put", "session", "here", "--ttl", "1h"]);
  store.run(["put", "setting", "stays"]);
  const page = await store.open(browser, await store.serve());
  await button(page, "session").click();
  await sees(page, /lease \w+ · (5\d|60) min left as of \d/);
  await screenshot(page, "ttl");
  await button(page, "setting").click();
  await sees(page, /^stays$/);
  assert.deepEqual([await page.getByText("left as of").count(), page.errors], [0, []]);
});

withStore("a dead job shows its failure, and is retried after a question", async (store) => {
  store.run(["queue", "put", "mail", "<b>to bob</b>"]);
  store.start(["queue", "work", "mail", "--tries", "1", "--count", "1", "--", "sh", "-c", "exit 7"]);
  const page = await store.open(browser, `${await store.serve("--write")}#queues`);
  await page.getByTitle("The dead jobs").filter({ hasText: /^1$/ }).click();
  await page.getByRole("row", { name: /<b>to bob<\/b> \d+ s ago .*7/ }).waitFor();
  await screenshot(page, "dead");
  assert.match(await answer(page, button(page, "Retry"), false), /^Put the dead job \S+ back into the queue mail\?/);
  const reader = await store.open(browser, `${await store.serve()}#queues`, { viewport: { width: 420, height: 560 } });
  await reader.getByTitle("The dead jobs").click();
  await sees(reader, "to bob");
  await screenshot(reader, "dead-narrow");
  assert.equal(await button(reader, "Retry").count(), 0);
  await answer(page, button(page, "Retry"), true);
  await page.getByRole("row", { name: "mail 1 0 0" }).waitFor();
  assert.deepEqual([await page.getByText("to bob").count(), page.errors], [0, []]);
});

withStore("the jobs of each state are listed, retried and cancelled", async (store) => {
  const put = (...rest) => store.run(["queue", "put", "mail", ...rest]).trim();
  const failing = put(`<i>to ann</i> ${"long ".repeat(60)}`);
  store.run(["queue", "work", "mail", "--ttl", "1h", "--count", "1", "--", "sh", "-c", "exit 7"]);
  const page = await store.open(browser, `${await store.serve("--write")}#queues`);
  await button(page, "1 retrying").click();
  await page.getByRole("row", { name: /in \d+ min 1 <i>to ann<\/i>.* ago .*7/ }).waitFor();
  await screenshot(page, "retrying");
  assert.ok((await page.getByText(failing).boundingBox()).height < 30, "the id is on one line");
  assert.match(await answer(page, button(page, "Retry"), true), /^Run the job \S+ of the queue mail now/);
  await page.getByRole("row", { name: "mail 1 0 0 0" }).waitFor();

  const delayed = put("later", "--delay", "1h");
  await page.getByRole("row", { name: "mail 1 0 1 0" }).waitFor();
  await page.getByTitle("The scheduled jobs").click();
  await sees(page, delayed);
  const reader = await store.open(browser, `${await store.serve()}#queues`);
  await reader.getByTitle("The scheduled jobs").click();
  await sees(reader, delayed);
  assert.deepEqual([await button(reader, "Retry").count(), await button(reader, "Cancel").count()], [0, 0]);
  assert.match(await answer(page, button(page, "Cancel"), true), /^Cancel the job/);
  await reader.getByRole("row", { name: "mail 1 0 0 0" }).waitFor();

  // Nothing is written when a job becomes due.
  put("soon", "--delay", "3s");
  await page.getByRole("row", { name: "mail 2 0 0 0" }).waitFor();
  store.start(["queue", "work", "mail", "--", "sleep", "600"]);
  await button(page, "1 running").click();
  await sees(page, failing);
  assert.deepEqual([await button(page, "Cancel").count(), page.errors], [1, []]);
});

withStore("10,000 locks have pages and a filter", async (store, context) => {
  await store.startEtcd();
  await store.holdEtcdLocks(10_000);
  const page = await store.open(browser, await store.serve());
  const started = Date.now();
  await go(page, "Locks");
  await sees(page, "job-00049");
  context.diagnostic(`the first locks after ${Date.now() - started} ms`);
  assert.equal(await page.locator("tbody tr").count(), 50);
  await button(page, "Next").click();
  await sees(page, "51 to 100 of 10,000");
  await screenshot(page, "locks-pages");
  await page.getByLabel("Filter locks").fill("JOB-0999");
  await sees(page, "job-09999");
  assert.equal(await page.locator("tbody tr").count(), 10);
  await page.getByLabel("Filter locks").fill("nothing");
  await sees(page, "No lock matches the filter");
});

withStore("an update during a click on Next keeps the second page", async (store) => {
  await store.startEtcd();
  await store.holdEtcdLocks(60);
  const page = await store.open(browser, `${await store.serve()}#locks`);
  await sees(page, "1 to 50 of 60");
  await button(page, "Next").hover();
  await page.mouse.down();
  const updated = page.waitForResponse(async (reply) => /\/locks/.test(reply.url()) && (await reply.text()).includes("newest"));
  hold(store, "lock", "newest");
  await updated;
  // The update waits 700 ms for the click to end.
  await page.waitForTimeout(200);
  await page.mouse.up();
  await page.waitForTimeout(1000);
  await sees(page, "51 to 61 of 61");
});

withStore("a view first appears with its note about writing, however late the server describes itself", async (store) => {
  await store.startEtcd();
  await store.holdEtcdLocks(1);
  const page = await store.open(browser, `${await store.serve()}#locks`);
  await page.route("**/api/store?*", async (route) => {
    await setTimeout(1000);
    await route.continue();
  });
  await page.reload();
  await page.locator("#locks table").waitFor();
  assert.match(await page.locator("#locks").textContent(), /This page is read-only/);
});

withStore("a set of shards is one card, which opens to show its shards", async (store) => {
  await store.startEtcd();
  const seat = (name, id, member = id) => ({ lock: `<i>in/${name}`, id, of: 128, member, address: `<b>${id}:80` });
  const owner = (number) => (number < 100 ? "web1" : number % 2 ? "web2" : "old");
  const shards = Array.from({ length: 127 }, (_, number) => seat(number, owner(number)));
  await store.holdShards([...["web1", "web2", "<u>spare"].map((id) => seat("members", id)), ...shards, seat(127, "web1", "")]);
  hold(store, "lock", "nightly", "--id", "alice");
  const page = await store.open(browser, `${await store.serve("--write")}#locks`);
  const row = (name) => page.getByRole("row", { name }).waitFor();
  await row("nightly lock alice");
  await sees(page, "127 of 128 shards owned");
  await row("web1 <b>web1:80 holds 100 (0-99)");
  await row("old <b>old:80 drains 14 (in 14 ranges)");
  await row("<u>spare <b><u>spare:80 standby");
  assert.equal(await page.locator("tbody tr").count(), 5);

  await button(page, "Show shards").click();
  await button(page, "Next").click();
  await row("<i>in/49 shard web1 (<b>web1:80)");
  await page.getByLabel("Filter locks").fill("in/42");
  assert.match(await answer(page, button(page, "Break"), true), /^Take the lock <i>in\/42 from web1/);
  await page.getByLabel("Filter locks").fill("");
  await row("holds 99 (0-41, 43-99)");
  await row("<i>in/43 shard web1");
  await screenshot(page, "shards");
  assert.deepEqual([await page.locator("#locks :is(b, i, u)").count(), page.errors], [0, []]);
});

withStore("invisible characters are escapes", async (store) => {
  const [raw, shown] = ["a\u202eb\u200bc", String.raw`a\xe2\x80\xaeb\xe2\x80\x8bc`];
  store.run(["put", raw, `value ${raw}\n❤️`]);
  hold(store, "elect", raw, "--id", raw, "--value", raw);
  const page = await store.open(browser, await store.serve("--write"));
  await page.locator("#tree button").click();
  await sees(page, `value ${shown} ❤️`);
  assert.equal(await answer(page, button(page, "Delete"), false), `Delete ${shown}?`);
  await screenshot(page, "escapes");
  await button(page, "Edit").click();
  await sees(page, "This value has invisible characters");
  await button(page, "Save").click();
  await button(page, "Edit").waitFor();
  assert.equal(store.run(["get", raw]), `value ${raw}\n❤️`);
  await go(page, "Locks");
  await sees(page, `${shown} (${shown})`);
  assert.doesNotMatch(await page.locator("body").textContent(), /[\u202e\u200b]/);
});

withStore("the joiners and selectors of words and emoji stay, and stray ones are codes", async (store) => {
  const words = [
    "👨\u200d👩\u200d👧",
    "👩🏽\u200d💻",
    "🏳\ufe0f\u200d🌈",
    "1\ufe0f\u20e3",
    "☺\ufe0e",
    "🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}",
    "می\u200cخواهم",
    "ශ්\u200dරී",
    "അവന്\u200d",
    "葛\u{e0100}",
  ].join(" ");
  const strays = ["ad\u200dmin", "a\u200cb", "👩\u200d", "می\u200c", "می\u200c\u200cخ", "م\u202eی", "1\ufe0f", "🏴\u{e0061}\u{e007f}", "葛\ufe00\ufe00"];
  store.run(["put", words, words]);
  store.run(["put", "strays", strays.join(" ")]);
  const page = await store.open(browser, `${await store.serve("--write")}#keys?key=strays`);
  await sees(page, "min");
  assert.equal(await page.locator("#value mark").count(), strays.length);
  await page.locator("#tree button").last().click();
  await sees(page, `${Buffer.byteLength(words)} bytes`);
  assert.deepEqual(await page.locator("#tree [aria-current=true], #value h2, #value pre").allTextContents(), [words, words, words]);
  assert.equal(await answer(page, button(page, "Delete"), false), `Delete ${words}?`);
});

withStore("a code is marked, and the same characters in a user's text are not", async (store) => {
  const typed = String.raw`\xe2\x80\x8b \x0d`;
  const key = String.raw`raw\xff`;
  store.run(["put", key, `${typed} \u202e\r\n`]);
  hold(store, "elect", key, "--id", "alice", "--value", `${typed} \u202e`);
  const page = await store.open(browser, await store.serve());
  const marks = (selector) => page.locator(`${selector} mark`).allTextContents();
  const expected = [String.raw`\xff`, String.raw`\xe2\x80\xae`];
  await page.locator("#tree button").click();
  await sees(page, typed);
  assert.deepEqual(await marks("#tree"), [String.raw`\xff`]);
  assert.deepEqual(await marks("#value"), expected);
  await screenshot(page, "codes");
  await button(page, "History").click();
  await sees(page, "put at revision");
  assert.deepEqual(await marks("#value"), [...expected, String.raw`\x0d`]);
  await go(page, "Locks");
  await sees(page, "alice");
  assert.deepEqual(await marks("#locks"), expected);
});

withStore("only a binary job's value has codes", async (store) => {
  store.run(["queue", "put", "mail", String.raw`typed\xfe`]);
  store.run(["queue", "put", "mail", "-"], Buffer.from([0x41, 0xff]));
  const page = await store.open(browser, `${await store.serve()}#queues`);
  await page.getByTitle("The waiting jobs").click();
  await sees(page, "typed");
  assert.deepEqual(await page.locator("#jobs mark").allTextContents(), [String.raw`\xff`]);
});

withStore("a value with very many codes is shown in full", async (store) => {
  store.run(["put", "app", "-"], "a\0 ".repeat(50_000));
  const page = await store.open(browser, `${await store.serve()}#keys?key=app`);
  assert.ok((await page.locator("#value pre").textContent()) === String.raw`a\x00 `.repeat(50_000));
  assert.deepEqual(page.errors, []);
});

withStore("a failed job that waits for its next try is shown as retrying", async (store) => {
  store.run(["queue", "put", "mail", "hello"]);
  const page = await store.open(browser, `${await store.serve()}#queues`);
  store.start(["queue", "work", "mail", "--ttl", "1h", "--count", "1", "--", "false"]);
  await sees(page, "1 retrying");
});

withStore("a delayed job is shown as scheduled", async (store) => {
  store.run(["queue", "put", "mail", "hello", "--delay", "1h"]);
  const page = await store.open(browser, `${await store.serve()}#queues`);
  await page.getByRole("row", { name: "mail 0 0 1 0" }).waitFor();
});

withStore("the list of locks says where it looked, and names other domains and idle workers", async (store) => {
  // A page that only reads does not create the file.
  store.run(["put", "color", "red"]);
  hold(store, "--domain", "billing", "lock", "nightly", "--id", "alice");
  const inner = await store.open(browser, `${await store.serve("--domain", "billing")}#locks`);
  await sees(inner, "alice");
  const page = await store.open(browser, `${await store.serve("--write")}#locks`);
  await sees(page, "No lock found: kvdb looked outside of all domains");
  await sees(page, "Other domains have locks: billing.");
  await screenshot(page, "other-domains");
  store.start(["queue", "work", "mail", "--", "true"]);
  await page.getByRole("row", { name: /mail\S* worker .*idle/ }).waitFor();
  assert.deepEqual([await button(page, "Break").count(), page.errors], [0, []]);
});

// Only Consul has a lock delay, so the reply is a mock.
withStore("a lock delay is shown until it ends, which no watch reports", async (store) => {
  const page = await store.open(browser, await store.serve("--write"));
  const delayed = [{ id: "alice", token: "7", since: null, value: "" }];
  await page.route(/api\/locks/, (route) => route.fulfill({ json: { locks: [{ name: "nightly", kind: "lock", holders: [], waiters: [], delayed }] } }));
  await go(page, "Locks");
  await page.getByRole("row", { name: "nightly lock alice lock delay" }).waitFor();
  assert.equal(await button(page, "Break").count(), 0);
  await page.waitForTimeout(1500);
  await page.unrouteAll();
  await sees(page, "No lock found");
});

withStore("a list of locks that cannot be drawn shows an error until the next update", async (store) => {
  const page = await store.open(browser, await store.serve("--write"));
  const malformed = { name: "broken", kind: "lock", holders: null, waiters: [], delayed: [] };
  await page.route(/api\/locks/, (route) => route.fulfill({ json: { locks: [malformed] } }));
  await go(page, "Locks");
  await page.locator("#locks").getByRole("alert").waitFor();
  await page.unrouteAll({ behavior: "wait" });
  hold(store, "lock", "nightly", "--id", "alice");
  await page.getByRole("row", { name: "nightly lock alice" }).waitFor();
  assert.deepEqual(page.errors, []);
});

withStore("a selection and a slow click survive the changes of a busy queue", async (store) => {
  const put = (...rest) => store.run(["queue", "put", "mail", ...rest]).trim();
  const first = put("first");
  const chosen = put("chosen");
  const page = await store.open(browser, `${await store.serve("--write")}#queues`);
  const queues = page.locator("#queues");
  await page.locator('[id="waiting:mail"]').click();
  await queues.getByText(chosen).selectText();
  store.run(["queue", "cancel", "mail", first]);
  await sees(page, put("newer"));
  await queues.getByText(first).waitFor({ state: "detached" });
  assert.equal(await page.evaluate("getSelection().toString()"), chosen);

  await page.locator(`[id="cancel:${chosen}"]`).hover();
  await page.mouse.down();
  await sees(page, put("last"));
  assert.ok((await answer(page, { click: () => page.mouse.up() }, true)).includes(chosen));
  await queues.getByText(chosen).waitFor({ state: "detached" });
  assert.deepEqual(page.errors, []);
});
