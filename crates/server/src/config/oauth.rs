//! Validates the section `oauth`. It reads files, but does not contact the provider.

use std::net::IpAddr;
use std::time::Duration;

use hyper::Uri;
use rivven_cluster::transport::pem_files::read_certificates;
use rivven_coordinator::settings::OauthSettings;

use crate::oauth::{Keys, Rules, Source, Tokens, read_file};

const URL: &str = "cluster.oauth.jwks_url";
const FILE: &str = "cluster.oauth.jwks_file";
const CA_FILE: &str = "cluster.oauth.ca_file";
pub(super) const ISSUER: &str = "cluster.oauth.issuer";

/// A key, and what is wrong with it.
pub(super) enum Fault {
    Missing(&'static str, &'static str),
    Invalid(&'static str, String),
}

/// The section with its defaults, or `None` if it is not used.
pub(super) fn with_defaults(given: &OauthSettings) -> Option<OauthSettings> {
    let mut settings = (*given != OauthSettings::default()).then(|| given.clone())?;
    settings
        .principal_claim
        .get_or_insert_with(|| "sub".to_owned());
    settings.allow_http.get_or_insert(false);
    settings.allow_no_audience.get_or_insert(false);
    settings.clock_skew_secs.get_or_insert(30);
    let refresh = if given.jwks_file.is_some() { 5 } else { 300 };
    settings.refresh_secs.get_or_insert(refresh);
    Some(settings)
}

pub(super) fn build(given: &OauthSettings) -> Result<Option<Tokens>, Vec<Fault>> {
    let Some(settings) = with_defaults(given) else {
        return Ok(None);
    };
    let mut faults = Vec::new();
    let source = source(&settings).map_err(|fault| faults.push(fault));
    if settings.issuer.is_none() {
        faults.push(Fault::Missing(
            ISSUER,
            "it is the `iss` of the provider's tokens",
        ));
    }
    let allows_no_audience = settings.allow_no_audience == Some(true);
    if settings.audience.is_empty() && !allows_no_audience {
        let reason = "without it, a token for any other service would be accepted; if the \
            provider's tokens have no audience, set oauth.allow_no_audience";
        faults.push(Fault::Missing("cluster.oauth.audience", reason));
    }
    let (Ok(source), true) = (source, faults.is_empty()) else {
        return Err(faults);
    };
    let seconds = |value: Option<u64>| Duration::from_secs(value.unwrap_or_default());
    let rules = Rules {
        issuer: settings.issuer.unwrap_or_default(),
        audience: settings.audience,
        allows_no_audience,
        principal_claim: settings.principal_claim.unwrap_or_default(),
        clock_skew: seconds(settings.clock_skew_secs),
    };
    Ok(Some(Tokens::new(
        rules,
        source,
        seconds(settings.refresh_secs),
    )))
}

fn source(settings: &OauthSettings) -> Result<Source, Fault> {
    let ca_file = settings.ca_file.clone();
    let source = match (&settings.jwks_url, &settings.jwks_file) {
        (None, None) => {
            return Err(Fault::Missing(
                URL,
                "name the provider's keys here or in jwks_file",
            ));
        }
        (Some(_), Some(_)) => {
            return Err(Fault::Invalid(
                FILE,
                "cannot be combined with jwks_url".into(),
            ));
        }
        (None, Some(path)) => {
            let keys = read_file(path).and_then(|text| Keys::parse(&text));
            keys.map_err(|reason| Fault::Invalid(FILE, format!("{}: {reason}", path.display())))?;
            Source::File(path.clone())
        }
        (Some(text), None) => {
            let url = url(text, settings.allow_http == Some(true));
            Source::Url {
                url: url.map_err(|reason| Fault::Invalid(URL, reason.into()))?,
                ca_file,
            }
        }
    };
    if let Some(path) = &settings.ca_file {
        if !matches!(&source, Source::Url { url, .. } if url.scheme_str() == Some("https")) {
            return Err(Fault::Invalid(
                CA_FILE,
                "only a jwks_url with https uses it".into(),
            ));
        }
        read_certificates(path).map_err(|e| Fault::Invalid(CA_FILE, e.to_string()))?;
    }
    Ok(source)
}

fn url(text: &str, allows_http: bool) -> Result<Uri, &'static str> {
    const EXPECTED: &str = "expected https://HOST[:PORT]/PATH; a file belongs in jwks_file";
    let url: Uri = text.parse().map_err(|_| EXPECTED)?;
    let authority = url.authority().ok_or(EXPECTED)?;
    if authority.as_str().contains('@') {
        return Err("public keys need no user or password; remove them from the URL");
    }
    let host = authority.host().trim_matches(['[', ']']);
    if host.is_empty() || authority.port().is_none() && authority.as_str() != authority.host() {
        return Err(EXPECTED);
    }
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    match url.scheme_str() {
        Some("http") if !is_local && !allows_http => {
            Err("whoever can alter these keys can log in; use https, or set oauth.allow_http")
        }
        Some("http" | "https") => Ok(url),
        _ => Err(EXPECTED),
    }
}
