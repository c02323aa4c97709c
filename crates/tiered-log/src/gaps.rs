//! The places where a tiered log cannot serve records that it once had.

use crate::ledger::Ledger;
use crate::obstacle::passing;
use crate::{Chain, Obstacle, Offset, RemoteLog};

/// Finds the records that were given up, and those whose objects are known to be missing or damaged.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Gaps {
    ledger: Ledger,
}

impl Gaps {
    /// Reads the known damage from [`crate::service::ports::Metadata::ledger`].
    ///
    /// # Errors
    /// The ledger cannot be decoded.
    pub fn of(ledger: Option<&[u8]>) -> Result<Self, Obstacle> {
        let ledger = ledger.map(Ledger::decode).transpose().map_err(passing)?;
        Ok(Self {
            ledger: ledger.unwrap_or_default(),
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
        let damages = self.ledger.damages().iter().filter(|it| it.is_in(chain));
        damages.map(|it| it.offsets.start.max(chain.start)).min()
    }
}
