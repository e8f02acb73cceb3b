// The view of a cluster's members.

import { call, dim, element, name, problem } from "./common.js";
import { badge, table, view } from "./tables.js";

const members = view("members", async () => {
  const cluster = await call("members");
  if (!cluster) return dim("This store has no members to show. The state at the top tells whether it replies.");
  const row = ({ name: member, role, healthy, alarms, version, latency_ms: latency, addresses }) => [
    name(member),
    role,
    healthy ? badge("healthy", "good") : badge(alarms.join(", ") || (latency === null ? "no reply" : "up, but has no leader"), "bad"),
    version || "–",
    latency === null ? "–" : `${latency.toFixed(1)} ms`,
    name(addresses.join(", ") || "–"),
  ];
  const warning = !cluster.quorum && problem("There is no quorum. More than half of the voters must run and reach each other.");
  return element("div", {}, warning, table(["Name", "Role", "Health", "Version", "Reply time", "Address"], cluster.members.map(row)));
});

// No watch reports the health of members.
setInterval(() => document.hidden || members(), 5000);

/** @param {{ event: string }[]} changes */
export function update(changes) {
  if (changes.some(({ event }) => event === "reload")) members();
}

export const showView = members;
