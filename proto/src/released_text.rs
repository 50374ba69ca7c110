//! Recovers a [`Cause`] from text that has none beside it: the messages of release 0.6.0 and earlier, and the disconnects
//! and findings in the message log. No other module may read a message of another process.

use revoq_credentials::State;

use crate::cause::{Cause, CauseCode, CauseField, NODE, OWN_SELECTION, SELECTION, SERIAL};
use crate::diagnostics::THROTTLED_BY;
use crate::v1::{ClientEvent, ClientReport, Finding, LastDisconnect, Refusal};

/// Completes the report of a broker node.
pub fn complete_report(report: &mut ClientReport) {
    report.history.iter_mut().for_each(complete_event);
    report.last_disconnect.iter_mut().for_each(complete_disconnect);
    report.findings.iter_mut().for_each(complete_finding);
}

/// Completes an event in a client's history.
pub fn complete_event(event: &mut ClientEvent) {
    event.typed_cause = event.typed_cause.take().or_else(|| match event.kind.as_str() {
        "refused" => Some(refusal(&event.reason)),
        "denied" => Some(denial(&event.detail)),
        "throttled" => Some(rate(&event.detail)),
        "disconnected" => disconnect(&event.detail),
        _ => None,
    });
}

fn complete_disconnect(last: &mut LastDisconnect) {
    last.typed_cause = last.typed_cause.take().or_else(|| disconnect(&last.detail));
}

/// Completes a refused client.
pub fn complete_refusal(refused: &mut Refusal) {
    refused.typed_cause.get_or_insert_with(|| refusal(&refused.cause));
}

/// Completes a finding. Its evidence is searched from the end, because the client chooses the topic.
pub fn complete_finding(finding: &mut Finding) {
    if finding.typed_cause.is_none()
        && finding.kind == "policy_denials"
        && let Some((start, detail)) = finding.evidence.rsplit_once("` (")
    {
        let request = start.split_once('`').map_or("", |(_, request)| request);
        let (action, topic) = request.split_once(' ').unwrap_or((request, ""));
        let cause = denial(detail.strip_suffix(").").unwrap_or(detail));
        finding.typed_cause = Some(cause.with(CauseField::Action, action).with(CauseField::Topic, topic));
    }
}

/// Returns the cause for which a replica does not register a certificate.
pub fn first_use(text: &str) -> Cause {
    refusal(text).with(CauseField::Summary, summary(text))
}

/// Returns the cause for which a client was refused.
pub fn refusal(text: &str) -> Cause {
    let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
    let states = [State::Suspended, State::Revoked, State::Deleted];
    let denied = |state: State| Some((summary(text).strip_suffix(&format!(" {state}"))?, state));
    if let Some((subject, state)) = states.into_iter().find_map(denied) {
        return Cause::denied(&subject.to_lowercase().replace(' ', "_"), state);
    }
    if let Some(rest) = text.strip_prefix("awaiting approval; `revoqctl certificate approve ") {
        return CauseCode::AwaitingApproval
            .with(CauseField::Certificate, rest.split('`').next().unwrap_or(rest));
    }
    Cause::from(match () {
        () if text == "certificate denied" => {
            return CauseCode::Denied.with(CauseField::Subject, "certificate");
        }
        () if has(&["by policy"]) => CauseCode::PolicyDenied,
        () if has(&["TLS alert"]) => CauseCode::TlsAlert,
        () if has(&["no signature", "after the handshake"]) => CauseCode::TlsAbandoned,
        () if has(&["too many wrong passwords"]) => CauseCode::TooManyGuesses,
        () if has(&["wrong password"]) => CauseCode::WrongPassword,
        () if has(&["unknown username"]) => CauseCode::UnknownUsername,
        () if has(&["certificate not registered"]) => CauseCode::NotRegistered,
        () if has(&["expired"]) => CauseCode::Expired,
        () if has(&["node", "message log", "control plane", "view", "lookups"]) => CauseCode::Unavailable,
        () => CauseCode::Other,
    })
}

fn summary(text: &str) -> &str {
    text.split(';').next().unwrap_or(text)
}

fn denial(detail: &str) -> Cause {
    if let Some((policy, statement)) = detail.strip_prefix("policy ").and_then(|rest| rest.split_once(": `"))
    {
        let statement = statement.strip_suffix('`').unwrap_or(statement);
        return CauseCode::Statement.with(CauseField::Policy, policy).with(CauseField::Statement, statement);
    }
    if let Some(limit) = detail.strip_prefix("`limit connections ") {
        return CauseCode::LimitConnections.with(CauseField::Limit, limit.trim_end_matches('`'));
    }
    Cause::from(match detail {
        "no statement allows it" | "events need a statement that allows them" => CauseCode::NoStatement,
        "the limit on subscriptions or on topic levels" => CauseCode::LimitSubscriptions,
        "the topic is reserved" => CauseCode::ReservedTopic,
        "the topic has the token of another client" => CauseCode::ForeignToken,
        _ if detail.starts_with("`limit addresses`") => CauseCode::LimitAddresses,
        _ => CauseCode::Other,
    })
}

fn rate(limit: &str) -> Cause {
    match limit {
        "the tenant's rate quota" => CauseCode::RateQuota.into(),
        _ if limit.starts_with("limit ") => CauseCode::LimitRate.with(CauseField::Limit, limit),
        _ => CauseCode::NodeRate.into(),
    }
}

/// Returns the cause that the detail of a disconnect describes.
pub fn disconnect(detail: &str) -> Option<Cause> {
    Some(match detail {
        "the packet exceeds the maximum packet size" => CauseCode::PacketTooLarge.into(),
        "a wildcard in a topic name" => CauseCode::WildcardInTopic.into(),
        _ if detail.starts_with("TLS alert") => CauseCode::TlsAlert.into(),
        _ => rate(detail.strip_prefix(THROTTLED_BY)?),
    })
}

/// Returns the cause of a replica's error.
pub fn error(message: &str) -> Option<Cause> {
    if let Some((what, value)) = message.strip_prefix("there is no ").and_then(|rest| rest.split_once(" `")) {
        let is_special = [SERIAL, SELECTION, OWN_SELECTION, NODE].contains(&what);
        return is_special.then(|| Cause::not_found(what, value.trim_end_matches('`')));
    }
    let (field, value) = message.split_once("` is not valid: ")?.0.split_once(" `")?;
    Some(Cause::invalid(field, value))
}

/// Returns the remedy in a replica's error for an invalid field.
pub fn remedy(message: &str) -> Option<String> {
    message.split_once("` is not valid: ").map(|(_, remedy)| remedy.to_owned())
}

#[cfg(test)]
mod tests {
    use revoq_credentials::RejectionCause;

    use super::*;

    #[test]
    fn the_texts_of_the_previous_release_have_their_causes() {
        let approval = CauseCode::AwaitingApproval.with(CauseField::Certificate, "0a");
        for (text, expected) in [
            ("password suspended", RejectionCause::Password(State::Suspended).into()),
            ("JWT issuer revoked", RejectionCause::JwtIssuer(State::Revoked).into()),
            ("authority suspended; authority a/b", RejectionCause::Authority(State::Suspended).into()),
            ("awaiting approval; `revoqctl certificate approve 0a` approves it", approval),
            ("too many wrong passwords; try again in 2 s", CauseCode::TooManyGuesses.into()),
        ] {
            assert_eq!(refusal(text), expected, "{text}");
        }
        assert_eq!(error("ttl `` is not valid: why"), Some(Cause::invalid("ttl", "")));
        assert_eq!(
            error("there is no broker node `7`").map(|cause| cause.kind()),
            Some(CauseCode::UnknownNode)
        );
    }

    #[test]
    fn a_topic_cannot_forge_the_cause_of_a_stored_finding() {
        let evidence = "The last was `publish a` (other).` (no statement allows it).".to_owned();
        let mut finding = Finding { kind: "policy_denials".to_owned(), evidence, ..Finding::default() };
        complete_finding(&mut finding);
        let expected = CauseCode::NoStatement.with(CauseField::Action, "publish");
        assert_eq!(finding.typed_cause, Some(expected.with(CauseField::Topic, "a` (other).")));
    }
}
