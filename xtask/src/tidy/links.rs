//! Relative links and `#anchors` in Markdown files resolve.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;

/// Checks `documents`, the text of each Markdown file by path. `exists` says whether a path, relative
/// to the workspace's root, is a file or a folder.
pub(super) fn check(
    documents: &BTreeMap<String, String>,
    exists: impl Fn(&str) -> bool,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (path, text) in documents {
        for (number, line) in prose(text) {
            for link in links(&without_code(line)) {
                let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
                let fault = match resolve(path, file) {
                    None => "leaves the repository",
                    Some(target) => match documents.get(&target) {
                        Some(text) if !anchor.is_empty() && !anchors(text).contains(anchor) => {
                            "names a heading that does not exist"
                        }
                        None if !exists(&target) => "names a file that does not exist",
                        _ => continue,
                    },
                };
                let text = format!("the link to {link} {fault}");
                findings.push(Finding::new("link", format!("{path}:{number}"), text));
            }
        }
    }
    findings
}

/// The lines outside fenced code blocks, numbered from 1.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_block = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        in_block ^= is_fence;
        !in_block && !is_fence
    })
}

fn without_code(line: &str) -> String {
    line.split('`').step_by(2).collect()
}

/// The relative targets of `[text](target)` and `[label]: target`. URLs and rustdoc paths contain a
/// colon and are left out.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let inline = line.split("](").skip(1);
    let inline = inline.filter_map(|rest| Some(rest.split_once(')')?.0));
    let definition = line.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    let definition = definition.filter(|(label, _)| !label.starts_with('^'));
    let definition = definition.and_then(|(_, rest)| rest.strip_prefix(": "));
    inline
        .chain(definition)
        .filter_map(|target| target.split_whitespace().next())
        .filter(|target| !target.contains(':'))
}

/// The path that `link` in the file `from` leads to, or `None` if it lies above the root.
fn resolve(from: &str, link: &str) -> Option<String> {
    let mut parts: Vec<&str> = from.split('/').collect();
    if link.starts_with('/') {
        parts.clear();
    } else if !link.is_empty() {
        parts.pop();
    }
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// The anchors that GitHub gives to the headings. A repeated heading gets `-1`, `-2` and so on.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose(text) {
        let heading = line.trim_start_matches('#');
        if heading.len() == line.len() || !heading.starts_with(' ') {
            continue;
        }
        let mut slug = heading.trim().to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
        let (mut anchor, mut repeats) = (slug.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
    anchors
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults(text: &str) -> usize {
        let other = "# The `min_isr` rule, again\n## Twice\n## Twice\n```\n# comment\n```";
        let documents = [("docs/a.md", text), ("README.md", other)];
        let documents = documents.map(|(path, text)| (path.to_owned(), text.to_owned()));
        check(&documents.into(), |path| path == "crates/isr").len()
    }

    #[test]
    fn links_must_resolve() {
        for good in [
            "[a](../README.md#the-min_isr-rule-again) [`b`](../README.md#twice-1)",
            "# Here\n[a](#here) [b](../crates/isr/ \"title\") [c](/README.md)",
            "[a](https://example.org/x) [b](crate::Item) `[c](gone.md)`",
            "```\n[a](gone.md)\n```",
        ] {
            assert_eq!(faults(good), 0, "{good}");
        }
        for bad in [
            "[a](README.md)",
            "[a]: gone.md",
            "[a](#nowhere)",
            "[a](../README.md#comment)",
            "[a](../README.md#twice-2)",
            "[a](../../README.md)",
        ] {
            assert_eq!(faults(bad), 1, "{bad}");
        }
    }
}
