//! Files and directories that survive a power cut.
//!
//! When a function returns, both the content and the name are on disk. Modes are subject to the umask.

use std::borrow::Cow;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

/// A file that does not have its final name yet.
pub type Draft = tempfile::NamedTempFile;

/// The extension of a [`draft`].
const DRAFT: &str = "new";

/// Creates a temporary file beside `path`, for [`commit`]. It is deleted when it is dropped.
///
/// # Errors
/// Any error of the file system.
pub fn draft(path: &Path, mode: u32) -> io::Result<Draft> {
    let mut builder = tempfile::Builder::new();
    builder
        .prefix(&format!(".{}.", name(path)))
        .suffix(&format!(".{DRAFT}"))
        .permissions(Permissions::from_mode(mode))
        .tempfile_in(parent(path))
}

/// Syncs a [`draft`], and atomically gives it its final name.
///
/// # Errors
/// Any error of the file system. `path` then has either the old or the new content.
pub fn commit(draft: Draft, path: &Path) -> io::Result<File> {
    draft.as_file().sync_all()?;
    let file = draft.persist(path)?;
    sync_parent(path).map(|()| file)
}

/// Writes a file atomically, even if other processes write it too.
///
/// # Errors
/// As [`commit`].
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<File> {
    let mut draft = draft(path, mode)?;
    draft.as_file_mut().write_all(content)?;
    commit(draft, path)
}

/// Like [`replace`], for a file that only one process writes. It deletes the drafts that a crash has left behind, which may
/// hold secrets.
///
/// # Errors
/// As [`commit`].
pub fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let prefix = format!("{}.", name(path));
    for other in fs::read_dir(parent(path))?.flatten().map(|entry| entry.path()) {
        if other.extension().is_some_and(|end| end == DRAFT)
            && name(&other).trim_start_matches('.').starts_with(&prefix)
        {
            _ = fs::remove_file(other);
        }
    }
    replace(path, content, mode).map(drop)
}

/// Writes a file that must not exist yet.
///
/// # Errors
/// [`ErrorKind::AlreadyExists`], or any other error of the file system.
pub fn write_new(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    create_synced(path, content, mode)?;
    sync_parent(path)
}

/// Gives a file or directory its final name. Its content must already be synced.
///
/// # Errors
/// Any error of the file system.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}

/// Creates a directory and its missing parents.
///
/// # Errors
/// Any error of the file system.
pub fn create_directory(path: &Path, mode: u32) -> io::Result<()> {
    let is_missing = |directory: &&Path| !directory.as_os_str().is_empty() && !directory.exists();
    let missing: Vec<_> = path.ancestors().take_while(is_missing).collect();
    DirBuilder::new().recursive(true).mode(mode).create(path)?;
    missing.into_iter().try_for_each(sync_parent)
}

/// Makes the creation or removal of `path` durable.
///
/// # Errors
/// Any error of the file system, except that a directory which cannot be synced at all is skipped: one that
/// this user may write but not read, or one on a network file system without that operation.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path)).and_then(|directory| directory.sync_all()).or_else(|error| match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::InvalidInput | ErrorKind::Unsupported => Ok(()),
        _ => Err(error),
    })
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn name(path: &Path) -> Cow<'_, str> {
    path.file_name().unwrap_or_default().to_string_lossy()
}

/// Leaves no partial file if the disk is full.
fn create_synced(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(mode).open(path)?;
    file.write_all(content).and_then(|()| file.sync_all()).inspect_err(|_| _ = fs::remove_file(path))
}
