//! What the generators share: reading doc comments, running the binary, and writing Markdown.

use std::process::Command;

use rivven_harness::process::workspace_root;
use serde_json::Value;

/// A line of source code with the doc comment above it. Doc comments are read from the source, so
/// that the binary does not have to carry them.
#[derive(Debug)]
pub(super) struct Documented {
    /// The comment's lines, without `///`.
    pub(super) doc: Vec<String>,
    /// The first line after the comment and any attributes, without its indentation.
    pub(super) code: String,
}

impl Documented {
    /// The comment's paragraphs, each as one line.
    pub(super) fn paragraphs(&self) -> Vec<String> {
        let paragraphs = self.doc.split(String::is_empty);
        paragraphs.map(|lines| lines.join(" ")).collect()
    }
}

/// The documented lines of the file at `path` from the workspace's root, in their order.
pub(super) fn documented(path: &str) -> Vec<Documented> {
    let source = std::fs::read_to_string(workspace_root().join(path)).unwrap();
    let (mut found, mut doc, mut is_in_attribute) = (Vec::new(), Vec::new(), false);
    for line in source.lines().map(str::trim) {
        if let Some(text) = line.strip_prefix("///") {
            doc.push(text.strip_prefix(' ').unwrap_or(text).to_owned());
        } else if is_in_attribute || line.starts_with("#[") {
            is_in_attribute = !line.ends_with(']');
        } else if !line.starts_with("//") && !doc.is_empty() {
            let (doc, code) = (std::mem::take(&mut doc), line.to_owned());
            found.push(Documented { doc, code });
        }
    }
    found
}

/// What `rivven-node` prints for `line`, in an empty environment.
pub(super) fn printed(line: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rivven-node"));
    let output = command.env_clear().args(line.split_whitespace()).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

pub(super) fn printed_json(line: &str) -> Value {
    serde_json::from_str(&printed(&format!("{line} --json"))).unwrap()
}

/// Splits a last sentence such as "Default: 3." off `text`. `label` is its first word.
pub(super) fn split_off<'a>(text: &'a str, label: &str) -> (&'a str, Option<&'a str>) {
    match text.split_once(&format!(" {label}: ")) {
        Some((rest, value)) => (rest, Some(value.trim_end_matches('.'))),
        None => (text, None),
    }
}

/// A table, followed by an empty line.
pub(super) fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut text = format!("| {} |\n{}|\n", header.join(" | "), "|:--".repeat(N));
    for row in rows {
        let cells = row.map(|cell| cell.replace('|', "\\|"));
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text + "\n"
}

/// `words` in backticks, separated by commas.
pub(super) fn codes<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    let quoted: Vec<_> = words.into_iter().map(|word| format!("`{word}`")).collect();
    quoted.join(", ")
}

/// Escapes what Markdown would interpret in plain text. Parts in backticks stay as they are.
pub(super) fn escaped(text: &str) -> String {
    let mut is_code = false;
    let mut escaped = String::new();
    for character in text.chars() {
        is_code ^= character == '`';
        if !is_code && matches!(character, '*' | '<' | '\\' | '$' | '~') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
