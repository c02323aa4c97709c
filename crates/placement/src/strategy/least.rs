//! Finds the least loaded items without scanning all of them. An item is a node or a rack,
//! addressed by index.

/// The load per weight that a node or rack would have with one more replica. The smallest is chosen
/// first.
///
/// The upper 64 bits count the topic being placed. The lower 64 bits count all topics, and so break
/// ties.
pub(crate) type Fill = u128;
/// The `Fill` of a node or rack that cannot take a replica. It sorts last.
pub(crate) const CLOSED: Fill = u128::MAX;

/// Packs the load from the topic being placed and the load from all topics into one comparable
/// value.
#[inline]
pub(crate) const fn fill(topic: u64, in_all: u64) -> Fill {
    (topic as Fill) << 64 | in_all as Fill
}

/// A bit set of indices that tracks its size.
#[derive(Debug, Clone, Default)]
pub(crate) struct Bits {
    words: Vec<u64>,
    count: usize,
}

impl Bits {
    fn new(length: usize) -> Self {
        Self {
            words: vec![0; length.div_ceil(64)],
            count: 0,
        }
    }

    #[inline]
    const fn split(at: usize) -> (usize, u64) {
        (at / 64, 1 << (at % 64))
    }

    #[inline]
    fn contains(&self, at: usize) -> bool {
        let (word, bit) = Self::split(at);
        self.words[word] & bit != 0
    }

    /// Inserts or removes an index.
    #[inline]
    fn set(&mut self, at: usize, is_in: bool) {
        let (word, bit) = Self::split(at);
        let before = self.words[word];
        let after = if is_in { before | bit } else { before & !bit };
        self.words[word] = after;
        self.count = self.count + usize::from(after > before) - usize::from(after < before);
    }

    /// Overwrites each 64-bit word of the set with the result of calling `word` with its index.
    fn fill(&mut self, word: impl Fn(usize) -> u64) {
        self.count = 0;
        for (at, bits) in self.words.iter_mut().enumerate() {
            *bits = word(at);
            self.count += bits.count_ones() as usize;
        }
    }

    /// Returns the first index at or after `from` that is not `excluded`, wrapping around at the
    /// end.
    #[inline]
    fn next(&self, from: usize, excluded: impl Fn(usize) -> bool) -> Option<usize> {
        if self.count == 0 {
            return None;
        }
        let (first, behind) = (from / 64, u64::MAX << (from % 64));
        let mut word = first;
        let mut bits = self.words[first] & behind;
        // Visit the first word twice: first its bits from `from` on, and last its bits before
        // `from`.
        for _ in 0..=self.words.len() {
            while bits != 0 {
                let found = word * 64 + bits.trailing_zeros() as usize;
                if !excluded(found) {
                    return Some(found);
                }
                bits &= bits - 1;
            }
            word = if word + 1 < self.words.len() {
                word + 1
            } else {
                0
            };
            bits = self.words[word];
            if word == first {
                bits &= !behind;
            }
        }
        None
    }
}

/// The loads of a list of items (nodes or racks), with a bit set of the least loaded ones for fast
/// lookup.
#[derive(Debug, Clone)]
pub(crate) struct Least {
    fills: Vec<Fill>,
    least: Fill,
    /// The items whose load equals `least`. Empty if no item can take a replica.
    bits: Bits,
    /// Whether `least` and `bits` must be recomputed, because a load may have dropped below
    /// `least`.
    outdated: bool,
}

impl Default for Least {
    fn default() -> Self {
        Self::new(Vec::new())
    }
}

impl Least {
    pub(crate) fn new(fills: Vec<Fill>) -> Self {
        let mut this = Self {
            bits: Bits::new(fills.len()),
            fills,
            least: CLOSED,
            outdated: false,
        };
        this.rebuild();
        this
    }

    #[inline]
    pub(crate) fn fill(&self, at: usize) -> Fill {
        self.fills[at]
    }

    /// Returns the lowest load of any item.
    #[inline]
    pub(crate) const fn least(&self) -> Fill {
        self.least
    }

    #[inline]
    pub(crate) fn is_least(&self, at: usize) -> bool {
        self.bits.contains(at)
    }

    /// Recomputes the lowest load and the set of least loaded items in one pass. Each new minimum
    /// clears the bits set so far.
    fn rebuild(&mut self) {
        self.least = CLOSED;
        self.outdated = false;
        let words = &mut self.bits.words;
        for (at, fills) in self.fills.chunks(64).enumerate() {
            let mut word = 0u64;
            for (bit, fill) in fills.iter().enumerate() {
                if *fill < self.least {
                    self.least = *fill;
                    words[..at].fill(0);
                    word = 0;
                }
                word |= u64::from(*fill == self.least) << bit;
            }
            words[at] = word;
        }
        if self.least == CLOSED {
            words.fill(0);
        }
        self.bits.count = words.iter().map(|word| word.count_ones() as usize).sum();
    }

    /// Sets the load of item `at`. Returns whether other items may have entered or left the set of
    /// least loaded items.
    #[inline]
    pub(crate) fn set(&mut self, at: usize, fill: Fill) -> bool {
        self.put(at, fill);
        self.settle()
    }

    /// Sets the load of item `at` without recomputing the minimum, so that several updates share
    /// one recomputation. Call [`Self::settle`] before the next lookup.
    #[inline]
    pub(crate) fn put(&mut self, at: usize, fill: Fill) {
        self.fills[at] = fill;
        self.outdated |= fill < self.least;
        self.bits.set(at, fill == self.least && fill != CLOSED);
    }

    /// Sets the load of item `at` without even updating its bit in the set of least loaded items.
    /// Until the next [`Self::settle`], which rescans all items, the only valid lookup is
    /// [`Self::find_outside`] on a list that `is_small`.
    #[inline]
    pub(crate) fn put_unsettled(&mut self, at: usize, fill: Fill) {
        self.fills[at] = fill;
        self.outdated = true;
    }

    /// Like [`Self::put`], but replaces only the load from the topic being placed, and keeps the
    /// load from all topics. An item that cannot take a replica is left unchanged.
    #[inline]
    pub(crate) fn restart(&mut self, at: usize, topic: u64) {
        let before = self.fills[at];
        if before != CLOSED {
            let in_all = before & Fill::from(u64::MAX);
            self.put(at, Fill::from(topic) << 64 | in_all);
        }
    }

    /// Recomputes the set of least loaded items if updates have invalidated or emptied it. Returns
    /// whether it did.
    #[inline]
    pub(crate) fn settle(&mut self) -> bool {
        let outdated = self.outdated || self.bits.count == 0;
        if outdated {
            self.rebuild();
        }
        outdated
    }

    /// Returns the first least loaded item that is not `excluded`, starting from an index given by
    /// `hash`. If all of those are excluded, returns the least loaded of the remaining items.
    #[inline]
    pub(crate) fn find(&self, hash: u64, excluded: impl Fn(usize) -> bool) -> Option<usize> {
        let length = self.fills.len();
        let from = start(length, hash);
        let found = self.bits.next(from, &excluded);
        // The fallback is needed for racks of unequal size and within small racks.
        found.or_else(|| self.first_of_the_least(from, excluded))
    }

    /// Scans for the least loaded item that is not `excluded` and can take a replica. Ties go to
    /// the first one at or after `from`.
    #[inline]
    fn first_of_the_least(&self, from: usize, excluded: impl Fn(usize) -> bool) -> Option<usize> {
        let (mut least, mut found) = (CLOSED, usize::MAX);
        for (at, fill) in self.fills.iter().enumerate() {
            let fill = if excluded(at) { CLOSED } else { *fill };
            // Branch-free, because the outcome is unpredictable.
            let sooner = (fill == least) & (at >= from) & (found < from);
            let better = (fill < least) | sooner;
            least = if better { fill } else { least };
            found = if better { at } else { found };
        }
        (least != CLOSED).then_some(found)
    }
}

impl Least {
    /// Returns whether there are so few items that a scan is fastest.
    #[inline]
    pub(crate) const fn is_small(&self) -> bool {
        self.fills.len() <= 8
    }

    /// Like [`Self::find`] for at most 64 items, with the exclusions as a bit mask. A list that
    /// `is_small` is scanned, so it does not need [`Self::settle`] first.
    #[inline]
    pub(crate) fn find_outside(&self, hash: u64, excluded: u64) -> Option<usize> {
        let from = start(self.fills.len(), hash);
        if self.is_small() {
            return self.first_of_the_least(from, |at| excluded >> at & 1 == 1);
        }
        let open = self.bits.words.first()? & !excluded;
        let behind = open & (u64::MAX << from);
        let picked = if behind != 0 { behind } else { open };
        if picked != 0 {
            return Some(picked.trailing_zeros() as usize);
        }
        self.first_of_the_least(from, |at| excluded >> at & 1 == 1)
    }
}

/// Maps `hash` to `0..length` without a division, by taking the upper half of the product.
#[inline]
fn start(length: usize, hash: u64) -> usize {
    let from = (u128::from(hash) * length as u128) >> 64;
    usize::try_from(from).unwrap_or(0)
}

/// Splits the least loaded items of one `Least` by whether they are also least loaded in a second.
/// The balanced strategy ranks nodes by replicas in the first and by leaders in the second.
#[derive(Debug, Clone, Default)]
pub(crate) struct Overlap {
    length: usize,
    both: Bits,
    first_alone: Bits,
}

impl Overlap {
    pub(crate) fn new(first: &Least, second: &Least) -> Self {
        let length = first.fills.len();
        let mut this = Self {
            length,
            both: Bits::new(length),
            first_alone: Bits::new(length),
        };
        this.rebuild(first, second);
        this
    }

    /// Recomputes both bit sets from `first` and `second`.
    pub(crate) fn rebuild(&mut self, first: &Least, second: &Least) {
        let (first, second) = (&first.bits.words, &second.bits.words);
        self.both.fill(|word| first[word] & second[word]);
        self.first_alone.fill(|word| first[word] & !second[word]);
    }

    /// Recomputes only the bits of item `at`.
    #[inline]
    pub(crate) fn renew(&mut self, at: usize, first: &Least, second: &Least) {
        let (first, second) = (first.is_least(at), second.is_least(at));
        self.both.set(at, first && second);
        self.first_alone.set(at, first && !second);
    }

    /// Returns the next item that is least loaded in both rankings, starting from an index given by
    /// `hash`.
    #[inline]
    pub(crate) fn find_both(&self, hash: u64, excluded: impl Fn(usize) -> bool) -> Option<usize> {
        self.both.next(start(self.length, hash), excluded)
    }

    /// Returns the next item that is least loaded in the first ranking but not in the second,
    /// starting from an index given by `hash`.
    #[inline]
    pub(crate) fn find_first_alone(
        &self,
        hash: u64,
        excluded: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        self.first_alone.next(start(self.length, hash), excluded)
    }
}
