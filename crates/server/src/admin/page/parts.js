// Names and headings that several views show.

import { h } from "./dom.js";
import { href } from "./route.js";

/** @import { Overview } from "./api.js" */
/** @import { Child } from "./dom.js" */
/** @import { Route } from "./route.js" */

/** The views of one topic and of one group, by the parameter that names it. */
const SUBVIEWS = {
  topic: [["records", "Records"], ["partitions", "Partitions"], ["configs", "Configs"], ["groups", "Groups"]],
  group: [["lag", "Lag"], ["members", "Members"]],
};

const ACCESS_VIEWS = [["users", "Users"], ["acls", "ACLs"], ["quotas", "Quotas"]];

/** Compares names so that node-2 comes before node-10. */
export const natural = new Intl.Collator("en", { numeric: true }).compare;

/**
 * A link whose text a client has chosen. <bdi> keeps its writing direction from affecting its neighbours.
 * @param {string} target
 * @param {string} name
 */
export function nameLink(target, name) {
  return h("a", { href: target, class: "name" }, h("bdi", {}, name || "(empty name)"));
}

/**
 * A node's name with its broker id, as in "node-1 (broker 3)".
 * @param {Overview} overview
 * @param {string} name
 * @param {string} word what precedes the id
 */
export function nodeName({ nodes }, name, word = "broker ") {
  const broker = nodes.find((node) => node.name === name)?.broker ?? null;
  return broker === null ? name : `${name} (${word}${broker})`;
}

/**
 * Several nodes, each with its broker id. No line breaks between a name and its id.
 * @param {Overview} overview
 * @param {string[]} names
 * @returns {Child[]}
 */
export function nodeNames(overview, names) {
  const nodes = [...names].sort(natural).map((name) => h("span", { class: "node" }, nodeName(overview, name, "")));
  return nodes.length ? nodes.flatMap((node, index) => (index ? [", ", node] : [node])) : ["none"];
}

/**
 * Sorted numbers as text, such as "0–3, 7".
 * @param {number[]} numbers
 */
export function ranges(numbers) {
  /** @type {[number, number][]} */
  const runs = [];
  for (const number of numbers) {
    const run = runs.at(-1);
    if (run?.[1] === number - 1) run[1] = number;
    else runs.push([number, number]);
  }
  return runs.map(([first, last]) => (first === last ? first : `${first}–${last}`)).join(", ");
}

/**
 * The title of a view, and the links to the other views of its topic or group.
 * @param {Route} route
 * @param {string} what
 * @param {Overview} overview
 */
export function heading({ view, query }, what, overview) {
  const kind = query.has("group") ? "group" : "topic";
  const [name, node] = [query.get(kind), query.get("node")];
  const of = name === null ? [] : [" of ", h("bdi", {}, name)];
  const on = node === null ? [] : [" on ", h("bdi", {}, nodeName(overview, node))];
  const isAccess = ACCESS_VIEWS.some(([each]) => each === view);
  const links = (isAccess ? ACCESS_VIEWS : SUBVIEWS[kind]).map(([to, text]) =>
    h("a", { href: href(to, isAccess ? {} : { [kind]: name ?? "" }), "aria-current": to === view && "page" }, text),
  );
  return h(
    "div",
    { class: "heading" },
    h("h2", { class: "title name" }, what, of, on),
    (isAccess || name !== null) && h("nav", { class: "tabs", "aria-label": isAccess ? "Access" : `Views of this ${kind}` }, links),
  );
}
