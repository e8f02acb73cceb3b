// What is opened comes into view, and a live update leaves it there.

import assert from "node:assert/strict";
import { PHONE, browser, button, inView, screenshot, sees, withStore } from "./steps.js";

/** Writes the keys `PREFIX100`, `PREFIX101` and so on. */
const fill = (store, prefix, count) => store.run(["txn"], Array.from({ length: count }, (_, n) => `\nput ${prefix}${n + 100} v${n + 100}`).join(""));

withStore("a click in the tree or on a tab survives a live update", async (store) => {
  store.run(["put", "app", "first"]);
  const page = await store.open(browser, await store.serve());
  await button(page, "app").hover();
  await page.mouse.down();
  store.run(["queue", "put", "mail", "hello"]);
  await button(page, "mail/").waitFor();
  await page.mouse.up();
  await sees(page, /^first$/);

  await button(page, "Bytes").hover();
  await page.mouse.down();
  store.run(["put", "app", "later"]);
  await sees(page, /^later$/);
  await page.mouse.up();
  await sees(page, "6c 61 74 65 72");
});

withStore("a live update keeps the scroll position of a value and of its history", async (store) => {
  const put = (word) => store.run(["put", "app", `${word}\n`.repeat(200)]);
  put("first");
  store.run(["put", "other", "line\n".repeat(200)]);
  const page = await store.open(browser, `${await store.serve()}#keys?key=app`);
  const block = page.locator("#value pre").last();
  const scrolled = () => block.evaluate((it) => it.scrollTop);
  const scrollAndPut = async (word) => {
    await block.evaluate((it) => it.scrollTo(0, 500));
    put(word);
    await sees(page, word);
    assert.equal(await scrolled(), 500);
  };
  await scrollAndPut("second");
  await button(page, "History").click();
  await sees(page, "+ first");
  await scrollAndPut("third");
  await button(page, "other").click();
  await sees(page, /^line/);
  assert.equal(await scrolled(), 0);
});

withStore("a list of jobs comes into view below many queues", async (store) => {
  for (let number = 10; number < 39; number++) store.run(["queue", "put", `q${number}`, "hello"]);
  const url = `${await store.serve()}#queues`;
  for (const options of [{}, PHONE]) {
    const page = await store.open(browser, url, options);
    await page.locator('[id="waiting:q10"]').click();
    await inView(page.getByRole("heading", { name: "Waiting jobs of q10" }));
    await inView(page.getByText("hello"));
    await screenshot(page, `jobs-${page.viewportSize().width}`);
  }
});

withStore("a value comes into view on a phone", async (store) => {
  fill(store, "k", 40);
  const page = await store.open(browser, await store.serve("--write"), PHONE);
  await button(page, "k101").click();
  await inView(page.getByText("v101"));
  await screenshot(page, "value-phone");
  const linked = await store.open(browser, page.url().replace("k101", "k139"), PHONE);
  await button(linked, "k139").waitFor();
  await inView(linked.getByText("v139"));
  await button(linked, "New key").click();
  await inView(button(linked, "Save"));
});

withStore("a linked or new key comes into view in the tree, even beyond its first page", async (store) => {
  fill(store, "d/k", 60);
  const url = await store.serve("--write");
  const page = await store.open(browser, `${url}#keys?key=d/k145`);
  const chosen = (text) => inView(page.locator("#tree [aria-current=true]").filter({ hasText: text }));
  await chosen("k145");
  await page.goto(`${url}#keys?key=d/k158`);
  await chosen("k158");
  await screenshot(page, "linked");
  await button(page, "Show more").click();
  await button(page, "k159").waitFor();
  assert.equal(await button(page, "k158").count(), 1);

  await page.getByLabel("Search keys").fill("k10");
  await page.keyboard.press("Enter");
  await button(page, "New key").click();
  await page.getByLabel("Key", { exact: true }).fill("d/z/new");
  await button(page, "Save").click();
  await chosen("new");
  assert.deepEqual(page.errors, []);
});

withStore("an opened directory or set of shards comes into view", async (store) => {
  await store.startEtcd();
  fill(store, "k", 40);
  store.run(["put", "z/inner", "1"]);
  const seat = (name, id) => ({ lock: `set/${name}`, id, of: 1, member: id });
  await store.holdShards([...Array.from({ length: 20 }, (_, n) => seat("members", `web${n}`)), seat(0, "web0")]);
  const page = await store.open(browser, await store.serve());
  await button(page, "z/").click();
  await inView(button(page, "inner"));
  await page.goto(`${page.url().split("#")[0]}#locks`);
  await button(page, "Show shards").click();
  await inView(page.getByRole("columnheader", { name: "Token" }));
});
