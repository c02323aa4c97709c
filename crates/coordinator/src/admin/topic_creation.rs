//! Topic creation: checks the partition limit, places the replicas, then commits one command.

use std::time::Duration;

use rivven_core_types::{BoxFuture, BrokerId, TopicId, limits};
use rivven_metadata::{
    Command, CommandResult, ConfigChange, ConfigResource, Configs, MetadataLevel, Rejection,
    TopicConfig, TopicOption, TopicOptions, TopicSpec,
};
use rivven_placement::PlacementError;

use super::configs::MIN_ISR;
use crate::backoff::Backoff;
use crate::environment::blocking;
use crate::error::CoordinatorError;
use crate::node::ClusterCoordinator;
use crate::topics::quota::Reserved;
use crate::topics::{self, NewTopic};

/// Placement of more partitions than this runs on an I/O thread, so that it does not block the
/// caller's runtime.
const MAX_PLACED_INLINE: usize = 1_000;

/// How long a creation waits for the first active broker.
const MAX_ACTIVE_WAIT: Duration = Duration::from_secs(10);

/// The pause before a second placement, in which this node's metadata catches up. It then doubles.
const FIRST_PLACEMENT_PAUSE: Duration = Duration::from_millis(20);

/// The topic id of a dry run. No created topic has it.
const DRY_RUN_ID: TopicId = TopicId::from_bytes([0; 16]);

/// The replicas chosen for each partition, or why placement failed.
type Placed = Result<Vec<Vec<BrokerId>>, CoordinatorError>;

impl ClusterCoordinator {
    /// Creates a topic. Returns once this node has applied it and the partition leaders accept
    /// records. `configs` are overrides under their Kafka names, such as `cleanup.policy`, and may
    /// be empty. They take precedence over the fields of `topic`.
    ///
    /// Below metadata level 4, the limits of [`Self::alter_configs`] apply to `configs`.
    ///
    /// The wait for the leaders takes at most 5 seconds or half of the remaining `deadline`. The
    /// call succeeds even if a leader is down, is slower than that, or runs an older version.
    ///
    /// # Errors
    /// [`CoordinatorError::Rejected`], [`CoordinatorError::Placement`] and
    /// [`CoordinatorError::TooManyPartitions`] changed nothing. After [`CoordinatorError::Propose`]
    /// the topic may still be created.
    pub async fn create_topic_with_configs(
        &self,
        topic: &NewTopic,
        configs: Configs,
        deadline: Duration,
    ) -> Result<TopicId, CoordinatorError> {
        self.create_boxed(topic, configs, deadline).await
    }

    /// Boxed, so that it is compiled once and not in each crate that polls it.
    #[inline(never)]
    fn create_boxed<'a>(
        &'a self,
        topic: &'a NewTopic,
        mut configs: Configs,
        mut deadline: Duration,
    ) -> BoxFuture<'a, Result<TopicId, CoordinatorError>> {
        Box::pin(async move {
            let end = self.now() + deadline;
            if !configs.is_empty() {
                deadline = self.wait_for_due_overrides(deadline).await;
            }
            if let Some((topic, options)) = self.below_level_4(topic, &configs)? {
                let command = |spec: TopicSpec| spec.into_command(options.clone());
                let id = self.create(&topic, deadline, &command).await?;
                // If the metadata level has risen meanwhile, store the configs as overrides too.
                // Those that equal the default would otherwise be lost.
                if !configs.is_empty() && self.cluster_state().level() >= MetadataLevel::FOURTH {
                    let (topic, change) =
                        (ConfigResource::Topic(id), ConfigChange::setting(configs));
                    self.alter_configs(topic, change, end.since(self.now()))
                        .await?;
                }
                return Ok(id);
            }
            if let Some(min_isr) = topic.min_isr {
                configs
                    .entry(MIN_ISR.to_owned())
                    .or_insert_with(|| min_isr.to_string());
            }
            let command = |spec| Command::CreateTopicWithConfigs(spec, configs.clone());
            let id = self.create(topic, deadline, &command).await?;
            self.warn_of_capped_min_isr(id);
            Ok(id)
        })
    }

    /// Returns the topic and its configs in the form of the metadata levels below 4, if such a
    /// level is active and the configs have that form.
    fn below_level_4(
        &self,
        topic: &NewTopic,
        configs: &Configs,
    ) -> Result<Option<(NewTopic, Vec<TopicOption>)>, Rejection> {
        if self.cluster_state().level() >= MetadataLevel::FOURTH {
            return Ok(None);
        }
        let replicas = match topic.assignment.as_deref() {
            Some([first, ..]) => u32::try_from(first.len()).ok(),
            Some([]) | None => topic.replication_factor,
        };
        let replicas = replicas.unwrap_or_else(|| self.config().topic_defaults.replication_factor);
        let given = TopicConfig::new(1, topic.durability, topic.log, TopicOptions::default());
        let change = ConfigChange::setting(configs.clone());
        let older = given.change_below_level_4(&change, replicas, 1)?;
        Ok(older.map(|(settings, options)| {
            let topic = NewTopic {
                min_isr: settings.min_isr.or(topic.min_isr),
                durability: settings.durability.unwrap_or(topic.durability),
                log: settings.apply_to(topic.log),
                ..topic.clone()
            };
            (topic, options)
        }))
    }

    pub(crate) async fn create(
        &self,
        topic: &NewTopic,
        deadline: Duration,
        command: &(dyn Fn(TopicSpec) -> Command + Sync),
    ) -> Result<TopicId, CoordinatorError> {
        let id = TopicId::random(self.ports().entropy.as_ref());
        self.create_as(id, topic, deadline, command).await
    }

    /// Like [`Self::create`]. No earlier call may have used the id.
    pub(crate) async fn create_as(
        &self,
        id: TopicId,
        topic: &NewTopic,
        deadline: Duration,
        command: &(dyn Fn(TopicSpec) -> Command + Sync),
    ) -> Result<TopicId, CoordinatorError> {
        let end = self.now() + deadline;
        let reserved = self.reserve_topic(topic)?;
        let attempt = |left| self.place_and_commit(topic, id, left, command);
        let id = place_until_accepted(topic.assignment.is_none(), deadline, attempt).await?;
        drop(reserved);
        self.wait_for_leaders(id, 0, end.since(self.now())).await;
        Ok(id)
    }

    async fn place_and_commit(
        &self,
        topic: &NewTopic,
        id: TopicId,
        deadline: Duration,
        command: &(dyn Fn(TopicSpec) -> Command + Sync),
    ) -> Result<TopicId, CoordinatorError> {
        let end = self.now() + deadline;
        let replicas = self.place_once_active(topic, MAX_ACTIVE_WAIT.min(deadline / 2));
        let replicas = tokio::time::timeout(deadline, replicas)
            .await
            .map_err(|_| CoordinatorError::NotYet)??;
        let state = self.cluster_state();
        // Check for a colliding topic name. From level 4 on, the state machine does this itself.
        if state.level() < MetadataLevel::FOURTH && state.topic(&topic.name).is_none() {
            state.check_collision(&topic.name)?;
        }
        drop(state);
        let command = command(self.topic_spec(topic, id, replicas));
        let committed = self
            .proposer()
            .commit(&command, end.since(self.now()))
            .await;
        match committed.map(|committed| committed.result) {
            Ok(CommandResult::TopicCreated { id }) => Ok(id),
            Ok(other) => Err(CoordinatorError::UnexpectedAnswer(format!("{other:?}"))),
            // The topic has this call's id, so an earlier attempt of this call created it and
            // its response was lost.
            Err(CoordinatorError::Rejected(Rejection::TopicExists { .. }))
                if self.cluster_state().topic_by_id(&id).is_some() =>
            {
                Ok(id)
            }
            Err(error) => Err(error),
        }
    }

    /// Places `topic`. While no broker is active, as just after a start, it tries again for up to
    /// `patience`, because clients do not retry that error.
    async fn place_once_active(&self, topic: &NewTopic, patience: Duration) -> Placed {
        let (end, mut states) = (self.now() + patience, self.watch_cluster_state());
        loop {
            let placing = topic.clone();
            let placed = self.run_placement(self.partitions_of(topic), move |this| {
                // Report a taken name even if the topic cannot be placed. Otherwise the state
                // machine decides, because this node may not know yet that the topic was deleted.
                let placed = this.place_topic(&placing);
                placed.or_else(|error| this.check_name(&placing).and(Err(error)))
            });
            let placed = placed.await;
            let has_no_broker = matches!(
                placed,
                Err(CoordinatorError::Placement(
                    PlacementError::NotEnoughNodes { available: 0, .. }
                ))
            );
            let left = end.since(self.now());
            if !has_no_broker || left.is_zero() {
                return placed;
            }
            if !matches!(
                tokio::time::timeout(left, states.changed()).await,
                Ok(Ok(()))
            ) {
                return placed;
            }
        }
    }

    pub(crate) fn dry_run(&self, topic: &NewTopic, configs: &Configs) -> Placed {
        self.check_name(topic)?;
        drop(self.reserve_topic(topic)?);
        let spec = self.topic_spec(topic, DRY_RUN_ID, self.place_topic(topic)?);
        spec.validate_with(&self.cluster_state(), configs)?;
        Ok(spec.replicas)
    }

    fn check_name(&self, topic: &NewTopic) -> Result<(), CoordinatorError> {
        if self.cluster_state().topic(&topic.name).is_some() {
            let name = topic.name.clone();
            return Err(Rejection::TopicExists { name }.into());
        }
        Ok(())
    }

    /// Validates a topic as [`Self::create_topic_with_configs`] would at metadata level 4, without
    /// creating it. Returns the replicas that each partition would get now.
    pub async fn validate_topic_with_configs(
        &self,
        topic: NewTopic,
        configs: Configs,
    ) -> Result<Vec<Vec<BrokerId>>, CoordinatorError> {
        self.run_placement(self.partitions_of(&topic), move |this| {
            this.dry_run(&topic, &configs)
        })
        .await
    }

    /// Builds the full specification of a topic from its chosen `replicas`. Settings that `topic`
    /// leaves out take this node's defaults.
    fn topic_spec(&self, topic: &NewTopic, id: TopicId, replicas: Vec<Vec<BrokerId>>) -> TopicSpec {
        let config = self.config();
        let factor = u32::try_from(replicas.first().map_or(0, Vec::len)).unwrap_or(u32::MAX);
        TopicSpec {
            name: topic.name.clone(),
            id,
            replicas,
            min_isr: topic
                .min_isr
                .unwrap_or_else(|| config.replication.min_isr.min(factor)),
            durability: topic.durability,
            log: topic.log,
            placement: topic
                .assignment
                .is_none()
                .then(|| topics::placement(&config.placement)),
        }
    }

    fn place_topic(&self, topic: &NewTopic) -> Placed {
        let config = self.config();
        topics::place(
            topic,
            &config.topic_defaults,
            &config.placement,
            &self.cluster_state(),
        )
    }

    fn partitions_of(&self, topic: &NewTopic) -> usize {
        let count = topic
            .partitions
            .unwrap_or_else(|| self.config().topic_defaults.partitions);
        topic.assignment.as_ref().map_or(count as usize, Vec::len)
    }

    /// Counts the topic's partitions against the cluster's partition limit while it is being
    /// created. A topic that exists or is too large reserves nothing, so that it is later refused
    /// for that reason and not for the limit.
    fn reserve_topic(&self, topic: &NewTopic) -> Result<Option<Reserved<'_>>, CoordinatorError> {
        let count = self.partitions_of(topic);
        let is_refused = count > limits::MAX_PARTITIONS_PER_TOPIC as usize
            || self.cluster_state().topic(&topic.name).is_some();
        (!is_refused)
            .then(|| self.reserve_partitions(count))
            .transpose()
    }

    pub(crate) fn reserve_partitions(
        &self,
        count: usize,
    ) -> Result<Reserved<'_>, CoordinatorError> {
        self.partition_quota().reserve(&self.cluster_state(), count)
    }

    /// Runs `place`, on an I/O thread if the number of `partitions` is large.
    pub(crate) async fn run_placement(
        &self,
        partitions: usize,
        place: impl FnOnce(&Self) -> Placed + Send + 'static,
    ) -> Placed {
        if partitions <= MAX_PLACED_INLINE {
            return place(self);
        }
        let turn = self.partition_quota().placement_turn().await;
        let this = self.clone();
        let placed = blocking::run(&self.ports().io, "rivven-plan", move || {
            let _turn = turn;
            place(&this)
        });
        placed.await?
    }
}

/// Runs `attempt`, which places partitions and commits them within the time that it is given. If the
/// placement `is_automatic`, it is repeated when its brokers were fenced or removed meanwhile.
pub(super) async fn place_until_accepted<T, F: Future<Output = Result<T, CoordinatorError>>>(
    is_automatic: bool,
    deadline: Duration,
    mut attempt: impl FnMut(Duration) -> F,
) -> Result<T, CoordinatorError> {
    let began = tokio::time::Instant::now();
    let mut backoff = Backoff::new(FIRST_PLACEMENT_PAUSE, Duration::MAX);
    loop {
        match attempt(deadline.saturating_sub(began.elapsed())).await {
            Err(CoordinatorError::Rejected(
                Rejection::NoActiveReplica { .. } | Rejection::UnknownBroker { .. },
            )) if is_automatic => {}
            outcome => return outcome,
        }
        let pause = backoff.next_pause();
        if began.elapsed() + pause >= deadline {
            return Err(CoordinatorError::NotYet);
        }
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_automatic_placement_is_repeated_when_its_brokers_are_fenced() {
        let run = |is_automatic, refusals| {
            let mut attempts = 0;
            place_until_accepted(is_automatic, Duration::from_secs(5), move |_left| {
                attempts += 1;
                std::future::ready(match attempts > refusals {
                    true => Ok(attempts),
                    false => Err(Rejection::NoActiveReplica { index: 0 }.into()),
                })
            })
        };
        assert!(matches!(run(true, 2).await, Ok(3)));
        assert!(matches!(run(true, 20).await, Err(CoordinatorError::NotYet)));
        assert!(matches!(
            run(false, 1).await,
            Err(CoordinatorError::Rejected(_))
        ));
    }
}
