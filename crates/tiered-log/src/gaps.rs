//! The places where a tiered log cannot serve records that it once had.

use crate::ledger::Ledger;
use crate::obstacle::passing;
use crate::{Chain, Obstacle, Offset, Reader, RemoteLog, StoredObject};

/// Finds the records that were given up, and those whose objects one node knows to be missing or damaged.
#[derive(Debug)]
#[non_exhaustive]
pub struct Gaps {
    ledger: Ledger,
    /// What the node has met itself. The ledger gets that later, and only while it has room.
    met: Vec<StoredObject>,
}

impl Gaps {
    /// Takes the damage in [`crate::service::ports::Metadata::ledger`], and that which the node's reader has met.
    ///
    /// # Errors
    /// The ledger cannot be decoded.
    pub fn of(ledger: Option<&[u8]>, reader: Option<&Reader>) -> Result<Self, Obstacle> {
        let ledger = ledger.map(Ledger::decode).transpose().map_err(passing)?;
        let damaged = reader.map(|reader| reader.damaged(|_| true));
        let met = damaged.into_iter().flatten().map(|(object, _)| object);
        Ok(Self {
            ledger: ledger.unwrap_or_default(),
            met: met.collect(),
        })
    }

    /// The lowest such offset of a log.
    pub fn first_in(&self, log: &RemoteLog) -> Option<Offset> {
        log.chains.iter().find_map(|chain| self.first_of(chain))
    }

    fn first_of(&self, chain: &Chain) -> Option<Offset> {
        if chain.is_hollow() {
            return (chain.start < chain.end).then_some(chain.start);
        }
        let stored = self.ledger.damages().iter().filter(|it| it.is_in(chain));
        let stored = stored.map(|it| it.offsets.start.max(chain.start));
        let met = self.met.iter().filter_map(|it| it.offsets_in(chain));
        stored.chain(met.map(|offsets| offsets.start)).min()
    }
}
