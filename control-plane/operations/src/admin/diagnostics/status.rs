//! Explains a client's connection status in one sentence.

use std::collections::BTreeSet;

use revoq_api::view::{plural, time_span};
use revoq_credentials::{AdmissionVerdict, Cause, DeviceCredential, RejectionCause, State};
use revoq_proto::v1;

use super::command;
use super::problems::{
    after_disconnect, after_refusal, awaits_approval, cause_of, cause_of_disconnect, problem,
};
use super::remedies::{is_denied_in_handshake, is_lifted};

type Verdicts<'a> = &'a [(DeviceCredential, AdmissionVerdict)];

const UNIDENTIFIED: &str = "No responding broker node remembers an attempt. If the client is trying, look for its address in \
    `revoqctl session refused`, as an administrator of the cluster and without a tenant.";

/// A client's connection status.
#[derive(Default)]
pub(super) struct ConnectionStatus {
    pub(super) text: String,
    /// Why the client is offline.
    pub(super) cause: Option<v1::Cause>,
    /// The problem that keeps it offline.
    pub(super) problem: Option<v1::ClientProblem>,
}

impl From<String> for ConnectionStatus {
    fn from(text: String) -> ConnectionStatus {
        ConnectionStatus { text, ..ConnectionStatus::default() }
    }
}

fn offline(cause: impl Into<v1::Cause>, because: &str, next_step: &str) -> ConnectionStatus {
    let cause = cause.into();
    ConnectionStatus {
        text: format!("Not connected: {because}."),
        problem: problem(cause.clone(), because, next_step),
        cause: Some(cause),
    }
}

/// `device` is the device's state, or `None` for an anonymous client.
pub(super) fn explain(
    client: &v1::ClientName,
    device: Option<State>,
    verdicts: Verdicts<'_>,
    facts: &v1::Diagnosis,
) -> ConnectionStatus {
    if let Some(session) = facts.connections.first().and_then(|newest| newest.session.as_ref()) {
        let since = time_span(facts.time_ms.saturating_sub(session.connected_ms));
        let more = match facts.connections_count {
            0 | 1 => String::new(),
            total => format!(", with {} in the cluster", plural(total, "session")),
        };
        return format!("Connected to {} for {since}{more}.", session.node_name).into();
    }
    if facts.is_connected {
        return "Connected to a broker node that does not respond, according to the message log."
            .to_owned()
            .into();
    }
    let is_new = facts.history.first().is_some_and(awaits_approval);
    let denied = device.and_then(|state| denial(client, state, verdicts, is_new));
    denied.unwrap_or_else(|| last_attempt(client, device.map(|_| verdicts), facts))
}

/// Returns the status if no credential of the device would be accepted. `is_new` says that a
/// suspended certificate awaits approval.
fn denial(
    client: &v1::ClientName,
    state: State,
    verdicts: Verdicts<'_>,
    is_new: bool,
) -> Option<ConnectionStatus> {
    let mut denials = Vec::new();
    for (credential, verdict) in verdicts {
        let AdmissionVerdict::Deny(cause) = verdict else { return None };
        denials.push((credential, *cause));
    }
    let texts: BTreeSet<_> =
        denials.iter().map(|(credential, cause)| denial_text(credential, *cause, is_new)).collect();
    let because = match state {
        State::Active if texts.is_empty() => "it has no certificate, password or token yet".to_owned(),
        State::Active => Vec::from_iter(texts).join("; "),
        // A denied device denies all its credentials.
        state => format!("the device is {state}"),
    };
    let remedy = denials.iter().find_map(|(credential, cause)| remedy(credential, *cause, is_new));
    let next_step = match (state, remedy) {
        (State::Suspended, _) => {
            format!("`revoqctl audit list` shows who suspended it. To undo that, run `{}`.", command("device reactivate", client))
        }
        (State::Active, Some(remedy)) => remedy,
        (State::Active, None) => "Give it a new certificate, password or token.".to_owned(),
        _ => "A revocation is permanent. Delete the device or choose another name, and give it a new credential.".to_owned(),
    };
    let cause = match (state, denials.first()) {
        (State::Active, None) => Cause::NoCredential,
        (State::Active, Some(_)) if is_new => Cause::AwaitingApproval { certificate: None },
        (State::Active, Some((_, cause))) => Cause::from(*cause),
        _ => RejectionCause::Device(state).into(),
    };
    Some(offline(cause, &because, &next_step))
}

/// Returns how a denied credential can be made to work again, if it can.
fn remedy(credential: &DeviceCredential, cause: RejectionCause, is_new: bool) -> Option<String> {
    use RejectionCause::{Authority, Certificate, JwtIssuer, Password, Predecessor, Tenant, Token};
    let noun = match (cause, credential) {
        (Certificate(State::Suspended), DeviceCredential::Certificate(own)) => {
            let verb = if is_new { "approve" } else { "reactivate" };
            return Some(format!("To {verb} it, run `revoqctl certificate {verb} {}`.", own.id));
        }
        (Authority(State::Suspended) | Predecessor(State::Suspended), DeviceCredential::Certificate(own)) => {
            return Some(format!(
                "`revoqctl certificate explain {}` names the authority. Reactivate it to undo that.",
                own.id
            ));
        }
        (RejectionCause::NotYetValid, _) => {
            return Some("Check the clock of its issuer, or wait.".to_owned());
        }
        (RejectionCause::CertificateRequired, _) => {
            return Some("Give it a certificate, or set `anonymous` to `refuse` and then `client_certificate` to `optional`.".to_owned());
        }
        (Password(State::Suspended), _) => "password",
        (Token(State::Suspended), _) => "token",
        (JwtIssuer(State::Suspended), _) => "JWT issuer",
        (Tenant(State::Suspended), _) => "tenant",
        _ => return None,
    };
    Some(format!("`revoqctl audit list` shows who suspended the {noun}. Reactivate it to undo that."))
}

fn denial_text(credential: &DeviceCredential, cause: RejectionCause, is_new: bool) -> String {
    let noun = match credential {
        DeviceCredential::Certificate(_) => "certificate",
        DeviceCredential::Password(_) => "password",
        DeviceCredential::Token(_) => "token",
        DeviceCredential::Jwt(_) => "JWT",
    };
    match cause {
        RejectionCause::Certificate(State::Suspended) if is_new => {
            "its certificate awaits approval".to_owned()
        }
        RejectionCause::Certificate(state)
        | RejectionCause::Password(state)
        | RejectionCause::Jwt(state)
        | RejectionCause::Token(state) => {
            format!("its {noun} is {state}")
        }
        RejectionCause::Authority(state) => format!("an authority in its certificate chain is {state}"),
        RejectionCause::AuthorityUnknown => "an authority in its certificate chain is deleted".to_owned(),
        RejectionCause::Predecessor(state) => {
            format!("its certificate was obtained with one whose authority is {state}")
        }
        RejectionCause::Device(_)
        | RejectionCause::Unrecorded
        | RejectionCause::JwtIssuer(_)
        | RejectionCause::JwtWithdrawn => cause.to_string(),
        RejectionCause::Tenant(state) => format!("its tenant is {state}"),
        RejectionCause::NotYetValid => "its certificate is not valid yet".to_owned(),
        RejectionCause::Expired | RejectionCause::TokenExpired => format!("its {noun} has expired"),
        RejectionCause::UnusableKey(key) => format!("its certificate has an unsupported key ({key})"),
        RejectionCause::CertificateRequired | RejectionCause::CredentialRequired => {
            format!("a certificate is required in addition to its {noun}")
        }
    }
}

/// Explains why a client is offline although it would be authenticated.
fn last_attempt(
    client: &v1::ClientName,
    verdicts: Option<Verdicts<'_>>,
    facts: &v1::Diagnosis,
) -> ConnectionStatus {
    let ago = |time: u64| time_span(facts.time_ms.saturating_sub(time));
    let used = verdicts
        .into_iter()
        .flatten()
        .filter_map(|(credential, _)| credential.last_used())
        .max()
        .map(|time| time.0);
    let ended = facts.last_disconnect.as_ref().map(|last| last.time_ms).or(used);
    let latest = |kind: &str, reason: &str| {
        facts.history.iter().find(|event| {
            event.kind == kind && event.reason.starts_with(reason) && Some(event.last_ms) > ended
        })
    };
    match (latest("refused", ""), latest("denied", "connect"), &facts.last_disconnect, used) {
        (Some(refused), ..) if verdicts.is_some_and(|verdicts| is_lifted(refused, verdicts)) => offline(
            Cause::Reactivated,
            &format!(
                "it was refused {} ago, but has been approved or reactivated since",
                ago(refused.last_ms)
            ),
            "Wait for the client's next attempt, or make it reconnect.",
        ),
        (Some(refused), ..) => {
            let cause = cause_of(refused);
            let more = denied_certificates(refused, verdicts);
            let because = format!("it was refused {} ago ({}){more}", ago(refused.last_ms), refused.reason);
            let next_step = after_refusal(client, &refused.known_cause());
            offline(cause, &because, &next_step)
        }
        (_, Some(denied), ..) => offline(
            cause_of(denied),
            &format!("it was refused {} ago ({})", ago(denied.last_ms), denied.detail),
            "",
        ),
        (_, _, Some(last), _) => {
            let cause = last.known_cause();
            let (because, next_step) = after_disconnect(&last.reason, &last.detail, &cause);
            offline(
                cause_of_disconnect(&last.reason, &cause),
                &format!("its connection ended {} ago, because {because}", ago(last.time_ms)),
                next_step,
            )
        }
        (.., Some(used)) => offline(
            Cause::NoAttempt,
            &format!(
                "its credentials are valid and were last used {} ago, or up to an hour later",
                ago(used)
            ),
            UNIDENTIFIED,
        ),
        _ if verdicts.is_some() => {
            offline(Cause::NoAttempt, "its credentials are valid but have never been used", UNIDENTIFIED)
        }
        _ => offline(
            Cause::NoAttempt,
            "no broker node remembers an anonymous client with this ID",
            &format!(
                "No client of tenant {} is connected with this ID. An offline client with a credential is diagnosed by the name of its device. {UNIDENTIFIED}",
                client.tenant
            ),
        ),
    }
}

/// A TLS handshake reports only that a certificate is denied, so this returns a clause that says in which way.
fn denied_certificates(refused: &v1::ClientEvent, verdicts: Option<Verdicts<'_>>) -> String {
    let states = verdicts.into_iter().flatten().filter_map(|(_, verdict)| match verdict {
        AdmissionVerdict::Deny(RejectionCause::Certificate(state)) if is_denied_in_handshake(refused) => {
            Some(format!("; it has a {state} certificate"))
        }
        _ => None,
    });
    BTreeSet::from_iter(states).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{Fingerprint, Millis, Revision, Status, TenantName, Token};

    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    fn token(verdict: AdmissionVerdict, last_used: Option<u64>) -> (DeviceCredential, AdmissionVerdict) {
        let token = Token {
            fingerprint: Fingerprint([1; 32]),
            tenant: TenantName::default(),
            device: "pump".parse().expect("a name"),
            not_after: None,
            status: Status::ACTIVE,
            created: Millis(0),
            first_used: None,
            last_used: last_used.map(Millis),
            revision: Revision(1),
        };
        (DeviceCredential::Token(Box::new(token)), verdict)
    }

    fn cause(state: State, verdicts: Verdicts<'_>, facts: v1::Diagnosis) -> String {
        let ConnectionStatus { text: status, problem, .. } =
            explain(&Default::default(), Some(state), verdicts, &v1::Diagnosis { time_ms: NOW, ..facts });
        assert!(problem.is_some(), "{status} has no next step");
        status.strip_prefix("Not connected: ").expect("the prefix is present").to_owned()
    }

    #[test]
    fn an_offline_device_is_explained_by_its_verdicts() {
        let denied = |cause| token(AdmissionVerdict::Deny(cause), None);
        let revoked = denied(RejectionCause::Token(State::Revoked));
        let valid = |used| token(AdmissionVerdict::Allow, used);
        assert_eq!(cause(State::Suspended, &[], Default::default()), "the device is suspended.");
        for (verdicts, expected) in [
            (vec![], "it has no certificate, password or token yet."),
            (vec![denied(RejectionCause::NotYetValid)], "its certificate is not valid yet."),
            (
                vec![revoked.clone(), denied(RejectionCause::TokenExpired)],
                "its token has expired; its token is revoked.",
            ),
            (vec![valid(None), revoked], "its credentials are valid but have never been used."),
            (
                vec![valid(Some(NOW - 60_000))],
                "its credentials are valid and were last used 1m ago, or up to an hour later.",
            ),
        ] {
            assert_eq!(cause(State::Active, &verdicts, Default::default()), expected);
        }
    }

    #[test]
    fn a_denied_certificate_is_described_although_another_credential_is_valid() {
        let kind = "refused".to_owned();
        let reason = "certificate denied".to_owned();
        let typed_cause =
            Some(Cause::Denied { subject: "certificate".to_owned(), state: None, tenant: None }.into());
        let history =
            vec![v1::ClientEvent { kind, reason, typed_cause, last_ms: NOW - 5_000, ..Default::default() }];
        let revoked = AdmissionVerdict::Deny(RejectionCause::Certificate(State::Revoked));
        let verdicts = [token(revoked, None), token(AdmissionVerdict::Allow, None)];
        assert_eq!(
            cause(State::Active, &verdicts, v1::Diagnosis { history, ..Default::default() }),
            "it was refused 5s ago (certificate denied); it has a revoked certificate."
        );
    }

    #[test]
    fn a_refusal_that_has_been_lifted_is_not_advised_on() {
        let suspended = token(AdmissionVerdict::Deny(RejectionCause::Token(State::Suspended)), None);
        let valid = token(AdmissionVerdict::Allow, None);
        for refused in
            [Cause::denied("token", State::Suspended), Cause::AwaitingApproval { certificate: None }]
        {
            let kind = "refused".to_owned();
            let typed_cause = Some(refused.into());
            let history =
                vec![v1::ClientEvent { kind, typed_cause, last_ms: NOW - 5_000, ..Default::default() }];
            assert!(!is_lifted(&history[0], &[valid.clone(), suspended.clone()]));
            assert_eq!(
                cause(
                    State::Active,
                    std::slice::from_ref(&valid),
                    v1::Diagnosis { history, ..Default::default() }
                ),
                "it was refused 5s ago, but has been approved or reactivated since."
            );
        }
    }

    #[test]
    fn the_later_of_a_refusal_and_a_disconnect_is_the_cause() {
        let last = v1::LastDisconnect {
            time_ms: NOW - 60_000,
            reason: "keep_alive_timeout".into(),
            ..Default::default()
        };
        for (age, expected) in [
            (5_000, "it was refused 5s ago (wrong password)."),
            (90_000, "its connection ended 1m ago, because it missed its keep-alive."),
        ] {
            let kind = "refused".to_owned();
            let reason = "wrong password".to_owned();
            let history = vec![v1::ClientEvent { kind, reason, last_ms: NOW - age, ..Default::default() }];
            let facts = v1::Diagnosis { history, last_disconnect: Some(last.clone()), ..Default::default() };
            assert_eq!(cause(State::Active, &[token(AdmissionVerdict::Allow, None)], facts), expected);
        }
    }
}
