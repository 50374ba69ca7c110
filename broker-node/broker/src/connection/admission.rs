//! Admission of a CONNECT: authenticate the client, register it, check it against the view, then claim its
//! client ID.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use revoq_credentials::settings::table::SUSPENDED_CLIENTS;
use revoq_credentials::{
    AdmissionVerdict, Cause, Fingerprint, Principal, QualifiedDevice, RejectionCause, SecretKind,
    SessionStorageMode, State, TenantName, TransportCredential, UnregisteredCertificate, View,
};
use revoq_mqtt::{ClientId, ReasonCode};
use revoq_overload::{Request, Share, Step};
use revoq_session::{AcceptOptions, ConnectRequest, is_transient, map_will};
use rustls::CertificateError;
use tokio::time::Instant;

use super::assigned_id::new_client_id;
use super::login::{self, AuthMethod, VerifiedLogin};
use super::rejection::ConnectRejection;
use super::shares::TenantSlot;
use super::topic_token::TopicTokenRule;
use super::waiting::WaitingClient;
use super::{MqttServer, jwt, masked_id};
use crate::access::{AccessControl, ClientRights, DRAINED, TopicTokenRestriction};
use crate::clock::{self, ClockReading};
use crate::history::Explanation;
use crate::log_client::{ClaimError, ClaimRequest};
use crate::lookup::CertificateLookupResult;
use crate::overload::Permit;
use crate::registry::{ClientTransportKind, ConnectionEntry, NewConnection, RegistrationGuard};
use crate::scheduler::Owner;
use crate::sessions::{ClaimedSession, ClientSubscriptions, IsAbandoned};
use crate::transport::{HandshakeIdentity, PeerInfo, TopicToken, network};

/// How long to wait for a credential change to reach this node. If the change takes longer to arrive, the
/// node will soon lose its lease.
const REVISION_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
const REVISION_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long another node may take to report a closed connection, before it counts against `limit connections`.
const DETACH_DELAY: Duration = Duration::from_millis(250);

/// An accepted client.
pub(super) struct AdmittedClient {
    pub(super) registered: RegistrationGuard,
    pub(super) slot: TenantSlot,
    pub(super) subscriptions: ClientSubscriptions,
    /// The policy change count at which the client's rights were evaluated.
    pub(super) policy_version: u64,
    pub(super) accept: AcceptOptions,
}

/// The client's identity for the refusal log, which admission fills in even if it fails.
pub(super) struct KnownClient {
    pub(super) owner: Option<QualifiedDevice>,
    /// The client ID to show instead of one that has a token. It is updated once the credentials are verified.
    pub(super) masked_id: Option<ClientId>,
}

/// A CONNECT, and how it arrived.
pub(super) struct ConnectAttempt<'a> {
    pub(super) peer_info: &'a PeerInfo,
    pub(super) request: &'a ConnectRequest,
    pub(super) auth_method: AuthMethod,
    /// Decides whether the client may publish only under its own token.
    pub(super) token_rule: Option<TopicTokenRule>,
}

/// Authenticates and admits a client.
///
/// On success, the client is registered, is allowed by a view loaded after its registration, and holds its
/// client ID.
pub(super) async fn admit(
    server: &MqttServer,
    attempt: ConnectAttempt<'_>,
    client: &mut WaitingClient<'_>,
    known: &mut KnownClient,
) -> Result<AdmittedClient, ConnectRejection> {
    let ConnectAttempt { peer_info, request, auth_method, token_rule } = attempt;
    let KnownClient { owner, masked_id: masked } = known;
    let access = &*server.access;
    check_service(server, clock::now())?;
    // Other transports have had their turn before TLS.
    if matches!(peer_info.transport, ClientTransportKind::Tcp | ClientTransportKind::WebSocket) {
        let step = Step::Connect(network(peer_info.address.ip()));
        let turn = server.limiter.shedder.turn(step, Share::of(&peer_info.listener.tenant));
        client.unless_left(turn.err_into()).await?;
    }
    let identified = Box::pin(identify(server, peer_info, request, &auth_method, owner));
    let (principal, username) = client.unless_left(identified).await?;
    *owner = owner.take().or_else(|| principal.qualified_device());
    *masked = masked_id::verified(&principal, request, &auth_method, username);
    let own_token = token_rule
        .filter(|rule| rule.restricts(&principal))
        .map(|rule| own_token(rule.pattern, &principal, auth_method, username, request))
        .transpose()?;
    let assigned = request.client_id.is_none().then(new_client_id).transpose()?;
    // Copy the ID, because a slice would keep the whole CONNECT packet in memory.
    let client_id = request.client_id.as_ref().map(ClientId::detached).or_else(|| assigned.clone());
    let client_id = client_id
        .ok_or_else(|| ConnectRejection::new(ReasonCode::ClientIdentifierNotValid, "missing client ID"))?;
    let now = clock::now();
    let registered = access.registry.register(NewConnection {
        principal,
        client_id,
        masked_id: masked.clone(),
        version: request.version,
        address: peer_info.address,
        transport: peer_info.transport,
        connected: now.millis(),
        is_persistent: request.session_expiry_s > 0,
        storage: access.view.load().settings().sessions,
    });
    // Check only after registering, so that any event missing from this view finds the connection in the
    // registry.
    let revision = check_against_view(server, &registered)?;
    let entry = registered.entry();
    let share = Share::of(&entry.tenant);
    let slot = server.shares.take_slot(share, entry.transport, &server.metrics)?;
    Owner::current().identify(share);
    let principal = entry.principal();
    let rights =
        Box::pin(access.rights(&principal, &entry.client_id, now.boot).map_err(login::lookup_failure));
    let (mut rights, policy_version) = client.unless_left(rights).await?;
    rights.own_token = own_token.map(Arc::new);
    check_policies(server, entry, &rights).inspect_err(|_| _ = server.metrics.denials.connect.inc())?;
    let mut permit = client.unless_left(await_claim_turn(server, &registered, request)).await?;
    let is_abandoned = &mut || client.is_abandoned();
    let (subscriptions, session) =
        Box::pin(claim(server, &registered, is_abandoned, request, revision, rights, &mut permit)).await?;
    permit.into_iter().for_each(Permit::complete);
    // A client that was denied while it claimed its client ID is not accepted, so it does not count as usage.
    if entry.gate.is_open() {
        access.usage.record_connect(&entry.principal(), peer_info.identity.issued_leaf(), now.boot);
    }
    let topic_maps = subscriptions.rights.topic_maps().clone();
    let is_logged = subscriptions.has_queue();
    let accept =
        AcceptOptions { client_id: assigned, session, topic_maps, is_logged, ..AcceptOptions::default() };
    Ok(AdmittedClient { registered, slot, subscriptions, policy_version, accept })
}

/// Returns the tenant of a rejected client, if it is known. Of anonymous clients, only the tenant can be denied.
pub(super) fn tenant_of_rejected(
    peer_info: &PeerInfo,
    owner: Option<&QualifiedDevice>,
    rejection: &ConnectRejection,
) -> Option<TenantName> {
    let is_anonymous =
        matches!(peer_info.identity, HandshakeIdentity::Anonymous) && rejection.why.cause.is_suspension();
    let of_listener = || is_anonymous.then(|| peer_info.listener.tenant.clone().unwrap_or_default());
    let of_authority = || match &rejection.why.cause {
        Cause::Denied { tenant, .. } => tenant.clone(),
        _ => None,
    };
    owner.map(|device| device.tenant.clone()).or_else(of_authority).or_else(of_listener)
}

fn check_policies(
    server: &MqttServer,
    entry: &ConnectionEntry,
    rights: &ClientRights,
) -> Result<(), ConnectRejection> {
    if server.denies_connection(entry, rights) {
        return Err(ConnectRejection::new(ReasonCode::NotAuthorized, "connection denied by policy")
            .because(Cause::PolicyDenied));
    }
    let limit = rights.limits.as_ref().and_then(|limits| limits.connections);
    if !server.access.registry.try_count(entry, limit) {
        return Err(too_many_connections(server, entry, limit));
    }
    Ok(())
}

/// Records a denial by `limit connections`.
fn too_many_connections(
    server: &MqttServer,
    entry: &ConnectionEntry,
    limit: Option<u32>,
) -> ConnectRejection {
    let limit = limit.unwrap_or(0);
    let cause = Cause::LimitConnections { limit };
    server.record_denial(
        entry,
        "connect",
        "",
        &Explanation::new(cause, format!("`limit connections {limit}`")),
    );
    ConnectRejection::new(ReasonCode::QuotaExceeded, "connection denied by policy: too many connections")
        .because(Cause::PolicyDenied)
}

/// Verifies the client's credentials, and checks them against the rules of its listener. Also returns the effective
/// username.
async fn identify<'a>(
    server: &MqttServer,
    peer_info: &PeerInfo,
    request: &'a ConnectRequest,
    auth_method: &AuthMethod,
    owner: &mut Option<QualifiedDevice>,
) -> Result<(Principal, &'a str), ConnectRejection> {
    let presented = principal(&server.access, &peer_info.identity).await;
    let mut principal = presented.inspect_err(|rejection| owner.clone_from(&rejection.device))?;
    *owner = principal.qualified_device();
    principal = bind_to_listener(peer_info, principal)?;
    let username = login::username(server, peer_info, &principal, request);
    let verified = match auth_method {
        AuthMethod::Enhanced(password) => Some(password.clone().into()),
        AuthMethod::Jwt(token) => {
            let tenant = login::tenant(&principal, &peer_info.listener.qualify(username));
            Some(VerifiedLogin::from(&Box::pin(jwt::verify_data(server, &tenant, token, owner)).await?))
        }
        AuthMethod::TopicToken(token) => {
            Some(login::verify_topic_token(server, token.as_deref(), owner).await?)
        }
        AuthMethod::ConnectFields if peer_info.listener.ignores_login() => None,
        AuthMethod::ConnectFields if jwt::is_presented(server, request) => {
            Box::pin(jwt::verify(server, peer_info, &principal, request, owner)).await?
        }
        AuthMethod::ConnectFields => {
            login::verify_connect_fields(server, peer_info, &principal, request, owner).await?
        }
    };
    if let Some(verified) = verified {
        principal =
            bind_to_listener(peer_info, verified.combine_with(principal, request.client_id.as_ref())?)?;
    }
    peer_info.listener.check(&principal).map_err(|text| {
        ConnectRejection::new(ReasonCode::NotAuthorized, text).because(Cause::WrongListener)
    })?;
    Ok((principal, username))
}

fn bind_to_listener(peer_info: &PeerInfo, principal: Principal) -> Result<Principal, ConnectRejection> {
    let bound = peer_info.listener.bind(principal);
    bound.ok_or_else(|| {
        ConnectRejection::new(ReasonCode::NotAuthorized, "this listener serves another tenant")
            .because(Cause::WrongListener)
    })
}

/// Restricts a client to the token with which it authenticated. The client's will message is checked now,
/// because the message log does not know the listener when the will fires.
fn own_token(
    pattern: TopicToken,
    principal: &Principal,
    auth_method: AuthMethod,
    username: &str,
    request: &ConnectRequest,
) -> Result<TopicTokenRestriction, ConnectRejection> {
    let has_token = principal.secret.as_ref().is_some_and(|secret| secret.kind == SecretKind::Token);
    let token = match auth_method {
        AuthMethod::TopicToken(token) => token,
        AuthMethod::ConnectFields | AuthMethod::Enhanced(_) | AuthMethod::Jwt(_) => {
            has_token.then(|| username.to_owned())
        }
    };
    let own = TopicTokenRestriction { pattern, token };
    if request.will.as_ref().is_some_and(|will| !own.allows(will.topic().as_str())) {
        return Err(ConnectRejection::new(
            ReasonCode::NotAuthorized,
            "the will topic contains a token that does not belong to this client",
        )
        .because(Cause::ForeignToken));
    }
    Ok(own)
}

pub(super) fn check_service(server: &MqttServer, now: ClockReading) -> Result<(), ConnectRejection> {
    let access = &server.access;
    if access.accepts_new_clients(now) {
        return Ok(());
    }
    if access.commands.is_drained() {
        let has_server_reference = server.session_config.server_reference.is_some();
        let reason =
            if has_server_reference { ReasonCode::UseAnotherServer } else { ReasonCode::ServerUnavailable };
        return Err(ConnectRejection::new(reason, DRAINED));
    }
    Err(ConnectRejection::new(
        ReasonCode::ServerUnavailable,
        access.not_ready_reason().unwrap_or("not ready"),
    ))
}

/// Waits until the message log has room for the client's claim. Until then, a rejection affects no other
/// connection.
async fn await_claim_turn(
    server: &MqttServer,
    registered: &RegistrationGuard,
    request: &ConnectRequest,
) -> Result<Option<Permit>, ConnectRejection> {
    let entry = registered.entry();
    // Connections that compete for one client ID reach the log one at a time, and must not hold the turns of others.
    if entry.storage == SessionStorageMode::Node || server.sessions.is_contested(entry) {
        return Ok(None);
    }
    let permit = tokio::select! {
        biased;
        turn = server.limiter.shedder.turn(Step::Request(Request::Claim), Share::of(&entry.tenant)) => turn?,
        () = server.sessions.until_log_unavailable(), if request.session_expiry_s == 0 => None,
    };
    if !entry.gate.is_open() {
        check_against_view(server, registered)?;
    }
    Ok(permit)
}

/// Claims the client ID. If storage knows of a credential change that this node has not yet received,
/// re-evaluates the client and retries once. It also retries once if the device has too many connections.
async fn claim(
    server: &MqttServer,
    registered: &RegistrationGuard,
    is_abandoned: IsAbandoned<'_>,
    request: &ConnectRequest,
    revision: u64,
    rights: ClientRights,
    permit: &mut Option<Permit>,
) -> Result<ClaimedSession, ConnectRejection> {
    let clean_start = request.clean_start;
    let expiry_s = request.session_expiry_s;
    let will = request.will.clone().and_then(|will| map_will(rights.topic_maps(), will));
    let client_id = registered.entry().client_id.as_bytes();
    let is_will_allowed = will
        .as_ref()
        .is_some_and(|will| !will.topic().is_reserved_for(client_id) && rights.may_publish(will));
    let will = will.map(|will| (will, request.will_delay_s));
    let connections_max = rights.limits.as_ref().and_then(|limits| limits.connections);
    let mut claim_request = ClaimRequest {
        clean_start,
        expiry_s,
        revision,
        will,
        is_will_allowed,
        yields_after: None,
        connections_max,
    };
    let mut claimed =
        server.sessions.claim(registered.entry(), claim_request.clone(), rights.clone(), is_abandoned).await;
    if matches!(claimed, Err(ClaimError::TooManyConnections)) {
        // The wait must not hold the turn of another client.
        permit.take().into_iter().for_each(Permit::complete);
        tokio::time::sleep(DETACH_DELAY).await;
        claimed = server
            .sessions
            .claim(registered.entry(), claim_request.clone(), rights.clone(), is_abandoned)
            .await;
    }
    if matches!(claimed, Err(ClaimError::CredentialsChanged)) {
        await_view(&server.access, |view| view.revision().0 > revision).await;
        claim_request.revision = check_against_view(server, registered)?;
        claimed = server.sessions.claim(registered.entry(), claim_request, rights, is_abandoned).await;
    }
    claimed.map_err(|why| match why {
        ClaimError::Busy => ConnectRejection::new(
            ReasonCode::ServerBusy,
            "the previous connection with this client ID is still closing",
        )
        .because(Cause::ClientIdInUse),
        ClaimError::Contested => ConnectRejection::new(
            ReasonCode::ServerBusy,
            "the client closed this connection before CONNACK, and has another one",
        )
        .because(Cause::ClientIdInUse),
        ClaimError::NoResponse => {
            ConnectRejection::new(ReasonCode::ServerUnavailable, "the message log is not responding")
        }
        ClaimError::CredentialsChanged => {
            ConnectRejection::new(ReasonCode::ServerUnavailable, "this node is behind on credential changes")
        }
        ClaimError::Full => ConnectRejection::new(
            ReasonCode::QuotaExceeded,
            "the tenant has too many sessions for its quota, or for the disks of the replicas",
        ),
        ClaimError::NoMemory => ConnectRejection::share_used("the memory limit for subscriptions"),
        ClaimError::TooManyConnections => {
            server.metrics.denials.connect.inc();
            too_many_connections(server, registered.entry(), connections_max)
        }
        ClaimError::Refused => ConnectRejection::new(
            ReasonCode::ClientIdentifierNotValid,
            "the message log rejected the session",
        ),
    })
}

/// Checks the client against the current view, and returns the revision that allowed it.
fn check_against_view(server: &MqttServer, registered: &RegistrationGuard) -> Result<u64, ConnectRejection> {
    // Read the clock again: since registration, the process may have been suspended beyond its lease.
    let now = clock::now();
    check_service(server, now)?;
    let entry = registered.entry();
    let view = server.access.view.load();
    if let AdmissionVerdict::Deny(cause) = view.verdict(&entry.principal(), now.millis()) {
        return Err(ConnectRejection::denied(cause));
    }
    // The order matters: a sweep that shuts the gate after this counts the session as cut.
    entry.admit();
    match entry.gate.shut_by() {
        None => Ok(view.revision().0),
        Some(why) if is_transient(why.reason_code()) => {
            Err(ConnectRejection::new(ReasonCode::ServerUnavailable, why.name()))
        }
        // The view that shut the gate knows the cause.
        Some(why) => Err(match server.access.view.load().verdict(&entry.principal(), now.millis()) {
            AdmissionVerdict::Deny(cause) => ConnectRejection::denied(cause),
            AdmissionVerdict::Allow => ConnectRejection::new(ReasonCode::NotAuthorized, why.name()),
        }),
    }
}

/// Waits briefly for a change that is known to be committed.
async fn await_view(access: &AccessControl, has_arrived: impl Fn(&View) -> bool) {
    let end = Instant::now() + REVISION_WAIT_TIMEOUT;
    while !has_arrived(&access.view.load()) && Instant::now() < end {
        tokio::time::sleep(REVISION_POLL_INTERVAL).await;
    }
}

/// Asks the control plane to record an issued certificate, unless it is denied anyway. The view then decides.
async fn record(
    access: &AccessControl,
    principal: &Principal,
    certificate: &UnregisteredCertificate,
) -> Result<(), ConnectRejection> {
    let now = clock::now();
    // A suspension can be lifted only if the certificate has a row.
    let is_decided = |view: &View| {
        let needs_row = [RejectionCause::Unrecorded, RejectionCause::Certificate(State::Suspended)];
        !view.may_be_unrecorded(principal)
            || !needs_row.map(AdmissionVerdict::Deny).contains(&view.verdict(principal, now.millis()))
    };
    if !is_decided(&access.view.load()) {
        let fingerprint = Fingerprint::of(&certificate.leaf);
        let recorded = access
            .lookups
            .register_on_first_use(fingerprint, Ok((&principal.tenant, certificate)), now.boot)
            .await;
        if let CertificateLookupResult::Rejected { why, device } = recorded.map_err(login::lookup_failure)? {
            return Err(ConnectRejection { reason: ReasonCode::NotAuthorized, why, device });
        }
        await_view(access, is_decided).await;
    }
    Ok(())
}

/// Identifies a client from its transport handshake.
pub(super) async fn principal(
    access: &AccessControl,
    identity: &HandshakeIdentity,
) -> Result<Principal, ConnectRejection> {
    let (fingerprint, not_after, issuer, candidate) = match identity {
        HandshakeIdentity::Anonymous => {
            let tenant = TenantName::default();
            let credential = TransportCredential::Anonymous;
            return Ok(Principal { tenant, device: None, credential, secret: None });
        }
        HandshakeIdentity::Invalid(CertificateError::Expired) => {
            return Err(ConnectRejection::denied(RejectionCause::Expired));
        }
        HandshakeIdentity::Invalid(_) => {
            return Err(ConnectRejection::new(ReasonCode::NotAuthorized, "certificate not valid"));
        }
        HandshakeIdentity::Issued(principal, _) | HandshakeIdentity::Bridge(principal) => {
            return Ok(principal.clone());
        }
        HandshakeIdentity::Unrecorded(principal, certificate) => {
            return Box::pin(record(access, principal, certificate)).await.map(|()| principal.clone());
        }
        HandshakeIdentity::UnknownLeaf { fingerprint, not_after, issuer, candidate } => {
            (*fingerprint, *not_after, *issuer, candidate)
        }
    };
    // Skip the lookup for a certificate that is known to be denied, because rejected clients retry
    // immediately and indefinitely. A suspended certificate still needs a lookup, whose result is cached, if it
    // may be awaiting approval or if its tenant decides how it is turned away.
    let needs_lookup = || candidate.is_some() || access.view.load().is_changed_anywhere(&SUSPENDED_CLIENTS);
    if let Some(denial) = access.view.load().denied(&fingerprint)
        && (denial.state != State::Suspended || !needs_lookup())
    {
        return Err(denied(denial.state));
    }
    let now = clock::now();
    if not_after < now.millis() {
        return Err(ConnectRejection::denied(RejectionCause::Expired));
    }
    let mut found = access.lookups.find(fingerprint, issuer, now.boot).await;
    if let (Ok(CertificateLookupResult::Unknown), Some(candidate)) = (&found, candidate) {
        found = access
            .lookups
            .register_on_first_use(fingerprint, candidate.evaluate(now.millis()), now.boot)
            .await;
    }
    match found.map_err(login::lookup_failure)? {
        CertificateLookupResult::Registered(principal) => Ok(principal),
        CertificateLookupResult::Denied(state, device) => Err(ConnectRejection { device, ..denied(state) }),
        CertificateLookupResult::AwaitsApproval { tenant, device, id } => {
            let cause = Cause::AwaitingApproval { certificate: Some(id) };
            let advice = format!("`revoqctl certificate approve {id}` approves it");
            let why = Box::new(Explanation::new(cause, "awaiting approval").detailed(advice));
            Err(ConnectRejection {
                reason: ReasonCode::NotAuthorized,
                why,
                device: Some(QualifiedDevice { tenant, name: device }),
            })
        }
        CertificateLookupResult::Rejected { why, device } => {
            Err(ConnectRejection { reason: ReasonCode::NotAuthorized, why, device })
        }
        CertificateLookupResult::Unknown => {
            Err(ConnectRejection::new(ReasonCode::NotAuthorized, "certificate not registered")
                .because(Cause::NotRegistered))
        }
    }
}

fn denied(state: State) -> ConnectRejection {
    ConnectRejection::denied(RejectionCause::Certificate(state))
}
