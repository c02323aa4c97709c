//! Whether a cluster is alone in its folder.
//!
//! Each running copy leaves a random *token* there, and replaces it from time to time. One that the ledger does not
//! know is from a *twin*: a copy of the cluster, or the cluster itself before its metadata went back.
//!
//! A fresh copy knows its original's token. It therefore replaces that token, which a running original answers with
//! a new one, and deletes nothing until it has waited for that answer.

use std::time::Duration;

use crate::MonoTime;
use crate::Obstacle;
use crate::ledger::Ledger;
use crate::obstacle::lasting;

/// So many tokens are remembered, because the creation of an old one may arrive late.
const MAX_TOKENS: usize = 16;
/// The periods, in intervals: between two looks, of the wait for an answer, and of a token's life. Release 0.1.7
/// looks every 12 intervals.
pub(crate) const LOOK: u32 = 6;
pub(crate) const PROBATION: u32 = 30;
const RENEWAL: u32 = 120;

/// One coordinator's knowledge of the tokens.
#[derive(Debug)]
pub(crate) struct Ownership {
    interval: Duration,
    /// Whether this process has seen the cluster begin to use the bucket, and no twin since. It is then no copy.
    is_founder: bool,
    renewed_at: Option<MonoTime>,
    looked_at: Option<MonoTime>,
    alone_since: Option<MonoTime>,
    twins: Vec<String>,
}

pub(crate) fn name(token: u64) -> String {
    format!("{token:016x}")
}

impl Ownership {
    /// For a coordinator that has not looked yet. `is_founder` says that its process has seen [`Ledger::is_new`].
    pub(crate) const fn new(interval: Duration, is_founder: bool) -> Self {
        Self {
            interval,
            is_founder,
            renewed_at: None,
            looked_at: None,
            alone_since: None,
            twins: Vec::new(),
        }
    }

    /// The time between two looks.
    pub(crate) fn period(&self) -> Duration {
        self.interval * LOOK
    }

    /// Whether to draw a token, given the names in the folder and a ledger that was read after them. `recoveries`
    /// counts the events after which the metadata may have gone back.
    pub(crate) fn renews(
        &self,
        found: &[String],
        ledger: &Ledger,
        recoveries: u64,
        now: MonoTime,
    ) -> bool {
        let is_fresh = |at| now.since(at) < self.interval * RENEWAL;
        let has_token = ledger
            .tokens
            .last()
            .is_some_and(|token| found.contains(&name(*token)));
        // A twin that has not heard of this cluster waits for a token that it does not know.
        let has_new_twin = ledger
            .strangers(found)
            .any(|twin| !self.twins.contains(twin));
        !self.renewed_at.is_some_and(is_fresh)
            || !has_token
            || has_new_twin
            || ledger.recoveries != recoveries
    }

    /// Ends a look that began at `began`, once the folder has the ledger's last token and no earlier one.
    pub(crate) fn looked(
        &mut self,
        found: &[String],
        ledger: &Ledger,
        began: MonoTime,
        now: MonoTime,
    ) {
        let has_token = ledger
            .tokens
            .last()
            .is_some_and(|token| found.contains(&name(*token)));
        if !has_token {
            self.renewed_at = Some(now);
        }
        self.twins = ledger.strangers(found).cloned().collect();
        self.looked_at = Some(began);
        if self.twins.is_empty() {
            self.alone_since.get_or_insert(now);
        } else {
            self.alone_since = None;
            self.is_founder = false;
        }
    }

    /// Notes that the bucket has failed. An original could not have answered either.
    pub(crate) fn failed(&mut self) {
        if !self.may_delete() {
            self.alone_since = None;
        }
    }

    /// The tokens of other copies.
    pub(crate) fn twins(&self) -> &[String] {
        &self.twins
    }

    /// Whether the last look allows deletions.
    pub(crate) fn may_delete(&self) -> bool {
        let (Some(since), Some(last)) = (self.alone_since, self.looked_at) else {
            return false;
        };
        self.is_founder || last.since(since) >= self.interval * PROBATION
    }
}

impl Ledger {
    /// Whether the cluster has never used a bucket.
    pub(crate) const fn is_new(&self) -> bool {
        self.tokens.is_empty() && !self.is_marked
    }

    /// Adds a token. After a recovery, the earlier ones may be those of a running original.
    pub(crate) fn add_token(&mut self, token: u64, recoveries: u64) {
        if self.recoveries != recoveries {
            self.tokens.clear();
        }
        self.tokens.retain(|known| *known != token);
        self.tokens.push(token);
        self.tokens
            .drain(..self.tokens.len().saturating_sub(MAX_TOKENS));
        self.recoveries = recoveries;
    }

    /// Refuses to prune while the `found` tokens show a twin, whose backups cannot be told from the cluster's.
    pub(crate) fn check_alone(&self, found: &[String]) -> Result<(), Obstacle> {
        match self.strangers(found).next() {
            Some(twin) => Err(lasting(format!(
                "some of these backups may be those of another copy of this cluster; if that is gone for good, run \
                 `bucket forget {twin}` first"
            ))),
            None => Ok(()),
        }
    }

    fn strangers<'a>(&'a self, found: &'a [String]) -> impl Iterator<Item = &'a String> {
        found
            .iter()
            .filter(|other| self.tokens.iter().all(|own| name(*own) != **other))
    }
}
