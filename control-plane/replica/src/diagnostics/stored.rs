//! Converts findings to and from their copies in the message log.

use revoq_message_log::findings::{LIFETIME_MS, StoredFinding};
use revoq_message_log::{Client, query};
use revoq_proto::diagnostics::FINDING_KINDS;
use revoq_proto::v1;
use revoq_rows::{ReadError, Reader};

/// Returns up to `limit` findings of each kind, for one tenant or for all.
pub fn list(
    log: &dyn Reader,
    tenant: Option<&str>,
    limit: usize,
    now: u64,
) -> Result<Vec<v1::Finding>, ReadError> {
    let all = query::findings(log, tenant, &FINDING_KINDS, limit)?;
    Ok(all.into_iter().filter_map(|stored| current(stored, now)).collect())
}

/// Returns the findings of one client.
pub fn of_client(log: &dyn Reader, name: &v1::ClientName, now: u64) -> Result<Vec<v1::Finding>, ReadError> {
    let client = Client { tenant: &name.tenant, device: &name.device, id: &name.client_id };
    let mut found = Vec::new();
    for kind in FINDING_KINDS {
        found.extend(query::finding(log, &client, kind)?.and_then(|stored| current(stored, now)));
    }
    Ok(found)
}

/// Returns the copy to store, unless the finding is too large.
pub(super) fn copy(finding: &v1::Finding) -> Option<StoredFinding> {
    let v1::Finding { client, kind, evidence, next_step, first_ms, last_ms, .. } = finding.clone();
    let v1::ClientName { tenant, device, client_id } = client?;
    let denial = finding.typed_cause.as_ref().map(Into::into);
    Some(StoredFinding { tenant, device, client_id, kind, evidence, next_step, first_ms, last_ms, denial })
        .filter(StoredFinding::fits)
}

fn current(stored: StoredFinding, now: u64) -> Option<v1::Finding> {
    let typed_cause = stored.denied_request().map(Into::into);
    let StoredFinding { tenant, device, client_id, kind, evidence, next_step, first_ms, last_ms, .. } =
        stored;
    let client = Some(v1::ClientName { tenant, device, client_id });
    let finding = v1::Finding {
        client,
        kind,
        evidence,
        next_step,
        first_ms,
        last_ms,
        typed_cause,
        ..Default::default()
    };
    (now < last_ms + LIFETIME_MS).then_some(finding)
}
