//! Authentication by the username and password fields of CONNECT, which hold a password or a token.

use revoq_credentials::{Anonymous, Cause, DeviceName, Principal, Secret, SecretKind, TenantName};
use revoq_mqtt::{ClientId, ReasonCode, Text};
use revoq_session::ConnectRequest;

use super::Server;
use super::admission::Refused;
use crate::access::{KnownPassword, KnownToken, NoAnswer, Proof, User};
use crate::clock;
use crate::transport::{Arrival, network};

/// How a client authenticates, in addition to any certificate that it presented.
pub(super) enum Saying {
    /// With the username and password in CONNECT, if any.
    InConnect,
    /// With enhanced authentication.
    Proven(KnownPassword),
    /// With a token in the first topic, or `None` if that topic has no token.
    InTopic(Option<String>),
}

/// A verified password or token, with its owner and any restriction on its use.
#[derive(Debug)]
pub(super) struct Said {
    tenant: TenantName,
    device: DeviceName,
    secret: Secret,
    /// The only client identifier that may use it.
    client_id: Option<String>,
}

impl From<KnownPassword> for Said {
    fn from(known: KnownPassword) -> Said {
        let KnownPassword { tenant, device, fingerprint, client_id, .. } = known;
        let secret = Secret { kind: SecretKind::Password, fingerprint, not_after: None };
        Said { tenant, device, secret, client_id }
    }
}

impl From<KnownToken> for Said {
    fn from(known: KnownToken) -> Said {
        let KnownToken { tenant, device, fingerprint, not_after } = known;
        let secret = Secret { kind: SecretKind::Token, fingerprint, not_after };
        Said { tenant, device, secret, client_id: None }
    }
}

impl Said {
    /// Combines this login with the identity from the handshake. Without a certificate, the login identifies
    /// the client. With one, both must belong to the same device.
    pub(super) fn beside(self, shown: Principal, client_id: Option<&ClientId>) -> Result<Principal, Refused> {
        let Said { tenant, device, secret, client_id: bound } = self;
        let what = match secret.kind {
            SecretKind::Password => "the password",
            SecretKind::Token => "the token",
        };
        if shown.device.is_some_and(|shown_device| (&shown.tenant, &shown_device) != (&tenant, &device)) {
            let text = format!("{what} and the certificate belong to different devices");
            return Err(Refused::new(ReasonCode::NotAuthorized, text));
        }
        if bound.is_some() && bound.as_deref() != client_id.map(ClientId::as_str) {
            let text = format!("{what} is bound to a different client ID");
            return Err(Refused::new(ReasonCode::ClientIdentifierNotValid, text));
        }
        Ok(Principal { tenant, device: Some(device), credential: shown.credential, secret: Some(secret) })
    }
}

/// Verifies the credentials in CONNECT. Returns `None` if there are none or they are ignored. If they are
/// invalid, the client is rejected, and `owner` is set to their device if known.
pub(super) async fn said(
    server: &Server,
    arrival: &Arrival,
    shown: &Principal,
    request: &ConnectRequest,
    who: &mut Option<(TenantName, DeviceName)>,
) -> Result<Option<Said>, Refused> {
    let access = &server.access;
    if access.view.load().settings().anonymous == Anonymous::Unchecked {
        return Ok(None);
    }
    let username = request.username.as_ref().map(Text::as_str).unwrap_or_default();
    if username.is_empty() {
        // Like an unknown username, a password without a username is ignored if the client has a certificate.
        return match &request.password {
            Some(password) if !password.is_empty() && shown.device.is_none() => {
                Err(wrong("password sent without a username"))
            }
            _ => Ok(None),
        };
    }
    let user = access.lookups.find_user(&shown.tenant, username, clock::now().boot).await;
    let user = user.map_err(no_answer)?;
    *who = who.take().or_else(|| user.device());
    match &*user {
        User::Password(known) => {
            check(server, arrival, known, request).await?;
            Ok(Some(known.clone().into()))
        }
        User::Token(known) => Ok(Some(known.clone().into())),
        // Many clients put an arbitrary value in the username field.
        User::Unknown if shown.device.is_some() => Ok(None),
        User::Unknown => {
            server.metrics.authentications.unknown.inc();
            Err(wrong("unknown username or token"))
        }
    }
}

/// Verifies a token taken from a topic.
pub(super) async fn token(
    server: &Server,
    token: Option<&str>,
    who: &mut Option<(TenantName, DeviceName)>,
) -> Result<Said, Refused> {
    let unknown = |text: &str| Refused::new(ReasonCode::NotAuthorized, text);
    let token = token.ok_or_else(|| unknown("the first topic contains no token"))?;
    let user = server.access.lookups.find_user(&TenantName::default(), token, clock::now().boot).await;
    match &*user.map_err(no_answer)? {
        User::Token(known) => {
            *who = Some((known.tenant.clone(), known.device.clone()));
            Ok(known.clone().into())
        }
        User::Password(_) | User::Unknown => {
            server.metrics.authentications.unknown.inc();
            Err(unknown("the token in the first topic is unknown"))
        }
    }
}

async fn check(
    server: &Server,
    arrival: &Arrival,
    known: &KnownPassword,
    request: &ConnectRequest,
) -> Result<(), Refused> {
    let password = request.password.clone().unwrap_or_default();
    let network = network(arrival.address.ip());
    // Skip verification for a password that is known to be denied, because rejected clients retry immediately
    // and indefinitely.
    if let Some(denial) = server.access.view.load().denied(&known.fingerprint) {
        return Err(Refused::denied(Cause::Password(denial.state)));
    }
    judged(server, server.access.proofs.check(known.fingerprint, &known.verifier, &password, network).await)
}

/// Counts the outcome of a password check and converts it to a result.
pub(super) fn judged(server: &Server, proof: Proof) -> Result<(), Refused> {
    let authentications = &server.metrics.authentications;
    match proof {
        Proof::Right => {
            authentications.proven.inc();
            Ok(())
        }
        Proof::Wrong => {
            authentications.wrong.inc();
            Err(wrong("wrong password"))
        }
        Proof::TooMany(wait) => {
            server.metrics.limits.guesses.inc();
            let text = format!("too many wrong passwords; try again in {} s", wait.as_secs() + 1);
            Err(Refused::new(ReasonCode::QuotaExceeded, text))
        }
    }
}

fn wrong(text: &str) -> Refused {
    Refused::new(ReasonCode::BadUserNameOrPassword, text)
}

pub(super) fn no_answer(no_answer: NoAnswer) -> Refused {
    match no_answer {
        NoAnswer::Busy => Refused::new(ReasonCode::ServerBusy, "too many credential lookups in progress"),
        NoAnswer::Unavailable => {
            Refused::new(ReasonCode::ServerUnavailable, "the control plane is unreachable")
        }
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{Credential, Fingerprint, Millis, Verifier};

    use super::*;

    fn password(client_id: Option<&str>) -> KnownPassword {
        KnownPassword {
            tenant: "acme".parse().expect("a name"),
            device: "pump".parse().expect("a name"),
            fingerprint: Fingerprint([7; 32]),
            verifier: Verifier::new(vec![1; 16], 4_096, [2; 32], [3; 32]).expect("in range"),
            client_id: client_id.map(str::to_owned),
        }
    }

    fn shown(tenant: &str, device: Option<&str>) -> Principal {
        let credential = match device {
            None => Credential::Anonymous,
            Some(_) => Credential::Certificate {
                fingerprint: Fingerprint([8; 32]),
                twin: None,
                authority: None,
                chain: None,
                not_before: Millis(0),
                not_after: Millis(9),
            },
        };
        let device = device.map(|device| device.parse().expect("a name"));
        Principal { tenant: tenant.parse().expect("a name"), device, credential, secret: None }
    }

    #[test]
    fn a_password_identifies_the_device_and_must_match_the_certificate() {
        let alone = Said::from(password(None)).beside(shown("default", None), None).expect("a password alone should be accepted");
        assert_eq!(alone.fingerprints().collect::<Vec<_>>(), [Fingerprint([7; 32])]);
        assert_eq!((alone.tenant.as_str(), alone.credential), ("acme", Credential::Anonymous));
        let beside = Said::from(password(None)).beside(shown("acme", Some("pump")), None).expect("both name the same device");
        let fingerprints: Vec<_> = beside.fingerprints().collect();
        assert_eq!(fingerprints, [Fingerprint([8; 32]), Fingerprint([7; 32])]);
        for (tenant, device) in [("acme", "valve"), ("default", "pump")] {
            let refused = Said::from(password(None)).beside(shown(tenant, Some(device)), None);
            assert_eq!(refused.expect_err("another device").reason, ReasonCode::NotAuthorized);
        }
    }

    #[test]
    fn a_password_may_be_bound_to_a_client_id() {
        let of = |client_id: Option<&str>| {
            let client_id = client_id.map(|id| id.parse::<ClientId>().expect("a client id"));
            Said::from(password(Some("mine"))).beside(shown("default", None), client_id.as_ref())
        };
        of(Some("mine")).expect("the bound client ID");
        for other in [Some("yours"), None] {
            let refused = of(other).expect_err("a different client ID");
            assert_eq!(refused.reason, ReasonCode::ClientIdentifierNotValid);
        }
    }
}
