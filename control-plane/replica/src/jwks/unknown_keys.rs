//! Driver: tells the leader that a JWT has an unknown key, which its issuer may have just published.

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_credentials::login::jwt::JwtIssuer;
use revoq_credentials::{JwtIssuerName, State, TenantName};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_proto::v1::peer_jwks_client::PeerJwksClient;
use revoq_proto::v1::peer_jwks_server::PeerJwks;
use revoq_state::query;
use tokio::time::{timeout, timeout_at};
use tonic::{Request, Response, Status};
use tracing::debug;

use super::{JwksFetcher, is_polled};
use crate::error::Error;

/// How long after the start of a fetch a JWT with an unknown key waits for it.
///
/// Such logins occupy a broker node's lookups meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(2); // limit: jwks
const FORWARD_TIMEOUT: Duration = Duration::from_secs(3);

impl JwksFetcher {
    /// Requests an early fetch, and waits briefly if one is running. A linearizable read then sees its keys.
    #[boxed]
    pub async fn refresh_for_unknown_key(&self, tenant: &TenantName, name: &JwtIssuerName) {
        self.cluster.state.counts.jwks.unknown_keys.inc();
        let result = timeout(FORWARD_TIMEOUT, self.report_to_leader(tenant, name)).await;
        if !matches!(result, Ok(Ok(()))) {
            debug!(?result, "cannot report an unknown JWT key to the leader");
        }
    }

    async fn report_to_leader(&self, tenant: &TenantName, name: &JwtIssuerName) -> Result<(), Status> {
        let state = &self.cluster.state;
        let leadership = state.group.leadership().borrow().clone();
        let request = v1::ReportUnknownKeyRequest { tenant: tenant.to_string(), name: name.to_string() };
        match leadership.leader_address.filter(|_| !leadership.is_leader) {
            Some(address) => {
                let mut leader = PeerJwksClient::new(state.peers.channel(&address)?);
                tokio::select! {
                    response = leader.report_unknown_key(request) => response.map(drop),
                    () = state.group.until_succeeded(leadership.term) => Err(Status::unavailable("the leader has changed")),
                }
            }
            None => Ok(self.request_fetch(&request).await?),
        }
    }

    async fn request_fetch(&self, request: &v1::ReportUnknownKeyRequest) -> Result<(), Error> {
        let id = (parse("tenant", &request.tenant)?, parse("name", &request.name)?);
        let Some(issuer) = self.polled_issuer(&id.0, &id.1)? else { return Ok(()) };
        self.schedule.lock().request(&id);
        self.start_if_due(&issuer);
        let running = self.schedule.lock().running(&id);
        if let Some((started, finished)) = running.filter(|_| issuer.problem.is_none()) {
            _ = timeout_at(started + WAIT_MAX, finished.cancelled()).await;
        }
        Ok(())
    }

    /// Returns the issuer if this replica polls it. The schedule keeps no rate limit for any other.
    fn polled_issuer(&self, tenant: &TenantName, name: &JwtIssuerName) -> Result<Option<JwtIssuer>, Error> {
        let is_leader = self.cluster.state.group.leadership().borrow().is_leader;
        let reader = self.cluster.state.stale_read()?;
        let is_live = query::restored(&reader)?.is_none()
            && query::tenant(&reader, tenant)?.is_some_and(|tenant| tenant.status.state < State::Revoked);
        Ok(query::jwt::issuer(&reader, tenant, name)?
            .filter(|issuer| is_leader && is_live && is_polled(issuer)))
    }
}

#[tonic::async_trait]
impl PeerJwks for JwksFetcher {
    async fn report_unknown_key(
        &self,
        request: Request<v1::ReportUnknownKeyRequest>,
    ) -> Result<Response<v1::ReportUnknownKeyResponse>, Status> {
        self.request_fetch(request.get_ref()).await?;
        Ok(Response::new(v1::ReportUnknownKeyResponse {}))
    }
}
