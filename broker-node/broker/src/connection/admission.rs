//! Admission of a CONNECT: authenticate the client, register it, check it against the view, then claim its
//! client ID.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use revoq_credentials::{
    Cause, Credential, DeviceName, Keeping, Principal, SecretKind, State, TenantName, Verdict,
};
use revoq_mqtt::{ClientId, ReasonCode};
use revoq_session::{Accept, Admission, ConnectRequest, SessionState, meant_will};
use rustls::CertificateError;
use tokio::time::Instant;

use super::login::Saying;
use super::{Server, login};
use crate::access::{Access, DRAINED, Found, NewEntry, Registered, Rights};
use crate::clock::{self, Now};
use crate::messages::Subscriptions;
use crate::messages::sessions::Busy;
use crate::messages::shard::{NotHeld, Wish};
use crate::transport::{Arrival, Evidence, OwnToken, TopicToken};

/// How long to wait for a credential change to reach this node. A node that takes longer soon loses its
/// lease.
const NEWS_WITHIN: Duration = Duration::from_secs(1);
const NEWS_INTERVAL: Duration = Duration::from_millis(10);

/// The reason for rejecting a client, reported in CONNACK.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Refused {
    pub(super) reason: ReasonCode,
    pub(super) text: String,
    /// Whether `text` ends in advice for the operator. The client only sees the text before the semicolon.
    has_remedy: bool,
    /// The client's device, if known.
    device: Option<(TenantName, DeviceName)>,
}

impl Refused {
    pub(super) fn new(reason: ReasonCode, text: impl Into<String>) -> Refused {
        Refused { reason, text: text.into(), has_remedy: false, device: None }
    }

    /// Creates a rejection whose text has advice for the operator after a semicolon.
    fn with_remedy(text: String) -> Refused {
        Refused { has_remedy: true, ..Refused::new(ReasonCode::NotAuthorized, text) }
    }

    pub(super) fn denied(cause: Cause) -> Refused {
        Refused::new(ReasonCode::NotAuthorized, cause.to_string())
    }
}

impl From<Refused> for Admission {
    fn from(Refused { reason, mut text, has_remedy, .. }: Refused) -> Admission {
        if let Some(end) = text.find(';').filter(|_| has_remedy) {
            text.truncate(end);
        }
        Admission::Refuse { reason, text: Some(text) }
    }
}

/// An accepted client.
pub(super) struct Admitted {
    pub(super) registered: Registered,
    pub(super) subscriptions: Subscriptions,
    /// The policy change count at which the client's rights were evaluated.
    pub(super) judged: u64,
    pub(super) accept: Accept,
}

/// Authenticates and admits a client.
///
/// On success, the client is registered, is allowed by a view loaded after its registration, and holds its
/// client ID. It may publish to topics that match the pattern `required` only under its own token. `owner` is
/// set to the client's device if that is known, even if the client is rejected.
pub(super) async fn admit(
    server: &Server,
    arrival: &Arrival,
    request: &ConnectRequest,
    saying: Saying,
    required: Option<TopicToken>,
    who: &mut Option<(TenantName, DeviceName)>,
) -> Result<Admitted, Refused> {
    let access = &*server.access;
    check_service(server, clock::now())?;
    let shown = principal(access, &arrival.evidence).await;
    let mut principal = shown.inspect_err(|refused| who.clone_from(&refused.device))?;
    *who = principal.device.clone().map(|device| (principal.tenant.clone(), device));
    let said = match &saying {
        Saying::Proven(password) => Some(password.clone().into()),
        Saying::InTopic(token) => Some(login::token(server, token.as_deref(), who).await?),
        Saying::InConnect => login::said(server, arrival, &principal, request, who).await?,
    };
    if let Some(said) = said {
        principal = said.beside(principal, request.client_id.as_ref())?;
    }
    let own_token = required.map(|form| own_token(form, &principal, saying, request)).transpose()?;
    let assigned = request.client_id.is_none().then(new_client_id).transpose()?;
    // Copy the ID, because a slice would keep the whole CONNECT packet in memory.
    let client_id = request.client_id.as_ref().map(ClientId::detached).or_else(|| assigned.clone());
    let client_id =
        client_id.ok_or_else(|| Refused::new(ReasonCode::ClientIdentifierNotValid, "missing client ID"))?;
    let now = clock::now();
    let registered = access.registry.register(NewEntry {
        principal,
        client_id,
        version: request.version,
        address: arrival.address,
        transport: arrival.transport,
        connected: now.millis(),
        outlives: request.session_expiry_s > 0,
        keeping: access.view.load().settings().sessions,
    });
    // Check only after registering, so that any event missing from this view finds the connection in the
    // registry.
    let revision = decide(server, &registered)?;
    let entry = registered.entry();
    let rights = access.rights(&entry.principal, &entry.client_id, now.boot).await;
    let (mut rights, judged) = rights.map_err(login::no_answer)?;
    rights.own_token = own_token.map(Arc::new);
    if !rights.may_connect() {
        server.metrics.denials.connect.inc();
        return Err(Refused::new(ReasonCode::NotAuthorized, "connection denied by policy"));
    }
    let (subscriptions, session) = match entry.keeping {
        Keeping::Node => {
            let claimed = server.sessions.claim(entry, request.clean_start, rights).await;
            claimed.map_err(|Busy| busy())?
        }
        Keeping::Replicated => claim_logged(server, &registered, request, revision, rights).await?,
    };
    // A client that was denied while it claimed its client ID is not accepted, so it does not count as usage.
    if registered.entry().gate.is_open() {
        access.usage.note(&registered.entry().principal, now.boot);
    }
    let topic_maps = subscriptions.rights.topic_maps().clone();
    let is_logged = subscriptions.held.as_ref().is_some_and(|held| held.is_kept());
    let accept = Accept { client_id: assigned, session, topic_maps, is_logged, ..Accept::default() };
    Ok(Admitted { registered, subscriptions, judged, accept })
}

/// Restricts a client to the token with which it authenticated. Its will is checked now, because the message
/// log does not know the listener when the will fires.
fn own_token(
    form: TopicToken,
    principal: &Principal,
    saying: Saying,
    request: &ConnectRequest,
) -> Result<OwnToken, Refused> {
    let has_token = principal.secret.is_some_and(|secret| secret.kind == SecretKind::Token);
    let token = match saying {
        Saying::InTopic(token) => token,
        Saying::InConnect | Saying::Proven(_) => {
            request.username.as_ref().filter(|_| has_token).map(|token| token.as_str().to_owned())
        }
    };
    let own = OwnToken { form, token };
    if request.will.as_ref().is_some_and(|will| !own.allows(will.topic().as_str())) {
        return Err(Refused::new(
            ReasonCode::NotAuthorized,
            "the will topic contains a token that does not belong to this client",
        ));
    }
    Ok(own)
}

fn check_service(server: &Server, now: Now) -> Result<(), Refused> {
    let access = &server.access;
    if access.serves_new(now) {
        return Ok(());
    }
    if access.orders.is_drained() {
        let names_another = server.session_config.server_reference.is_some();
        let reason = if names_another { ReasonCode::UseAnotherServer } else { ReasonCode::ServerUnavailable };
        return Err(Refused::new(reason, DRAINED));
    }
    Err(Refused::new(ReasonCode::ServerUnavailable, access.unready().unwrap_or("not ready")))
}

fn busy() -> Refused {
    Refused::new(ReasonCode::ServerBusy, "the previous connection with this client ID is still closing")
}

/// Claims the client ID in the message log. If the log knows of a credential change that this node has not
/// yet received, re-evaluates the client and retries once.
async fn claim_logged(
    server: &Server,
    registered: &Registered,
    request: &ConnectRequest,
    revision: u64,
    rights: Rights,
) -> Result<(Subscriptions, Option<Box<SessionState>>), Refused> {
    let (clean_start, expiry_s) = (request.clean_start, request.session_expiry_s);
    let will = request.will.clone().and_then(|will| meant_will(rights.topic_maps(), will));
    let client_id = registered.entry().client_id.as_bytes();
    let is_will_allowed = will
        .as_ref()
        .is_some_and(|will| !will.topic().is_reserved_for(client_id) && rights.may_publish(will));
    let will = will.map(|will| (will, request.will_delay_s));
    let mut wish = Wish { clean_start, expiry_s, revision, will, is_will_allowed };
    let mut claimed = server.sessions.claim_logged(registered.entry(), wish.clone(), rights.clone()).await;
    if matches!(claimed, Err(NotHeld::JudgeAgain)) {
        let is_later = || server.access.view.load().revision().0 > revision;
        let end = Instant::now() + NEWS_WITHIN;
        while !is_later() && Instant::now() < end {
            tokio::time::sleep(NEWS_INTERVAL).await;
        }
        wish.revision = decide(server, registered)?;
        claimed = server.sessions.claim_logged(registered.entry(), wish, rights).await;
    }
    claimed.map_err(|why| match why {
        NotHeld::Busy => busy(),
        NotHeld::NoAnswer => {
            Refused::new(ReasonCode::ServerUnavailable, "the message log is not responding")
        }
        NotHeld::JudgeAgain => {
            Refused::new(ReasonCode::ServerUnavailable, "this node is behind on credential changes")
        }
        NotHeld::Full => Refused::new(ReasonCode::QuotaExceeded, "the tenant has too many sessions"),
        NotHeld::Refused => {
            Refused::new(ReasonCode::ClientIdentifierNotValid, "the message log rejected the session")
        }
    })
}

/// Checks the client against the current view, and returns the revision that allowed it.
fn decide(server: &Server, registered: &Registered) -> Result<u64, Refused> {
    // Read the clock again: since registration, the process may have been suspended beyond its lease.
    let now = clock::now();
    check_service(server, now)?;
    let entry = registered.entry();
    let view = server.access.view.load();
    if let Verdict::Deny(cause) = view.verdict(&entry.principal, now.millis()) {
        return Err(Refused::denied(cause));
    }
    // The order matters: a sweep that shuts the gate after this counts the session as cut.
    entry.admit();
    match entry.gate.shut_by() {
        None => Ok(view.revision().0),
        Some(why) => Err(Refused::new(ReasonCode::NotAuthorized, why.name())),
    }
}

/// Identifies a client from its transport handshake.
pub(super) async fn principal(access: &Access, evidence: &Evidence) -> Result<Principal, Refused> {
    let (fingerprint, not_after, candidate) = match evidence {
        Evidence::Anonymous => {
            let tenant = TenantName::default();
            let credential = Credential::Anonymous;
            return Ok(Principal { tenant, device: None, credential, secret: None });
        }
        Evidence::Invalid(CertificateError::Expired) => return Err(Refused::denied(Cause::Expired)),
        Evidence::Invalid(_) => return Err(Refused::new(ReasonCode::NotAuthorized, "certificate not valid")),
        Evidence::Vouched(principal) => return Ok(principal.clone()),
        Evidence::Leaf { fingerprint, not_after, candidate } => (*fingerprint, *not_after, candidate),
    };
    // Skip the lookup for a certificate that is known to be denied, because rejected clients retry
    // immediately and indefinitely. A certificate that may be awaiting approval still needs a lookup, whose
    // result is cached.
    if let Some(denial) = access.view.load().denied(&fingerprint)
        && (denial.state != State::Suspended || candidate.is_none())
    {
        return Err(denied(denial.state));
    }
    let now = clock::now();
    if not_after < now.millis() {
        return Err(Refused::denied(Cause::Expired));
    }
    let mut found = access.lookups.find(fingerprint, now.boot).await;
    if let (Ok(Found::Unknown), Some(candidate)) = (&found, candidate) {
        found = access.lookups.introduce(fingerprint, candidate.judge(now.millis()), now.boot).await;
    }
    match found.map_err(login::no_answer)? {
        Found::Registered(principal) => Ok(principal),
        Found::Denied(state) => Err(denied(state)),
        Found::AwaitsApproval { tenant, device, id } => {
            let text = format!("awaiting approval; `revoqctl certificate reactivate {id}` approves it");
            Err(Refused { device: Some((tenant, device)), ..Refused::with_remedy(text) })
        }
        Found::NotTaken { why, device } => Err(Refused { device, ..Refused::with_remedy(why) }),
        Found::Unknown => Err(Refused::new(ReasonCode::NotAuthorized, "certificate not registered")),
    }
}

fn denied(state: State) -> Refused {
    Refused::denied(Cause::Certificate(state))
}

/// Generates an ID for a client that lets the server assign one (MQTT 5.0 section 3.1.3.1).
pub(super) fn new_client_id() -> Result<ClientId, Refused> {
    let id = format!("revoq-{:032x}", rand::random::<u128>());
    ClientId::try_from(Bytes::from(id))
        .map_err(|_| Refused::new(ReasonCode::UnspecifiedError, "cannot generate a client ID"))
}
