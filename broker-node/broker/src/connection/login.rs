//! Authentication by the username and password fields of CONNECT, which hold a password or a token.

use bytes::Bytes;
use revoq_credentials::login::jwt::VerifiedJwt;
use revoq_credentials::settings::table;
use revoq_credentials::{
    AnonymousClientPolicy, Cause, DeviceName, Fingerprint, Principal, QualifiedDevice, RejectionCause,
    SecretCredential, SecretKind, TenantName,
};
use revoq_mqtt::{ClientId, ReasonCode, Text};
use revoq_session::ConnectRequest;

use super::MqttServer;
use super::rejection::ConnectRejection;
use crate::clock;
use crate::history::Explanation;
use crate::lookup::{LookupError, StoredPassword, StoredToken, UsernameLookupResult};
use crate::passwords::{LoginClient, PasswordVerdict};
use crate::transport::{PeerInfo, network};

/// How a client authenticates, in addition to any certificate that it presented.
pub(super) enum AuthMethod {
    /// With the username and password in CONNECT, if any.
    ConnectFields,
    /// With SCRAM in enhanced authentication.
    Enhanced(StoredPassword),
    /// With a JWT in enhanced authentication. It is not verified yet.
    Jwt(Bytes),
    /// With a token in the first topic, or `None` if that topic has no token.
    TopicToken(Option<String>),
}

/// A verified password or token, with its owner and any restriction on its use.
#[derive(Debug)]
pub(super) struct VerifiedLogin {
    tenant: TenantName,
    device: DeviceName,
    secret: SecretCredential,
    /// The only client identifier that may use it.
    client_id: Option<String>,
}

impl From<StoredPassword> for VerifiedLogin {
    fn from(known: StoredPassword) -> VerifiedLogin {
        let StoredPassword { tenant, device, fingerprint, client_id, .. } = known;
        let secret = SecretCredential { kind: SecretKind::Password, fingerprint, not_after: None };
        VerifiedLogin { tenant, device, secret, client_id }
    }
}

impl From<StoredToken> for VerifiedLogin {
    fn from(known: StoredToken) -> VerifiedLogin {
        let StoredToken { tenant, device, fingerprint, not_after } = known;
        let secret = SecretCredential { kind: SecretKind::Token, fingerprint, not_after };
        VerifiedLogin { tenant, device, secret, client_id: None }
    }
}

impl From<&VerifiedJwt> for VerifiedLogin {
    fn from(jwt: &VerifiedJwt) -> VerifiedLogin {
        VerifiedLogin {
            tenant: jwt.tenant.clone(),
            device: jwt.device.clone(),
            secret: jwt.into(),
            client_id: None,
        }
    }
}

impl VerifiedLogin {
    /// Combines this login with the identity from the handshake. Without a certificate, the login identifies
    /// the client. With a certificate, the login and the certificate must belong to the same device.
    pub(super) fn combine_with(
        self,
        presented: Principal,
        client_id: Option<&ClientId>,
    ) -> Result<Principal, ConnectRejection> {
        let VerifiedLogin { tenant, device, secret, client_id: bound } = self;
        let what = match secret.kind {
            SecretKind::Password => "the password",
            SecretKind::Token => "the token",
            SecretKind::Jwt(_) => "the JWT",
        };
        if presented
            .device
            .is_some_and(|presented_device| (&presented.tenant, &presented_device) != (&tenant, &device))
        {
            let text = format!("{what} and the certificate belong to different devices");
            return Err(ConnectRejection::new(ReasonCode::NotAuthorized, text));
        }
        if bound.is_some() && bound.as_deref() != client_id.map(ClientId::as_str) {
            let text = format!("{what} is bound to a different client ID");
            return Err(ConnectRejection::new(ReasonCode::ClientIdentifierNotValid, text));
        }
        Ok(Principal { tenant, device: Some(device), credential: presented.credential, secret: Some(secret) })
    }
}

/// Returns the username of CONNECT, without a query if its tenant ignores one. `presented` is the identity from the
/// handshake.
pub(super) fn username<'a>(
    server: &MqttServer,
    peer_info: &PeerInfo,
    presented: &Principal,
    request: &'a ConnectRequest,
) -> &'a str {
    let whole = request.username.as_ref().map_or_default(Text::as_str);
    let is_ignored = |name: &&str| {
        let tenant = tenant(presented, &peer_info.listener.qualify(name));
        server.access.view.load().is_on(&table::IGNORE_USERNAME_QUERY, &tenant)
    };
    before_query(whole).filter(is_ignored).unwrap_or(whole)
}

/// The tenant of the certificate, or else the one in `tenant/username`. A JWT never chooses its tenant, because
/// any tenant can claim to trust any issuer.
pub(super) fn tenant(presented: &Principal, username: &str) -> TenantName {
    let named = username.split_once('/').and_then(|(tenant, _)| tenant.parse().ok());
    named.filter(|_| presented.device.is_none()).unwrap_or_else(|| presented.tenant.clone())
}

/// Returns `kiosk` for `kiosk?SDK=Python`.
fn before_query(username: &str) -> Option<&str> {
    username.split_once('?').filter(|(_, query)| query.contains('=')).map(|(name, _)| name)
}

/// Verifies the credentials in CONNECT. Returns `None` if there are none or they are ignored. If the
/// credentials are invalid, the client is rejected, and `owner` is set to the device that owns them, if that
/// device is known.
pub(super) async fn verify_connect_fields(
    server: &MqttServer,
    peer_info: &PeerInfo,
    presented: &Principal,
    request: &ConnectRequest,
    owner: &mut Option<QualifiedDevice>,
) -> Result<Option<VerifiedLogin>, ConnectRejection> {
    let access = &server.access;
    if access.view.load().settings().anonymous == AnonymousClientPolicy::Unchecked {
        return Ok(None);
    }
    let username = username(server, peer_info, presented, request);
    if username.is_empty() {
        // Like an unknown username, a password without a username is ignored if the client has a certificate.
        return match &request.password {
            Some(password) if !password.is_empty() && presented.device.is_none() => {
                Err(bad_credentials("password sent without a username"))
            }
            _ => Ok(None),
        };
    }
    let username = peer_info.listener.qualify(username);
    let user = access.lookups.find_user(&presented.tenant, &username, clock::now().boot).await;
    let user = user.map_err(lookup_failure)?;
    *owner = owner.take().or_else(|| user.device());
    match &*user {
        UsernameLookupResult::Password(known) => {
            verify_password(server, peer_info, known, request).await?;
            Ok(Some(known.clone().into()))
        }
        UsernameLookupResult::Token(known) => Ok(Some(known.clone().into())),
        // Many clients put an arbitrary value in the username field.
        UsernameLookupResult::Unknown if presented.device.is_some() => Ok(None),
        UsernameLookupResult::Unknown => {
            server.metrics.authentications.unknown.inc();
            Err(ConnectRejection::explained(ReasonCode::BadUserNameOrPassword, unknown_username(&username)))
        }
    }
}

/// The username may be a token, so only a short tag of it is recorded, which tells the attempts of one client from others.
fn unknown_username(username: &str) -> Explanation {
    let [high, low, ..] = Fingerprint::of(username.as_bytes()).0;
    let cause = |setting: Option<&str>| Cause::UnknownUsername {
        username_tag: Some(format!("{high:02x}{low:02x}")),
        setting: setting.map(str::to_owned),
    };
    let summary = "unknown username or token";
    if before_query(username).is_none() {
        return Explanation::new(cause(None), summary);
    }
    let key = table::IGNORE_USERNAME_QUERY.key;
    Explanation::new(cause(Some(key)), summary).detailed(format_args!(
        "it ends in a query, such as ?SDK=Python. To ignore that, run `revoqctl setting set {key} on`"
    ))
}

/// Verifies a token taken from a topic.
pub(super) async fn verify_topic_token(
    server: &MqttServer,
    token: Option<&str>,
    owner: &mut Option<QualifiedDevice>,
) -> Result<VerifiedLogin, ConnectRejection> {
    let unknown = |text: &str| ConnectRejection::new(ReasonCode::NotAuthorized, text);
    let token = token.ok_or_else(|| unknown("the first topic contains no token"))?;
    let user = server.access.lookups.find_user(&TenantName::default(), token, clock::now().boot).await;
    match &*user.map_err(lookup_failure)? {
        UsernameLookupResult::Token(known) => {
            *owner = Some(QualifiedDevice::new(&known.tenant, &known.device));
            Ok(known.clone().into())
        }
        UsernameLookupResult::Password(_) | UsernameLookupResult::Unknown => {
            server.metrics.authentications.unknown.inc();
            Err(unknown("the token in the first topic is unknown").because(unknown_username(token).cause))
        }
    }
}

async fn verify_password(
    server: &MqttServer,
    peer_info: &PeerInfo,
    known: &StoredPassword,
    request: &ConnectRequest,
) -> Result<(), ConnectRejection> {
    let password = request.password.clone().unwrap_or_default();
    let client =
        LoginClient { network: network(peer_info.address.ip()), client_id: request.client_id.clone() };
    // Skip verification for a password that is known to be denied, because rejected clients retry immediately
    // and indefinitely.
    if let Some(denial) = server.access.view.load().denied(&known.fingerprint) {
        return Err(ConnectRejection::denied(RejectionCause::Password(denial.state)));
    }
    count_outcome(server, server.access.passwords.check(known, &password, client).await)
}

/// Counts the outcome of a password check and converts it to a result.
pub(super) fn count_outcome(server: &MqttServer, proof: PasswordVerdict) -> Result<(), ConnectRejection> {
    let authentications = &server.metrics.authentications;
    match proof {
        PasswordVerdict::Correct => {
            authentications.proven.inc();
            Ok(())
        }
        PasswordVerdict::Wrong => {
            authentications.wrong.inc();
            Err(bad_credentials("wrong password").because(Cause::WrongPassword))
        }
        PasswordVerdict::Busy => {
            server.metrics.limits.password_hashing.inc();
            Err(ConnectRejection::new(
                ReasonCode::ServerBusy,
                "too many passwords are waiting to be verified",
            ))
        }
        PasswordVerdict::Throttled(wait) => {
            server.metrics.limits.guesses.inc();
            let seconds = wait.as_secs() + 1;
            let cause = Cause::TooManyGuesses { retry_after_s: Some(seconds) };
            let why = Explanation::new(cause, "too many wrong passwords")
                .detailed(format_args!("try again in {seconds} s"));
            Err(ConnectRejection::explained(ReasonCode::QuotaExceeded, why))
        }
    }
}

fn bad_credentials(text: &str) -> ConnectRejection {
    ConnectRejection::new(ReasonCode::BadUserNameOrPassword, text)
}

pub(super) fn lookup_failure(lookup_failure: LookupError) -> ConnectRejection {
    match lookup_failure {
        LookupError::Busy => {
            ConnectRejection::new(ReasonCode::ServerBusy, "too many credential lookups in progress")
        }
        LookupError::Unavailable => {
            ConnectRejection::new(ReasonCode::ServerUnavailable, "the control plane is unreachable")
        }
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{Fingerprint, Millis, TransportCredential, Verifier};

    use super::*;

    fn password(client_id: Option<&str>) -> StoredPassword {
        StoredPassword {
            tenant: "acme".parse().expect("a name"),
            device: "pump".parse().expect("a name"),
            fingerprint: Fingerprint([7; 32]),
            verifier: Verifier::new(vec![1; 16], 4_096, [2; 32], [3; 32]).expect("in range"),
            client_id: client_id.map(str::to_owned),
        }
    }

    fn presented(tenant: &str, device: Option<&str>) -> Principal {
        let credential = match device {
            None => TransportCredential::Anonymous,
            Some(_) => TransportCredential::Certificate {
                fingerprint: Fingerprint([8; 32]),
                twin: None,
                authority: None,
                chain: None,
                position: None,
                not_before: Millis(0),
                not_after: Millis(9),
            },
        };
        let device = device.map(|device| device.parse().expect("a name"));
        Principal { tenant: tenant.parse().expect("a name"), device, credential, secret: None }
    }

    #[test]
    fn a_password_identifies_the_device_and_must_match_the_certificate() {
        let alone = VerifiedLogin::from(password(None))
            .combine_with(presented("default", None), None)
            .expect("a password alone should be accepted");
        assert_eq!(alone.fingerprints().collect::<Vec<_>>(), [Fingerprint([7; 32])]);
        assert_eq!((alone.tenant.as_str(), alone.credential), ("acme", TransportCredential::Anonymous));
        let combined = VerifiedLogin::from(password(None))
            .combine_with(presented("acme", Some("pump")), None)
            .expect("both name the same device");
        let fingerprints: Vec<_> = combined.fingerprints().collect();
        assert_eq!(fingerprints, [Fingerprint([8; 32]), Fingerprint([7; 32])]);
        for (tenant, device) in [("acme", "valve"), ("default", "pump")] {
            let refused =
                VerifiedLogin::from(password(None)).combine_with(presented(tenant, Some(device)), None);
            assert_eq!(refused.expect_err("another device").reason, ReasonCode::NotAuthorized);
        }
    }

    #[test]
    fn a_password_may_be_bound_to_a_client_id() {
        let of = |client_id: Option<&str>| {
            let client_id = client_id.map(|id| id.parse::<ClientId>().expect("a client id"));
            VerifiedLogin::from(password(Some("mine")))
                .combine_with(presented("default", None), client_id.as_ref())
        };
        of(Some("mine")).expect("the bound client ID");
        for other in [Some("yours"), None] {
            let refused = of(other).expect_err("a different client ID");
            assert_eq!(refused.reason, ReasonCode::ClientIdentifierNotValid);
        }
    }
}
