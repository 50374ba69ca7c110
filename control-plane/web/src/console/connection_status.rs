//! Explains a device's connection status in one sentence.

use revoq_api::view::{Refusal, Reported, SessionList, Timestamp, plural, time_span};
use revoq_credentials::{AdmissionVerdict, DeviceCredential, Millis, RejectionCause, State};

/// Returns whether the device is connected, and the explanation.
pub(super) fn explain_status(
    (device_state, verdicts): (&Reported<State>, &[(DeviceCredential, AdmissionVerdict)]),
    sessions: &SessionList,
    refused: Option<&Refusal>,
    now: Millis,
) -> (bool, String) {
    if let Some(session) = sessions.items.first() {
        let since = since(session.connected, now);
        let more = match sessions.total {
            0 | 1 => String::new(),
            total => format!(", with {} in the cluster", plural(total, "session")),
        };
        return (true, format!("Connected to {} for {since}{more}.", session.node_name));
    }
    (false, format!("Not connected: {}.", reason(device_state, verdicts, refused, now)))
}

fn reason(
    device_state: &Reported<State>,
    verdicts: &[(DeviceCredential, AdmissionVerdict)],
    refused: Option<&Refusal>,
    now: Millis,
) -> String {
    let denial = |(credential, verdict): &(DeviceCredential, AdmissionVerdict)| match verdict {
        AdmissionVerdict::Allow => None,
        AdmissionVerdict::Deny(cause) => Some(denial_text(credential, *cause)),
    };
    let Some(mut denials) = verdicts.iter().map(denial).collect::<Option<Vec<_>>>() else {
        return explain_offline(verdicts, refused, now);
    };
    // A denied device denies all its credentials, so report the device's state alone.
    if *device_state != State::Active {
        return format!("the device is {device_state}");
    }
    denials.sort();
    denials.dedup();
    if denials.is_empty() {
        "it has no certificate, password or token yet".to_owned()
    } else {
        denials.join("; ")
    }
}

fn denial_text(credential: &DeviceCredential, cause: RejectionCause) -> String {
    let noun = match credential {
        DeviceCredential::Certificate(_) => "certificate",
        DeviceCredential::Password(_) => "password",
        DeviceCredential::Token(_) => "token",
        DeviceCredential::Jwt(_) => "JWT",
    };
    match cause {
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

/// Explains why a device is offline although one of its credentials would be accepted.
fn explain_offline(
    verdicts: &[(DeviceCredential, AdmissionVerdict)],
    refused: Option<&Refusal>,
    now: Millis,
) -> String {
    let last_used = Timestamp(verdicts.iter().filter_map(|(credential, _)| credential.last_used()).max());
    match refused {
        Some(refused) if refused.time > last_used => {
            format!("it was refused {} ago ({})", since(refused.time, now), refused.cause)
        }
        _ if last_used.0.is_none() => "its credentials are valid but have never been used".to_owned(),
        _ => format!("its credentials are valid and were last used {} ago", since(last_used, now)),
    }
}

fn since(time: Timestamp, now: Millis) -> String {
    time_span(now.0.saturating_sub(time.0.unwrap_or(now).0))
}

#[cfg(test)]
mod tests {
    use revoq_api::view::Session;
    use revoq_credentials::{Fingerprint, Revision, Status, TenantName, Token};
    use revoq_proto::v1;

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

    fn says(
        state: State,
        verdicts: &[(DeviceCredential, AdmissionVerdict)],
        refused: Option<&Refusal>,
    ) -> String {
        let none = SessionList { total: 0, missing: Vec::new(), items: Vec::new() };
        let (connected, text) =
            explain_status((&Reported::Known(state), verdicts), &none, refused, Millis(NOW));
        assert!(!connected);
        text.strip_prefix("Not connected: ").expect("the prefix is present").to_owned()
    }

    #[test]
    fn an_offline_device_is_explained_by_its_verdicts() {
        let denied = |cause| token(AdmissionVerdict::Deny(cause), None);
        let (revoked, expired) =
            (denied(RejectionCause::Token(State::Revoked)), denied(RejectionCause::TokenExpired));
        assert_eq!(says(State::Suspended, &[], None), "the device is suspended.");
        assert_eq!(says(State::Active, &[], None), "it has no certificate, password or token yet.");
        assert_eq!(says(State::Active, std::slice::from_ref(&revoked), None), "its token is revoked.");
        assert_eq!(
            says(State::Active, &[denied(RejectionCause::NotYetValid)], None),
            "its certificate is not valid yet."
        );
        let both = [expired, revoked.clone()];
        assert_eq!(says(State::Active, &both, None), "its token has expired; its token is revoked.");
        let unused = [token(AdmissionVerdict::Allow, None), revoked];
        assert_eq!(says(State::Active, &unused, None), "its credentials are valid but have never been used.");
        let used = [token(AdmissionVerdict::Allow, Some(NOW - 60_000))];
        assert_eq!(says(State::Active, &used, None), "its credentials are valid and were last used 1m ago.");
        let refused = |time_ms| v1::Refusal { time_ms, cause: "bad topic".to_owned(), ..Default::default() };
        let late = Refusal::from(refused(NOW - 5_000));
        assert_eq!(says(State::Active, &used, Some(&late)), "it was refused 5s ago (bad topic).");
        let early = Refusal::from(refused(NOW - 90_000));
        assert_eq!(
            says(State::Active, &used, Some(&early)),
            "its credentials are valid and were last used 1m ago."
        );
    }

    #[test]
    fn the_status_of_a_connected_device_names_its_node() {
        let session =
            v1::Session { node_name: "b1".to_owned(), connected_ms: NOW - 61_000, ..Default::default() };
        let items = vec![Session::from(session)];
        let sessions = |total| SessionList { total, missing: Vec::new(), items: items.clone() };
        let says = |total| {
            explain_status((&Reported::Known(State::Active), &[]), &sessions(total), None, Millis(NOW)).1
        };
        assert_eq!(says(1), "Connected to b1 for 1m 1s.");
        assert_eq!(says(3), "Connected to b1 for 1m 1s, with 3 sessions in the cluster.");
    }
}
