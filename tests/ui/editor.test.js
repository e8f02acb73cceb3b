// Editing, creating and deleting keys.

import assert from "node:assert/strict";
import { browser, button, editing, screenshot, sees, submit, withStore } from "./steps.js";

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

withStore("after a conflict the editor shows the other value, and replaces only that one", async (store) => {
  store.run(["put", "color", "red"]);
  const page = await store.open(browser, await store.serve("--write"));
  await button(page, "color").click();
  await button(page, "Edit").click();
  await page.getByLabel("Value").fill("mine");
  store.run(["put", "color", "theirs"]);
  await button(page, "Save").click();
  await sees(page, /^theirs$/);
  store.run(["put", "color", "third"]);
  await button(page, "Save anyway").click();
  await sees(page, /^third$/);
  store.run(["del", "color"]);
  await button(page, "Save anyway").click();
  await sees(page, "The key is deleted now");
  await button(page, "Save anyway").click();
  await sees(page, "4 bytes");
  assert.equal(store.run(["get", "color"]), "mine");

  await button(page, "New key").click();
  await page.getByLabel("Key", { exact: true }).fill("color");
  await page.getByLabel("Value").fill("new");
  await button(page, "Save").click();
  await sees(page, /^mine$/);
  await button(page, "Save anyway").click();
  await sees(page, "3 bytes");
  assert.deepEqual([store.run(["get", "color"]), page.errors], ["new", []]);
});

withStore("a typo in JSON is located, and can be corrected", async (store) => {
  const page = await editing(store, '{"port":1}');
  for (const [text, position] of [
    ["", "line 1, column 1"],
    ["[1,]", "line 1, column 4"],
    ["[1}", "line 1, column 3"],
    ["[01]", "line 1, column 3"],
    ["{},", "line 1, column 3"],
    ['{"a" 1}', "line 1, column 6"],
    ['{"a":1,}', "line 1, column 8"],
    ['{"a":[]', "line 1, column 8"],
    ['["a\\q"]', "line 1, column 4"],
    ['["a\n"]', "line 1, column 4"],
    ['["😀", <img>]', "line 1, column 7"],
    ['{\n  "port": 2\n  "tls": true\n}', "line 3, column 3"],
  ]) {
    await submit(page, text);
    await sees(page, `invalid JSON at ${position}.`);
  }
  await screenshot(page, "invalid-json");
  await button(page, "Save").click();
  assert.equal(store.run(["get", "app"]), '{"port":1}');
  await page.keyboard.type(",");
  assert.equal(await button(page, "Save invalid JSON").count(), 0);
  await button(page, "Save").click();
  await sees(page, "revision 3");
  assert.deepEqual([store.run(["get", "app"]), page.errors], ['{\n  "port": 2\n  ,"tls": true\n}', []]);
});

withStore("only an edit of a JSON object or array is checked", async (store) => {
  const page = await editing(store, "[]");
  await submit(page, "42");
  await button(page, "Edit").click();
  await submit(page, "{");
  await sees(page, "revision 4");
  assert.equal(store.run(["get", "app"]), "{");
});

withStore("saving invalid JSON keeps the revision check", async (store) => {
  const page = await editing(store, "[1]");
  await submit(page, "[2");
  store.run(["put", "app", "[3]"]);
  await button(page, "Save invalid JSON").click();
  await sees(page, "somebody else changed this key");
  assert.deepEqual([store.run(["get", "app"]), await button(page, "Save invalid JSON").count()], ["[3]", 0]);
  await button(page, "Save anyway").click();
  await sees(page, "2 bytes");
  assert.equal(store.run(["get", "app"]), "[2");
});

withStore("Save anyway asks before it replaces JSON with a typo", async (store) => {
  const page = await editing(store, "plain");
  store.run(["put", "app", "[3]"]);
  await submit(page, "[2]");
  await sees(page, "somebody else changed this key");
  await submit(page, "[2 3]", "Save anyway");
  await sees(page, "invalid JSON at line 1, column 4.");
  await sees(page, /^\[3\]$/);
  await screenshot(page, "invalid-json-race");
  await button(page, "Save invalid JSON").click();
  await sees(page, "5 bytes");
  assert.equal(store.run(["get", "app"]), "[2 3]");
});

withStore("Save and Delete look different from tabs and Cancel", async (store) => {
  store.run(["put", "color", "red"]);
  const page = await store.open(browser, await store.serve("--write"));
  const look = (name) => button(page, name).evaluate((it) => globalThis.getComputedStyle(it).color);
  await button(page, "color").click();
  const looks = { tab: await look("Text"), other: await look("Bytes"), remove: await look("Delete") };
  await button(page, "Edit").click();
  assert.equal(new Set([looks.tab, looks.other, looks.remove, await look("Save")]).size, 4);
  assert.equal(new Set([await look("Cancel"), looks.remove, await look("Save")]).size, 3);
});
