//! The whole service, on clusters of one node in memory.

mod damage;
mod loans;
mod markers;
mod model;
mod node;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::task::JoinSet;

use self::node::TestNode;
use super::*;
use crate::sim::MemoryStore;
use crate::{BlobError, BlobStore, Bytes, TopicName};

/// A bucket that can refuse to serve single objects.
#[derive(Debug)]
struct Store {
    objects: MemoryStore,
    refused: Mutex<BTreeSet<String>>,
    /// A folder that takes no new object.
    read_only: OnceLock<String>,
}

type Done<'a, T> = BoxFuture<'a, std::result::Result<T, BlobError>>;

impl BlobStore for Store {
    fn create<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> Done<'a, ()> {
        if self.read_only.get().is_some_and(|it| name.starts_with(it)) {
            return Box::pin(async { Err(BlobError::Unavailable("403".to_owned())) });
        }
        self.objects.create(name, parts)
    }

    fn read<'a>(&'a self, name: &'a str, range: Option<Range<u64>>) -> Done<'a, Bytes> {
        if self.refused.lock().unwrap().contains(name) {
            return Box::pin(async move { Err(BlobError::Unavailable(format!("{name}: 403"))) });
        }
        self.objects.read(name, range)
    }

    fn list<'a>(
        &'a self,
        folder: &'a str,
        visit: &'a mut (dyn FnMut(&str) + Send),
    ) -> Done<'a, ()> {
        self.objects.list(folder, visit)
    }

    fn folders(&self) -> Done<'_, Vec<String>> {
        self.objects.folders()
    }

    fn delete<'a>(&'a self, name: &'a str) -> Done<'a, ()> {
        self.objects.delete(name)
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Harm {
    Lose,
    Flip,
    Refuse,
}

const HARMS: [Harm; 3] = [Harm::Lose, Harm::Flip, Harm::Refuse];

impl Store {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            objects: MemoryStore::new(1),
            refused: Mutex::default(),
            read_only: OnceLock::new(),
        })
    }

    fn names(&self, part: &str) -> Vec<String> {
        let all = self.objects.objects().into_keys();
        all.filter(|name| name.contains(part)).collect()
    }

    /// Returns what the object was.
    fn harm(&self, name: &str, harm: Harm) -> Bytes {
        let before = self.objects.objects()[name].clone();
        let mut flipped = before.to_vec();
        *flipped.last_mut().unwrap() ^= 1;
        match harm {
            Harm::Lose => self.put(name, None),
            Harm::Flip => self.put(name, Some(flipped.into())),
            Harm::Refuse => drop(self.refused.lock().unwrap().insert(name.to_owned())),
        }
        before
    }

    fn put(&self, name: &str, bytes: Option<Bytes>) {
        self.refused.lock().unwrap().remove(name);
        self.objects.tamper(name, bytes);
    }
}

async fn pass(seconds: u64) {
    // sleep-ok: the clock is paused, and the tests check what the tasks do within a given time.
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

struct Cluster {
    node: Arc<TestNode>,
    store: Arc<Store>,
    tasks: JoinSet<()>,
}

impl Cluster {
    async fn start(store: &Arc<Store>, id: u8) -> Self {
        Self::of(store, TestNode::new(id, true)).await
    }

    async fn of(store: &Arc<Store>, node: TestNode) -> Self {
        let node = Arc::new(node);
        let reader = node
            .memory
            .attach(BucketOptions::new(store.clone()))
            .unwrap();
        node.service().set_up().await.unwrap();
        let mut tasks = JoinSet::new();
        tasks.spawn(async move { reader.run().await });
        let mut cluster = Self {
            node,
            store: store.clone(),
            tasks,
        };
        cluster.run(Task::OF_EACH_NODE);
        cluster.run(Task::OF_THE_COORDINATOR);
        pass(1).await;
        cluster
    }

    fn run(&mut self, tasks: &'static [Task]) {
        for task in tasks {
            let node = self.node.clone();
            self.tasks
                .spawn(async move { (task.run)(node.bucket()).await });
        }
    }

    async fn restart(&mut self) {
        self.tasks.shutdown().await;
        *self = Self::of(&self.store, self.node.restarted()).await;
    }

    fn bucket(&self) -> Bucket<'_> {
        self.node.bucket()
    }

    async fn status(&self) -> BucketStatus {
        self.node.service().status().await.unwrap().unwrap()
    }

    async fn until(&self, holds: impl Fn(&BucketStatus) -> bool) -> BucketStatus {
        for _ in 0..1_000 {
            let status = self.status().await;
            if holds(&status) {
                return status;
            }
            pass(1).await;
        }
        panic!("{:?}", self.status().await);
    }

    async fn outcome(&self, after: u64) -> Option<u64> {
        let status = self
            .until(|it| it.newest_backup.max(it.failed_backup) > Some(after))
            .await;
        status.newest_backup.filter(|id| *id > after)
    }

    async fn back_up(&self) -> u64 {
        let after = self.bucket().request_backup(false).await.unwrap();
        let id = self.outcome(after).await;
        let problems = self.status().await.problems;
        id.unwrap_or_else(|| panic!("{problems:?}"))
    }

    async fn verify(&self, id: u64) -> Vec<String> {
        let mut problems = Vec::new();
        let mut next = Some((0, 0));
        while let Some(position) = next {
            let step = self.bucket().verify(id, position).await.unwrap();
            problems.extend(step.problems);
            next = step.next;
        }
        problems
    }

    /// Begins to restore the topic `orders` as `copy`.
    async fn restore(&self, backup: Option<u64>) -> Result<RestorePlan> {
        let options = RestoreOptions {
            backup,
            topic: Some(TopicName::new("orders").unwrap()),
            new_name: Some(TopicName::new("copy").unwrap()),
            ..RestoreOptions::default()
        };
        self.bucket().restore(options).await
    }

    /// Waits for the end of a restore, and returns the offsets of its records.
    async fn restored(&self) -> Vec<i64> {
        self.until(|it| !it.is_restoring).await;
        self.node.offsets("copy").await
    }
}

fn problem(status: &BucketStatus, kind: ProblemKind) -> Option<&BucketProblem> {
    status.problems.iter().find(|it| it.kind == kind)
}
