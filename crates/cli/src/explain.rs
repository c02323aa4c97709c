//! `rivven-node explain`: says what a finding means and what to do. It needs no node and no manual.

use std::ffi::OsStr;

use clap::builder::{PossibleValue, StringValueParser, TypedValueParser};
use rivven_cluster::types::Arrange as _;
use rivven_health::model::{Cause, Explanation};

use super::console::Console;
use super::failure::Failure;
use super::spelling::closest;

/// The width of an explanation, in characters.
const WIDTH: usize = 80;

/// Say what a finding of `status` means, and what to do about it
///
/// It needs no running node. Without an argument, it lists all findings.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node explain
  rivven-node explain node_down")]
pub(super) struct ExplainArgs {
    /// The name that `status` shows in brackets, and that an alert has as its cause
    #[arg(value_parser = Name, hide_possible_values = true)]
    finding: Option<String>,
}

/// Offers the names of the findings to completion scripts, but accepts any text. clap's own error
/// would list all names.
#[derive(Clone)]
struct Name;

impl TypedValueParser for Name {
    type Value = String;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        StringValueParser::new().parse_ref(command, argument, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(codes().map(PossibleValue::new)))
    }
}

fn codes() -> impl Iterator<Item = &'static str> {
    Cause::ALL.iter().map(|cause| cause.code())
}

pub(super) fn run(args: &ExplainArgs, console: Console) -> Result<(), Failure> {
    if let Some(name) = &args.finding {
        let explanation = find(name)?.explanation();
        console.print(&explanation, || text(&explanation));
        return Ok(());
    }
    let mut all: Vec<_> = Cause::ALL.iter().map(|cause| cause.explanation()).collect();
    all.arrange_by_key(|explanation| explanation.finding);
    console.print(&serde_json::json!({ "findings": all }), || list(&all));
    Ok(())
}

/// The cause that `name` spells. It may be pasted with its brackets from `status`, or with hyphens
/// from the link of an alert.
fn find(name: &str) -> Result<Cause, Failure> {
    let code = name.trim().trim_matches(['[', ']']).to_lowercase();
    let code = code.replace('-', "_");
    let cause = Cause::of(&code);
    if cause.code() == code {
        return Ok(cause);
    }
    let containing = || codes().find(|known| !code.is_empty() && known.contains(&code));
    let hint = closest(&code, codes()).or_else(containing);
    let hint = hint.map_or_else(|| ".".to_owned(), |code| format!("; did you mean {code}?"));
    Err(Failure::BadInput(format!(
        "no finding is named {name:?}{hint} `rivven-node explain` lists all findings"
    )))
}

/// One line for each finding, so that `grep` finds a name together with its summary.
fn list(all: &[Explanation]) -> String {
    let width = codes().map(str::len).max().unwrap_or_default();
    let line = |each: &Explanation| format!("{:width$}  {}", each.finding, each.summary);
    all.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn text(explanation: &Explanation) -> String {
    let mut text = format!("{}\n", explanation.finding);
    for paragraph in std::iter::once(&explanation.summary).chain(&explanation.details) {
        text += "\n";
        text += &wrapped("", paragraph);
    }
    text += "\nWhat to do:\n";
    for advice in explanation.advice {
        text += &wrapped("  - ", advice);
    }
    if let Some(page) = explanation.manual {
        text += &format!("\nMore in the manual: {page}\n");
    }
    text
}

/// Breaks `paragraph` into lines. The first begins with `label`, and the others are indented as far.
/// A command in backticks stays on one line, so that it can be copied.
fn wrapped(label: &str, paragraph: &str) -> String {
    let mut is_code = false;
    let words = paragraph.split(|c| {
        is_code ^= c == '`';
        c == ' ' && !is_code
    });
    let (mut text, mut line) = (String::new(), label.to_owned());
    for word in words {
        if line.len() > label.len() && line.len() + word.len() > WIDTH {
            text += line.trim_end();
            text += "\n";
            line = " ".repeat(label.len());
        }
        line += word;
        line += " ";
    }
    text + line.trim_end() + "\n"
}
