//! How a command reaches a node: the address, TLS and the login.
//!
//! A setting comes from a flag, else from the file of `--client-config`, else from a variable, else
//! from the file of `RIVVEN_CLIENT_CONFIG`.

pub(super) mod password;
mod settings;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use rivven_cluster::types::Address;
use rivven_kafka_client::{Connector, Login, Mechanism};
use rivven_server::client_settings::{Token, tls_config};
use rivven_server::config::Environment;

use self::password::Password;
use self::settings::{PasswordSource, Settings};
use super::failure::Failure;

/// The variable that replaces `--client-config`.
const FILE_VARIABLE: &str = "RIVVEN_CLIENT_CONFIG";

/// The flags of [`SecurityArgs`], for the help texts that are written by hand.
macro_rules! security_help {
    () => {
        "\
TLS and login:
  --client-config FILE     A file with the addresses and these settings (default: $RIVVEN_CLIENT_CONFIG)
  --tls, --no-tls          Whether to use TLS; --ca-file and --certificate-file turn it on
  --ca-file FILE           The CAs that may sign the nodes' certificates (default: the system's)
  --certificate-file FILE  A client certificate; --key-file FILE holds its key
  --user NAME              Log in as this user (default: $RIVVEN_USER)
  --password-file FILE     The file with that user's password (default: $RIVVEN_PASSWORD, or ask)
  --mechanism NAME         SCRAM-SHA-512, SCRAM-SHA-256 or PLAIN, for the Kafka port
  --token-file FILE        Log in with the bearer token in this file (default: $RIVVEN_TOKEN)
  --allow-cleartext        Allow PLAIN or a token on a Kafka port without TLS
"
    };
}
pub(super) use security_help;

/// The flags that all commands with a connection share, besides the address.
#[derive(Debug, Clone, clap::Args)]
#[command(about = None, long_about = None)]
pub(super) struct ConnectionArgs {
    /// Take the address from a node's configuration
    #[arg(short, long, value_name = "FILE", help_heading = "Connection")]
    config: Option<PathBuf>,
    #[command(flatten)]
    security: SecurityArgs,
}

impl ConnectionArgs {
    pub(super) fn target<'a>(&'a self, port: Port, addresses: &'a [Address]) -> Target<'a> {
        Target {
            port,
            addresses,
            node_file: self.config.as_deref(),
            security: &self.security,
        }
    }
}

/// Lets `#[arg(..)]` declare a list of addresses.
pub(super) trait AddressFlag {
    /// Makes this a list of addresses. Of it and the flag `rival`, the later one counts.
    fn addresses_instead_of(self, rival: &'static str) -> Self;
}

impl AddressFlag for clap::Arg {
    fn addresses_instead_of(self, rival: &'static str) -> Self {
        self.value_name("HOST:PORT")
            .help_heading("Connection")
            .value_delimiter(',')
            .value_parser(rivven_kafka_client::reach::address)
            .action(clap::ArgAction::Set)
            .overrides_with(rival)
    }
}

/// The flags for TLS and the login.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[command(about = None, long_about = None)]
pub(super) struct SecurityArgs {
    /// A file with the addresses and these settings [default: $RIVVEN_CLIENT_CONFIG]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    client_config: Option<PathBuf>,
    /// Use TLS; --ca-file and --certificate-file imply it
    #[arg(long, help_heading = HEADING)]
    tls: bool,
    /// Use no TLS, whatever the settings file says
    #[arg(long, help_heading = HEADING, conflicts_with_all = ["tls", "ca_file", "certificate_file"])]
    no_tls: bool,
    /// The CAs that may sign the nodes' certificates, as PEM [default: the system's]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    ca_file: Option<PathBuf>,
    /// A client certificate, as PEM
    #[arg(long, value_name = "FILE", help_heading = HEADING, requires = "key_file")]
    certificate_file: Option<PathBuf>,
    /// The key of the client certificate, as PEM
    #[arg(long, value_name = "FILE", help_heading = HEADING, requires = "certificate_file")]
    key_file: Option<PathBuf>,
    /// Log in as this user [default: $RIVVEN_USER]
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// The file with the password to log in with [default: $RIVVEN_PASSWORD, or ask]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    password_file: Option<PathBuf>,
    /// The SASL mechanism for the Kafka port [default: the first that the port offers]
    #[arg(long, value_name = "NAME", help_heading = HEADING, ignore_case = true)]
    #[arg(value_parser = PossibleValuesParser::new(Mechanism::ALL.map(Mechanism::name))
        .try_map(|name| mechanism(&name).ok_or("unknown mechanism")))]
    mechanism: Option<Mechanism>,
    /// Log in with the bearer token in this file [default: $RIVVEN_TOKEN]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    #[arg(conflicts_with_all = ["user", "password_file", "mechanism"])]
    token_file: Option<PathBuf>,
    /// Allow PLAIN or a token on a Kafka port without TLS
    #[arg(long, help_heading = HEADING)]
    allow_cleartext: bool,
}

const HEADING: &str = "TLS and login";

static NO_FLAGS: SecurityArgs = SecurityArgs {
    client_config: None,
    tls: false,
    no_tls: false,
    ca_file: None,
    certificate_file: None,
    key_file: None,
    user: None,
    password_file: None,
    mechanism: None,
    token_file: None,
    allow_cleartext: false,
};

/// The mechanism of this name, in any case.
fn mechanism(name: &str) -> Option<Mechanism> {
    Mechanism::ALL
        .into_iter()
        .find(|known| known.name().eq_ignore_ascii_case(name))
}

/// The kind of port that a command talks to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    Kafka,
    Admin,
}

impl Port {
    /// This port of `rivven-node dev`: that of its first node, and those of the others while it runs.
    fn of_dev(self, environment: &Environment) -> Vec<Address> {
        let nodes = crate::dev_layout::default_addresses(environment).into_iter();
        let port = |(kafka, admin)| if self == Self::Kafka { kafka } else { admin };
        nodes.map(port).map(Address::from).collect()
    }

    /// This port of the node that the file at `path` configures.
    fn of_node(self, path: &Path) -> Result<Settings, Failure> {
        let ports = rivven_server::config::ports(path);
        let (admin, kafka) = ports.map_err(|e| Failure::BadInput(e.to_string()))?;
        let missing = || format!("{}: cluster.admin_addr is missing", path.display());
        let port = match self {
            Self::Kafka => kafka,
            Self::Admin => admin.ok_or_else(|| Failure::BadInput(missing()))?,
        };
        Ok(Settings {
            addresses: vec![port.address],
            tls: Some(port.tls),
            ca_file: port.ca_file,
            ..Settings::default()
        })
    }
}

/// What a command line says about the port to talk to.
#[derive(Debug, Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) port: Port,
    pub(super) addresses: &'a [Address],
    /// A node's configuration. It takes precedence over `addresses`.
    pub(super) node_file: Option<&'a Path>,
    pub(super) security: &'a SecurityArgs,
}

impl<'a> Target<'a> {
    /// A target without flags for TLS and the login. The variables still apply.
    pub(super) const fn new(
        port: Port,
        addresses: &'a [Address],
        node_file: Option<&'a Path>,
    ) -> Self {
        Self {
            port,
            addresses,
            node_file,
            security: &NO_FLAGS,
        }
    }

    /// The addresses to try, and how to connect to them. It may ask for the password.
    pub(super) fn resolve(self) -> Result<(Vec<Address>, Connector), Failure> {
        let settings = self.settings(&Environment::of_process())?;
        let connector = connector(&settings, self.port).map_err(Failure::BadInput)?;
        Ok((settings.addresses, connector))
    }

    /// Whether the command line has a flag for TLS or the login.
    pub(super) fn has_security_flags(self) -> bool {
        *self.security != NO_FLAGS
    }

    /// The addresses alone. It asks for no password.
    pub(super) fn addresses_only(self) -> Result<Vec<Address>, Failure> {
        Ok(self.settings(&Environment::of_process())?.addresses)
    }

    fn settings(self, environment: &Environment) -> Result<Settings, Failure> {
        let (args, port) = (self.security, self.port);
        let mut layers = vec![Settings {
            addresses: self.addresses.to_vec(),
            tls: (args.tls || args.ca_file.is_some() || args.certificate_file.is_some())
                .then_some(true)
                .or_else(|| args.no_tls.then_some(false)),
            ca_file: args.ca_file.clone(),
            identity: args.certificate_file.clone().zip(args.key_file.clone()),
            user: args.user.clone(),
            password: args.password_file.clone().map(PasswordSource::File),
            mechanism: args.mechanism,
            token: args.token_file.clone().map(Token::File),
            allow_cleartext: args.allow_cleartext.then_some(true),
        }];
        let mut node_ca_file = None;
        if let Some(path) = self.node_file {
            let mut node = port.of_node(path)?;
            node_ca_file = node.ca_file.take();
            layers[0].addresses.clear();
            layers.push(node);
        }
        let file = |path: &Path| Settings::read(path, port, environment).map_err(Failure::BadInput);
        layers.extend(args.client_config.as_deref().map(file).transpose()?);
        // A variable that is not used may hold anything.
        let wants_addresses = layers.iter().all(|layer| layer.addresses.is_empty());
        let variables = Settings::of_variables(environment, wants_addresses.then_some(port));
        layers.push(variables.map_err(Failure::BadInput)?);
        if args.client_config.is_none() {
            let path = environment.get(FILE_VARIABLE).map(Path::new);
            layers.extend(path.map(file).transpose()?);
        }
        layers.push(Settings {
            addresses: port.of_dev(environment),
            ca_file: node_ca_file,
            ..Settings::default()
        });
        let settings = Settings::merge(layers);
        if settings.user.is_none() && (args.password_file.is_some() || args.mechanism.is_some()) {
            let message = "--password-file and --mechanism need --user NAME";
            return Err(Failure::BadInput(message.to_owned()));
        }
        Ok(settings)
    }
}

/// How to connect to an HTTPS server with the bearer token in a file.
pub(super) fn bearer_connector(ca_file: PathBuf, token: PathBuf) -> Result<Connector, String> {
    let settings = Settings {
        tls: Some(true),
        ca_file: Some(ca_file),
        token: Some(Token::File(token)),
        ..Settings::default()
    };
    connector(&settings, Port::Admin)
}

/// How to connect to a port. The admin port gets no login without TLS, because HTTP would show the
/// password.
fn connector(settings: &Settings, port: Port) -> Result<Connector, String> {
    let has_tls = settings.tls == Some(true);
    let tls = || tls_config(settings.ca_file.as_deref(), settings.identity.as_ref());
    let mut connector = Connector::default();
    connector.tls = has_tls.then(tls).transpose()?;
    connector.allows_cleartext = settings.allow_cleartext == Some(true);
    if let Some(token) = settings
        .token
        .as_ref()
        .filter(|_| has_tls || port == Port::Kafka)
    {
        connector.token = Some(Arc::new(token.checked()?));
        if !has_tls && !connector.allows_cleartext {
            let advice = "add --ca-file or --tls, or else --allow-cleartext";
            return Err(format!("the token would be sent in clear; {advice}"));
        }
    }
    let Some(user) = settings
        .user
        .clone()
        .filter(|_| has_tls || port == Port::Kafka)
    else {
        return Ok(connector);
    };
    if settings.mechanism == Some(Mechanism::Plain) && !has_tls && !connector.allows_cleartext {
        return Err(
            "PLAIN would send the password in clear; add --ca-file or --tls, use SCRAM, or pass \
             --allow-cleartext"
                .to_owned(),
        );
    }
    let password = match &settings.password {
        Some(PasswordSource::File(path)) => Password::read(path)?,
        Some(PasswordSource::Variable(password)) => password.clone(),
        None if password::can_ask() => Password::ask(&format!("Password of {user}: "))?,
        None => {
            return Err(format!(
                "the password of {user} is needed; pass --password-file FILE or set RIVVEN_PASSWORD"
            ));
        }
    };
    let login = Login::new(user, password.expose(), settings.mechanism);
    connector.login = Some(Arc::new(login));
    Ok(connector)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "bootstrap: [a:1, b:2]\nadmin: c:3, d:4\nca_file: ca.pem\n\
        user: admin\npassword_file: secrets/admin\nmechanism: scram-sha-256\n";

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        security: SecurityArgs,
    }

    /// The settings for `flags` and `variables`. In both, `FILE` names a file with `text`.
    fn resolve(
        text: &str,
        port: Port,
        flags: &str,
        variables: &[(&str, &str)],
    ) -> Result<(Settings, PathBuf), Failure> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("client.yaml");
        std::fs::write(&path, text).unwrap();
        let fill = |word: &str| word.replace("FILE", path.to_str().unwrap());
        let words = ["x"].into_iter().chain(flags.split_whitespace()).map(fill);
        let line = <Line as clap::Parser>::try_parse_from(words).unwrap();
        let target = Target {
            port,
            addresses: &[],
            node_file: None,
            security: &line.security,
        };
        let environment = variables.iter().map(|(k, v)| (*k, fill(v))).collect();
        Ok((target.settings(&environment)?, dir.path().to_owned()))
    }

    fn first_address(port: Port, flags: &str, variables: &[(&str, &str)]) -> String {
        let (settings, _) = resolve(FILE, port, flags, variables).unwrap();
        settings.addresses[0].to_string()
    }

    #[test]
    fn one_file_serves_both_ports_and_flags_and_variables_override_it() {
        let named = (FILE_VARIABLE, "FILE");
        let (settings, dir) = resolve(FILE, Port::Admin, "", &[named]).unwrap();
        assert_eq!(settings.addresses, settings::addresses("c:3,d:4").unwrap());
        assert_eq!(settings.tls, Some(true));
        assert_eq!(settings.ca_file, Some(dir.join("ca.pem")));
        assert_eq!(settings.mechanism, Some(Mechanism::Sha256));

        let other = ("RIVVEN_BOOTSTRAP", "e:5");
        assert_eq!(first_address(Port::Kafka, "", &[]), "127.0.0.1:9092");
        assert_eq!(first_address(Port::Kafka, "", &[named]), "a:1");
        assert_eq!(first_address(Port::Kafka, "", &[named, other]), "e:5");
        let flag = "--client-config FILE";
        assert_eq!(first_address(Port::Kafka, flag, &[other]), "a:1");

        let tls = |text, port, flags| resolve(text, port, flags, &[named]).unwrap().0.tls;
        assert_eq!(tls(FILE, Port::Kafka, "--no-tls"), Some(false));
        let mixed = "ca_file: ca.pem\nadmin_tls: false";
        assert_eq!(tls(mixed, Port::Kafka, ""), Some(true));
        assert_eq!(tls(mixed, Port::Admin, ""), Some(false));
    }

    #[test]
    fn a_password_is_used_only_for_its_user() {
        let source = |flags, variables: &[(&str, &str)]| {
            let variables = [variables, &[(FILE_VARIABLE, "FILE")]].concat();
            match resolve(FILE, Port::Kafka, flags, &variables)
                .unwrap()
                .0
                .password
            {
                Some(PasswordSource::File(_)) => "file",
                Some(PasswordSource::Variable(_)) => "variable",
                None => "none",
            }
        };
        let (user, password) = (("RIVVEN_USER", "bob"), ("RIVVEN_PASSWORD", "secret"));
        assert_eq!(source("--user admin", &[]), "file");
        assert_eq!(source("--user alice", &[]), "none");
        assert_eq!(source("", &[user]), "none");
        assert_eq!(source("--user alice", &[password]), "variable");
        assert_eq!(source("--user alice", &[user, password]), "none");
    }

    #[test]
    fn the_first_source_with_a_user_or_a_token_decides_the_login() {
        let login = |file, flags, token| {
            let variables = [("RIVVEN_TOKEN", token), ("RIVVEN_PASSWORD", "p")];
            let found = connector(
                &resolve(file, Port::Kafka, flags, &variables).unwrap().0,
                Port::Kafka,
            )?;
            assert!(!format!("{found:?}").contains(token));
            Ok::<_, String>((found.login.is_some(), found.token.is_some()))
        };
        assert!(login("", "", "x.y.z").unwrap_err().contains("in clear"));
        assert_eq!(
            login("user: a", "--allow-cleartext", "x.y.z"),
            Ok((false, true))
        );
        assert_eq!(
            login("", "--user a --mechanism plain --allow-cleartext", "x.y.z"),
            Ok((true, false))
        );
        assert!(
            login("", "", "Bearer x")
                .unwrap_err()
                .contains("token alone")
        );
    }

    #[test]
    fn no_password_is_sent_in_clear() {
        let variables = [("RIVVEN_USER", "a"), ("RIVVEN_PASSWORD", "secret")];
        let connector =
            |port, flags| connector(&resolve("", port, flags, &variables).unwrap().0, port);
        assert!(connector(Port::Admin, "").unwrap().login.is_none());
        let refusal = connector(Port::Kafka, "--mechanism plain").unwrap_err();
        assert!(refusal.contains("in clear"), "{refusal}");
        let scram = connector(Port::Kafka, "").unwrap();
        assert!(scram.login.is_some() && !format!("{scram:?}").contains("secret"));
    }

    #[test]
    fn a_mistake_in_the_file_is_named_with_its_line() {
        for (text, expected) in [
            (
                "user: a\ncafile: x",
                ":2: unknown key cafile; did you mean ca_file?",
            ),
            ("password: secret", ":1: a password does not belong"),
            ("secret", "expected keys"),
            ("tls: maybe", "tls: expected true or false"),
            (
                "tls: TRUE\nallow_cleartext: no!",
                ":2: allow_cleartext: expected true",
            ),
            ("admin: [nowhere]", "nowhere"),
            ("bootstrap: a:secret@h:1", "takes no user"),
            ("mechanism: GSSAPI", "SCRAM-SHA-512"),
            ("user: [a]", "user: expected one value"),
            ("key_file: k", "certificate_file and key_file"),
        ] {
            let refusal = resolve(text, Port::Kafka, "--client-config FILE", &[]).unwrap_err();
            assert_eq!(refusal.exit_status(), 2);
            let message = refusal.into_message();
            assert!(message.contains(expected), "{message}");
            assert!(!message.contains("secret"), "{message}");
        }
    }
}
