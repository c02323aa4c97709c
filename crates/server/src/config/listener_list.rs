//! Reads the value of `listeners`, a list of sections, from the file, a variable or a flag.

use rivven_coordinator::settings::{YamlNode, YamlValue};
use serde_json::{Map, Value};

use super::keys::{self, Kind};
use super::value;

/// The keys of a listener. The first `REQUIRED` have no default.
pub(super) const FIELDS: [(&str, Kind); 14] = [
    ("name", Kind::Text),
    ("addr", Kind::Address),
    (
        "protocol",
        Kind::Choice(&["plaintext", "ssl", "sasl_plaintext", "sasl_ssl"]),
    ),
    ("advertised_addr", Kind::Address),
    ("sasl_mechanisms", Kind::List("MECHANISM,...", &[','])),
    ("allow_cleartext", Kind::Switch),
    ("session_lifetime_ms", Kind::MILLIS),
    ("certificate_file", Kind::Path),
    ("key_file", Kind::Path),
    ("ca_file", Kind::Path),
    ("client_ca_file", Kind::Path),
    ("client_crl_file", Kind::Path),
    (
        "client_auth",
        Kind::Choice(&["none", "requested", "required"]),
    ),
    ("principal_mapping_rules", Kind::RULES),
];
const REQUIRED: usize = 3;
const EXAMPLE: &str = "{name: public, addr: 0.0.0.0:9092, protocol: sasl_ssl}";

/// Replaces the variables and the `~` in a value of some kind.
type Expand<'a> = &'a dyn Fn(Kind, &str) -> Result<String, String>;

/// Reads a list in YAML, whose brackets may be left out.
pub(super) fn from_text(text: &str, expand: Expand<'_>) -> Result<Value, String> {
    let is_block = text.trim_start().starts_with('-');
    let yaml = if is_block {
        text.to_owned()
    } else {
        format!("[{text}]")
    };
    let Ok(YamlValue::List(items)) = YamlNode::parse(&yaml, None).map(|root| root.value) else {
        return Err(format!(
            "{text:?} is not a YAML list of listeners, such as [{EXAMPLE}]"
        ));
    };
    let items = items.into_iter().flat_map(|item| match item.value {
        YamlValue::List(inner) => inner,
        _ => vec![item],
    });
    from_items(&items.collect::<Vec<_>>(), expand, &mut Vec::new())
}

/// Reads the items of the list, and adds the name and the position of each to `names`.
pub(super) fn from_items(
    items: &[YamlNode],
    expand: Expand<'_>,
    names: &mut Vec<(String, (u64, u64))>,
) -> Result<Value, String> {
    let (mut listeners, mut problems) = (Vec::new(), Vec::new());
    for (index, item) in items.iter().enumerate() {
        let mut found = Vec::new();
        let listener = listener(item, expand, &mut found);
        let name = listener.get("name").and_then(Value::as_str);
        let label = name.map_or_else(|| (index + 1).to_string(), |name| format!("{name:?}"));
        problems.extend(
            found
                .iter()
                .map(|problem| format!("listener {label}: {problem}")),
        );
        names.extend(name.map(|name| (name.to_owned(), item.position)));
        listeners.push(Value::Object(listener));
    }
    if problems.is_empty() {
        return Ok(listeners.into());
    }
    Err(problems.join(". Also, "))
}

fn listener(item: &YamlNode, expand: Expand<'_>, problems: &mut Vec<String>) -> Map<String, Value> {
    let mut listener = Map::new();
    let YamlValue::Map(entries) = &item.value else {
        problems.push(format!("expected keys, as in {EXAMPLE}"));
        return listener;
    };
    let names = FIELDS.map(|(name, _)| name);
    for (name, _, node) in entries {
        let Some((_, kind)) = FIELDS.iter().find(|(known, _)| known == name) else {
            problems.push(match keys::suggest(name, names) {
                Some(meant) => format!("{name}: unknown key; did you mean {meant}?"),
                None => format!("{name}: unknown key; a listener has {}", names.join(", ")),
            });
            continue;
        };
        match field(*kind, node, expand) {
            Ok(Value::Null) => {}
            Ok(value) => drop(listener.insert(name.clone(), value)),
            Err(reason) => problems.push(format!("{name}: {reason}")),
        }
    }
    if problems.is_empty() {
        let missing = FIELDS[..REQUIRED]
            .iter()
            .filter(|(name, _)| !listener.contains_key(*name));
        problems.extend(missing.map(|(name, kind)| match kind {
            Kind::Choice(choices) => format!("{name} is missing; choose {}", choices.join(", ")),
            _ => format!("{name} is missing"),
        }));
    }
    listener
}

fn field(kind: Kind, node: &YamlNode, expand: Expand<'_>) -> Result<Value, String> {
    match &node.value {
        YamlValue::Null => Ok(Value::Null),
        YamlValue::Text(text) => match expand(kind, text)? {
            text if text.is_empty() => Ok(Value::Null),
            text => value::parse(kind, &text),
        },
        YamlValue::List(items) if kind.is_list() => {
            let mut all = Vec::new();
            for item in items {
                all.extend(
                    field(kind, item, expand)?
                        .as_array()
                        .cloned()
                        .unwrap_or_default(),
                );
            }
            Ok(all.into())
        }
        _ if kind == Kind::Address => {
            Err("expected host:port; put an IPv6 address in quotes".into())
        }
        _ => Err("expected a value, not a list or a section".into()),
    }
}
