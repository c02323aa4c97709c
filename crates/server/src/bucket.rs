//! A bucket on S3 or in a directory, through the crate `object_store`.

pub(crate) mod credentials;
pub(crate) mod http;
pub(crate) mod key;

use std::ops::Range;
use std::path::{Component, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutMode};
use rivven_cluster::tiered_log::Layout;
use rivven_core_types::remote::{BlobError, BlobStore};
use rivven_core_types::{BoxFuture, Bytes};

/// A request gets this time, and a further second for each `MIN_RATE` bytes.
const TIMEOUT: Duration = Duration::from_secs(10);
const MIN_RATE: u64 = 64 << 10;
/// From this age, the temporary file of an upload to a directory counts as left by a crash.
const STAGED_AGE: Duration = Duration::from_secs(100);
const MAX_ERROR_CHARS: usize = 300;

pub(crate) struct Store {
    inner: Arc<dyn ObjectStore>,
    prefix: Path,
    directory: Option<PathBuf>,
}

impl std::fmt::Debug for Store {
    /// The client's own output may hold credentials.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {}", self.inner, self.prefix)
    }
}

/// An absolute path without `..`, which need not exist.
pub(crate) fn normalized(path: &std::path::Path) -> std::io::Result<PathBuf> {
    let mut plain = PathBuf::new();
    for component in std::path::absolute(path)?.components() {
        match component {
            Component::ParentDir => drop(plain.pop()),
            other => plain.push(other),
        }
    }
    Ok(plain)
}

/// The innermost cause says most. Of an S3 error only the code and the message are kept, because the rest may
/// quote the signed request with its session token.
fn describe(error: &Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |cause| {
        cause.source()
    });
    let text = causes.last().map(ToString::to_string).unwrap_or_default();
    let element = |name| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let short = element("Code").map(|code| {
        format!(
            "{code}: {}",
            element("Message").unwrap_or_default().trim_end_matches('.')
        )
    });
    short
        .as_ref()
        .unwrap_or(&text)
        .chars()
        .filter(|c| !c.is_control())
        .take(MAX_ERROR_CHARS)
        .collect()
}

async fn timed<T>(
    name: &str,
    bytes: u64,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, BlobError> {
    let limit = TIMEOUT + Duration::from_secs(bytes / MIN_RATE);
    match tokio::time::timeout(limit, request).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error @ Error::NotFound { .. })) if !describe(&error).contains("NoSuchBucket") => {
            Err(BlobError::NotFound(name.to_owned()))
        }
        Ok(Err(error)) => Err(BlobError::Unavailable(format!(
            "a request to the bucket has failed: {}",
            describe(&error)
        ))),
        Err(_) => Err(BlobError::Unavailable(format!(
            "the bucket has not responded within {} s",
            limit.as_secs()
        ))),
    }
}

/// Removes the files named `NAME#NUMBER` that interrupted uploads have left. No listing shows them.
fn remove_staged(folder: &std::path::Path) {
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let is_staged = entry
            .file_name()
            .to_string_lossy()
            .split_once('#')
            .is_some_and(|(_, number)| number.parse::<u32>().is_ok());
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_staged(&entry.path());
        } else if is_staged && age() > Some(STAGED_AGE) {
            let _the_next_listing_tries_again = std::fs::remove_file(entry.path());
        }
    }
}

impl Store {
    pub(crate) fn new(inner: impl ObjectStore, prefix: Path) -> Self {
        Self {
            inner: Arc::new(inner),
            prefix,
            directory: None,
        }
    }

    /// A cluster's marker creates the [`normalized`] `directory`.
    pub(crate) fn in_directory(directory: PathBuf) -> Result<Self, object_store::path::Error> {
        let files = LocalFileSystem::new()
            .with_fsync(true)
            .with_automatic_cleanup(true);
        let store = Self::new(files, Path::from_absolute_path(&directory)?);
        Ok(Self {
            directory: Some(directory),
            ..store
        })
    }

    fn path(&self, name: &str) -> Path {
        self.prefix
            .parts()
            .chain(name.split('/').map(Into::into))
            .collect()
    }
}

impl BlobStore for Store {
    fn create<'a>(
        &'a self,
        name: &'a str,
        parts: Vec<Bytes>,
    ) -> BoxFuture<'a, Result<(), BlobError>> {
        Box::pin(timed(
            name,
            parts.iter().map(|part| part.len() as u64).sum(),
            async move {
                // Nothing may be written in the place of a file system that is not mounted.
                if let Some(directory) = self
                    .directory
                    .as_ref()
                    .filter(|_| !name.starts_with(Layout::CLUSTERS))
                {
                    let markers = directory.join(Layout::CLUSTERS);
                    if !tokio::task::spawn_blocking(move || markers.is_dir()).await? {
                        return Err(Error::Generic {
                            store: "directory",
                            source: format!("{} is gone", directory.display()).into(),
                        });
                    }
                }
                match self
                    .inner
                    .put_opts(
                        &self.path(name),
                        parts.into_iter().collect(),
                        PutMode::Create.into(),
                    )
                    .await
                {
                    Ok(_) | Err(Error::AlreadyExists { .. }) => Ok(()),
                    Err(error) => Err(error),
                }
            },
        ))
    }

    fn read<'a>(
        &'a self,
        name: &'a str,
        range: Option<Range<u64>>,
    ) -> BoxFuture<'a, Result<Bytes, BlobError>> {
        Box::pin(async move {
            let (path, start) = (self.path(name), range.as_ref().map(|range| range.start));
            let request = async {
                match self
                    .inner
                    .get_opts(&path, object_store::GetOptions::new().with_range(range))
                    .await
                {
                    // A range that begins behind the object's end is an error there.
                    Err(Error::Generic { .. })
                        if start.is_some()
                            && self
                                .inner
                                .head(&path)
                                .await
                                .is_ok_and(|found| Some(found.size) <= start) =>
                    {
                        Ok(None)
                    }
                    response => response.map(Some),
                }
            };
            match timed(name, 0, request).await? {
                Some(response) => {
                    timed(
                        name,
                        response.range.end - response.range.start,
                        response.bytes(),
                    )
                    .await
                }
                None => Ok(Bytes::new()),
            }
        })
    }

    fn list<'a>(
        &'a self,
        folder: &'a str,
        visit: &'a mut (dyn FnMut(&str) + Send),
    ) -> BoxFuture<'a, Result<(), BlobError>> {
        Box::pin(async move {
            let path = self.path(folder);
            let (mut objects, prefix) = (self.inner.list(Some(&path)), format!("{path}/"));
            while let Some(object) = timed(folder, 0, objects.try_next()).await? {
                object
                    .location
                    .as_ref()
                    .strip_prefix(&prefix)
                    .into_iter()
                    .for_each(&mut *visit);
            }
            if let Some(folder) = self
                .directory
                .as_ref()
                .map(|directory| directory.join(folder))
            {
                drop(tokio::task::spawn_blocking(move || remove_staged(&folder)));
            }
            Ok(())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), BlobError>> {
        Box::pin(async move {
            match timed(name, 0, self.inner.delete(&self.path(name))).await {
                Err(BlobError::NotFound(_)) => Ok(()),
                deleted => deleted,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_directory_keeps_the_contract_of_a_bucket() {
        let root = tempfile::tempdir().unwrap();
        let store =
            Store::in_directory(normalized(&root.path().join("x/../a b%")).unwrap()).unwrap();
        assert!(store.create("c/d/e", vec![]).await.is_err());
        store.create("clusters/c", vec![]).await.unwrap();
        for content in ["first", "second"] {
            store
                .create("c/d/e", vec![content.into(), "!".into()])
                .await
                .unwrap();
        }
        assert_eq!(
            std::fs::read(root.path().join("a b%/c/d/e")).unwrap(),
            b"first!"
        );
        for (range, expected) in [(None, "first!"), (Some(4..99), "t!"), (Some(6..9), "")] {
            assert_eq!(store.read("c/d/e", range).await.unwrap(), expected);
        }
        store.create("cc", vec![]).await.unwrap();
        let mut names = Vec::new();
        for folder in ["c", "none"] {
            store
                .list(folder, &mut |name| names.push(name.to_owned()))
                .await
                .unwrap();
        }
        assert_eq!(names, ["d/e"]);
        for _twice in 0..2 {
            store.delete("c/d/e").await.unwrap();
        }
        assert_eq!(
            store.read("c/d/e", None).await,
            Err(BlobError::NotFound("c/d/e".into()))
        );
    }

    #[test]
    fn an_error_quotes_no_signed_request() {
        let source = "403: <Error><Code>Bad</Code><Message>No.</Message><CanonicalRequest>token</CanonicalRequest>".into();
        assert_eq!(
            describe(&Error::Generic {
                store: "S3",
                source
            }),
            "Bad: No"
        );
    }
}
