// Requests to the admin port. The types mirror health/model.rs, admin/details.rs and admin/records/.

/**
 * @typedef {object} Overview
 * @property {string} node
 * @property {string | null} cluster
 * @property {number} time_ms
 * @property {"healthy" | "degraded" | "unhealthy"} verdict
 * @property {{reason: string, since_ms: number | null} | null} stale
 * @property {string | null} controller
 * @property {Finding[]} findings
 * @property {number} more_findings
 * @property {Finding[]} [notices]
 * @property {Totals} totals
 * @property {ClusterNode[]} nodes
 * @property {{rebalancing: boolean, count: number, running: Move[]}} moves
 * @property {Balancer | null} [balancer]
 * @property {Link[]} [mirrors]
 * @property {Bucket | null} [bucket]
 */

/**
 * @typedef {object} Finding
 * @property {string} cause
 * @property {"critical" | "warning"} severity
 * @property {string[]} subjects
 * @property {string} message
 * @property {string} action
 * @property {Finding[]} consequences
 */

/**
 * @typedef {object} ClusterNode
 * @property {string} name
 * @property {number | null} broker
 * @property {string} state
 * @property {string} raft_role
 * @property {string | null} swim
 * @property {boolean} draining
 * @property {string | null} rack
 * @property {string | null} client_address
 * @property {string | null} version
 * @property {number} replicas
 * @property {number} leaders
 * @property {number | null} disk_free_bytes
 * @property {number | null} disk_total_bytes
 * @property {number | null} stored_bytes
 * @property {number | null} bytes_in_per_second
 * @property {number | null} bytes_out_per_second
 */

/**
 * @typedef {object} Partition
 * @property {string} topic
 * @property {number} partition
 * @property {"healthy" | "under_replicated" | "under_min_isr" | "offline"} health
 * @property {string | null} leader
 * @property {string[]} replicas
 * @property {string[]} isr
 * @property {number} min_isr
 * @property {number | null} high_watermark
 * @property {number | null} size_bytes
 */

/**
 * @typedef {object} Transaction
 * @property {string | null} transactional_id
 * @property {number} producer_id
 * @property {number} producer_epoch
 * @property {string} state
 * @property {number | null} started_ms
 * @property {number} age_ms
 * @property {number | null} timeout_ms
 * @property {{topic: string, partition: number}[]} partitions
 * @property {number} partition_count
 * @property {string[]} groups
 * @property {number} held_offsets
 * @property {boolean} is_stuck
 */

/**
 * @typedef {{offline_partitions: number, under_min_isr_partitions: number,
 *   under_replicated_partitions: number}} Problems
 * @typedef {{records_per_second: number, bytes_in_per_second: number, bytes_out_per_second: number}} Rates
 * @typedef {Problems & Rates & {topics: number, partitions: number, groups: number, size_bytes: number,
 *   lag: number}} Totals
 * @typedef {Rates & {time_ms: number, lag: number}} Sample
 * @typedef {{topic: string, partition: number, adding: string[], removing: string[],
 *   size_bytes: number | null}} Move
 * @typedef {Problems & {name: string, partitions: number, replication_factor: number, size_bytes: number,
 *   records: number, records_per_second: number}} Topic
 * @typedef {{name: string, state: string, members: number, lag: number, is_lag_growing: boolean,
 *   is_share_group: boolean, activity?: Activity | null, queue?: QueueCounts | null,
 *   skipped?: number, topics: {topic: string, lag: number}[]}} Group
 * @typedef {{records_per_minute: number | null, last_commit_ms: number | null, rebalances: number}} Activity
 * @typedef {{locked: number, redelivered: number, rejected: number, exhausted: number,
 *   dead_lettered: number}} QueueCounts
 * @typedef {{principal: string | null, may_change: boolean}} Caller
 * @typedef {{topic: string, partition: number, committed: number, high_watermark: number | null,
 *   log_start?: number | null, lag: number | null, time_lag_ms?: number}} Position
 */

/**
 * @typedef {{name: string, value: string, source: string, documentation: string}} Config
 * @typedef {{id: string, instance_id: string | null, client_id: string, host: string,
 *   assignment: {topic: string, partitions: number[]}[] | null}} Member
 * @typedef {{size: number, is_cut: boolean, text?: string, base64?: string}} Field
 * @typedef {{partition: number, offset: number, next_offset: number, time_ms: number | null, key: Field | null,
 *   value: Field | null, headers: {key: Field, value: Field | null}[], header_count: number,
 *   error: string | null}} StoredRecord
 * @typedef {{records: StoredRecord[], is_newest_first: boolean, is_complete: boolean, searched: number,
 *   skipped: number, older: string, newer: string, has_older: boolean, has_newer: boolean, partition_count: number,
 *   partitions: {partition: number, log_start: number | null, end: number | null, error: string | null}[]}} RecordPage
 */

/**
 * @template T
 * @typedef {{total: number, offset: number, items: T[], group?: Group | null}} Page
 */

/** How long the node may take to respond. */
const TIMEOUT_MS = 5000;

class Failure extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** The node has responded that the request is wrong. */
export class Refusal extends Failure {}

/** The node responds, but does not serve this user now. */
export class Denial extends Failure {}

/**
 * The JSON of `api/PATH`. The URL is relative, so the page also works below a proxy's prefix.
 * @template T
 * @param {string} path
 * @returns {Promise<T>}
 */
export async function get(path, timeoutMs = TIMEOUT_MS) {
  // Unlike the document's base URL, this has no user name and password, which fetch refuses.
  const url = new URL(`api/${path}`, location.origin + location.pathname);
  const response = await fetch(url, { signal: AbortSignal.timeout(timeoutMs) });
  if (response.ok) return response.json();
  const { status, headers } = response;
  const text = (await response.text()).trim() || response.statusText;
  if ([401, 403, 429].includes(status) || headers.get("rivven-error") === "not-loaded") throw new Denial(status, text);
  throw status < 500 ? new Refusal(status, text) : new Error(text);
}

/**
 * @typedef {{partition: string, from: string | null, to: string, reason: string, is_leadership: boolean,
 *   bytes: number | null, copied_bytes: number}} BalancerMove
 * @typedef {{mode: string, is_paused: boolean, running: BalancerMove[], running_count: number, planned: BalancerMove[],
 *   planned_count: number, bytes_left: number, seconds_left: number | null, waits: {message: string}[]}} Balancer
 */

/**
 * @typedef {{name: string, state: string, topic_count: number, lag_records: number | null, lag_seconds: number | null,
 *   offsets_age_seconds: number | null, bytes_per_second: number, seconds_left: number | null}} Link
 */

/**
 * @typedef {{folder: string, tiered_bytes: number, pending_bytes: number, newest_backup_age_seconds: number | null,
 *   restoring_partitions: number}} Bucket
 */
