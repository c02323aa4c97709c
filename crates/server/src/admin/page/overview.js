// The first view: findings, totals, plots, nodes, moves, and the largest topics and lags.

import { get } from "./api.js";
import { badge, h } from "./dom.js";
import { bytes, compact, count, counted, duration, UNKNOWN } from "./format.js";
import { GROUPS, noGroups, noTopics, partitionLink, TOPICS } from "./lists.js";
import { nameLink, natural, nodeName, nodeNames } from "./parts.js";
import { figure } from "./plot.js";
import { href } from "./route.js";
import { empty, table } from "./table.js";

/** @import { Balancer, BalancerMove, Bucket, ClusterNode, Finding, Group, Link, Move, Overview, Page, Sample, Topic } from "./api.js" */
/** @import { Child } from "./dom.js" */
/** @import { View } from "./main.js" */
/** @import { Plot } from "./plot.js" */
/** @import { Layout } from "./table.js" */

/** How many topics and groups the overview lists. */
const TOP_ROWS = 5;
const PARTITION_CAUSES = ["partition_offline", "under_min_isr", "under_replicated"];

/** @type {Plot[]} */
const PLOTS = [
  {
    title: "Throughput",
    unit: "bytes per second",
    format: (value) => `${bytes(value)}/s`,
    base: 1024,
    series: [
      { name: "In", value: (sample) => sample.bytes_in_per_second },
      { name: "Out", value: (sample) => sample.bytes_out_per_second },
    ],
  },
  {
    title: "Records",
    unit: "per second",
    format: (value) => `${compact(value)}/s`,
    base: 1000,
    series: [{ name: "Committed", value: (sample) => sample.records_per_second }],
  },
  {
    title: "Consumer lag",
    unit: "records",
    format: compact,
    base: 1000,
    series: [{ name: "All groups", value: (sample) => sample.lag }],
  },
];

/** @param {ClusterNode} node */
function nodeState({ state, draining }) {
  const isChanging = state === "joining" || state === "stopping";
  const tone = state === "up" ? "good" : isChanging ? "warning" : "critical";
  return [badge(tone, state), " ", draining && badge("info", "draining")];
}

/** @param {ClusterNode} node */
function disk({ disk_free_bytes: free, disk_total_bytes: total }) {
  if (free === null || !total) return UNKNOWN;
  return [`${bytes(free)} `, h("small", {}, `(${count((100 * free) / total)}%)`)];
}

/** @type {(overview: Overview) => Layout<ClusterNode>} */
const nodesLayout = (overview) => ({
  label: "Nodes",
  key: (node) => node.name,
  columns: [
    { title: "Node", cell: (n) => nameLink(href("partitions", { node: n.name }), nodeName(overview, n.name)) },
    { title: "State", cell: nodeState },
    { title: "Raft role", cell: (n) => (n.raft_role === "leader" ? badge("info", "leader") : n.raft_role) },
    { title: "SWIM", cell: (n) => n.swim ?? UNKNOWN },
    { title: "Client address", cell: (n) => n.client_address ?? UNKNOWN },
    { title: "Rack", cell: (n) => n.rack ?? UNKNOWN },
    { title: "Version", cell: (n) => n.version ?? UNKNOWN },
    { title: "Leaders", isNumber: true, cell: (n) => count(n.leaders) },
    { title: "Replicas", isNumber: true, cell: (n) => count(n.replicas) },
    { title: "Stored", isNumber: true, cell: (n) => bytes(n.stored_bytes) },
    { title: "In/s", isNumber: true, cell: (n) => bytes(n.bytes_in_per_second) },
    { title: "Out/s", isNumber: true, cell: (n) => bytes(n.bytes_out_per_second) },
    { title: "Disk free", isNumber: true, cell: disk },
  ],
});

/** @type {(overview: Overview) => Layout<Move>} */
const movesLayout = (overview) => ({
  label: "Moves",
  key: (move) => `${move.topic}-${move.partition}`,
  columns: [
    { title: "Partition", cell: partitionLink },
    { title: "Adding", cell: (move) => nodeNames(overview, move.adding) },
    { title: "Removing", cell: (move) => nodeNames(overview, move.removing) },
    { title: "Size", isNumber: true, cell: (move) => bytes(move.size_bytes) },
  ],
});

/** @type {(value: number | null) => string} */
const seconds = (value) => (value === null ? UNKNOWN : duration(value * 1000));

/** @type {Layout<Bucket>} */
const BUCKET = {
  label: "Bucket",
  key: (bucket) => bucket.folder,
  columns: [
    { title: "Folder", cell: (bucket) => bucket.folder },
    { title: "Tiered", isNumber: true, cell: (bucket) => bytes(bucket.tiered_bytes) },
    { title: "To upload", isNumber: true, cell: (bucket) => bytes(bucket.pending_bytes) },
    { title: "Age of backup", isNumber: true, cell: (bucket) => seconds(bucket.newest_backup_age_seconds) },
    { title: "Partitions to restore", isNumber: true, cell: (bucket) => count(bucket.restoring_partitions) },
  ],
};

/** @type {(bucket?: Bucket | null) => Child} */
const bucketCard = (bucket) =>
  !!bucket &&
  (bucket.tiered_bytes + bucket.pending_bytes + bucket.restoring_partitions > 0 || bucket.newest_backup_age_seconds !== null) &&
  card("Bucket", false, table(BUCKET, [bucket]));

/** @type {Layout<Link>} */
const LINKS = {
  label: "Mirrors",
  key: (link) => link.name,
  columns: [
    { title: "Link", cell: (link) => h("bdi", {}, link.name) },
    { title: "State", cell: (link) => link.state.replace("_", " ") },
    { title: "Topics", isNumber: true, cell: (link) => count(link.topic_count) },
    { title: "Records behind", isNumber: true, cell: (link) => count(link.lag_records) },
    { title: "Age of records", isNumber: true, cell: (link) => seconds(link.lag_seconds) },
    { title: "Age of offsets", isNumber: true, cell: (link) => seconds(link.offsets_age_seconds) },
    { title: "Rate", isNumber: true, cell: (link) => `${bytes(link.bytes_per_second)}/s` },
    { title: "Time left", isNumber: true, cell: (link) => seconds(link.state === "copying" ? link.seconds_left : null) },
  ],
};

/** @type {(overview: Overview, status: Balancer) => Layout<BalancerMove>} */
const balancerLayout = (overview, { running, mode }) => ({
  label: "Balancer",
  key: (move) => `${move.partition} ${move.to}`,
  columns: [
    { title: "Partition", cell: (move) => h("bdi", {}, move.partition) },
    { title: "From", cell: (move) => nodeNames(overview, move.from ? [move.from] : []) },
    { title: "To", cell: (move) => nodeNames(overview, [move.to]) },
    { title: "Why", cell: (move) => move.reason },
    {
      title: "Progress",
      isNumber: true,
      cell(move) {
        if (running.includes(move)) return `${bytes(move.copied_bytes)} of ${bytes(move.bytes)}`;
        return `${move.is_leadership ? "leader" : bytes(move.bytes)}, ${mode === "advise" ? "advised" : "planned"}`;
      },
    },
  ],
});

/**
 * A link to the list that holds the subjects of a finding.
 * @param {Finding} finding
 */
function subjectsLink({ cause }) {
  if (PARTITION_CAUSES.includes(cause)) {
    return h("a", { href: href("partitions", { problems: "true", sort: "health", order: "desc" }) }, "Show partitions");
  }
  if (cause.startsWith("transaction_")) {
    return h("a", { href: href("transactions", { problems: "true", sort: "age", order: "desc" }) }, "Show transactions");
  }
  if (cause === "offset_out_of_range" || cause === "records_archived") return h("a", { href: href("groups") }, "Show groups");
  return cause === "consumer_lag_growing" && h("a", { href: href("groups", { problems: "true" }) }, "Show groups");
}

/**
 * Shows the commands in advice, which are between backticks, as code.
 * @param {string} text
 */
function withCode(text) {
  const parts = text.split("`");
  return parts.length % 2 ? parts.map((part, index) => (index % 2 ? h("code", {}, part) : part)) : [text];
}

/**
 * @param {Finding} finding
 * @param {boolean} isNotice
 */
function findingItem(finding, isNotice) {
  const { cause, severity, subjects, action, consequences } = finding;
  /** @param {Finding} of */
  const says = (of) => [h("bdi", {}, of.message), " ", h("code", { class: "cause" }, of.cause), " ", subjectsLink(of)];
  return h(
    "li",
    { class: `finding ${isNotice ? "info" : severity}`, "data-key": `${cause} ${subjects[0]}` },
    isNotice ? badge("info", "notice") : badge(severity, severity),
    h(
      "div",
      {},
      h("p", { class: "message" }, says(finding)),
      h("p", {}, h("span", { class: "lead" }, "What to do: "), withCode(action)),
      h("p", {}, h("span", { class: "lead" }, "More help: "), h("code", {}, `rivven-node explain ${cause}`)),
      consequences.map((each) => h("p", { "data-key": each.cause }, h("span", { class: "lead" }, "As a result: "), says(each))),
    ),
  );
}

/**
 * @param {string} title
 * @param {Child} aside
 * @param {...Child} content
 */
function card(title, aside, ...content) {
  const head = h("div", { class: "card-head", "data-key": "head" }, h("h2", {}, title), aside);
  return h("section", { class: "card", "data-key": title }, head, content);
}

/** @param {Overview} overview */
function findings({ findings, more_findings: more }) {
  const rest = more > 0 && h("span", {}, `${count(more)} more are not shown`);
  return findings.length > 0 && card("Findings", rest, h("ul", { class: "findings" }, findings.map((each) => findingItem(each, false))));
}

/** @param {Overview} overview */
function noticeCard({ notices = [] }) {
  return notices.length > 0 && card("Notices", null, h("ul", { class: "findings" }, notices.map((each) => findingItem(each, true))));
}

/** @param {Overview} overview */
function totals({ nodes, totals }) {
  const up = nodes.filter((node) => node.state === "up").length;
  const tiles = [
    ["Nodes up", `${up} of ${nodes.length}`],
    ["Topics", count(totals.topics)],
    ["Partitions", count(totals.partitions)],
    ["Under-replicated", count(totals.under_replicated_partitions)],
    ["Offline", count(totals.offline_partitions)],
    ["Size", bytes(totals.size_bytes)],
  ];
  return h("dl", { class: "card totals" }, tiles.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))));
}

/** @param {Overview} overview */
function nodeCard(overview) {
  const nodes = [...overview.nodes].sort((a, b) => natural(a.name, b.name));
  return card("Nodes", null, nodes.length ? table(nodesLayout(overview), nodes) : empty("This node knows no members yet."));
}

/** @param {Overview} overview */
function moves(overview) {
  const { rebalancing, count: total, running } = overview.moves;
  const notes = [
    rebalancing && "Rebalancing",
    total > 0 && `${counted(total, "partition")} moving`,
    total > running.length && `the first ${running.length} are shown`,
  ];
  const content = running.length ? table(movesLayout(overview), running) : empty("No replicas are moving.");
  return card("Moves", h("span", {}, notes.filter(Boolean).join(" · ")), content);
}

/**
 * What moves and why. Nothing is shown while the balancer has nothing to say.
 * @param {Overview} overview
 */
function balancer(overview) {
  const status = overview.balancer;
  if (!status || status.running_count + status.planned_count + status.waits.length === 0) return false;
  const notes = [
    status.is_paused ? `${status.mode}, paused` : status.mode,
    status.running_count + status.planned_count > 0 &&
      `${count(status.running_count)} running, ${count(status.planned_count)} planned, ${bytes(status.bytes_left)} left`,
    status.seconds_left !== null && `about ${duration(status.seconds_left * 1000)}`,
  ];
  const rows = [...status.running, ...status.planned];
  const content = h(
    "div",
    {},
    status.waits.map((wait) => empty(wait.message)),
    rows.length > 0 && table(balancerLayout(overview, status), rows),
  );
  return card("Balancer", h("span", {}, notes.filter(Boolean).join(" · ")), content);
}

/**
 * @template T
 * @param {Layout<T>} layout
 * @param {Page<T>} page
 * @param {string} view
 * @param {() => Element} none
 */
function top(layout, { total, items }, view, none) {
  const all = total > items.length && h("a", { href: href(view) }, `All ${count(total)} ${view}`);
  return card(layout.label, all, total ? table(layout, items) : none());
}

/** @type {View} */
export async function overview() {
  /** @type {[{samples: Sample[]}, Page<Topic>, Page<Group>]} */
  const [{ samples }, topics, groups] = await Promise.all([
    get("history"),
    get(`topics?sort=size&order=desc&limit=${TOP_ROWS}`),
    get(`groups?sort=lag&order=desc&limit=${TOP_ROWS}`),
  ]);
  return (overview) => [
    findings(overview),
    noticeCard(overview),
    totals(overview),
    nodeCard(overview),
    !!overview.mirrors?.length && card("Mirrors", false, table(LINKS, overview.mirrors)),
    bucketCard(overview.bucket),
    balancer(overview),
    overview.moves.count > 0 && moves(overview),
    h("div", { class: "plots" }, PLOTS.map((plot) => figure(plot, samples))),
    top(TOPICS, topics, "topics", noTopics),
    top(GROUPS, groups, "groups", noGroups),
    overview.moves.count === 0 && moves(overview),
  ];
}
