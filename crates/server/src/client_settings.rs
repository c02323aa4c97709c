//! The file that tells a command, or a mirror link, how to reach a cluster.

mod tls;
mod token;

use std::path::{Path, PathBuf};

use rivven_cluster::types::{Address, text};
use rivven_coordinator::settings::{YamlNode, YamlValue};
use rivven_kafka_client::{Mechanism, reach};

pub use self::tls::tls_config;
pub use self::token::Token;
use crate::config::Environment;

/// The least Jaro-Winkler similarity of a key that is suggested for a misspelt one.
const MIN_SIMILARITY: f64 = 0.8;
const KEYS: [&str; 12] = [
    "bootstrap",
    "admin",
    "tls",
    "admin_tls",
    "ca_file",
    "certificate_file",
    "key_file",
    "user",
    "password_file",
    "mechanism",
    "token_file",
    "allow_cleartext",
];

/// A settings file. Each field has the key of its name. Paths are resolved against the file's folder.
#[derive(Debug, Default)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the manual describes the keys")]
pub struct ClientFile {
    pub bootstrap: Vec<Address>,
    pub admin: Vec<Address>,
    /// A CA or a certificate turns it on, unless the file says otherwise.
    pub tls: Option<bool>,
    pub admin_tls: Option<bool>,
    pub ca_file: Option<PathBuf>,
    pub certificate_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub user: Option<String>,
    pub password_file: Option<PathBuf>,
    pub mechanism: Option<Mechanism>,
    pub token_file: Option<PathBuf>,
    pub allow_cleartext: Option<bool>,
}

impl ClientFile {
    /// Reads and checks a file. `warn` is told of values with invisible characters.
    pub fn read(path: &Path, environment: &Environment, warn: fn(&str)) -> Result<Self, String> {
        let text = YamlNode::read_text(path).map_err(|e| format!("client settings: {e}"))?;
        let root = YamlNode::parse(&text, Some(path)).map_err(|e| e.to_string())?;
        let (directory, path) = (
            path.parent().unwrap_or_else(|| Path::new("")),
            path.display(),
        );
        let entries = match root.value {
            YamlValue::Map(entries) => entries,
            YamlValue::Null => Vec::new(),
            _ => {
                return Err(format!(
                    "{path}: expected keys with values: {}",
                    KEYS.join(", ")
                ));
            }
        };
        let mut file = Self::default();
        for (key, (line, _), node) in entries {
            if let YamlValue::Text(value) = &node.value
                && let Some(found) = value.chars().find_map(text::invisible)
            {
                warn(&format!(
                    "warning: {path}:{line}: {key} has {found}, which counts as part of the value"
                ));
            }
            if !KEYS.contains(&key.as_str()) {
                return Err(format!("{path}:{line}: {}", unknown(&key)));
            }
            let set = file.set(&key, &node.value, directory, environment);
            set.map_err(|e| format!("{path}:{line}: {key}: {e}"))?;
        }
        if file.certificate_file.is_some() != file.key_file.is_some() {
            return Err(format!(
                "{path}: certificate_file and key_file need each other"
            ));
        }
        if file.user.is_some() && file.token_file.is_some() {
            return Err(format!("{path}: set either user or token_file"));
        }
        let is_implied = file.ca_file.is_some() || file.key_file.is_some();
        file.tls = file.tls.or_else(|| is_implied.then_some(true));
        Ok(file)
    }

    fn set(
        &mut self,
        key: &str,
        value: &YamlValue,
        directory: &Path,
        environment: &Environment,
    ) -> Result<(), String> {
        let path = || {
            Ok::<_, String>(Some(
                directory.join(environment.expand_home(scalar(value)?)?),
            ))
        };
        let switch = || match scalar(value)?.to_ascii_lowercase().parse() {
            Ok(on) => Ok(Some(on)),
            Err(_) => Err("expected true or false".to_owned()),
        };
        match key {
            _ if matches!(value, YamlValue::Null) => {}
            "bootstrap" => self.bootstrap = list(value)?,
            "admin" => self.admin = list(value)?,
            "tls" => self.tls = switch()?,
            "admin_tls" => self.admin_tls = switch()?,
            "ca_file" => self.ca_file = path()?,
            "certificate_file" => self.certificate_file = path()?,
            "key_file" => self.key_file = path()?,
            "user" => self.user = Some(scalar(value)?.to_owned()),
            "password_file" => self.password_file = path()?,
            "token_file" => self.token_file = path()?,
            "allow_cleartext" => self.allow_cleartext = switch()?,
            "mechanism" => {
                let (name, names) = (
                    scalar(value)?,
                    Mechanism::ALL.map(Mechanism::name).join(", "),
                );
                let found = Mechanism::ALL
                    .into_iter()
                    .find(|known| known.name().eq_ignore_ascii_case(name));
                self.mechanism = Some(found.ok_or_else(|| format!("expected one of {names}"))?);
            }
            _ => return Err(unknown(key)),
        }
        Ok(())
    }
}

fn unknown(key: &str) -> String {
    if key == "password" {
        return "a password does not belong in this file; name its file with password_file"
            .to_owned();
    }
    let scored = KEYS.map(|known| (strsim::jaro_winkler(&key.to_lowercase(), known), known));
    match scored.into_iter().max_by(|a, b| a.0.total_cmp(&b.0)) {
        Some((MIN_SIMILARITY.., meant)) => format!("unknown key {key}; did you mean {meant}?"),
        _ => format!("unknown key {key}; the keys are {}", KEYS.join(", ")),
    }
}

fn scalar(value: &YamlValue) -> Result<&str, String> {
    match value {
        YamlValue::Text(text) if !text.is_empty() => Ok(text),
        _ => Err("expected one value".to_owned()),
    }
}

fn list(value: &YamlValue) -> Result<Vec<Address>, String> {
    let YamlValue::List(items) = value else {
        return scalar(value)?.split(',').map(reach::address).collect();
    };
    let address = |item: &YamlNode| reach::address(scalar(&item.value)?);
    items.iter().map(address).collect()
}
