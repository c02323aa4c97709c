// The scenarios of kafkajs. Arguments: BOOTSTRAP SCENARIO..., or --list.

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import kafkajs from "kafkajs";

const { CompressionTypes, ConfigResourceTypes, ConfigSource, Kafka, Partitioners, logLevel } = kafkajs;

const TIMEOUT_MS = 30_000;
// The wait for a cleaning, a rebalance or a failover.
const PATIENCE_MS = 90_000;
// The timestamp from which the scenarios count. It is recent, so that retention spares the records.
const EPOCH = Date.now() - 600_000;

/** Repeats a call until it gives the wanted result, and fails with the last result if it never does. */
async function eventually(wanted, call) {
  const deadline = Date.now() + PATIENCE_MS;
  for (let pause = 100; Date.now() < deadline; pause = Math.min(2 * pause, 2000)) {
    const value = await Promise.resolve(call()).catch(() => undefined);
    if (JSON.stringify(value) === JSON.stringify(wanted)) return value;
    await sleep(pause);
  }
  throw new Error(`timed out at ${JSON.stringify(await call())}`);
}

async function within(limit, promise) {
  const late = sleep(limit).then(() => Promise.reject(new Error(`timed out after ${limit} ms`)));
  return Promise.race([promise, late]);
}

/** The name of the protocol's error code, or else that of the innermost error. */
function errorName(error) {
  const inner = error.errors?.[0] ?? error.groups?.[0]?.error ?? error.cause;
  return error.type ?? (inner ? errorName(inner) : error.message);
}

/** `count` records for each partition, one second apart. */
function numbered(partitions, count) {
  return Array.from({ length: partitions * count }, (_, n) => {
    const i = n % count;
    const timestamp = String(EPOCH + 1000 * i);
    return { partition: Math.floor(n / count), key: `k${i}`, value: `v${i}`, headers: { h: `é${i}` }, timestamp };
  });
}

function show(records) {
  return records.map((r) => `${r.offset}:${r.key}=${r.value},${r.headers.h}@${r.timestamp - EPOCH}`);
}

/** One running scenario. */
class Run {
  #readers = 0;

  constructor(bootstrap, scenario, settings = {}) {
    this.scenario = scenario;
    const retry = { retries: 40, maxRetryTime: 1000 };
    const brokers = bootstrap.split(",");
    this.kafka = new Kafka({ brokers, logLevel: logLevel.NOTHING, connectionTimeout: 10_000, retry, ...settings });
    this.admin = this.kafka.admin();
  }

  report(event) {
    console.log(JSON.stringify({ scenario: this.scenario, ...event }));
  }

  /** Reports the result of a call that Kafka serves. */
  async step(step, call, refused = false) {
    try {
      const value = JSON.stringify((await within(2 * PATIENCE_MS, call())) ?? "ok");
      this.report({ step, value, detail: "", refused });
    } catch (error) {
      this.report({ step, value: `error ${errorName(error)}`, detail: error.message, refused });
    }
  }

  /** Reports the result of a call that Kafka refuses. */
  refused(step, call) {
    return this.step(step, call, true);
  }

  name(suffix) {
    return `kafkajs-${this.scenario}-${suffix}`;
  }

  create(topic, numPartitions, configs = {}) {
    const configEntries = Object.entries(configs).map(([name, value]) => ({ name, value }));
    const topics = [{ topic, numPartitions, replicationFactor: 3, configEntries }];
    return this.admin.createTopics({ topics, waitForLeaders: false, timeout: TIMEOUT_MS });
  }

  /** Creates a topic, and waits until its leaders answer. */
  async topic(suffix, partitions, configs) {
    const topic = this.name(suffix);
    // Creating refreshes the metadata, which fails on a broker that does not know the previous topic yet.
    await eventually(true, () => this.create(topic, partitions, configs).then(() => true));
    await eventually(partitions, async () => (await this.admin.fetchTopicOffsets(topic)).length);
    return topic;
  }

  async producer(options = {}) {
    const defaults = { idempotent: true, allowAutoTopicCreation: false, createPartitioner: Partitioners.DefaultPartitioner };
    const producer = this.kafka.producer({ ...defaults, ...options });
    await producer.connect();
    return producer;
  }

  /** Sends with a new producer, and returns the first offset of each partition. */
  async send(topic, messages, compression = CompressionTypes.None) {
    const producer = await this.producer();
    try {
      return (await producer.send({ topic, messages, compression })).map((answer) => answer.baseOffset);
    } finally {
      await producer.disconnect();
    }
  }

  /** A group member that commits what it reads. */
  async join(groupId, topic, options = {}) {
    const consumer = this.kafka.consumer({ groupId, heartbeatInterval: 500, maxWaitTimeInMs: 250, allowAutoTopicCreation: false, ...options });
    const member = { owned: 0, read: new Map(), leave: () => consumer.disconnect() };
    consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => {
      member.owned = payload.memberAssignment[topic]?.length ?? 0;
    });
    await consumer.connect();
    await consumer.subscribe({ topics: [topic], fromBeginning: true });
    await consumer.run({
      eachMessage: async ({ partition, message }) => void member.read.set(`${partition}:${message.offset}`, message),
    });
    return member;
  }

  /** Reads partition 0 up to the offset `last`. */
  async read(topic, last, options) {
    const member = await this.join(this.name(`reader${this.#readers++}`), topic, options);
    await eventually(true, () => member.read.has(`0:${last}`)).finally(member.leave);
    return [...member.read.values()];
  }

  async committed(groupId, topic) {
    const [{ partitions }] = await this.admin.fetchOffsets({ groupId, topics: [topic] });
    return partitions.map(({ offset }) => Number(offset));
  }

  async state(groupId) {
    const listed = (await this.admin.listGroups()).groups.some((group) => group.groupId === groupId);
    const [group] = (await this.admin.describeGroups([groupId])).groups;
    return [listed, group.state, group.members.length];
  }

  async countBrokers() {
    return (await this.admin.describeCluster()).brokers.length;
  }
}

async function producer(run) {
  // kafkajs has no other codec built in.
  for (const codec of ["None", "GZIP"]) {
    const topic = await run.topic(codec, 1);
    await run.step(`${codec} produce`, () => run.send(topic, numbered(1, 8), CompressionTypes[codec]));
    await run.step(`${codec} consume`, async () => show(await run.read(topic, 7)));
    await run.step(`${codec} offset by time`, () => run.admin.fetchTopicOffsetsByTimestamp(topic, EPOCH + 4500));
  }
  const recoded = await run.topic("recoded", 1, { "compression.type": "gzip", "message.timestamp.type": "LogAppendTime" });
  await run.step("recompressed with LogAppendTime", async () => {
    await run.send(recoded, numbered(1, 1));
    return (await run.read(recoded, 0)).map((r) => [String(r.value), Math.abs(r.timestamp - Date.now()) < 300_000]);
  });
  const small = await run.topic("small", 1, { "max.message.bytes": "1000" });
  await run.refused("too large", () => run.send(small, [{ value: "x".repeat(2000) }]));
}

/**
 * Leaves a batch without records, a thinned batch and a tombstone, as the Java scenario does. There is no step with
 * one batch per fetch: kafkajs never gets past a response without records, with Kafka too.
 */
async function compaction(run) {
  const configs = { "cleanup.policy": "compact", "segment.ms": "60000", "min.cleanable.dirty.ratio": "0" };
  const all = numbered(1, 4);
  const end = { ...all[0], key: "end", timestamp: String(EPOCH + 540_000) };
  const topics = {};
  for (const codec of ["None", "GZIP"]) {
    topics[codec] = await run.topic(codec, 1, configs);
    for (const batch of [all, all, [{ ...all[0], value: null }, all[2]], [end]]) {
      await run.send(topics[codec], batch, CompressionTypes[codec]);
    }
  }
  for (const [codec, topic] of Object.entries(topics)) {
    await run.step(`${codec} is cleaned`, () => eventually(5, async () => (await run.read(topic, 10)).length));
    await run.step(`${codec} records`, async () => show(await run.read(topic, 10)));
  }
}

async function groups(run) {
  const [topic, groupId] = [await run.topic("t", 4), run.name("g")];
  await run.send(topic, numbered(4, 3));
  const first = await run.join(groupId, topic);
  await run.step("reads", () => eventually(12, () => first.read.size));
  await run.step("commits", () => eventually([3, 3, 3, 3], () => run.committed(groupId, topic)));
  const second = await run.join(groupId, topic);
  await run.step("two members", () => eventually([2, 2], () => [first.owned, second.owned]));
  await run.step("state", () => eventually([true, "Stable", 2], () => run.state(groupId)));
  await run.send(topic, numbered(4, 1));
  await run.step("the second continues", () => eventually(2, () => second.read.size));
  await second.leave();
  await run.step("the second leaves", () => eventually(4, () => first.owned));
  await first.leave();
  await run.step("empty", () => run.state(groupId));
  await run.step("set offsets", async () => {
    await run.admin.setOffsets({ groupId, topic, partitions: [0, 1, 2, 3].map((partition) => ({ partition, offset: "1" })) });
    return run.committed(groupId, topic);
  });
  await run.step("delete", async () => (await run.admin.deleteGroups([groupId])).map((group) => group.errorCode));
}

async function admin(run) {
  const topic = await run.topic("t", 1, { "retention.ms": "86400000" });
  const resource = { type: ConfigResourceTypes.TOPIC, name: topic };
  await run.send(topic, numbered(1, 10));
  await run.step("brokers", () => run.countBrokers());
  await run.step("list topics", async () => (await run.admin.listTopics()).includes(topic));
  await run.step("create existing", () => run.create(topic, 1));
  await run.refused("create with a bad config", () => run.create(run.name("bad"), 1, { "retention.ms": "soon" }));
  await run.step("alter configs", async () => {
    await run.admin.alterConfigs({ resources: [{ ...resource, configEntries: [{ name: "retention.bytes", value: "5000000" }] }] });
    return eventually(["retention.bytes=5000000"], async () => {
      const [{ configEntries }] = (await run.admin.describeConfigs({ resources: [resource], includeSynonyms: true })).resources;
      return configEntries.filter((e) => e.configSource === ConfigSource.TOPIC_CONFIG).map((e) => `${e.configName}=${e.configValue}`);
    });
  });
  await run.step("delete records", async () => {
    await run.admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: "4" }] });
    return run.admin.fetchTopicOffsets(topic);
  });
  await run.step("list reassignments", () => run.admin.listPartitionReassignments({ topics: [{ topic, partitions: [0] }] }));
  await run.step("create partitions", async () => {
    await run.admin.createPartitions({ topicPartitions: [{ topic, count: 2 }], timeout: TIMEOUT_MS });
    return eventually([3, 3], async () => {
      const { topics } = await run.admin.fetchTopicMetadata({ topics: [topic] });
      return topics[0].partitions.map((partition) => partition.replicas.length);
    });
  });
  await run.step("delete", () => run.admin.deleteTopics({ topics: [topic], timeout: TIMEOUT_MS }));
}

/** A transactional producer, which has fenced the id's earlier one. Sending begins a transaction. */
async function transactor(run, transactionalId, transactionTimeout = 600_000) {
  const sender = await run.producer({ transactionalId, transactionTimeout, maxInFlightRequests: 1 });
  let open = await sender.transaction();
  const current = async () => (open.isActive() ? open : (open = await sender.transaction()));
  return {
    async send(topic, value, second = 0) {
      const messages = [{ ...numbered(1, second + 1)[second], value }];
      return (await (await current()).send({ topic, messages }))[0].baseOffset;
    },
    async sendOffset(consumerGroupId, topic, offset) {
      await (await current()).sendOffsets({ consumerGroupId, topics: [{ topic, partitions: [{ partition: 0, offset }] }] });
    },
    commit: () => open.commit(),
    abort: () => open.abort(),
  };
}

async function transactions(run) {
  const [left, right, timed] = [await run.topic("left", 1), await run.topic("right", 1), await run.topic("timed", 1)];
  // The admin client asks with read_committed.
  const end = async (topic) => (await run.admin.fetchTopicOffsets(topic))[0].high;
  const writer = await transactor(run, left);
  for (const [value, outcome] of [["a", "commit"], ["b", "abort"], ["c", "commit"]]) {
    await run.step(`${outcome} ${value}`, async () => [await writer.send(left, value), await writer.send(right, value), await writer[outcome]()]);
  }
  await run.step("read_committed", async () => show(await run.read(right, 4)));

  await run.send(timed, numbered(1, 2));
  await writer.send(timed, "open", 2);
  await writer.send(timed, "open", 5);
  await writer.send(left, "open");
  await run.send(left, numbered(1, 1));
  await run.step("read_committed while open", async () => show(await run.read(left, 4)));
  await run.step("read_uncommitted while open", async () => show(await run.read(left, 7, { readUncommitted: true })));
  await run.step("end while open", () => end(left));
  await run.step("offset by time while open", () => run.admin.fetchTopicOffsetsByTimestamp(timed, EPOCH + 4000));

  const successor = await transactor(run, left);
  await run.refused("fenced send", () => writer.send(left, "late"));
  await run.refused("fenced commit", writer.commit);
  await run.step("the successor commits", async () => [await successor.send(left, "d"), await successor.commit()]);
  await run.step("records after fencing", async () => show(await run.read(left, 9)));

  await run.refused("a timeout above 15 minutes", () => transactor(run, right, 900_001));
  const expired = await run.topic("expired", 1);
  const slow = await transactor(run, expired, 5000);
  await slow.send(expired, "late");
  await run.step("the broker aborts after the timeout", () => eventually("2", () => end(expired)));
  await run.refused("commit after the timeout", slow.commit);
}

/** kafkajs names no member in a transaction, and has no require_stable. */
async function transactionOffsets(run) {
  const [topic, groupId] = [await run.topic("t", 1), run.name("g")];
  const committed = () => run.committed(groupId, topic);
  const member = await run.join(groupId, topic);
  await eventually(1, () => member.owned);
  const writer = await transactor(run, topic);
  await run.step("send offsets", () => writer.sendOffset(groupId, topic, "1"));
  await run.step("while open", committed);
  await run.step("commit", () => writer.commit().then(() => eventually([1], committed)));
  await member.leave();
  await run.step("send offsets to an empty group", () => writer.sendOffset(groupId, topic, "2"));
  await run.step("abort", () => writer.abort().then(committed));
  await run.send(topic, numbered(1, 3));
  const heir = await run.join(groupId, topic);
  await run.step("the next member continues", () => eventually(["0:1", "0:2"], () => [...heir.read.keys()]));
  await heir.leave();
}

async function oneDown(run) {
  const [topic, groupId] = [await run.topic("t", 3), run.name("g")];
  const sender = await run.producer();
  await sender.send({ topic, messages: numbered(3, 2) });
  const member = await run.join(groupId, topic);
  await run.step("reads", () => eventually(6, () => member.read.size));
  run.report({ kill: true });
  await once(process.stdin, "data");
  await run.step("produce", async () => (await sender.send({ topic, messages: numbered(3, 1) })).map((answer) => answer.baseOffset));
  await run.step("brokers", () => eventually(2, () => run.countBrokers()));
  await run.step("reads on", () => eventually(9, () => member.read.size));
  await run.step("commits", () => eventually([3, 3, 3], () => run.committed(groupId, topic)));
  await run.step("state", () => eventually([true, "Stable", 1], () => run.state(groupId)));
  await run.step("create and produce", async () => run.send(await run.topic("new", 3), numbered(3, 1)));
}

async function logins(run) {
  const file = (name) => readFileSync(`${process.env.COMPAT_CERTIFICATES}/${name}`);
  const tls = (version) => ({ ca: file("ca.pem"), minVersion: version, maxVersion: version });
  const certified = (name, version) => ({ ssl: { ...tls(version), cert: file(`${name}.pem`), key: file(`${name}.key`) } });
  const login = (mechanism, username = "admin", password = "admin-password") => ({ mechanism, username, password });
  const on = (listener, settings) => new Run(process.env[`COMPAT_${listener}`], run.scenario, settings);
  const owner = on("SSL", certified("operator", "TLSv1.3"));
  await owner.admin.connect();
  let topics = 0;
  const create = async () => {
    const topic = run.name(topics++);
    await owner.admin.createTopics({ topics: [{ topic }], waitForLeaders: false, timeout: TIMEOUT_MS });
    await eventually(1, async () => (await owner.admin.fetchTopicOffsets(topic)).length);
    return topic;
  };
  const exchange = async (client) => {
    const topic = await create();
    await client.send(topic, numbered(1, 2));
    return show(await client.read(topic, 1));
  };
  const mechanisms = ["scram-sha-256", "scram-sha-512", "plain"];
  for (const version of ["TLSv1.2", "TLSv1.3"]) {
    for (const mechanism of mechanisms) {
      await run.step(`${mechanism} ${version}`, () => exchange(on("SASL_SSL", { ssl: tls(version), sasl: login(mechanism) })));
    }
    await run.step(`certificate ${version}`, () => exchange(on("SSL", certified("operator", version))));
  }
  await run.step("without TLS", () => exchange(on("SASL_PLAINTEXT", { sasl: login("scram-sha-512") })));
  await run.refused("certificate without rights", async () => {
    const guest = on("SSL", certified("guest", "TLSv1.3")).admin;
    await guest.connect();
    return guest.fetchTopicMetadata({ topics: [await create()] });
  });
  // The message holds the broker's wording, so only the class of the error is compared.
  const connect = (sasl) =>
    on("SASL_SSL", { ssl: tls("TLSv1.3"), sasl }).admin.connect().catch((error) => Promise.reject(Object.assign(error, { type: error.name })));
  for (const mechanism of mechanisms) {
    await run.refused(`${mechanism} wrong password`, () => connect(login(mechanism, "admin", "wrong")));
    await run.refused(`${mechanism} unknown user`, () => connect(login(mechanism, "nobody")));
  }
  await run.step("across sessions", async () => {
    const settings = { ssl: tls("TLSv1.3"), sasl: login("scram-sha-256"), reauthenticationThreshold: 1500 };
    const [topic, sender] = [await create(), await on("SHORT_SESSIONS", settings).producer()];
    let answer;
    for (const message of numbered(1, 15)) {
      await sleep(500);
      [answer] = await sender.send({ topic, messages: [message] });
    }
    return answer.baseOffset;
  });
}

const SCENARIOS = {
  admin, compaction, groups, "one-down": oneDown, producer, "security-logins": logins,
  "transaction-offsets": transactionOffsets, transactions,
};

async function play(bootstrap, name) {
  const run = new Run(bootstrap, name);
  try {
    await run.admin.connect();
    await SCENARIOS[name](run);
    run.report({ end: "" });
  } catch (error) {
    run.report({ end: String(error) });
  }
}

const [bootstrap, ...names] = process.argv.slice(2);
if (bootstrap === "--list") {
  console.log(Object.keys(SCENARIOS).join("\n"));
} else {
  await Promise.all(names.map((name) => play(bootstrap, name)));
  process.stdout.write("", () => process.exit(0));
}
