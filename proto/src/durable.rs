//! Files and directories that survive a power cut.
//!
//! When a function returns, both the content and the name are on disk. Modes are subject to the umask.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

/// Writes a file atomically, through the temporary file `PATH.new`. Only one process may write `path`.
///
/// # Errors
/// Any error of the file system. `path` then has either the old or the new content.
pub fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    write_through(&path.with_added_extension("new"), path, content, mode)
}

/// Like [`write()`], with another temporary file, which must be in the same directory.
///
/// # Errors
/// As [`write()`].
pub fn write_through(temporary: &Path, path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    // A file that a crash left behind may have another mode.
    _ = fs::remove_file(temporary);
    create_synced(temporary, content, mode)?;
    rename(temporary, path).inspect_err(|_| _ = fs::remove_file(temporary))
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
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(parent).and_then(|directory| directory.sync_all()).or_else(|error| match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::InvalidInput | ErrorKind::Unsupported => Ok(()),
        _ => Err(error),
    })
}

/// Leaves no partial file if the disk is full.
fn create_synced(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(mode).open(path)?;
    file.write_all(content).and_then(|()| file.sync_all()).inspect_err(|_| _ = fs::remove_file(path))
}
