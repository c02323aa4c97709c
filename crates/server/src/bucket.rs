//! A bucket on S3 or in a directory, through the crate `object_store`.

pub(crate) mod credentials;
mod directory;
pub(crate) mod http;
pub(crate) mod key;
mod threads;

use std::ops::Range;
use std::path::{Component, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, GetResult, ObjectStore, ObjectStoreExt as _, PutMode};
use rivven_core_types::remote::{BlobError, BlobStore};
use rivven_core_types::{BoxFuture, Bytes};

use crate::metrics::{BUCKET_BYTES, BUCKET_REQUESTS};

/// A request gets this time, and a further second for each `MIN_RATE` bytes.
const TIMEOUT: Duration = Duration::from_secs(10);
const MIN_RATE: u64 = 64 << 10;
/// A request lists so many names.
const PAGE: usize = 1_000;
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

fn local_failure(error: std::io::Error) -> Error {
    Error::Generic {
        store: "directory",
        source: error.into(),
    }
}

fn count(method: &'static str) {
    BUCKET_REQUESTS.with([method]).increment(1);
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

    /// Makes a request that moves so many bytes.
    async fn request<T>(
        &self,
        name: &str,
        bytes: u64,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, BlobError> {
        let placed = async {
            match self.directory {
                Some(_) => threads::isolate(request).await.map_err(local_failure)?,
                None => request.await,
            }
        };
        timed(name, bytes, placed).await
    }

    async fn put(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Error> {
        let path = self.path(name);
        let mut mode = PutMode::Overwrite;
        if let Some(bucket) = self.directory.clone() {
            let name = name.to_owned();
            let prepared = tokio::task::spawn_blocking(move || directory::prepare(&bucket, &name));
            prepared.await?.map_err(local_failure)?;
            mode = PutMode::Create;
        } else if !name.contains("/topics/") {
            // Not every store has conditional writes. An object with records has a random name, and needs no check.
            count("head");
            if self.inner.head(&path).await.is_ok() {
                return Ok(());
            }
        }
        count("put");
        let payload = object_store::PutPayload::from_iter(parts);
        BUCKET_BYTES
            .with(["up"])
            .increment(payload.content_length() as u64);
        match self.inner.put_opts(&path, payload, mode.into()).await {
            Ok(_) => Ok(()),
            Err(Error::AlreadyExists { .. }) if self.directory.is_some() => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns `None` for a range that begins behind the object's end, which is an error in `object_store`.
    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<GetResult>, Error> {
        let path = self.path(name);
        let start = range.as_ref().map(|range| range.start);
        count("get");
        let options = object_store::GetOptions::new().with_range(range);
        let response = self.inner.get_opts(&path, options).await;
        if let (Err(Error::Generic { .. }), Some(start)) = (&response, start) {
            count("head");
            if self
                .inner
                .head(&path)
                .await
                .is_ok_and(|found| found.size <= start)
            {
                return Ok(None);
            }
        }
        response.map(Some)
    }
}

impl BlobStore for Store {
    fn create<'a>(
        &'a self,
        name: &'a str,
        parts: Vec<Bytes>,
    ) -> BoxFuture<'a, Result<(), BlobError>> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        Box::pin(self.request(name, bytes, self.put(name, parts)))
    }

    fn read<'a>(
        &'a self,
        name: &'a str,
        range: Option<Range<u64>>,
    ) -> BoxFuture<'a, Result<Bytes, BlobError>> {
        Box::pin(async move {
            let Some(response) = self.request(name, 0, self.get(name, range)).await? else {
                return Ok(Bytes::new());
            };
            let bytes = response.range.end - response.range.start;
            BUCKET_BYTES.with(["down"]).increment(bytes);
            self.request(name, bytes, response.bytes()).await
        })
    }

    fn list<'a>(
        &'a self,
        folder: &'a str,
        visit: &'a mut (dyn FnMut(&str) + Send),
    ) -> BoxFuture<'a, Result<(), BlobError>> {
        Box::pin(async move {
            let path = self.path(folder);
            let prefix = format!("{path}/");
            let mut pages = self.inner.list(Some(&path)).ready_chunks(PAGE);
            let mut names = 0;
            count("list");
            loop {
                let next = async {
                    pages
                        .next()
                        .await
                        .map(Result::<Vec<_>, _>::from_iter)
                        .transpose()
                };
                let Some(page) = self.request(folder, 0, next).await? else {
                    break;
                };
                for object in page {
                    if names > 0 && names % PAGE == 0 {
                        count("list");
                    }
                    names += 1;
                    if let Some(name) = object.location.as_ref().strip_prefix(&prefix) {
                        visit(name);
                    }
                }
            }
            if let Some(bucket) = &self.directory {
                let place = bucket.join(folder);
                let cleanup = async {
                    drop(tokio::task::spawn_blocking(move || {
                        directory::remove_staged(&place)
                    }));
                    Ok(())
                };
                self.request(folder, 0, cleanup).await?;
            }
            Ok(())
        })
    }

    fn folders(&self) -> BoxFuture<'_, Result<Vec<String>, BlobError>> {
        Box::pin(async move {
            count("list");
            let listing = self.inner.list_with_delimiter(Some(&self.prefix));
            let folders = self.request("", 0, listing).await?.common_prefixes;
            let names = folders.iter().filter_map(Path::filename);
            Ok(names.map(str::to_owned).collect())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), BlobError>> {
        Box::pin(async move {
            count("delete");
            match self
                .request(name, 0, self.inner.delete(&self.path(name)))
                .await
            {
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

    #[tokio::test]
    async fn only_the_nodes_user_may_enter_a_new_folder_or_one_of_an_earlier_release() {
        use std::os::unix::fs::PermissionsExt as _;
        let root = tempfile::tempdir().unwrap();
        let bucket = root.path().join("bucket");
        let store = Store::in_directory(bucket.clone()).unwrap();
        store.create("clusters/c", vec![]).await.unwrap();
        std::fs::create_dir(bucket.join("old")).unwrap();
        std::fs::set_permissions(bucket.join("old"), std::fs::Permissions::from_mode(0o755))
            .unwrap();
        for name in ["old/a", "new/b/c"] {
            store.create(name, vec![]).await.unwrap();
        }
        for folder in ["", "clusters", "old", "new"] {
            let mode = bucket.join(folder).metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o700, "{folder}");
        }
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
