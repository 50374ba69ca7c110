//! Plans the import of a mosquitto installation.
//!
//! [`Installation::read`] translates the files into the state that a tenant should have. [`steps`] compares it
//! with the cluster, and orders the changes. Nothing here calls the cluster, and files are read only through
//! [`SourceFiles`].

mod acl;
pub(crate) mod bridges;
mod broker_config;
mod config;
pub(crate) mod conflicts;
mod directives;
pub(crate) mod findings;
mod listeners;
mod policies;
pub(crate) mod steps;
#[cfg(test)]
mod tests;
mod trust;
mod users;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use revoq_credentials::{DeviceName, TenantName};

use acl::Acl;
use bridges::ImportedBridge;
use config::{Configuration, Directive};
use findings::Findings;
use listeners::Listeners;
use policies::Policies;
use trust::TrustedAuthority;
use users::User;

/// The files of an installation. Errors are messages that name the file.
pub(crate) trait SourceFiles {
    /// Returns the local path for a path in the configuration.
    fn locate(&self, path: &str) -> PathBuf;
    /// Reads a text file.
    fn text(&self, path: &Path) -> Result<String, String>;
    /// Lists the names in a directory.
    fn names(&self, directory: &Path) -> Result<Vec<String>, String>;
}

/// A mosquitto installation, in Revoq's terms.
pub(crate) struct Installation {
    listeners: Listeners,
    users: BTreeMap<DeviceName, User>,
    policies: Policies,
    authorities: Vec<TrustedAuthority>,
    bridges: Vec<ImportedBridge>,
    /// The configuration file for `revoq-broker`.
    pub(crate) broker_config: String,
}

impl Installation {
    /// Reads the configuration at `path`. The result must not be applied if `findings` has errors.
    pub(crate) fn read(
        files: &dyn SourceFiles,
        path: &Path,
        tenant: &TenantName,
        findings: &mut Findings,
    ) -> Installation {
        let config = Configuration::read(files, path, findings);
        let listeners = Listeners::translate(&config, findings);
        let mut read_acl = |class: &Option<Option<Directive>>| {
            class.as_ref().map(|file| {
                file.as_ref().map_or_else(Acl::unrestricted, |file| Acl::read(files, file, findings))
            })
        };
        let of_users = read_acl(&listeners.user_acl);
        let of_anonymous = read_acl(&listeners.anonymous_acl);
        let authorities = trust::read(files, &listeners.trust, findings);
        let mut users = users::read(files, &listeners, of_users.as_ref(), findings);
        let policies = Policies::translate(of_users.as_ref(), of_anonymous.as_ref(), &mut users, findings);
        let broker_config = broker_config::write(files, &config, &listeners, tenant, findings);
        let bridges = bridges::read(files, &config, findings);
        Installation { listeners, users, policies, authorities, bridges, broker_config }
    }

    /// Describes each imported listener.
    pub(crate) fn listeners(&self) -> Vec<String> {
        self.listeners.imported.iter().map(ToString::to_string).collect()
    }
}
