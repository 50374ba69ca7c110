//! The contents of commands about device certificates.

use minicbor::{Decode, Encode};
use revoq_credentials::{
    Administrator, AuthorityName, CertificateId, DeviceName, Fingerprint, Millis, NodeId, Serial, Taken,
    TenantName,
};

use super::rows::Registration;

/// A certificate to add. `apply` sets its state, usage times and revision.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "as in `Certificate`")]
pub struct NewCertificate {
    #[n(0)]
    pub id: CertificateId,
    #[n(1)]
    pub tenant: TenantName,
    #[n(2)]
    pub device: DeviceName,
    #[n(3)]
    pub authority: Option<AuthorityName>,
    #[n(4)]
    pub fingerprint: Fingerprint,
    #[n(5)]
    pub serial: Serial,
    #[cbor(n(6), with = "minicbor::bytes")]
    pub issuer: Vec<u8>,
    #[n(7)]
    pub issuer_text: String,
    #[n(8)]
    pub subject_text: String,
    #[n(9)]
    pub not_before: Millis,
    #[n(10)]
    pub not_after: Millis,
    #[cbor(n(11), with = "minicbor::bytes")]
    pub der: Vec<u8>,
    /// The registration data of a registered leaf. The first release can apply the command only if this is
    /// `None`.
    #[n(12)]
    pub registration: Option<Registration>,
    /// Set if the authority's first-use rule registers the leaf.
    #[n(13)]
    pub taken: Option<Taken>,
}

impl NewCertificate {
    /// See [`Operation::subject`](crate::Operation::subject).
    pub(crate) fn subject(&self) -> String {
        certificate_subject(self.id, &self.tenant, &self.device)
    }

    /// Whether one of the cluster's authorities has issued it. Otherwise it is being registered.
    pub(crate) fn is_issued_here(&self) -> bool {
        self.authority.is_some() && self.registration.is_none()
    }

    /// The action name for adding this certificate. See [`Operation::action`](crate::Operation::action).
    pub(crate) fn action(&self) -> &'static str {
        match self {
            NewCertificate { taken: Some(Taken { needs_approval: true, .. }), .. } => "register.on-approval",
            NewCertificate { taken: Some(_), .. } => "register.on-first-use",
            _ if self.is_issued_here() => "issue",
            _ => "register",
        }
    }
}

pub(crate) fn certificate_subject(id: CertificateId, tenant: &TenantName, device: &DeviceName) -> String {
    format!("certificate {id} of device {tenant}/{device}")
}

/// The audit action of [`ExpiryCommand::RenewReplica`].
pub const RENEW_REPLICA_ACTION: &str = "node.renew";

/// A command that concerns certificate expiry.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ExpiryCommand {
    /// Adds the next batch of existing device certificates to the index by expiry time.
    #[n(0)]
    BuildIndex,
    /// Records a replica's new certificate. It has the same key as the earlier ones, which stay valid.
    #[n(1)]
    RenewReplica {
        /// The replica.
        #[n(0)]
        node: NodeId,
        /// The fingerprint of the new certificate.
        #[n(1)]
        fingerprint: Fingerprint,
        /// When the new certificate expires.
        #[n(2)]
        not_after: Millis,
    },
    /// Replaces the certificate of the administrator with this name, tenant and role.
    #[n(2)]
    ReissueAdministrator(#[n(0)] Administrator),
}
