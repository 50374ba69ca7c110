//! The data directory of a replica. Its keys are readable only by their owner, and are encrypted.
//!
//! | file | content |
//! |---|---|
//! | `node.toml` | cluster, node id, name and address; written last, so it marks the directory complete |
//! | `authority.pem`, `certificate.pem`, `key.pem` | the cluster's current root, and the replica's identity |
//! | `certificate.previous.pem` | the certificate from before the last renewal |
//! | `key-encryption-key` | the [`Keyring`], which seals signing keys; the same on every replica |
//! | `state/` | `RocksDB`: log and state machine |
//! | `clock.toml` | the last verified cluster time, against which the clock is checked after a restart |
//! | `administrator.toml` | the first administrator's bundle, on the replica that bootstrapped the cluster |
//! | `cluster-root-key.pem` | on the same replica; never read, and not in backups |
//! | `secret-source.toml` | the path of the file with the secret, if there is one |
//! | `founding` | present while a cluster is being bootstrapped |
//! | `joining` | present from the start of a join until `state/` is created; holds the request that uses the token |
//! | `gathering` | present until a majority of the configured replicas are voters |
//! | `messages/` | `RocksDB`: the message log and its state, if the cluster uses it |
//! | `has-messages` | present once `messages/` is created |
//! | `survivor` | present while a forced recovery from this replica is pending; once it has begun, holds the last committed revision |
//! | `removed` | present once the cluster has removed this replica; overrides all other files |
//! | `former/` | the previous data of a replica that was removed and has rejoined |

mod encryption;

use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use revoq_consensus::Store;
use revoq_credentials::pem;
use revoq_pki::Keyring;
use revoq_proto::client::Identity;
use revoq_proto::durable;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::error::Error;
use encryption::{Encryption, KeyFormat};

const NODE: &str = "node.toml";
const AUTHORITY: &str = "authority.pem";
const CERTIFICATE: &str = "certificate.pem";
const PREVIOUS_CERTIFICATE: &str = "certificate.previous.pem";
const KEY: &str = "key.pem";
const KEY_ENCRYPTION_KEY: &str = "key-encryption-key";
const STATE: &str = "state";
const CLOCK: &str = "clock.toml";
const ADMINISTRATOR: &str = "administrator.toml";
const ROOT_KEY: &str = "cluster-root-key.pem";
const BOOTSTRAP_MARKER: &str = "founding";
const JOIN_MARKER: &str = "joining";
const AWAITING_MAJORITY_MARKER: &str = "gathering";
const MESSAGES: &str = "messages";
const HAS_MESSAGES: &str = "has-messages";
const FORCED_RECOVERY_MARKER: &str = "survivor";
const REMOVED: &str = "removed";
const FORMER: &str = "former";
/// The files that belong to a cluster member, state first. The administrator's bundle and the root key are
/// excluded, because they belong to the operator.
const MEMBER_FILES: [&str; 10] = [
    STATE,
    MESSAGES,
    NODE,
    AUTHORITY,
    CERTIFICATE,
    KEY,
    KEY_ENCRYPTION_KEY,
    JOIN_MARKER,
    AWAITING_MAJORITY_MARKER,
    HAS_MESSAGES,
];

/// Readable only by the owner.
const PRIVATE: u32 = 0o600;
const PUBLIC: u32 = 0o644;

/// The identity of a replica, available before it reads any state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaMetadata {
    pub cluster: String,
    pub node: u64,
    pub name: String,
    /// The listen address at the first start. An ephemeral port is reused at later starts.
    pub listen: SocketAddr,
    /// The advertised address.
    pub address: String,
}

/// The data directory.
#[derive(Clone, Debug)]
pub struct DataDirectory {
    path: PathBuf,
    /// Locked while a key is written.
    encryption: Arc<Mutex<Encryption>>,
}

impl DataDirectory {
    /// Opens the directory, and creates it if necessary.
    pub fn open(path: &Path) -> Result<DataDirectory, Error> {
        durable::create_directory(path, 0o700).map_err(Error::file(path))?;
        let directory = DataDirectory { path: path.to_owned(), encryption: Arc::default() };
        directory.clear_unfinished()?;
        Ok(directory)
    }

    /// Like [`DataDirectory::open`], but changes nothing. The directory need not exist.
    pub fn inspect(path: &Path) -> Result<DataDirectory, Error> {
        match fs::read_dir(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(Error::file(path)(error)),
            _ => {}
        }
        let directory = DataDirectory { path: path.to_owned(), encryption: Arc::default() };
        let starts_over = path.join(BOOTSTRAP_MARKER).exists() && !path.join(NODE).exists();
        if !directory.is_removed() && !starts_over {
            directory.check_stores()?;
        }
        Ok(directory)
    }

    /// Discards an interrupted bootstrap, which has acknowledged nothing and can start over.
    fn clear_unfinished(&self) -> Result<(), Error> {
        if self.is_removed() {
            return Ok(());
        }
        let complete = self.path.join(NODE).exists();
        if self.path.join(BOOTSTRAP_MARKER).exists() {
            if !complete {
                for store in [self.state(), self.messages()].into_iter().filter(|store| store.exists()) {
                    fs::remove_dir_all(&store).map_err(Error::file(&store))?;
                }
                return self.remove(HAS_MESSAGES);
            }
            self.remove(BOOTSTRAP_MARKER)?;
        }
        self.check_stores()
    }

    /// Rejects a member that has lost its state, because it must remember its votes and the entries it acknowledged.
    fn check_stores(&self) -> Result<(), Error> {
        let complete = self.path.join(NODE).exists();
        if !complete && self.state().exists() {
            let what = format!("the data directory {}", self.path.display());
            let detail = "it has state/ but no node.toml; restore that file, or use an empty directory";
            return Err(Error::corrupt(what, detail));
        }
        if complete && !self.is_joining() && !Store::is_in(self.state()) {
            return Err(Error::StateGone { path: self.state() });
        }
        if self.path.join(HAS_MESSAGES).exists() && !Store::is_in(self.messages()) {
            return Err(Error::StateGone { path: self.messages() });
        }
        Ok(())
    }

    /// Records that the majority is lost. At the next start, this replica becomes the only member.
    pub fn request_forced_recovery(&self) -> Result<(), Error> {
        self.write(FORCED_RECOVERY_MARKER, PUBLIC, b"")
    }

    /// Records the last committed revision, before the recovery applies the uncommitted entries.
    pub(crate) fn write_kept_revision(&self, revision: u64) -> Result<(), Error> {
        self.write(FORCED_RECOVERY_MARKER, PUBLIC, revision.to_string().as_bytes())
    }

    /// Returns the revision that an interrupted forced recovery has recorded.
    pub(crate) fn kept_revision(&self) -> Result<Option<u64>, Error> {
        if !self.is_forced_recovery_pending() {
            return Ok(None);
        }
        let text = self.read(FORCED_RECOVERY_MARKER)?;
        let revision = Some(text.trim()).filter(|text| !text.is_empty()).map(str::parse).transpose();
        let path = self.path.join(FORCED_RECOVERY_MARKER).display().to_string();
        revision.map_err(|_| Error::corrupt(path, "it must be empty or contain the last committed revision"))
    }

    pub fn is_forced_recovery_pending(&self) -> bool {
        self.path.join(FORCED_RECOVERY_MARKER).exists()
    }

    /// Marks the forced recovery as done.
    pub fn end_forced_recovery(&self) -> Result<(), Error> {
        self.remove(FORCED_RECOVERY_MARKER)
    }

    /// Records that the cluster has removed this replica, which invalidates its votes and its data.
    pub(crate) fn mark_removed(&self) -> Result<(), Error> {
        self.write(REMOVED, PUBLIC, b"")
    }

    pub fn is_removed(&self) -> bool {
        self.path.join(REMOVED).exists()
    }

    /// Moves the member's files to `former/`, so that the replica can rejoin. The previous `former/` is
    /// deleted.
    pub fn clear(&self) -> Result<(), Error> {
        let former = self.path.join(FORMER);
        if self.state().exists() && former.exists() {
            fs::remove_dir_all(&former).map_err(Error::file(&former))?;
        }
        durable::create_directory(&former, 0o700).map_err(Error::file(&former))?;
        for name in MEMBER_FILES {
            match durable::rename(&self.path.join(name), &former.join(name)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(Error::file(&former)(error)),
                _ => {}
            }
        }
        self.remove(REMOVED)
    }

    /// Marks the start of a join, which [`DataDirectory::mark_state_created`] ends.
    pub fn begin_joining(&self) -> Result<(), Error> {
        self.write(JOIN_MARKER, PUBLIC, b"")
    }

    /// Saves a join request and its private key until the join ends.
    pub(crate) fn write_join_request(&self, encoded: &[u8]) -> Result<(), Error> {
        self.write_key(JOIN_MARKER, KeyFormat::Bytes, encoded)
    }

    /// Returns the saved request of the join that has started. It is empty if none was saved.
    pub(crate) fn join_request(&self) -> Result<Zeroizing<Vec<u8>>, Error> {
        self.read_key(JOIN_MARKER, KeyFormat::Bytes)
    }

    /// Returns whether a join has started, but the replica has not voted or acknowledged anything yet.
    pub fn is_joining(&self) -> bool {
        self.path.join(JOIN_MARKER).exists()
    }

    /// Records that the credential store exists. From now on, a missing store means data loss.
    pub fn mark_state_created(&self) -> Result<(), Error> {
        if self.is_joining() { self.remove(JOIN_MARKER) } else { Ok(()) }
    }

    /// Records that the message store exists. From now on, a missing store means data loss.
    pub(crate) fn mark_messages_created(&self) -> Result<(), Error> {
        if self.path.join(HAS_MESSAGES).exists() { Ok(()) } else { self.write(HAS_MESSAGES, PUBLIC, b"") }
    }

    /// Records that the cluster must wait for a majority of the replicas before it serves.
    pub fn begin_awaiting_majority(&self) -> Result<(), Error> {
        self.write(AWAITING_MAJORITY_MARKER, PUBLIC, b"")
    }

    pub(crate) fn is_awaiting_majority(&self) -> bool {
        self.path.join(AWAITING_MAJORITY_MARKER).exists()
    }

    /// Whether a bootstrap or restore is past the point at which it could start again with other keys.
    pub(crate) fn is_established(&self) -> bool {
        !self.path.join(BOOTSTRAP_MARKER).exists() && !self.is_awaiting_majority()
    }

    /// Records that a majority of the replicas are voters.
    pub(crate) fn end_awaiting_majority(&self) -> Result<(), Error> {
        self.remove(AWAITING_MAJORITY_MARKER)
    }

    /// Marks the start of a bootstrap, which [`DataDirectory::complete`] ends.
    pub(crate) fn begin_bootstrap(&self) -> Result<(), Error> {
        self.write(BOOTSTRAP_MARKER, PUBLIC, b"")
    }

    /// Assigns the directory to this member.
    pub fn complete(&self, member: &ReplicaMetadata) -> Result<(), Error> {
        self.write_toml(NODE, member)?;
        self.remove(BOOTSTRAP_MARKER)
    }

    /// Returns `None` if the directory is new.
    pub fn member(&self) -> Result<Option<ReplicaMetadata>, Error> {
        self.read_toml(NODE)
    }

    /// The checkpoint of cluster time; `None` before the first one is written.
    pub fn clock<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        self.read_toml(CLOCK)
    }

    pub(crate) fn write_clock(&self, checkpoint: &impl Serialize) -> Result<(), Error> {
        self.write_toml(CLOCK, checkpoint)
    }

    pub(crate) fn write_identity(&self, identity: &Identity) -> Result<(), Error> {
        self.remove(PREVIOUS_CERTIFICATE)?;
        self.write_key(KEY, KeyFormat::Pem, identity.key_pem.as_bytes())?;
        self.write(CERTIFICATE, PRIVATE, identity.certificates_pem.as_bytes())?;
        self.write(AUTHORITY, PUBLIC, identity.authority_pem.as_bytes())
    }

    /// Replaces the certificate chain by another one for the same key.
    pub(crate) fn replace_certificate(&self, chain_pem: &str) -> Result<(), Error> {
        self.write(PREVIOUS_CERTIFICATE, PRIVATE, self.read(CERTIFICATE)?.as_bytes())?;
        self.write(CERTIFICATE, PRIVATE, chain_pem.as_bytes())
    }

    /// Stores the current root certificate, unless it is stored already.
    pub(crate) fn update_root(&self, root_pem: &str) -> Result<(), Error> {
        if self.read(AUTHORITY)? == root_pem {
            return Ok(());
        }
        self.write(AUTHORITY, PUBLIC, root_pem.as_bytes())
    }

    pub(crate) fn previous_certificate(&self) -> Result<Option<String>, Error> {
        self.path.join(PREVIOUS_CERTIFICATE).exists().then(|| self.read(PREVIOUS_CERTIFICATE)).transpose()
    }

    pub fn identity(&self) -> Result<Identity, Error> {
        Ok(Identity {
            certificates_pem: self.read(CERTIFICATE)?,
            key_pem: String::from_utf8_lossy(&self.read_key(KEY, KeyFormat::Pem)?).into_owned(),
            authority_pem: self.read(AUTHORITY)?,
        })
    }

    pub(crate) fn write_keyring(&self, encoded: &[u8]) -> Result<(), Error> {
        self.write_key(KEY_ENCRYPTION_KEY, KeyFormat::Bytes, encoded)
    }

    pub fn keyring(&self) -> Result<Keyring, Error> {
        let path = self.path.join(KEY_ENCRYPTION_KEY);
        Keyring::decode(&self.read_key(KEY_ENCRYPTION_KEY, KeyFormat::Bytes)?)
            .map_err(|_| Error::corrupt(path.display().to_string(), "copy this file from another replica"))
    }

    /// Writes the first administrator's bundle.
    pub(crate) fn write_administrator(&self, toml: &str) -> Result<(), Error> {
        self.write_key(ADMINISTRATOR, KeyFormat::Bundle, toml.as_bytes())
    }

    pub fn administrator(&self) -> PathBuf {
        self.path.join(ADMINISTRATOR)
    }

    /// Writes the root key, which only the operator uses.
    pub(crate) fn write_root_key(&self, pkcs8: &[u8]) -> Result<(), Error> {
        let text = Zeroizing::new(pem::encode(pem::PRIVATE_KEY, pkcs8));
        self.write_key(ROOT_KEY, KeyFormat::Pem, text.as_bytes())
    }

    pub fn root_key(&self) -> PathBuf {
        self.path.join(ROOT_KEY)
    }

    pub fn state(&self) -> PathBuf {
        self.path.join(STATE)
    }

    pub fn messages(&self) -> PathBuf {
        self.path.join(MESSAGES)
    }

    fn read_toml<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Error> {
        let path = self.path.join(name);
        if !path.exists() {
            return Ok(None);
        }
        let parsed = toml::from_str(&self.read(name)?);
        parsed.map(Some).map_err(|error| Error::corrupt(path.display().to_string(), error.message()))
    }

    fn write_toml(&self, name: &str, value: &impl Serialize) -> Result<(), Error> {
        let text = toml::to_string(value).map_err(|error| Error::corrupt(name, error))?;
        self.write(name, PUBLIC, text.as_bytes())
    }

    fn read(&self, name: &str) -> Result<String, Error> {
        let path = self.path.join(name);
        fs::read_to_string(&path).map_err(Error::file(&path))
    }

    /// Writes a file atomically and durably.
    fn write(&self, name: &str, mode: u32, content: &[u8]) -> Result<(), Error> {
        let path = self.path.join(name);
        durable::write(&path, content, mode).map_err(Error::file(&path))
    }

    fn remove(&self, name: &str) -> Result<(), Error> {
        let path = self.path.join(name);
        remove_if_exists(&path).and_then(|()| durable::sync_parent(&path)).map_err(Error::file(&path))
    }
}

fn remove_if_exists(path: &Path) -> std::io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn member() -> ReplicaMetadata {
        let listen = "127.0.0.1:1".parse().expect("an address");
        ReplicaMetadata { cluster: "c".into(), node: 3, name: "n".into(), listen, address: "h:1".into() }
    }

    #[test]
    fn secrets_are_private_and_read_back() -> Result<(), Box<dyn std::error::Error>> {
        let root = tempfile::tempdir()?;
        let path = root.path().join("a/b");
        let data = DataDirectory::open(&path)?;
        assert_eq!(data.member()?, None);
        let key = Keyring::generate()?;
        let text = |text: &str| text.to_owned();
        let identity = Identity { certificates_pem: text("c"), key_pem: text("k"), authority_pem: text("a") };
        data.write_keyring(&key.encode())?;
        data.write_identity(&identity)?;
        data.write_administrator("bundle")?;
        data.write_root_key(b"root")?;
        for name in [KEY, KEY_ENCRYPTION_KEY, ADMINISTRATOR, ROOT_KEY] {
            assert_eq!(fs::metadata(path.join(name))?.permissions().mode() & 0o777, PRIVATE, "{name}");
        }
        make_store(&data.state())?;
        data.complete(&member())?;
        let again = DataDirectory::open(&path)?;
        assert_eq!(again.member()?, Some(member()));
        assert_eq!(again.identity()?, identity);
        assert_eq!(again.keyring()?.encode(), key.encode());
        Ok(())
    }

    #[test]
    fn a_damaged_record_of_a_forced_recovery_is_refused() -> Result<(), Box<dyn std::error::Error>> {
        let root = tempfile::tempdir()?;
        let data = DataDirectory::open(root.path())?;
        for (text, expected) in [("", Some(None)), ("17\n", Some(Some(17))), ("1\0", None)] {
            fs::write(root.path().join(FORCED_RECOVERY_MARKER), text)?;
            assert_eq!(data.kept_revision().ok(), expected, "{text:?}");
        }
        Ok(())
    }

    /// Creates the files by which a store is recognized.
    fn make_store(path: &Path) -> std::io::Result<()> {
        fs::create_dir_all(path.join("rocksdb"))?;
        fs::write(path.join("rocksdb/CURRENT"), "MANIFEST-000001\n")
    }

    #[test]
    fn only_an_interrupted_bootstrap_is_cleared() -> Result<(), Box<dyn std::error::Error>> {
        let root = tempfile::tempdir()?;
        let data = DataDirectory::open(root.path())?;
        data.begin_bootstrap()?;
        fs::create_dir(data.state())?;
        make_store(&data.messages())?;
        data.mark_messages_created()?;
        let data = DataDirectory::open(root.path())?;
        assert!(!data.state().exists() && !data.messages().exists(), "the bootstrap starts again");
        make_store(&data.state())?;
        data.complete(&member())?;
        // The bootstrap was interrupted between its last two steps.
        data.begin_bootstrap()?;
        assert!(DataDirectory::open(root.path())?.state().exists());
        assert!(!root.path().join(BOOTSTRAP_MARKER).exists());
        fs::remove_file(root.path().join(NODE))?;
        let error = DataDirectory::open(root.path()).expect_err("state/ without node.toml").to_string();
        assert!(error.contains("no node.toml"), "{error}");
        assert!(data.state().exists(), "nothing is deleted");
        Ok(())
    }

    #[test]
    fn a_member_that_lost_its_state_is_refused() -> Result<(), Box<dyn std::error::Error>> {
        let root = tempfile::tempdir()?;
        let data = DataDirectory::open(root.path())?;
        // A join can be interrupted after any step.
        data.begin_joining()?;
        assert!(DataDirectory::open(root.path())?.is_joining());
        data.complete(&member())?;
        assert_eq!(DataDirectory::open(root.path())?.member()?, Some(member()), "it has not voted yet");
        make_store(&data.state())?;
        DataDirectory::open(root.path())?.mark_state_created()?;
        assert!(!DataDirectory::open(root.path())?.is_joining());

        let refused = |wiped: &str| {
            let error = DataDirectory::open(root.path()).expect_err(wiped);
            assert_eq!(error.exit_code(), 4, "{error}");
            let text = error.to_string();
            assert!(text.contains("lost its vote history") && text.contains("cluster remove"), "{text}");
        };
        fs::remove_dir_all(data.state())?;
        refused("missing directory");
        refused("again");
        fs::create_dir_all(data.state().join("rocksdb"))?;
        refused("empty directory");
        Ok(())
    }

    #[test]
    fn a_removed_member_moves_its_data_to_former() -> Result<(), Box<dyn std::error::Error>> {
        let root = tempfile::tempdir()?;
        let data = DataDirectory::open(root.path())?;
        data.write_root_key(b"root")?;
        for round in 0..2 {
            make_store(&data.state())?;
            data.complete(&member())?;
            data.mark_removed()?;
            // Clearing can be interrupted after any step.
            fs::remove_file(root.path().join(NODE))?;
            let data = DataDirectory::open(root.path())?;
            assert!(data.is_removed(), "round {round}");
            data.clear()?;
            let data = DataDirectory::open(root.path())?;
            assert!(!data.is_removed() && data.member()?.is_none() && !data.state().exists());
            assert!(Store::is_in(root.path().join(FORMER).join(STATE)));
        }
        assert!(data.root_key().exists(), "the root key belongs to the operator");
        Ok(())
    }

    #[test]
    fn a_member_that_lost_its_messages_is_refused() -> Result<(), Box<dyn std::error::Error>> {
        let root = tempfile::tempdir()?;
        let data = DataDirectory::open(root.path())?;
        make_store(&data.state())?;
        data.complete(&member())?;
        // The start was interrupted while the message store was being created, before any other replica knew
        // of that store.
        fs::create_dir_all(data.messages().join("rocksdb"))?;
        DataDirectory::open(root.path())?;
        make_store(&data.messages())?;
        data.mark_messages_created()?;
        DataDirectory::open(root.path())?.mark_messages_created()?;
        fs::remove_dir_all(data.messages())?;
        let error = DataDirectory::open(root.path()).expect_err("the message store is missing");
        assert!(error.exit_code() == 4 && error.to_string().contains("/messages, "), "{error}");
        Ok(())
    }
}
