//! Distinguishes a lasting condition from one that a cluster only passes through.

use std::collections::BTreeMap;
use std::time::Duration;

/// Since when each of some conditions has held. Times are measured from any fixed origin.
#[derive(Debug)]
pub(super) struct Lasting<K>(BTreeMap<K, Duration>);

impl<K> Default for Lasting<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> Lasting<K> {
    /// Takes in all conditions that hold `now`, and returns those that have held for `time`.
    pub(super) fn update(
        &mut self,
        now: Duration,
        time: Duration,
        holding: impl IntoIterator<Item = K>,
    ) -> Vec<K> {
        let before = std::mem::take(&mut self.0);
        for key in holding {
            let since = before.get(&key).copied().unwrap_or(now);
            self.0.insert(key, since);
        }
        let lasting = self.0.iter().filter(|(_, since)| now >= **since + time);
        lasting.map(|(key, _)| key.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interruption_starts_the_time_again() {
        let (mut lasting, seconds) = (Lasting::default(), Duration::from_secs);
        let mut at = |now, holding: &str| lasting.update(seconds(now), seconds(4), holding.chars());
        assert_eq!(
            [at(0, "ab"), at(2, "a"), at(4, "ab")],
            [&[][..], &[], &['a']]
        );
        assert_eq!(at(8, "b"), ['b']);
    }
}
