//! The cluster authority, which certifies replicas, broker nodes and administrators.
//!
//! It has two certificates. The root is the trust anchor. Its key is used only when the cluster is
//! bootstrapped, and can then be moved offline. The issuing authority below it signs the certificates of
//! nodes and administrators. Its key is sealed and replicated.

use revoq_credentials::{Millis, NodeKind, Role};
use revoq_proto::SERVER_NAME;
use revoq_state::Cluster;
use zeroize::Zeroizing;

use super::profile::{not_before, seconds};
use super::{
    AuthorityProfile, AuthoritySigner, CertificateSubject, GeneratedKey, IssuingAuthority, LeafKeyUsage,
    LeafProfile, PublicKey, SealedKeySigner, SubjectAltName, random_serial, signing_error,
};
use crate::error::Error;
use crate::seal::Seal;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
const ROOT_TTL_MS: u64 = 20 * 365 * DAY_MS;
/// The issuing certificate expires before the root.
const ISSUING_TTL_MS: u64 = ROOT_TTL_MS - DAY_MS;
/// A replica renews its certificate after two thirds of this. A broker node gets a new one when it joins.
const NODE_TTL_MS: u64 = 10 * 365 * DAY_MS;
/// The lifetime of listener certificates. A broker node renews its certificate after two thirds of it.
const SERVER_TTL_MS: u64 = 90 * DAY_MS;

/// A role in the cluster, encoded as the organization in a certificate's subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterRole {
    Replica,
    Broker,
    Administrator(Role),
}

impl ClusterRole {
    pub(crate) fn organization(self) -> &'static str {
        match self {
            ClusterRole::Replica => "revoq:replica",
            ClusterRole::Broker => "revoq:broker",
            ClusterRole::Administrator(Role::Administrator) => "revoq:administrator",
            ClusterRole::Administrator(Role::Operator) => "revoq:operator",
            ClusterRole::Administrator(Role::Auditor) => "revoq:auditor",
        }
    }

    pub fn parse(organization: &str) -> Option<ClusterRole> {
        let roles = [Role::Administrator, Role::Operator, Role::Auditor].map(ClusterRole::Administrator);
        [ClusterRole::Replica, ClusterRole::Broker]
            .into_iter()
            .chain(roles)
            .find(|role| role.organization() == organization)
    }
}

impl From<NodeKind> for ClusterRole {
    fn from(kind: NodeKind) -> ClusterRole {
        match kind {
            NodeKind::Replica => ClusterRole::Replica,
            NodeKind::Broker => ClusterRole::Broker,
        }
    }
}

/// A request for a certificate from the cluster authority.
pub struct ClusterCertificateRequest<'a> {
    pub role: ClusterRole,
    pub name: &'a str,
    pub public_key: PublicKey,
    pub now: Millis,
    /// The lifetime, or `None` for the lifetime of node certificates.
    pub ttl_ms: Option<u64>,
}

/// The issuing authority of the cluster.
pub struct ClusterAuthority {
    signer: SealedKeySigner,
    root: Vec<u8>,
    issuing: Vec<u8>,
    sealed_key: Vec<u8>,
}

impl ClusterAuthority {
    /// Loads the authority from the cluster's replicated row.
    pub fn open(signer: SealedKeySigner, cluster: &Cluster) -> Result<ClusterAuthority, Error> {
        let (issuing, sealed_key) = unpack(&cluster.sealed_authority_key)
            .ok_or_else(|| Error::corrupt("the cluster authority", "the issuing certificate is truncated"))?;
        let (issuing, sealed_key) = (issuing.to_vec(), sealed_key.to_vec());
        Ok(ClusterAuthority { signer, root: cluster.authority_der.clone(), issuing, sealed_key })
    }

    /// Returns the row's `sealed_authority_key` under another key.
    pub fn reseal(cluster: &Cluster, old: &dyn Seal, new: &dyn Seal) -> Result<Vec<u8>, Error> {
        let (issuing, sealed_key) = unpack(&cluster.sealed_authority_key).ok_or(Error::Sealed)?;
        Ok(pack(issuing, &new.seal(&old.open(sealed_key)?)?))
    }

    /// Returns the root certificate, in DER.
    pub fn root(&self) -> &[u8] {
        &self.root
    }

    /// Issues a certificate. Returns the leaf, followed by the issuing authority's certificate.
    pub fn issue(&self, request: ClusterCertificateRequest<'_>) -> Result<Vec<Vec<u8>>, Error> {
        let (usage, names) = match request.role {
            ClusterRole::Replica => (LeafKeyUsage::Both, vec![SubjectAltName::Dns(SERVER_NAME.to_owned())]),
            _ => (LeafKeyUsage::Client, Vec::new()),
        };
        let ttl = request.ttl_ms.unwrap_or(NODE_TTL_MS);
        self.sign(LeafProfile {
            serial: random_serial()?,
            subject: CertificateSubject {
                organization: Some(request.role.organization().to_owned()),
                common_name: Some(request.name.to_owned()),
            },
            public_key: request.public_key,
            names,
            usage,
            status_urls: None,
            not_before: not_before(request.now),
            not_after: seconds(Millis(request.now.0.saturating_add(ttl))),
        })
    }

    /// Issues a replica's next certificate, with the name and key of its current one (DER).
    pub fn renew_replica(&self, current: &[u8], now: Millis) -> Result<Vec<Vec<u8>>, Error> {
        let malformed = || Error::corrupt("the replica's certificate", "it is malformed");
        let (_, current) = x509_parser::parse_x509_certificate(current).map_err(|_| malformed())?;
        let name = current.subject().iter_common_name().next();
        let name = name.and_then(|name| name.as_str().ok()).ok_or_else(malformed)?;
        let public_key = PublicKey::accept("certificate", current.public_key())?;
        self.issue(ClusterCertificateRequest {
            role: ClusterRole::Replica,
            name,
            public_key,
            now,
            ttl_ms: None,
        })
    }

    /// Issues a certificate for a broker node's listeners. It cannot authenticate to the control plane.
    pub fn issue_server(
        &self,
        name: &str,
        public_key: PublicKey,
        names: Vec<SubjectAltName>,
        now: Millis,
    ) -> Result<Vec<Vec<u8>>, Error> {
        self.sign(LeafProfile {
            serial: random_serial()?,
            subject: CertificateSubject { organization: None, common_name: Some(name.to_owned()) },
            public_key,
            names,
            usage: LeafKeyUsage::Server,
            status_urls: None,
            not_before: not_before(now),
            not_after: seconds(Millis(now.0 + SERVER_TTL_MS)),
        })
    }

    fn sign(&self, mut leaf: LeafProfile) -> Result<Vec<Vec<u8>>, Error> {
        leaf.not_after = leaf.not_after.min(expiry_of(&self.issuing)?);
        let issuing = IssuingAuthority { certificate: &self.issuing, sealed_key: &self.sealed_key };
        Ok(vec![self.signer.sign(issuing, &leaf)?, self.issuing.clone()])
    }
}

/// A bootstrapped cluster: its replicated row, and the root key (PKCS#8) for the operator to store offline.
pub struct BootstrappedCluster {
    pub cluster: Cluster,
    pub root_key: Zeroizing<Vec<u8>>,
}

/// Creates the root and the issuing authority.
pub fn new_cluster_authority(
    signer: &SealedKeySigner,
    name: &str,
    now: Millis,
) -> Result<BootstrappedCluster, Error> {
    let profile = |common_name: String, ttl, path_length| AuthorityProfile {
        common_name,
        not_before: not_before(now),
        not_after: seconds(Millis(now.0 + ttl)),
        path_length,
    };
    let key = GeneratedKey::new()?;
    let root_params = profile(format!("{name} cluster root"), ROOT_TTL_MS, 1).params()?;
    let root = root_params.self_signed(key.pair()).map_err(signing_error)?.der().to_vec();
    let parent = key.issuer(&root)?;
    let below = profile(format!("{name} nodes and administrators"), ISSUING_TTL_MS, 0);
    let issuing = signer.new_authority(&below, Some(&parent))?;
    let sealed_authority_key = pack(&issuing.certificate, &issuing.sealed_key);
    Ok(BootstrappedCluster {
        cluster: Cluster { name: name.to_owned(), authority_der: root, sealed_authority_key },
        root_key: key.private(),
    })
}

fn expiry_of(certificate: &[u8]) -> Result<Millis, Error> {
    let parsed = revoq_credentials::x509::parse(certificate);
    Ok(parsed.map_err(|error| Error::corrupt("the cluster authority", error))?.not_after)
}

/// Stores the issuing certificate together with its sealed key: certificate length, certificate, key.
fn pack(certificate: &[u8], sealed_key: &[u8]) -> Vec<u8> {
    let length = u32::try_from(certificate.len()).expect("the issuing certificate is about 500 bytes");
    [&length.to_be_bytes(), certificate, sealed_key].concat()
}

fn unpack(packed: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = packed.split_first_chunk::<4>()?;
    rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)
}
