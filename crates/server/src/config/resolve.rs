//! Completes and validates the merged settings, and traces each problem back to its source.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use rivven_cluster::types::{Address, Gather as _};
use rivven_coordinator::settings::{self, ClusterConfig, LogFormatKind, Resolved};

use super::host::{self, Host};
use super::keys::{self, Key, Secret};
use super::layers::{self, Layers, Source};
use super::{ConfigError, Loaded, LogFormat, Notice, access, limits};

const SECURITY_MODE: &str = "security.mode";

pub(super) fn resolve(mut layers: Layers<'_>, memory: Option<u64>) -> Result<Loaded, ConfigError> {
    require_node_id(&mut layers);
    choose_security_mode(&mut layers);
    advertise_wildcards(&mut layers);
    let config = build(&layers)?;
    let resolved = config.resolve(settings::Host::BrokerWith(&layers.secrets), memory);
    let resolved = match resolved {
        Ok(resolved) => Some(resolved),
        Err(error) => {
            report(&mut layers, error);
            None
        }
    };
    let access = access::resolve(&config, resolved.as_ref());
    let access = access
        .map_err(|error| report(&mut layers, error))
        .ok()
        .flatten();
    let bucket = resolved.as_ref().map_or(Ok(None), |resolved| {
        super::bucket::build(
            &config.bucket,
            resolved,
            &layers.input.environment,
            &mut layers.notices,
        )
    });
    let bucket = bucket.unwrap_or_else(|(key, reason)| {
        layers.errors.push(invalid(&layers, key, reason));
        None
    });
    let Some((resolved, access)) = resolved.zip(access).filter(|_| layers.errors.is_empty()) else {
        return Err(ConfigError::all(layers.errors, &layers.notices));
    };
    warn(&mut layers, &resolved);
    let settings = layers.settings.iter().filter(|(_, s)| !s.value.is_null());
    let sources = settings.map(|(name, setting)| (*name, layers.describe(&setting.source)));
    let sources: BTreeMap<_, _> = sources.gather();
    let series = config.metrics.max_labelled_series;
    Ok(Loaded {
        kafka: limits::kafka(&config.clients, resolved.memory_bytes),
        resolved,
        access,
        bucket,
        log_format: match config.log_format {
            Some(LogFormatKind::Json) => LogFormat::Json,
            _ => LogFormat::Text,
        },
        max_labelled_series: series.unwrap_or(limits::DEFAULT_LABELLED_SERIES),
        notices: layers.notices,
        restart: super::restart::RestartCheck::default(),
        config,
        sources,
        hidden: layers.hidden,
    })
}

fn require_node_id(layers: &mut Layers<'_>) {
    if layers.value("node_id").is_none() && !layers.failed.contains(&"node_id") {
        let error = missing(layers, "cluster.node_id", "name this node".to_owned());
        layers.errors.push(error);
        layers.failed.push("node_id");
    }
}

/// A shared secret needs no `security.mode`. A mode that is set is never replaced.
fn choose_security_mode(layers: &mut Layers<'_>) {
    let in_variables = layers.hidden.iter().map(|secret| secret.key());
    let in_keys = layers
        .settings
        .keys()
        .copied()
        .filter(|key| layers.value(key).is_some());
    let given: Vec<&str> = in_variables
        .chain(in_keys)
        .filter(|k| k.starts_with("security."))
        .collect();
    if given.is_empty() || given.contains(&SECURITY_MODE) || has_failed(layers, SECURITY_MODE) {
        return;
    }
    let is_shared = |key: &&str| key.ends_with("secret_file") && !key.contains("gossip");
    let fits_both = |key: &&str| *key == "security.gossip_encryption";
    if given.iter().any(is_shared) && given.iter().all(|key| is_shared(key) || fits_both(key)) {
        layers.derive(
            SECURITY_MODE,
            "shared_secret",
            "implied by the secret".to_owned(),
        );
    } else {
        let reason = "choose mutual_tls, shared_secret or insecure_dev".to_owned();
        layers
            .errors
            .push(missing(layers, "cluster.security.mode", reason));
        layers.failed.push(SECURITY_MODE);
    }
}

/// Gives each listener on a wildcard address an advertised address, unless it has one.
pub(super) fn advertise_wildcards(layers: &mut Layers<'_>) {
    for (listen_key, key) in [
        ("client_addr", "advertised_client_addr"),
        ("cluster_addr", "advertised_cluster_addr"),
        ("quic_addr", "advertised_quic_addr"),
    ] {
        let Some(listen) =
            address(layers, listen_key).filter(|a| a.is_unspecified() && a.port() != 0)
        else {
            continue;
        };
        let is_unused = match listen_key {
            "client_addr" => has_listeners(layers),
            "quic_addr" => layers.text("transport") != Some("quic"),
            _ => false,
        };
        let (Ok(wildcard), None, false) = (
            listen.host().parse::<IpAddr>(),
            layers.value(key),
            is_unused,
        ) else {
            continue;
        };
        let on_port = |host: &str| {
            Address::new(host, listen.port())
                .ok()
                .map(|a| a.to_string())
        };
        let stated = match listen_key {
            "cluster_addr" => {
                own_member_address(layers).map(|a| (a, "its entry in initial_members"))
            }
            "quic_addr" => address(layers, "advertised_cluster_addr")
                .or_else(|| address(layers, "cluster_addr"))
                .and_then(|peers| Some((on_port(peers.host())?, "the host that peers connect to"))),
            _ => None,
        };
        let (advertised, why) =
            advertise(layers, (listen_key, key), (wildcard, listen.port()), stated);
        layers.derive(key, &advertised, why.to_owned());
    }
    let mut listeners = layers.value("listeners").cloned().unwrap_or_default();
    for listener in listeners.as_array_mut().into_iter().flatten() {
        let listen = listener["addr"]
            .as_str()
            .and_then(|text| text.parse::<SocketAddr>().ok());
        let listen = listen.filter(|a| a.ip().is_unspecified() && a.port() != 0);
        if let (Some(listen), true) = (listen, listener["advertised_addr"].is_null()) {
            let subject = format!("the addr of the listener {}", listener["name"]);
            let keys = (subject.as_str(), "its advertised_addr");
            listener["advertised_addr"] =
                advertise(layers, keys, (listen.ip(), listen.port()), None)
                    .0
                    .into();
        }
    }
    if let Some(setting) = layers.settings.get_mut("listeners") {
        setting.value = listeners;
    }
}

fn has_listeners(layers: &Layers<'_>) -> bool {
    let listeners = layers.value("listeners").and_then(|value| value.as_array());
    listeners.is_some_and(|listeners| !listeners.is_empty())
}

/// Chooses the address to advertise for a wildcard, and tells the operator. Also returns the reason.
fn advertise(
    layers: &mut Layers<'_>,
    (listen_key, key): (&str, &str),
    (wildcard, port): (IpAddr, u16),
    stated: Option<(String, &'static str)>,
) -> (String, &'static str) {
    let found = stated.or_else(|| {
        let (host, why) = Host::this().advertised(wildcard)?;
        Some((Address::new(&host, port).ok()?.to_string(), why))
    });
    let (notice, advertised, why): (fn(String) -> Notice, _, _) = match found {
        Some((advertised, why)) => (Notice::Info, advertised, why),
        None => {
            let loopback = SocketAddr::new(host::loopback(wildcard), port);
            (
                Notice::Warning,
                loopback.to_string(),
                "this host has only loopback addresses",
            )
        }
    };
    let listen = SocketAddr::new(wildcard, port);
    layers.notices.push(notice(format!(
        "{listen_key} is {listen}, so the node advertises {advertised} ({why}); set {key} to \
         change that"
    )));
    (advertised, why)
}

fn address(layers: &Layers<'_>, key: &str) -> Option<Address> {
    layers.text(key)?.parse().ok()
}

fn own_member_address(layers: &Layers<'_>) -> Option<String> {
    let (members, name) = (
        layers.value("initial_members")?.as_array()?,
        layers.value("node_id")?,
    );
    let own = members.iter().find(|member| member["node_id"] == *name)?;
    let text = own["cluster_addr"].as_str()?;
    let address = settings::parse_peer_address(text).ok()?;
    (!address.is_unspecified()).then(|| address.to_string())
}

pub(super) fn build(layers: &Layers<'_>) -> Result<ClusterConfig, ConfigError> {
    let has_mode = layers.value(SECURITY_MODE).is_some();
    let values = layers
        .settings
        .iter()
        .map(|(name, setting)| (*name, &setting.value));
    let values = values.filter(|(name, _)| has_mode || !name.starts_with("security."));
    let mut config = layers::to_config(values).map_err(|error| ConfigError::InvalidOverride {
        origin: "the configuration".to_owned(),
        reason: error.to_string(),
    })?;
    for (name, path) in config.paths_mut() {
        if let Some(Source::File(_)) = layers.settings.get(name).map(|setting| &setting.source) {
            *path = layers.directory().join(&*path);
        }
    }
    Ok(config)
}

/// Whether an error was already reported for this key, for its section or for one of its keys.
pub(super) fn has_failed(layers: &Layers<'_>, name: &str) -> bool {
    let is_within = |a: &str, b: &str| {
        a.strip_prefix(b)
            .is_some_and(|r| r.is_empty() || r.starts_with('.'))
    };
    layers
        .failed
        .iter()
        .any(|failed| is_within(name, failed) || is_within(failed, name))
}

/// Whether a problem may only be the result of a key that could not be read.
fn is_consequence(layers: &Layers<'_>, key: &str, reason: &str) -> bool {
    let mut words = reason.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let name = key.trim_start_matches("cluster.");
    has_failed(layers, name)
        || name == "seeds" && has_failed(layers, "initial_members")
        || words.any(|word| {
            let is_named =
                |failed: &&str| *failed == word || word.contains('_') && keys::leaf(failed) == word;
            layers.failed.iter().any(is_named)
        })
}

fn report(layers: &mut Layers<'_>, error: settings::ConfigError) {
    use settings::ConfigError as Found;
    let error = match error {
        Found::Several(errors) => return errors.into_iter().for_each(|e| report(layers, e)),
        Found::Invalid { key, reason, .. } | Found::Missing { key, reason, .. }
            if is_consequence(layers, key, &reason) =>
        {
            return;
        }
        Found::Invalid { key, reason, .. } => invalid(layers, key, reason),
        Found::Missing { key, reason, .. } => missing(layers, key, reason),
        other => ConfigError::in_file(other, layers.path().unwrap_or_else(|| "".as_ref())),
    };
    layers.errors.push(error);
}

fn missing(layers: &Layers<'_>, key: &'static str, reason: String) -> ConfigError {
    match (layers.path(), Key::find(key.trim_start_matches("cluster."))) {
        (Some(path), _) => ConfigError::Missing {
            path: path.to_owned(),
            key,
            reason,
        },
        (None, Some(known)) => {
            let reason = format!("{reason}; use --{} or {}", known.flag(), known.variable());
            ConfigError::NotSet { key, reason }
        }
        (None, None) => ConfigError::NotSet { key, reason },
    }
}

pub(super) fn invalid(layers: &Layers<'_>, key: &'static str, reason: String) -> ConfigError {
    if let Some(secret) = layers.hidden.iter().find(|secret| secret.replaces == key) {
        let origin = secret.variable.to_owned();
        return ConfigError::InvalidOverride { origin, reason };
    }
    // The keys of a member, such as `initial_members.node_id`, belong to the list.
    let name = key.trim_start_matches("cluster.");
    let list = || layers.settings.get(name.split_once('.')?.0);
    let setting = layers.settings.get(name).or_else(list);
    match (setting.map(|s| (&s.source, &s.items)), layers.path()) {
        (Some((Source::File(position), items)), Some(path)) => {
            let item = items
                .iter()
                .rfind(|(text, _)| reason.contains(&format!("{text:?}")));
            let (line, column) = item.map_or(*position, |(_, position)| *position);
            ConfigError::Invalid {
                path: path.to_owned(),
                line,
                column,
                key,
                reason,
            }
        }
        (Some((source @ (Source::Variable(_) | Source::Flag(_)), _)), _) => {
            let origin = layers.describe(source);
            ConfigError::InvalidOverride { origin, reason }
        }
        _ => ConfigError::InvalidOverride {
            origin: key.to_owned(),
            reason,
        },
    }
}

/// Points out what is valid but probably not meant.
fn warn(layers: &mut Layers<'_>, resolved: &Resolved) {
    if let Some(setting) = layers
        .settings
        .get("data_dir")
        .filter(|s| s.value.is_null())
    {
        let (place, used) = (
            layers.describe(&setting.source),
            resolved.coordinator.data_dir.display(),
        );
        let text = format!("{place}: cluster.data_dir has no value, so the node uses {used}");
        layers.notices.push(Notice::Warning(text));
    }
    let is_tls = layers.text(SECURITY_MODE) == Some("mutual_tls");
    let pair = keys::SECRETS.iter().skip(if is_tls { 2 } else { 0 });
    let in_files = resolved
        .secrets
        .as_ref()
        .map(|files| files.held.has_stray_bytes());
    for (secret, is_in_file) in pair.zip(in_files.unwrap_or_default()) {
        if is_in_file || layers.secrets.has_stray_bytes(secret.replaces) {
            let text = format!(
                "the secret in {} ends with a space or a tab, or begins with a byte order mark. That \
                 is part of the secret: nodes whose secret lacks it will refuse this node",
                place_of(layers, secret)
            );
            layers.notices.push(Notice::Warning(text));
        }
    }
}

fn place_of<'a>(layers: &'a Layers<'_>, secret: &Secret) -> &'a str {
    layers.text(secret.key()).unwrap_or(secret.variable)
}
