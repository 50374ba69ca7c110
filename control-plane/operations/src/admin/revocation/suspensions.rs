//! Suspends and reactivates the devices of a filter, and undoes suspensions.

use std::collections::BTreeMap;

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::{Revision, Selector, State, TenantName, Transition};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_proto::v1::change_suspensions_request::Action;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_state::Operation;
use revoq_state::query::suspensions::{self, SuspensionOrigins};
use revoq_state::revocation::suspension::{
    ChangeCounts, SUSPENSION_HOLDERS_MAX, Suspension, SuspensionTarget,
};

use super::parts::ChangeInParts;
use super::transitions::check_comment;
use super::{device_filter, origins};
use crate::admin::cluster::warnings::format_truncated_list;
use crate::admin::{AdminOperations, ensure_tenant_exists, random_id};

/// The number of devices or suspensions in a batch, which another revocation may have to wait for.
const BATCH_SIZE: usize = 200;

impl AdminOperations {
    pub(crate) async fn change_suspensions(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ChangeSuspensionsRequest,
    ) -> Result<v1::ChangeSuspensionsResponse, Error> {
        let v1::ChangeSuspensionsRequest { tenant, action, comment, dry_run, change_id } = request;
        let tenant: TenantName = parse("tenant", &tenant)?;
        let permit = self.access.permit_in(caller, AdminAction::ChangeSuspensions, &tenant)?;
        let action =
            action.ok_or_else(|| Error::invalid("action", "", "give suspend, reactivate or undo"))?;
        check_comment(&comment)?;
        ensure_tenant_exists(&self.read(permit).await?, &tenant)?;
        let id = if change_id == 0 { random_id()? } else { change_id };
        let mut change = ChangeInParts::new(self, permit, &tenant, id, dry_run);
        let cuts = matches!(action, Action::Suspend(_));
        let is_undo = matches!(action, Action::Undo(_));
        let earlier = if dry_run { ChangeCounts::default() } else { change.committed().await? };
        let warning = match action {
            Action::Suspend(filter) => {
                Box::pin(self.change_devices(&mut change, &filter, Transition::Suspend, &comment)).await?
            }
            Action::Reactivate(filter) => {
                Box::pin(self.change_devices(&mut change, &filter, Transition::Reactivate, &comment)).await?
            }
            Action::Undo(revision) => Box::pin(self.undo(&mut change, Revision(revision), &comment)).await?,
        };
        let mut warnings = Vec::from_iter(warning);
        let sessions = if cuts { change.sessions(&mut warnings).await } else { Vec::new() };
        let sessions = sessions.iter().map(|node| node.sessions).sum();
        let revision = change.total.revision.0;
        let changed = earlier.changed + change.total.changed;
        // The retry of an undo continues, whereas a filter starts again and finds what the earlier call has changed.
        let unchanged = match is_undo {
            true => earlier.unchanged + change.total.unchanged,
            false => change.total.unchanged.saturating_sub(earlier.changed),
        };
        Ok(v1::ChangeSuspensionsResponse { revision, changed, unchanged, sessions, warnings })
    }

    /// Returns a warning.
    async fn change_devices(
        &self,
        change: &mut ChangeInParts<'_>,
        filter: &v1::DeviceFilter,
        transition: Transition,
        comment: &str,
    ) -> Result<Option<String>, Error> {
        device_filter::check(filter)?;
        let tenant = change.tenant;
        let mut origins = SuspensionOrigins::default();
        let mut token = None;
        loop {
            let page = self.matching_devices(change.permit, tenant, filter, token).await?;
            for devices in page.items.chunks(BATCH_SIZE) {
                let mut operations = Vec::new();
                for device in devices {
                    let selector = Selector::Device { tenant: tenant.clone(), name: device.name.clone() };
                    if transition == Transition::Reactivate && device.status.state == State::Suspended {
                        let target = SuspensionTarget::Selected(selector.clone());
                        origins.add(&self.state.stale_read()?, tenant, &target)?;
                    }
                    operations.push(Operation::Transition {
                        selector,
                        transition,
                        comment: comment.to_owned(),
                    });
                }
                change.add(operations).await?;
            }
            token = page.next;
            if token.is_none() {
                break;
            }
        }
        if change.total.changed + change.total.unchanged == 0 {
            // A filter by state or presence matches nothing once an earlier call has completed the change.
            let no_match =
                || Error::NotFound { what: "matching device in tenant".into(), value: tenant.to_string() };
            change.total.revision = change.last_part().await?.ok_or_else(no_match)?;
        }
        Ok(origins::warning(&origins, tenant, "device"))
    }

    /// Returns a warning.
    async fn undo(
        &self,
        undo: &mut ChangeInParts<'_>,
        revision: Revision,
        comment: &str,
    ) -> Result<Option<String>, Error> {
        let tenant = undo.tenant;
        let reader = self.read(undo.permit).await?;
        if suspensions::precedes_recovery(&reader, revision)? {
            return Err(Error::Precondition(format!(
                "revision {revision} precedes a recovery, which may have lost later suspensions of the same devices; \
                 check the audit log, and reactivate by a selector or filter"
            )));
        }
        let change = suspensions::change_at(&reader, tenant, revision)?;
        drop(reader);
        let mut token = None;
        let mut is_found = false;
        let mut others = BTreeMap::new();
        loop {
            let reader = self.read(undo.permit).await?;
            let of = tenant.clone();
            let page =
                run_blocking(move || Ok(suspensions::held_by(&reader, &of, change, token.as_ref())?)).await?;
            for held in page.items.chunks(BATCH_SIZE) {
                let mut operations = Vec::new();
                for Suspension { target, holders, .. } in held {
                    if let SuspensionTarget::Selected(selector) = target {
                        self.access.permit_transition(undo.permit.caller(), selector)?;
                    }
                    others.extend(
                        holders.iter().filter(|of| of.change != change).map(|of| (of.change, of.revision)),
                    );
                    let tenant = tenant.clone();
                    let target = target.clone();
                    let comment = comment.to_owned();
                    operations.push(Operation::UndoSuspension { tenant, target, change, comment });
                }
                undo.add(operations).await?;
                is_found = true;
            }
            token = page.next;
            if token.is_none() {
                break;
            }
        }
        if !is_found && undo.committed().await? != ChangeCounts::default() {
            // Only the response to the earlier call was lost.
            undo.total.revision = Revision(self.read(undo.permit).await?.applied());
        } else if !is_found {
            return Err(Error::Precondition(format!(
                "revision {revision} holds no suspension in tenant {tenant}: it has made none there, or each was \
                 lifted, revoked or undone since. Only a plain `reactivate` lifts a suspension from before the feature \
                 format-7, one that was repeated by name, or one that more than {SUSPENSION_HOLDERS_MAX} changes cover"
            )));
        }
        Ok((!others.is_empty()).then(|| {
            let revisions = format_truncated_list(others.values());
            format!(
                "what these revisions have suspended too stays suspended until they are undone: {revisions}"
            )
        }))
    }
}
