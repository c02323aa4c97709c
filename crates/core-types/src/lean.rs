//! Collecting and sorting that compile to little code.
//!
//! The standard library compiles a whole stable sort for each comparison, and for each iterator that
//! is collected into a B-tree. That is worth it only for hot paths and large collections.

use std::cmp::Ordering;

/// Collects without compiling a sort.
pub trait Gather: Iterator + Sized {
    /// Like [`Iterator::collect`], but inserts the items one by one.
    // `FromIterator` lets the compiler infer the type of the items.
    fn gather<C: Default + Extend<Self::Item> + FromIterator<Self::Item>>(self) -> C {
        let mut all = C::default();
        all.extend(self);
        all
    }
}

impl<I: Iterator> Gather for I {}

/// Stable sorts that share one compiled copy. They allocate, and compare through a function pointer.
pub trait Arrange<T>: AsMut<[T]> {
    /// Like [`slice::sort_by`].
    fn arrange_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let items = self.as_mut();
        let order = sorted_positions(items.len(), &mut |a, b| compare(&items[a], &items[b]));
        permute(order, &mut |a, b| items.swap(a, b));
    }

    /// Like [`slice::sort_by_cached_key`]: it computes each key once, in the order of the items.
    fn arrange_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K) {
        let items = self.as_mut();
        let keys: Vec<K> = items.iter().map(key).collect();
        let order = sorted_positions(keys.len(), &mut |a, b| keys[a].cmp(&keys[b]));
        permute(order, &mut |a, b| items.swap(a, b));
    }
}

impl<T> Arrange<T> for [T] {}

#[inline(never)]
fn sorted_positions(count: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..count).collect();
    order.sort_by(|a, b| compare(*a, *b));
    order
}

/// Moves the item at `order[i]` to `i`, by following each cycle of the permutation.
#[inline(never)]
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut at = start;
        while order[at] != start {
            let from = order[at];
            swap(at, from);
            order[at] = at;
            at = from;
        }
        order[at] = at;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_results_are_those_of_the_standard_library(items: Vec<(bool, u8)>) {
            let mut expected = items.clone();
            expected.sort_by_key(|item| item.0);
            let mut by_key = items.clone();
            by_key.arrange_by_key(|item| item.0);
            prop_assert_eq!(&by_key, &expected);
            let mut compared = items.clone();
            compared.arrange_by(|a, b| a.0.cmp(&b.0));
            prop_assert_eq!(&compared, &expected);
            let gathered: BTreeMap<_, _> = items.iter().copied().gather();
            prop_assert_eq!(gathered, BTreeMap::from_iter(items));
        }
    }
}
