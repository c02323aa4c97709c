//! Finds the nodes that run, but are much slower than the others (gray failures).
//!
//! A node is slow only in comparison. If all disks or all links are slow, no node is to blame, and
//! routing around one would not help. A node with a bad network sees all its peers as slow, so a
//! link counts against the node that the bad links have in common.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{Ailment, BrokerId, Gather as _};

use super::Settings;

/// How many times slower than the median of the others a slow node is.
const FACTOR: u32 = 4;

/// How long a node must be suspected.
const PATIENCE: Duration = Duration::from_secs(1);

/// The same for a single bad link, which may be the first sign of a node's bad network.
const LINK_PATIENCE: Duration = Duration::from_secs(5);

/// A process flaps if it goes down this often within [`FLAP_TIME`].
const FLAPS: usize = 3;
const FLAP_TIME: Duration = Duration::from_secs(60);

/// A node that is slow again within this time has a relapse.
const RELAPSE_TIME: Duration = Duration::from_secs(30 * 60);

/// How often the recovery time doubles at most.
const MAX_DOUBLINGS: u32 = 6;

/// What a node has measured lately. Each time should be one that several recent samples have
/// reached, so that a single pause does not count.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Vitals {
    /// The node.
    pub id: BrokerId,
    /// Whether the node has a session. If not, its times are ignored.
    pub is_up: bool,
    /// A number that changes when the node's process restarts.
    pub process: i64,
    /// The time of a sync, if the node has synced lately.
    pub sync: Option<Duration>,
    /// How long its threads wait for a CPU.
    pub cpu_wait: Option<Duration>,
    /// The round trips to some or all of its peers. A lost message counts as a long round trip.
    pub round_trips: Vec<(BrokerId, Duration)>,
    /// Whether all followers of one of its partitions have just fallen behind, although they follow others well.
    pub starves_followers: bool,
}

impl Vitals {
    /// Describes a node that is up and has measured nothing.
    pub const fn new(id: BrokerId) -> Self {
        Self {
            id,
            is_up: true,
            process: 0,
            sync: None,
            cpu_wait: None,
            round_trips: Vec::new(),
            starves_followers: false,
        }
    }
}

#[derive(Debug, Clone, Default)]
struct Patient {
    /// Its process and whether it was up, at the last look.
    seen: Option<(i64, bool)>,
    /// When that process went down lately.
    falls: Vec<Duration>,
    suspected_since: Option<Duration>,
    ailment: Option<Ailment>,
    /// While it is slow: since when it has shown no symptom.
    well_since: Option<Duration>,
    discharged_at: Option<Duration>,
    relapses: u32,
}

/// Decides which nodes are slow, and when they may return. They are always a minority.
#[derive(Debug, Clone, Default)]
pub struct Triage(BTreeMap<BrokerId, Patient>);

impl Triage {
    /// Creates a triage that takes over from another one, which has found these nodes slow.
    pub fn resuming(slow: impl IntoIterator<Item = (BrokerId, Ailment)>) -> Self {
        let patient = |ailment| Patient {
            ailment: Some(ailment),
            ..Patient::default()
        };
        Self(
            slow.into_iter()
                .map(|(id, ailment)| (id, patient(ailment)))
                .gather(),
        )
    }

    /// Compares the `vitals` of all nodes, and returns the slow ones. Call it about twice a second.
    pub fn judge(
        &mut self,
        now: Duration,
        vitals: &[Vitals],
        settings: &Settings,
    ) -> BTreeMap<BrokerId, Ailment> {
        let members: BTreeSet<BrokerId> = vitals.iter().map(|node| node.id).gather();
        self.0.retain(|id, _| members.contains(id));
        for node in vitals {
            self.0.entry(node.id).or_default().observe(now, node);
        }
        let up: Vec<&Vitals> = vitals.iter().filter(|node| node.is_up).collect();
        let known: BTreeSet<BrokerId> = self.slow().map(|(id, _)| id).gather();
        let suspects = symptoms(&up, &known, settings, 1);
        // A slow node must get well below the limits, so that it does not hover around them.
        let lingering = match known.is_empty() {
            true => BTreeMap::new(),
            false => symptoms(&up, &known, settings, 2),
        };
        let mut slow = up.iter().filter(|node| known.contains(&node.id)).count();
        for node in &up {
            let patient = self.0.entry(node.id).or_default();
            if node.starves_followers && patient.ailment.is_some() {
                patient.ailment = Some(Ailment::Replication);
                patient.well_since = None;
                continue;
            }
            if patient.ailment.is_some() {
                patient.recover(now, lingering.contains_key(&node.id), settings);
                continue;
            }
            let flaps = (patient.falls.len() >= FLAPS).then_some(Ailment::Flapping);
            let starves = node.starves_followers.then_some(Ailment::Replication);
            let symptom = starves
                .or_else(|| suspects.get(&node.id).copied())
                .or(flaps);
            // A node that flaps may never be up for long enough to be watched. Starved followers have waited already.
            let is_due = patient.suspect(now, symptom) || flaps.or(starves).is_some();
            if is_due && 2 * (slow + 1) < up.len() {
                patient.admit(now, symptom);
                slow += 1;
            }
        }
        self.slow().gather()
    }

    fn slow(&self) -> impl Iterator<Item = (BrokerId, Ailment)> {
        self.0
            .iter()
            .filter_map(|(id, patient)| Some((*id, patient.ailment?)))
    }
}

impl Patient {
    fn observe(&mut self, now: Duration, node: &Vitals) {
        match self.seen.replace((node.process, node.is_up)) {
            Some((process, _)) if process != node.process => {
                self.falls.clear();
                // A process that was dying may have looked slow. A restart does not mend a disk or an MTU.
                self.ailment = self
                    .ailment
                    .filter(|ailment| matches!(ailment, Ailment::Disk | Ailment::Replication));
            }
            Some((_, true)) if !node.is_up => self.falls.push(now),
            _ => {}
        }
        self.falls.retain(|at| now.saturating_sub(*at) < FLAP_TIME);
        if !node.is_up {
            (self.suspected_since, self.well_since) = (None, None);
        }
    }

    /// Returns whether the symptom has lasted long enough.
    fn suspect(&mut self, now: Duration, symptom: Option<Ailment>) -> bool {
        self.suspected_since = symptom.map(|_| self.suspected_since.unwrap_or(now));
        let patience = match symptom {
            Some(Ailment::Link(_)) => LINK_PATIENCE,
            _ => PATIENCE,
        };
        (self.suspected_since).is_some_and(|since| now.saturating_sub(since) >= patience)
    }

    fn admit(&mut self, now: Duration, ailment: Option<Ailment>) {
        let is_relapse =
            (self.discharged_at).is_some_and(|at| now.saturating_sub(at) < RELAPSE_TIME);
        self.relapses = if is_relapse { self.relapses + 1 } else { 0 };
        (self.ailment, self.suspected_since, self.well_since) = (ailment, None, None);
    }

    fn recover(&mut self, now: Duration, has_symptom: bool, settings: &Settings) {
        self.well_since = (!has_symptom).then(|| self.well_since.unwrap_or(now));
        let time = (settings.slow_recovery).saturating_mul(1 << self.relapses.min(MAX_DOUBLINGS));
        if self
            .well_since
            .is_some_and(|since| now.saturating_sub(since) >= time)
        {
            (self.ailment, self.discharged_at) = (None, Some(now));
            self.falls.clear();
        }
    }
}

/// The nodes that are much slower than the others now. `divisor` lowers the limits.
fn symptoms(
    up: &[&Vitals],
    known: &BTreeSet<BrokerId>,
    settings: &Settings,
    divisor: u32,
) -> BTreeMap<BrokerId, Ailment> {
    let [disk, cpu] = [settings.slow_sync, settings.slow_round_trip].map(|floor| Limit {
        floor: floor / divisor,
        factor: FACTOR / divisor,
    });
    // A distant node cannot get below its distance, so it would never return.
    let network = Limit {
        floor: settings.slow_round_trip,
        ..cpu
    };
    let mut found = bad_links(up, known, network);
    // A starved CPU also delays the node's messages, so it is the better explanation.
    found.extend(outliers(up, |node| node.cpu_wait, cpu).map(|id| (id, Ailment::Cpu)));
    found.extend(outliers(up, |node| node.sync, disk).map(|id| (id, Ailment::Disk)));
    found
}

#[derive(Debug, Clone, Copy)]
struct Limit {
    floor: Duration,
    factor: u32,
}

impl Limit {
    /// Whether `time` is long, and much longer than the median of `others`, which must exist.
    fn is_exceeded(self, time: Duration, others: impl Iterator<Item = Duration>) -> bool {
        if time < self.floor {
            return false;
        }
        let mut others: Vec<Duration> = others.collect();
        others.sort_unstable();
        // Of two middle values, take the higher one. One fast node is no evidence against the rest.
        let median = others.get(others.len() / 2);
        median.is_some_and(|median| time >= median.saturating_mul(self.factor))
    }
}

fn outliers(
    up: &[&Vitals],
    time: fn(&Vitals) -> Option<Duration>,
    limit: Limit,
) -> impl Iterator<Item = BrokerId> {
    let is_outlier = move |node: &&&Vitals| {
        let others = up.iter().filter(|other| other.id != node.id);
        let others = others.filter_map(|other| time(other));
        time(node).is_some_and(|own| limit.is_exceeded(own, others))
    };
    up.iter().filter(is_outlier).map(|node| node.id)
}

/// Blames the fewest nodes that explain the bad links. Of two candidates, one in `known` comes first.
fn bad_links(
    up: &[&Vitals],
    known: &BTreeSet<BrokerId>,
    limit: Limit,
) -> BTreeMap<BrokerId, Ailment> {
    let is_up: BTreeSet<BrokerId> = up.iter().map(|node| node.id).gather();
    let mut links: BTreeMap<[BrokerId; 2], Duration> = BTreeMap::new();
    for node in up {
        for (peer, time) in node
            .round_trips
            .iter()
            .filter(|(peer, _)| is_up.contains(peer))
        {
            let longest = links
                .entry([node.id.min(*peer), node.id.max(*peer)])
                .or_default();
            *longest = (*time).max(*longest);
        }
    }
    let mut bad: Vec<_> = links
        .iter()
        .filter(|(_, time)| **time >= limit.floor)
        .collect();
    let mut blamed = BTreeMap::new();
    while 2 * blamed.len() < up.len() {
        let mut counts: BTreeMap<BrokerId, usize> = BTreeMap::new();
        for end in bad.iter().flat_map(|(ends, _)| *ends) {
            *counts.entry(*end).or_default() += 1;
        }
        let worst = counts
            .into_iter()
            .max_by_key(|(id, count)| (*count, known.contains(id)));
        let Some((node, _)) = worst else {
            break;
        };
        let own: Vec<_> = bad
            .extract_if(.., |(ends, _)| ends.contains(&node))
            .collect();
        let others = links.iter().filter(|(ends, _)| !ends.contains(&node));
        let fastest = own.iter().map(|(_, time)| **time).min().unwrap_or_default();
        if !limit.is_exceeded(fastest, others.map(|(_, time)| *time)) {
            break;
        }
        blamed.insert(
            node,
            match own[..] {
                [([low, high], _)] => Ailment::Link(if *low == node { *high } else { *low }),
                _ => Ailment::Network,
            },
        );
    }
    blamed
}
