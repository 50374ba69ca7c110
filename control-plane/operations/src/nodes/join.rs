//! `Node.Join`: exchanges a join token for a node certificate.
//!
//! A node whose response is lost must be able to repeat its request, although the token is used up by then.
//! So it first requests an *offer*: its certificate, sealed with a key that depends on the whole request. Any
//! replica can open the offer, and recognizes a request as repeated if a node with this certificate already
//! exists.

use async_recursion::async_recursion as boxed;
use prost::Message as _;
use prost::bytes::Bytes;
use revoq_api::AuthenticatedCaller;
use revoq_consensus::StateReader;
use revoq_credentials::{Fingerprint, NodeId, NodeKind, NodeName};
use revoq_pki::signer::{ClusterCertificateRequest, PublicKey, VerifiedCsr};
use revoq_pki::{KeyEncryptionKey, Seal as _};
use revoq_proto::client::check_address;
use revoq_proto::convert::{parse, values};
use revoq_proto::token::JoinToken;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::{NewNode, Operation, query};

use super::NodeOperations;
use crate::access::AuthorizationProof;

/// A parsed join request.
struct ParsedJoinRequest {
    token: JoinToken,
    kind: NodeKind,
    name: NodeName,
    address: Option<String>,
    public_key: PublicKey,
    caller: AuthenticatedCaller,
}

impl ParsedJoinRequest {
    fn parse(request: &v1::JoinRequest) -> Result<ParsedJoinRequest, Error> {
        let token: JoinToken = request.token.parse().map_err(|error: revoq_proto::Error| {
            // The token itself stays out of messages and logs.
            Error::invalid("token", "…", error.to_string())
        })?;
        let kind = values::node_kind("kind", request.kind)?;
        let name: NodeName = parse("name", &request.name)?;
        let address = address(kind, &request.address)?;
        let public_key = VerifiedCsr::parse(&request.csr)?.public_key;
        let caller = AuthenticatedCaller::Joining { kind, name: name.clone() };
        Ok(ParsedJoinRequest { token, kind, name, address, public_key, caller })
    }

    fn operation(&self, fingerprint: Fingerprint) -> Operation {
        let name = self.name.clone();
        let address = self.address.clone();
        let node = NewNode { name, kind: self.kind, address, fingerprint };
        Operation::JoinNode { token: self.token.hash(), node }
    }
}

impl NodeOperations {
    #[boxed]
    pub async fn join_node(&self, request: &v1::JoinRequest) -> Result<v1::JoinResponse, Error> {
        let parsed = ParsedJoinRequest::parse(request)?;
        let kind = parsed.kind;
        let name = &parsed.name;
        let operations = &self.operations;
        let reader = operations.state.read().await?;
        let missing = operations.state.features.missing(&request.features);
        if !missing.is_empty() {
            let missing = missing.join(", ");
            let text = format!(
                "{kind} {name} does not know {missing}, which the cluster uses: start a newer release of it"
            );
            return Err(Error::Precondition(text));
        }
        if !operations.cluster.authority(&reader)?.has_root(&parsed.token.authority_der) {
            return Err(Error::invalid("token", "…", "it is for another cluster; use one from this cluster"));
        }
        let certificates = if request.offer.is_empty() {
            self.issue_node_certificate(&reader, &parsed)?
        } else {
            self.open_offer(request, &parsed.public_key)?
        };
        drop(reader);
        if request.prepare {
            return self.offer(request, kind, certificates);
        }
        let node = self.add_node(&parsed, Fingerprint::of(&certificates[0])).await?;
        // The token has been consumed, so the error must not suggest that the request had no effect.
        let reader = operations.state.read().await.map_err(|error| {
            Error::Consensus(revoq_consensus::Error::Unknown(format!("node {node} has joined, but: {error}")))
        })?;
        let cluster_authority = parsed.token.authority_der.into();
        let response =
            v1::JoinResponse { node: node.0, certificates, cluster_authority, ..Default::default() };
        self.complete_join_response(&reader, kind, response)
    }

    /// Returns the chain, leaf first. Nothing is signed for a token that would be rejected.
    fn issue_node_certificate(
        &self,
        reader: &StateReader,
        parsed: &ParsedJoinRequest,
    ) -> Result<Vec<Bytes>, Error> {
        let operation = parsed.operation(Fingerprint([0; 32]));
        self.operations.outcome_in(reader, AuthorizationProof::node(&parsed.caller), operation)??;
        let chain = self.operations.cluster.authority(reader)?.issue(ClusterCertificateRequest {
            role: parsed.kind.into(),
            name: parsed.name.as_str(),
            public_key: parsed.public_key.clone(),
            now: self.operations.now(),
            ttl_ms: None,
        })?;
        Ok(chain.into_iter().map(Into::into).collect())
    }

    /// Commits the join, unless an earlier attempt with the same certificate already did.
    async fn add_node(&self, parsed: &ParsedJoinRequest, fingerprint: Fingerprint) -> Result<NodeId, Error> {
        let permit = AuthorizationProof::node(&parsed.caller);
        let operation = parsed.operation(fingerprint);
        // A dry run comes first, so that requests with a spent token cannot fill the audit log.
        let reader = self.operations.state.read().await?;
        let dry_run_result = self.operations.outcome_in(&reader, permit, operation.clone())?;
        drop(reader);
        let outcome = match dry_run_result {
            Ok(_) => self.operations.change(permit, operation).await,
            Err(refusal) => Err(refusal.into()),
        };
        match outcome {
            Ok(outcome) => {
                outcome.node.ok_or_else(|| Error::corrupt("the outcome of a join", "the node id is missing"))
            }
            Err(Error::Refused(refusal)) => {
                let row = query::node_by_fingerprint(&self.operations.state.read().await?, &fingerprint)?;
                row.filter(|row| row.kind == parsed.kind).map(|row| row.id).ok_or(Error::Refused(refusal))
            }
            Err(error) => Err(error),
        }
    }

    fn offer(
        &self,
        request: &v1::JoinRequest,
        kind: NodeKind,
        certificates: Vec<Bytes>,
    ) -> Result<v1::JoinResponse, Error> {
        let mut response = v1::JoinResponse { certificates, ..Default::default() };
        response.offer = self.offer_key(request)?.seal(&response.encode_to_vec())?.into();
        // Replicas accept a recent replica certificate before they have applied its join. A broker node's
        // certificate is useless until the join is applied, and the node needs the certificate now for its
        // exit proof.
        if kind == NodeKind::Replica {
            response.certificates.clear();
        }
        Ok(response)
    }

    /// Anyone with a retired keyring can forge an offer. The certificate must therefore be for the caller's key,
    /// or the caller could pose as a replica that repeats its join, and receive the current keyring.
    fn open_offer(&self, request: &v1::JoinRequest, key: &PublicKey) -> Result<Vec<Bytes>, Error> {
        let opened = self.offer_key(request)?.open(&request.offer).ok();
        let response = opened.and_then(|plain| v1::JoinResponse::decode(plain.as_slice()).ok());
        let remedy = "send the same request for which this cluster made the offer";
        response
            .map(|response| response.certificates)
            .filter(|chain| chain.first().is_some_and(|leaf| key.is_certified_by(leaf)))
            .ok_or_else(|| Error::invalid("offer", "…", remedy))
    }

    fn offer_key(&self, request: &v1::JoinRequest) -> Result<KeyEncryptionKey, Error> {
        let request = v1::JoinRequest { prepare: false, offer: Bytes::new(), ..request.clone() };
        let key =
            self.operations.key_encryption_key.keyed_hash(b"revoq: join offers", &request.encode_to_vec());
        Ok(KeyEncryptionKey::from_bytes(&key)?)
    }

    fn complete_join_response(
        &self,
        reader: &StateReader,
        kind: NodeKind,
        mut response: v1::JoinResponse,
    ) -> Result<v1::JoinResponse, Error> {
        response.cluster = query::cluster(reader)?.map_or_default(|cluster| cluster.name);
        if kind == NodeKind::Replica {
            let keyring = self.operations.key_encryption_key.export(query::sealing_keys(reader)?)?;
            response.encrypts_keys = query::is_in_use(reader, revoq_credentials::Feature::Format8)?;
            response.key_encryption_key = keyring.to_vec().into();
            let nodes = query::nodes(reader)?;
            let replicas = nodes.iter().filter(|node| node.kind == NodeKind::Replica);
            response.replicas = replicas.map(v1::Replica::from).collect();
        }
        Ok(response)
    }
}

fn address(kind: NodeKind, address: &str) -> Result<Option<String>, Error> {
    if kind == NodeKind::Broker {
        return Ok(None);
    }
    check_address(address).map_err(|_| {
        Error::invalid("address", address, "expected the host:port at which other replicas reach this one")
    })?;
    Ok(Some(address.to_owned()))
}
