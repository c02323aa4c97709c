//! The output of a command, as text or JSON.

use std::io::Write as _;

use comfy_table::Table;
use comfy_table::presets::NOTHING;
use serde::Serialize;

use super::failure::Failure;

/// Maximum number of names that a sentence lists.
const MAX_NAMES: usize = 10;
/// Maximum number of rows that show the effect of a change.
const MAX_ROWS: usize = 50;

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

    /// Prints a result that is already in the right format.
    pub(crate) fn write(self, output: &str) {
        drop(std::io::stdout().write_all(output.as_bytes()));
    }

    /// Prints why a command failed to standard error, unless the command has done so.
    pub(super) fn report(self, failure: Failure) {
        let exit_status = failure.exit_status();
        match failure {
            Failure::Status(_) => {}
            Failure::BadInput(error) | Failure::Failed(error) if self.json => {
                let value = serde_json::json!({"error": error, "exit_status": exit_status});
                self.note(&value.to_string());
            }
            other => self.note(&format!("rivven-node: {}", other.into_message())),
        }
    }

    /// Prints a hint or a warning to standard error.
    pub(crate) fn note(self, text: &str) {
        drop(writeln!(std::io::stderr(), "{text}"));
    }
}

/// `value` as one line of JSON.
pub(crate) fn json_line(value: &impl Serialize) -> Result<String, Failure> {
    let text = serde_json::to_string(value);
    Ok(text.map_err(|e| Failure::Failed(e.to_string()))? + "\n")
}

/// Formats a cell: a dash if it is empty, and control characters escaped, since clients choose
/// their ids freely.
pub(super) fn or_dash(text: &str) -> String {
    if text.is_empty() {
        return "-".to_owned();
    }
    text.chars()
        .flat_map(|c| {
            let escaped = c.is_control().then(|| c.escape_default().collect());
            escaped
                .unwrap_or_else(|| c.to_string())
                .chars()
                .collect::<Vec<_>>()
        })
        .collect()
}

/// `word` as it is written in a shell command that a message suggests.
pub(super) fn quoted(word: &str) -> String {
    match word
        .chars()
        .all(|c| c.is_alphanumeric() || "-_.:@=,".contains(c))
    {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', "'\\''")),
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

/// Like [`table`], but it only counts the rows that would not fit on a screen.
pub(crate) fn short_table(
    header: &[&str],
    rows: impl ExactSizeIterator<Item = Vec<String>>,
) -> String {
    let more = rows.len().saturating_sub(MAX_ROWS);
    let text = table(header, rows.take(MAX_ROWS));
    match more {
        0 => text,
        _ => format!("{text}and {more} more (--json shows all)\n"),
    }
}

/// A number with its noun, such as `1 topic` or `2 topics`.
pub(crate) fn counted(count: usize, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

/// The first of `names`, and how many follow.
pub(crate) fn some_of(names: &[impl AsRef<str>]) -> String {
    let first: Vec<&str> = names.iter().take(MAX_NAMES).map(AsRef::as_ref).collect();
    match names.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}
