//! Tests of the offline tools.

mod inspect;
mod salvage;
