//! Joins a cluster as a new replica, with a one-time token or through admission by a member.

use std::time::Duration;

use prost::Message as _;
use rcgen::{CertificateParams, DistinguishedName, DnType};
use revoq_credentials::features;
use revoq_credentials::pem;
use revoq_pki::Keyring;
use revoq_pki::signer::{GeneratedKey, signing_error};
use revoq_proto::client::{ControlChannel, Identity, Options, Persistence, Tls};
use revoq_proto::token::JoinToken;
use revoq_proto::v1;
use revoq_proto::v1::node_client::NodeClient;
use tokio::time::{Instant, sleep};
use tonic::Code;
use zeroize::Zeroizing;

use crate::error::Error;
use crate::state::data::{DataDirectory, ReplicaMetadata};

/// How long to retry the cluster's replicas before startup fails.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause after a call whose outcome is unknown.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A replica that requests to join.
pub struct JoiningReplica {
    key: GeneratedKey,
    /// The join request. It begins without a proof of authorization.
    pub request: v1::JoinRequest,
}

impl JoiningReplica {
    pub fn new(name: &str, address: &str) -> Result<JoiningReplica, Error> {
        let key = GeneratedKey::new()?;
        let request = v1::JoinRequest {
            token: String::new(),
            kind: v1::NodeKind::Replica.into(),
            name: name.to_owned(),
            csr: csr(&key, name)?.into(),
            address: address.to_owned(),
            features: features::known(),
            ..Default::default()
        };
        Ok(JoiningReplica { key, request })
    }

    fn encode(&self) -> Zeroizing<Vec<u8>> {
        let mut encoded = Zeroizing::new(self.request.encode_length_delimited_to_vec());
        encoded.extend_from_slice(&self.key.private());
        encoded
    }

    fn decode(mut encoded: &[u8]) -> Option<JoiningReplica> {
        let request = v1::JoinRequest::decode_length_delimited(&mut encoded).ok()?;
        Some(JoiningReplica { key: GeneratedKey::from_pkcs8(encoded).ok()?, request })
    }

    fn has_same_settings(&self, other: &JoiningReplica) -> bool {
        let own = &self.request;
        let other = &other.request;
        own.token == other.token && own.name == other.name && own.address == other.address
    }

    /// Writes the cluster's response to the data directory, which completes the directory.
    pub fn store_response(
        &self,
        data: &DataDirectory,
        response: v1::JoinResponse,
        member: impl FnOnce(u64, String) -> ReplicaMetadata,
    ) -> Result<ReplicaMetadata, Error> {
        let identity = Identity {
            certificates_pem: pem::encode_certificates(&response.certificates),
            key_pem: pem::encode(pem::PRIVATE_KEY, &self.key.private()),
            authority_pem: pem::encode(pem::CERTIFICATE, &response.cluster_authority),
        };
        let keyring = Keyring::decode(&response.key_encryption_key)
            .map_err(|_| Error::Join("the response has no key-encryption key".to_owned()))?;
        if !response.encrypts_keys {
            data.postpone_encryption();
        }
        data.write_keyring(&keyring.encode())?;
        data.write_identity(&identity)?;
        let member = member(response.node, response.cluster);
        data.complete(&member)?;
        Ok(member)
    }
}

/// Exchanges the token for an identity and writes it to the data directory, which completes the directory.
/// An interrupted join with the same settings is resumed, because it may have used up the token.
pub async fn join(
    join: &Join,
    data: &DataDirectory,
    mut applicant: JoiningReplica,
    member: impl FnOnce(u64, String) -> ReplicaMetadata,
) -> Result<ReplicaMetadata, Error> {
    let token: JoinToken =
        join.token.parse().map_err(|error: revoq_proto::Error| Error::Join(error.to_string()))?;
    let again = data.is_joining();
    applicant.request.token.clone_from(&join.token);
    if !again {
        data.begin_joining()?;
    } else if let Some(saved) = JoiningReplica::decode(&data.join_request()?)
        && saved.has_same_settings(&applicant)
    {
        applicant = saved;
    }
    let response = call(join, &token, data, &mut applicant)
        .await
        .map_err(|error| if again { with_interrupted_join_hint(error) } else { error })?;
    applicant.store_response(data, response, member)
}

/// Adds a hint that an interrupted earlier start may have consumed the token before the response arrived.
fn with_interrupted_join_hint(error: Error) -> Error {
    match error {
        Error::Join(reason) => Error::Join(format!(
            "{reason} (an earlier join was interrupted: if `revoqctl cluster nodes` lists this replica, \
             remove it, and use a new token)"
        )),
        other => other,
    }
}

async fn call(
    join: &Join,
    token: &JoinToken,
    data: &DataDirectory,
    applicant: &mut JoiningReplica,
) -> Result<v1::JoinResponse, Error> {
    let tls = Tls::anonymous(&token.authority_der);
    let channel = ControlChannel::new(&join.endpoints, &tls, Options::default())
        .map_err(|error| Error::Join(error.to_string()))?;
    // The first step changes nothing and the second is idempotent, so a lost response cannot waste the token.
    let prepare = applicant.request.offer.is_empty();
    let mut response = send(&channel, &v1::JoinRequest { prepare, ..applicant.request.clone() }).await?;
    if !response.offer.is_empty() {
        applicant.request.offer = response.offer;
        data.write_join_request(&applicant.encode())?;
        response = send(&channel, &applicant.request).await?;
    }
    if response.cluster_authority != token.authority_der {
        return Err(Error::Join("the join token belongs to a different cluster authority".to_owned()));
    }
    Ok(response)
}

/// Sends a request, and repeats it while its outcome is unknown.
async fn send(channel: &ControlChannel, request: &v1::JoinRequest) -> Result<v1::JoinResponse, Error> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let persistence = Persistence::READ.with_patience(JOIN_TIMEOUT).with_answer_timeout(CALL_TIMEOUT);
    loop {
        let response = channel.call(persistence, |channel| {
            let request = request.clone();
            async move { NodeClient::new(channel).join(request).await }
        });
        match response.await {
            Ok(response) => return Ok(response.into_inner()),
            Err(status) if status.code() == Code::Unknown && Instant::now() < deadline => {
                sleep(RETRY_PAUSE).await;
            }
            Err(status) => return Err(Error::Join(status.message().to_owned())),
        }
    }
}

/// Creates a DER-encoded PKCS#10 request.
fn csr(key: &GeneratedKey, name: &str) -> Result<Vec<u8>, Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params.serialize_request(key.pair()).map_err(signing_error)?.der().to_vec())
}

/// How to join an existing cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct Join {
    /// The join token, from `revoqctl cluster join`.
    pub token: String,
    /// The `host:port` of replicas, in any order.
    pub endpoints: Vec<String>,
}

impl std::fmt::Debug for Join {
    // The token is a secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Join").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}
