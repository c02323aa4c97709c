//! An error code in the response to a change, and the failure that it means.

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use rivven_kafka_client::is_retriable;

use super::failure::Failure;
use super::kafka_client::{Client, Operation, Resource, is_denial};

/// An error code in a response, with its description.
#[derive(Debug)]
pub(crate) struct Refusal {
    code: i16,
    message: String,
}

impl Refusal {
    /// Checks the result of `operation` on `resource`.
    pub(crate) fn check(
        client: &Client,
        (operation, resource): (Operation, Resource<'_>),
        code: i16,
        message: Option<&StrBytes>,
    ) -> Result<(), Self> {
        if code == 0 {
            return Ok(());
        }
        let reason = client.explain(code, message, operation, resource);
        let message = match resource {
            Resource::Topic(name) | Resource::Group(name) if !is_denial(code) => {
                format!("{name}: {reason}")
            }
            _ => reason,
        };
        Err(Self { code, message })
    }

    /// The failure for a request that only validated its input. `meant` is the config that one of
    /// its keys misspells.
    pub(crate) fn of_validation(self, meant: Option<&str>) -> Failure {
        if is_retriable(self.code) || is_denial(self.code) {
            return Failure::Failed(self.message);
        }
        match meant {
            Some(key) => Failure::BadInput(format!("{}; did you mean {key}?", self.message)),
            None => Failure::BadInput(self.message),
        }
    }

    /// The description for a request that was meant to change something.
    pub(crate) fn of_change(self) -> String {
        if self.code == ResponseError::RequestTimedOut.code() {
            return format!("{}; the change may still take effect", self.message);
        }
        self.message
    }
}

/// Fails with one line for each of `errors`, if there are any.
pub(crate) fn fail_on(errors: &[String]) -> Result<(), Failure> {
    if errors.is_empty() {
        return Ok(());
    }
    Err(Failure::Failed(errors.join("\n")))
}
