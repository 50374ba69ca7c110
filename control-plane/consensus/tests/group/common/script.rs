//! Commands that make the test machine perform arbitrary reads and writes.
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use revoq_rows::{ReadError, Reader, Write};
use serde::{Deserialize, Serialize};

/// Distinguishes a script from a command of the form `key=value`.
const PREFIX: &[u8] = b"\0script";

/// Reads, followed by writes.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Script {
    pub(crate) gets: Vec<Vec<u8>>,
    pub(crate) scans: Vec<(Vec<u8>, Vec<u8>, usize)>,
    pub(crate) writes: Vec<ScriptWrite>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ScriptWrite(#[serde(with = "WriteDefinition")] Write);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Write")]
enum WriteDefinition {
    Put(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>),
    DeleteOnce(Vec<u8>),
}

impl Script {
    pub(crate) fn with_writes(self, writes: Vec<Write>) -> Self {
        Self { writes: writes.into_iter().map(ScriptWrite).collect(), ..self }
    }

    pub(crate) fn writes(&self) -> Vec<Write> {
        self.writes.iter().map(|write| write.0.clone()).collect()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        [PREFIX, &rmp_serde::to_vec(self).expect("a script can be encoded")].concat()
    }

    pub(crate) fn decode(command: &[u8]) -> Option<Self> {
        Some(rmp_serde::from_slice(command.strip_prefix(PREFIX)?).expect("the script is valid"))
    }

    /// Performs the reads, and returns a hash of their results.
    pub(crate) fn read(&self, reader: &dyn Reader) -> Result<Vec<u8>, ReadError> {
        let mut hash = DefaultHasher::new();
        for key in &self.gets {
            reader.get(key)?.hash(&mut hash);
        }
        for (from, to, limit) in &self.scans {
            reader.scan(from, to, *limit)?.hash(&mut hash);
        }
        Ok(hash.finish().to_be_bytes().to_vec())
    }
}
