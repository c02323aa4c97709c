// Polls the node, shows the verdict and the current view, and handles input.

import { ACCESS } from "./access.js";
import { Denial, get, Refusal } from "./api.js";
import { h, show } from "./dom.js";
import { clock, counted } from "./format.js";
import { LISTS } from "./lists.js";
import { overview as overviewView } from "./overview.js";
import { nodeName } from "./parts.js";
import { recordChanges, records } from "./records.js";
import { changed, currentRoute, href } from "./route.js";
import { empty } from "./table.js";

/** @import { Caller, Overview } from "./api.js" */
/** @import { Child } from "./dom.js" */
/** @import { Route } from "./route.js" */

/**
 * A view fetches its data, and returns the function that draws it.
 * @typedef {(route: Route) => Promise<Draw>} View
 * @typedef {(overview: Overview, route: Route) => Child[]} Draw
 */

const REFRESH_MS = 2000;
/** The pause in typing after which the filter is sent. */
const TYPING_MS = 150;
/** If the node repeats one overview for this long, its monitor is stuck. */
const MAX_AGE_MS = 30_000;
const VIEWS = new Map([["", overviewView], ["records", records], ...LISTS, ...ACCESS]);
const TABS = [
  ["", "Overview"],
  ["topics", "Topics"],
  ["partitions", "Partitions"],
  ["groups", "Groups"],
  ["transactions", "Transactions"],
  ["users", "Access"],
];
const VERDICTS = { healthy: ["good", "Healthy"], degraded: ["warning", "Degraded"], unhealthy: ["critical", "Unhealthy"] };
/** The headline and the advice for each status code of a denial. */
const DENIALS = new Map([
  [401, ["Not logged in", "Reload the page to log in."]],
  [403, ["Not allowed", "This page keeps trying."]],
]);

/** The last overview, when it was last received, and when it was first received. */
let known = /** @type {{overview: Overview, at: number, since: number} | null} */ (null);
/** Draws the data that was last received for the current view. */
let draw = /** @type {Draw | null} */ (null);
let shownView = currentRoute().view;
/** Who is logged in. It is requested again after a failed refresh. */
let caller = /** @type {Caller | null} */ (null);
/** Why the node has refused the last refresh. */
let denial = /** @type {Denial | null} */ (null);
let isAnswering = true;
let isPaused = false;
/** Counts the refreshes, so that a late response cannot replace a newer one. */
let round = 0;
let timer = 0;

/** @param {string} id */
function element(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/**
 * The tone, headline and explanation of the banner. Only a current view can be called healthy.
 * @returns {string[]}
 */
function verdict() {
  if (denial) {
    const [headline, advice] = DENIALS.get(denial.status) ?? ["Waiting for the node", "This page keeps trying."];
    return ["critical", headline, `The node says: ${denial.message}. ${advice}`];
  }
  if (!isAnswering) {
    const age = known ? `What you see is from ${clock(known.at)}. ` : "";
    const advice = "Open the admin port of another node, or wait: this page keeps trying.";
    return ["critical", `${known?.overview.node ?? "The node"} is not answering`, age + advice];
  }
  if (!known) return ["plain", "Connecting", ""];
  const { node, stale, controller, findings, more_findings: more } = known.overview;
  if (isPaused) return ["plain", "Paused", `What you see is from ${clock(known.at)}.`];
  if (stale) {
    const since = stale.since_ms === null ? "" : ` It was last current at ${clock(stale.since_ms)}.`;
    return ["critical", "Unhealthy", `The view of ${node} is stale, because ${stale.reason}.${since}`];
  }
  if (known.at - known.since > MAX_AGE_MS) {
    return ["critical", "Unknown", `The view of ${node} is stale: it was last refreshed at ${clock(known.since)}.`];
  }
  const found = findings.length ? counted(findings.length + more, "finding") : "No findings";
  const [from, leader] = [nodeName(known.overview, node), nodeName(known.overview, controller ?? "unknown")];
  return [...VERDICTS[known.overview.verdict], `${found}. Seen from ${from}; the controller is ${leader}.`];
}

function render() {
  const route = currentRoute();
  const own = ACCESS.has(route.view) ? "users" : route.view;
  const tab = route.query.has("topic") ? "topics" : route.query.has("group") ? "groups" : own;
  show(element("nav"), TABS.map(([view, text]) => h("a", { href: href(view), "aria-current": view === tab && "page" }, text)));

  const [tone, headline, detail] = verdict();
  const link = route.view !== "" && !!known?.overview.findings.length && h("a", { href: href("") }, "Show findings");
  show(element("verdict"), [h("div", { class: `verdict ${tone}` }, h("h1", {}, headline), h("p", {}, detail, " ", link))]);
  document.title = known ? `${headline} · ${known.overview.node} · Rivven` : "Rivven";
  show(element("user"), [caller?.principal ? `${caller.principal.replace(/^User:/, "")}${caller.may_change ? "" : " (read only)"}` : null]);
  show(element("updated"), [known && `Updated ${clock(known.at)}`]);
  show(element("pause"), [isPaused ? "Resume" : "Pause"]);

  const isOld = !isAnswering || !!known?.overview.stale || (!!known && known.at - known.since > MAX_AGE_MS);
  element("main").classList.toggle("old", isOld);
  const waiting = empty(isAnswering ? "Loading." : "This view needs a response from the node.");
  show(element("view"), known && draw ? draw(known.overview, route) : [waiting]);
}

/**
 * Loads a view. If the link is wrong, the view says why.
 * @param {Route} route
 * @returns {Promise<Draw>}
 */
async function load(route) {
  try {
    const view = VIEWS.get(route.view);
    if (!view) throw new Refusal(404, `there is no view "${route.view}"`);
    return await view(route);
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    const back = () => h("a", { href: href("") }, "Go to the overview");
    return () => [h("section", { class: "card" }, empty("Cannot show this link: ", h("bdi", {}, error.message), ". ", back()))];
  }
}

async function refresh() {
  clearTimeout(timer);
  const mine = ++round;
  /** @type {Promise<Overview>} */
  const asked = get("overview");
  /** @type {Caller | Promise<Caller>} */
  const who = caller ?? get("whoami");
  const responses = await Promise.all([asked, load(currentRoute()), who]).catch((error) => (error instanceof Denial ? error : null));
  if (mine !== round) return;
  denial = responses instanceof Denial ? responses : null;
  isAnswering = Array.isArray(responses);
  caller = null;
  // A user who has lost the right to read no longer sees the old data.
  if (denial && DENIALS.has(denial.status)) known = null;
  if (Array.isArray(responses)) {
    const [overview, drawn] = responses;
    caller = responses[2];
    const at = Date.now();
    known = { overview, at, since: known?.overview.time_ms === overview.time_ms ? known.since : at };
    draw = drawn;
  }
  // Each retry with an old password would be a failed login in the audit log.
  if (!isPaused && !document.hidden && denial?.status !== 401) timer = setTimeout(refresh, REFRESH_MS);
  render();
}

/** @param {string} theme a value of the CSS property color-scheme */
function setTheme(theme) {
  document.documentElement.style.colorScheme = theme;
  /** @type {HTMLSelectElement} */ (element("theme")).value = theme;
}

addEventListener("hashchange", () => {
  if (currentRoute().view !== shownView) {
    shownView = currentRoute().view;
    draw = null;
    // The link that was followed disappears with its view.
    if (element("main").contains(document.activeElement)) element("main").focus();
    scrollTo(0, 0);
  }
  render();
  refresh();
});

addEventListener("redraw", render);

// A tab in the background does not poll.
document.addEventListener("visibilitychange", () => {
  if (!document.hidden && !isPaused) refresh();
});

element("view").addEventListener("input", ({ target }) => {
  if (!(target instanceof HTMLInputElement || target instanceof HTMLSelectElement)) return;
  const { name, type } = target;
  const value = type === "checkbox" ? (target.matches(":checked") ? "true" : "") : target.value;
  const route = currentRoute();
  const changes = route.view === "records" ? recordChanges(name, value, type) : { [name]: value || null, offset: null };
  history.replaceState(null, "", changed(route, changes));
  clearTimeout(timer);
  round++;
  timer = setTimeout(refresh, TYPING_MS);
});

addEventListener("keydown", (event) => {
  const filter = document.querySelector("input[type=search]");
  if (event.key === "/" && filter instanceof HTMLElement && event.target !== filter) {
    event.preventDefault();
    filter.focus();
  }
});

element("skip").addEventListener("click", () => element("main").focus());

element("pause").addEventListener("click", () => {
  isPaused = !isPaused;
  refresh();
});

element("theme").addEventListener("change", ({ target }) => {
  const theme = /** @type {HTMLSelectElement} */ (target).value;
  setTheme(theme);
  localStorage.setItem("theme", theme);
});

render();
refresh();
// Last, because a browser that blocks storage throws here.
setTheme(localStorage.getItem("theme") ?? "light dark");
