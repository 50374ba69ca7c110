//! Storage in a directory, which may be on a network file system that hangs.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use revoq_proto::durable;
use tokio::sync::Semaphore;

use super::{PAGE_FILES, if_found, with_timeout};

/// A call that has timed out keeps its thread. This limit leaves the other blocking threads to the replica.
const THREADS_MAX: usize = 8;
/// The name of every draft, which follows a dot.
const PARTIAL: &str = "revoq-partial";
/// A partial file that has not grown for this long has no writer.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

#[derive(Clone)]
pub(super) struct Directory {
    path: Arc<Path>,
    threads: Arc<Semaphore>,
}

impl Directory {
    pub(super) fn new(path: &Path) -> Directory {
        Directory { path: path.into(), threads: Arc::new(Semaphore::new(THREADS_MAX)) }
    }

    pub(super) fn child(&self, name: &str) -> Directory {
        Directory::new(&self.path.join(name))
    }

    /// Calls `work` with the directory's path, on a blocking thread.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let Directory { path, threads } = self.clone();
        with_timeout::<T, io::Error>(async move {
            let permit = threads.acquire_owned().await.map_err(io::Error::other)?;
            let work = move || {
                let _permit = permit;
                work(&path)
            };
            tokio::task::spawn_blocking(work).await?
        })
        .await
    }

    async fn names(&self) -> io::Result<Vec<String>> {
        self.run(|path| {
            let mut names = Vec::new();
            for entry in if_found(fs::read_dir(path))?.into_iter().flatten() {
                names.extend(entry?.file_name().into_string());
            }
            Ok(names)
        })
        .await
    }

    pub(super) async fn list(&self) -> io::Result<Vec<(String, u64)>> {
        let mut names = self.names().await?;
        let mut files = Vec::new();
        while !names.is_empty() {
            let page = names.split_off(names.len().saturating_sub(PAGE_FILES));
            let add_sizes = move |path: &Path| {
                for name in page {
                    let file = path.join(&name);
                    let bytes = match fs::metadata(&file) {
                        // A broken link counts as a truncated file, so that a restore does not skip it.
                        Err(_) if file.is_symlink() => Some(0),
                        metadata => {
                            if_found(metadata)?.filter(fs::Metadata::is_file).map(|found| found.len())
                        }
                    };
                    files.extend(bytes.map(|bytes| (name, bytes)));
                }
                Ok(files)
            };
            files = self.run(add_sizes).await?;
        }
        Ok(files)
    }

    pub(super) async fn size(&self, name: &str) -> io::Result<u64> {
        let path = self.path.join(name);
        // Unlike `stat`, `open` makes an NFS client revalidate its cache.
        self.run(move |_| Ok(File::open(path)?.metadata()?.len())).await
    }

    pub(super) async fn read(&self, name: &str, range: Range<u64>, mut data: Vec<u8>) -> io::Result<Bytes> {
        let path = self.path.join(name);
        self.run(move |_| {
            data.resize(usize::try_from(range.end - range.start).map_err(io::Error::other)?, 0);
            File::open(path)?.read_exact_at(&mut data, range.start)?;
            Ok(data.into())
        })
        .await
    }

    pub(super) async fn delete(&self, names: Vec<String>) -> io::Result<()> {
        self.run(move |path| {
            for name in names {
                if_found(fs::remove_file(path.join(name)))?;
            }
            File::open(path)?.sync_all()
        })
        .await
    }

    pub(super) async fn delete_abandoned(&self) -> io::Result<()> {
        let mut names = self.names().await?;
        names.retain(|name| name.strip_prefix('.').is_some_and(|name| name.starts_with(PARTIAL)));
        self.run(move |path| {
            for file in names.iter().map(|name| path.join(name)) {
                let Some(metadata) = if_found(fs::metadata(&file))? else { continue };
                if metadata.modified()?.elapsed().is_ok_and(|age| age > ABANDONED_AFTER) {
                    if_found(fs::remove_file(file))?;
                }
            }
            Ok(())
        })
        .await
    }
}

/// A file that is written in parts, as a [draft](durable::draft). Dropping it deletes the draft.
pub(super) struct PartialFile {
    directory: Directory,
    /// `None` before the first part and after the last.
    draft: Option<durable::Draft>,
}

impl PartialFile {
    pub(super) fn new(directory: Directory) -> PartialFile {
        PartialFile { directory, draft: None }
    }

    /// Syncs each part, so that no single call has gigabytes to flush.
    pub(super) async fn append(&mut self, name: &str, part: Vec<u8>, is_last: bool) -> io::Result<()> {
        let target = self.directory.path.join(name);
        let begun = self.draft.take();
        let append = move |directory: &Path| {
            durable::create_directory(directory, 0o700)?;
            let mut draft = begun.map_or_else(|| durable::draft(&directory.join(PARTIAL), 0o600), Ok)?;
            draft.as_file_mut().write_all(&part)?;
            match is_last {
                true => durable::commit(draft, &target).map(|_| None),
                false => draft.as_file().sync_all().map(|()| Some(draft)),
            }
        };
        self.draft = self.directory.run(append).await?;
        Ok(())
    }
}

/// The file system may hang, so the draft is deleted on one of the directory's threads.
impl Drop for PartialFile {
    fn drop(&mut self) {
        if let (Some(draft), Ok(runtime)) = (self.draft.take(), tokio::runtime::Handle::try_current()) {
            let directory = self.directory.clone();
            runtime.spawn(async move { directory.run(move |_| draft.close()).await });
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::super::REQUEST_TIMEOUT;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn calls_that_hang_time_out_and_hold_few_threads() {
        let directory = Directory::new(Path::new("unused"));
        let released = Arc::new(std::sync::OnceLock::new());
        let calls = (0..2 * THREADS_MAX).map(|_| {
            let released = released.clone();
            directory.run(move |_| Ok(*released.wait()))
        });
        let (results, ()) = tokio::join!(biased; join_all(calls), tokio::time::advance(2 * REQUEST_TIMEOUT));
        let blocked = Arc::strong_count(&released) - 1;
        released.set(true).expect("is set once");
        assert_eq!(blocked, THREADS_MAX);
        assert!(
            results
                .into_iter()
                .all(|result| result.is_err_and(|error| error.kind() == io::ErrorKind::TimedOut))
        );
    }
}
