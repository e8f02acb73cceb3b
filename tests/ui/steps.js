// The browser of a test file, and the steps that a user takes in it.

import assert from "node:assert/strict";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Store, launch } from "./fixture.js";

export const browser = await launch();
after(() => browser.close());

export function withStore(name, body) {
  test(name, async (context) => {
    const store = new Store();
    context.after(() => store.close());
    await body(store, context);
  });
}

export const PHONE = { viewport: { width: 375, height: 600 } };

export const button = (page, name) => page.getByRole("button", { name: new RegExp(`^(. )?${name}$`) });
export const sees = (page, text) => page.getByText(text).filter({ visible: true }).first().waitFor();
export const go = (page, view) => page.getByRole("link", { name: view }).click();
export const hold = (store, ...words) => store.start([...words, "--", "sleep", "600"]);

export async function screenshot(page, name) {
  if (process.env.KVDB_SCREENSHOTS) await page.screenshot({ path: join(process.env.KVDB_SCREENSHOTS, `${name}.png`) });
}

/** Clicks a button, and returns the question that it asks. */
export async function answer(page, target, accepts) {
  const asked = page.waitForEvent("dialog").then(async (dialog) => (await (accepts ? dialog.accept() : dialog.dismiss()), dialog.message()));
  return (await Promise.all([asked, target.click()]))[0];
}

/** Stores a value as `app` with the options of `kvdb put`, and opens it in the editor. */
export async function editing(store, value, ...options) {
  store.run(["put", "app", value, ...options]);
  const page = await store.open(browser, `${await store.serve("--write")}#keys?key=app`);
  await button(page, "Edit").click();
  return page;
}

/** Replaces the text in the editor, and clicks a button. */
export async function submit(page, text, label = "Save") {
  await page.getByLabel("Value").fill(text);
  await button(page, label).click();
}

/** Waits until the middle of an element is on the screen, where nothing clips or covers it. */
export async function inView(target) {
  const isShown = (it) => {
    const { x, y, width, height } = it.getBoundingClientRect();
    return it.contains(it.ownerDocument.elementFromPoint(x + width / 2, y + height / 2));
  };
  await target.page().waitForFunction(isShown, await target.elementHandle());
}

/** Waits for a condition outside the page. */
export async function until(condition) {
  const deadline = Date.now() + 60_000;
  while (!condition()) {
    assert.ok(Date.now() < deadline, `timed out: ${condition}`);
    await setTimeout(100);
  }
}
