//! Enhanced authentication with SCRAM-SHA-256, on connect and on re-authentication. The password lookup does
//! not block other processing.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use aws_lc_rs::rand;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use revoq_credentials::{DeviceName, TenantName, Username, Verifier};
use revoq_mqtt::{ClientId, ReasonCode};
use revoq_session::{AuthenticationAnswer, AuthenticationRequest, Cause, Error};

use super::admission::{Refused, principal};
use super::{Connection, login};
use crate::access::{Access, FoundPassword, KnownPassword};
use crate::clock::{self, Now};
use crate::scram::{self, ClientFirst};
use crate::transport::{Arrival, network};

/// The length of the server's part of the nonce.
const NONCE_BYTES: usize = 18;

/// The state of an enhanced authentication exchange.
pub(super) struct Authentication {
    client_id: Option<ClientId>,
    stage: Stage,
}

/// The stage that the exchange has reached.
enum Stage {
    LookingUp(BoxFuture<'static, Result<Challenged, Refused>>),
    Challenged(Challenged),
    /// The client is authenticated. Includes the server-final message.
    Proven(KnownPassword, Bytes),
    /// The client is rejected. Includes the device that the username belongs to, if known.
    Refused(Refused, Option<(TenantName, DeviceName)>),
}

/// An exchange whose challenge has been generated.
struct Challenged {
    scram: scram::Exchange,
    challenge: Bytes,
    password: Arc<FoundPassword>,
}

/// The default tenant for a username that does not specify one.
enum Home {
    /// After admission: the client's tenant.
    Tenant(TenantName),
    /// Before admission: the tenant of the client's certificate.
    Arrival(Arc<Arrival>),
}

impl Authentication {
    pub(super) fn proven(self) -> Option<KnownPassword> {
        match self.stage {
            Stage::Proven(password, _) => Some(password),
            Stage::LookingUp(_) | Stage::Challenged(_) | Stage::Refused(..) => None,
        }
    }
}

impl Connection {
    pub(super) fn authenticate(&mut self, now: Now, request: AuthenticationRequest) {
        let stage = match self.authentication.take().map(|before| before.stage) {
            _ if request.begins => self.begin(request.data),
            Some(Stage::Challenged(challenged)) => self.go_on(now, challenged, &request.data),
            _ => Stage::Refused(unproven("received a SCRAM response without a pending challenge"), None),
        };
        self.enter(now, request.client_id, stage);
    }

    /// Enters `stage` and responds to the client, unless a lookup is pending.
    fn enter(&mut self, now: Now, client_id: Option<ClientId>, stage: Stage) {
        let answer = match &stage {
            Stage::LookingUp(_) => None,
            Stage::Challenged(challenged) => {
                Some(AuthenticationAnswer::Continue(challenged.challenge.clone()))
            }
            Stage::Proven(_, proof) => Some(AuthenticationAnswer::Success(Some(proof.clone()))),
            Stage::Refused(refused, _) => Some(AuthenticationAnswer::Failure(refused.reason)),
        };
        // After a re-authentication, nothing consumes the result.
        let is_done = self.attached.is_some() && matches!(stage, Stage::Proven(..));
        self.authentication = (!is_done).then(|| Box::new(Authentication { client_id, stage }));
        if let Some(answer) = answer {
            self.session.handle_authentication(clock::tick(now), answer);
        }
    }

    fn begin(&self, data: Bytes) -> Stage {
        if ClientFirst::parse(&data).is_none() {
            self.server.metrics.authentications.malformed.inc();
            let text = "malformed SCRAM-SHA-256 message; channel binding is not supported";
            return Stage::Refused(unproven(text), None);
        }
        let home = match (&self.attached, &self.arrival) {
            (Some(attached), _) => Home::Tenant(attached.registered.entry().principal.tenant.clone()),
            (None, Some(arrival)) => Home::Arrival(arrival.clone()),
            (None, None) => Home::Tenant(TenantName::default()),
        };
        Stage::LookingUp(look_up(self.server.access.clone(), home, data).boxed())
    }

    fn go_on(&self, now: Now, challenged: Challenged, data: &[u8]) -> Stage {
        let device = challenged.password.device();
        match self.prove(now, challenged, data) {
            Ok((known, proof)) => Stage::Proven(known, proof),
            Err(refused) => Stage::Refused(refused, device),
        }
    }

    /// Verifies the client's proof, and returns the password record and the server-final message.
    fn prove(
        &self,
        now: Now,
        challenged: Challenged,
        data: &[u8],
    ) -> Result<(KnownPassword, Bytes), Refused> {
        let authentications = &self.server.metrics.authentications;
        let known = challenged.password.known.clone();
        // Verify first, so that unknown usernames take the same time.
        let proof = challenged.verify(data);
        let Some(known) = known else {
            authentications.unknown.inc();
            return Err(unproven("unknown username"));
        };
        let wrong = |text| {
            authentications.wrong.inc();
            unproven(text)
        };
        if matches!(known.verifier, Verifier::Mosquitto(_)) {
            return Err(wrong(
                "the password is a Mosquitto hash, which SCRAM-SHA-256 cannot use; set the password again",
            ));
        }
        // An accepted client cannot change its identity, because the registry indexes it by that identity.
        let principal = self.attached.as_ref().map(|attached| &attached.registered.entry().principal);
        let own = principal.map(|principal| principal.secret.map(|secret| secret.fingerprint));
        if own.is_some_and(|own| own != Some(known.fingerprint)) {
            return Err(wrong("re-authentication must use the session's password"));
        }
        let address = self.address().ok_or_else(|| unproven("admission is already in progress"))?;
        let network = network(address.ip());
        let judged = self.server.access.proofs.judge(known.fingerprint, proof.is_some(), network, now.boot);
        // Use one reason code for all failures, so as not to reveal which usernames exist.
        login::judged(&self.server, judged).map_err(|refused| unproven(&refused.text))?;
        if let Some(principal) = principal {
            self.server.access.usage.note(principal, now.boot);
        }
        Ok((known, proof.ok_or_else(|| unproven("wrong password"))?))
    }

    /// Returns `true` if a password lookup completed.
    pub(super) fn poll_authentication(&mut self, cx: &mut Context<'_>, now: Now) -> bool {
        let Some(authentication) = self.authentication.as_deref_mut() else { return false };
        let Stage::LookingUp(looking_up) = &mut authentication.stage else { return false };
        let Poll::Ready(found) = Pin::new(looking_up).poll(cx) else { return false };
        let client_id = authentication.client_id.take();
        let stage = found.map_or_else(
            |refused| {
                self.server.metrics.authentications.no_answer.inc();
                Stage::Refused(refused, None)
            },
            Stage::Challenged,
        );
        self.enter(now, client_id, stage);
        true
    }

    /// Reports to the operator a client that was rejected before admission, or that failed to
    /// re-authenticate.
    pub(super) fn tell_unauthenticated(&mut self, cause: &Cause) {
        let is_under_way = self.arrival.is_some() && self.authentication.is_some();
        let text = match cause {
            Cause::Refused(reason) => reason.name().to_owned(),
            Cause::Failed(error @ (Error::NotAuthenticated(_) | Error::AuthenticationTimeout(_))) => {
                error.to_string()
            }
            Cause::Failed(error) if is_under_way => error.to_string(),
            _ => return,
        };
        // A client that was rejected by admission has already been reported.
        let Some(address) = self.address() else { return };
        let Some(authentication) = self.authentication.take() else {
            return self.tell(address, None, &text, None);
        };
        let Authentication { client_id, stage } = *authentication;
        let (text, device) = match stage {
            Stage::Refused(refused, device) => (refused.text, device),
            Stage::Challenged(challenged) => (text, challenged.password.device()),
            Stage::LookingUp(_) | Stage::Proven(..) => (text, None),
        };
        self.tell(address, client_id.as_ref(), &text, device);
    }

    /// Returns the client's address, or `None` during admission and after a rejection.
    fn address(&self) -> Option<SocketAddr> {
        match (&self.arrival, &self.attached) {
            (Some(arrival), _) => Some(arrival.address),
            (None, Some(attached)) => Some(attached.registered.entry().address),
            (None, None) => None,
        }
    }
}

impl Challenged {
    /// Returns the server-final message if the client's proof is valid.
    fn verify(self, last: &[u8]) -> Option<Bytes> {
        let nobodys = [0; 32];
        let (stored_key, server_key) = match self.password.known.as_ref().map(|known| &known.verifier) {
            Some(Verifier::Scram(scram)) => (scram.stored_key(), scram.server_key()),
            Some(Verifier::Mosquitto(_)) | None => (&nobodys, &nobodys),
        };
        self.scram.verify(last, stored_key, server_key)
    }
}

fn unproven(text: &str) -> Refused {
    Refused::new(ReasonCode::NotAuthorized, text)
}

/// Looks up the password and builds the challenge for a client-first message that has already been validated.
async fn look_up(access: Arc<Access>, home: Home, data: Bytes) -> Result<Challenged, Refused> {
    let first = ClientFirst::parse(&data).ok_or_else(|| unproven("malformed message"))?;
    let password = match name(&access, home, &first.username).await {
        Some((tenant, username)) => {
            let found = access.lookups.find_password(&tenant, &username, clock::now().boot).await;
            found.map_err(login::no_answer)?
        }
        None => Arc::new(FoundPassword::impossible(&first.username)),
    };
    let mut nonce = [0; NONCE_BYTES];
    let no_nonce = |_| Refused::new(ReasonCode::UnspecifiedError, "cannot generate a nonce");
    rand::fill(&mut nonce).map_err(no_nonce)?;
    let nonce = STANDARD.encode(nonce);
    let (scram, challenge) = scram::Exchange::challenge(&first, &nonce, &password.salt, password.iterations);
    Ok(Challenged { scram, challenge, password })
}

/// Parses `tenant/username`, or a bare username in the default tenant. Returns `None` if the name is invalid.
async fn name(access: &Access, home: Home, text: &str) -> Option<(TenantName, Username)> {
    let home = match home {
        // The name includes its tenant.
        _ if text.contains('/') => TenantName::default(),
        Home::Tenant(tenant) => tenant,
        // A client whose certificate is not accepted is rejected later, by admission.
        Home::Arrival(arrival) => {
            let shown = principal(access, &arrival.evidence).await;
            shown.map_or_else(|_| TenantName::default(), |principal| principal.tenant)
        }
    };
    Username::within(text, home)
}
