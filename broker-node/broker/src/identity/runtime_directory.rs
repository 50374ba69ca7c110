//! The runtime directory, in which a process leaves the proof of its own exit for its successor.
//!
//! Each process that joins writes its [`ExitProof`] to a file of its own, and holds an exclusive `flock` on
//! that file until it exits. A proof may be used only if the file is unlocked *and* is the very file that was
//! locked, because a copy is always unlocked. Each file therefore begins with its own identity: the kernel's
//! boot id, and its device, inode number and birth time.
//!
//! If the boot id equals the current one, the writer ran on this kernel. While the writer runs, it keeps the
//! inode open, so no other file can have the same device and inode number, even if the original was deleted.
//! The birth time distinguishes files if inode numbers wrap around. A file from another boot proves nothing:
//! a reboot looks the same as a cloned disk whose original still runs.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use prost::Message as _;
use revoq_proto::v1::ExitProof;

use crate::error::Error;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const EXTENSION: &str = "proof";
/// A proof file has about 700 bytes.
const FILE_BYTES_MAX: u64 = 16 * 1024;

/// The `statfs` types of the file systems whose locks and inode numbers this kernel manages itself. A network
/// or FUSE file system can lose the lock of a running process.
const LOCAL_FILE_SYSTEMS: [u32; 8] = [
    0x0102_1994, // tmpfs
    0x0000_ef53, // ext2, ext3, ext4
    0x5846_5342, // XFS
    0x9123_683e, // Btrfs
    0x2fc1_2fc1, // ZFS
    0xf2f5_2010, // F2FS
    0x2405_1905, // UBIFS
    0x794c_7630, // OverlayFS
];

/// A runtime directory on a local file system. Any number of processes may share it.
#[derive(Clone, Debug)]
pub(crate) struct RuntimeDirectory {
    path: PathBuf,
    boot_id: String,
    /// The files that this node has written.
    own: Vec<PathBuf>,
}

/// The result of examining another process's proof file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ExitProofStatus {
    /// The file is locked, so the process may be running.
    Locked,
    /// The process has exited.
    Exited(ExitProof),
    /// The file is a copy, is from another boot, or is damaged.
    Invalid,
}

impl RuntimeDirectory {
    /// Creates the directory if necessary. Returns `None`, with a warning, if its file system cannot prove an
    /// exit.
    pub(crate) fn open(path: &Path) -> Result<Option<RuntimeDirectory>, Error> {
        let failed = |source| unusable(path, source);
        DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed)?;
        let kind = rustix::fs::statfs(path).map_err(|errno| failed(errno.into()))?.f_type;
        if !LOCAL_FILE_SYSTEMS.map(i128::from).contains(&(i128::from(kind) & 0xffff_ffff)) {
            tracing::warn!(
                path = %path.display(),
                "runtime_directory is not on a supported local file system, so fences will wait for this node after a crash; use tmpfs"
            );
            return Ok(None);
        }
        let boot_id = fs::read_to_string(BOOT_ID).map_err(|source| Error::File {
            what: "runtime_directory needs the boot id in",
            path: BOOT_ID.into(),
            source,
        })?;
        Ok(Some(RuntimeDirectory {
            path: path.to_owned(),
            boot_id: boot_id.trim().to_owned(),
            own: Vec::new(),
        }))
    }

    /// Fails if something other than a directory is in the way. A service manager may create the directory later.
    pub(super) fn check(path: &Path) -> Result<(), Error> {
        match fs::read_dir(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(unusable(path, error)),
            _ => Ok(()),
        }
    }

    /// Writes the proof of this process's exit, and locks it until the process exits.
    pub(super) fn write_proof(&mut self, proof: &ExitProof) -> Result<(), Error> {
        let (path, file) = self.write_locked(proof).map_err(|source| unusable(&self.path, source))?;
        // Only the kernel may release the lock: connection tasks can outlive any value that would own the
        // file.
        std::mem::forget(file);
        self.own.push(path);
        Ok(())
    }

    /// The file gets its final name only when it is locked and complete. It needs no `fsync`, because it is
    /// useless after a reboot.
    fn write_locked(&self, proof: &ExitProof) -> io::Result<(PathBuf, File)> {
        let path = self.path.join(format!("{:032x}.{EXTENSION}", rand::random::<u128>()));
        let mut draft = revoq_proto::durable::draft(&path, 0o600)?;
        draft.as_file().lock()?;
        let content = [self.identity(draft.as_file())?.into_bytes(), proof.encode_to_vec()].concat();
        draft.write_all(&content)?;
        let file = draft.persist(&path)?;
        Ok((path, file))
    }

    /// Lists the files of other processes.
    pub(super) fn others(&self) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let path = entry.path();
            let is_proof = path.extension().is_some_and(|extension| extension == EXTENSION);
            if is_proof && entry.file_type()?.is_file() && !self.own.contains(&path) {
                paths.push(path);
            }
        }
        Ok(paths)
    }

    /// The lock, the identity and the content all come from one descriptor, so replacing the file cannot mix
    /// them.
    pub(super) fn examine(&self, path: &Path) -> io::Result<ExitProofStatus> {
        let file = File::open(path)?;
        // Take a shared lock, so that two successors do not mistake each other for the writer.
        match file.try_lock_shared() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(ExitProofStatus::Locked),
            Err(TryLockError::Error(error)) => return Err(error),
        }
        let mut content = Vec::new();
        (&file).take(FILE_BYTES_MAX).read_to_end(&mut content)?;
        let proof = content.strip_prefix(self.identity(&file)?.as_bytes());
        Ok(proof
            .and_then(|proof| ExitProof::decode(proof).ok())
            .map_or(ExitProofStatus::Invalid, ExitProofStatus::Exited))
    }

    /// Returns the first line of a proof file.
    fn identity(&self, file: &File) -> io::Result<String> {
        let metadata = file.metadata()?;
        // Some file systems record no birth time.
        let birth = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let device = metadata.dev();
        let inode = metadata.ino();
        let birth = birth.unwrap_or_default().as_nanos();
        Ok(format!("revoq exit proof 1: boot {} device {device} inode {inode} birth {birth}\n", self.boot_id))
    }
}

fn unusable(path: &Path, source: io::Error) -> Error {
    Error::File { what: "cannot write to runtime_directory", path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use anyhow::{Context as _, Result};
    use tempfile::TempDir;

    use super::*;

    fn proof() -> ExitProof {
        ExitProof { certificate: vec![1; 500].into(), signature: vec![2; 70].into() }
    }

    fn open(path: &Path) -> Result<RuntimeDirectory> {
        RuntimeDirectory::open(path)?.context("temporary files are on a local file system")
    }

    #[test]
    fn a_proof_is_usable_only_after_its_lock_is_released() -> Result<()> {
        let temporary = TempDir::new()?;
        let directory = open(&temporary.path().join("new"))?;
        let (path, lock) = directory.write_locked(&proof())?;
        assert_eq!(fs::metadata(&path)?.mode() & 0o077, 0);
        assert_eq!(directory.others()?, std::slice::from_ref(&path));
        assert_eq!(directory.examine(&path)?, ExitProofStatus::Locked);
        let link = temporary.path().join("link");
        fs::hard_link(&path, &link)?;
        assert_eq!(directory.examine(&link)?, ExitProofStatus::Locked);
        lock.unlock()?;
        assert_eq!(directory.examine(&path)?, ExitProofStatus::Exited(proof()));
        Ok(())
    }

    #[test]
    fn the_lock_outlives_the_node() -> Result<()> {
        let temporary = TempDir::new()?;
        let mut first = open(temporary.path())?;
        first.write_proof(&proof())?;
        assert!(first.others()?.is_empty());
        drop(first);
        let second = open(temporary.path())?;
        assert_eq!(second.examine(&second.others()?[0])?, ExitProofStatus::Locked);
        Ok(())
    }

    #[test]
    fn copied_and_recreated_files_prove_nothing() -> Result<()> {
        let temporary = TempDir::new()?;
        let directory = open(temporary.path())?;
        let (path, _lock) = directory.write_locked(&proof())?;
        let content = fs::read(&path)?;

        let (exited, lock) = directory.write_locked(&proof())?;
        lock.unlock()?;
        fs::write(&exited, &content)?;
        assert_eq!(
            directory.examine(&exited)?,
            ExitProofStatus::Invalid,
            "copied over the file of an exited process"
        );

        fs::remove_file(&path)?;
        fs::write(&path, &content)?;
        assert_eq!(directory.examine(&path)?, ExitProofStatus::Invalid, "deleted and restored");
        fs::write(&path, "")?;
        assert_eq!(directory.examine(&path)?, ExitProofStatus::Invalid, "empty");
        Ok(())
    }

    #[test]
    fn a_file_from_another_boot_proves_nothing() -> Result<()> {
        let temporary = TempDir::new()?;
        let directory = open(temporary.path())?;
        let (path, lock) = directory.write_locked(&proof())?;
        lock.unlock()?;
        // A cloned disk has the same device, inode and birth time, and no locks.
        let clone = RuntimeDirectory { boot_id: "another".to_owned(), ..directory };
        assert_eq!(clone.examine(&path)?, ExitProofStatus::Invalid);
        Ok(())
    }

    #[test]
    fn unsuitable_directories_are_not_used() -> Result<()> {
        assert!(RuntimeDirectory::open(Path::new("/proc"))?.is_none());
        let file = tempfile::NamedTempFile::new()?;
        let error = RuntimeDirectory::open(file.path()).expect_err("not a directory").to_string();
        assert!(error.contains("runtime_directory"), "{error}");
        Ok(())
    }
}
