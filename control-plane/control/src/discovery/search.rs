//! Peer discovery for a replica that has a roster but no data.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use revoq_credentials::Cause;
use revoq_pki::AcceptedSecrets;
use revoq_proto::cause;
use revoq_proto::secret::Sharers;
use revoq_proto::v1;
use revoq_proto::v1::founding_server::FoundingServer;
use revoq_replica::Error;
use revoq_replica::cluster::bootstrap::Roster;
use revoq_replica::cluster::join::JoiningReplica;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::Server;
use tracing::{info, warn};

use super::service::{call, meet, with_timeout};
use super::{DiscoveryService, MembershipState};
use crate::config::Config;
use crate::http::Waiting;
use crate::listener::TlsListener;
use crate::metrics::Metrics;
use crate::{http, tls};

/// The pause between rounds of queries.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout for admission, for which a member proposes three commands.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the other replicas of a new cluster may take to start, before a rollout may replace them.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The outcome of discovery.
pub(crate) enum DiscoveryOutcome {
    /// This replica bootstraps the cluster.
    Bootstrap,
    /// This replica has joined an existing cluster.
    Joined(Box<v1::JoinResponse>),
}

/// The client side of discovery.
struct DiscoveryClient<'a> {
    name: &'a str,
    roster: &'a Roster,
    secret: &'a AcceptedSecrets,
    applicant: &'a JoiningReplica,
}

/// Serves and queries the other replicas until this replica joins a cluster or may bootstrap a new cluster.
///
/// There is no timeout, because a missing replica may start much later.
pub(crate) async fn discover(
    config: &Config,
    roster: &Roster,
    secret: &AcceptedSecrets,
    listener: TcpListener,
    applicant: &JoiningReplica,
) -> Result<DiscoveryOutcome, Error> {
    let discovery = DiscoveryClient { name: &config.name, roster, secret, applicant };
    let stop = CancellationToken::new();
    let _stopped = stop.clone().drop_guard();
    let (state, shown) = watch::channel(Waiting::default());
    let page = match config.http_listen {
        Some(listen) => Some(http::serve_waiting(listen, shown, stop.clone()).await?),
        None => None,
    };
    let server = tokio::spawn(serve(config, &discovery, listener, &stop)?);
    let outcome = discovery.poll_replicas(&state).await;
    stop.cancel();
    // Wait for both servers to release their sockets, which are bound again.
    if let Some(page) = page {
        let _ = page.await;
    }
    let _ = server.await;
    Ok(outcome)
}

/// Returns the server side of discovery.
fn serve(
    config: &Config,
    discovery: &DiscoveryClient<'_>,
    tcp: TcpListener,
    stop: &CancellationToken,
) -> Result<impl Future<Output = ()> + Send + 'static, Error> {
    let tls = tls::before_joining(discovery.secret.server_key(Sharers::Replicas)?)?;
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let listener = TlsListener::new(config, tcp, acceptor, stop.clone(), Arc::new(Metrics::new()));
    let host = DiscoveryService {
        name: config.name.clone(),
        roster: discovery.roster.clone(),
        secret: discovery.secret.clone(),
        membership: MembershipState::Empty,
    };
    // An administrative client retries this status, and not `UNIMPLEMENTED`.
    let unavailable =
        || async { Status::unavailable("this replica has no cluster yet").into_http::<axum::body::Body>() };
    let routes = Routes::new(FoundingServer::new(host)).into_axum_router().fallback(unavailable);
    let router = Server::builder().add_routes(Routes::from(routes));
    let incoming = listener.incoming(stop.clone());
    let stop = stop.clone();
    Ok(async move {
        if let Err(error) = router.serve_with_incoming_shutdown(incoming, stop.cancelled_owned()).await {
            warn!(%error, "the discovery server failed");
        }
    })
}

impl DiscoveryClient<'_> {
    /// Polls the other replicas, and reports whenever the reason for waiting changes.
    async fn poll_replicas(&self, state: &watch::Sender<Waiting>) -> DiscoveryOutcome {
        let start = Instant::now();
        loop {
            let answers = join_all(
                self.roster
                    .others(self.name)
                    .map(async |(name, address)| (name, address, meet(address, self.secret).await)),
            )
            .await;
            let lets_rollout_pass = start.elapsed() >= START_TIMEOUT && self.awaits_rollout(&answers);
            let waits_for = match self.evaluate(answers).await {
                Ok(outcome) => return outcome,
                Err(waits_for) => waits_for.join("; "),
            };
            if state.borrow().reason != waits_for {
                info!(waits_for, "this replica has no cluster yet");
            }
            state.send_replace(Waiting { reason: waits_for, lets_rollout_pass });
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether no replica shows a sign of a cluster, and one that a rollout replaces later is down.
    fn awaits_rollout(&self, answers: &[(&str, &str, Result<v1::MeetResponse, Status>)]) -> bool {
        let may_have_cluster = answers.iter().any(|(.., answer)| match answer {
            Ok(answer) => !answer.cluster.is_empty(),
            Err(status) => cause::of_status(status) == Some(Cause::OtherSecret),
        });
        !may_have_cluster && answers.iter().any(|(name, _, answer)| *name < self.name && answer.is_err())
    }

    /// Joins or decides to bootstrap, based on the responses. The error lists the reasons to keep waiting.
    async fn evaluate(
        &self,
        answers: Vec<(&str, &str, Result<v1::MeetResponse, Status>)>,
    ) -> Result<DiscoveryOutcome, Vec<String>> {
        let mut reasons = Vec::new();
        for (name, address, answer) in answers {
            match answer {
                Err(status) => reasons.push(format!("{name}: {}", status.message())),
                Ok(answer) if !answer.cluster.is_empty() => match self.request_admission(address).await {
                    Ok(response) => return Ok(DiscoveryOutcome::Joined(Box::new(response))),
                    Err(status) => reasons.push(format!("{name}: {}", status.message())),
                },
                Ok(answer) if answer.replicas != self.roster.digest() => {
                    reasons.push(format!("{name}: its `replicas` setting differs"));
                }
                Ok(_) => {}
            }
        }
        match self.roster.first() {
            Some(first) if reasons.is_empty() && first == self.name => Ok(DiscoveryOutcome::Bootstrap),
            Some(first) if reasons.is_empty() => Err(vec![format!("{first}: it will bootstrap the cluster")]),
            _ => Err(reasons),
        }
    }

    async fn request_admission(&self, address: &str) -> Result<v1::JoinResponse, Status> {
        call(address, self.secret, |mut client, proof| async move {
            let request =
                v1::AdmitRequest { proof: proof.into(), join: Some(self.applicant.request.clone()) };
            client.admit(with_timeout(request, ADMISSION_TIMEOUT)).await
        })
        .await
    }
}
