//! The names of the objects.

use crate::{BlobError, BlobStore, Chain, ClusterId, ObjectId, Offset, PartitionId, TopicId};

/// The folders of one cluster. Clusters that share a bucket have no object in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Layout(ClusterId);

/// An object with records, as its name describes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct StoredObject {
    /// [`Chain::cluster`].
    pub cluster: ClusterId,
    /// [`Chain::partition`].
    pub partition: PartitionId,
    /// [`Chain::id`].
    pub chain: u64,
    /// Its id in that chain.
    pub id: ObjectId,
}

impl Layout {
    /// The folder with a small object for each cluster, named by the cluster's id.
    pub const CLUSTERS: &str = "clusters";

    /// The folders of this cluster.
    pub const fn of(cluster: ClusterId) -> Self {
        Self(cluster)
    }

    /// The cluster's object in [`Self::CLUSTERS`].
    pub fn marker(self) -> String {
        format!("{}/{}", Self::CLUSTERS, self.0)
    }

    /// The folder in which each running copy of the cluster leaves a token.
    pub fn owners(self) -> String {
        format!("{}/owners", self.0)
    }

    /// The folder in which restored clusters list the chains that they still read.
    pub fn loans(self) -> String {
        format!("{}/loans", self.0)
    }

    /// The two folders that each have all loans, so that one lost object ends none.
    pub(crate) fn loan_folders(self) -> [String; 2] {
        [self.loans(), format!("{}/loan-copies", self.0)]
    }

    /// The folder of the backups' manifests.
    pub fn backups(self) -> String {
        format!("{}/backups", self.0)
    }

    /// The manifest of a backup.
    pub fn backup(self, id: u64) -> String {
        format!("{}/{id}", self.backups())
    }

    /// The folder of the drafts of unfinished backups.
    pub(crate) fn drafts(self) -> String {
        format!("{}/drafts", self.0)
    }

    /// The note on the cluster from which this one was restored.
    pub(crate) fn origin(self) -> String {
        format!("{}/origin", self.0)
    }

    fn topic(self, topic: TopicId) -> String {
        format!("{}/topics/{topic}", self.0)
    }

    /// Lists a topic's objects, sorted. It leaves out names that no writer has made.
    pub async fn objects(
        self,
        store: &dyn BlobStore,
        topic: TopicId,
    ) -> Result<Vec<StoredObject>, BlobError> {
        let mut objects = Vec::new();
        store
            .list(&self.topic(topic), &mut |name| {
                objects.extend(self.parse(topic, name))
            })
            .await?;
        objects.sort_unstable();
        Ok(objects)
    }

    /// Lists the objects of one chain, sorted.
    pub(crate) async fn siblings(
        store: &dyn BlobStore,
        of: StoredObject,
    ) -> Result<Vec<ObjectId>, BlobError> {
        let layout = Self::of(of.cluster);
        let PartitionId { topic, index, .. } = of.partition;
        let mut ids = Vec::new();
        let mut visit = |name: &str| {
            let object = layout.parse(topic, &format!("{index}/{name}"));
            ids.extend(
                object
                    .filter(|object| object.chain == of.chain)
                    .map(|object| object.id),
            );
        };
        store
            .list(&format!("{}/{index}", layout.topic(topic)), &mut visit)
            .await?;
        ids.sort_unstable();
        Ok(ids)
    }

    fn parse(self, topic: TopicId, name: &str) -> Option<StoredObject> {
        let [index, chain, start, end, nonce] = Vec::from_iter(name.split(['/', '-']))[..] else {
            return None;
        };
        let offset = |text: &str| Offset::new(text.parse().ok()?).ok();
        let hex = |text| u64::from_str_radix(text, 16).ok();
        let mut id = ObjectId::default();
        (id.start, id.end, id.nonce) = (offset(start)?, offset(end)?, hex(nonce)?);
        let partition = PartitionId::new(topic, index.parse().ok()?);
        Some(StoredObject {
            cluster: self.0,
            partition,
            chain: hex(chain)?,
            id,
        })
        .filter(|object| object.name().ends_with(name))
    }
}

impl StoredObject {
    pub(crate) const fn of(chain: &Chain, id: ObjectId) -> Self {
        Self {
            cluster: chain.cluster,
            partition: chain.partition,
            chain: chain.id,
            id,
        }
    }

    /// Its name in the bucket.
    pub fn name(&self) -> String {
        let (topic, index) = (
            Layout(self.cluster).topic(self.partition.topic),
            self.partition.index,
        );
        let (start, end) = (self.id.start.get(), self.id.end.get());
        format!(
            "{topic}/{index}/{:016x}-{start:020}-{end:020}-{:016x}",
            self.chain, self.id.nonce
        )
    }

    /// Its offsets within `chain`, if it has any. A search may also pass through an object that has none.
    pub fn offsets_in(&self, chain: &Chain) -> Option<std::ops::Range<Offset>> {
        let offsets = self.id.start.max(chain.start)..self.id.end.min(chain.end);
        (self.is_within(chain) && !offsets.is_empty()).then_some(offsets)
    }

    /// Whether a reader of `chain` may need it.
    pub fn is_within(&self, chain: &Chain) -> bool {
        *self == Self::of(chain, self.id)
            && chain.start < self.id.end
            && self.id.start < chain.head.end
    }
}
