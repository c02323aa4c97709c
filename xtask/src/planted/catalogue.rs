//! The catalogue of planted bugs: exact search-and-replace entries in `tests/planted/*.txt`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::{Failure, files};

pub(crate) const FOLDER: &str = "tests/planted";
/// The file that defines `PLANTED_BUGS` and the switch that plants one of them.
pub(crate) const LIST: &str = "crates/core-types/src/planted.rs";
/// The variable that names the file to which the patched tests append each bug that took effect.
pub(super) const TRIGGER_LOG: &str = "RIVVEN_PLANTED_LOG";

/// Replaces consecutive whole lines, which must occur exactly once in their file.
#[derive(Debug, Default)]
struct Entry {
    /// The entry's file and line, for messages.
    place: String,
    /// The file to patch, relative to the workspace's root.
    path: String,
    find: Vec<String>,
    replacement: Vec<String>,
}

/// The result of applying the catalogue in memory.
#[derive(Debug, Default)]
pub(crate) struct Patched {
    /// The new text of each patched file, by its path relative to the workspace's root.
    pub(super) files: BTreeMap<String, String>,
    /// The names in `PLANTED_BUGS`.
    pub(super) bugs: BTreeSet<String>,
    /// The place and the description of each fault of the catalogue.
    pub(crate) problems: Vec<(String, String)>,
}

/// Applies the catalogue to the files under `root`, without writing them.
pub(crate) fn load(root: &Path) -> Result<Patched, Failure> {
    let mut catalogue = Vec::new();
    for path in files::list(&root.join(FOLDER)) {
        if path.extension().is_some_and(|extension| extension == "txt") {
            let name = path.strip_prefix(root).unwrap_or(&path).display();
            catalogue.push((name.to_string(), files::read(&path)?));
        }
    }
    catalogue.push(("xtask/src/planted/catalogue.rs (hooks)".to_owned(), hooks()));
    Ok(apply(&catalogue, |path| files::read(&root.join(path))))
}

/// Two entries that are not bugs. The first lets the simulator accept `--planted`. The second
/// records each bug that took effect in a test.
fn hooks() -> String {
    format!(
        r#"@@ tests/src/bin/sim/main.rs
-const CATALOGUE_APPLIED: bool = false;
+const CATALOGUE_APPLIED: bool = true;
@@ {LIST}
-            PLANTED.set(None);
+            if let (Some(bug), 1..) = (PLANTED.take(), HITS.get())
+                && let Some(log) = std::env::var_os("{TRIGGER_LOG}")
+            {{
+                let mut log = std::fs::File::options().append(true).open(log).unwrap();
+                std::io::Write::write_all(&mut log, format!("{{bug}}\n").as_bytes()).unwrap();
+            }}
"#
    )
}

/// Applies the entries of `catalogue`, a list of file names and texts, in order.
fn apply(
    catalogue: &[(String, String)],
    read: impl Fn(&str) -> Result<String, Failure>,
) -> Patched {
    let mut patched = Patched::default();
    match read(LIST) {
        Ok(list) => patched.bugs = first_arguments(&list, " bug(").collect(),
        Err(error) => patched.problems.push((LIST.to_owned(), error.to_string())),
    }
    let mut unused = patched.bugs.clone();
    for (name, text) in catalogue {
        for entry in parse(name, text, &mut patched.problems) {
            let mut report = |text| patched.problems.push((entry.place.clone(), text));
            for bug in first_arguments(&entry.replacement.join("\n"), "planted(") {
                unused.remove(&bug);
                if !patched.bugs.contains(&bug) {
                    report(format!("{bug:?} is not in PLANTED_BUGS"));
                }
            }
            let text = patched.files.get(&entry.path).cloned();
            let text = text.map_or_else(|| read(&entry.path), Ok);
            match text.and_then(|text| entry.apply(&text)) {
                Ok(text) => drop(patched.files.insert(entry.path, text)),
                Err(error) => report(error.to_string()),
            }
        }
    }
    for bug in unused {
        let text = format!("no entry in {FOLDER} plants {bug:?}");
        patched.problems.push((LIST.to_owned(), text));
    }
    patched
}

fn parse(name: &str, text: &str, problems: &mut Vec<(String, String)>) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let place = format!("{name}:{}", index + 1);
        if let Some(path) = line.strip_prefix("@@ ") {
            entries.push(Entry {
                place,
                path: path.to_owned(),
                ..Entry::default()
            });
            continue;
        }
        match (line.split_at_checked(1), entries.last_mut()) {
            (Some(("-", rest)), Some(entry)) => entry.find.push(rest.to_owned()),
            (Some(("+", rest)), Some(entry)) => entry.replacement.push(rest.to_owned()),
            _ if line.is_empty() || line.starts_with('#') => {}
            _ => {
                let text = "expected `@@ PATH`, a `-` or `+` line after it, or a `#` comment";
                problems.push((place, text.to_owned()));
            }
        }
    }
    entries
}

impl Entry {
    fn apply(&self, text: &str) -> Result<String, Failure> {
        if self.find.is_empty() {
            return Err(Failure::new("the entry has no `-` lines"));
        }
        let mut lines: Vec<&str> = text.split('\n').collect();
        let windows = lines.windows(self.find.len()).enumerate();
        let matches = windows.filter(|(_, window)| *window == self.find);
        let starts: Vec<usize> = matches.map(|(start, _)| start).collect();
        let [start] = starts[..] else {
            let (count, path) = (starts.len(), &self.path);
            return Err(Failure::new(format!(
                "the `-` lines occur {count} times in {path}; they must occur exactly once"
            )));
        };
        let replacement = self.replacement.iter().map(String::as_str);
        lines.splice(start..start + self.find.len(), replacement);
        Ok(lines.join("\n"))
    }
}

/// The string literal that follows each occurrence of `call` in `text`.
fn first_arguments(text: &str, call: &str) -> impl Iterator<Item = String> {
    text.split(call).skip(1).filter_map(|rest| {
        let (literal, _) = rest.trim_start().strip_prefix('"')?.split_once('"')?;
        Some(literal.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "# A comment.\n@@ a.rs\n-one\n+if planted(\n+\"isr.a\") {}\n+new\n\n";

    fn applied(catalogue: &str) -> Patched {
        apply(
            &[("isr.txt".to_owned(), catalogue.to_owned())],
            |path| match path {
                LIST => Ok("fn bug(name: &str) {}\n    bug(\n    \"isr.a\", \"why\")".to_owned()),
                "a.rs" => Ok("one\ntwice\ntwice\n".to_owned()),
                _ => Err(Failure::new("no such file")),
            },
        )
    }

    #[test]
    fn entries_apply_in_order() {
        let patched = applied(&format!("{GOOD}@@ a.rs\n-new\n-twice\n+last\n"));
        assert_eq!(patched.problems, []);
        let expected = "if planted(\n\"isr.a\") {}\nlast\ntwice\n";
        assert_eq!(patched.files["a.rs"], expected);
    }

    #[test]
    fn each_fault_of_the_catalogue_is_reported() {
        for (more, hint) in [
            ("@@ a.rs\n-twice\n+x", "occur 2 times"),
            ("@@ a.rs\n-twic\n+x", "occur 0 times"),
            ("@@ a.rs\n+x", "no `-` lines"),
            ("@@ b.rs\n-one", "no such file"),
            ("@@ a.rs\n-new\n+planted(\"isr.b\")", "not in PLANTED_BUGS"),
            ("stray text", "expected `@@ PATH`"),
        ] {
            let problems = applied(&format!("{GOOD}{more}")).problems;
            assert_eq!(problems.len(), 1, "{more}");
            assert_eq!(problems[0].0, "isr.txt:8");
            assert!(problems[0].1.contains(hint), "{problems:?}");
        }
        assert!(applied("").problems[0].1.contains("plants \"isr.a\""));
    }
}
