//! The key-encryption keys and hash keys of a replica.
//!
//! A keyring is stored and transferred in one of two forms. A ring that holds only the cluster's first key is
//! that key's 32 bytes. Any other ring is [`FORMAT`], the hash keys, and then each key after its 8-byte id.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use revoq_state::cluster::key_rotation::{SealingKeyId, SealingKeys};
use zeroize::Zeroizing;

use crate::error::Error;
use crate::seal::{KEY_ENCRYPTION_KEY_LEN, KeyEncryptionKey, Seal, hmac_sha256};

const FORMAT: &[u8] = b"revoq keyring 1\n";
const ENTRY_LEN: usize = 8 + KEY_ENCRYPTION_KEY_LEN;

/// The purposes whose keys are derived directly from the cluster's first key. The keys of all other purposes
/// are derived from that of the first entry. The list is part of the stored format, and must not change.
const PURPOSES: [&[u8]; 8] = [
    b"revoq: hash keys",
    b"revoq: tokens",
    b"revoq: access",
    b"revoq: console",
    b"revoq: requests",
    b"revoq: keys of requests",
    b"revoq: join offers",
    b"revoq: salts of usernames without a password",
];

/// Key-encryption keys by id.
pub type KeysById = BTreeMap<SealingKeyId, Arc<KeyEncryptionKey>>;

/// Seals with the current key, and opens with any key that it holds.
pub struct Keyring {
    /// One key for each of [`PURPOSES`]. They outlast rotations, because a token cannot be hashed again without
    /// its text, and its hash is its identity in denials and in the audit log.
    hash_keys: Zeroizing<[[u8; 32]; PURPOSES.len()]>,
    keys: RwLock<HeldKeys>,
    /// Serializes updates, without blocking readers during the write to disk.
    updating: Mutex<()>,
}

#[derive(Default)]
struct HeldKeys {
    current: SealingKeyId,
    stored: KeysById,
    /// The keys before the last update, for requests that read their rows just before a key was erased.
    replaced: KeysById,
}

impl Keyring {
    /// Generates the keyring of a new cluster.
    pub fn generate() -> Result<Keyring, Error> {
        Keyring::decode(KeyEncryptionKey::generate()?.bytes())
    }

    /// Loads a keyring. Its current key is the cluster's first, until [`Keyring::activate`] names another.
    pub fn decode(bytes: &[u8]) -> Result<Keyring, Error> {
        let mut hash_keys = Zeroizing::new([[0; 32]; PURPOSES.len()]);
        let mut keys = HeldKeys::default();
        if let Some(rest) = bytes.strip_prefix(FORMAT) {
            let (hashes, entries) = rest.split_at_checked(PURPOSES.len() * 32).ok_or(Error::Sealed)?;
            hash_keys.as_flattened_mut().copy_from_slice(hashes);
            for entry in entries.chunks(ENTRY_LEN) {
                let (id, key) = entry.split_first_chunk().ok_or(Error::Sealed)?;
                keys.stored
                    .insert(SealingKeyId(u64::from_be_bytes(*id)), KeyEncryptionKey::from_bytes(key)?.into());
            }
        } else {
            keys.stored.insert(SealingKeyId::FIRST, KeyEncryptionKey::from_bytes(bytes)?.into());
            *hash_keys = PURPOSES.map(|purpose| hmac_sha256(bytes, purpose));
        }
        Ok(Keyring { hash_keys, keys: RwLock::new(keys), updating: Mutex::default() })
    }

    /// Encodes the whole keyring, for the data directory.
    pub fn encode(&self) -> Zeroizing<Vec<u8>> {
        self.encode_keys(&self.keys.read().stored)
    }

    /// Encodes only the keys that a state needs, for a backup or a joining replica.
    pub fn export(&self, state: SealingKeys) -> Result<Zeroizing<Vec<u8>>, Error> {
        let keys = state.needed().map(|id| Ok((id, self.key(id)?.key))).collect::<Result<_, Error>>()?;
        Ok(self.encode_keys(&keys))
    }

    fn encode_keys(&self, keys: &KeysById) -> Zeroizing<Vec<u8>> {
        if let (1, Some(first)) = (keys.len(), keys.get(&SealingKeyId::FIRST)) {
            return Zeroizing::new(first.bytes().to_vec());
        }
        let ids: Vec<_> = keys.keys().map(|id| id.0.to_be_bytes()).collect();
        let mut parts = vec![FORMAT, self.hash_keys.as_flattened()];
        parts.extend(ids.iter().zip(keys.values()).flat_map(|(id, key)| [id.as_slice(), key.bytes()]));
        Zeroizing::new(parts.concat())
    }

    /// Computes an HMAC under a key for `purpose`. All replicas get the same result, also after a rotation.
    ///
    /// Anyone who has an earlier keyring can compute it too, so it must not grant access by itself.
    pub fn keyed_hash(&self, purpose: &[u8], message: &[u8]) -> [u8; 32] {
        let key = Zeroizing::new(match PURPOSES.iter().position(|listed| *listed == purpose) {
            Some(index) => self.hash_keys[index],
            None => hmac_sha256(&self.hash_keys[0], purpose),
        });
        hmac_sha256(key.as_slice(), message)
    }

    /// Selects the key that seals from now on. Sealing fails while the ring lacks that key.
    pub fn activate(&self, id: SealingKeyId) {
        self.keys.write().current = id;
    }

    /// Returns the ids of the stored keys, in ascending order.
    pub fn ids(&self) -> Vec<SealingKeyId> {
        self.keys.read().stored.keys().copied().collect()
    }

    pub fn key(&self, id: SealingKeyId) -> Result<SealingKey, Error> {
        let keys = self.keys.read();
        let key = keys.stored.get(&id).or_else(|| keys.replaced.get(&id));
        Ok(SealingKey { id, key: key.ok_or(Error::MissingKey(id))?.clone() })
    }

    /// Adds or removes keys. The change takes effect only after `persist` has stored the encoded keyring.
    pub fn update<E>(
        &self,
        change: impl FnOnce(&mut KeysById),
        persist: impl FnOnce(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let _updating = self.updating.lock();
        let mut stored = self.keys.read().stored.clone();
        change(&mut stored);
        persist(&self.encode_keys(&stored))?;
        let mut keys = self.keys.write();
        keys.replaced = std::mem::replace(&mut keys.stored, stored);
        Ok(())
    }
}

impl Seal for Keyring {
    fn seal(&self, plain: &[u8]) -> Result<Vec<u8>, Error> {
        let current = self.keys.read().current;
        self.key(current)?.seal(plain)
    }

    fn open(&self, sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
        self.key(SealingKeyId::of(sealed))?.open(sealed)
    }
}

/// One key of a keyring. It labels its ciphertexts with its id.
#[derive(Clone)]
pub struct SealingKey {
    pub id: SealingKeyId,
    pub key: Arc<KeyEncryptionKey>,
}

impl Seal for SealingKey {
    fn seal(&self, plain: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(self.id.label(self.key.seal(plain)?))
    }

    fn open(&self, sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
        self.key.open(SealingKeyId::split(sealed).1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: SealingKeyId = SealingKeyId(7);

    fn rotate(ring: &Keyring) -> Result<(), Error> {
        let key = Arc::new(KeyEncryptionKey::generate()?);
        ring.activate(SECOND);
        ring.update(|keys| drop(keys.insert(SECOND, key)), |_| Ok(()))
    }

    #[test]
    fn a_new_keyring_is_interchangeable_with_its_first_key() -> Result<(), Error> {
        let ring = Keyring::generate()?;
        let key = KeyEncryptionKey::from_bytes(&ring.encode())?;
        assert_eq!(*key.open(&ring.seal(b"a")?)?, b"a");
        assert_eq!(*ring.open(&key.seal(b"b")?)?, b"b");
        for purpose in PURPOSES {
            assert_eq!(ring.keyed_hash(purpose, b"text"), key.keyed_hash(purpose, b"text"));
        }
        Ok(())
    }

    #[test]
    fn hashes_outlast_the_first_key_and_ciphertexts_do_not() -> Result<(), Error> {
        let ring = Keyring::generate()?;
        let old = Keyring::decode(&ring.encode())?;
        let before = ring.seal(b"before")?;
        rotate(&ring)?;
        let after = ring.seal(b"after")?;
        let exported = ring.export(SealingKeys { current: SECOND, ..SealingKeys::default() })?;
        assert!(!exported.windows(KEY_ENCRYPTION_KEY_LEN).any(|bytes| bytes == *old.encode()));
        let new = Keyring::decode(&exported)?;
        for purpose in [b"revoq: tokens".as_slice(), b"an unlisted purpose"] {
            assert_eq!(new.keyed_hash(purpose, b"text"), old.keyed_hash(purpose, b"text"));
        }
        assert_ne!(new.keyed_hash(b"one", b"text"), new.keyed_hash(b"another", b"text"));
        assert_eq!(*new.open(&after)?, b"after");
        assert!(matches!(new.open(&before), Err(Error::MissingKey(SealingKeyId::FIRST))));
        assert!(matches!(old.key(SealingKeyId::FIRST)?.open(&after), Err(Error::Sealed)));
        Ok(())
    }

    #[test]
    fn a_key_that_cannot_be_persisted_is_not_used() -> Result<(), Error> {
        let ring = Keyring::generate()?;
        let key = Arc::new(KeyEncryptionKey::generate()?);
        ring.activate(SECOND);
        assert_eq!(ring.update(|keys| drop(keys.insert(SECOND, key)), |_| Err("full")), Err("full"));
        assert!(matches!(ring.seal(b"a"), Err(Error::MissingKey(SECOND))));
        Ok(())
    }

    #[test]
    fn a_truncated_keyring_is_rejected_or_lacks_whole_keys() -> Result<(), Error> {
        let ring = Keyring::generate()?;
        rotate(&ring)?;
        let bytes = ring.encode();
        assert_eq!(Keyring::decode(&bytes)?.encode(), bytes);
        for cut in 1..=bytes.len() {
            let is_accepted = Keyring::decode(&bytes[..bytes.len() - cut]).is_ok();
            assert_eq!(is_accepted, [ENTRY_LEN, 2 * ENTRY_LEN].contains(&cut), "{cut} bytes removed");
        }
        Ok(())
    }
}
