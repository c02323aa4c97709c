//! Writes the names in the text log so that a shell reads them back unchanged.

use std::fmt::{self, Debug};

use rivven_core_types::text::quoted;
use tracing::field::{Field, Visit};
use tracing_subscriber::field::{RecordFields, VisitOutput as _};
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultVisitor, Writer};

/// The fields that hold a name which a client chose.
const NAMES: [&str; 5] = ["principal", "resource", "detail", "user", "group"];

/// Formats fields as `tracing` does, except that it does not escape those in [`NAMES`] as Rust does.
pub(super) struct ExactNames;

impl<'w> FormatFields<'w> for ExactNames {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut visitor = Visitor(DefaultVisitor::new(writer, true));
        fields.record(&mut visitor);
        visitor.0.finish()
    }
}

struct Visitor<'w>(DefaultVisitor<'w>);

impl Visit for Visitor<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        match NAMES.contains(&field.name()) {
            true => self.record_debug(field, &format_args!("{}", quoted(value))),
            false => self.0.record_str(field, value),
        }
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.0.record_error(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.record_debug(field, value);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_subject_is_logged_as_an_acl_takes_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt().fmt_fields(ExactNames);
        let log = log.with_writer(Arc::new(file.reopen().unwrap())).finish();
        tracing::subscriber::with_default(log, || {
            let (principal, resource) = (r"User:CN=Doe\, Jane", "Group:हिंदी");
            tracing::info!(principal, resource, group = "a\nb", "denied");
        });
        let line = std::fs::read_to_string(file.path()).unwrap();
        let fields =
            r#"denied principal='User:CN=Doe\, Jane' resource="Group:हिंदी" group=$'a\x0ab'"#;
        assert!(line.trim_end().ends_with(fields), "{line}");
    }
}
