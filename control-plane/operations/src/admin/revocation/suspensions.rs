//! Suspends and reactivates the devices of a filter, and undoes suspensions.

use std::collections::BTreeMap;

use prost::Message as _;
use revoq_api::AdminAction;
use revoq_credentials::{Fingerprint, Revision, Selector, State, TenantName, Transition};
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

use super::transitions::check_comment;
use super::{device_filter, origins, retries};
use crate::access::AuthorizationProof;
use crate::admin::cluster::warnings::format_truncated_list;
use crate::admin::pipeline::{Executed, Plan};
use crate::admin::{AdminOperations, ensure_tenant_exists, random_id};

/// An authorized request.
struct SuspensionsChange<'a> {
    permit: AuthorizationProof<'a>,
    tenant: TenantName,
    id: u64,
    comment: String,
    /// The counts of the batches committed by earlier attempts with the same `id`.
    earlier: ChangeCounts,
    warnings: Vec<String>,
}

impl AdminOperations {
    pub(crate) async fn change_suspensions(
        &self,
        request: v1::ChangeSuspensionsRequest,
    ) -> Result<v1::ChangeSuspensionsResponse, Error> {
        let v1::ChangeSuspensionsRequest {
            tenant,
            action,
            comment,
            dry_run,
            change_id,
            selection: previewed,
        } = request;
        let tenant: TenantName = parse("tenant", &tenant)?;
        let permit = self.permit_in(AdminAction::ChangeSuspensions, &tenant)?;
        let action =
            action.ok_or_else(|| Error::invalid("action", "", "give suspend, reactivate or undo"))?;
        check_comment(&comment)?;
        let mut change = self.begin_change(permit, tenant, change_id, &action, comment).await?;
        let (plan, selection) = match &action {
            Action::Suspend(filter) => {
                Box::pin(self.plan_devices(&mut change, filter, Transition::Suspend)).await?
            }
            Action::Reactivate(filter) => {
                Box::pin(self.plan_devices(&mut change, filter, Transition::Reactivate)).await?
            }
            Action::Undo(revision) => {
                (Box::pin(self.plan_undo(&mut change, Revision(*revision))).await?, String::new())
            }
        };
        let SuspensionsChange { tenant, id, earlier, mut warnings, .. } = change;
        // A filter by state or presence matches less once an earlier call has begun the change.
        let previewed = if earlier == ChangeCounts::default() { previewed } else { String::new() };
        let Executed { outcome, sessions, warnings: more, .. } =
            self.execute(permit, plan.confirmed(&selection, &previewed)?, dry_run).await?;
        warnings.extend(more);
        let revision = match outcome.revision {
            // Only the response to the earlier call was lost.
            Revision(0) if !dry_run => {
                let reader = self.read(permit).await?;
                let last = suspensions::parts(&reader, &tenant, id)?.pop();
                last.filter(|_| matches!(action, Action::Suspend(_))).unwrap_or(Revision(reader.applied()))
            }
            revision => revision,
        };
        Ok(v1::ChangeSuspensionsResponse {
            revision: revision.0,
            changed: earlier.changed + outcome.changed,
            // The retry of an undo continues, whereas a filter starts again and finds what the earlier call has changed.
            unchanged: match action {
                Action::Undo(_) => earlier.unchanged + outcome.unchanged,
                _ => outcome.unchanged.saturating_sub(earlier.changed),
            },
            sessions: sessions.iter().map(|node| node.sessions).sum(),
            warnings,
            selection: if dry_run { selection } else { String::new() },
        })
    }

    /// Chooses the id of a change, unless the request states one.
    async fn begin_change<'a>(
        &self,
        permit: AuthorizationProof<'a>,
        tenant: TenantName,
        stated: u64,
        action: &Action,
        comment: String,
    ) -> Result<SuspensionsChange<'a>, Error> {
        let reader = self.read(permit).await?;
        ensure_tenant_exists(&reader, &tenant)?;
        let filter = if let Action::Suspend(filter) = action { Some(filter.encode_to_vec()) } else { None };
        let actor = permit.caller().to_string();
        let of = tenant.clone();
        let (id, begun, earlier) = run_blocking(move || {
            let (id, begun) = match (stated, filter) {
                (0, Some(filter)) => retries::change_id(&reader, &of, &actor, &filter)?,
                (0, None) => (random_id()?, None),
                _ => (stated, None),
            };
            Ok((id, begun, suspensions::change_counts(&reader, &of, id)?))
        })
        .await?;
        let repeat = begun.map(|revision| {
            format!("this repeats the suspension of revision {revision}, and is the same change")
        });
        Ok(SuspensionsChange { permit, tenant, id, comment, earlier, warnings: Vec::from_iter(repeat) })
    }

    /// Also returns a text that identifies the devices.
    async fn plan_devices(
        &self,
        change: &mut SuspensionsChange<'_>,
        filter: &v1::DeviceFilter,
        transition: Transition,
    ) -> Result<(Plan, String), Error> {
        device_filter::check(filter)?;
        let tenant = change.tenant.clone();
        let selector = |tenant: &TenantName, name| Selector::Device { tenant: tenant.clone(), name };
        let mut origins = SuspensionOrigins::default();
        let mut names = Vec::new();
        let mut token = None;
        loop {
            let page = self.matching_devices(change.permit, &tenant, filter, token).await?;
            for device in page.items {
                if transition == Transition::Reactivate && device.status.state == State::Suspended {
                    let target = SuspensionTarget::Selected(selector(&tenant, device.name.clone()));
                    origins.add(&self.state.stale_read()?, &tenant, &target)?;
                }
                names.push(device.name);
            }
            token = page.next;
            if token.is_none() {
                break;
            }
        }
        if names.is_empty() && change.earlier == ChangeCounts::default() {
            return Err(Error::NotFound {
                what: "matching device in tenant".into(),
                value: tenant.to_string(),
            });
        }
        change.warnings.extend(origins::warning(&origins, &tenant, "device"));
        let selection = Fingerprint::of(&revoq_rows::encode(&names)).to_string();
        let comment = change.comment.clone();
        let plan = Plan::in_batches(tenant.clone(), change.id, names, move |name| Operation::Transition {
            selector: selector(&tenant, name.clone()),
            transition,
            comment: comment.clone(),
        });
        Ok((plan, selection))
    }

    async fn plan_undo(&self, undo: &mut SuspensionsChange<'_>, revision: Revision) -> Result<Plan, Error> {
        let reader = self.read(undo.permit).await?;
        let problem = match suspensions::precedes_recovery(&reader, revision)? {
            true => Some("precedes a recovery, which may have lost later suspensions of the same devices"),
            false => retries::is_recovered(&reader, revision)?
                .then_some("repeats a suspension that a recovery lost, and it may stand for several"),
        };
        if let Some(problem) = problem {
            let remedy = "check the audit log, and reactivate by a selector or filter";
            return Err(Error::Precondition(format!("revision {revision} {problem}; {remedy}")));
        }
        let tenant = undo.tenant.clone();
        let change = suspensions::change_at(&reader, &tenant, revision)?;
        let (targets, warnings) = run_blocking(move || {
            let mut targets = Vec::new();
            let mut others = BTreeMap::new();
            let mut token = None;
            loop {
                let page = suspensions::held_by(&reader, &tenant, change, token.as_ref())?;
                for Suspension { target, holders, .. } in page.items {
                    others.extend(
                        holders.iter().filter(|of| of.change != change).map(|of| (of.change, of.revision)),
                    );
                    targets.push(target);
                }
                token = page.next;
                if token.is_none() {
                    return Ok((targets, warnings_of_others(&reader, others.into_values().collect())?));
                }
            }
        })
        .await?;
        for target in &targets {
            if let SuspensionTarget::Selected(selector) = target {
                self.access.permit_transition(undo.permit.caller(), selector)?;
            }
        }
        let tenant = undo.tenant.clone();
        if targets.is_empty() && undo.earlier == ChangeCounts::default() {
            return Err(Error::Precondition(format!(
                "revision {revision} holds no suspension in tenant {tenant}: it has made none there, or each was \
                 lifted, revoked or undone since. Only a plain `reactivate` lifts a suspension from before release \
                 0.7.0, or one that more than {SUSPENSION_HOLDERS_MAX} changes cover"
            )));
        }
        undo.warnings.extend(warnings);
        let comment = undo.comment.clone();
        Ok(Plan::in_batches(tenant.clone(), undo.id, targets, move |target| Operation::UndoSuspension {
            tenant: tenant.clone(),
            target: target.clone(),
            change,
            comment: comment.clone(),
        }))
    }
}

/// Explains what stays suspended after an undo, given a revision of each other change that holds something.
fn warnings_of_others(reader: &dyn revoq_rows::Reader, others: Vec<Revision>) -> Result<Vec<String>, Error> {
    let mut undoable = Vec::new();
    let mut has_recovered = false;
    for revision in others {
        match suspensions::precedes_recovery(reader, revision)? || retries::is_recovered(reader, revision)? {
            true => has_recovered = true,
            false => undoable.push(revision),
        }
    }
    let revisions = format_truncated_list(undoable.iter());
    let of_undoable =
        format!("what these revisions have suspended too stays suspended until they are undone: {revisions}");
    let of_recovered =
        "what was suspended before the recovery stays suspended until you reactivate it".to_owned();
    Ok((!undoable.is_empty())
        .then_some(of_undoable)
        .into_iter()
        .chain(has_recovered.then_some(of_recovered))
        .collect())
}
