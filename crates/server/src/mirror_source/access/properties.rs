//! Reads the `client.properties` of a Kafka client, with the keys of Java or of librdkafka.
//!
//! No error quotes a value, because any of them may be a secret.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_cluster::types::text;
use rivven_kafka_client::{Connector, Login, Mechanism, reach};
use zeroize::Zeroizing;

use super::Access;
use crate::client_settings::tls_config;

const MAX_BYTES: u64 = 256 << 10;

struct Properties(BTreeMap<String, Zeroizing<String>>);

/// Undoes the escapes of a properties file.
fn unescaped(text: &str) -> Zeroizing<String> {
    let mut plain = Zeroizing::new(String::with_capacity(text.len()));
    let mut chars = text.chars();
    while let Some(next) = chars.next() {
        if next != '\\' {
            plain.push(next);
            continue;
        }
        plain.extend(match chars.next() {
            Some('n') => Some('\n'),
            Some('r') => Some('\r'),
            Some('t') => Some('\t'),
            Some('u') => {
                let digits = String::from_iter(chars.by_ref().take(4));
                u32::from_str_radix(&digits, 16)
                    .ok()
                    .and_then(char::from_u32)
            }
            other => other,
        });
    }
    plain
}

/// The value of an option in `sasl.jaas.config`.
fn jaas_option(config: &str, name: &str) -> Option<Zeroizing<String>> {
    let mut rest = config;
    loop {
        let (before, after) = rest.split_once('=')?;
        let after = after.trim_start();
        let quote = after
            .chars()
            .next()
            .filter(|first| matches!(first, '"' | '\''));
        let value = quote.map_or(after, |_| &after[1..]);
        let mut is_escaped = false;
        let is_end = |next: char| {
            let was_escaped = is_escaped;
            is_escaped = !was_escaped && next == '\\';
            !was_escaped
                && quote.map_or_else(
                    || next.is_whitespace() || next == ';',
                    |quote| next == quote,
                )
        };
        let length = value.find(is_end)?;
        if before.split_whitespace().last() == Some(name) {
            return Some(unescaped(&value[..length]));
        }
        rest = &value[length + usize::from(quote.is_some())..];
    }
}

impl Properties {
    fn parse(text: &str) -> Self {
        let mut values = BTreeMap::new();
        let mut lines = text.lines().map(str::trim_start);
        while let Some(first) = lines.next() {
            if first.starts_with(['#', '!']) {
                continue;
            }
            let mut line = Zeroizing::new(first.to_owned());
            while (line.len() - line.trim_end_matches('\\').len()) % 2 == 1 {
                line.pop();
                line.extend(lines.next());
            }
            let is_separator = |next: char| next == '=' || next == ':' || next.is_whitespace();
            let (key, rest) = line.split_at(line.find(is_separator).unwrap_or(line.len()));
            let rest = rest.trim_start();
            let value = rest.strip_prefix(['=', ':']).unwrap_or(rest);
            values.insert(key.to_owned(), unescaped(value.trim()));
        }
        Self(values)
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0
            .get(key)
            .map(|value| value.as_str())
            .filter(|value| !value.is_empty())
    }

    /// The file of one of Java's stores.
    fn store(&self, kind: &str) -> Result<Option<&str>, String> {
        let location = self.get(&format!("ssl.{kind}.location"));
        if location.is_some() && self.get(&format!("ssl.{kind}.type")) != Some("PEM") {
            return Err(format!(
                "convert the {kind} to plain PEM, and set ssl.{kind}.type=PEM"
            ));
        }
        Ok(location)
    }

    fn tls(&self, directory: &Path) -> Result<Arc<rustls::ClientConfig>, String> {
        let inline = [
            "ssl.truststore.certificates",
            "ssl.keystore.key",
            "ssl.ca.pem",
            "ssl.key.pem",
        ];
        if let Some(key) = inline.into_iter().find(|key| self.get(key).is_some()) {
            return Err(format!("{key} is not supported; name a PEM file instead"));
        }
        let file = |name: &str| -> PathBuf { directory.join(name) };
        let ca = self
            .store("truststore")?
            .or_else(|| self.get("ssl.ca.location"));
        let keystore = self.store("keystore")?;
        let certificate = keystore.or_else(|| self.get("ssl.certificate.location"));
        let key = keystore.or_else(|| self.get("ssl.key.location"));
        tls_config(
            ca.map(file).as_deref(),
            certificate.map(file).zip(key.map(file)).as_ref(),
        )
    }

    fn login(&self) -> Result<Login, String> {
        let name = self
            .get("sasl.mechanism")
            .or_else(|| self.get("sasl.mechanisms"));
        let is_meant =
            |known: &Mechanism| name.is_some_and(|name| known.name().eq_ignore_ascii_case(name));
        let mechanism = Mechanism::ALL.into_iter().find(is_meant).ok_or(
            "sasl.mechanism must be PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512; for OAuth, use a YAML file with token_file",
        )?;
        let option = |name: &str| match self.get("sasl.jaas.config") {
            Some(config) => jaas_option(config, name),
            None => self.0.get(&format!("sasl.{name}")).cloned(),
        };
        let (user, password) = option("username").zip(option("password")).ok_or(
            "sasl.jaas.config needs a username and a password, unless sasl.username and sasl.password are set",
        )?;
        Ok(Login::new(user.to_string(), &password, Some(mechanism)))
    }
}

/// The file must have the addresses, so that no request can send its password elsewhere.
pub(super) fn read(path: &Path, mut connector: Connector) -> Result<Access, String> {
    let text = text::read(path, MAX_BYTES).map(Zeroizing::new);
    let properties = Properties::parse(&text.map_err(|error| error.to_string())?);
    let servers = properties
        .get("bootstrap.servers")
        .unwrap_or_default()
        .split(',');
    let address =
        |server: &str| reach::address(server.rsplit("://").next().unwrap_or(server).trim());
    let bootstrap = servers.map(address).collect::<Result<_, _>>();
    let bootstrap = bootstrap
        .map_err(|_| "it needs bootstrap.servers, with the source's addresses as HOST:PORT")?;
    let protocol = properties
        .get("security.protocol")
        .unwrap_or("PLAINTEXT")
        .to_ascii_uppercase();
    if !["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"].contains(&protocol.as_str()) {
        return Err(
            "security.protocol must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL".to_owned(),
        );
    }
    if protocol.ends_with("SSL") {
        connector.tls = Some(properties.tls(path.parent().unwrap_or(path))?);
    }
    if protocol.starts_with("SASL") {
        connector.login = Some(Arc::new(properties.login()?));
        connector.allows_cleartext = protocol == "SASL_PLAINTEXT";
    }
    Ok(Access {
        bootstrap,
        connector,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_the_java_client_is_read_with_its_escapes() {
        let properties = Properties::parse(
            r#"# a comment \
bootstrap.servers : a:1,\
    b:2
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
  password="a \\"username=b\u00e9;" \
  username = me;
"#,
        );
        assert_eq!(properties.get("bootstrap.servers"), Some("a:1,b:2"));
        let option = |name| jaas_option(properties.get("sasl.jaas.config").unwrap(), name).unwrap();
        assert_eq!(*option("password"), "a \"username=bé;");
        assert_eq!(*option("username"), "me");
    }
}
