//! Files that were reported as written survive a power cut.
//!
//! They are written to an ext4 file system on a loop device. A copy of its image, taken while it is mounted,
//! lacks whatever is still in the page cache, like a disk after a power cut.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use revoq_tests::process::run;
use rustix::mount::{UnmountFlags, unmount};
use tempfile::TempDir;

use crate::local::RevoqLocalProcess;
use crate::revoqctl::succeed;

/// The image is sparse. RocksDB preallocates its logs.
const IMAGE_BYTES: u64 = 2 << 30;

/// A file system that is unmounted on drop.
struct LoopDisk(TempDir);

impl LoopDisk {
    async fn create() -> Result<LoopDisk> {
        let directory = TempDir::new()?;
        fs::File::create(directory.path().join("image"))?.set_len(IMAGE_BYTES)?;
        let image = directory.path().join("image").display().to_string();
        tool("mkfs.ext4", &["-q", "-E", "lazy_itable_init=1,lazy_journal_init=1", &image]).await?;
        LoopDisk::mount(directory).await
    }

    async fn mount(directory: TempDir) -> Result<LoopDisk> {
        let [image, root] = ["image", "root"].map(|name| directory.path().join(name).display().to_string());
        fs::create_dir(&root)?;
        // Nothing is committed unless a program asks for it.
        tool("mount", &["-o", "loop,commit=600,noauto_da_alloc,noinit_itable", &image, &root]).await?;
        Ok(LoopDisk(directory))
    }

    fn root(&self) -> PathBuf {
        self.0.path().join("root")
    }

    /// Returns the disk as it would be after a power cut at this moment.
    async fn after_power_cut(&self) -> Result<LoopDisk> {
        let directory = TempDir::new()?;
        let [from, to] = [&self.0, &directory].map(|of| of.path().join("image").display().to_string());
        tool("cp", &["--sparse=always", &from, &to]).await?;
        LoopDisk::mount(directory).await
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        if let Err(error) = unmount(self.root(), UnmountFlags::DETACH) {
            eprintln!("cannot unmount {}: {error}", self.root().display());
        }
    }
}

async fn tool(program: &str, arguments: &[&str]) -> Result<()> {
    let done = run(program, arguments).await?;
    ensure!(done.code == 0, "{program}: {done:?}");
    Ok(())
}

/// Reads all files below `root`.
fn files(root: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut files = BTreeMap::new();
    let mut paths = vec![root.to_owned()];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(&path)?.flatten().map(|entry| entry.path()));
        } else {
            files.insert(path.strip_prefix(root)?.to_owned(), fs::read(&path)?);
        }
    }
    Ok(files)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_local_cluster_and_the_files_of_revoqctl_survive_with_loop_devices() -> Result<()> {
    let disk = LoopDisk::create().await?;
    let local = RevoqLocalProcess::start(&disk.root(), &["--brokers", "0"])?;
    local.ready().await?;
    local.kill().await?;
    let survivor = disk.after_power_cut().await?;
    for name in ["local.toml", "secret", "administrator.toml"] {
        let read = |disk: &LoopDisk| fs::read(disk.root().join("revoq-data").join(name)).context(name);
        ensure!(read(&survivor)? == read(&disk)?, "{name} is damaged");
    }
    // Earlier releases could leave the file empty.
    fs::write(survivor.root().join("revoq-data/local.toml"), "")?;
    let local = RevoqLocalProcess::start(&survivor.root(), &["--brokers", "0"])?;
    let cluster = local.ready().await?;
    succeed(&cluster, "authority create devices").await?;

    // On a disk of its own, so that the syncs of the cluster do not help.
    let disk = LoopDisk::create().await?;
    let out = disk.root().display().to_string();
    for line in [
        format!("certificate issue pump --out {out}/devices/pump"),
        format!("administrator issue alice --role operator --out {out}/alice.toml"),
        format!("context add alice {out}/alice.toml --config {out}/config/contexts.toml"),
        format!("cluster backup {out}/revoq.backup"),
        format!("cluster backup --keep 1 {out}/backups/revoq"),
        format!("audit export {out}/audit"),
    ] {
        let before = files(&disk.root())?.len();
        succeed(&cluster, &line).await?;
        let survivor = disk.after_power_cut().await?;
        let written = files(&disk.root())?;
        let kept = files(&survivor.root())?;
        let lost: Vec<_> = written.keys().filter(|name| kept.get(*name) != written.get(*name)).collect();
        ensure!(written.len() > before && lost.is_empty(), "{line}: lost {lost:?}");
    }
    local.stop().await.map(drop)
}
