//! The stream of committed changes, for the whole cluster or one tenant.

use std::future::ready;

use futures_util::{StreamExt as _, TryStreamExt as _};
use revoq_api::{AdminAction, ApiError, ErrorCode, ResponseStream};
use revoq_credentials::{Change, Event, Fingerprint, TenantName};
use revoq_proto::convert::event_for_administrator;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::query;

use crate::admin::AdminOperations;

/// A tenant's stream reports its position after skipping this many revisions, so that it can still resume after a
/// quiet period.
const SKIPPED_REVISIONS_MAX: u64 = 1_000;
/// The number of a command's audit entries that decide which tenants it concerns.
const ENTRIES_MAX: usize = 20;

impl AdminOperations {
    /// Streams the events after a revision, by default the current one. The stream ends when the caller's
    /// certificate expires or is removed.
    pub(crate) async fn watch_events(
        &self,
        request: v1::WatchRequest,
    ) -> Result<ResponseStream<v1::Event>, ApiError> {
        let permit = self.permit(AdminAction::WatchEvents)?;
        self.existing_scope(permit).await?;
        let applied = self.state.stale_read()?.applied();
        let after = if request.revision == 0 { applied } else { request.revision };
        // The revision of another cluster would hide every change until this one reaches it.
        if after > applied && after > self.state.read().await?.applied() {
            let text = format!("revision {after} does not exist yet; restart from the current revision");
            return Err(ApiError::new(ErrorCode::OutOfRange, text));
        }
        let operations = self.clone();
        let mut sent = after;
        let events = self.fencing.events(after).map_err(ApiError::from).and_then(move |event| {
            let operations = operations.clone();
            async move { operations.visible_event(&event).await }
        });
        let events = events.filter(move |event| {
            let Ok(event) = event else { return ready(true) };
            let is_sent =
                !event.action.is_empty() || event.revision.saturating_sub(sent) >= SKIPPED_REVISIONS_MAX;
            if is_sent {
                sent = event.revision;
            }
            ready(is_sent)
        });
        let mut events = ResponseStream::new(events);
        events.after = Some(after);
        Ok(events)
    }

    /// Returns only the revision of an event that does not concern the caller's tenant.
    async fn visible_event(&self, event: &Event) -> Result<v1::Event, ApiError> {
        self.access.recheck(self.caller())?;
        let Some(tenant) = self.caller().scope() else { return Ok(event_for_administrator(event)) };
        let mut reader = self.state.stale_read()?;
        if reader.applied() < event.revision.0 {
            reader = self.state.read().await?;
        }
        if is_pruned(&reader, event).map_err(Error::from)? {
            let text = format!(
                "revision {}: its audit entry is pruned; restart from the current revision",
                event.revision
            );
            return Err(ApiError::new(ErrorCode::OutOfRange, text));
        }
        Ok(match of_tenant(&reader, event, tenant).map_err(Error::from)? {
            Some(own) => event_for_administrator(&own),
            None => v1::Event { revision: event.revision.0, ..Default::default() },
        })
    }
}

fn is_pruned(reader: &dyn Reader, event: &Event) -> Result<bool, ReadError> {
    Ok(query::audit_pruned(reader)?.number > 0
        && query::audit(reader, 0, 1)?.first().is_none_or(|oldest| oldest.revision > event.revision))
}

/// Returns the event with only the tenant's changes, if it has any or the tenant's audit log shows its command.
fn of_tenant(reader: &dyn Reader, event: &Event, tenant: &TenantName) -> Result<Option<Event>, ReadError> {
    let entries = query::audit_at(reader, event.revision, ENTRIES_MAX)?;
    let own =
        entries.iter().filter(|entry| query::audit_target(entry).tenant.as_ref() == Some(tenant)).count();
    let is_only_own = own > 0 && own == entries.len();
    let mut changes = Vec::new();
    for change in &event.changes {
        let is_own = match change {
            // Only the command tells whose credential a deletion removed.
            Change::Denied(denial) => {
                owner(reader, &denial.fingerprint)?.map_or(is_only_own, |owner| owner == *tenant)
            }
            // Any command may also drop the expired denials of other tenants.
            Change::Allowed(fingerprint) | Change::Registered(fingerprint) => {
                own > 0 && owner(reader, fingerprint)?.as_ref() == Some(tenant)
            }
            Change::Setting { key, .. } => key.split_once('/').is_some_and(|(_, of)| of == tenant.as_str()),
            change => named_tenant(change) == Some(tenant),
        };
        changes.extend(is_own.then(|| change.clone()));
    }
    // The actor of another tenant's command must stay hidden.
    let actor = if own > 0 { event.actor.clone() } else { String::new() };
    let revision = event.revision;
    let time = event.time;
    let action = event.action.clone();
    Ok((own > 0 || !changes.is_empty()).then_some(Event { revision, time, actor, action, changes }))
}

fn named_tenant(change: &Change) -> Option<&TenantName> {
    match change {
        Change::Tenant { name: tenant, .. }
        | Change::Policy(tenant, _)
        | Change::PolicyGone(tenant, _)
        | Change::Attached(tenant, ..)
        | Change::Detached(tenant, ..)
        | Change::TopicMap(tenant, _)
        | Change::TopicMapGone(tenant, _) => Some(tenant),
        Change::Authority(authority) => Some(&authority.tenant),
        Change::Device(device) => Some(&device.tenant),
        Change::SerialRevoked(serial) => Some(&serial.tenant),
        Change::IssuerHold(hold) => Some(&hold.tenant),
        Change::Intermediate(intermediate) => Some(&intermediate.tenant),
        Change::Labels(labels) => labels.device.as_ref().map(|(tenant, _)| tenant),
        _ => None,
    }
}

fn owner(reader: &dyn Reader, fingerprint: &Fingerprint) -> Result<Option<TenantName>, ReadError> {
    if let Some(certificate) = query::certificate_by_fingerprint(reader, fingerprint)? {
        return Ok(Some(certificate.tenant));
    }
    if let Some(password) = query::password_by_fingerprint(reader, fingerprint)? {
        return Ok(Some(password.tenant));
    }
    if let Some(token) = query::token(reader, fingerprint)? {
        return Ok(Some(token.tenant));
    }
    Ok(query::jwt::identity_by_fingerprint(reader, fingerprint)?.map(|identity| identity.tenant))
}
