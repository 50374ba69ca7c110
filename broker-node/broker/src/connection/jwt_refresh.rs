//! Replaces the JWT of a connected client (MQTT 5.0 section 4.12.1).
//!
//! A replica verifies the new JWT, the connection adopts it, and the message log records it. Only then is the
//! client told, so that revoking the old JWT afterwards affects neither its session nor its will.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use revoq_credentials::AdmissionVerdict;
use revoq_credentials::login::jwt::VerifiedJwt;
use revoq_mqtt::ReasonCode;

use super::admission::{ConnectRejection, check_service};
use super::{AcceptedClient, MqttServer, jwt};
use crate::access::publisher_stamp;
use crate::clock;
use crate::log_client::StorageResponse;

const NOT_RECORDED: &str = "the message log cannot record the new JWT, so the client must reconnect with it";

/// A replacement in progress. The client's other packets are served meanwhile.
pub(super) enum JwtRefresh {
    Verifying(BoxFuture<'static, Result<VerifiedJwt, ConnectRejection>>),
    Recording(StorageResponse),
}

impl JwtRefresh {
    pub(super) fn start(server: Arc<MqttServer>, client: &AcceptedClient, token: Bytes) -> JwtRefresh {
        let tenant = client.registered.entry().tenant.clone();
        let log = client.subscriptions.claim().map(|claim| claim.log_client().clone());
        JwtRefresh::Verifying(Box::pin(async move {
            let verified = jwt::verify_data(&server, &tenant, &token, &mut None).await?;
            if let Some(log) = log {
                // The sender is dropped when there is room.
                let _ = log.until_room().await;
            }
            Ok(verified)
        }))
    }

    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        server: &MqttServer,
        client: &mut AcceptedClient,
    ) -> Poll<Result<(), ConnectRejection>> {
        // If the gate is shut, its cause closes the connection.
        while client.registered.entry().gate.is_open() {
            match self {
                JwtRefresh::Verifying(lookup) => {
                    let revision = adopt(server, client, &ready!(lookup.poll_unpin(cx))?)?;
                    let Some(claim) = client.subscriptions.claim() else { return Poll::Ready(Ok(())) };
                    *self = JwtRefresh::Recording(claim.replace_credentials(revision));
                }
                JwtRefresh::Recording(response) => {
                    let failure = || ConnectRejection::new(ReasonCode::ServerBusy, NOT_RECORDED);
                    return Poll::Ready(ready!(response.poll_unpin(cx)).then_some(()).ok_or_else(failure));
                }
            }
        }
        Poll::Pending
    }
}

/// Makes a JWT the connection's credential, and returns the revision that allowed it. The client's rights stay
/// valid, because policies see only the device of a JWT.
fn adopt(
    server: &MqttServer,
    client: &mut AcceptedClient,
    jwt: &VerifiedJwt,
) -> Result<u64, ConnectRejection> {
    let (access, old) = (&server.access, client.registered.entry().principal());
    // Unlike the name, the identity also differs for a device that was deleted and created again.
    if old.secret.as_ref().is_none_or(|secret| secret.fingerprint != jwt.identity) {
        return Err(ConnectRejection::new(
            ReasonCode::NotAuthorized,
            "the new JWT belongs to another device",
        ));
    }
    let revision = client.registered.replace_secret(jwt.into(), |new| {
        let now = clock::now();
        check_service(server, now)?;
        let view = access.view.load();
        // A denial of the old JWT takes effect even if its sweep has not reached this connection yet.
        for principal in [&*old, new] {
            if let AdmissionVerdict::Deny(cause) = view.verdict(principal, now.millis()) {
                return Err(ConnectRejection::denied(cause));
            }
        }
        Ok(view.revision().0)
    })?;
    let entry = client.registered.entry();
    let principal = entry.principal();
    client.stamp = publisher_stamp(&access.view.load(), &principal, &entry.client_id);
    access.usage.record(&principal, clock::now().boot);
    Ok(revision)
}
