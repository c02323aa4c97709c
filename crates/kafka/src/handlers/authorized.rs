//! The operations that a client may perform on a resource (KIP-430). There is no authorizer, so
//! they are all that the resource's type has. Each is the bit at Kafka's `AclOperation` code.

const READ: i32 = 1 << 3;
const WRITE: i32 = 1 << 4;
const CREATE: i32 = 1 << 5;
const DELETE: i32 = 1 << 6;
const ALTER: i32 = 1 << 7;
const DESCRIBE: i32 = 1 << 8;
const CLUSTER_ACTION: i32 = 1 << 9;
const DESCRIBE_CONFIGS: i32 = 1 << 10;
const ALTER_CONFIGS: i32 = 1 << 11;
const IDEMPOTENT_WRITE: i32 = 1 << 12;

const COMMON: i32 = DESCRIBE | DESCRIBE_CONFIGS | ALTER_CONFIGS;
pub(crate) const GROUP: i32 = COMMON | READ | DELETE;
pub(crate) const TOPIC: i32 = GROUP | WRITE | CREATE | ALTER;
pub(crate) const CLUSTER: i32 = COMMON | CREATE | ALTER | CLUSTER_ACTION | IDEMPOTENT_WRITE;

/// The value of an authorized operations field: `all` if the client has asked, else "omitted".
pub(crate) const fn operations(asked: bool, all: i32) -> i32 {
    if asked { all } else { i32::MIN }
}
