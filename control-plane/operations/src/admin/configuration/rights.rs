//! Commits what decides the rights of a tenant's clients: policies, attachments, labels and topic maps.
//!
//! A state between two such changes can allow more than both ends, or less, so each client's changes are one command.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use revoq_credentials::limits::BULK_ENTRIES_MAX;
use revoq_credentials::policy::Effect;
use revoq_credentials::{Attachment, DeviceName, Policy, PolicyName, TenantName, TenantPolicies};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::query::LabelAttachments;
use revoq_state::{Operation, query};

use super::leftovers;
use super::policies::attachments;
use super::rehearsal::{Attachments, Rehearsal};
use crate::admin::AdminOperations;
use crate::admin::cluster::warnings;
use crate::admin::policies::versions::PolicyVersions;

/// The size of the policies in one command, whose event must fit in a message to a broker node.
const BATCH_BYTES_MAX: u64 = 512 * 1024;

/// The clients whose rights an operation changes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Nobody,
    Device(DeviceName),
    Several,
}

impl AdminOperations {
    /// Checks the combined effect of the operations that `declarations` have staged, and returns their commands.
    pub(super) async fn finish_rights(
        &self,
        rehearsal: &mut Rehearsal,
        tenant: &TenantName,
        declarations: &[v1::Declaration],
    ) -> Result<Vec<Operation>, Error> {
        let mut staged = take(&mut rehearsal.staged);
        let was_restricted = self.check_rights(rehearsal, tenant, declarations).await?;
        // Each deletion scans all attachments, so a batch of them would delay other commands.
        let deletions: Vec<_> =
            staged.extract_if(.., |one| matches!(one, Operation::DeletePolicy { .. })).collect();
        let staged = in_safe_order(staged);
        let units = if fits(&staged) {
            vec![staged]
        } else if was_restricted {
            let old = attachments(&*rehearsal.current, tenant)?;
            if adds_up(&self.read_versions(rehearsal, tenant).await?.after, &old, &staged) {
                one_by_one(staged)
            } else {
                by_client(&old, staged)
            }
        } else {
            let text =
                "the first policies take several revisions, between which clients may be cut or denied";
            rehearsal.warnings.push(text.to_owned());
            one_by_one(staged)
        };
        let batch = |operations| Operation::Batch { tenant: tenant.clone(), operations, part_of: None };
        Ok(pack(units)?.into_iter().map(batch).chain(deletions).collect())
    }

    /// Refuses the rehearsed rights, or warns about them. Returns whether a policy other than `allow-all` was in force.
    async fn check_rights(
        &self,
        rehearsal: &mut Rehearsal,
        tenant: &TenantName,
        declarations: &[v1::Declaration],
    ) -> Result<bool, Error> {
        let name = tenant.clone();
        let checked = rehearsal.read_in_turn(self.policy_turn(tenant).await, move |current, proposed| {
            if query::are_policies_in_force(current, &name)? && !query::are_policies_in_force(proposed, &name)? {
                return Err(Error::Precondition(format!(
                    "tenant {name} would have no policy in force; declare the policies of its clients, or run \
                     `revoqctl policy detach`"
                )));
            }
            crate::admin::policies::shadowing::check(current, proposed, &name)?;
            let was_restricted = query::is_restricted(current, &name)?;
            let labels = LabelAttachments::read(current, &name)?.check_change(&LabelAttachments::read(proposed, &name)?);
            Ok((was_restricted, labels, warnings::of_policies(proposed, &name)?))
        });
        let (was_restricted, labels, warning) = checked.await?;
        labels.map_err(|refusal| self.count_limit(refusal))?;
        rehearsal.warnings.extend(warning);
        if rehearsal.dry_run {
            let versions = self.read_versions(rehearsal, tenant).await?;
            if !rehearsal.prune {
                let turn = self.policy_turn(tenant).await;
                leftovers::check(rehearsal, turn, tenant, &versions, declarations).await?;
            }
            self.find_locked_out(rehearsal, tenant, &versions).await?;
        }
        Ok(was_restricted)
    }

    async fn read_versions(
        &self,
        rehearsal: &Rehearsal,
        tenant: &TenantName,
    ) -> Result<PolicyVersions, Error> {
        let turn = self.policy_turn(tenant).await;
        let tenant = tenant.clone();
        rehearsal
            .read_in_turn(turn, move |current, proposed| {
                Ok(PolicyVersions::read(current, proposed, &tenant)?)
            })
            .await
    }
}

fn size(operations: &[Operation]) -> u64 {
    let size =
        |one: &Operation| if let Operation::ApplyPolicy { policy, .. } = one { policy.size() } else { 0 };
    operations.iter().map(size).sum()
}

fn fits(operations: &[Operation]) -> bool {
    operations.len() <= BULK_ENTRIES_MAX && size(operations) <= BATCH_BYTES_MAX
}

/// Attaches policies in evaluation order, because the beginning of a client's statements never allows more than all.
fn in_safe_order(mut staged: Vec<Operation>) -> Vec<Operation> {
    let mut attaching: Vec<_> =
        staged.extract_if(.., |one| matches!(one, Operation::SetAttachment { .. })).collect();
    attaching.sort_by_cached_key(evaluation_order);
    let detaching: Vec<_> = attaching
        .extract_if(.., |one| matches!(one, Operation::SetAttachment { attached: false, .. }))
        .collect();
    staged.into_iter().chain(attaching).chain(detaching.into_iter().rev()).collect()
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

fn one_by_one(staged: Vec<Operation>) -> Vec<Vec<Operation>> {
    staged.into_iter().map(|operation| vec![operation]).collect()
}

/// Whether the operations only attach and detach policies that deny nothing. In their [safe order](in_safe_order), a
/// client then has all of its old or all of its new rights, and none from neither.
fn adds_up(policies: &TenantPolicies, old: &Attachments, staged: &[Operation]) -> bool {
    let only_allows = |policy: &Policy| policy.statements().iter().all(|one| one.effect == Effect::Allow);
    staged.iter().all(|operation| match operation {
        Operation::SetAttachment { policy, .. } => policies.get(policy).is_some_and(only_allows),
        other => reach(old, other) == Reach::Nobody,
    })
}

/// Groups operations so that the rights of each client change in only one group. `old` are the stored attachments.
fn by_client(old: &Attachments, staged: Vec<Operation>) -> Vec<Vec<Operation>> {
    let mut clients = old.clone();
    for operation in &staged {
        if let Operation::SetAttachment { policy, attachment, .. } = operation
            && let Some(known) = clients.get_mut(policy)
        {
            known.insert(attachment.clone());
        }
    }
    let reaches: Vec<_> = staged.iter().map(|operation| reach(&clients, operation)).collect();
    let is_joint = reaches.contains(&Reach::Several);
    let mut units = Vec::new();
    let mut groups = BTreeMap::<Reach, Vec<Operation>>::new();
    for (reach, operation) in reaches.into_iter().zip(staged) {
        match reach {
            Reach::Nobody => units.push(vec![operation]),
            _ if is_joint => groups.entry(Reach::Several).or_default().push(operation),
            device => groups.entry(device).or_default().push(operation),
        }
    }
    units.extend(groups.into_values());
    units
}

/// `clients` has the old and new attachments of each policy that is attached already.
fn reach(clients: &Attachments, operation: &Operation) -> Reach {
    let of = |attachment: &Attachment| match attachment {
        Attachment::Device(device) => Reach::Device(device.clone()),
        _ => Reach::Several,
    };
    match operation {
        Operation::CreateDevice { .. } | Operation::UseFeature { .. } => Reach::Nobody,
        Operation::SetLabels { name, .. } => Reach::Device(name.clone()),
        Operation::SetAttachment { attachment, .. } => of(attachment),
        Operation::ApplyPolicy { policy, .. } => match clients.get(&policy.name).map_or(0, BTreeSet::len) {
            0 => Reach::Nobody,
            1 => clients[&policy.name].first().map_or(Reach::Nobody, of),
            _ => Reach::Several,
        },
        _ => Reach::Several,
    }
}

/// Joins units into as few commands as their order allows.
fn pack(units: Vec<Vec<Operation>>) -> Result<Vec<Vec<Operation>>, Error> {
    let mut batches = Vec::<Vec<Operation>>::new();
    let mut bytes = 0;
    for mut unit in units.into_iter().filter(|unit| !unit.is_empty()) {
        if !fits(&unit) {
            return Err(Error::Precondition(format!(
                "{} changes to policies, labels and topic maps may affect the same clients, but one revision holds \
                 at most {BULK_ENTRIES_MAX}, and {} KiB of policies; make them in several runs, \
                 such as one for the policies and attachments that are new, and one for the rest",
                unit.len(),
                BATCH_BYTES_MAX / 1024
            )));
        }
        let added = size(&unit);
        bytes += added;
        let has_room =
            |last: &&mut Vec<_>| last.len() + unit.len() <= BULK_ENTRIES_MAX && bytes <= BATCH_BYTES_MAX;
        if let Some(last) = batches.last_mut().filter(has_room) {
            last.append(&mut unit);
        } else {
            batches.push(unit);
            bytes = added;
        }
    }
    Ok(batches)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attach(policy: &str, attachment: Attachment, attached: bool) -> Operation {
        let policy = policy.parse().expect("a name");
        Operation::SetAttachment { tenant: TenantName::default(), policy, attachment, attached }
    }

    #[test]
    fn a_large_change_is_split_between_devices_or_else_refused() {
        let devices = || (0..700).map(|n| Attachment::Device(format!("d{n}").parse().expect("a name")));
        let swaps =
            devices().flat_map(|device| [attach("new", device.clone(), true), attach("old", device, false)]);
        let mut staged = in_safe_order(swaps.collect());
        let old = Attachments::from([("old".parse().expect("a name"), devices().collect())]);
        let batches = pack(by_client(&old, staged.clone())).expect("each device fits");
        assert_eq!(Vec::from_iter(batches.iter().map(Vec::len)), [1_000, 400]);
        assert!(
            batches
                .iter()
                .flat_map(|batch| batch.chunks(2))
                .all(|pair| reach(&old, &pair[0]) == reach(&old, &pair[1]))
        );
        staged.push(attach("other", Attachment::Tenant, true));
        assert!(pack(by_client(&old, staged)).is_err_and(|error| error.to_string().contains("several runs")));
    }
}
