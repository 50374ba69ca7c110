//! Replaces the JWT of a connected client (MQTT 5.0 section 4.12.1).
//!
//! A replica verifies the new JWT, the message log records it, and only then does the connection adopt it. A client
//! therefore never acts under a JWT whose revocation would miss its session or its will.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use revoq_credentials::login::jwt::VerifiedJwt;
use revoq_credentials::{AdmissionVerdict, Principal};
use revoq_mqtt::ReasonCode;

use super::admission::check_service;
use super::rejection::ConnectRejection;
use super::{AcceptedClient, MqttServer, jwt};
use crate::access::publisher_stamp;
use crate::clock;
use crate::log_client::StorageResponse;

const NOT_RECORDED: &str = "the message log cannot record the new JWT, so the client must reconnect with it";

/// A replacement in progress. The client's other packets are served meanwhile.
pub(super) enum JwtRefresh {
    Verifying(BoxFuture<'static, Result<VerifiedJwt, ConnectRejection>>),
    Recording(StorageResponse, Box<VerifiedJwt>),
}

impl JwtRefresh {
    pub(super) fn start(server: Arc<MqttServer>, client: &AcceptedClient, token: Bytes) -> JwtRefresh {
        let tenant = client.registered.entry().tenant.clone();
        let log = client.subscriptions.claim().map(|claim| claim.log_client().clone());
        JwtRefresh::Verifying(Box::pin(async move {
            let verified = jwt::verify_data(&server, &tenant, &token, &mut None).await?;
            if let Some(log) = log {
                // The sender is dropped when there is room.
                let _ = log.until_room(tenant.as_str()).await;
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
                    let jwt = ready!(lookup.poll_unpin(cx))?;
                    let old = client.registered.entry().principal();
                    let new = Principal { secret: Some((&jwt).into()), ..Principal::clone(&old) };
                    let has_changed = !new.session_fingerprints().eq(old.session_fingerprints());
                    let Some(claim) = client.subscriptions.claim().filter(|_| has_changed) else {
                        return Poll::Ready(adopt(server, client, &jwt));
                    };
                    let response = claim.replace_credentials(&new, authorize(server, &old, &new)?);
                    *self = JwtRefresh::Recording(response, Box::new(jwt));
                }
                JwtRefresh::Recording(response, jwt) => {
                    return Poll::Ready(if ready!(response.poll_unpin(cx)) {
                        adopt(server, client, jwt)
                    } else {
                        Err(ConnectRejection::new(ReasonCode::ServerBusy, NOT_RECORDED))
                    });
                }
            }
        }
        Poll::Pending
    }
}

/// Checks that `new` may replace `old` now, and returns the revision that allows it.
fn authorize(server: &MqttServer, old: &Principal, new: &Principal) -> Result<u64, ConnectRejection> {
    // Unlike the name, the identity also differs for a device that was deleted and created again.
    let identity = |principal: &Principal| principal.secret.as_ref().map(|secret| secret.fingerprint);
    if identity(old) != identity(new) {
        return Err(ConnectRejection::new(
            ReasonCode::NotAuthorized,
            "the new JWT belongs to another device",
        ));
    }
    let now = clock::now();
    check_service(server, now)?;
    let view = server.access.view.load();
    // A denial of the old JWT takes effect even if its sweep has not reached this connection yet.
    for principal in [old, new] {
        if let AdmissionVerdict::Deny(cause) = view.verdict(principal, now.millis()) {
            return Err(ConnectRejection::denied(cause));
        }
    }
    Ok(view.revision().0)
}

/// Makes a JWT the connection's credential, unless it has been denied meanwhile. The client's rights stay valid,
/// because policies see only the device of a JWT.
fn adopt(
    server: &MqttServer,
    client: &mut AcceptedClient,
    jwt: &VerifiedJwt,
) -> Result<(), ConnectRejection> {
    let access = &server.access;
    let old = client.registered.entry().principal();
    client.registered.replace_secret(jwt.into(), |new| authorize(server, &old, new))?;
    let entry = client.registered.entry();
    let principal = entry.principal();
    client.stamp = publisher_stamp(&access.view.load(), &principal, &entry.client_id);
    access.usage.record_secret(&principal, clock::now().boot);
    Ok(())
}
