//! Tests of the journal. The randomized ones are in `crate::tests::journal`.

mod creations;
pub(crate) mod faults;
mod tails;
