//! Bootstraps a cluster: its authority, its first replica and its first administrator.

use std::sync::Arc;

use revoq_credentials::{Administrator, Fingerprint, Millis, Node, NodeId, NodeKind, Role, pem, x509};
use revoq_pki::signer::{
    ClusterAuthority, ClusterCertificateRequest, ClusterRole, GeneratedKey, SealedKeySigner,
    new_cluster_authority,
};
use revoq_pki::{Keyring, fresh_ticket_keys};
use revoq_proto::client::Identity;
use revoq_proto::context::Bundle;
use revoq_state::Operation;

use super::Roster;
use crate::error::Error;
use crate::state::data::{DataDirectory, ReplicaMetadata};

/// The default cluster name.
const CLUSTER: &str = "revoq";
/// The name of the first administrator.
const ADMINISTRATOR: &str = "administrator";
/// The number of the first replica.
const FIRST: NodeId = NodeId(1);
const ADMINISTRATOR_TTL_MS: u64 = 365 * 24 * 60 * 60 * 1_000;

/// A new cluster whose files are written, but whose first command is not yet committed.
pub struct NewCluster {
    pub member: ReplicaMetadata,
    pub initialize: Operation,
}

/// Generates keys and certificates, and writes them to the data directory.
pub fn create_cluster(
    name: Option<&str>,
    roster: Option<&Roster>,
    data: &DataDirectory,
    member: impl FnOnce(u64, String) -> ReplicaMetadata,
    now: Millis,
) -> Result<NewCluster, Error> {
    data.begin_bootstrap()?;
    let keyring = Arc::new(Keyring::generate()?);
    let signer = SealedKeySigner::new(keyring.clone());
    let name = name.unwrap_or(CLUSTER).to_owned();
    let created = new_cluster_authority(&signer, &name, now)?;
    let authority = ClusterAuthority::open(signer, &created.cluster)?;
    let member = member(FIRST.0, name);

    let replica = IssuedIdentity::new(&authority, ClusterRole::Replica, &member.name, None, now)?;
    let first = ClusterRole::Administrator(Role::Administrator);
    let administrator =
        IssuedIdentity::new(&authority, first, ADMINISTRATOR, Some(ADMINISTRATOR_TTL_MS), now)?;
    data.write_keyring(&keyring.encode())?;
    data.write_root_key(&created.root_key)?;
    data.write_identity(&replica.identity(&authority))?;
    let endpoints = roster.map(Roster::addresses);
    let endpoints = endpoints.unwrap_or_else(|| vec![member.address.clone()]);
    data.write_administrator(&administrator.bundle(&authority, &member.cluster, endpoints).to_toml())?;

    let initialize = Operation::Initialize {
        node: replica.node(FIRST, &member, now)?,
        administrator: Administrator {
            name: ADMINISTRATOR.parse()?,
            role: Role::Administrator,
            fingerprint: administrator.fingerprint(),
            not_after: administrator.not_after()?,
            tenant: None,
            shows: None,
        },
        ticket_keys: fresh_ticket_keys(keyring.as_ref(), None)?,
        cluster: created.cluster,
    };
    Ok(NewCluster { member, initialize })
}

/// A certificate issued by the cluster authority, with its key.
pub(crate) struct IssuedIdentity {
    chain: Vec<Vec<u8>>,
    key: GeneratedKey,
}

impl IssuedIdentity {
    pub(crate) fn new(
        authority: &ClusterAuthority,
        role: ClusterRole,
        name: &str,
        ttl_ms: Option<u64>,
        now: Millis,
    ) -> Result<IssuedIdentity, Error> {
        let key = GeneratedKey::new()?;
        let chain = authority.issue(ClusterCertificateRequest {
            role,
            name,
            public_key: key.public(),
            now,
            ttl_ms,
        })?;
        Ok(IssuedIdentity { chain, key })
    }

    fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.chain[0])
    }

    /// Returns the row of the first replica, which owns this certificate.
    pub(crate) fn node(&self, id: NodeId, member: &ReplicaMetadata, now: Millis) -> Result<Node, Error> {
        Ok(Node {
            id,
            name: member.name.parse()?,
            kind: NodeKind::Replica,
            address: Some(member.address.clone()),
            fingerprint: self.fingerprint(),
            joined: now,
            revision: None,
        })
    }

    fn not_after(&self) -> Result<Millis, Error> {
        Ok(x509::parse(&self.chain[0]).map_err(|error| Error::Signing(error.to_string()))?.not_after)
    }

    pub(crate) fn identity(&self, authority: &ClusterAuthority) -> Identity {
        Identity {
            certificates_pem: pem::encode_certificates(&self.chain),
            key_pem: pem::encode(pem::PRIVATE_KEY, &self.key.private()),
            authority_pem: pem::encode(pem::CERTIFICATE, authority.root()),
        }
    }

    fn bundle(&self, authority: &ClusterAuthority, cluster: &str, endpoints: Vec<String>) -> Bundle {
        let Identity { certificates_pem, key_pem, authority_pem } = self.identity(authority);
        Bundle {
            cluster: cluster.to_owned(),
            endpoints,
            authority: authority_pem,
            certificate: certificates_pem,
            key: key_pem,
        }
    }
}
