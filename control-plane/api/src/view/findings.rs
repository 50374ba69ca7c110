//! Filters and groups a list of findings, in the same way for every interface.

use std::collections::BTreeMap;

use revoq_credentials::Cause;
use revoq_proto::v1;

/// The most findings that one request returns.
pub const FINDINGS_MAX: u32 = 1_000;

/// Keeps the first `limit` findings of a kind, or of all kinds if `kind` is empty.
pub fn select_findings(
    mut list: v1::ListFindingsResponse,
    kind: &str,
    limit: u32,
) -> v1::ListFindingsResponse {
    list.findings.retain(|finding| kind.is_empty() || finding.kind == kind);
    list.has_more |= list.findings.len() > limit as usize;
    list.findings.truncate(limit as usize);
    list
}

/// Returns the first finding of each cause, with the other clients that have the same cause. Only denials can share a
/// cause.
pub fn findings_by_cause(findings: &[v1::Finding]) -> Vec<(&v1::Finding, Vec<&v1::ClientName>)> {
    let mut causes: Vec<(&v1::Finding, Vec<&v1::ClientName>)> = Vec::new();
    let mut positions = BTreeMap::new();
    for finding in findings {
        let tenant = finding.client.as_ref().map(|name| &name.tenant);
        let key = finding.typed_cause.as_ref().map(|cause| (tenant, Cause::from(cause)));
        let position = key.map_or(causes.len(), |key| *positions.entry(key).or_insert(causes.len()));
        match causes.get_mut(position) {
            Some((_, others)) => others.extend(finding.client.as_ref()),
            None => causes.push((finding, Vec::new())),
        }
    }
    causes
}

#[cfg(test)]
mod tests {
    use revoq_credentials::cause::DeniedRequest;

    use super::*;

    #[test]
    fn one_policy_mistake_is_one_entry_and_hides_no_clone() {
        let finding = |kind: &str, typed_cause: Option<v1::Cause>, last_ms| v1::Finding {
            client: Some(v1::ClientName::default()),
            kind: kind.to_owned(),
            typed_cause,
            last_ms,
            ..Default::default()
        };
        let mut findings = Vec::from_iter((0..105).map(|n| {
            let denied = DeniedRequest {
                cause: Cause::NoStatement,
                action: "publish".to_owned(),
                topic: format!("{n}"),
            };
            finding("policy_denials", Some(denied.into()), 3)
        }));
        findings.extend([
            finding("policy_denials", Some(Cause::ReservedTopic.into()), 2),
            finding("cloned_credential", None, 1),
        ]);
        findings.sort_by_key(v1::Finding::rank);
        let causes =
            findings_by_cause(&findings).into_iter().map(|(first, others)| (first.last_ms, others.len()));
        assert_eq!(Vec::from_iter(causes), [(1, 0), (3, 104), (2, 0)]);
        let list = v1::ListFindingsResponse { findings, ..Default::default() };
        for (kind, expected) in [("", (100, true)), ("cloned_credential", (1, false))] {
            let selected = select_findings(list.clone(), kind, 100);
            assert_eq!((selected.findings.len(), selected.has_more), expected);
        }
    }
}
