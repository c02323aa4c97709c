//! The keys of a node: their documentation, their ranges, and the defaults that the binary reports.

use rivven_server::config::keys::{Key, Kind, SECRETS};
use serde_json::Value;

use super::parts::{Documented, codes, documented, printed_json, split_off, table};

const INTRODUCTION: &str = "# Node configuration keys

The keys are below `cluster:` in the file. Each also has a flag and a variable: `raft.voters` is `--raft-voters` and
`RIVVEN_RAFT_VOTERS`. [Configuration](../operate/configuration.md) shows how to set them. A number has the unit that its
key names.

";
const SOURCES: &str = "crates/coordinator/src/settings";
const HEADER: [&str; 4] = ["Key", "Meaning", "Default", "Values"];

pub(super) fn page() -> String {
    let files = [".rs", "/sections.rs", "/client_access.rs", "/bucket.rs"];
    let [top, sections, access, bucket] = files.map(|file| documented(&format!("{SOURCES}{file}")));
    let declared: Vec<_> = sections.into_iter().chain(access).chain(bucket).collect();
    let defaults = effective("lan");
    let mut text = INTRODUCTION.to_owned();
    for keys in Key::all().chunk_by(|a, b| parts(a).0 == parts(b).0) {
        let section = parts(&keys[0]).0;
        if section.is_empty() {
            text += "## Node\n\n";
            text += &table(HEADER, keys.iter().map(|key| row(key, &top, &defaults)));
            text += &listeners(&declared);
            continue;
        }
        let rows = from(&declared, &format!(" \"{section}\" {{"));
        text += &format!("## `{section}`\n\n{}\n\n", doc_of(section, &top));
        text += &notes(&rows[0]);
        text += &table(HEADER, keys.iter().map(|key| row(key, rows, &defaults)));
    }
    text + &secrets() + &presets(&defaults)
}

/// The section of `key`, which is empty at the top level, and its name in there.
fn parts(key: &Key) -> (&'static str, &'static str) {
    key.name.split_once('.').unwrap_or(("", key.name))
}

/// The lines from the one that ends with `opening` on.
fn from<'a>(lines: &'a [Documented], opening: &str) -> &'a [Documented] {
    let start = lines.iter().position(|line| line.code.ends_with(opening));
    &lines[start.unwrap_or_else(|| panic!("no documented line ends with {opening}"))..]
}

/// The documentation of the first field with this name.
fn doc_of(field: &str, lines: &[Documented]) -> String {
    let start = format!("{field}: ");
    let found = lines.iter().find(|line| line.code.starts_with(&start));
    let found = found.unwrap_or_else(|| panic!("{field} has no documentation"));
    found.paragraphs().join(" ")
}

/// The paragraphs of a section's documentation but the first, which is about the Rust type.
fn notes(section: &Documented) -> String {
    let paragraphs = section.paragraphs().into_iter().skip(1);
    paragraphs.map(|paragraph| paragraph + "\n\n").collect()
}

/// The values of a node that sets only what it must, on a machine with enough memory.
fn effective(preset: &str) -> Value {
    let required = "--node-id a --seeds b --security-mode insecure_dev";
    printed_json(&format!(
        "config {required} --limits-memory-bytes 64GiB --preset {preset}"
    ))
}

fn value_of(key: &Key, effective: &Value) -> String {
    let path = key.name.split('.');
    match path.fold(&effective["cluster"], |parent, part| &parent[part]) {
        Value::Number(number) => amount(key.kind, number.as_u64().unwrap()),
        Value::String(text) => format!("`{text}`"),
        Value::Bool(value) => value.to_string(),
        _ => "none".to_owned(),
    }
}

fn row(key: &Key, lines: &[Documented], defaults: &Value) -> [String; 4] {
    let name = parts(key).1;
    let doc = doc_of(name, lines);
    let (doc, default) = split_off(&doc, "Default");
    let (meaning, range) = split_off(doc, "Range");
    let default = match default {
        Some(text) => text.to_owned(),
        None if defaults["sources"][key.name] == "default" => value_of(key, defaults),
        None => "none".to_owned(),
    };
    let values = range.map_or_else(|| values(key), str::to_owned);
    [format!("`{name}`"), meaning.to_owned(), default, values]
}

fn values(key: &Key) -> String {
    let amount = |number| amount(key.kind, number);
    match (key.kind, key.range) {
        (_, Some((min, u64::MAX))) => format!("from {}", amount(min)),
        (_, Some((min, max))) => format!("{} to {}", amount(min), amount(max)),
        (Kind::Choice(names), _) => codes(names.iter().copied()),
        (Kind::Address, _) => "address".to_owned(),
        (Kind::Path, _) => "path".to_owned(),
        (Kind::Switch, _) => "switch".to_owned(),
        (Kind::Count, _) => "number".to_owned(),
        (Kind::Bytes, _) => "size".to_owned(),
        (Kind::Time(..), _) => "duration".to_owned(),
        (Kind::Members, _) => "list of `{node_id, cluster_addr}`".to_owned(),
        (Kind::Listeners, _) => "list of [listeners](#listeners)".to_owned(),
        (kind, _) if kind.is_list() => "list".to_owned(),
        _ => "text".to_owned(),
    }
}

/// A size in the largest unit that divides it, or a number with commas.
fn amount(kind: Kind, number: u64) -> String {
    let divides = |shift: u32| number > 0 && number.trailing_zeros() >= shift;
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(shift, _)| divides(*shift)) {
        Some((shift, unit)) if kind == Kind::Bytes => format!("{} {unit}", number >> shift),
        _ if number < 1_000 => number.to_string(),
        _ => format!(
            "{},{:03}",
            amount(Kind::Count, number / 1_000),
            number % 1_000
        ),
    }
}

fn listeners(declared: &[Documented]) -> String {
    let (listener, fields) = from(declared, "pub struct ListenerSettings {")
        .split_first()
        .unwrap();
    let rows = fields.iter().map_while(|field| {
        let (name, _) = field.code.strip_prefix("pub ")?.split_once(": ")?;
        let doc = field.paragraphs().join(" ");
        let (meaning, default) = split_off(&doc, "Default");
        let row = [&format!("`{name}`"), meaning, default.unwrap_or("none")];
        (!name.contains(' ')).then(|| row.map(str::to_owned))
    });
    let table = table(["Key of a listener", "Meaning", "Default"], rows);
    format!("## `listeners`\n\n{}{table}", notes(listener))
}

fn secrets() -> String {
    let rows = SECRETS
        .iter()
        .map(|secret| [codes([secret.variable]), codes([secret.key()])]);
    let table = table(["Variable with the secret itself", "Replaces"], rows);
    format!("## Secrets in variables\n\n{table}")
}

fn presets(lan: &Value) -> String {
    let (wan, large) = (effective("wan"), effective("large"));
    let changed = Key::all().iter().filter(|key| !key.presets.is_empty());
    let rows = changed.map(|key| {
        let [lan, wan, large] = [lan, &wan, &large].map(|preset| value_of(key, preset));
        [codes([key.name]), lan, wan, large]
    });
    let table = table(["Key", "`lan`", "`wan`", "`large`"], rows);
    format!("## Presets\n\nThe key `preset` changes these defaults.\n\n{table}")
}
