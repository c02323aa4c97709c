//! Tests of the journal. The randomized ones are in `crate::tests::journal`.

pub(crate) mod faults;
