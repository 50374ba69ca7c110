//! The results of bulk changes. Each sums the responses to any number of requests.
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Fence, plural};

/// The result of a certificate import or its dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct CertificatesImported {
    /// Nothing was changed, only counted.
    pub dry_run: bool,
    /// The revision whose fence to wait for. Null for a dry run.
    pub revision: Option<u64>,
    /// Certificates that are new.
    pub imported: u64,
    /// Certificates that were already registered. They keep their device and state.
    pub unchanged: u64,
    /// The fence, with `--wait`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
}

/// Why an import refuses a certificate to which a template gives the name of a device with another key.
#[must_use]
pub fn shared_name(device: &str) -> String {
    format!(
        "device {device} has another key, and both would share its topics; if they are different devices, use a template \
         such as --device-name '${{fingerprint}}', and otherwise add --several-keys"
    )
}

impl CertificatesImported {
    /// Adds a response.
    pub fn add(&mut self, wire: &v1::ImportCertificatesResponse) {
        self.revision = self.revision.max((!self.dry_run).then_some(wire.revision));
        self.imported += wire.imported.len() as u64;
        self.unchanged += wire.unchanged;
    }

    /// Returns a one-line summary.
    #[must_use]
    pub fn summary(&self) -> String {
        let counts = format!("import {}, {} unchanged", plural(self.imported, "certificate"), self.unchanged);
        match self.revision {
            Some(revision) => format!("{counts}; revision {revision}\n"),
            None => format!("dry run: {counts}\n"),
        }
    }
}

/// The result of a bulk revocation or its dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct BulkRevocationResult {
    /// Nothing was changed, only counted.
    pub dry_run: bool,
    /// The revision whose fence covers every entry. Null for a dry run.
    pub revision: Option<u64>,
    /// Credentials and serial numbers whose state changes.
    pub credentials: u64,
    /// Matches that are already revoked.
    pub unchanged: u64,
    /// Serial numbers that no registered certificate has. The other counts include them.
    pub unregistered: u64,
    /// Dry run: live sessions that would be cut.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live_sessions: Option<u64>,
    /// Dry run: persistent sessions of offline clients that would be discarded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offline_sessions: Option<u64>,
    /// Consequences that the caller may not expect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The fence, if it was waited for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
}

impl BulkRevocationResult {
    /// Adds a response.
    pub fn add(&mut self, wire: &v1::BulkRevokeResponse) {
        self.credentials += wire.credentials;
        self.unchanged += wire.unchanged;
        self.unregistered += wire.unregistered;
        if self.dry_run {
            *self.live_sessions.get_or_insert(0) +=
                wire.sessions.iter().map(|node| node.sessions).sum::<u64>();
            *self.offline_sessions.get_or_insert(0) +=
                wire.sessions.iter().map(|node| node.away).sum::<u64>();
        } else {
            self.revision = self.revision.max(Some(wire.revision));
        }
        for warning in &wire.warnings {
            if !self.warnings.contains(warning) {
                self.warnings.push(warning.clone());
            }
        }
    }

    /// Returns a one-line summary.
    #[must_use]
    pub fn summary(&self) -> String {
        let mut counts =
            format!("revoke {}, {} unchanged", plural(self.credentials, "credential"), self.unchanged);
        if self.unregistered > 0 {
            counts += &format!(
                " ({} without a registered certificate)",
                plural(self.unregistered, "serial number")
            );
        }
        match self.revision {
            Some(revision) => format!("{counts}; revision {revision}\n"),
            None => format!(
                "dry run: {counts}, {} would be cut, {} of offline clients would be discarded\n",
                plural(self.live_sessions.unwrap_or(0), "live session"),
                plural(self.offline_sessions.unwrap_or(0), "persistent session")
            ),
        }
    }
}
