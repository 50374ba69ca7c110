//! The discovery service, which replicas without data query.

use std::error::Error as _;
use std::time::Duration;

use revoq_api::{Api, AuthenticatedCaller};
use revoq_credentials::Cause;
use revoq_operations::{NodeOperations, check_proof};
use revoq_pki::AcceptedSecrets;
use revoq_proto::cause;
use revoq_proto::client::{Options, ReplicaDialer};
use revoq_proto::secret::{Secret, Sharers};
use revoq_proto::v1;
use revoq_proto::v1::founding_client::FoundingClient;
use revoq_proto::v1::founding_server::Founding;
use revoq_replica::Error;
use revoq_replica::cluster::bootstrap::Roster;
use revoq_replica::state::data::DataDirectory;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

/// The timeout for a `Meet` request.
const MEET_TIMEOUT: Duration = Duration::from_secs(3);

/// The error for a replica that runs with another secret.
const OTHER_SECRET: &str = "its `secret` differs; give every replica the cluster's current secret";

/// The membership state of the responding replica.
pub(crate) enum MembershipState {
    /// The replica has no cluster yet.
    Empty,
    /// The replica is a member as soon as its data directory records a cluster.
    Member { api: Api, nodes: Box<NodeOperations>, data: DataDirectory },
}

/// One replica's discovery service.
pub(crate) struct DiscoveryService {
    pub(crate) name: String,
    pub(crate) roster: Roster,
    pub(crate) secret: AcceptedSecrets,
    pub(crate) membership: MembershipState,
}

/// Returns a client for another replica's discovery service.
fn client(address: &str, secret: &Secret) -> Result<FoundingClient<Channel>, Error> {
    let tls = secret.tls(Sharers::Replicas);
    let dialer = tls.and_then(|tls| ReplicaDialer::new(address, &tls, Options::default()));
    Ok(FoundingClient::new(dialer.map_err(|error| Error::Transport(error.to_string()))?.connect_lazy()))
}

/// Builds a request with a timeout.
pub(super) fn with_timeout<T>(message: T, limit: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(limit);
    request
}

/// Queries the identity of the replica at `address`.
pub(super) async fn meet(address: &str, secrets: &AcceptedSecrets) -> Result<v1::MeetResponse, Status> {
    call(address, secrets, |mut client, proof| async move {
        client.meet(with_timeout(v1::MeetRequest { proof: proof.into() }, MEET_TIMEOUT)).await
    })
    .await
}

/// Calls the replica at `address` with the proof of the first secret that it knows.
pub(super) async fn call<T, F: Future<Output = Result<Response<T>, Status>>>(
    address: &str,
    secrets: &AcceptedSecrets,
    send: impl Fn(FoundingClient<Channel>, Vec<u8>) -> F,
) -> Result<T, Status> {
    for secret in secrets.iter() {
        match send(client(address, secret)?, secret.proof()).await {
            Err(status) if is_certificate_error(&status) => {}
            response => return response.map(Response::into_inner),
        }
    }
    Err(cause::attach(&Cause::OtherSecret, Status::unavailable(OTHER_SECRET)))
}

/// The server's key is derived from its secret, so a different secret fails the handshake.
fn is_certificate_error(status: &Status) -> bool {
    std::iter::successors(status.source(), |&error| error.source())
        .filter_map(|error| {
            error.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref::<rustls::Error>()
        })
        .any(|error| matches!(error, rustls::Error::InvalidCertificate(_)))
}

impl DiscoveryService {
    fn check(&self, proof: &[u8]) -> Result<(), Error> {
        check_proof(Some(&self.secret), proof, "replicas")
    }

    /// Returns the cluster name, which is empty if there is no cluster yet.
    fn cluster(&self) -> Result<String, Error> {
        let MembershipState::Member { data, .. } = &self.membership else { return Ok(String::new()) };
        Ok(data.member()?.map_or_default(|member| member.cluster))
    }

    /// Queries the address that is listed for the applicant's name, and checks that the replica there has
    /// that name and belongs to no cluster. Admission removes any existing member of the same name.
    async fn check_applicant(&self, nodes: &NodeOperations, request: &v1::JoinRequest) -> Result<(), Error> {
        let mut seats = nodes.desired_replicas()?;
        if seats.is_empty() {
            seats = self.roster.seats();
        }
        let seat = seats.into_iter().find(|seat| seat.name.as_str() == request.name);
        let address = seat.map(|seat| seat.address).ok_or_else(|| {
            Error::Precondition(format!(
                "{} is not in the cluster's replica list; add it with `revoqctl cluster resize`",
                revoq_api::shortened(&request.name)
            ))
        })?;
        let found = meet(&address, &self.secret).await;
        let found = found.map_err(|status| {
            Error::Unavailable(format!(
                "replica {} is unreachable at {address}: {}",
                request.name,
                status.message()
            ))
        })?;
        if found.name != request.name || !found.cluster.is_empty() || request.address != address {
            return Err(Error::Precondition(format!(
                "found {} at {address}, but expected replica {} with an empty data directory; give each \
                 replica its own name and address",
                revoq_api::shortened(&found.name),
                request.name
            )));
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl Founding for DiscoveryService {
    async fn meet(&self, request: Request<v1::MeetRequest>) -> Result<Response<v1::MeetResponse>, Status> {
        self.check(&request.get_ref().proof)?;
        let name = self.name.clone();
        let cluster = self.cluster()?;
        Ok(Response::new(v1::MeetResponse { name, cluster, replicas: self.roster.digest().into() }))
    }

    async fn admit(&self, request: Request<v1::AdmitRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        let request = request.into_inner();
        self.check(&request.proof)?;
        let MembershipState::Member { nodes, .. } = &self.membership else {
            return Err(Status::unavailable(format!("replica {} has no cluster yet", self.name)));
        };
        if self.cluster()?.is_empty() {
            return Err(Status::unavailable("the cluster is being bootstrapped"));
        }
        let join = request.join.unwrap_or_default();
        self.check_applicant(nodes, &join).await?;
        Ok(Response::new(nodes.admit(join).await?))
    }

    async fn resize(
        &self,
        request: Request<v1::ResizeBySecretRequest>,
    ) -> Result<Response<v1::ResizeBySecretResponse>, Status> {
        let request = request.into_inner();
        self.check(&request.proof)?;
        let MembershipState::Member { api, .. } = &self.membership else {
            return Err(Status::unavailable(format!("replica {} has no cluster yet", self.name)));
        };
        let revision = api
            .resize(AuthenticatedCaller::Local, v1::ResizeRequest { replicas: request.replicas })
            .await?
            .revision;
        Ok(Response::new(v1::ResizeBySecretResponse { revision }))
    }
}
