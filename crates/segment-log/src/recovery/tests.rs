//! Tests of recovery. The randomized ones are in `crate::tests::power_loss`.

mod corruption;
