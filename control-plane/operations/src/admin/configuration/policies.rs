//! Policies with their attachments, and topic maps.

use std::collections::BTreeSet;

use revoq_credentials::{Attachment, Feature, Policy, PolicyName, TenantName};
use revoq_proto::convert::parse;
use revoq_proto::convert::policies::{policy, topic_map};
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::{Operation, query};

use super::export::TenantExport;
use super::logins::was_deleted;
use super::rehearsal::{Attachments, Commit, Compared, Difference, Rehearsal, Target};
use crate::admin::policies::check_text;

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
    let tenant = &target.tenant;
    let name: PolicyName = parse("name", &target.name)?;
    let stored = query::policy(rehearsal, tenant, &name)?;
    if !rehearsal.attachments.contains_key(tenant) {
        let all = attachments(rehearsal, tenant)?;
        rehearsal.attachments.insert(tenant.clone(), all);
    }
    let old = rehearsal.attachments[tenant].get(&name).cloned().unwrap_or_default();
    let mut wanted = None;
    let mut new = BTreeSet::new();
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
            check_text(&source.text)?;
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
        let tenant = tenant.clone();
        let policy = name.clone();
        let attached = new.contains(&attachment);
        rehearsal.stage(Operation::SetAttachment { tenant, policy, attachment, attached })?;
    }
    if target.remove {
        // Not rehearsed, because it scans all attachments, and a detached policy has no effect.
        rehearsal.staged.push(Operation::DeletePolicy { tenant: tenant.clone(), policy: name.clone() });
    }
    let before = stored.map(|it| describe(&it, &old));
    let after = wanted.map(|it| describe(&it, &new));
    rehearsal.attachments.entry(tenant.clone()).or_default().insert(name, new);
    Ok(Some(Difference::new(before, after, Commit::Staged)))
}

pub(super) fn compare_topic_map<'a>(
    rehearsal: &mut Rehearsal,
    target: &Target<'a>,
    ours: &str,
) -> Compared<'a> {
    let tenant = target.tenant.clone();
    let theirs = target.name.clone();
    let stored = query::topic_maps(rehearsal, &tenant)?.into_iter().find(|map| map.theirs() == theirs);
    let wire = v1::TopicMap { tenant: tenant.to_string(), theirs, ours: ours.to_owned() };
    let wanted = if target.remove { None } else { Some(topic_map(&wire)?.1) };
    let Some(map) = wanted.clone().or(stored.clone()).filter(|_| wanted != stored) else { return Ok(None) };
    rehearsal.stage(Operation::SetTopicMap { tenant, map, set: !target.remove })?;
    let [before, after] = [stored, wanted].map(|map| map.map(|map| Object::TopicMap(map.ours())));
    Ok(Some(Difference::new(before, after, Commit::Staged)))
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

pub(super) fn attachments(reader: &dyn Reader, tenant: &TenantName) -> Result<Attachments, ReadError> {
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
