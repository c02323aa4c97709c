//! Sequential specifications of the objects that histories are checked against.

use super::linearizability::Model;

/// A register of numbers that begins with 0.
#[derive(Debug, Clone, Copy, Default)]
pub struct Register;

/// An operation on a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegisterOp {
    /// Returns the value.
    Read,
    /// Sets the value.
    Write(u64),
    /// Sets the second value if the register holds the first, and returns whether it did.
    CompareAndSet(u64, u64),
}

/// The response of a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegisterResult {
    /// The result of a read.
    Value(u64),
    /// The result of a write.
    Written,
    /// The result of a compare-and-set.
    Swapped(bool),
}

impl Model for Register {
    type State = u64;
    type Op = RegisterOp;
    type Response = RegisterResult;

    fn initial(&self) -> u64 {
        0
    }

    fn step(&self, state: &u64, op: &RegisterOp, response: Option<&RegisterResult>) -> Option<u64> {
        let (after, right) = match *op {
            RegisterOp::Read => (*state, RegisterResult::Value(*state)),
            RegisterOp::Write(value) => (value, RegisterResult::Written),
            RegisterOp::CompareAndSet(expected, value) => {
                let swaps = *state == expected;
                let after = if swaps { value } else { *state };
                (after, RegisterResult::Swapped(swaps))
            }
        };
        response
            .is_none_or(|given| *given == right)
            .then_some(after)
    }
}

/// A name that can be taken once. It models clients that race with CreateTopics.
#[derive(Debug, Clone, Copy, Default)]
pub struct CreateOnce;

/// The response to a request for the name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CreateResult {
    /// This request took the name.
    Created,
    /// The name was taken already.
    Exists,
}

impl Model for CreateOnce {
    type State = bool;
    type Op = ();
    type Response = CreateResult;

    fn initial(&self) -> bool {
        false
    }

    fn step(&self, taken: &bool, (): &(), response: Option<&CreateResult>) -> Option<bool> {
        match response {
            Some(CreateResult::Created) => (!taken).then_some(true),
            Some(CreateResult::Exists) => taken.then_some(true),
            None => Some(true),
        }
    }
}
