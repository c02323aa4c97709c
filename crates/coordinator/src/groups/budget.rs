//! Divides `limits.max_group_state_bytes` among consumer groups, transactions and share groups.
//!
//! Each kind may take what the other two leave, and each keeps a share that the others cannot take.

/// Each kind keeps 1/N of the limit.
const SHARE: usize = 16;

/// The limit on all three kinds, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Budget(pub(crate) usize);

impl Budget {
    /// The limit on one kind, given the sizes of the other two.
    pub(crate) fn room(self, others: [usize; 2]) -> usize {
        let share = self.0 / SHARE;
        let taken: usize = others.iter().map(|size| share.max(*size)).sum();
        self.0.saturating_sub(taken).max(share)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_leaves_the_others_their_shares_and_keeps_its_own() {
        let room = |others| Budget(160).room(others);
        assert_eq!([[0, 0], [50, 0], [140, 0]].map(room), [140, 100, 10]);
        assert_eq!(room([160, 160]), 10, "state from before a lower limit");
    }
}
