//! Validates the section `bucket`. It reads files, but sends no request.

use std::sync::Arc;
use std::time::Duration;

use hyper::Uri;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use rivven_coordinator::bucket::BucketOptions;
use rivven_coordinator::settings::{BucketSettings, Resolved};

use super::{Environment, Notice};
use crate::bucket::credentials::{Provider, Source, is_word};
use crate::bucket::http::Http;
use crate::bucket::key::Secret;
use crate::bucket::{Store, normalized};

const URL: &str = "cluster.bucket.url";
const DIRECTORY: &str = "cluster.bucket.directory";
const KEY_ID: &str = "cluster.bucket.access_key_id";
const SECRET_FILE: &str = "cluster.bucket.secret_access_key_file";
const CREDENTIALS_FILE: &str = "cluster.bucket.credentials_file";
/// The variables that `object_store` interprets itself.
const PASSED_ON: [&str; 9] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
];

/// A key, and what is wrong with it.
type Fault = (&'static str, String);

pub(super) fn with_defaults(given: &BucketSettings, resolved: &Resolved) -> BucketSettings {
    let (mut settings, memory) = (given.clone(), resolved.memory_bytes as u64);
    settings
        .memory_bytes
        .get_or_insert_with(|| (memory / 8).clamp(32 << 20, 128 << 20));
    settings.backup_bytes_per_second.get_or_insert(100 << 20);
    settings.retry_window_secs.get_or_insert(300);
    settings.use_metadata_service.get_or_insert(false);
    settings
}

pub(super) fn build(
    given: &BucketSettings,
    resolved: &Resolved,
    environment: &Environment,
    notices: &mut Vec<Notice>,
) -> Result<Option<BucketOptions>, Fault> {
    let settings = with_defaults(given, resolved);
    let store = match (&settings.url, &settings.directory) {
        (Some(_), Some(_)) => return Err((DIRECTORY, "cannot be combined with bucket.url".into())),
        (Some(url), None) => s3(url, &settings, environment, notices)?,
        (None, _) if settings.endpoint.is_some() => {
            return Err(("cluster.bucket.endpoint", "it needs bucket.url".into()));
        }
        (None, Some(path)) => {
            let path = normalized(path).map_err(|error| (DIRECTORY, error.to_string()))?;
            if normalized(&resolved.coordinator.data_dir).is_ok_and(|data| path.starts_with(data)) {
                return Err((
                    DIRECTORY,
                    "it must outlive the data directory, so it cannot be inside that".into(),
                ));
            }
            Store::in_directory(path).map_err(|error| (DIRECTORY, error.to_string()))?
        }
        (None, None) => return Ok(None),
    };
    let mut options = BucketOptions::new(Arc::new(store));
    if let Some(path) = &settings.backup_key_file {
        options.key =
            Some(Arc::new(Secret::read(path).map_err(|reason| {
                ("cluster.bucket.backup_key_file", reason)
            })?));
    }
    options.memory_bytes = settings
        .memory_bytes
        .unwrap_or_default()
        .try_into()
        .unwrap_or(usize::MAX);
    options.backup_bytes_per_second = settings.backup_bytes_per_second.unwrap_or_default();
    options.retry_window = Duration::from_secs(settings.retry_window_secs.unwrap_or_default());
    Ok(Some(options))
}

fn variable<'a>(environment: &'a Environment, name: &str) -> Option<&'a str> {
    Some(environment.get(name)?.to_str()?.trim()).filter(|value| !value.is_empty())
}

/// `None` leaves the choice among [`PASSED_ON`] and the metadata service to `object_store`.
fn credentials(
    settings: &BucketSettings,
    environment: &Environment,
) -> Result<Option<Source>, Fault> {
    let has = |name| variable(environment, name).is_some_and(is_word);
    let profile = |file| Source::Profile {
        file,
        name: variable(environment, "AWS_PROFILE")
            .unwrap_or("default")
            .to_owned(),
    };
    let (key, source) = match (
        settings.access_key_id.clone(),
        settings.secret_access_key_file.clone(),
        settings.credentials_file.clone(),
    ) {
        (Some(id), Some(secret_file), None) => (SECRET_FILE, Source::Key { id, secret_file }),
        (None, None, Some(file)) => (CREDENTIALS_FILE, profile(file)),
        (_, _, Some(_)) => {
            return Err((
                CREDENTIALS_FILE,
                "cannot be combined with an access key".into(),
            ));
        }
        (Some(_), None, None) => {
            return Err((KEY_ID, "it needs bucket.secret_access_key_file".into()));
        }
        (None, Some(_), None) => return Err((SECRET_FILE, "it needs bucket.access_key_id".into())),
        (None, None, None)
            if has("AWS_ACCESS_KEY_ID")
                || has("AWS_WEB_IDENTITY_TOKEN_FILE") && has("AWS_ROLE_ARN") =>
        {
            return Ok(None);
        }
        (None, None, None) => {
            let shared = variable(environment, "AWS_SHARED_CREDENTIALS_FILE")
                .map(|file| profile(file.into()));
            return Ok(shared.or_else(|| {
                (settings.use_metadata_service != Some(true)).then_some(Source::Missing)
            }));
        }
    };
    source
        .read()
        .map(|_| Some(source))
        .map_err(|reason| (key, reason))
}

fn s3(
    url: &str,
    settings: &BucketSettings,
    environment: &Environment,
    notices: &mut Vec<Notice>,
) -> Result<Store, Fault> {
    let is_name = |text: &str| {
        !text.is_empty()
            && text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
    };
    let place = url
        .strip_prefix("s3://")
        .map(|rest| rest.split_once('/').unwrap_or((rest, "")))
        .filter(|(name, _)| is_name(name));
    let (name, prefix) = place.ok_or_else(|| {
        (
            URL,
            "expected s3://BUCKET or s3://BUCKET/PREFIX; a path belongs in bucket.directory"
                .to_owned(),
        )
    })?;
    let prefix =
        object_store::path::Path::parse(prefix).map_err(|error| (URL, error.to_string()))?;
    let chosen = |own: &Option<String>, names: [&str; 2]| {
        own.as_deref()
            .or_else(|| names.iter().find_map(|name| variable(environment, name)))
            .map(str::to_owned)
    };
    let region = chosen(&settings.region, ["AWS_REGION", "AWS_DEFAULT_REGION"])
        .unwrap_or_else(|| "us-east-1".to_owned());
    if !is_name(&region) {
        return Err((
            "cluster.bucket.region",
            "expected a name such as eu-west-1".into(),
        ));
    }
    let tls = crate::oauth::source::tls_config(settings.ca_file.as_deref())
        .map_err(|reason| ("cluster.bucket.ca_file", reason))?;
    // The node repeats what fails, and reads each upload back, which is a better check than a signed hash.
    let retry = object_store::RetryConfig {
        max_retries: 2,
        ..Default::default()
    };
    let builder = AmazonS3Builder::new()
        .with_retry(retry)
        .with_unsigned_payload(true)
        .with_disable_bulk_delete(true);
    let mut builder = builder
        .with_bucket_name(name)
        .with_region(region)
        .with_http_connector(Http::new(tls));
    if let Some(endpoint) = chosen(
        &settings.endpoint,
        ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"],
    ) {
        let is_plain = |uri: Uri| {
            matches!(uri.scheme_str(), Some("http" | "https"))
                && uri
                    .authority()
                    .is_some_and(|at| at.port().is_some() || at.as_str() == at.host())
        };
        if !endpoint.parse().is_ok_and(is_plain) || endpoint.contains(['@', '?', '#']) {
            return Err((
                "cluster.bucket.endpoint",
                "expected https://HOST[:PORT] or http://HOST[:PORT]".into(),
            ));
        }
        builder = builder.with_endpoint(endpoint).with_allow_http(true);
    }
    for name in PASSED_ON {
        if let Some(value) = variable(environment, name).filter(|value| is_word(value)) {
            let key = name
                .to_lowercase()
                .parse::<AmazonS3ConfigKey>()
                .map_err(|error| (URL, error.to_string()))?;
            builder = builder.with_config(key, value);
        }
    }
    if let Some(source) = credentials(settings, environment)? {
        // Commands read the configuration too, and may lack the node's variables.
        notices.extend(source.read().err().map(Notice::Warning));
        builder = builder.with_credentials(Provider::new(source));
    }
    Ok(Store::new(
        builder.build().map_err(|error| (URL, error.to_string()))?,
        prefix,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_setting_leaves_the_credentials_to_the_metadata_service() {
        let (mut settings, environment) = (BucketSettings::default(), Environment::default());
        assert!(matches!(
            credentials(&settings, &environment),
            Ok(Some(Source::Missing))
        ));
        settings.use_metadata_service = Some(true);
        assert!(matches!(credentials(&settings, &environment), Ok(None)));
        assert!(
            PASSED_ON
                .iter()
                .all(|name| name.to_lowercase().parse::<AmazonS3ConfigKey>().is_ok())
        );
    }
}
