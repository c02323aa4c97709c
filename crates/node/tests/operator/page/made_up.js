// Runs before the page and answers its requests with a made-up cluster: 10,000 partitions, and markup in
// every text that a node could send. A test changes `madeUp` to change the next response.

const markup = (field) => `<img src=x onerror=alert('${field}')>`;
const finding = (cause, consequences) => ({
  cause,
  severity: "critical",
  subjects: [markup("subject")],
  message: `The client ${markup("client")} ${"x".repeat(200)}`,
  action: `Run \`${markup("action")}\`.`,
  consequences,
});
const problems = { offline_partitions: 0, under_min_isr_partitions: 0, under_replicated_partitions: 3 };
const rates = (n) => ({ records_per_second: n, bytes_in_per_second: 1000 * n, bytes_out_per_second: 500 * n });

globalThis.madeUp = {
  whoami: { principal: `User:${markup("user")}`, may_change: false },
  overview: {
    node: "node-1",
    verdict: "unhealthy",
    stale: null,
    controller: "node-1",
    findings: [finding("node_down", [finding("under_min_isr", [])])],
    more_findings: 0,
    notices: [{ ...finding("open_port", []), severity: "warning" }],
    totals: { ...problems, topics: 1, partitions: 10_000, size_bytes: 2 ** 40 },
    nodes: ["up", "joining", "down"].map((state, index) => ({
      name: `node-${[1, 10, 2][index]}`,
      broker: index,
      state,
      raft_role: index ? "voter" : "leader",
      swim: "alive",
      draining: false,
      rack: markup("rack"),
      client_address: markup("address"),
      version: markup("version"),
      replicas: 10_000,
      leaders: 3333,
      disk_free_bytes: 2 ** 30,
      disk_total_bytes: 2 ** 32,
      stored_bytes: 2 ** 31,
      bytes_in_per_second: 2 ** 20,
      bytes_out_per_second: null,
    })),
    moves: {
      rebalancing: true,
      count: 7,
      running: [{ topic: "big", partition: 1, adding: ["node-3"], removing: ["node-2"], size_bytes: 1536 }],
    },
  },
  history: { samples: Array.from({ length: 60 }, (_, n) => ({ time_ms: 5000 * n, lag: 100 * n, ...rates(n) })) },
  topics: [
    { ...problems, ...rates(1), name: markup("topic"), partitions: 10_000, replication_factor: 3, size_bytes: 0, records: 0 },
  ],
  groups: ["first", "second", "g".repeat(1000)].map((name) => ({
    name,
    state: "Stable",
    members: 1,
    lag: 5,
    is_lag_growing: true,
    topics: name === "first" ? [{ topic: "orders-of-today", lag: 5 }] : [],
  })),
  transactions: [markup("id").padEnd(200, "x"), null].map((id, producer) => ({
    transactional_id: id,
    producer_id: producer,
    producer_epoch: 0,
    state: id ? "Ongoing" : "Unknown",
    age_ms: 240_000,
    timeout_ms: id && 900_000,
    partitions: [0, 1].map((partition) => ({ topic: "big", partition })),
    partition_count: 100,
    groups: [markup("group")],
    held_offsets: 12,
    is_stuck: true,
  })),
  members: [
    {
      id: "m".repeat(200),
      instance_id: markup("instance"),
      client_id: markup("client"),
      host: "/192.0.2.1",
      assignment: [{ topic: "big", partitions: [0, 1, 2, 7] }],
    },
  ],
  records: {
    records: [null, markup("error")].map((error, offset) => {
      const field = { size: 900, is_cut: false, text: markup("field").padEnd(900, "x") };
      const place = { partition: 0, offset, next_offset: offset + 1, time_ms: 2 ** 63 };
      return { ...place, key: field, value: field, headers: [], header_count: 0, error };
    }),
    is_newest_first: true,
    is_complete: true,
    partitions: [null, "no leader", "no leader"].map((error, partition) => ({ partition, log_start: 0, end: 2, error })),
    partition_count: 10_000,
  },
  partitions: Array.from({ length: 10_000 }, (_, partition) => ({
    topic: "big",
    partition,
    health: "healthy",
    leader: "node-1",
    replicas: ["node-1", "node-2", "node-3"],
    isr: ["node-1", "node-2", "node-3"],
    min_isr: 2,
    high_watermark: partition,
    size_bytes: null,
  })),
};

globalThis.fetch = async (url) => {
  const [path, query] = String(url).split("/api/")[1].split("?");
  const data = globalThis.madeUp[path];
  if (!Array.isArray(data)) return Response.json({ time_ms: Date.now(), ...data });
  const parameters = new URLSearchParams(query);
  const offset = Number(parameters.get("offset"));
  const items = data.slice(offset, offset + Number(parameters.get("limit")));
  return Response.json({ total: data.length, offset, items });
};
