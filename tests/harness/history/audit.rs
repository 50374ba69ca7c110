//! Converts the cluster's audit log into the input of the history checker.

use anyhow::{Context, Result, bail};
use revoq_proto::v1;
use revoq_proto::v1::audit_client::AuditClient;
use tonic::transport::Channel;

use super::responses::parse_state;
use super::{AuditEvent, AuditLogEntry, CredentialState, StateChange};

const PAGE_SIZE: u32 = 1_000;

/// Returns every entry for an event that took effect on one of the workload's certificates.
pub async fn read_audit_log(
    channel: Channel,
    number: impl Fn(&str) -> Option<u32>,
) -> Result<Vec<AuditLogEntry>> {
    let mut client = AuditClient::new(channel);
    let mut log = Vec::new();
    let mut after = 0;
    loop {
        let page = client
            .list(v1::ListAuditRequest { after, page_size: PAGE_SIZE, ..Default::default() })
            .await?
            .into_inner();
        for line in &page.entries {
            after = line.number;
            log.extend(entry(&number, line).with_context(|| format!("{line:?}"))?);
        }
        if after >= page.last {
            return Ok(log);
        }
        if page.entries.is_empty() {
            bail!("entries {} to {} of the audit log are missing", after + 1, page.last);
        }
    }
}

/// Returns `None` for rejected requests, and for entries that are not about the workload's certificates.
fn entry(number: impl Fn(&str) -> Option<u32>, line: &v1::AuditEntry) -> Result<Option<AuditLogEntry>> {
    let event = match &*line.action {
        "issue" => AuditEvent::Issued,
        "activate" => AuditEvent::Used,
        "suspend" => AuditEvent::Changed(StateChange::Suspend),
        "reactivate" => AuditEvent::Changed(StateChange::Reactivate),
        "revoke" => AuditEvent::Changed(StateChange::Revoke),
        "delete" => AuditEvent::Changed(StateChange::Delete),
        _ => return Ok(None),
    };
    if line.outcome != "ok" {
        return Ok(None);
    }
    let id = line.subject.strip_prefix("certificate ").and_then(|rest| rest.split(' ').next());
    let Some(credential) = id.and_then(number) else { return Ok(None) };
    let before = if line.before.is_empty() { None } else { Some(state(&line.before)?) };
    let operation = line.detail.rsplit_once("comment operation ");
    let operation = operation.map(|(_, number)| number.parse()).transpose()?;
    let after = state(&line.after)?;
    Ok(Some(AuditLogEntry { revision: line.revision, credential, event, before, after, operation }))
}

fn state(text: &str) -> Result<CredentialState> {
    parse_state(text).with_context(|| format!("unknown state {text:?}"))
}
