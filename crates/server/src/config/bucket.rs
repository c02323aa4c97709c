//! Validates the section `bucket`. It reads files, but sends no request.

use std::sync::Arc;
use std::time::Duration;

use hyper::Uri;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use rivven_coordinator::bucket::BucketOptions;
use rivven_coordinator::settings::{BucketSettings, Resolved};

use super::{Environment, Notice};
use crate::bucket::credentials::{Provider, Source, is_word};
use crate::bucket::http::{Http, Proxy};
use crate::bucket::key::Secret;
use crate::bucket::{Store, normalized};

const URL: &str = "cluster.bucket.url";
const DIRECTORY: &str = "cluster.bucket.directory";
const ENDPOINT: &str = "cluster.bucket.endpoint";
const PROXY: &str = "cluster.bucket.proxy";
const KMS_KEY: &str = "cluster.bucket.kms_key_id";
const KEY_ID: &str = "cluster.bucket.access_key_id";
const SECRET_FILE: &str = "cluster.bucket.secret_access_key_file";
const CREDENTIALS_FILE: &str = "cluster.bucket.credentials_file";
/// The variables that `object_store` interprets itself.
const PASSED_ON: [&str; 10] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_ENDPOINT_URL_STS",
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
    settings.virtual_host.get_or_insert(false);
    settings.checksums.get_or_insert(true);
    settings.deleted_topic_grace_secs.get_or_insert(3_600);
    settings.check_percent_per_day.get_or_insert(1);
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
            return Err((ENDPOINT, "it needs bucket.url".into()));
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
    options.deleted_topic_grace =
        Duration::from_secs(settings.deleted_topic_grace_secs.unwrap_or_default());
    options.check_percent_per_day = settings.check_percent_per_day.unwrap_or_default();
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

fn proxy(
    settings: &BucketSettings,
    environment: &Environment,
    notices: &mut Vec<Notice>,
) -> Result<Option<Proxy>, Fault> {
    let either = |names: [&str; 2]| names.iter().find_map(|name| variable(environment, name));
    let exceptions = either(["NO_PROXY", "no_proxy"]).unwrap_or_default();
    if let Some(url) = &settings.proxy {
        if url.contains('@') {
            return Err((
                PROXY,
                "a proxy with a password belongs in the variable HTTPS_PROXY".into(),
            ));
        }
        let proxy = Proxy::new(url, exceptions, true);
        return proxy
            .map(Some)
            .ok_or_else(|| (PROXY, "expected http://HOST:PORT".into()));
    }
    let Some(url) = either(["HTTPS_PROXY", "https_proxy"]) else {
        return Ok(None);
    };
    let proxy = Proxy::new(url, exceptions, false);
    if proxy.is_none() {
        let text = "the bucket is reached directly, because HTTPS_PROXY is not of the form http://HOST:PORT";
        notices.push(Notice::Warning(text.to_owned()));
    }
    Ok(proxy)
}

/// The URL that `object_store` needs for a service other than Amazon's.
fn endpoint(url: &str, bucket: &str, settings: &BucketSettings) -> Result<String, Fault> {
    let malformed = || {
        (
            ENDPOINT,
            "expected https://HOST[:PORT] or http://HOST[:PORT]".to_owned(),
        )
    };
    let uri: Uri = url.parse().map_err(|_| malformed())?;
    let (Some(scheme @ ("http" | "https")), Some(at)) = (uri.scheme_str(), uri.authority()) else {
        return Err(malformed());
    };
    if at.port().is_none() && at.as_str() != at.host() || url.contains(['@', '?', '#']) {
        return Err(malformed());
    }
    if scheme == "http" && settings.proxy.is_some() && at.port().is_none_or(|port| port == 80) {
        return Err((
            PROXY,
            "it cannot reach an endpoint with plain HTTP on port 80".into(),
        ));
    }
    if settings.virtual_host != Some(true) || at.host().starts_with(&format!("{bucket}.")) {
        return Ok(url.to_owned());
    }
    if at.host().starts_with('[') || at.host().parse::<std::net::Ipv4Addr>().is_ok() {
        return Err((
            ENDPOINT,
            "bucket.virtual_host needs a host name, and not an address".into(),
        ));
    }
    Ok(format!(
        "{scheme}://{bucket}.{at}{}",
        uri.path().trim_end_matches('/')
    ))
}

fn with_encryption(
    mut builder: AmazonS3Builder,
    settings: &BucketSettings,
) -> Result<AmazonS3Builder, Fault> {
    const KEY: &str = "cluster.bucket.encryption";
    let key_id = settings.kms_key_id.as_deref();
    let kind = match (settings.encryption.as_deref(), key_id) {
        (None, None) => return Ok(builder),
        (_, Some(id)) if !is_word(id) => {
            return Err((KMS_KEY, "it is empty, or has white space in it".into()));
        }
        (None, Some(_)) => "aws:kms",
        (Some("AES256"), Some(_)) => return Err((KMS_KEY, "AES256 takes no KMS key".into())),
        (Some(kind @ ("AES256" | "aws:kms" | "aws:kms:dsse")), _) => kind,
        (Some(_), _) => return Err((KEY, "expected AES256, aws:kms or aws:kms:dsse".into())),
    };
    for (name, value) in [
        ("aws_server_side_encryption", Some(kind)),
        ("aws_sse_kms_key_id", key_id),
    ] {
        if let Some(value) = value {
            let name = name
                .parse::<AmazonS3ConfigKey>()
                .map_err(|error| (KEY, error.to_string()))?;
            builder = builder.with_config(name, value);
        }
    }
    Ok(builder)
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
    let mut builder = with_encryption(builder, settings)?
        .with_bucket_name(name)
        .with_region(region)
        .with_virtual_hosted_style_request(settings.virtual_host == Some(true))
        .with_http_connector(Http::new(tls, proxy(settings, environment, notices)?));
    if settings.checksums == Some(true) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    if let Some(url) = chosen(
        &settings.endpoint,
        ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"],
    ) {
        builder = builder
            .with_endpoint(endpoint(&url, name, settings)?)
            .with_allow_http(true);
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
    use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// The heads of the requests that an upload sends to a listener, which also plays the proxy.
    async fn heads(configure: impl FnOnce(&mut BucketSettings, String)) -> String {
        use rivven_coordinator::bucket::BlobStore as _;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&secret, "secret").unwrap();
        let mut settings = BucketSettings::default();
        settings.access_key_id = Some("id".to_owned());
        settings.secret_access_key_file = Some(secret.path().to_owned());
        configure(
            &mut settings,
            format!("http://{}", listener.local_addr().unwrap()),
        );
        let store = s3(
            "s3://b/p",
            &settings,
            &Environment::default(),
            &mut Vec::new(),
        )
        .unwrap();
        let serve = async {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut heads = String::new();
            while !heads.contains("PUT ") {
                while stream.read_line(&mut heads).await.unwrap() > 2 {}
                if heads.contains("PUT ") {
                    stream.read_u8().await.unwrap();
                }
                let response = b"HTTP/1.1 200 OK\r\netag: 1\r\ncontent-length: 0\r\n\r\n";
                stream.write_all(response).await.unwrap();
            }
            heads.to_lowercase()
        };
        let (created, heads) = tokio::join!(store.create("c/topics/t", vec!["x".into()]), serve);
        created.unwrap();
        heads
    }

    #[tokio::test]
    async fn an_upload_suits_object_lock_and_a_store_without_conditional_writes() {
        let heads = heads(|settings, url| {
            settings.endpoint = Some(url);
            settings.checksums = Some(true);
        });
        let heads = heads.await;
        assert!(heads.starts_with("put /b/p/c/topics/t "), "{heads}");
        assert!(heads.contains("\nx-amz-checksum-sha256: "), "{heads}");
        assert!(
            !heads.contains("if-none-match") && !heads.contains("encryption"),
            "{heads}"
        );
    }

    #[tokio::test]
    async fn an_upload_reaches_a_virtual_host_through_a_proxy_and_names_its_kms_key() {
        let heads = heads(|settings, url| {
            settings.proxy = Some(url);
            settings.endpoint = Some("http://store.invalid:9000".to_owned());
            settings.virtual_host = Some(true);
            settings.kms_key_id = Some("alias/records".to_owned());
        });
        let heads = heads.await;
        for line in [
            "connect b.store.invalid:9000 ",
            "\nput /p/c/topics/t ",
            "\nx-amz-server-side-encryption: aws:kms\r",
            "\nx-amz-server-side-encryption-aws-kms-key-id: alias/records\r",
        ] {
            assert!(heads.contains(line), "{line} is not in {heads}");
        }
    }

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
