//! A `read_committed` consumer that follows the partitions of one leader with long polls.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Instant;

use super::Load;
use crate::connection::Connection;
use crate::consumer::{Isolation, fetch, next_partition};
use crate::wire::{Label, next_batch};
use crate::{PATIENCE, Result};

/// When the batches of one partition arrived, by producer and transaction.
pub(super) type Arrivals = Vec<Vec<Instant>>;

pub(super) struct Consumer<'a> {
    load: &'a Load<'a>,
    positions: BTreeMap<usize, i64>,
    arrivals: BTreeMap<usize, Arrivals>,
    batches: usize,
}

impl<'a> Consumer<'a> {
    pub(super) fn new(load: &'a Load<'a>, partitions: &[usize], starts: &[i64]) -> Self {
        let none = vec![Vec::new(); load.producers];
        Self {
            load,
            positions: partitions.iter().map(|p| (*p, starts[*p])).collect(),
            arrivals: partitions.iter().map(|p| (*p, none.clone())).collect(),
            batches: 0,
        }
    }

    /// Reads until `total` is set, and the batches of that many transactions have arrived.
    pub(super) fn run(
        mut self,
        mut connection: Connection,
        total: &OnceLock<usize>,
    ) -> Result<Vec<Arrivals>> {
        let (topic, partitions) = (self.load.topic, self.positions.len());
        let mut progress = Instant::now();
        while total.get().is_none_or(|n| self.batches < n * partitions) {
            let mut response = fetch(
                &mut connection,
                topic,
                &self.positions,
                Isolation::Committed,
            )?;
            let (now, before) = (Instant::now(), self.batches);
            for _ in 0..response.size()? {
                let (index, batches) = next_partition(&mut response, topic)?;
                self.take(index, batches, now)
                    .map_err(|error| format!("{topic}/{index}: {error}"))?;
            }
            if self.batches > before {
                progress = now;
            } else if now - progress > PATIENCE {
                return Err(format!("{topic} shows nothing after {:?}", self.positions).into());
            }
        }
        Ok(self.arrivals.into_values().collect())
    }

    fn take(&mut self, index: usize, mut bytes: &[u8], now: Instant) -> Result<()> {
        let partition = self
            .positions
            .get_mut(&index)
            .zip(self.arrivals.get_mut(&index));
        let (position, arrivals) = partition.ok_or("an unknown partition")?;
        while let Some(batch) = next_batch(&mut bytes, position)? {
            if batch.is_marker {
                continue;
            }
            let label @ Label { producer, number } = batch.label()?;
            let arrived = arrivals.get_mut(producer).ok_or("an unknown producer")?;
            if number != arrived.len() || batch.records != self.load.batch_records {
                let (records, due) = (batch.records, arrived.len());
                return Err(format!("{records} records of {label:?} when {due} was due").into());
            }
            arrived.push(now);
            self.batches += 1;
        }
        Ok(())
    }
}
