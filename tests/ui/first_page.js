// Measures how long the first page of 100,000 keys takes, from the navigation to the entries of an opened directory.

import { Store, launch } from "./fixture.js";

const SHAPES = { "one directory": (n) => `data/key-${n}`, "100 directories": (n) => `data/group-${n % 100}/key-${n}` };

const browser = await launch();
for (const kind of ["file", "etcd"]) {
  for (const [shape, key] of Object.entries(SHAPES)) {
    const store = new Store();
    if (kind === "etcd") await store.startEtcd();
    const lines = Array.from({ length: 100_000 }, (_, n) => `${JSON.stringify({ key: key(n), value: "v".repeat(100) })}\n`);
    store.run(["import", "--format", "ls", "-"], lines.join(""));
    const url = await store.serve();
    const page = await store.open(browser, "about:blank");
    const times = [];
    for (let round = 0; round < 7; round++) {
      await page.goto("about:blank");
      const start = performance.now();
      await page.goto(url);
      await page.getByRole("button", { name: "data/" }).dispatchEvent("click");
      await page.waitForFunction(() => document.getElementById("more:data/"));
      times.push(Math.round(performance.now() - start));
    }
    times.sort((one, other) => one - other);
    console.log(`${kind}, ${shape}: median ${times[3]} ms, slowest ${times[6]} ms`);
    await store.close();
  }
}
await browser.close();
