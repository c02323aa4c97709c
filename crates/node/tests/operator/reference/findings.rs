//! The findings, as `rivven-node explain` prints them.

use serde_json::Value;

use super::parts::{printed_json, table};

const INTRODUCTION: &str = "# Findings

`rivven-node status`, the status page and the [alerts](metrics.md#alerts) report these findings.
`rivven-node explain FINDING` prints the same text as this page. A notice changes neither the verdict nor the exit status.

";

pub(super) fn page() -> String {
    let listed = printed_json("explain");
    let findings = listed["findings"].as_array().unwrap();
    let rows = findings.iter().map(|finding| {
        let name = text(&finding["finding"]);
        [
            format!("[`{name}`](#{name})"),
            text(&finding["summary"]).to_owned(),
        ]
    });
    let index = table(["Finding", "Meaning"], rows);
    INTRODUCTION.to_owned() + &index + &findings.iter().map(section).collect::<String>()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn section(finding: &Value) -> String {
    let (name, summary) = (text(&finding["finding"]), text(&finding["summary"]));
    let mut section = format!("## `{name}`\n\n{summary}\n\n");
    for paragraph in finding["details"].as_array().unwrap() {
        section += &format!("{}\n\n", text(paragraph));
    }
    for advice in finding["advice"].as_array().unwrap() {
        section += &format!("- {}\n", text(advice));
    }
    if let Some(page) = finding["manual"].as_str() {
        let page = page.strip_prefix("docs/").unwrap();
        section += &format!("\nMore: [{page}](../{page})\n");
    }
    section + "\n"
}
