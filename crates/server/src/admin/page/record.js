// One record: a line, and below it the key, the headers and the value. All content becomes text nodes.

import { badge, h } from "./dom.js";
import { bytes, count, counted, moment, UNKNOWN } from "./format.js";

/** @import { Field, StoredRecord } from "./api.js" */
/** @import { Child } from "./dom.js" */

/** How much of a key or value a record's line holds. */
const LINE_CHARS = 300;
const HEX_ROW_BYTES = 16;
/** Longer JSON is indented but not coloured, which would take too many elements. */
const MAX_COLOURED_CHARS = 32_768;
/** Deeper levels of JSON are not indented further. */
const MAX_INDENT = 24;
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s"{}[\],:]+/g;

/** @param {string} base64 */
function decode(base64) {
  return Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
}

/** @param {Uint8Array} part */
function hex(part) {
  return Array.from(part, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
}

/**
 * Rows of a position, bytes in hexadecimal, and those of them that are printable ASCII.
 * @param {Uint8Array} all
 */
function hexDump(all) {
  const rows = [];
  for (let at = 0; at < all.length; at += HEX_ROW_BYTES) {
    const row = all.subarray(at, at + HEX_ROW_BYTES);
    const ascii = String.fromCharCode(...row).replace(/[^ -~]/g, ".");
    rows.push(`${at.toString(16).padStart(5, "0")}  ${hex(row).padEnd(3 * HEX_ROW_BYTES)} ${ascii}`);
  }
  return rows.join("\n");
}

/**
 * Indents an object or array, or returns null for any other text. It changes only white space:
 * parsing and printing would round large numbers, reorder keys and drop repeated ones.
 * @param {string} text
 * @returns {Child[] | null}
 */
function indented(text) {
  try {
    if (!/^\s*[{[]/.test(text)) return null;
    JSON.parse(text);
  } catch {
    return null;
  }
  const tokens = text.match(JSON_TOKEN) ?? [];
  const isColoured = text.length <= MAX_COLOURED_CHARS;
  /** @type {Child[]} */
  const parts = [];
  let [plain, depth] = ["", 0];
  const newLine = () => `\n${"  ".repeat(Math.min(depth, MAX_INDENT))}`;
  const isEmptyAt = (/** @type {number} */ at) => ["{}", "[]"].includes(tokens[at] + tokens[at + 1]);
  tokens.forEach((token, at) => {
    if (token === "{" || token === "[") {
      depth++;
      plain += isEmptyAt(at) ? token : token + newLine();
    } else if (token === "}" || token === "]") {
      depth--;
      plain += isEmptyAt(at - 1) ? token : newLine() + token;
    } else if (token === "," || token === ":") {
      plain += token === "," ? `,${newLine()}` : ": ";
    } else if (isColoured) {
      const kind = tokens[at + 1] === ":" ? "key" : token.startsWith('"') ? "string" : "literal";
      parts.push(plain, h("span", { class: `json-${kind}` }, token));
      plain = "";
    } else {
      plain += token;
    }
  });
  return [...parts, plain];
}

/**
 * What is shown of a field, kept because the page is drawn again at every refresh.
 * @type {WeakMap<Field, {kind: string, content: Element}>}
 */
const formatted = new WeakMap();

/** @param {Field} field */
function format(field) {
  const { text, base64 = "", is_cut: isCut } = field;
  if (text === undefined) return { kind: "binary", content: h("pre", { class: "hex", tabindex: 0 }, hexDump(decode(base64))) };
  const json = isCut ? null : indented(text);
  return { kind: json ? "JSON" : "text", content: h("pre", { tabindex: 0 }, json ?? text) };
}

/**
 * @param {string} title
 * @param {Field | null} field
 * @param {string} absent what stands for null
 */
function block(title, field, absent) {
  if (!field?.size) return [h("h3", {}, title, " ", h("small", {}, field ? "empty" : absent))];
  const { kind, content } = formatted.get(field) ?? format(field);
  formatted.set(field, { kind, content });
  const note = `${kind}, ${bytes(field.size)}${field.is_cut ? ", of which the start is shown" : ""}`;
  return [h("h3", {}, title, " ", h("small", {}, note)), content.cloneNode(true)];
}

/**
 * A field within a line.
 * @param {Field | null} field
 * @param {number} maxChars
 * @returns {Child[]}
 */
function inline(field, maxChars) {
  if (!field?.size) return [h("i", {}, field ? "empty" : "null")];
  const text = field.text ?? hex(decode(field.base64 ?? "").subarray(0, maxChars));
  const rest = field.is_cut || text.length > maxChars ? "…" : "";
  return [field.text === undefined && badge("plain", "binary"), h("bdi", {}, text.slice(0, maxChars) + rest)];
}

/** @param {StoredRecord} record */
function headerList({ headers, header_count: total }) {
  const note = total > headers.length ? `the first ${headers.length} of ${count(total)}` : total ? count(total) : "none";
  const pairs = headers.flatMap(({ key, value }) => [h("dt", {}, inline(key, Infinity)), h("dd", {}, inline(value, Infinity))]);
  return [h("h3", {}, "Headers ", h("small", {}, note)), total > 0 && h("dl", { class: "headers" }, pairs)];
}

/**
 * Whether the node has left out a part of the record.
 * @param {StoredRecord} record
 */
export function isCut({ key, value, headers, header_count: total }) {
  const fields = [key, value, ...headers.flatMap((header) => [header.key, header.value])];
  return total > headers.length || fields.some((field) => field?.is_cut);
}

/** @param {StoredRecord} record */
export function keyOf({ partition, offset }) {
  return `${partition}:${offset}`;
}

/**
 * @param {StoredRecord} record
 * @param {boolean} isOpen
 * @param {Child} note what the open record says about its missing parts
 */
export function recordItem(record, isOpen, note) {
  const { partition, offset, next_offset: next, time_ms: time, key, value, error } = record;
  const preview = error ? [badge("warning", "unreadable"), error] : value ? inline(value, LINE_CHARS) : badge("info", "tombstone");
  const line = h(
    "summary",
    { class: "line" },
    h("span", { class: "time" }, time === null ? UNKNOWN : moment(time)),
    h("span", { class: "number", "data-label": "Partition" }, String(partition)),
    h("span", { class: "number", "data-label": "Offset" }, String(offset)),
    h("span", { class: "content key" }, error ? UNKNOWN : inline(key, LINE_CHARS)),
    h("span", { class: "content value" }, preview),
  );
  const body = () =>
    error
      ? [h("p", {}, `The page cannot show this batch of ${counted(next - offset, "offset")}: ${error}. Try `, h("code", {}, "rivven-node topic consume"), ".")]
      : [...block("Key", key, "null"), ...headerList(record), ...block("Value", value, "null, a tombstone"), note];
  return h("details", { class: "record", "data-key": keyOf(record), open: isOpen }, line, isOpen && h("div", { class: "body" }, body()));
}

export function recordsHead() {
  const titles = ["Time", "Partition", "Offset", "Key", "Value"];
  const cells = titles.map((title, index) => h("span", { class: index === 1 || index === 2 ? "number" : null }, title));
  return h("div", { class: "line head", "aria-hidden": "true", "data-key": "head" }, cells);
}
