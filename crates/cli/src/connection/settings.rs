//! The client settings of one source: the flags, the variables or a settings file.

use std::path::{Path, PathBuf};

use rivven_cluster::types::{Address, text};
use rivven_coordinator::settings::{YamlNode, YamlValue};
use rivven_kafka_client::{Mechanism, reach};
use rivven_server::config::Environment;

use super::password::Password;
use super::token::{self, Token};
use super::{Port, mechanism};
use crate::console::Console;
use crate::spelling::closest;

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

#[derive(Debug)]
pub(super) enum PasswordSource {
    File(PathBuf),
    Variable(Password),
}

/// The settings for one kind of port.
#[derive(Debug, Default)]
pub(super) struct Settings {
    pub(super) addresses: Vec<Address>,
    pub(super) tls: Option<bool>,
    pub(super) ca_file: Option<PathBuf>,
    /// The files of a client certificate and its key.
    pub(super) identity: Option<(PathBuf, PathBuf)>,
    pub(super) user: Option<String>,
    pub(super) password: Option<PasswordSource>,
    pub(super) mechanism: Option<Mechanism>,
    pub(super) token: Option<Token>,
    pub(super) allow_cleartext: Option<bool>,
}

impl Settings {
    /// Takes each setting from the first layer that has it. A layer that names another user gives no
    /// password. The first layer with a user or a token decides which of them logs in.
    pub(super) fn merge(layers: Vec<Self>) -> Self {
        let mut merged = Self::default();
        for layer in layers {
            if merged.addresses.is_empty() {
                merged.addresses = layer.addresses;
            }
            merged.tls = merged.tls.or(layer.tls);
            merged.ca_file = merged.ca_file.or(layer.ca_file);
            merged.identity = merged.identity.or(layer.identity);
            merged.mechanism = merged.mechanism.or(layer.mechanism);
            merged.allow_cleartext = merged.allow_cleartext.or(layer.allow_cleartext);
            if merged.user.is_none() {
                merged.token = merged.token.or(layer.token);
            }
            if merged.token.is_some() {
                continue;
            }
            merged.user = merged.user.or_else(|| layer.user.clone());
            if layer.user.is_none() || layer.user == merged.user {
                merged.password = merged.password.or(layer.password);
            }
        }
        merged
    }

    /// The login in the variables, and the addresses of `port` if one is given.
    pub(super) fn of_variables(
        environment: &Environment,
        port: Option<Port>,
    ) -> Result<Self, String> {
        let text = |name: &str| match environment.get(name).map(|value| value.to_str()) {
            Some(None) => Err(format!("{name} is not UTF-8")),
            value => Ok(value.flatten()),
        };
        let mut settings = Self {
            user: text("RIVVEN_USER")?.map(str::to_owned),
            token: text(token::VARIABLE)?.map(|token| Token::Text(token.to_owned().into())),
            ..Self::default()
        };
        if let Some(password) = text("RIVVEN_PASSWORD")? {
            let password = Password::new(password.to_owned());
            let password = password.map_err(|e| format!("RIVVEN_PASSWORD: {e}"))?;
            settings.password = Some(PasswordSource::Variable(password));
        }
        let name = match port {
            Some(Port::Kafka) => "RIVVEN_BOOTSTRAP",
            Some(Port::Admin) => "RIVVEN_ADMIN",
            None => return Ok(settings),
        };
        if let Some(list) = text(name)?.map(str::trim).filter(|list| !list.is_empty()) {
            let shown = if list.contains('@') { "..." } else { list };
            settings.addresses = addresses(list).map_err(|e| format!("{name}={shown}: {e}"))?;
        }
        Ok(settings)
    }

    /// Reads a settings file. It checks the keys of both ports.
    pub(super) fn read(path: &Path, port: Port, environment: &Environment) -> Result<Self, String> {
        let text = YamlNode::read_text(path).map_err(|e| format!("client settings: {e}"))?;
        let root = YamlNode::parse(&text, Some(path)).map_err(|e| e.to_string())?;
        let entries = match root.value {
            YamlValue::Map(entries) => entries,
            YamlValue::Null => Vec::new(),
            _ => {
                let (path, keys) = (path.display(), KEYS.join(", "));
                return Err(format!("{path}: expected keys with values: {keys}"));
            }
        };
        let mut file = File {
            directory: path.parent().unwrap_or_else(|| Path::new("")),
            environment,
            port,
            settings: Self::default(),
            admin_tls: None,
            certificate: None,
            key: None,
        };
        for (key, (line, _), node) in entries {
            if let YamlValue::Text(value) = &node.value
                && let Some(found) = value.chars().find_map(text::invisible)
            {
                Console::new(false).note(&format!(
                    "warning: {}:{line}: {key} has {found}, which counts as part of the value",
                    path.display()
                ));
            }
            let set = file.set(&key, &node.value);
            set.map_err(|e| format!("{}:{line}: {e}", path.display()))?;
        }
        file.finish()
            .map_err(|e| format!("{}: {e}", path.display()))
    }
}

/// Parses addresses that are separated by commas.
pub(super) fn addresses(list: &str) -> Result<Vec<Address>, String> {
    list.split(',').map(reach::address).collect()
}

/// A settings file that is being read.
struct File<'a> {
    directory: &'a Path,
    environment: &'a Environment,
    port: Port,
    settings: Settings,
    admin_tls: Option<bool>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
}

impl File<'_> {
    fn set(&mut self, key: &str, value: &YamlValue) -> Result<(), String> {
        if !KEYS.contains(&key) {
            return Err(unknown(key));
        }
        if matches!(value, YamlValue::Null) {
            return Ok(());
        }
        self.set_known(key, value)
            .map_err(|e| format!("{key}: {e}"))
    }

    fn set_known(&mut self, key: &str, value: &YamlValue) -> Result<(), String> {
        let path = || {
            let path = self.environment.expand_home(scalar(value)?)?;
            Ok::<_, String>(Some(self.directory.join(path)))
        };
        let switch = || match scalar(value)?.to_ascii_lowercase().parse() {
            Ok(on) => Ok(Some(on)),
            Err(_) => Err("expected true or false".to_owned()),
        };
        match (key, self.port) {
            ("bootstrap", Port::Kafka) | ("admin", Port::Admin) => {
                self.settings.addresses = list(value)?;
            }
            ("tls", _) => self.settings.tls = switch()?,
            ("admin_tls", _) => self.admin_tls = switch()?,
            ("ca_file", _) => self.settings.ca_file = path()?,
            ("certificate_file", _) => self.certificate = path()?,
            ("key_file", _) => self.key = path()?,
            ("user", _) => self.settings.user = Some(scalar(value)?.to_owned()),
            ("password_file", _) => self.settings.password = path()?.map(PasswordSource::File),
            ("token_file", _) => self.settings.token = path()?.map(Token::File),
            ("allow_cleartext", _) => self.settings.allow_cleartext = switch()?,
            ("mechanism", _) => {
                let names = || Mechanism::ALL.map(Mechanism::name).join(", ");
                let mechanism = mechanism(scalar(value)?);
                let mechanism = mechanism.ok_or_else(|| format!("expected one of {}", names()))?;
                self.settings.mechanism = Some(mechanism);
            }
            // The addresses of the other port.
            _ => drop(list(value)?),
        }
        Ok(())
    }

    fn finish(self) -> Result<Settings, String> {
        if self.certificate.is_some() != self.key.is_some() {
            return Err("certificate_file and key_file need each other".to_owned());
        }
        if self.settings.user.is_some() && self.settings.token.is_some() {
            return Err("set either user or token_file".to_owned());
        }
        let mut settings = self.settings;
        settings.identity = self.certificate.zip(self.key);
        let is_implied = settings.ca_file.is_some() || settings.identity.is_some();
        settings.tls = (self.admin_tls.filter(|_| self.port == Port::Admin))
            .or(settings.tls)
            .or_else(|| is_implied.then_some(true));
        Ok(settings)
    }
}

fn unknown(key: &str) -> String {
    if key == "password" {
        return "a password does not belong in this file; name its file with password_file"
            .to_owned();
    }
    match closest(key, KEYS.into_iter()) {
        Some(meant) => format!("unknown key {key}; did you mean {meant}?"),
        None => format!("unknown key {key}; the keys are {}", KEYS.join(", ")),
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
        return addresses(scalar(value)?);
    };
    let address = |item: &YamlNode| reach::address(scalar(&item.value)?);
    items.iter().map(address).collect()
}
