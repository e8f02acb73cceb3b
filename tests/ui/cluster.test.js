// The web UI on an etcd cluster of three members.

import assert from "node:assert/strict";
import { browser, screenshot, sees, withStore } from "./steps.js";

withStore("with two of three members dead, the third is up and there is no quorum", async (store) => {
  const members = await store.startEtcdCluster();
  const page = await store.open(browser, `${await store.serve()}#members`);
  await page.getByRole("row", { name: "leader healthy" }).waitFor();
  members.slice(1).forEach((member) => member.kill("SIGKILL"));
  await page.getByRole("row", { name: "m0 follower up, but has no leader" }).waitFor();
  await sees(page, "There is no quorum");
  assert.equal(await page.getByRole("row", { name: /voter no reply.* http:\/\/127\.0\.0\.1:\d+/ }).count(), 2);
  await page.getByRole("status").getByText("no quorum").waitFor();
  await screenshot(page, "no-quorum");
  assert.throws(() => store.run(["status"]), ({ stdout }) => /m0 .*up, but has no leader/.test(stdout) && /no quorum/.test(stdout));
});
