//! A bucket in memory, with the faults of a real one.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use rivven_core_types::{Rng, Unpoisoned};
use tokio::time::Instant;

use crate::{BlobError, BlobStore, BoxFuture, Bytes};

/// A change whose request has failed may take effect up to so many milliseconds later.
const MAX_LATE_MILLIS: u64 = 3_000;

/// What goes wrong. The default is nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Faults {
    /// Each request takes up to so many milliseconds.
    pub max_delay_millis: u64,
    /// The share of requests that fail. Half of the failed changes take effect later.
    pub failing_percent: u64,
    /// The share of uploads and downloads that succeed with a flipped bit.
    pub garbled_percent: u64,
}

/// A [`BlobStore`] whose faults follow from a seed.
#[derive(Debug)]
#[non_exhaustive]
pub struct MemoryStore(Mutex<State>);

#[derive(Debug)]
struct State {
    objects: BTreeMap<String, Bytes>,
    /// Creations, and without bytes deletions, each with its time.
    late: Vec<(Instant, String, Option<Bytes>)>,
    faults: Faults,
    rng: Rng,
    requests: u64,
    downloaded_bytes: u64,
}

impl State {
    fn apply(&mut self, name: String, bytes: Option<Bytes>) {
        match bytes {
            Some(bytes) => drop(self.objects.entry(name).or_insert(bytes)),
            None => drop(self.objects.remove(&name)),
        }
    }

    fn garble(&mut self, bytes: Bytes) -> Bytes {
        if bytes.is_empty() || self.rng.below(100) >= self.faults.garbled_percent {
            return bytes;
        }
        let mut copy = bytes.to_vec();
        copy[usize::try_from(self.rng.below(bytes.len() as u64)).unwrap_or(0)] ^= 1;
        copy.into()
    }
}

impl MemoryStore {
    /// An empty bucket without faults.
    pub fn new(seed: u64) -> Self {
        Self(Mutex::new(State {
            objects: BTreeMap::new(),
            late: Vec::new(),
            faults: Faults::default(),
            rng: Rng::new(seed),
            requests: 0,
            downloaded_bytes: 0,
        }))
    }

    /// Sets the faults of later requests.
    pub fn set_faults(&self, faults: Faults) {
        self.state().faults = faults;
    }

    /// All objects, by name.
    pub fn objects(&self) -> BTreeMap<String, Bytes> {
        self.state().objects.clone()
    }

    /// The number of requests so far.
    pub fn requests(&self) -> u64 {
        self.state().requests
    }

    /// The bytes that reads have returned so far.
    pub fn downloaded_bytes(&self) -> u64 {
        self.state().downloaded_bytes
    }

    /// Replaces an object at once, or without `bytes` removes it, whatever the faults are.
    pub fn tamper(&self, name: &str, bytes: Option<Bytes>) {
        let mut state = self.state();
        state.objects.remove(name);
        state.apply(name.to_owned(), bytes);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let (mut state, now) = (self.0.lock().unpoisoned(), Instant::now());
        for (_, name, bytes) in Vec::from_iter(state.late.extract_if(.., |(at, ..)| *at <= now)) {
            state.apply(name, bytes);
        }
        state
    }

    async fn request(&self) -> Result<(), BlobError> {
        let (delay, fails) = {
            let state = &mut *self.state();
            state.requests += 1;
            (
                state.rng.below(state.faults.max_delay_millis + 1),
                state.rng.below(100) < state.faults.failing_percent,
            )
        };
        if delay > 0 {
            tokio::time::sleep(Duration::from_millis(delay)).await;
        }
        if fails {
            Err(BlobError::Unavailable(
                "the bucket has not responded".to_owned(),
            ))
        } else {
            Ok(())
        }
    }

    async fn change(&self, name: &str, bytes: Option<Bytes>) -> Result<(), BlobError> {
        let result = self.request().await;
        let mut state = self.state();
        if result.is_ok() {
            let bytes = bytes.map(|bytes| state.garble(bytes));
            state.apply(name.to_owned(), bytes);
        } else if state.rng.below(2) == 0 {
            let at = Instant::now() + Duration::from_millis(state.rng.below(MAX_LATE_MILLIS));
            state.late.push((at, name.to_owned(), bytes));
        }
        result
    }
}

impl BlobStore for MemoryStore {
    fn create<'a>(
        &'a self,
        name: &'a str,
        parts: Vec<Bytes>,
    ) -> BoxFuture<'a, Result<(), BlobError>> {
        Box::pin(self.change(name, Some(parts.concat().into())))
    }

    fn read<'a>(
        &'a self,
        name: &'a str,
        range: Option<Range<u64>>,
    ) -> BoxFuture<'a, Result<Bytes, BlobError>> {
        Box::pin(async move {
            self.request().await?;
            let (mut state, range) = (self.state(), range.unwrap_or(0..u64::MAX));
            let whole = state
                .objects
                .get(name)
                .ok_or_else(|| BlobError::NotFound(name.to_owned()))?;
            let within = |at| usize::try_from(at).unwrap_or(usize::MAX).min(whole.len());
            let part = whole.slice(within(range.start)..within(range.end));
            state.downloaded_bytes += part.len() as u64;
            Ok(state.garble(part))
        })
    }

    fn list<'a>(
        &'a self,
        folder: &'a str,
        visit: &'a mut (dyn FnMut(&str) + Send),
    ) -> BoxFuture<'a, Result<(), BlobError>> {
        Box::pin(async move {
            self.request().await?;
            let prefix = format!("{folder}/");
            self.state()
                .objects
                .range(prefix.clone()..)
                .map_while(|(name, _)| name.strip_prefix(&prefix))
                .for_each(visit);
            Ok(())
        })
    }

    fn folders(&self) -> BoxFuture<'_, Result<Vec<String>, BlobError>> {
        Box::pin(async move {
            self.request().await?;
            let state = self.state();
            let paths = state.objects.keys().filter_map(|name| name.split_once('/'));
            let mut folders = Vec::from_iter(paths.map(|(top, _)| top.to_owned()));
            folders.dedup();
            Ok(folders)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), BlobError>> {
        Box::pin(self.change(name, None))
    }
}
