//! Recovers the causes of the disconnects and findings that releases 0.5.0 to 0.7.0 stored only as text.

use revoq_credentials::Cause;
use revoq_credentials::cause::DeniedRequest;

/// Returns the cause that the detail of a disconnect describes.
pub(crate) fn disconnect(detail: &str) -> Option<Cause> {
    Some(match detail {
        "the packet exceeds the maximum packet size" => Cause::PacketTooLarge,
        "a wildcard in a topic name" => Cause::WildcardInTopic,
        _ if detail.starts_with("TLS alert") => Cause::TlsAlert { failure: None },
        _ => match detail.strip_prefix("throttled by ")? {
            "the tenant's rate quota" => Cause::RateQuota,
            limit if limit.starts_with("limit ") => Cause::LimitRate { limit: limit.to_owned() },
            _ => Cause::NodeRate,
        },
    })
}

/// Returns the request in the evidence of denials. It is searched from the end, because the client chooses the topic.
pub(crate) fn denied_request(evidence: &str) -> Option<DeniedRequest> {
    let (start, detail) = evidence.rsplit_once("` (")?;
    let request = start.split_once('`').map_or("", |(_, request)| request);
    let (action, topic) = request.split_once(' ').unwrap_or((request, ""));
    let cause = denial(detail.strip_suffix(").").unwrap_or(detail));
    Some(DeniedRequest { cause, action: action.to_owned(), topic: topic.to_owned() })
}

fn denial(detail: &str) -> Cause {
    if let Some((policy, statement)) = detail.strip_prefix("policy ").and_then(|rest| rest.split_once(": `"))
    {
        let statement = statement.strip_suffix('`').unwrap_or(statement);
        return Cause::Statement { policy: policy.to_owned(), statement: statement.to_owned() };
    }
    if let Some(limit) = detail.strip_prefix("`limit connections ") {
        return limit.trim_end_matches('`').parse().map_or_default(|limit| Cause::LimitConnections { limit });
    }
    match detail {
        "no statement allows it" | "events need a statement that allows them" => Cause::NoStatement,
        "the limit on subscriptions or on topic levels" => Cause::LimitSubscriptions,
        "the topic is reserved" => Cause::ReservedTopic,
        "the topic has the token of another client" => Cause::ForeignToken,
        _ if detail.starts_with("`limit addresses`") => Cause::LimitAddresses,
        _ => Cause::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_cannot_forge_the_cause_of_a_stored_finding() {
        let found = denied_request("The last was `publish a` (other).` (no statement allows it).");
        let [action, topic] = ["publish", "a` (other)."].map(str::to_owned);
        assert_eq!(found, Some(DeniedRequest { cause: Cause::NoStatement, action, topic }));
    }
}
