//! The cluster authority, which certifies replicas, broker nodes and administrators.
//!
//! It has two certificates. The root is the trust anchor. Its key is used only when the cluster is
//! bootstrapped, and can then be moved offline. The issuing authority below it signs the certificates of
//! nodes and administrators. Its key is sealed and replicated.

mod renewal;

use revoq_credentials::expiry::Validity;
use revoq_credentials::{Millis, NodeKind, Role};
use revoq_proto::SERVER_NAME;
use revoq_state::Cluster;
use revoq_state::cluster::authority::AuthorityRenewals;
use zeroize::Zeroizing;

use super::profile::{not_before, seconds};
use super::{
    AuthorityProfile, CertificateSubject, GeneratedKey, IssuingAuthority, LeafKeyUsage, LeafProfile,
    PublicKey, SealedKeySigner, SubjectAltName, random_serial, signing_error,
};
use crate::error::Error;
use crate::seal::Seal;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
const ROOT_TTL_MS: u64 = 20 * 365 * DAY_MS;
/// The issuing certificate expires before the root.
const ISSUING_TTL_MS: u64 = ROOT_TTL_MS - DAY_MS;
/// A node renews its certificate after two thirds of this.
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
            ClusterRole::Administrator(Role::Messenger) => "revoq:messenger",
            ClusterRole::Administrator(Role::Auditor) => "revoq:auditor",
        }
    }

    pub fn parse(organization: &str) -> Option<ClusterRole> {
        let roles = Role::ALL.map(ClusterRole::Administrator);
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
    renewals: AuthorityRenewals,
}

impl ClusterAuthority {
    /// Loads the authority from the cluster's replicated row.
    pub fn open(signer: SealedKeySigner, cluster: &Cluster) -> Result<ClusterAuthority, Error> {
        let (issuing, sealed_key) = unpack(&cluster.sealed_authority_key)
            .ok_or_else(|| Error::corrupt("the cluster authority", "the issuing certificate is truncated"))?;
        let issuing = issuing.to_vec();
        let sealed_key = sealed_key.to_vec();
        let root = cluster.authority_der.clone();
        let renewals = AuthorityRenewals::default();
        Ok(ClusterAuthority { signer, root, issuing, sealed_key, renewals })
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

    /// Returns the issuing certificate, in DER.
    pub fn issuing(&self) -> &[u8] {
        &self.issuing
    }

    /// Issues a certificate. Returns the leaf, followed by the issuing authority's certificate.
    ///
    /// Only a replica's certificate can outlive the authority, because renewing the authority needs a quorum.
    pub fn issue(&self, request: ClusterCertificateRequest<'_>) -> Result<Vec<Vec<u8>>, Error> {
        let (usage, names) = match request.role {
            ClusterRole::Replica => (LeafKeyUsage::Both, vec![SubjectAltName::Dns(SERVER_NAME.to_owned())]),
            _ => (LeafKeyUsage::Client, Vec::new()),
        };
        let ttl = request.ttl_ms.unwrap_or(NODE_TTL_MS);
        let leaf = LeafProfile {
            serial: random_serial()?.into(),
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
        };
        self.sign(leaf, request.now)
    }

    /// Issues a node's next certificate, with the name and key of its current one (DER).
    pub fn renew_node(&self, kind: NodeKind, current: &[u8], now: Millis) -> Result<Vec<Vec<u8>>, Error> {
        let (name, public_key) = name_and_key(current)?;
        self.issue(ClusterCertificateRequest {
            role: kind.into(),
            name: &name,
            public_key,
            now,
            ttl_ms: None,
        })
    }

    /// Issues a certificate for a broker node's listeners. It cannot authenticate to the control plane. It is
    /// backdated to the start of the authority, for devices that only know the time that they last saved.
    pub fn issue_server(
        &self,
        name: &str,
        public_key: PublicKey,
        names: Vec<SubjectAltName>,
        now: Millis,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let leaf = LeafProfile {
            serial: random_serial()?.into(),
            subject: CertificateSubject { organization: None, common_name: Some(name.to_owned()) },
            public_key,
            names,
            usage: LeafKeyUsage::Server,
            status_urls: None,
            not_before: validity(&self.issuing)?.not_before,
            not_after: seconds(Millis(now.0 + SERVER_TTL_MS)),
        };
        match self.serving_previous(now) {
            Some(previous) => self.sign_with_previous(previous, leaf, now),
            None => self.sign(leaf, now),
        }
    }

    /// Issues a certificate for a replica's listener, for the key of its `own` certificate. It has no role, so
    /// it needs no commit. It is backdated to the start of the authority, because the clocks may disagree.
    pub fn issue_replica_server(
        &self,
        own: &[u8],
        now: Millis,
        by: ListenerIssuer,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let (name, public_key) = name_and_key(own)?;
        let leaf = LeafProfile {
            serial: random_serial()?.into(),
            subject: CertificateSubject { organization: None, common_name: Some(name) },
            public_key,
            names: vec![SubjectAltName::Dns(SERVER_NAME.to_owned())],
            usage: LeafKeyUsage::Both,
            status_urls: None,
            not_before: validity(&self.issuing)?.not_before,
            not_after: seconds(now.plus(SERVER_TTL_MS)),
        };
        match self.serving_previous(now).filter(|_| by == ListenerIssuer::Previous) {
            Some(previous) => self.sign_with_previous(previous, leaf, now),
            None => self.sign(leaf, now),
        }
    }

    fn sign(&self, mut leaf: LeafProfile, now: Millis) -> Result<Vec<Vec<u8>>, Error> {
        let end = validity(&self.issuing)?.not_after;
        let is_replica = leaf.usage == LeafKeyUsage::Both;
        if !is_replica {
            if end <= now {
                return Err(Error::Precondition(format!(
                    "the cluster authority expired at {end}; run `revoqctl cluster authority renew`"
                )));
            }
            leaf.not_after = leaf.not_after.min(end);
        }
        let issuing = IssuingAuthority { certificate: &self.issuing, sealed_key: &self.sealed_key };
        let mut chain = vec![self.signer.sign(issuing, &leaf)?, self.issuing.clone()];
        if let Some(previous) = self.renewals.previous.as_ref().filter(|_| leaf.usage.is_client()) {
            chain.push(self.new_with_old(previous)?);
        }
        Ok(chain)
    }
}

/// The authority that certifies a replica's listener during an overlap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerIssuer {
    Previous,
    Current,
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
    generate(signer, name, 1, not_before(now), now)
}

fn generate(
    signer: &SealedKeySigner,
    name: &str,
    generation: u32,
    start: Millis,
    now: Millis,
) -> Result<BootstrappedCluster, Error> {
    // Some TLS clients select an issuer by name alone. A later root also has the previous root below it.
    let (suffix, depth) = if generation == 1 { (String::new(), 1) } else { (format!(" {generation}"), 2) };
    let profile = |common_name: String, ttl, path_length| AuthorityProfile {
        common_name,
        not_before: start,
        not_after: seconds(Millis(now.0 + ttl)),
        path_length,
    };
    let key = GeneratedKey::new()?;
    let root_params = profile(format!("{name} cluster root{suffix}"), ROOT_TTL_MS, depth).params()?;
    let root = root_params.self_signed(key.pair()).map_err(signing_error)?.der().to_vec();
    let parent = key.issuer(&root)?;
    let below = profile(format!("{name} nodes and administrators{suffix}"), ISSUING_TTL_MS, 0);
    let issuing = signer.new_authority(&below, Some(&parent))?;
    let sealed_authority_key = pack(&issuing.certificate, &issuing.sealed_key);
    Ok(BootstrappedCluster {
        cluster: Cluster { name: name.to_owned(), authority_der: root, sealed_authority_key },
        root_key: key.private(),
    })
}

fn validity(certificate: &[u8]) -> Result<Validity, Error> {
    Validity::of(certificate).ok_or_else(malformed)
}

fn name_and_key(certificate: &[u8]) -> Result<(String, PublicKey), Error> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| malformed())?;
    let name = parsed.subject().iter_common_name().next();
    let name = name.and_then(|name| name.as_str().ok()).ok_or_else(malformed)?;
    Ok((name.to_owned(), PublicKey::accept("certificate", parsed.public_key())?))
}

fn malformed() -> Error {
    Error::corrupt("a certificate of the cluster authority", "it is malformed")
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
