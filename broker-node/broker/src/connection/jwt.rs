//! Authentication by a JWT in the password field of CONNECT, or in Authentication Data.

use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use revoq_credentials::limits::JWT_BYTES_MAX;
use revoq_credentials::login::jwt::{InvalidJwt, UnverifiedJwt, VerifiedJwt};
use revoq_credentials::{AnonymousClientPolicy, Principal, QualifiedDevice, TenantName};
use revoq_mqtt::ReasonCode;
use revoq_proto::v1::jwt_login_response::Missing;
use revoq_session::ConnectRequest;

use super::MqttServer;
use super::login::{self, VerifiedLogin, lookup_failure};
use super::rejection::ConnectRejection;
use crate::clock;
use crate::lookup::{JwtLookupResult, LookupError};
use crate::transport::PeerInfo;

/// Whether CONNECT may hold a JWT that must be verified.
pub(super) fn is_presented(server: &MqttServer, request: &ConnectRequest) -> bool {
    request.password.as_deref().is_some_and(UnverifiedJwt::is_plausible)
        && server.access.view.load().settings().anonymous != AnonymousClientPolicy::Unchecked
}

/// Verifies a password as a JWT. An ordinary password can look like one, so if this fails and the username has
/// a password or is a token, [`login::verify_connect_fields`] decides. The results are as in that function.
pub(super) async fn verify(
    server: &MqttServer,
    peer_info: &PeerInfo,
    presented: &Principal,
    request: &ConnectRequest,
    owner: &mut Option<QualifiedDevice>,
) -> Result<Option<VerifiedLogin>, ConnectRejection> {
    let username = peer_info.listener.qualify(login::username(server, peer_info, presented, request));
    let tenant = login::tenant(presented, &username);
    let found = look_up(server, &tenant, request.password.as_deref().unwrap_or_default()).await;
    // Like any unknown login, a foreign JWT is ignored if the client has a certificate.
    let is_foreign =
        matches!(found.as_deref(), Ok(JwtLookupResult::Rejected { missing: Missing::Issuer, .. }));
    if is_foreign && presented.device.is_some() {
        return login::verify_connect_fields(server, peer_info, presented, request, owner).await;
    }
    let (result, counter) = interpret(server, &tenant, found.as_deref(), owner);
    let rejection = match result {
        Ok(jwt) => {
            counter.inc();
            return Ok(Some(VerifiedLogin::from(&jwt)));
        }
        Err(rejection) => rejection,
    };
    let user = server.access.lookups.find_user(&presented.tenant, &username, clock::now().boot).await;
    if !user.is_ok_and(|user| user.device().is_some()) {
        counter.inc();
        return Err(rejection);
    }
    let verified = login::verify_connect_fields(server, peer_info, presented, request, owner).await;
    verified
        .map_err(|other| if other.reason == ReasonCode::BadUserNameOrPassword { rejection } else { other })
}

/// Verifies Authentication Data, which can only be a JWT. `owner` is set to its device, if that is known.
pub(super) async fn verify_data(
    server: &MqttServer,
    tenant: &TenantName,
    jwt: &[u8],
    owner: &mut Option<QualifiedDevice>,
) -> Result<VerifiedJwt, ConnectRejection> {
    let found = look_up(server, tenant, jwt).await;
    let (result, counter) = interpret(server, tenant, found.as_deref(), owner);
    counter.inc();
    result
}

/// Returns the result of a lookup, and the counter for such results.
fn interpret<'a>(
    server: &'a MqttServer,
    tenant: &TenantName,
    found: Result<&JwtLookupResult, &LookupError>,
    owner: &mut Option<QualifiedDevice>,
) -> (Result<VerifiedJwt, ConnectRejection>, &'a Counter) {
    let counters = &server.metrics.authentications;
    match found {
        Ok(JwtLookupResult::Accepted(jwt)) => {
            owner.get_or_insert(QualifiedDevice::new(tenant, &jwt.device));
            (Ok(jwt.clone()), &counters.proven)
        }
        Ok(JwtLookupResult::Rejected { why, device: Some(device), .. }) => {
            owner.get_or_insert(QualifiedDevice::new(tenant, device));
            (Err(ConnectRejection::explained(ReasonCode::NotAuthorized, why.clone())), &counters.proven)
        }
        Ok(JwtLookupResult::Rejected { why, .. }) => (
            Err(ConnectRejection::explained(ReasonCode::BadUserNameOrPassword, why.clone())),
            &counters.wrong,
        ),
        Err(error) => (Err(lookup_failure(*error)), &counters.no_answer),
    }
}

async fn look_up(
    server: &MqttServer,
    tenant: &TenantName,
    jwt: &[u8],
) -> Result<Arc<JwtLookupResult>, LookupError> {
    if jwt.len() > JWT_BYTES_MAX {
        server.metrics.limits.jwt_size.inc();
        return Ok(Arc::new(JwtLookupResult::unrecognized(InvalidJwt::TooLarge.to_string())));
    }
    server.access.lookups.find_jwt(tenant, jwt, server.access.view.load_full(), clock::now().boot).await
}
