//! Reads the addresses and the login of a source. Nothing here reaches the metadata or a log.

mod properties;

use std::path::Path;
use std::sync::Arc;

use rivven_cluster::coordinator::mirroring::SourceLocation;
use rivven_cluster::types::{Address, text};
use rivven_kafka_client::{Connector, Fault, Login, Mechanism, reach};
use zeroize::Zeroizing;

use crate::client_settings::{ClientFile, Token, tls_config};
use crate::config::Environment;

/// A quota for this client id limits all links at the source.
const CLIENT_ID: &str = "rivven-mirror";
const MAX_PASSWORD_FILE_BYTES: u64 = 4 << 10;

pub(super) struct Access {
    pub(super) bootstrap: Vec<Address>,
    pub(super) connector: Connector,
}

/// It blocks on files.
pub(super) fn read(location: &SourceLocation) -> Result<Access, String> {
    let mut connector = Connector::default();
    connector.client_id = CLIENT_ID;
    let SourceLocation::File(name) = location else {
        let bootstrap = location
            .to_string()
            .split(',')
            .map(reach::address)
            .collect::<Result<_, _>>()?;
        return Ok(Access {
            bootstrap,
            connector,
        });
    };
    // A request names the file and gets the error, so no error may quote another file of the node.
    let path = Path::new(name);
    match path.extension().and_then(|end| end.to_str()) {
        Some("yaml" | "yml") => {}
        Some("properties") => {
            return properties::read(path, connector).map_err(|e| format!("{name}: {e}"));
        }
        _ => {
            return Err(format!(
                "the name of a settings file ends in .yaml, .yml or .properties, and {name} does not"
            ));
        }
    }
    let file = ClientFile::read(path, &Environment::of_process(), |_| {});
    let file = file.map_err(|error| error.lines().next().unwrap_or_default().to_owned())?;
    if file.bootstrap.is_empty() {
        return Err(format!(
            "{name} needs the key bootstrap, with the source's addresses"
        ));
    }
    if file.tls == Some(true) {
        let identity = file.certificate_file.zip(file.key_file);
        connector.tls = Some(tls_config(file.ca_file.as_deref(), identity.as_ref())?);
    }
    connector.allows_cleartext = file.allow_cleartext == Some(true);
    let sends_secret = file.token_file.is_some() || file.mechanism == Some(Mechanism::Plain);
    if sends_secret && connector.tls.is_none() && !connector.allows_cleartext {
        return Err(format!(
            "{name}: PLAIN and tokens need `tls: true`, or else `allow_cleartext: true`"
        ));
    }
    if let Some(path) = file.token_file {
        connector.token = Some(Arc::new(Token::File(path).checked()?));
    }
    match (file.user, file.password_file) {
        (Some(user), Some(path)) => {
            let password = text::read(&path, MAX_PASSWORD_FILE_BYTES).map(Zeroizing::new);
            let password =
                password.map_err(|e| format!("the password file {}: {e}", path.display()))?;
            connector.login = Some(Arc::new(Login::new(
                user,
                password.trim_end_matches('\n'),
                file.mechanism,
            )));
        }
        (None, None) => {}
        _ => return Err(format!("{name}: user and password_file need each other")),
    }
    Ok(Access {
        bootstrap: file.bootstrap,
        connector,
    })
}

/// Describes a fault. The client's own advice names the flags of a command, which a link does not have.
pub(super) fn explain(location: &SourceLocation, address: &Address, fault: &Fault) -> String {
    let (Fault::Tls(text) | Fault::Login(text)) = fault else {
        return format!("the source's broker {address}: {fault}");
    };
    let what = ["; ", " (see --"]
        .iter()
        .fold(text.as_str(), |text, advice| {
            text.split(advice).next().unwrap_or(text)
        });
    match location {
        SourceLocation::File(path) => format!("{what}; check {path}"),
        _ => format!("{what}; name a settings file with --source-config instead of --from"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_error_quotes_a_secret() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text, expected) in [
            ("key", "hunter2: x", "ends in .yaml"),
            ("a.yaml", "password: hunter2", "password_file"),
            ("a.yaml", "password: hunter2: [", "a.yaml"),
            ("a.yaml", "hunter2", "expected keys"),
            ("a.properties", "hunter2", "bootstrap.servers"),
            (
                "a.properties",
                "bootstrap.servers=me:hunter2@host:1",
                "bootstrap.servers",
            ),
            (
                "a.properties",
                "bootstrap.servers=a:1\nsecurity.protocol=hunter2",
                "SASL_SSL",
            ),
            (
                "a.properties",
                "bootstrap.servers=a:1\nsecurity.protocol=SSL\nssl.truststore.location=hunter2",
                "PEM",
            ),
            (
                "a.properties",
                "bootstrap.servers=a:1\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=x password=\"hunter2",
                "username",
            ),
            ("a.yaml", "bootstrap: me:hunter2@host:1", "bootstrap"),
            ("a.yaml", "bootstrap: a:1\nuser: me", "need each other"),
            (
                "a.yaml",
                "bootstrap: a:1\nmechanism: plain",
                "allow_cleartext",
            ),
        ] {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            let error = read(&SourceLocation::File(path.display().to_string()))
                .err()
                .unwrap();
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
