// A key's past changes, as diffs.

import { dim, element, name } from "./common.js";
import { compare, isObjectOrArray } from "./json.js";

/** @typedef {{ sign: string, text: string }} Line The text includes its line break. */
/** @typedef {{ first_line: number, lines: Line[] }} Hunk Changed lines that are close to each other, with their context. */

/**
 * Escapes line breaks, which have no width, so a change to one would be invisible.
 * @param {string} text
 */
const escaped = (text) => text.replaceAll("\r", "\\x0d").replaceAll("\n", "\\x0a");

/** @param {Line} line */
function row({ sign, text }) {
  const content = escaped(text.replace(/\n$/, ""));
  if (sign === " ") return element("span", {}, `  ${content}`);
  const trimmed = content.trimEnd();
  const trailing = trimmed !== content && element(sign === "+" ? "ins" : "del", {}, content.slice(trimmed.length));
  return element("span", { className: sign === "+" ? "good" : "bad" }, `${sign} ${trimmed}`, trailing);
}

/**
 * Draws a line diff. If one line of JSON replaces another, only the changed fields are marked.
 * @param {Line[]} lines
 */
function difference(lines) {
  const signs = lines.map(({ sign }) => sign).join("");
  if (signs !== "-+" || !lines.every(({ text }) => isObjectOrArray(text))) return lines.map(row);
  const marked = (runs, tag, className) => runs.map(({ text, isChanged }) => (isChanged ? element(tag, { className }, escaped(text)) : text));
  const { before, after } = compare(lines[0].text, lines[1].text);
  return [element("span", {}, "- ", ...marked(before, "del", "bad")), element("span", {}, "+ ", ...marked(after, "ins", "good"))];
}

/** @param {Hunk} hunk */
const located = ({ first_line: first, lines }) => [first > 1 && element("span", { className: "dim" }, `⋯ line ${first}`), ...difference(lines)];

/** @param {{ event: string, revision: string, previous: string, hunks: Hunk[] | null, final_newline: string | null }} change */
function entry({ event, revision, previous, hunks, final_newline: finalNewline }) {
  let content = ["(binary or larger than 1 MiB, so not shown)"];
  if (hunks?.length > 0) content = hunks.flatMap(located);
  else if (hunks) content = [event === "put" && previous === "text" ? "(the same value)" : "(empty)"];
  const title = dim(
    `${event} at revision ${revision}`,
    finalNewline && ` · The final newline was ${finalNewline}.`,
    previous === "not text" && " · The previous value is binary or larger than 1 MiB, so it is not shown.",
  );
  const hasText = event === "put" || previous === "text";
  return element("div", { key: revision }, title, hasText && element("pre", {}, ...content));
}

/** @param {{ changes: object[], total: number, compacted: string | null } | undefined} past Undefined while it is loading. */
export function history(past) {
  if (!past) return [dim("Loading…")];
  const { changes, total, compacted } = past;
  return [
    total > changes.length && dim(`These are the last ${changes.length} of ${total} changes. `, name("kvdb history"), " prints them all."),
    compacted && dim(`The history before revision ${compacted} has been compacted, so earlier changes may be missing.`),
    total === 0 && dim("The store has no past changes of this key."),
    ...changes.map(entry),
  ];
}
