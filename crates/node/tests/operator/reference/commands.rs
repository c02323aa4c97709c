//! Every command, from what its `--help` prints.

use std::collections::BTreeMap;

use super::parts::{codes, escaped, printed, table};

const INTRODUCTION: &str = "# Command reference

This page has the text of `rivven-node COMMAND --help` for every command. Each also takes `--json` and `--help`.
[Commands](../use/commands.md) explains what they have in common.

";
/// The headings of the options that many commands share.
const SHARED: [&str; 2] = ["Connection", "TLS and login"];
/// The heading of the flags that node-config.md describes.
const KEYS: &str = "Configuration keys";
/// clap indents the name of an option by up to this much, and its description by more.
const MAX_NAME_INDENT: usize = 6;

/// A subcommand, an argument or an option in a help text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    /// The heading above it, such as `Options`.
    heading: String,
    name: String,
    description: String,
}

impl Entry {
    /// Adds a further line of the description. It ends the summary if that lacks its full stop.
    fn continue_with(&mut self, line: &str) {
        let ends_word = self.description.ends_with(|c: char| !".:;,".contains(c));
        if ends_word && line.starts_with(|c: char| c.is_uppercase() || c == '-') {
            self.description.push('.');
        }
        let words: Vec<_> = line.trim_start_matches("- ").split_whitespace().collect();
        self.description = format!("{} {}", self.description, words.join(" "));
        self.description = self.description.trim_start().to_owned();
    }

    fn row(&self) -> [String; 2] {
        [codes([&*self.name]), escaped(self.description.trim())]
    }
}

/// A help text in clap's layout.
#[derive(Debug, Default)]
struct Help {
    about: String,
    usage: String,
    entries: Vec<Entry>,
    /// The examples and whatever follows them.
    tail: String,
}

impl Help {
    /// Returns `None` for a text that is laid out by hand.
    fn parse(text: &str) -> Option<Self> {
        let (about, rest) = text.split_once("\n\nUsage: ")?;
        let (rest, tail) = rest.split_once("\nExamples:\n").unwrap_or((rest, ""));
        let (usage, lists) = rest.split_once("\n\n")?;
        let mut entries: Vec<Entry> = Vec::new();
        let mut heading = "";
        for line in lists.lines().filter(|line| !line.trim().is_empty()) {
            let content = line.trim();
            let indent = line.len() - line.trim_start().len();
            if indent == 0 {
                let found = content.strip_suffix(':');
                heading = found.unwrap_or_else(|| panic!("put this above the usage: {line}"));
            } else if indent <= MAX_NAME_INDENT {
                let (name, description) = content.split_once("  ").unwrap_or((content, ""));
                entries.push(Entry {
                    heading: heading.to_owned(),
                    name: name.to_owned(),
                    description: description.trim().to_owned(),
                });
            } else {
                entries.last_mut().unwrap().continue_with(content);
            }
        }
        entries.retain(|entry| !["help", "--json", "-h, --help"].contains(&&*entry.name));
        let [about, usage, tail] = [about, usage, tail].map(str::to_owned);
        Some(Self {
            about,
            usage,
            entries,
            tail,
        })
    }

    /// The text as Markdown, with links in place of the `shared` options.
    fn markdown(&self, shared: &[&Entry]) -> String {
        // clap drops the full stop of a summary.
        let mut paragraphs = self.about.split("\n\n").map(escaped);
        let mut text = format!("{}.\n\n", paragraphs.next().unwrap().trim_end_matches('.'));
        text.extend(paragraphs.map(|paragraph| paragraph + "\n\n"));
        text += &format!("```text\n{}\n```\n\n", self.usage);
        let is_own = |entry: &&Entry| entry.heading != KEYS && !shared.contains(entry);
        let (own, others): (Vec<_>, Vec<_>) = self.entries.iter().partition(is_own);
        for entries in own.chunk_by(|a, b| a.heading == b.heading) {
            let header = [&*entries[0].heading, "Meaning"];
            text += &table(header, entries.iter().map(|entry| entry.row()));
        }
        for entries in others.chunk_by(|a, b| a.heading == b.heading) {
            text += &link(entries);
        }
        if !self.tail.is_empty() {
            text += &format!("```text\nExamples:\n{}\n```\n\n", self.tail.trim_end());
        }
        text
    }
}

/// Points to where `entries`, which have one heading, are described.
fn link(entries: &[&Entry]) -> String {
    match &*entries[0].heading {
        KEYS => "It also takes a flag for each [configuration key](node-config.md).\n\n".to_owned(),
        "Connection" => {
            let words = entries.iter().flat_map(|entry| entry.name.split(' '));
            let flags = codes(words.filter(|word| word.starts_with("--")));
            format!("[Connection](#connection): {flags}.\n\n")
        }
        _ => "It takes the options for [TLS and login](#tls-and-login).\n\n".to_owned(),
    }
}

/// The words that name each command below the root. The completion script for elvish lists them in
/// lines such as `&'rivven-node;topic;create'= {`.
fn paths() -> Vec<String> {
    let script = printed("completions elvish");
    let lines = script.lines().map(str::trim);
    let paths = lines.filter_map(|line| line.strip_prefix("&'rivven-node;")?.strip_suffix("'= {"));
    let paths = paths.filter(|path| path.split(';').all(|word| word != "help"));
    let paths = paths.map(|path| path.replace(';', " "));
    paths.collect()
}

pub(super) fn page() -> String {
    let texts = paths().into_iter().map(|path| {
        let text = printed(&format!("{path} --help"));
        (path, text)
    });
    // An alias prints the help of its command, which has the real name in its usage.
    let is_alias = |path: &str, text: &str| !text.contains(&format!("Usage: rivven-node {path} "));
    let texts: BTreeMap<_, _> = texts.filter(|(path, text)| !is_alias(path, text)).collect();
    let helps: Vec<_> = texts.values().map(|text| Help::parse(text)).collect();
    let all: Vec<_> = helps.iter().flatten().flat_map(|h| &h.entries).collect();
    let mut shared = Vec::new();
    for entry in all.iter().filter(|entry| SHARED.contains(&&*entry.heading)) {
        if !shared.contains(entry) && all.iter().filter(|other| *other == entry).count() > 1 {
            shared.push(*entry);
        }
    }

    let verbatim = |text: &str| format!("```text\n{text}```\n\n");
    let mut page = INTRODUCTION.to_owned() + &verbatim(&printed("--help"));
    for heading in SHARED {
        let rows = shared.iter().filter(|entry| entry.heading == heading);
        page += &format!("## {heading}\n\n");
        page += &table(["Option", "Meaning"], rows.map(|entry| entry.row()));
    }
    for ((path, text), help) in texts.iter().zip(&helps) {
        let marks = "#".repeat(path.split(' ').count() + 1);
        page += &format!("{marks} `{path}`\n\n");
        page += &help
            .as_ref()
            .map_or_else(|| verbatim(text), |help| help.markdown(&shared));
    }
    page
}
