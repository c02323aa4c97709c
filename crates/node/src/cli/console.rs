//! The output of a command, as text or JSON.

use std::io::Write as _;

use comfy_table::Table;
use comfy_table::presets::NOTHING;
use serde::Serialize;

/// Where a command writes. Results go to standard output and everything else to standard error.
///
/// Write errors are ignored, because a reader such as `head` may close the pipe early.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Console {
    json: bool,
}

impl Console {
    pub(crate) const fn new(json: bool) -> Self {
        Self { json }
    }

    /// Whether `--json` was given.
    pub(crate) const fn is_json(self) -> bool {
        self.json
    }

    /// Prints a result: `value` as one line of JSON with `--json`, otherwise `text`.
    pub(crate) fn print(self, value: &impl Serialize, text: impl FnOnce() -> String) {
        let mut out = std::io::stdout().lock();
        if self.json {
            drop(serde_json::to_writer(&mut out, value));
            drop(writeln!(out));
        } else {
            drop(writeln!(out, "{}", text().trim_end_matches('\n')));
        }
    }

    /// Prints a hint or a warning to standard error.
    pub(crate) fn note(self, text: &str) {
        drop(writeln!(std::io::stderr(), "{text}"));
    }
}

/// Aligns `rows` in columns below `header`, without borders.
pub(crate) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(header).add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt() + "\n"
}
