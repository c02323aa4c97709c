// Numbers, sizes and times as text.

/** Stands for a value that no node has reported. */
export const UNKNOWN = "–";

const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const ROUNDED = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const CLOCK = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" });
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

/** @param {number | null} value */
export function count(value) {
  return value === null ? UNKNOWN : WHOLE.format(value);
}

/**
 * Three digits, such as 12.3K.
 * @param {number} value
 */
export function compact(value) {
  return COMPACT.format(Math.round(value * 10) / 10);
}

/** @param {number | null} value */
export function bytes(value) {
  if (value === null) return UNKNOWN;
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), UNITS.length - 1);
  const scaled = value / 1024 ** power;
  return `${(power === 0 || scaled >= 100 ? WHOLE : ROUNDED).format(scaled)} ${UNITS[power]}`;
}

/**
 * @param {number} value
 * @param {string} noun
 */
export function counted(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/** @param {number | null} milliseconds */
export function duration(milliseconds) {
  if (milliseconds === null) return UNKNOWN;
  if (milliseconds < 1000) return `${milliseconds} ms`;
  const seconds = Math.floor(milliseconds / 1000);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.floor(seconds / 3600)} h` : `${count(Math.floor(seconds / 86_400))} d`;
}

/**
 * The local time of day.
 * @param {number} milliseconds since 1970
 */
export function clock(milliseconds) {
  return CLOCK.format(milliseconds);
}

/**
 * The local date and time, as an <input> takes it. Empty if no date is that far away.
 * @param {number} milliseconds since 1970
 */
export function localTime(milliseconds) {
  const at = new Date(milliseconds);
  if (Number.isNaN(at.getTime())) return "";
  const pad = (/** @type {number} */ number, digits = 2) => String(number).padStart(digits, "0");
  const date = `${pad(at.getFullYear(), 4)}-${pad(at.getMonth() + 1)}-${pad(at.getDate())}`;
  return `${date}T${pad(at.getHours())}:${pad(at.getMinutes())}:${pad(at.getSeconds())}.${pad(at.getMilliseconds(), 3)}`;
}

/**
 * The local date and time with milliseconds. A producer may set any number.
 * @param {number} milliseconds since 1970
 */
export function moment(milliseconds) {
  return localTime(milliseconds).replace("T", " ") || String(milliseconds);
}
