//! A cluster of three voters, seen from node-1.

mod evidence;
mod findings;
mod notices;
mod transactions;

use rivven_cluster::coordinator::reports::NodeReport;

use super::*;

const NOW_SECONDS: u64 = 1_800_000_000;

struct Scene {
    standing: Standing,
    nodes: Vec<NodeFacts>,
    partitions: Vec<TroubledPartition>,
    dependent_partitions: BTreeMap<String, usize>,
    groups: Vec<Group>,
    strays: Vec<Stray>,
    stuck: Vec<Stuck>,
    balancer: BalancerStatus,
    transactions: Vec<Transaction>,
}

impl Scene {
    fn healthy() -> Self {
        Self::of(3)
    }

    fn of(count: usize) -> Self {
        let node = |n| NodeFacts {
            is_drained: false,
            name: format!("node-{n}"),
            address: format!("node-{n}:9093"),
            contact: Contact::Reported(Box::default()),
            is_voter: true,
            broker: Some(FencedState::Active),
            client_address: Some(format!("node-{n}:9092")),
            rack: None,
        };
        Self {
            standing: Standing::Current,
            nodes: (1..=count).map(node).collect(),
            partitions: Vec::new(),
            dependent_partitions: BTreeMap::new(),
            groups: Vec::new(),
            strays: Vec::new(),
            stuck: Vec::new(),
            balancer: BalancerStatus::default(),
            transactions: Vec::new(),
        }
    }

    fn node(&mut self, number: usize) -> &mut NodeFacts {
        &mut self.nodes[number - 1]
    }

    fn report(&mut self, number: usize) -> &mut NodeReport {
        match &mut self.node(number).contact {
            Contact::Reported(report) => report,
            other => panic!("{other:?}"),
        }
    }

    /// Adds `count` partitions of `topic` that miss their replica on the node `missing`.
    fn trouble(&mut self, topic: &str, count: u32, health: PartitionHealth, missing: &str) {
        let partition = |index| TroubledPartition {
            topic: TopicName::new(topic).unwrap(),
            index,
            health,
            missing: vec![NodeName::new(missing).unwrap()],
            removed: Vec::new(),
        };
        self.partitions.extend((0..count).map(partition));
    }

    fn findings(&self) -> Vec<Finding> {
        diagnose(&self.facts())
    }

    fn facts(&self) -> Facts<'_> {
        Facts {
            own: "node-1",
            now_ms: NOW_SECONDS * 1_000,
            standing: self.standing.clone(),
            nodes: &self.nodes,
            partitions: &self.partitions,
            dependent_partitions: &self.dependent_partitions,
            groups: &self.groups,
            strays: &self.strays,
            stuck: &self.stuck,
            balancer: Some(&self.balancer),
            mirrors: &[],
            bucket: None,
            transactions: &self.transactions,
            hides_offsets_topic: false,
        }
    }

    /// The verdict and each finding's cause and first subject. `>` marks a consequence.
    fn summary(&self) -> String {
        let findings = self.findings();
        let name = |f: &Finding| format!("{} {}", f.cause.code(), f.subjects[0]);
        let roots = findings.iter().map(|root| {
            let all: Vec<_> = [root]
                .into_iter()
                .chain(&root.consequences)
                .map(name)
                .collect();
            all.join(" > ")
        });
        let roots: Vec<_> = roots.collect();
        format!("{}: {}", verdict(&findings).name(), roots.join(", "))
    }
}
