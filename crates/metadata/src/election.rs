//! The controller's rules for one partition, as pure functions. They determine the ISR, the
//! eligible leader replicas (ELR, KIP-966), the leader and the epochs.

use rivven_core_types::{BrokerId, Durability, PartitionState, RecoveryState};

/// A change of one partition's ISR.
pub(crate) struct IsrChange<'a> {
    /// The new ISR, before any election.
    pub(crate) isr: &'a [BrokerId],
    /// A replica that has lost records. It must leave both the ISR and the ELR.
    pub(crate) lost: Option<BrokerId>,
    /// The new recovery state.
    pub(crate) recovery: RecoveryState,
}

/// Applies the change and any election that it requires. Returns `None` if the partition is
/// unchanged.
///
/// Nothing commits while the ISR is below min ISR, so replicas that leave it then join the ELR. The
/// ELR is cleared once the ISR is large enough again (KIP-966).
///
/// The leader stays while it is active and in the ISR. Otherwise the first active ISR member in
/// replica order leads. If there is none, the first active ELR member leads and becomes the whole
/// ISR. Failing that, the partition has no leader.
pub(crate) fn change_isr(
    old: &PartitionState,
    change: &IsrChange<'_>,
    is_active: impl Fn(BrokerId) -> bool,
) -> Option<PartitionState> {
    let mut new = old.clone();
    new.recovery = change.recovery;
    let stays = |broker: &BrokerId| change.isr.contains(broker) && change.lost != Some(*broker);
    new.isr = members(old, stays);
    new.elr = members(old, |broker| {
        old.isr.contains(broker) || old.elr.contains(broker)
    });
    if let Some(lost) = change.lost {
        new.elr.retain(|broker| *broker != lost);
    }
    elect(&mut new, &is_active);
    update_elr(old, &mut new);
    bump_epochs(old, new)
}

/// Makes `leader` the only ISR member, even though it may lack committed records. All other
/// replicas must catch up with it.
pub(crate) fn install_leader(
    old: &PartitionState,
    leader: BrokerId,
    recovery: RecoveryState,
) -> PartitionState {
    let mut new = old.clone();
    new.isr = vec![leader];
    new.elr = Vec::new();
    new.leader = Some(leader);
    new.recovery = recovery;
    if recovery == RecoveryState::Recovering {
        // From now on, this leader's log defines what is committed. If it fails, recovery need not
        // wait for any other replica to report its log.
        new.last_known_isr = vec![leader];
    } else {
        update_elr(old, &mut new);
    }
    bump_epochs(old, new).unwrap_or_else(|| old.clone())
}

/// Takes the replicas that lack committed records, including the leader, out of the ISR, the ELR
/// and the last known ISR. If no electable replica is left, `holder` becomes one. If the flag
/// beside `holder` is set, it becomes the leader in any case. Without a `holder`, the leader only
/// begins a new epoch.
pub(crate) fn replace_lacking(
    old: &PartitionState,
    lacks: impl Fn(BrokerId) -> bool,
    holder: Option<(BrokerId, bool)>,
    is_active: impl Fn(BrokerId) -> bool,
) -> PartitionState {
    let mut new = old.clone();
    if let Some((holder, leads)) = holder {
        for list in [&mut new.isr, &mut new.elr, &mut new.last_known_isr] {
            list.retain(|broker| !lacks(*broker));
        }
        if leads {
            new.isr = members(old, |broker| *broker == holder || new.isr.contains(broker));
            new.leader = Some(holder);
        } else if new.isr.is_empty() && new.elr.is_empty() {
            new.elr.push(holder);
        }
        let complete = new.clone();
        elect(&mut new, &is_active);
        update_elr(&complete, &mut new);
    }
    new.leader_epoch = old.leader_epoch.next().unwrap_or(old.leader_epoch);
    new.partition_epoch = old.partition_epoch.next().unwrap_or(old.partition_epoch);
    new
}

/// Applies new topic settings to a partition.
///
/// If the partition is no longer below min ISR, the leader commits without the ELR, so the ELR is
/// cleared (KIP-966). The partition epoch always increases, so that every replica sees the
/// partition as changed and gets the new settings.
pub(crate) fn change_settings(
    old: &PartitionState,
    min_isr: u32,
    durability: Durability,
) -> PartitionState {
    let mut new = old.clone();
    new.min_isr = min_isr;
    new.durability = durability;
    update_elr(old, &mut new);
    new.partition_epoch = old.partition_epoch.next().unwrap_or(old.partition_epoch);
    new
}

/// Starts a new leader epoch when durability is relaxed from fsync to replication.
///
/// The leader must not count unflushed records on a follower that does not know the new setting:
/// after a power loss, that follower would assume that its log is complete. Fetches with the old
/// leader epoch are fenced, and a fetch with the new one proves that the follower has the setting.
pub(crate) fn bump_epoch_if_durability_relaxed(old: &PartitionState, new: &mut PartitionState) {
    if (old.durability, new.durability) == (Durability::Fsync, Durability::Replicated) {
        new.leader_epoch = old.leader_epoch.next().unwrap_or(old.leader_epoch);
    }
}

/// Replaces the partition's replicas and min ISR.
///
/// Remaining ISR members stay in sync. If the leader is removed, the first ISR member replaces it.
/// The caller must ensure that enough ISR members remain. Unless the new ISR includes all replicas,
/// it must be below min ISR exactly if the old one was.
pub(crate) fn replace_replicas(
    old: &PartitionState,
    replicas: &[BrokerId],
    min_isr: u32,
    is_active: impl Fn(BrokerId) -> bool,
) -> PartitionState {
    let mut new = old.clone();
    new.replicas = replicas.to_vec();
    new.min_isr = min_isr;
    let keep = |list: &[BrokerId]| -> Vec<BrokerId> {
        let stays = |broker: &&BrokerId| list.contains(broker);
        replicas.iter().filter(stays).copied().collect()
    };
    new.isr = keep(&old.isr);
    new.elr = keep(&old.elr);
    new.last_known_isr = keep(&old.last_known_isr);
    new.leader = old.leader.filter(|leader| replicas.contains(leader));
    elect(&mut new, &is_active);
    bump_epochs(old, new).unwrap_or_else(|| old.clone())
}

/// Makes the preferred replica the leader, if it is in sync and active.
pub(crate) fn prefer(
    old: &PartitionState,
    is_active: impl Fn(BrokerId) -> bool,
) -> Option<PartitionState> {
    led_by(old, *old.replicas.first()?, is_active)
}

/// Makes `leader` the leader, if it is in sync and active.
pub(crate) fn led_by(
    old: &PartitionState,
    leader: BrokerId,
    is_active: impl Fn(BrokerId) -> bool,
) -> Option<PartitionState> {
    if !old.isr.contains(&leader) || !is_active(leader) {
        return None;
    }
    let mut new = old.clone();
    new.leader = Some(leader);
    bump_epochs(old, new)
}

/// Takes the leadership from the slow broker `slow`, and takes it out of the ISR unless it
/// `is_needed` there. Both need an ISR member that is not slow. Returns `None` if nothing changes.
pub(crate) fn without_slow(
    old: &PartitionState,
    slow: BrokerId,
    is_needed: bool,
    is_slow: impl Fn(BrokerId) -> bool,
) -> Option<PartitionState> {
    if !old.isr.contains(&slow) {
        return None;
    }
    let fast = (old.isr.iter().copied()).find(|b| *b != slow && !is_slow(*b))?;
    let mut new = old.clone();
    if old.leader == Some(slow) {
        new.leader = Some(fast);
    }
    if !is_needed {
        new.isr.retain(|broker| *broker != slow);
        update_elr(old, &mut new);
    }
    bump_epochs(old, new)
}

/// Returns the replicas that `keep` selects, in replica order, so that equal sets are equal lists.
fn members(state: &PartitionState, keep: impl Fn(&BrokerId) -> bool) -> Vec<BrokerId> {
    state.replicas.iter().copied().filter(keep).collect()
}

fn elect(new: &mut PartitionState, is_active: &impl Fn(BrokerId) -> bool) {
    let first_active = |among: &[BrokerId]| among.iter().copied().find(|b| is_active(*b));
    let stays = new
        .leader
        .filter(|leader| new.isr.contains(leader) && is_active(*leader));
    new.leader = stays.or_else(|| first_active(&new.isr));
    if new.leader.is_none() && new.isr.is_empty() {
        new.leader = first_active(&new.elr);
        new.isr.extend(new.leader);
    }
}

/// Updates the ELR and the last known ISR to match the ISR.
fn update_elr(old: &PartitionState, new: &mut PartitionState) {
    if new.is_under_min_isr() {
        let isr = &new.isr;
        new.elr.retain(|broker| !isr.contains(broker));
        new.last_known_isr = members(old, |broker| {
            old.last_known_isr.contains(broker)
                || old.isr.contains(broker)
                || old.elr.contains(broker)
                || isr.contains(broker)
        });
    } else {
        new.elr = Vec::new();
        new.last_known_isr = new.isr.clone();
    }
}

/// Increases the partition epoch and, if needed, the leader epoch. Returns `None` if nothing
/// changed.
///
/// Removing a replica starts a new leader epoch, as a new leader does. If that replica is added
/// back, one of its old fetches must not count for its new, empty log (Kafka's rule since KIP-455).
///
/// An epoch saturates at its maximum, because a fenced leader must be replaced regardless. Reaching
/// the maximum takes 2^31 changes of one partition. ISR proposals are rejected instead of
/// saturating it (see `apply`).
fn bump_epochs(old: &PartitionState, mut new: PartitionState) -> Option<PartitionState> {
    if new == *old {
        return None;
    }
    let is_removed = |replica: &BrokerId| !new.replicas.contains(replica);
    let needs_new_leader_epoch = new.leader != old.leader || old.replicas.iter().any(is_removed);
    if needs_new_leader_epoch {
        new.leader_epoch = old.leader_epoch.next().unwrap_or(old.leader_epoch);
    }
    new.partition_epoch = old.partition_epoch.next().unwrap_or(old.partition_epoch);
    Some(new)
}
