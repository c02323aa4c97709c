//! The client settings of one source: the flags, the variables or a settings file.

use std::path::{Path, PathBuf};

use rivven_cluster::types::Address;
use rivven_kafka_client::{Mechanism, reach};
use rivven_server::client_settings::{ClientFile, Token};
use rivven_server::config::Environment;

use super::Port;
use super::password::Password;
use crate::console::Console;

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
            token: text("RIVVEN_TOKEN")?.map(|token| Token::Text(token.to_owned().into())),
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
        let file = ClientFile::read(path, environment, |text| Console::new(false).note(text))?;
        let (addresses, tls) = match port {
            Port::Kafka => (file.bootstrap, file.tls),
            Port::Admin => (file.admin, file.admin_tls.or(file.tls)),
        };
        Ok(Self {
            addresses,
            tls,
            ca_file: file.ca_file,
            identity: file.certificate_file.zip(file.key_file),
            user: file.user,
            password: file.password_file.map(PasswordSource::File),
            mechanism: file.mechanism,
            token: file.token_file.map(Token::File),
            allow_cleartext: file.allow_cleartext,
        })
    }
}

/// Parses addresses that are separated by commas.
pub(super) fn addresses(list: &str) -> Result<Vec<Address>, String> {
    list.split(',').map(reach::address).collect()
}
