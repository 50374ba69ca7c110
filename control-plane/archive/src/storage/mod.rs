//! Files in a directory or in S3. A file becomes visible only when it is complete.

mod directory;
mod download;
mod location;
mod s3;
mod upload;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::error::Error;
use directory::Directory;
pub use download::Download;
pub use location::Location;
use s3::Bucket;
pub use upload::Upload;

/// The time limit of one request, including its retries. Transfers to and from S3 may take longer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of files that one request lists or deletes.
const PAGE_FILES: usize = 1_000;
/// The size of one read while a file is copied.
const COPY_BYTES: u64 = 1024 * 1024;

#[derive(Clone)]
pub(crate) struct Storage {
    pub(crate) location: Arc<Location>,
    backend: Backend,
}

#[derive(Clone)]
enum Backend {
    Directory(Directory),
    S3(Bucket),
}

impl Storage {
    pub(crate) fn open(location: &Location, variables: Vec<(String, String)>) -> Result<Storage, Error> {
        let backend = match location {
            Location::Directory(path) => Backend::Directory(Directory::new(path)),
            Location::S3 { bucket, prefix } => {
                let bucket = Bucket::open(bucket, prefix, variables);
                Backend::S3(bucket.map_err(|error| failure("use", location.to_string(), &error))?)
            }
        };
        Ok(Storage { location: Arc::new(location.clone()), backend })
    }

    /// Returns the name and size of each file, except hidden files and those in subdirectories.
    pub(crate) async fn list(&self) -> Result<Vec<(String, u64)>, Error> {
        let mut files = match &self.backend {
            Backend::Directory(directory) => directory.list().await,
            Backend::S3(bucket) => bucket.list().await,
        }
        .map_err(|error| failure("list", self.location.to_string(), &error))?;
        files.retain(|(name, _)| !name.starts_with('.'));
        Ok(files)
    }

    /// Returns `None` if the file does not exist.
    pub(crate) async fn size(&self, name: &str) -> Result<Option<u64>, Error> {
        let size = match &self.backend {
            Backend::Directory(directory) => directory.size(name).await,
            Backend::S3(bucket) => bucket.size(name).await,
        };
        if_found(size).map_err(|error| failure("read", self.location.path(name), &error))
    }

    pub(crate) async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, Error> {
        self.backend
            .read(name, range, Vec::new())
            .await
            .map_err(|error| failure("read", self.location.path(name), &error))
    }

    /// Copies a file of this size into a subdirectory. S3's own copy request is limited to 5 GiB.
    pub(crate) async fn copy_into(&self, subdirectory: &str, name: &str, bytes: u64) -> Result<(), Error> {
        let backend = match &self.backend {
            Backend::Directory(directory) => Backend::Directory(directory.child(subdirectory)),
            Backend::S3(bucket) => Backend::S3(bucket.child(subdirectory)),
        };
        let mut upload = Upload::new(Storage { location: self.location.clone(), backend }, name);
        upload.path = self.location.path(&format!("{subdirectory}/{name}"));
        for n in 0..bytes.div_ceil(COPY_BYTES) {
            let data = self.read(name, n * COPY_BYTES..bytes.min((n + 1) * COPY_BYTES)).await?;
            upload.write(&data).await?;
        }
        upload.finish().await.map(drop)
    }

    /// Ignores files that do not exist.
    pub(crate) async fn delete(&self, names: &[String]) -> Result<(), Error> {
        for page in names.chunks(PAGE_FILES) {
            match &self.backend {
                Backend::Directory(directory) => directory.delete(page.to_vec()).await,
                Backend::S3(bucket) => bucket.delete(page).await,
            }
            .map_err(|error| failure("delete old files in", self.location.to_string(), &error))?;
        }
        Ok(())
    }

    /// Deletes the partial files of writers that crashed. In S3, only a lifecycle rule can do that.
    pub(crate) async fn delete_abandoned(&self) -> Result<(), Error> {
        let Backend::Directory(directory) = &self.backend else { return Ok(()) };
        let deleted = directory.delete_abandoned().await;
        deleted.map_err(|error| failure("delete partial files in", self.location.to_string(), &error))
    }
}

impl Backend {
    /// Returns exactly the bytes in `range`, in `buffer`, which must be empty.
    async fn read(&self, name: &str, range: Range<u64>, buffer: Vec<u8>) -> io::Result<Bytes> {
        let length = range.end - range.start;
        let data = match self {
            _ if length == 0 => Bytes::new(),
            Backend::Directory(directory) => directory.read(name, range, buffer).await?,
            Backend::S3(bucket) => bucket.read(name, range, buffer).await?,
        };
        if data.len() as u64 == length { Ok(data) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

async fn with_timeout<T, E: Into<io::Error>>(request: impl Future<Output = Result<T, E>>) -> io::Result<T> {
    within(REQUEST_TIMEOUT, request).await
}

async fn within<T, E: Into<io::Error>>(
    limit: Duration,
    request: impl Future<Output = Result<T, E>>,
) -> io::Result<T> {
    match tokio::time::timeout(limit, request).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response within {limit:?}"))),
    }
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Adds the root cause, such as a refused connection, which HTTP errors leave out.
fn failure(action: &'static str, path: String, error: &io::Error) -> Error {
    let mut root: &dyn std::error::Error = error;
    while let Some(source) = root.source() {
        root = source;
    }
    let text = error.to_string();
    let root = root.to_string();
    let reason = if text.contains(&root) { text } else { format!("{text}: {root}") };
    Error::Storage { action, path, reason: reason.replace('\n', " ") }
}
