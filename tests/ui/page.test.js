// The page of `kvdb ui` in a real browser.

import assert from "node:assert/strict";
import { request } from "node:http";
import { join } from "node:path";
import { after, test } from "node:test";
import { Store, launch } from "./fixture.js";

const browser = await launch();
after(() => browser.close());

function withStore(name, body) {
  test(name, async (context) => {
    const store = new Store();
    context.after(() => store.close());
    await body(store);
  });
}

const button = (page, name) => page.getByRole("button", { name: new RegExp(`^(. )?${name}$`) });
const sees = (page, text) => page.getByText(text).filter({ visible: true }).first().waitFor();
const go = (page, view) => page.getByRole("link", { name: view }).click();
const hold = (store, ...words) => store.start([...words, "--", "sleep", "600"]);

async function screenshot(page, name) {
  if (process.env.KVDB_SCREENSHOTS) await page.screenshot({ path: join(process.env.KVDB_SCREENSHOTS, `${name}.png`) });
}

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
  await sees(page, "No lock is held");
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
  assert.deepEqual([cells[1], cells[2], cells[5].split(" ")[0]], ["lock", "alice@web1", "cron@web2"]);
  await page.setViewportSize({ width: 1000, height: 285 });
  await screenshot(page, "locks");
  await page.emulateMedia({ colorScheme: "dark" });
  await screenshot(page, "locks-dark");

  await go(page, "Queues");
  await sees(page, "No queue has jobs");
  store.run(["queue", "put", "mail", "hello"]);
  await page.getByRole("row", { name: "mail 1 0 0" }).waitFor();
  assert.deepEqual(page.errors, []);
});

withStore("an edit that lost a race says so, and keeps the text", async (store) => {
  store.run(["put", "color", "red"]);
  const page = await store.open(browser, await store.serve("--write"));
  await button(page, "color").click();
  await button(page, "Edit").click();
  await page.getByLabel("Value").fill("mine");
  store.run(["put", "color", "theirs"]);
  await sees(page, "at 3");
  await button(page, "Save").click();
  await sees(page, "somebody else changed this key after revision 2");
  await screenshot(page, "race");
  assert.deepEqual([await page.getByLabel("Value").inputValue(), store.run(["get", "color"])], ["mine", "theirs"]);

  await button(page, "Cancel").click();
  await button(page, "Edit").click();
  await page.getByLabel("Value").fill("agreed");
  await button(page, "Save").click();
  await sees(page, "revision 4");
  assert.equal(store.run(["get", "color"]), "agreed");
  page.once("dialog", (dialog) => dialog.accept());
  await button(page, "Delete").click();
  await sees(page, "This key does not exist");
  await button(page, "New key").click();
  await page.getByLabel("Key", { exact: true }).fill("a+b &c");
  await button(page, "Save").click();
  await sees(page, "0 bytes");
  assert.equal(store.run(["ls", "--keys"]), "a+b &c\n");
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
  ]) {
    assert.equal(await status(address, options), 403, `${address} ${JSON.stringify(options)}`);
  }
  const described = await fetch(`${url}api/store`);
  assert.match(described.headers.get("content-security-policy"), /^default-src 'none'/);
  assert.doesNotMatch(await described.text(), /canary/);
  assert.equal(store.run(["get", "a"]), "1");
});
