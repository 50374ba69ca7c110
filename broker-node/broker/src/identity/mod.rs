//! The node's identity in the cluster: a certificate from files, or one obtained with a join token, whose key
//! never leaves memory.

mod predecessors;
mod renewal;
mod runtime_directory;

use std::path::Path;
use std::time::Duration;

use rcgen::{CertificateParams, DnType, KeyPair, PKCS_ECDSA_P256_SHA256};
use revoq_credentials::x509::{Field, Fields};
use revoq_credentials::{NodeId, features, pem};
use revoq_limits::Backoff;
use revoq_proto::client::{ControlChannel, Identity, Options, Persistence, Tls, endpoint};
use revoq_proto::secret::{Secret, Sharers};
use revoq_proto::token::JoinToken;
use revoq_proto::v1::joining_client::JoiningClient;
use revoq_proto::{input, v1};
use tonic::{Code, Response, Status};

use crate::config::{Config, IdentityFiles};
use crate::error::Error;
pub(crate) use predecessors::report_exits;
pub(crate) use renewal::IdentityRenewal;
use runtime_directory::RuntimeDirectory;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));

/// A member of the cluster.
pub(crate) struct ClusterMembership {
    pub(crate) node: NodeId,
    /// The node's name in the cluster.
    pub(crate) name: String,
    pub(crate) identity: Identity,
    /// The node joined with a token, so its key and its membership end with this process.
    pub(crate) joined: bool,
    /// Where earlier processes may have left their exit proofs.
    pub(crate) runtime_directory: Option<RuntimeDirectory>,
}

/// Becomes a member. Waits for the control plane indefinitely, but fails if it rejects the node.
pub(crate) async fn obtain(config: &Config) -> Result<ClusterMembership, Error> {
    let directory = config.runtime_directory.as_deref().map(RuntimeDirectory::open).transpose()?.flatten();
    match (&config.identity, &config.join_token, &config.join_secret) {
        // The next process is the same node, so this process must not leave an exit proof.
        (Some(files), ..) => {
            Ok(ClusterMembership { runtime_directory: directory, ..from_files(config, files)? })
        }
        (None, Some(token), _) => join(config, &token.parse()?, directory).await,
        (None, None, Some(secret)) => {
            join(config, &request_join_token(config, secret).await?, directory).await
        }
        (None, None, None) => {
            Err(Error::Incomplete("neither a join token nor a node certificate is set".to_owned()))
        }
    }
}

/// Does what [`obtain`] does before it contacts a replica, but writes nothing.
pub(crate) fn check(config: &Config) -> Result<(), Error> {
    config.runtime_directory.as_deref().map(RuntimeDirectory::check).transpose()?;
    let tls = match (&config.identity, &config.join_token, &config.join_secret) {
        (Some(files), ..) => Tls::from(from_files(config, files)?.identity.trusting_issuer()),
        (None, Some(token), _) => Tls::anonymous(&token.parse::<JoinToken>()?.authority_der),
        (None, None, Some(secret)) => secret.tls(Sharers::Brokers)?,
        (None, None, None) => return config.check(),
    };
    for address in &config.control_plane {
        endpoint(address, &tls, Options::default())?;
    }
    Ok(())
}

/// Requests a join token from replicas that share the secret.
async fn request_join_token(config: &Config, secret: &Secret) -> Result<JoinToken, Error> {
    let tls = secret.tls(Sharers::Brokers)?;
    let channel = ControlChannel::new(&config.control_plane, &tls, Options::default())?;
    let proof = secret.proof();
    // The TLS keys are derived from the secret, so a wrong secret appears as a certificate error.
    let hint = "a certificate error means that join_secret differs from the replicas' broker_secret";
    let response = retry_until_final(Some(hint), || {
        channel.call(Persistence::CHANGE, |channel| {
            let request = v1::InviteRequest { proof: proof.clone().into() };
            async move { JoiningClient::new(channel).invite(request).await }
        })
    });
    let response = response.await.map_err(|error| match error {
        Error::Join(reason) => Error::Uninvited(reason),
        other => other,
    });
    Ok(response?.token.parse()?)
}

fn from_files(config: &Config, files: &IdentityFiles) -> Result<ClusterMembership, Error> {
    let read = |what: &'static str, path: &Path| -> Result<String, Error> {
        input::read_pem(path).map_err(|source| Error::File { what, path: path.to_owned(), source })
    };
    let identity = Identity {
        certificates_pem: read("node certificate", &files.certificate)?,
        key_pem: read("node key", &files.key)?,
        authority_pem: read("cluster authority", &files.authority)?,
    };
    let name = common_name(&identity)?.unwrap_or_else(|| config.name.clone());
    Ok(ClusterMembership { node: NodeId(files.node), name, identity, joined: false, runtime_directory: None })
}

/// The name with which the node joined.
fn common_name(identity: &Identity) -> Result<Option<String>, Error> {
    let chain = pem::decode_all("node certificate", pem::CERTIFICATE, &identity.certificates_pem)?;
    let fields = chain.first().and_then(|leaf| Fields::of(leaf).ok());
    Ok(fields.and_then(|fields| fields.value(&Field::Subject("CN".to_owned())).map(str::to_owned)))
}

/// Joins in two steps. The first changes nothing and the second is idempotent, so a lost response cannot
/// waste the token.
async fn join(
    config: &Config,
    token: &JoinToken,
    mut directory: Option<RuntimeDirectory>,
) -> Result<ClusterMembership, Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| key_error(&error))?;
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, config.name.as_str());
    let csr = parameters.serialize_request(&key).map_err(|error| key_error(&error))?;
    let mut request = v1::JoinRequest {
        token: token.to_string(),
        kind: v1::NodeKind::Broker.into(),
        name: config.name.clone(),
        csr: csr.der().to_vec().into(),
        features: features::known(),
        prepare: true,
        ..Default::default()
    };
    let channel = ControlChannel::new(
        &config.control_plane,
        &Tls::anonymous(&token.authority_der),
        Options::default(),
    )?;
    let mut deposit = |response: &v1::JoinResponse| match (&mut directory, response.certificates.first()) {
        (Some(directory), Some(leaf)) => {
            directory.write_proof(&v1::ExitProof::sign(leaf, &key).map_err(|error| key_error(&error))?)
        }
        _ => Ok(()),
    };
    let response = send_join(&channel, &request).await?;
    // Write the proof before the node exists, so that no crash can leave a node without a proof.
    deposit(&response)?;
    request.prepare = false;
    request.offer = response.offer;
    let response = send_join(&channel, &request).await?;
    if response.cluster_authority[..] != token.authority_der[..] {
        let problem = "the cluster's CA certificate differs from the one in the token; create a new one with \
                       `revoqctl cluster join`";
        return Err(Error::Join(problem.to_owned()));
    }
    tracing::info!(node = response.node, cluster = %response.cluster, "joined");
    let identity = Identity {
        certificates_pem: pem::encode_certificates(&response.certificates),
        key_pem: key.serialize_pem(),
        authority_pem: pem::encode(pem::CERTIFICATE, &token.authority_der),
    };
    Ok(ClusterMembership {
        node: NodeId(response.node),
        name: config.name.clone(),
        identity,
        joined: true,
        runtime_directory: directory,
    })
}

async fn send_join(channel: &ControlChannel, request: &v1::JoinRequest) -> Result<v1::JoinResponse, Error> {
    retry_until_final(None, || {
        channel.call(Persistence::CHANGE, |channel| {
            let mut client = v1::node_client::NodeClient::new(channel);
            let request = request.clone();
            async move { client.join(request).await }
        })
    })
    .await
}

/// Repeats an idempotent request until it succeeds or is rejected.
async fn retry_until_final<T, F>(hint: Option<&str>, mut send: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let mut backoff = BACKOFF;
    loop {
        match send().await {
            Ok(response) => return Ok(response.into_inner()),
            Err(status) if is_final(&status) => return Err(Error::Join(status.message().to_owned())),
            Err(status) => tracing::warn!(reason = status.message(), hint, "cannot join yet"),
        }
        tokio::time::sleep(backoff.fail(rand::random())).await;
    }
}

/// Returns whether the control plane rejected the request.
fn is_final(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::InvalidArgument
            | Code::Unauthenticated
            | Code::PermissionDenied
            | Code::AlreadyExists
            | Code::NotFound
            | Code::FailedPrecondition
            | Code::Unimplemented
    )
}

fn key_error(error: &rcgen::Error) -> Error {
    Error::Certificate { what: "the node's key and signing request".to_owned(), problem: error.to_string() }
}
