//! Enhanced authentication with SCRAM-SHA-256 or a JWT, on connect and on re-authentication. Lookups do
//! not block other processing.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use aws_lc_rs::rand;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use revoq_credentials::login::jwt;
use revoq_credentials::{
    Cause, Fingerprint, Password, QualifiedDevice, ScramVerifier, TenantName, Username, Verifier,
};
use revoq_mqtt::{ClientId, ReasonCode};
use revoq_session::{AuthenticationRequest, AuthenticationResponse, CloseCause};

use super::admission::principal;
use super::jwt_refresh::JwtRefresh;
use super::login::AuthMethod;
use super::rejection::ConnectRejection;
use super::{MqttConnection, login};
use crate::access::AccessControl;
use crate::clock::{self, ClockReading};
use crate::history::Explanation;
use crate::lookup::{PasswordLookupResult, StoredPassword};
use crate::passwords::LoginClient;
use crate::scram::{self, ClientFirstMessage};
use crate::transport::{PeerInfo, network};

/// The length of the server's part of the nonce.
const NONCE_BYTES: usize = 18;

/// The state of an enhanced authentication exchange.
pub(super) struct EnhancedAuthentication {
    client_id: Option<ClientId>,
    stage: AuthStage,
}

/// The stage that the exchange has reached.
enum AuthStage {
    LookingUp(BoxFuture<'static, Result<ScramChallenge, ConnectRejection>>),
    Challenged(ScramChallenge),
    /// The client is authenticated. Includes the server-final message.
    Verified(StoredPassword, Bytes),
    /// CONNECT has a JWT, which admission verifies.
    PresentedJwt(Bytes),
    RefreshingJwt(JwtRefresh),
    RefreshedJwt,
    /// The client is rejected. Includes the device that the username belongs to, if known.
    Rejected(ConnectRejection, Option<QualifiedDevice>),
}

/// An exchange whose challenge has been generated.
struct ScramChallenge {
    scram: scram::ScramExchange,
    challenge: Bytes,
    password: Arc<PasswordLookupResult>,
    client: LoginClient,
    /// The lookup key of the username, if it is valid.
    username: Option<Fingerprint>,
    /// Present if the challenge is for the username's previous password.
    previous: Option<ScramVerifier>,
}

/// The default tenant for a username that does not specify one.
enum DefaultTenant {
    /// The tenant of the listener, which a username cannot override.
    Bound(TenantName),
    /// After admission: the client's tenant.
    Tenant(TenantName),
    /// Before admission: the tenant of the client's certificate.
    FromCertificate(Arc<PeerInfo>),
}

impl EnhancedAuthentication {
    pub(super) fn into_method(self) -> AuthMethod {
        match self.stage {
            AuthStage::Verified(password, _) => AuthMethod::Enhanced(password),
            AuthStage::PresentedJwt(jwt) => AuthMethod::Jwt(jwt),
            _ => AuthMethod::ConnectFields,
        }
    }
}

impl MqttConnection {
    pub(super) fn authenticate(&mut self, now: ClockReading, request: AuthenticationRequest) {
        let stage = match self.authentication.take().map(|before| before.stage) {
            _ if request.method.as_str() == jwt::AUTHENTICATION_METHOD => match &self.accepted {
                None => AuthStage::PresentedJwt(request.data),
                Some(client) => {
                    AuthStage::RefreshingJwt(JwtRefresh::start(self.server.clone(), client, request.data))
                }
            },
            _ if request.begins => self.begin(request.data, request.client_id.clone()),
            Some(AuthStage::Challenged(challenged)) => self.continue_exchange(now, challenged, &request.data),
            _ => AuthStage::Rejected(
                not_authorized("received a SCRAM response without a pending challenge"),
                None,
            ),
        };
        self.enter(now, request.client_id, stage);
    }

    /// Enters `stage` and responds to the client, unless a lookup is pending.
    fn enter(&mut self, now: ClockReading, client_id: Option<ClientId>, stage: AuthStage) {
        let response = match &stage {
            AuthStage::LookingUp(_) | AuthStage::RefreshingJwt(_) => None,
            AuthStage::PresentedJwt(_) | AuthStage::RefreshedJwt => {
                Some(AuthenticationResponse::Success(None))
            }
            AuthStage::Challenged(challenged) => {
                Some(AuthenticationResponse::Continue(challenged.challenge.clone()))
            }
            AuthStage::Verified(_, proof) => Some(AuthenticationResponse::Success(Some(proof.clone()))),
            AuthStage::Rejected(rejection, _) if self.accepted.is_some() => {
                Some(AuthenticationResponse::Failure(for_disconnect(rejection.reason)))
            }
            AuthStage::Rejected(rejection, _) => Some(AuthenticationResponse::Failure(rejection.reason)),
        };
        // After a re-authentication, nothing consumes the result.
        let is_done =
            self.accepted.is_some() && matches!(stage, AuthStage::Verified(..) | AuthStage::RefreshedJwt);
        self.authentication = (!is_done).then(|| Box::new(EnhancedAuthentication { client_id, stage }));
        if let Some(response) = response {
            self.session.handle_authentication(clock::tick(now), response);
        }
    }

    fn begin(&self, data: Bytes, client_id: Option<ClientId>) -> AuthStage {
        if ClientFirstMessage::parse(&data).is_none() {
            self.server.metrics.authentications.malformed.inc();
            let text = "malformed SCRAM-SHA-256 message; channel binding is not supported";
            return AuthStage::Rejected(not_authorized(text), None);
        }
        let default_tenant = match (&self.accepted, &self.peer_info) {
            (Some(accepted), _) => {
                let tenant = accepted.registered.entry().tenant.clone();
                if self.is_bound_to_tenant {
                    DefaultTenant::Bound(tenant)
                } else {
                    DefaultTenant::Tenant(tenant)
                }
            }
            (None, Some(peer_info)) => match &peer_info.listener.tenant {
                Some(tenant) => DefaultTenant::Bound(tenant.clone()),
                None => DefaultTenant::FromCertificate(peer_info.clone()),
            },
            (None, None) => DefaultTenant::Tenant(TenantName::default()),
        };
        let Some(address) = self.address() else {
            return AuthStage::Rejected(not_authorized("admission is already in progress"), None);
        };
        let client = LoginClient { network: network(address.ip()), client_id };
        AuthStage::LookingUp(look_up(self.server.access.clone(), default_tenant, client, data).boxed())
    }

    fn continue_exchange(&self, now: ClockReading, challenged: ScramChallenge, data: &[u8]) -> AuthStage {
        let device = challenged.password.device();
        match self.verify_proof(now, challenged, data) {
            Ok((known, proof)) => AuthStage::Verified(known, proof),
            Err(rejection) => AuthStage::Rejected(rejection, device),
        }
    }

    /// Verifies the client's proof, and returns the password record and the server-final message.
    fn verify_proof(
        &self,
        now: ClockReading,
        challenged: ScramChallenge,
        data: &[u8],
    ) -> Result<(StoredPassword, Bytes), ConnectRejection> {
        let authentications = &self.server.metrics.authentications;
        let passwords = &self.server.access.passwords;
        let ScramChallenge { scram, password, client, username, previous, .. } = challenged;
        let verifier = previous.as_ref().or_else(|| scram_verifier(&password));
        // Verify first, so that unknown usernames take the same time.
        let proof = match verifier {
            Some(verifier) => scram.verify(data, verifier.stored_key(), verifier.server_key()),
            None => scram.verify(data, &[0; 32], &[0; 32]),
        };
        let (Some(known), Some(username)) = (password.known.clone(), username) else {
            authentications.unknown.inc();
            return Err(not_authorized("unknown username")
                .because(Cause::UnknownUsername { username_tag: None, setting: None }));
        };
        let wrong = |text| {
            authentications.wrong.inc();
            not_authorized(text).because(Cause::WrongPassword)
        };
        let Some(verifier) = scram_verifier(&password) else {
            return Err(wrong(
                "the password is an imported hash, which SCRAM-SHA-256 cannot use; set the password again",
            ));
        };
        if previous.is_some() {
            if proof.is_some() {
                passwords.guesses().record_wrong_proof(&client, known.fingerprint);
                return Err(wrong("wrong password; the client still uses the previous password"));
            }
            passwords.replaced.record_updated(&client, known.fingerprint);
            self.server.metrics.limits.guesses.inc();
            let why =
                Explanation::new(Cause::TooManyGuesses { retry_after_s: None }, "too many wrong passwords")
                    .detailed("try again");
            return Err(ConnectRejection::explained(ReasonCode::NotAuthorized, why));
        }
        // An accepted client cannot change its identity, because the registry indexes it by that identity.
        let principal = self.accepted.as_ref().map(|accepted| accepted.registered.entry().principal());
        let own =
            principal.as_ref().map(|principal| principal.secret.as_ref().map(|secret| secret.fingerprint));
        if own.is_some_and(|own| own != Some(known.fingerprint)) {
            return Err(wrong("re-authentication must use the session's password"));
        }
        let outcome =
            passwords.guesses().attempt(&client, known.fingerprint, None, now.boot, || proof.is_some());
        // Use one reason code for all failures, so as not to reveal which usernames exist.
        login::count_outcome(&self.server, outcome)
            .map_err(|rejection| ConnectRejection { reason: ReasonCode::NotAuthorized, ..rejection })?;
        passwords.replaced.record_verified(username, known.fingerprint, verifier);
        if let Some(principal) = principal {
            self.server.access.usage.record_secret(&principal, now.boot);
        }
        Ok((known, proof.ok_or_else(|| not_authorized("wrong password").because(Cause::WrongPassword))?))
    }

    /// Returns `true` if a pending stage completed.
    pub(super) fn poll_authentication(&mut self, cx: &mut Context<'_>, now: ClockReading) -> bool {
        let Some(authentication) = self.authentication.as_deref_mut() else { return false };
        let polled = match (&mut authentication.stage, &mut self.accepted) {
            (AuthStage::LookingUp(lookup), _) => lookup.poll_unpin(cx).map(|found| {
                found
                    .map(AuthStage::Challenged)
                    .inspect_err(|_| _ = self.server.metrics.authentications.no_answer.inc())
            }),
            (AuthStage::RefreshingJwt(refresh), Some(client)) => {
                refresh.poll(cx, &self.server, client).map_ok(|()| AuthStage::RefreshedJwt)
            }
            _ => return false,
        };
        let Poll::Ready(result) = polled else { return false };
        let client_id = authentication.client_id.take();
        let stage = result.unwrap_or_else(|rejection| AuthStage::Rejected(rejection, self.accepted_device()));
        self.enter(now, client_id, stage);
        true
    }

    /// Reports to the operator a client that was rejected before admission, or that failed to
    /// re-authenticate.
    pub(super) fn record_early_close(&mut self, cause: &CloseCause) {
        let Some(why) = self.rejection_cause(cause) else { return };
        // A client that was rejected by admission has already been reported.
        let Some(address) = self.address() else { return };
        let (client_id, stage) =
            self.authentication.take().map_or((None, None), |of| (of.client_id, Some(of.stage)));
        let (why, device) = match stage {
            Some(AuthStage::Rejected(rejection, device)) => {
                self.server.deprioritize(address, &rejection);
                (*rejection.why, device)
            }
            Some(AuthStage::Challenged(challenged)) => (why, challenged.password.device()),
            Some(AuthStage::RefreshingJwt(_)) => {
                let why = Explanation::new(Cause::Unavailable, why.text);
                (why.detailed("the control plane did not respond in time"), self.accepted_device())
            }
            _ => (why, None),
        };
        match self.peer_info.clone() {
            Some(peer_info) => self.record_refusal(&peer_info, client_id.as_ref(), None, &why, device),
            None => self.server.record_rejection(address, client_id.as_ref(), &why, device),
        }
    }

    fn accepted_device(&self) -> Option<QualifiedDevice> {
        self.accepted.as_ref()?.registered.entry().qualified_device()
    }

    /// Returns the client's address, or `None` during admission and after a rejection.
    fn address(&self) -> Option<SocketAddr> {
        match (&self.peer_info, &self.accepted) {
            (Some(peer_info), _) => Some(peer_info.address),
            (None, Some(accepted)) => Some(accepted.registered.entry().address),
            (None, None) => None,
        }
    }
}

fn scram_verifier(password: &PasswordLookupResult) -> Option<&ScramVerifier> {
    match &password.known.as_ref()?.verifier {
        Verifier::Scram(scram) => Some(scram),
        Verifier::Mosquitto(_) | Verifier::Imported(_) => None,
    }
}

/// Replaces the reason codes that only CONNACK may have.
fn for_disconnect(reason: ReasonCode) -> ReasonCode {
    match reason {
        ReasonCode::BadUserNameOrPassword => ReasonCode::NotAuthorized,
        ReasonCode::ServerUnavailable => ReasonCode::ServerBusy,
        other => other,
    }
}

fn not_authorized(text: &str) -> ConnectRejection {
    ConnectRejection::new(ReasonCode::NotAuthorized, text)
}

/// Looks up the password and builds the challenge for a client-first message that has already been validated.
async fn look_up(
    access: Arc<AccessControl>,
    default_tenant: DefaultTenant,
    client: LoginClient,
    data: Bytes,
) -> Result<ScramChallenge, ConnectRejection> {
    let first = ClientFirstMessage::parse(&data).ok_or_else(|| not_authorized("malformed message"))?;
    let name = parse_username(&access, default_tenant, &first.username).await;
    let now = clock::now().boot;
    let password = match &name {
        Some((tenant, username)) => {
            access.lookups.find_password(tenant, username, now).await.map_err(login::lookup_failure)?
        }
        None => Arc::new(PasswordLookupResult::for_invalid_username(&first.username)),
    };
    let mut nonce = [0; NONCE_BYTES];
    let no_nonce = |_| ConnectRejection::new(ReasonCode::UnspecifiedError, "cannot generate a nonce");
    rand::fill(&mut nonce).map_err(no_nonce)?;
    let nonce = STANDARD.encode(nonce);
    let username = name.map(|(tenant, username)| Password::look_up_key(&tenant, &username));
    let previous = username.zip(password.known.as_ref()).and_then(|(username, current)| {
        access.passwords.previous_to_check(&client, username, current.fingerprint, now)
    });
    let (salt, iterations) = match &previous {
        Some(previous) => (previous.salt(), previous.iterations()),
        None => (&password.salt[..], password.iterations),
    };
    let (scram, challenge) = scram::ScramExchange::challenge(&first, &nonce, salt, iterations);
    Ok(ScramChallenge { scram, challenge, password, client, username, previous })
}

/// Parses `tenant/username`, or a bare username in the default tenant. Returns `None` if the name is invalid.
async fn parse_username(
    access: &AccessControl,
    default_tenant: DefaultTenant,
    text: &str,
) -> Option<(TenantName, Username)> {
    let default_tenant = match default_tenant {
        DefaultTenant::Bound(tenant) => return Some((tenant, text.parse().ok()?)),
        // The name includes its tenant.
        _ if text.contains('/') => TenantName::default(),
        DefaultTenant::Tenant(tenant) => tenant,
        // A client whose certificate is not accepted is rejected later, by admission.
        DefaultTenant::FromCertificate(peer_info) => {
            let presented = principal(access, &peer_info.identity).await;
            presented.map_or_else(|_| TenantName::default(), |principal| principal.tenant)
        }
    };
    Username::within(text, default_tenant)
}
