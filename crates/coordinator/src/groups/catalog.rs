//! Shows the topics, racks, level, ACLs and group configs of the cluster metadata to the group coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use rivven_consumer_groups::{GroupId, GroupOverrides, TopicCatalog, TopicShape, Viewer};
use rivven_core_types::{Gather as _, RackId, TopicId, TopicName, UnixMillis};
use rivven_metadata::security::{Operation, Principal, ResourceType};
use rivven_metadata::{MetadataLevel, TopicRecord};

use crate::offsets_topic;
use crate::raft::state_watch::StateWatch;

/// The topic catalog, backed by the cluster metadata.
#[derive(Debug, Clone)]
pub(super) struct Catalog(pub(super) StateWatch);

fn shape(topic: &TopicRecord) -> TopicShape {
    TopicShape {
        id: topic.id,
        name: topic.name.clone(),
        partitions: topic.partitions,
    }
}

impl Catalog {
    /// A group can read this topic by its name, but no pattern matches it.
    fn offsets_topic(&self) -> Option<TopicShape> {
        offsets_topic::is_served(&self.0.current()).then(|| TopicShape {
            id: offsets_topic::ID,
            name: offsets_topic::NAME.clone(),
            partitions: 1,
        })
    }
}

impl TopicCatalog for Catalog {
    fn version(&self) -> u64 {
        self.0.current().applied().get()
    }

    fn by_name(&self, name: &TopicName) -> Option<TopicShape> {
        let found = self.0.current().topic(name).map(shape);
        found.or_else(|| self.offsets_topic().filter(|topic| topic.name == *name))
    }

    fn by_id(&self, id: TopicId) -> Option<TopicShape> {
        let found = self.0.current().topic_by_id(&id).map(shape);
        found.or_else(|| self.offsets_topic().filter(|topic| topic.id == id))
    }

    fn all(&self) -> Vec<TopicShape> {
        self.0.current().topics().map(shape).collect()
    }

    fn allows_extensions(&self) -> bool {
        self.0.current().level() >= MetadataLevel::FOURTH
    }

    fn mirrored_until(&self, topic: TopicId) -> Option<UnixMillis> {
        let promoted_at = self.0.current().mirrors().topic(topic)?.promoted_at;
        Some(promoted_at.unwrap_or(UnixMillis(i64::MAX)))
    }

    fn overrides(&self, group: &GroupId) -> GroupOverrides {
        let options = self.0.current().configs().group_options(group.as_str());
        let mut overrides = GroupOverrides::default();
        overrides.session_timeout = options.session_timeout;
        overrides.heartbeat_interval = options.heartbeat_interval;
        overrides.assignment_interval = options.assignment_interval;
        overrides
    }

    fn may_describe(&self, viewer: &Viewer, topic: &TopicName) -> bool {
        let (state, principal) = (self.0.current(), Principal::user(viewer.user()));
        let (operation, resource) = (Operation::Describe, ResourceType::Topic);
        let acls = state.security().acls();
        acls.allows(
            &principal,
            viewer.host(),
            operation,
            resource,
            topic.as_str(),
        )
    }

    fn acl_version(&self) -> Option<u64> {
        let state = self.0.current();
        let acls = state.security().acls();
        (!acls.is_empty()).then(|| acls.version())
    }

    fn racks_version(&self) -> u64 {
        let state = self.0.current();
        let mut hash = DefaultHasher::new();
        for broker in state.brokers() {
            (broker.id, &broker.info.rack).hash(&mut hash);
        }
        for partition in state.partitions() {
            (partition.id, &partition.replicas).hash(&mut hash);
        }
        hash.finish()
    }

    fn racks(&self, id: TopicId) -> Vec<Vec<RackId>> {
        let state = self.0.current();
        let racks: BTreeMap<_, _> = state
            .brokers()
            .filter_map(|b| Some((b.id, b.info.rack.clone()?)))
            .gather();
        let of = |p: &rivven_core_types::PartitionState| {
            let replicas = p.replicas.iter();
            let found: BTreeSet<RackId> = replicas.filter_map(|b| racks.get(b).cloned()).gather();
            found.into_iter().collect()
        };
        state.partitions_of_topic(id).map(of).collect()
    }
}
