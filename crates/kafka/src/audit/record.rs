//! The fields of one audit event, in a form that is safe to write to a log.

use std::fmt::{self, Display, Write as _};
use std::net::IpAddr;

use rivven_auth::MAX_NAME_BYTES;
use rivven_core_types::text::is_unprintable;

use super::TARGET;
use crate::identity::Identity;

/// Maximum length of a field in bytes, apart from the `...` that marks a longer one. Any name that an
/// ACL takes fits, with its type.
const MAX_FIELD_BYTES: usize = MAX_NAME_BYTES + 32;
/// Maximum length of the field `detail`, in bytes. It may hold an ACL or several configs.
const MAX_DETAIL_BYTES: usize = 3 * MAX_FIELD_BYTES;

/// One event. An empty field is omitted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) event: &'static str,
    pub(super) principal: String,
    pub(super) host: Option<IpAddr>,
    pub(super) listener: String,
    pub(super) operation: String,
    pub(super) resource: String,
    pub(super) outcome: &'static str,
    pub(super) detail: String,
}

/// Emits a record. The fields are passed as strings, which `tracing`'s formats put in quotes.
macro_rules! emit {
    ($level:expr, $record:expr, $repeats:expr) => {
        tracing::event!(
            target: TARGET,
            $level,
            event = $record.event,
            principal = present(&$record.principal),
            host = $record.host.map(tracing::field::display),
            listener = present(&$record.listener),
            operation = present(&$record.operation),
            resource = present(&$record.resource),
            outcome = present($record.outcome),
            detail = present(&$record.detail),
            repeats = $repeats,
        )
    };
}

fn present(field: &str) -> Option<&str> {
    Some(field).filter(|field| !field.is_empty())
}

impl Record {
    /// Creates a record whose outcome is `unknown`.
    pub(super) fn new(
        event: &'static str,
        identity: &Identity,
        operation: impl Display,
        resource: impl Display,
        detail: impl Display,
    ) -> Self {
        Self {
            event,
            principal: bounded(identity.principal()),
            host: Some(identity.host()),
            listener: bounded(identity.listener()),
            operation: bounded(operation),
            resource: bounded(resource),
            outcome: "unknown",
            detail: within(MAX_DETAIL_BYTES, detail),
        }
    }

    pub(super) fn info(&self) {
        emit!(tracing::Level::INFO, self, None::<u64>);
    }

    pub(super) fn warn(&self, repeats: Option<u64>) {
        emit!(tracing::Level::WARN, self, repeats);
    }
}

/// Formats a field. Characters that are not printable are escaped, so they cannot start a line or
/// control a terminal. All others stay, so that a name is the one that an ACL takes.
pub(super) fn bounded(value: impl Display) -> String {
    within(MAX_FIELD_BYTES, value)
}

fn within(max_bytes: usize, value: impl Display) -> String {
    let text = String::new();
    let mut field = Field { text, max_bytes };
    if write!(field, "{value}").is_err() {
        field.text.push_str("...");
    }
    field.text
}

/// A writer that fails when it is full, which stops the formatting of a long value.
struct Field {
    text: String,
    max_bytes: usize,
}

impl fmt::Write for Field {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars() {
            let length = self.text.len();
            match is_unprintable(character) {
                true => self.text.extend(character.escape_debug()),
                false => self.text.push(character),
            }
            if self.text.len() > self.max_bytes {
                self.text.truncate(length);
                return Err(fmt::Error);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_bounded_and_cannot_start_a_line() {
        let forged = bounded("é\r\n\u{1b}[2J\u{2028}\u{202e}\\n");
        assert_eq!(forged, r"é\r\n\u{1b}[2J\u{2028}\u{202e}\n");
        let name = "User:CN=Doe\\, Jane,O=हिंदी e\u{301}\u{a0}\"x\"";
        assert_eq!(bounded(name), name);
        let fits = "a".repeat(MAX_FIELD_BYTES);
        assert_eq!(bounded(&fits), fits);
        let long = bounded("€".repeat(10_000));
        assert_eq!(long, "€".repeat(MAX_FIELD_BYTES / 3) + "...");
    }
}
