//! S3 credentials from files. They are read again and again, because they may expire.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use rivven_core_types::text;
use tokio::sync::Mutex;
use tokio::time::Instant;

const MAX_FILE_BYTES: u64 = 1 << 20;
const MAX_AGE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone)]
pub(crate) enum Source {
    Key {
        id: String,
        secret_file: PathBuf,
    },
    Profile {
        file: PathBuf,
        name: String,
    },
    /// Every request fails. Without a provider, `object_store` would ask the cloud's metadata service.
    Missing,
}

pub(super) fn read_file(path: &Path) -> Result<String, String> {
    text::read(path, MAX_FILE_BYTES)
        .map_err(|error| format!("cannot read {}: {error}", path.display()))
}

/// A value without its quotes, and without the comment after it. Outside quotes, `#` and `;` begin a
/// comment only after white space, because a secret may contain them.
fn bare(text: &str) -> &str {
    const COMMENT: [char; 2] = ['#', ';'];
    let text = text.trim();
    if text
        .strip_prefix(COMMENT)
        .is_some_and(|rest| rest.starts_with(char::is_whitespace))
    {
        return "";
    }
    let quoted = ['"', '\''].into_iter().find_map(|quote| {
        let (value, rest) = text.strip_prefix(quote)?.split_once(quote)?;
        (rest.is_empty() || rest.trim_start().starts_with(COMMENT)).then_some(value)
    });
    let mut heads = text.match_indices(COMMENT).map(|(at, _)| &text[..at]);
    let commented = heads.find(|head| head.ends_with(char::is_whitespace));
    quoted.unwrap_or_else(|| commented.unwrap_or(text).trim_end())
}

fn profile(text: &str, name: &str) -> Option<AwsCredential> {
    let heading = format!("[{name}]");
    let lines = text
        .lines()
        .map(str::trim)
        .skip_while(|line| !line.starts_with(&heading))
        .skip(1)
        .take_while(|line| !line.starts_with('['));
    let value = |key: &str| {
        lines
            .clone()
            .filter_map(|line| line.split_once('='))
            .find_map(|(its, value)| {
                its.trim()
                    .eq_ignore_ascii_case(key)
                    .then(|| bare(value).to_owned())
            })
    };
    Some(AwsCredential {
        key_id: value("aws_access_key_id")?,
        secret_key: value("aws_secret_access_key")?,
        token: value("aws_session_token").filter(|token| !token.is_empty()),
    })
}

/// Whether a value can be part of an HTTP header.
pub(crate) fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

impl Source {
    pub(crate) fn read(&self) -> Result<AwsCredential, String> {
        let credential = match self {
            Self::Key { id, secret_file } => AwsCredential { key_id: id.clone(), secret_key: read_file(secret_file)?.trim().to_owned(), token: None },
            Self::Profile { file, name } => profile(&read_file(file)?, name).ok_or_else(|| format!("{} has no section [{name}] with aws_access_key_id and aws_secret_access_key", file.display()))?,
            Self::Missing => return Err("the bucket has no credentials; set bucket.credentials_file, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or bucket.use_metadata_service".to_owned()),
        };
        let is_valid = is_word(&credential.key_id)
            && credential.token.as_deref().is_none_or(is_word)
            && !credential.secret_key.is_empty();
        is_valid.then_some(credential).ok_or_else(|| {
            "the access key, its secret or its token is empty, or has white space in it".to_owned()
        })
    }
}

#[derive(Debug)]
pub(crate) struct Provider(Source, Mutex<Option<(Instant, Arc<AwsCredential>)>>);

impl Provider {
    pub(crate) fn new(source: Source) -> Arc<Self> {
        Arc::new(Self(source, Mutex::default()))
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Provider {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut known = self.1.lock().await;
        if let Some((_, credential)) = known.as_ref().filter(|(at, _)| at.elapsed() < MAX_AGE) {
            return Ok(Arc::clone(credential));
        }
        let source = self.0.clone();
        let read = super::threads::run(move || source.read()).await;
        let read = read.unwrap_or_else(|error| Err(error.to_string()));
        let read = read.map_err(|reason| object_store::Error::Generic {
            store: "S3",
            source: reason.into(),
        })?;
        Ok(Arc::clone(
            &known.insert((Instant::now(), Arc::new(read))).1,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_comments_are_not_part_of_a_value() {
        for (written, meant) in [
            ("\"s\"", "s"),
            ("'s'; old", "s"),
            ("s\t# it's new", "s"),
            ("\"s # t\" # \"u\"", "s # t"),
            ("#s#t;u", "#s#t;u"),
            ("# fill in", ""),
            ("'s't", "'s't"),
        ] {
            let text =
                format!("[a]# ours\naws_access_key_id='A'\naws_secret_access_key = {written}");
            let found = profile(&text, "a").unwrap();
            assert_eq!((&*found.key_id, &*found.secret_key), ("A", meant));
        }
    }

    #[test]
    fn a_profile_takes_nothing_from_another() {
        let text = "[a]\r\naws_access_key_id = A\r\n# aws_session_token=x\naws_secret_access_key=s=\n[b]\naws_session_token=t";
        let found = profile(text, "a").unwrap();
        assert_eq!(
            (&*found.key_id, &*found.secret_key, found.token),
            ("A", "s=", None)
        );
        assert!(profile(text, "b").is_none() && profile(text, "default").is_none());
    }
}
