//! Encrypts the keys in a data directory with the replicas' secret, so that a copy of the disk reveals none.
//!
//! Release 0.7.0 cannot read them, so a directory that it may have to open stays unencrypted until the upgrade is final.

use std::fs;

use revoq_proto::context::Bundle;
use revoq_proto::key_file::{self, SOURCE_FILE, SecretSource};
use revoq_proto::secret::Secret;
use zeroize::Zeroizing;

use super::{
    ADMINISTRATOR, DataDirectory, FORMER, JOIN_MARKER, KEY, KEY_ENCRYPTION_KEY, NODE, PRIVATE, ROOT_KEY,
};
use crate::error::Error;

/// The files with keys. The first shows whether the encryption has begun.
const KEY_FILES: [(&str, KeyFormat); 5] = [
    (KEY, KeyFormat::Pem),
    (KEY_ENCRYPTION_KEY, KeyFormat::Bytes),
    (JOIN_MARKER, KeyFormat::Bytes),
    (ROOT_KEY, KeyFormat::Pem),
    (ADMINISTRATOR, KeyFormat::Bundle),
];

#[derive(Debug, Default)]
pub(super) struct Encryption {
    /// The secret for writing.
    current: Option<Secret>,
    /// The secrets for reading.
    accepted: Vec<Secret>,
    /// Whether keys are encrypted when they are written.
    is_enabled: bool,
    /// Whether the current secret has encrypted every file.
    is_complete: bool,
}

#[derive(Clone, Copy)]
pub(super) enum KeyFormat {
    Pem,
    Bytes,
    Bundle,
}

impl KeyFormat {
    fn encrypt(self, plain: &[u8], secret: &Secret) -> Result<String, revoq_proto::Error> {
        let text = || Zeroizing::new(String::from_utf8_lossy(plain).into_owned());
        match self {
            KeyFormat::Pem => key_file::encrypt(&text(), secret),
            KeyFormat::Bytes => key_file::encrypt_bytes(plain, secret),
            KeyFormat::Bundle => {
                let bundle = Bundle::parse(&text())?;
                Ok(Bundle { key: key_file::encrypt(&bundle.key, secret)?, ..bundle }.to_toml())
            }
        }
    }

    fn decrypt(self, stored: &[u8], secrets: &[Secret]) -> Result<Zeroizing<Vec<u8>>, revoq_proto::Error> {
        let text = Zeroizing::new(String::from_utf8_lossy(stored).into_owned());
        Ok(match self {
            KeyFormat::Pem => key_file::decrypt(&text, secrets)?.into_bytes().into(),
            KeyFormat::Bytes => key_file::decrypt_bytes(stored, secrets)?,
            KeyFormat::Bundle => Bundle::open(&text, secrets)?.to_toml().into_bytes().into(),
        })
    }
}

impl DataDirectory {
    /// Sets the secret for writing keys, and those for reading them. It changes no file.
    pub fn set_secrets(&self, current: Option<Secret>, accepted: Vec<Secret>) {
        let has_begun = fs::read(self.path.join(KEY)).is_ok_and(|key| key_file::is_encrypted(&key));
        let is_new = !self.path.join(NODE).exists();
        *self.encryption.lock() =
            Encryption { current, accepted, is_enabled: has_begun || is_new, is_complete: false };
    }

    /// Leaves the keys of a new replica unencrypted, because the upgrade of its cluster is not final.
    pub(crate) fn postpone_encryption(&self) {
        self.encryption.lock().is_enabled = false;
    }

    /// Records where the secret comes from, and completes an encryption that has begun. Call it once the store is locked.
    pub fn resume_encryption(&self, source: Option<&SecretSource>) -> Result<(), Error> {
        match source {
            Some(source) => self.write_toml(SOURCE_FILE, source)?,
            None if self.path.join(SOURCE_FILE).exists() => self.remove(SOURCE_FILE)?,
            None => {}
        }
        let is_enabled = self.encryption.lock().is_enabled;
        if is_enabled { self.encrypt_keys() } else { Ok(()) }
    }

    /// Whether `encrypt_keys` has anything to do.
    pub(crate) fn awaits_encryption(&self) -> bool {
        let encryption = self.encryption.lock();
        encryption.current.is_some() && !encryption.is_complete
    }

    /// Encrypts the present and future keys with the current secret. Without one, it does nothing.
    pub(crate) fn encrypt_keys(&self) -> Result<(), Error> {
        let mut encryption = self.encryption.lock();
        let Some(secret) = encryption.current.clone().filter(|_| !encryption.is_complete) else {
            return Ok(());
        };
        encryption.is_enabled = true;
        let former = KEY_FILES.map(|(name, format)| (format!("{FORMER}/{name}"), format));
        for (name, format) in
            KEY_FILES.map(|(name, format)| (name.to_owned(), format)).into_iter().chain(former)
        {
            let path = self.path.join(&name);
            if !path.exists() {
                continue;
            }
            let stored = Zeroizing::new(fs::read(&path).map_err(Error::file(&path))?);
            let is_current = format.decrypt(&stored, &[]).is_err()
                && format.decrypt(&stored, std::slice::from_ref(&secret)).is_ok();
            // A file that is no key, or that an unknown secret has encrypted, reveals nothing.
            if !is_current
                && !stored.is_empty()
                && let Ok(plain) = format.decrypt(&stored, &encryption.accepted)
                && let Ok(encrypted) = format.encrypt(&plain, &secret)
            {
                self.write(&name, PRIVATE, encrypted.as_bytes())?;
            }
        }
        encryption.is_complete = true;
        Ok(())
    }

    pub(super) fn write_key(&self, name: &str, format: KeyFormat, plain: &[u8]) -> Result<(), Error> {
        let encryption = self.encryption.lock();
        let Some(secret) = encryption.current.as_ref().filter(|_| encryption.is_enabled) else {
            return self.write(name, PRIVATE, plain);
        };
        let encrypted = format.encrypt(plain, secret).map_err(|error| Error::corrupt(name, error))?;
        self.write(name, PRIVATE, encrypted.as_bytes())
    }

    pub(super) fn read_key(&self, name: &str, format: KeyFormat) -> Result<Zeroizing<Vec<u8>>, Error> {
        let path = self.path.join(name);
        let stored = Zeroizing::new(fs::read(&path).map_err(Error::file(&path))?);
        format.decrypt(&stored, &self.encryption.lock().accepted).map_err(|error| Error::ConfigFile {
            path,
            problem: format!(
                "{error}; set `secret` or `previous_secret` to the value that this replica last used"
            ),
        })
    }
}
