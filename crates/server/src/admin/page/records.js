// The records of a topic: a page of them, or a live tail. The view loads by itself, so that a slow
// leader does not hold up the rest of the page.

import { Denial, get, Refusal } from "./api.js";
import { h } from "./dom.js";
import { bytes, count, counted, localTime } from "./format.js";
import { heading, ranges } from "./parts.js";
import { isCut, keyOf, recordItem, recordsHead } from "./record.js";
import { changed, href } from "./route.js";
import { empty } from "./table.js";

/** @import { RecordPage, StoredRecord } from "./api.js" */
/** @import { Child } from "./dom.js" */
/** @import { View } from "./main.js" */
/** @import { Route } from "./route.js" */

/**
 * What has been read for one link.
 * @typedef {object} Reading
 * @property {URLSearchParams} request
 * @property {RecordPage | null} page the latest response
 * @property {StoredRecord[]} records in the order in which they are shown
 * @property {string | null} older the cursor before `records`; null if there is nothing, or a tail has dropped some
 * @property {boolean} hasFollowed
 * @property {Map<string, number>} skipped how many offsets a tail has left out above a record
 * @property {Set<string>} open
 * @property {Map<string, StoredRecord | string>} whole the open records that were cut, or why they still are
 * @property {Error | null} error
 * @property {boolean} isLoading
 */

/** Longer than the node's limits on one request together. */
const TIMEOUT_MS = 15_000;
/** How many records a live tail keeps. */
const MAX_TAIL_RECORDS = 200;
/** How much of an open record's key, headers and value is loaded. */
const OPEN_BYTES = 1 << 20;
/** How many different reasons for missing partitions are shown. */
const MAX_PROBLEMS = 5;
const STARTS = [["", "Newest"], ["oldest", "Oldest"], ["offset", "From offset"], ["time", "From time"]];
const FIRST_PAGE = { before: null, after: null };

/** @type {Reading | null} */
let reading = null;
/** Requests run one after the other, so that typing cannot use up the node's turns. */
let queue = Promise.resolve();

/**
 * The API's parameters for a link.
 * @param {URLSearchParams} query
 */
function requestOf(query) {
  const request = new URLSearchParams();
  for (const name of ["topic", "partition", "filter", "isolation", "before", "after"]) {
    if (query.get(name)) request.set(name, query.get(name) ?? "");
  }
  const from = query.get("from");
  // A year that is still being typed is before 1970.
  if (from === "time") request.set(from, String(Math.max(Number(query.get("at")), 0)));
  else if (from === "offset") request.set(from, query.get("at")?.trim() || "0");
  else if (from) request.set("from", from);
  return request;
}

/** @param {URLSearchParams} query */
function isLive(query) {
  return query.get("live") === "true" && !["from", "before", "after"].some((name) => query.has(name));
}

/** @param {URLSearchParams} query */
function isNewestFirst(query) {
  return (query.get("from") ?? "newest") === "newest" && !query.has("offset") && !query.has("time");
}

/** @param {Error | null} error */
function statusOf(error) {
  return error instanceof Refusal || error instanceof Denial ? error.status : null;
}

function redraw() {
  dispatchEvent(new Event("redraw"));
}

/**
 * Runs `work` after the earlier requests, unless the user has gone elsewhere by then.
 * @param {Reading} mine
 * @param {() => Promise<void>} work
 */
function enqueue(mine, work) {
  queue = queue.then(() => (mine === reading ? work().then(redraw) : undefined)).catch(reportError);
}

/**
 * Reads the page of the link, or with `isTail` the records since the last response.
 * @param {Reading} mine
 * @param {boolean} isTail
 */
function load(mine, isTail) {
  mine.isLoading = true;
  enqueue(mine, async () => {
    const request = new URLSearchParams(mine.request);
    const since = isTail ? mine.page?.newer : null;
    if (since) request.set("since", since);
    try {
      /** @type {RecordPage} */
      const page = await get(`records?${request}`, TIMEOUT_MS);
      if (since) prepend(mine, page);
      else replace(mine, page);
      [mine.page, mine.error] = [page, null];
    } catch (error) {
      mine.error = /** @type {Error} */ (error);
      // A user who has lost the right to read no longer sees the records.
      const isLost = [401, 403, 404, 410].includes(statusOf(mine.error) ?? 0);
      if (isLost || !mine.page) [mine.page, mine.records] = [null, []];
      if (isLost) [mine.open, mine.whole].forEach((known) => known.clear());
    }
    mine.isLoading = false;
  });
}

/**
 * @param {Reading} mine
 * @param {RecordPage} page
 */
function replace(mine, page) {
  mine.records = page.is_newest_first === isNewestFirst(mine.request) ? page.records : page.records.reverse();
  [mine.older, mine.hasFollowed] = [page.has_older ? page.older : null, false];
  mine.skipped.clear();
}

/**
 * @param {Reading} mine
 * @param {RecordPage} page
 */
function prepend(mine, page) {
  const fresh = new Set(page.records.map(keyOf));
  const kept = mine.records.filter((record) => !fresh.has(keyOf(record)));
  // The mark stands above the records that were there before, or else at the end.
  const below = kept.length ? keyOf(kept[0]) : "";
  if (page.skipped) mine.skipped.set(below, (mine.skipped.get(below) ?? 0) + page.skipped);
  const all = [...page.records, ...kept];
  if (all.length > MAX_TAIL_RECORDS) mine.older = null;
  [mine.records, mine.hasFollowed] = [all.slice(0, MAX_TAIL_RECORDS), true];
  const shown = new Set(["", ...mine.records.map(keyOf)]);
  for (const known of [mine.skipped, mine.open, mine.whole]) {
    for (const key of known.keys()) if (!shown.has(key)) known.delete(key);
  }
}

/**
 * Loads more of a record that was cut.
 * @param {Reading} mine
 * @param {StoredRecord} record
 */
function loadWhole(mine, record) {
  const { partition, offset } = record;
  const topic = mine.request.get("topic") ?? "";
  const request = new URLSearchParams({ topic, partition: `${partition}`, offset: `${offset}`, limit: "1", bytes: `${OPEN_BYTES}` });
  enqueue(mine, async () => {
    /** @type {Promise<RecordPage>} */
    const asked = get(`records?${request}`, TIMEOUT_MS);
    const whole = await asked.then(
      ({ records: [found], partitions: [{ error }] }) =>
        found?.offset === offset && found.time_ms === record.time_ms ? found : (error ?? "the record is no longer in the log"),
      (error) => String(error.message),
    );
    if (mine.open.has(keyOf(record))) mine.whole.set(keyOf(record), whole);
  });
}

/**
 * @param {Reading} mine
 * @param {StoredRecord} record
 */
function item({ open, whole }, record) {
  const more = whole.get(keyOf(record));
  const shown = typeof more === "object" ? more : record;
  const note = () => {
    if (more === undefined) return ["Loading the rest."];
    if (typeof more === "string") return ["Cannot load the rest: ", h("bdi", {}, more), "."];
    return [`The page shows up to ${bytes(OPEN_BYTES)} and 100 headers. `, h("code", {}, "rivven-node topic consume"), " prints all of a record."];
  };
  return recordItem(shown, open.has(keyOf(record)), isCut(shown) && h("p", { class: "note" }, note()));
}

/**
 * @param {Reading} mine
 * @param {string} key
 */
function skipMark({ skipped, request }, key) {
  const number = skipped.get(key);
  const what = request.has("filter") ? "not searched" : "skipped";
  return !!number && h("p", { class: "skipped", "data-key": `skipped ${key}` }, `Up to ${counted(number, "record")} ${what} to keep up`);
}

/** @param {Route} route */
function toolbar({ query }) {
  const from = query.get("from") ?? "";
  const text = (/** @type {string} */ name) => ({ name, value: query.get(name) ?? "", autocomplete: "off" });
  const options = STARTS.map(([value, label]) => h("option", { value, selected: value === from }, label));
  const time = { type: "datetime-local", step: 1, value: query.get("at") ? localTime(Number(query.get("at"))) : "" };
  const filter = { type: "search", placeholder: "Filter by text", "aria-label": "Filter by text", "aria-keyshortcuts": "/" };
  return h(
    "div",
    { class: "toolbar", role: "search", "data-key": "toolbar" },
    h("input", { ...text("filter"), ...filter }),
    h("select", { name: "from", "aria-label": "Where to start" }, options),
    from === "offset" && h("input", { ...text("at"), type: "text", inputmode: "numeric", placeholder: "0", "aria-label": "Offset", "data-key": from }),
    from === "time" && h("input", { ...text("at"), ...time, "aria-label": "Local time", "data-key": from }),
    h("label", { "data-key": "partition" }, "Partition", h("input", { ...text("partition"), type: "text", placeholder: "All" })),
    h(
      "label",
      { "data-key": "isolation", title: "Hide aborted records, and stop at the first open transaction" },
      h("input", { type: "checkbox", name: "isolation", checked: query.get("isolation") === "read_committed" }),
      "Read committed",
    ),
    h("label", { "data-key": "live" }, h("input", { type: "checkbox", name: "live", checked: isLive(query) }), "Live"),
    h("button", { type: "button", name: "reload" }, "Reload"),
  );
}

/**
 * How a control of the toolbar changes the link.
 * @param {string} name
 * @param {string} value
 * @param {string} type of the control
 * @returns {Record<string, string | null>}
 */
export function recordChanges(name, value, type) {
  if (name === "live") return { ...FIRST_PAGE, live: value || null, from: null, at: null };
  if (name === "isolation") return { ...FIRST_PAGE, isolation: value ? "read_committed" : null };
  if (name === "from") {
    const lastHour = Math.floor(Date.now() / 60_000) * 60_000 - 3_600_000;
    return { ...FIRST_PAGE, live: null, from: value || null, at: value === "time" ? String(lastHour) : null };
  }
  return { ...FIRST_PAGE, [name]: (type === "datetime-local" && value ? String(new Date(value).getTime()) : value) || null };
}

/**
 * @param {Route} route
 * @param {Reading} mine
 * @returns {Child[][]}
 */
function notices(route, { page, error, request }) {
  /** @type {Child[][]} */
  const all = [];
  if (error) {
    const status = statusOf(error);
    const newest = status === 410 && h("a", { href: href("records", { topic: request.get("topic") ?? "" }) }, "Show the newest");
    const advice = status === null ? " The page keeps trying." : "";
    all.push(["Cannot read records: ", h("bdi", {}, error.message), `.${advice} `, newest]);
  }
  if (!page) return all;
  /** @type {Map<string, number[]>} */
  const problems = new Map();
  for (const { partition, error } of page.partitions) {
    if (error) problems.set(error, [...(problems.get(error) ?? []), partition]);
  }
  for (const [why, numbers] of [...problems].slice(0, MAX_PROBLEMS)) {
    const which = `partition${numbers.length > 1 ? "s" : ""} ${ranges(numbers)}`;
    all.push([`Records of ${which} are missing: `, h("bdi", {}, why), ". The page keeps trying."]);
  }
  if (problems.size > MAX_PROBLEMS) all.push(["Records of further partitions are missing."]);
  const shown = page.partitions.map(({ partition }) => partition);
  const [next, asked] = [shown[0] + shown.length, request.get("partition")?.split("-").at(-1) ?? Infinity];
  if (next < page.partition_count && next <= Number(asked)) {
    const rest = changed(route, { ...FIRST_PAGE, partition: `${next}-${Math.min(Number(asked), page.partition_count - 1)}` });
    all.push([`These are partitions ${ranges(shown)} of ${count(page.partition_count)}. `, h("a", { href: rest }, "Show the next ones")]);
  }
  if (!page.is_complete && !isLive(route.query)) {
    const further = page.is_newest_first ? "Older" : "Newer";
    all.push([`The node has reached its limit for one request after ${counted(page.searched, "offset")}. “${further}” continues from there.`]);
  }
  return all;
}

/**
 * @param {Route} route
 * @param {RecordPage} page
 */
function nothing({ query }, page) {
  if (page.partitions.every(({ error }) => error)) return "No partition can be read now.";
  if (isLive(query)) return query.get("filter") ? "Waiting for records that match." : "Waiting for records.";
  if (page.partitions.every(({ log_start: start, end }) => start === end)) return "There are no records.";
  if (query.get("filter") && page.searched) return `Nothing matches the filter in ${counted(page.searched, "offset")}.`;
  return page.is_newest_first ? "There are no older records." : "There are no records from here on.";
}

/**
 * @param {Route} route
 * @param {Reading} mine
 * @param {RecordPage} page
 */
function pager(route, { records, older, hasFollowed, request }, page) {
  const [{ log_start: start, end }, ...others] = page.partitions;
  const held = !others.length && start !== null && end !== null && end > start && `the partition has offsets ${start}–${end - 1}`;
  const order = isNewestFirst(request) ? "newest first" : "oldest first";
  const facts = [`${counted(records.length, "record")}, ${order}`, held, isLive(route.query) && "following"];
  /** @type {[string, string, string | null][]} */
  const steps = [["Newer", "after", page.has_newer && !hasFollowed ? page.newer : null], ["Older", "before", older]];
  // A link that leads nowhere stays a link, so that it keeps the focus.
  const links = (isNewestFirst(request) ? steps : steps.reverse()).map(([text, side, cursor]) => {
    const target = changed(route, cursor ? { ...FIRST_PAGE, live: null, [side]: cursor } : {});
    return h("a", { href: target, "aria-disabled": String(!cursor) }, text);
  });
  return h("nav", { class: "pager", "aria-label": "Pages" }, h("span", {}, facts.filter(Boolean).join(" · ")), links);
}

/**
 * @param {Route} route
 * @param {Reading} mine
 */
function content(route, mine) {
  const { page, records, error } = mine;
  const notes = notices(route, mine).map((text) => h("p", { class: "notice warning" }, text));
  const rows = records.flatMap((record) => [skipMark(mine, keyOf(record)), item(mine, record)]);
  const list = h("div", { class: "records", "data-key": `records ${mine.request}`, "aria-busy": String(!page) }, recordsHead(), rows, skipMark(mine, ""));
  return [
    h("div", { role: "status", "data-key": "notices" }, notes),
    records.length ? list : page ? empty(nothing(route, page)) : !error && empty("Reading."),
    page && pager(route, mine, page),
  ];
}

/** @type {View} */
export async function records({ query }) {
  const request = requestOf(query);
  if (String(reading?.request) !== String(request) || !reading) {
    // The old records stay until the new ones arrive, so that the page does not jump.
    const records = reading && reading.request.get("topic") === request.get("topic") ? reading.records : [];
    const state = { skipped: new Map(), open: new Set(), whole: new Map(), hasFollowed: false, isLoading: false };
    reading = { ...state, request, records, page: null, older: null, error: null };
    load(reading, false);
  }
  const mine = reading;
  // A denial is not repeated, because each would be in the audit log.
  const status = statusOf(mine.error);
  const hasFailed = mine.error ? status === null || status >= 429 : mine.page?.partitions.some(({ error }) => error);
  const isDue = isLive(query) ? ![400, 401, 403].includes(status ?? 0) : hasFailed;
  if (isDue && !mine.isLoading) load(mine, isLive(query));
  return (overview, route) => [
    heading(route, "Records", overview),
    h("section", { class: "card", "data-key": "records" }, toolbar(route), content(route, mine)),
  ];
}

// A link that is followed later shows the records of that time.
addEventListener("hashchange", () => {
  if (!location.hash.startsWith("#/records")) reading = null;
});

addEventListener("click", ({ target }) => {
  if (target instanceof HTMLButtonElement && target.name === "reload" && reading && !reading.isLoading) load(reading, false);
});

// This event does not bubble.
addEventListener(
  "toggle",
  ({ target }) => {
    if (!reading || !(target instanceof HTMLDetailsElement)) return;
    const record = reading.records.find((record) => keyOf(record) === target.dataset.key);
    if (!record || target.open === reading.open.has(keyOf(record))) return;
    if (target.open) reading.open.add(keyOf(record));
    else [reading.open, reading.whole].forEach((known) => known.delete(keyOf(record)));
    if (target.open && isCut(record)) loadWhole(reading, record);
    redraw();
  },
  { capture: true },
);
