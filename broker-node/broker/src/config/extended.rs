//! The settings that [`Config`] and [`Listener`](super::Listener) cannot hold, because a new field would break
//! code that constructs them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::path::Path;

use super::{Config, ListenerKind, load};
use crate::error::Error;

/// The complete configuration of a broker node. It dereferences to [`Config`], and later releases add fields.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ExtendedConfig {
    /// The keys of release 0.5.0.
    pub base: Config,
    /// Replaces [`Config::tls_record_size_max`] for some of [`Config::listeners`], by their index.
    pub listener_record_sizes: BTreeMap<usize, Option<usize>>,
    /// The indexes of the [`Config::listeners`] that send each MQTT packet in a TLS record of its own.
    pub listeners_with_record_per_packet: BTreeSet<usize>,
}

impl ExtendedConfig {
    /// Like [`Config::read`], but accepts every key.
    ///
    /// # Errors
    /// [`Error::Config`] and related variants, which name the file, key and value.
    pub fn read(&mut self, file: &Path) -> Result<(), Error> {
        load::read_file(self, file)
    }

    /// Returns the `tls_record_size_max` of each of [`Config::all_listeners`], or `None` if it sends no records.
    pub(crate) fn record_sizes(&self) -> Vec<Option<usize>> {
        let all = self.all_listeners();
        let first_table = all.len() - self.listeners.len();
        let sizes = all.iter().enumerate().map(|(index, listener)| {
            let own = index.checked_sub(first_table).and_then(|index| self.listener_record_sizes.get(&index));
            let has_records = matches!(listener.kind, ListenerKind::Tls | ListenerKind::SecureWebSocket);
            own.copied().unwrap_or(self.tls_record_size_max).filter(|_| has_records)
        });
        sizes.collect()
    }

    /// Returns the `tls_record_per_packet` of each of [`Config::all_listeners`].
    pub(crate) fn records_per_packet(&self) -> Vec<bool> {
        let mut all = vec![false; self.all_listeners().len() - self.listeners.len()];
        all.extend(
            (0..self.listeners.len()).map(|index| self.listeners_with_record_per_packet.contains(&index)),
        );
        all
    }

    /// Fails instead of dropping a key that the operator relies on.
    pub(super) fn into_base(self) -> Result<Config, Error> {
        if self.listener_record_sizes.is_empty() && self.listeners_with_record_per_packet.is_empty() {
            return Ok(self.base);
        }
        let problem = "tls_record_size_max and tls_record_per_packet in [[listener]] are not supported by `Config`; \
                       this program must use `ExtendedConfig`";
        Err(Error::Incomplete(problem.to_owned()))
    }
}

impl From<Config> for ExtendedConfig {
    fn from(base: Config) -> ExtendedConfig {
        ExtendedConfig { base, ..ExtendedConfig::default() }
    }
}

impl Deref for ExtendedConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.base
    }
}

impl DerefMut for ExtendedConfig {
    fn deref_mut(&mut self) -> &mut Config {
        &mut self.base
    }
}
