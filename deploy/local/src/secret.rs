//! The replicas' secret, which encrypts backups and the replicas' keys.

use std::path::Path;
use std::{fs, io};

use anyhow::{Context, Result, anyhow, ensure};
use revoq_proto::durable;
use revoq_proto::secret::Secret;

pub(crate) const FILE: &str = "secret";

/// Reads the secret in the directory `data`. If there is none, generates one, unless a backup is being
/// restored.
pub(crate) fn load(data: &Path, is_restoring: bool) -> Result<Secret> {
    let path = data.join(FILE);
    if !path.exists() {
        ensure!(
            !is_restoring,
            "{} does not exist: copy the original cluster's `{FILE}` file to this path",
            path.display()
        );
        generate(&path).with_context(|| format!("writing {}", path.display()))?;
    }
    let text = fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
    Secret::parse(&text).map_err(|expected| anyhow!("{}: {expected}", path.display()))
}

fn generate(path: &Path) -> io::Result<()> {
    let mut random = [0; 32];
    aws_lc_rs::rand::fill(&mut random).map_err(|_| io::Error::other("the random number generator failed"))?;
    durable::write(path, format!("{}\n", hex::encode(random)).as_bytes(), 0o600)
}
