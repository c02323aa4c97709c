// The lists of topics, partitions, configs, groups, positions, members and transactions.
// The node filters, sorts and pages them.

import { Denial, get, Refusal } from "./api.js";
import { badge, h } from "./dom.js";
import { bytes, compact, count, counted, duration, UNKNOWN } from "./format.js";
import { heading, nameLink, natural, nodeName, nodeNames, ranges } from "./parts.js";
import { changed, href } from "./route.js";
import { empty, table } from "./table.js";

/** @import { Config, Group, Member, Overview, Page, Partition, Position, Topic, Transaction } from "./api.js" */
/** @import { View } from "./main.js" */
/** @import { Route } from "./route.js" */
/** @import { Layout } from "./table.js" */

const PAGE_ROWS = 50;
/** How many of its topics the row of a group or a transaction names. */
const MAX_TOPICS_SHOWN = 3;

/** @param {{topic: string, partition: number}} row */
function partitionName({ topic, partition }) {
  return `${topic}-${partition}`;
}

/** @param {{topic: string, partition: number}} row */
export function partitionLink(row) {
  return nameLink(href("partitions", { topic: row.topic }), partitionName(row));
}

/** @param {Topic} topic */
function topicHealth(topic) {
  if (topic.offline_partitions) return badge("critical", `${count(topic.offline_partitions)} offline`);
  if (topic.under_min_isr_partitions) return badge("critical", `${count(topic.under_min_isr_partitions)} under min ISR`);
  const lagging = topic.under_replicated_partitions;
  return lagging ? badge("warning", `${count(lagging)} under-replicated`) : badge("good", "healthy");
}

/** @param {Topic} topic */
function recordsLink({ name, records }) {
  return h("a", { href: href("records", { topic: name }), title: "Show the records" }, count(records));
}

/** @type {Layout<Topic>} */
export const TOPICS = {
  label: "Topics",
  key: (topic) => topic.name,
  columns: [
    { title: "Topic", sort: "name", cell: (t) => nameLink(href("partitions", { topic: t.name }), t.name) },
    { title: "Health", sort: "health", cell: topicHealth },
    { title: "Partitions", sort: "partitions", isNumber: true, cell: (t) => count(t.partitions) },
    { title: "Replicas", isNumber: true, cell: (t) => count(t.replication_factor) },
    { title: "Records", sort: "records", isNumber: true, cell: recordsLink },
    { title: "Records/s", sort: "rate", isNumber: true, cell: (t) => compact(t.records_per_second) },
    { title: "Size", sort: "size", isNumber: true, cell: (t) => bytes(t.size_bytes) },
  ],
};

const PARTITION_HEALTH = /** @type {const} */ ({
  healthy: ["good", "healthy"],
  under_replicated: ["warning", "under-replicated"],
  under_min_isr: ["critical", "under min ISR"],
  offline: ["critical", "offline"],
});

/** @type {(overview: Overview) => Layout<Partition>} */
const partitionsLayout = (overview) => ({
  label: "Partitions",
  key: partitionName,
  columns: [
    { title: "Partition", sort: "name", cell: partitionLink },
    { title: "Health", sort: "health", cell: (p) => badge(PARTITION_HEALTH[p.health][0], PARTITION_HEALTH[p.health][1]) },
    { title: "Leader", sort: "leader", cell: (p) => (p.leader === null ? "none" : h("span", { class: "node" }, nodeName(overview, p.leader))) },
    { title: "ISR", cell: (p) => nodeNames(overview, p.isr) },
    { title: "Out of sync", cell: (p) => nodeNames(overview, p.replicas.filter((node) => !p.isr.includes(node))) },
    { title: "Min ISR", isNumber: true, cell: (p) => count(p.min_isr) },
    { title: "High watermark", sort: "high_watermark", isNumber: true, cell: (p) => count(p.high_watermark) },
    { title: "Size", sort: "size", isNumber: true, cell: (p) => bytes(p.size_bytes) },
  ],
});

/** @type {Layout<Config>} */
const CONFIGS = {
  label: "Configs",
  key: (config) => config.name,
  columns: [
    { title: "Config", sort: "name", cell: (c) => c.name },
    { title: "Value", cell: (c) => h("code", { class: "name" }, c.value || "(empty)") },
    { title: "Set by", sort: "source", cell: (c) => badge(c.source === "default" ? "plain" : "info", c.source) },
    { title: "Meaning", cell: (c) => h("small", {}, c.documentation) },
  ],
};

/** @param {Group} group */
function groupTopics({ topics }) {
  const names = topics.map(({ topic }) => topic).sort(natural).slice(0, MAX_TOPICS_SHOWN);
  const more = topics.length - names.length;
  return h("span", { class: "name" }, more ? `${names.join(", ")} and ${count(more)} more` : names.join(", ") || UNKNOWN);
}

/** @param {{state: string, is_share_group: boolean}} group */
function groupState({ state, is_share_group: isShared }) {
  const shown = badge(state === "Stable" ? "good" : "plain", state);
  return isShared ? [shown, " ", badge("plain", "share group")] : shown;
}

/** @param {number} records that lie between committed offsets and the log */
function skips(records) {
  return records > 0 && badge("warning", `skips ${count(records)}`);
}

/**
 * Links to the record that the group reads next.
 * @param {Position} position
 * @param {boolean} hasSkips whether the group skips records, and not only transaction markers
 */
function committedOffset({ topic, partition, committed, log_start: start, high_watermark: end }, hasSkips) {
  const next = href("records", { topic, partition: String(partition), from: "offset", at: String(committed) });
  const skipped = Math.max((start ?? 0) - committed, committed - (end ?? committed));
  return [hasSkips && skips(skipped), " ", h("a", { href: next, title: "Show the records from here" }, count(committed))];
}

/** @param {Group} group */
function rate({ activity }) {
  const perMinute = activity?.records_per_minute ?? null;
  return perMinute === null ? UNKNOWN : compact(perMinute / 60);
}

/** @param {Group} group */
function givenUp({ queue }) {
  const total = queue ? queue.exhausted + queue.rejected : 0;
  return total > 0 && badge(queue?.exhausted ? "warning" : "plain", `${count(total)} given up`);
}

/**
 * What shows why a group lags, and what has become of a queue's records.
 * @param {Group | null | undefined} group
 * @param {Overview} overview
 */
function groupFacts(group, { time_ms: now }) {
  if (!group?.activity) return null;
  const { activity, queue } = group;
  const age = activity.last_commit_ms === null ? null : Math.max(now - activity.last_commit_ms, 0);
  const tiles = [
    ["Lag", count(group.lag)],
    ["Records/s", rate(group)],
    ["Last commit", age === null ? UNKNOWN : `${duration(age)} ago`],
    ["In 10 min", counted(activity.rebalances, "rebalance")],
  ];
  if (queue) {
    tiles.push(["Locked", count(queue.locked)], ["Redelivered", count(queue.redelivered)]);
    tiles.push(["At the limit", count(queue.exhausted)], ["Rejected", count(queue.rejected)]);
    tiles.push(["Dead letters", count(queue.dead_lettered)]);
  }
  return h("dl", { class: "card facts" }, tiles.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))));
}

/** @type {Layout<Group>} */
export const GROUPS = {
  label: "Consumer groups",
  key: (group) => group.name,
  columns: [
    { title: "Group", sort: "name", cell: (g) => nameLink(href("lag", { group: g.name }), g.name) },
    { title: "State", sort: "state", cell: (g) => [groupState(g), " ", givenUp(g)].flat() },
    { title: "Topics", cell: groupTopics },
    { title: "Members", sort: "members", isNumber: true, cell: (g) => count(g.members) },
    { title: "Records/s", isNumber: true, cell: rate },
    {
      title: "Lag",
      sort: "lag",
      isNumber: true,
      cell: (g) => [skips(g.skipped ?? 0), " ", g.is_lag_growing && badge("warning", "growing"), " ", count(g.lag)],
    },
  ],
};

/** @type {(overview: Overview, page: Page<Position>) => Layout<Position>} */
const positionsLayout = (_, { group }) => ({
  label: "Positions",
  key: partitionName,
  columns: [
    { title: "Partition", sort: "name", cell: partitionLink },
    { title: "Committed offset", isNumber: true, cell: (p) => committedOffset(p, !!group?.skipped) },
    { title: "High watermark", isNumber: true, cell: (p) => count(p.high_watermark) },
    { title: "Lag", sort: "lag", isNumber: true, cell: (p) => count(p.lag) },
    { title: "Lag in time", isNumber: true, cell: (p) => duration(p.time_lag_ms ?? null) },
  ],
});

/** @param {Member} member */
function assignment({ assignment }) {
  if (!assignment?.length) return assignment ? "none" : "not a consumer";
  return assignment.map(({ topic, partitions }) =>
    h("div", { class: "assigned" }, h("a", { href: href("partitions", { topic }) }, topic), ` ${ranges(partitions)}`),
  );
}

/** @param {string} text that a client has chosen */
function clientText(text) {
  return h("bdi", { class: "name" }, text || UNKNOWN);
}

/** @type {Layout<Member>} */
const MEMBERS = {
  label: "Members",
  key: (member) => member.id,
  columns: [
    { title: "Client", sort: "name", cell: (m) => clientText(m.client_id) },
    { title: "Host", sort: "host", cell: (m) => m.host.replace(/^\//, "") || UNKNOWN },
    { title: "Member id", cell: (m) => clientText(m.id) },
    { title: "Instance id", cell: (m) => clientText(m.instance_id ?? "") },
    { title: "Partitions", sort: "partitions", cell: assignment },
  ],
};

/** @param {Transaction} transaction */
function enlisted({ partitions, partition_count: total, groups }) {
  const topics = [...new Set(partitions.map(({ topic }) => topic))].slice(0, MAX_TOPICS_SHOWN);
  const lines = topics.map((topic) => {
    const indexes = partitions.filter((p) => p.topic === topic).map((p) => p.partition);
    return [h("a", { href: href("partitions", { topic }) }, topic), ` ${ranges(indexes.sort((a, b) => a - b))}`];
  });
  const more = total - partitions.filter(({ topic }) => topics.includes(topic)).length;
  if (more > 0) lines.push([`and ${count(more)} more`]);
  lines.push(...groups.map((group) => ["offsets of ", h("a", { href: href("lag", { group }) }, h("bdi", {}, group))]));
  return lines.map((line) => h("div", { class: "assigned" }, line));
}

/** @type {Layout<Transaction>} */
const TRANSACTIONS = {
  label: "Transactions",
  key: (t) => `${t.producer_id} ${t.producer_epoch} ${t.started_ms} ${t.state}`,
  columns: [
    { title: "Transactional id", sort: "name", cell: (t) => clientText(t.transactional_id ?? "") },
    { title: "State", sort: "state", cell: (t) => [badge("plain", t.state), " ", t.is_stuck && badge("warning", "stuck")] },
    { title: "Producer", cell: (t) => `${t.producer_id}, epoch ${t.producer_epoch}` },
    { title: "Writes to", cell: enlisted },
    { title: "Age", sort: "age", isNumber: true, cell: (t) => duration(t.age_ms) },
    { title: "Timeout", isNumber: true, cell: (t) => duration(t.timeout_ms) },
    { title: "Offsets held back", sort: "held", isNumber: true, cell: (t) => count(t.held_offsets) },
  ],
};

const noTransactions = () =>
  empty("No transaction is in progress. ", h("code", {}, "rivven-node transaction list"), " also shows idle transactional ids.");
export const noTopics = () => empty("No topics yet. Create one with ", h("code", {}, "rivven-node topic create NAME"), ".");
export const noGroups = () => empty("No consumer groups yet. A group appears when a consumer joins it or commits an offset.");

/**
 * @param {Route} route
 * @param {string | undefined} problems the label of the checkbox
 */
function toolbar({ query }, problems) {
  const filter = { type: "search", name: "filter", value: query.get("filter") ?? "", autocomplete: "off" };
  const checkbox = { type: "checkbox", name: "problems", checked: query.get("problems") === "true" };
  return h(
    "div",
    { class: "toolbar", role: "search", "data-key": "toolbar" },
    h("input", { ...filter, placeholder: "Filter by name", "aria-label": "Filter by name", "aria-keyshortcuts": "/" }),
    problems !== undefined && h("label", {}, h("input", checkbox), problems),
  );
}

/**
 * @param {Route} route
 * @param {Page<unknown>} page
 */
function pager(route, { total, offset, items }) {
  const last = Math.floor((total - 1) / PAGE_ROWS) * PAGE_ROWS;
  /** @type {[string, number][]} */
  const steps = [
    ["First", 0],
    ["Previous", Math.max(offset - PAGE_ROWS, 0)],
    ["Next", Math.min(offset + PAGE_ROWS, last)],
    ["Last", last],
  ];
  // A link that leads nowhere stays a link, so that it keeps the focus.
  const links = steps.map(([text, to]) =>
    h("a", { href: changed(route, { offset: to ? String(to) : null }), "aria-disabled": String(to === offset) }, text),
  );
  const range = `${count(offset + 1)}–${count(offset + items.length)} of ${count(total)}`;
  return h("nav", { class: "pager", "aria-label": "Pages" }, h("span", { role: "status" }, range), last > 0 && links);
}

/**
 * @template T
 * @param {(overview: Overview, page: Page<T>) => Layout<T>} layout
 * @param {{title: string, problems?: string, none: (query: URLSearchParams) => Element}} texts
 * @returns {View}
 */
export function list(layout, { title, problems, none }) {
  /**
   * @param {Route} route
   * @param {Page<T>} page
   * @param {Overview} overview
   */
  function content(route, page, overview) {
    if (page.items.length) return [table(layout(overview, page), page.items, route), pager(route, page)];
    if (page.total) {
      const first = h("a", { href: changed(route, { offset: null }) }, "Go to the first page");
      return [empty("The list ends before this page. ", first)];
    }
    if (!route.query.get("filter") && route.query.get("problems") !== "true") return [none(route.query)];
    const all = h("a", { href: changed(route, { filter: null, problems: null, offset: null }) }, "Show all");
    return [empty(route.query.get("filter") ? "Nothing matches the filter. " : "Nothing here has a problem. ", all)];
  }

  return async ({ view, query }) => {
    const parameters = new URLSearchParams(query);
    parameters.set("limit", String(PAGE_ROWS));
    if (view === "lag") parameters.set("times", "true");
    /** @type {Page<T>} */
    const page = await get(`${view}?${parameters}`).catch((error) => {
      // A right that only this list needs. The overview fails too if the user may see nothing.
      throw error instanceof Denial && error.status === 403 ? new Refusal(403, error.message) : error;
    });
    return (overview, route) => [
      heading({ view, query }, title, overview),
      groupFacts(page.group, overview),
      h("section", { class: "card", "data-key": view }, toolbar(route, problems), content({ view, query }, page, overview)),
    ];
  };
}

/** The views, by the name that they have in the URL and in the API. */
export const LISTS = new Map([
  ["topics", list(() => TOPICS, { title: "Topics", problems: "Only problems", none: noTopics })],
  ["partitions", list(partitionsLayout, { title: "Partitions", problems: "Only problems", none: () => empty("No partitions.") })],
  ["configs", list(() => CONFIGS, { title: "Configs", problems: "Only those that are set", none: () => empty("No configs.") })],
  [
    "groups",
    list(() => GROUPS, {
      title: "Consumer groups",
      problems: "Only problems",
      none: (query) => (query.has("topic") ? empty("No group has committed an offset in this topic.") : noGroups()),
    }),
  ],
  ["lag", list(positionsLayout, { title: "Lag", problems: "Only with lag", none: () => empty("This group has not committed an offset.") })],
  ["transactions", list(() => TRANSACTIONS, { title: "Transactions in progress", problems: "Only problems", none: noTransactions })],
  ["members", list(() => MEMBERS, { title: "Members", problems: "Only without partitions", none: () => empty("This group has no members.") })],
]);
