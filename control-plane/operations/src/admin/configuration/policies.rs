//! Policies with their attachments, and topic maps.

use std::collections::BTreeSet;
use std::mem::take;

use revoq_credentials::limits::BULK_ENTRIES_MAX;
use revoq_credentials::policy::lint;
use revoq_credentials::{Attachment, Feature, Policy, PolicyName, TenantName};
use revoq_proto::convert::parse;
use revoq_proto::convert::policies::{policy, topic_map};
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_replica::Error;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_rows::{ReadError, Reader};
use revoq_state::{Operation, query};

use super::export::TenantExport;
use super::logins::was_deleted;
use super::rehearsal::{Attachments, Commit, Compared, Difference, Rehearsal, Target};
use crate::admin::AdminOperations;
use crate::admin::cluster::warnings;

/// The size of the policies in one command, whose event must fit in a message to a broker node.
const BATCH_BYTES_MAX: u64 = 512 * 1024;
/// The number of a policy's undeclared attachments that are named.
const KEPT_SHOWN_MAX: usize = 20;

pub(super) fn export(export: &mut TenantExport<'_>) -> Result<(), ReadError> {
    let mut attachments = attachments(export.reader, export.tenant)?;
    for policy in query::policies(export.reader, export.tenant)? {
        let clients = attachments.remove(&policy.name).unwrap_or_default();
        export.add(policy.name.as_str(), describe(&policy, &clients), None);
    }
    for map in query::topic_maps(export.reader, export.tenant)? {
        export.add(&map.theirs(), Object::TopicMap(map.ours()), None);
    }
    Ok(())
}

pub(super) fn compare_policy<'a>(
    rehearsal: &mut Rehearsal,
    target: &Target<'a>,
    declared: v1::PolicyDeclaration,
) -> Compared<'a> {
    let (tenant, name): (_, PolicyName) = (&target.tenant, parse("name", &target.name)?);
    let stored = query::policy(rehearsal, tenant, &name)?;
    if !rehearsal.attachments.contains_key(tenant) {
        let all = attachments(rehearsal, tenant)?;
        rehearsal.attachments.insert(tenant.clone(), all);
    }
    let old = rehearsal.attachments[tenant].get(&name).cloned().unwrap_or_default();
    let (mut wanted, mut new) = (None, BTreeSet::new());
    if !target.remove {
        new = wanted_attachments(rehearsal, tenant, declared.clients)?;
        if !rehearsal.prune {
            let warning = |kept: String| format!("it stays attached to {kept} without --prune");
            let mut kept = old.difference(&new);
            rehearsal
                .warnings
                .extend(kept.by_ref().take(KEPT_SHOWN_MAX).map(ToString::to_string).map(warning));
            let unnamed = kept.count();
            rehearsal.warnings.extend((unnamed > 0).then(|| warning(format!("{unnamed} more"))));
            new.extend(old.iter().cloned());
        }
        let source = v1::Policy { tenant: tenant.to_string(), name: name.to_string(), text: declared.text };
        wanted = Some(policy(&source)?.1);
        if wanted != stored {
            rehearsal.warnings.extend(lint(&source.text).iter().map(ToString::to_string));
        }
    }
    if wanted == stored && old == new {
        return Ok(None);
    }
    if let Some(policy) = wanted.clone().filter(|_| wanted != stored) {
        raise_limit(rehearsal)?;
        rehearsal.stage(Operation::ApplyPolicy {
            tenant: tenant.clone(),
            policy,
            attachment: None,
            beside: None,
        })?;
    }
    for attachment in old.symmetric_difference(&new).cloned() {
        let (tenant, policy, attached) = (tenant.clone(), name.clone(), new.contains(&attachment));
        rehearsal.stage(Operation::SetAttachment { tenant, policy, attachment, attached })?;
    }
    if target.remove {
        // Not rehearsed, because it scans all attachments, and a detached policy has no effect.
        rehearsal.staged.push(Operation::DeletePolicy { tenant: tenant.clone(), policy: name.clone() });
    }
    let (before, after) = (stored.map(|it| describe(&it, &old)), wanted.map(|it| describe(&it, &new)));
    rehearsal.attachments.entry(tenant.clone()).or_default().insert(name, new);
    Ok(Some(Difference::new(before, after, Commit::Staged)))
}

pub(super) fn compare_topic_map<'a>(
    rehearsal: &mut Rehearsal,
    target: &Target<'a>,
    ours: &str,
) -> Compared<'a> {
    let (tenant, theirs) = (target.tenant.clone(), target.name.clone());
    let stored = query::topic_maps(rehearsal, &tenant)?.into_iter().find(|map| map.theirs() == theirs);
    let wire = v1::TopicMap { tenant: tenant.to_string(), theirs, ours: ours.to_owned() };
    let wanted = if target.remove { None } else { Some(topic_map(&wire)?.1) };
    let Some(map) = wanted.clone().or(stored.clone()).filter(|_| wanted != stored) else { return Ok(None) };
    let filter = SessionFilter::TopicMap(tenant.clone(), map.clone());
    let commit = rehearsal.propose(vec![Operation::SetTopicMap { tenant, map, set: !target.remove }])?;
    rehearsal.cuts.push((filter, true));
    let [before, after] = [stored, wanted].map(|map| map.map(|map| Object::TopicMap(map.ours())));
    Ok(Some(Difference::new(before, after, commit)))
}

impl AdminOperations {
    /// Checks the combined effect of the staged operations, and returns the commands that commit them.
    pub(super) async fn finish_authorization(
        &self,
        rehearsal: &mut Rehearsal,
        tenant: &TenantName,
    ) -> Result<Vec<Operation>, Error> {
        let staged = take(&mut rehearsal.staged);
        if query::are_policies_in_force(&rehearsal.current, tenant)?
            && !query::are_policies_in_force(rehearsal, tenant)?
        {
            return Err(Error::Precondition(format!(
                "tenant {tenant} would have no policy in force, so every client could do everything; if you \
                 intend that, run `revoqctl policy detach`"
            )));
        }
        let warning = warnings::of_policies(rehearsal, tenant)?;
        rehearsal.warnings.extend(warning);
        if rehearsal.dry_run {
            self.find_locked_out(rehearsal, tenant).await?;
        }
        Ok(commands(tenant, staged))
    }
}

/// Combines operations, so that no client is locked out between two of them. If they need several commands, policies
/// are attached in evaluation order, because the beginning of a client's statements never allows more than all.
fn commands(tenant: &TenantName, mut staged: Vec<Operation>) -> Vec<Operation> {
    // Each deletion scans all attachments, so a batch of them would delay other commands.
    let deletions: Vec<_> =
        staged.extract_if(.., |one| matches!(one, Operation::DeletePolicy { .. })).collect();
    let mut attaching: Vec<_> =
        staged.extract_if(.., |one| matches!(one, Operation::SetAttachment { .. })).collect();
    attaching.sort_by_cached_key(evaluation_order);
    let detaching: Vec<_> = attaching
        .extract_if(.., |one| matches!(one, Operation::SetAttachment { attached: false, .. }))
        .collect();
    let (mut batches, mut bytes) = (Vec::<Vec<Operation>>::new(), 0);
    for operation in staged.into_iter().chain(attaching).chain(detaching.into_iter().rev()) {
        let size = if let Operation::ApplyPolicy { policy, .. } = &operation { policy.size() } else { 0 };
        bytes += size;
        match batches.last_mut().filter(|last| last.len() < BULK_ENTRIES_MAX && bytes <= BATCH_BYTES_MAX) {
            Some(last) => last.push(operation),
            None => {
                batches.push(vec![operation]);
                bytes = size;
            }
        }
    }
    let batch = |operations| Operation::Batch { tenant: tenant.clone(), operations };
    batches.into_iter().map(batch).chain(deletions).collect()
}

fn evaluation_order(operation: &Operation) -> Option<(Attachment, bool, PolicyName)> {
    let Operation::SetAttachment { policy, attachment, .. } = operation else { return None };
    Some(match attachment {
        // An exact value precedes a match on any value.
        Attachment::Label(key, value) => {
            (Attachment::Label(key.clone(), None), value.is_none(), policy.clone())
        }
        other => (other.clone(), false, policy.clone()),
    })
}

/// Enables the feature that raises the limit on policies. Finalizing an upgrade has usually done so.
fn raise_limit(rehearsal: &mut Rehearsal) -> Result<(), Error> {
    let feature = Feature::FilteredSubscriptions;
    if query::is_in_use(rehearsal, feature)? {
        return Ok(());
    }
    rehearsal.stage(Operation::UseFeature { name: feature.name().to_owned() })
}

fn wanted_attachments(
    rehearsal: &mut Rehearsal,
    tenant: &TenantName,
    clients: Vec<v1::PolicyClients>,
) -> Result<BTreeSet<Attachment>, Error> {
    let mut wanted = BTreeSet::new();
    for attachment in clients.into_iter().map(Attachment::try_from) {
        match attachment? {
            Attachment::Device(device) if was_deleted(rehearsal, tenant, &device)? => {}
            attachment => wanted.extend([attachment]),
        }
    }
    Ok(wanted)
}

fn attachments(reader: &dyn Reader, tenant: &TenantName) -> Result<Attachments, ReadError> {
    let mut all = Attachments::new();
    for (attachment, policy) in query::attachments(reader, tenant, None)? {
        all.entry(policy).or_default().insert(attachment);
    }
    Ok(all)
}

fn describe(policy: &Policy, clients: &BTreeSet<Attachment>) -> Object {
    let clients = clients.iter().map(v1::PolicyClients::from).collect();
    Object::Policy(v1::PolicyDeclaration { text: policy.to_string(), clients })
}
