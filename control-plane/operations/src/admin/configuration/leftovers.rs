//! Refuses a file whose policies and labels, together with those that stay without `--prune`, would allow what neither
//! the cluster nor the file allows, or deny what both allow.

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::policy::built_in::DECLARED_LABEL;
use revoq_credentials::policy::{Effect, PolicyMixture};
use revoq_credentials::{Attachment, DeviceName, Labels, Policy, PolicyName, TenantName, TenantPolicies};
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::query;

use super::rehearsal::Rehearsal;
use crate::admin::policies::turn::PolicyTurn;
use crate::admin::policies::versions::{PolicyVersions, policies_of};

/// The pairs of statements that `revoqctl apply` compares for one tenant without `--prune`.
const COMPARISONS_MAX: usize = 20_000_000; // limit: lists
/// The cost of finding a client's policies, in comparisons.
const CLIENT_COST: usize = 200;

/// One tenant's policies as they are stored, as the file declares them, and as they would be.
struct Configurations {
    old: TenantPolicies,
    new: TenantPolicies,
    mixed: TenantPolicies,
    /// The label keys that the file declares for each of its logins' devices.
    backends: BTreeMap<DeviceName, BTreeSet<String>>,
    comparisons: usize,
}

/// A client that stands for all with its attachments.
#[derive(Default)]
struct Client {
    description: String,
    device: Option<DeviceName>,
    old_labels: Labels,
    new_labels: Labels,
    mixed_labels: Labels,
}

/// A file that declares no policy for the tenant leaves its rights to others, and always passes.
pub(super) async fn check(
    rehearsal: &Rehearsal,
    turn: PolicyTurn,
    tenant: &TenantName,
    versions: &PolicyVersions,
    declarations: &[v1::Declaration],
) -> Result<(), Error> {
    if !declarations.iter().any(|one| matches!(one.object, Some(Object::Policy(_)))) {
        return Ok(());
    }
    let versions = versions.clone();
    let declarations = declarations.to_vec();
    let tenant = tenant.clone();
    let check = move |current: &dyn Reader, proposed: &dyn Reader| {
        compare_all(Configurations::new(versions, &declarations), current, proposed, &tenant)
    };
    rehearsal.read_in_turn(turn, check).await
}

fn compare_all(
    mut all: Configurations,
    current: &dyn Reader,
    proposed: &dyn Reader,
    tenant: &TenantName,
) -> Result<(), Error> {
    all.compare(&Client { description: "every client".to_owned(), ..Client::default() })?;
    let mut devices: BTreeSet<_> = all.backends.keys().cloned().collect();
    let mut labels = BTreeMap::<Attachment, bool>::new();
    for (attachment, name) in query::attachments(proposed, tenant, None)? {
        match attachment {
            Attachment::Device(device) => devices.extend([device]),
            Attachment::Label(..) => *labels.entry(attachment).or_default() |= all.has_denial(&name),
            Attachment::Tenant => {}
        }
    }
    for device in devices {
        let client = all.device(current, proposed, tenant, device)?;
        all.compare(&client)?;
    }
    for (label, has_denial) in &labels {
        all.compare(&with_labels(&[label]))?;
        // Without a denial, the policies of two labels only add up.
        if *has_denial {
            for other in labels.keys().filter(|other| key_of(other) != key_of(label)) {
                all.compare(&with_labels(&[label, other]))?;
            }
        }
    }
    Ok(())
}

impl Configurations {
    fn new(versions: PolicyVersions, declarations: &[v1::Declaration]) -> Configurations {
        let PolicyVersions { before: old, after: mixed } = versions;
        let mut new = TenantPolicies::default();
        let mut backends = BTreeMap::new();
        // An invalid declaration has its own problem.
        for declaration in declarations.iter().filter(|declaration| !declaration.remove) {
            match &declaration.object {
                Some(Object::Policy(declared)) => {
                    let Some(policy) = declaration.name.parse().ok().and_then(|name| mixed.get(&name)) else {
                        continue;
                    };
                    new.share(&mixed, &policy.name);
                    for attachment in declared.clients.iter().cloned().flat_map(Attachment::try_from) {
                        new.attach(policy.name.clone(), attachment);
                    }
                }
                Some(Object::Device(declared)) if declared.is_backend => {
                    let keys = declared.labels.iter().map(|label| label.key.clone());
                    let keys: BTreeSet<_> = keys.chain([DECLARED_LABEL.to_owned()]).collect();
                    backends.extend(declaration.name.parse().ok().map(|name| (name, keys)));
                }
                _ => {}
            }
        }
        Configurations { old, new, mixed, backends, comparisons: 0 }
    }

    fn has_denial(&self, name: &PolicyName) -> bool {
        let versions = [&self.old, &self.mixed].into_iter().filter_map(|policies| policies.get(name));
        versions.flat_map(Policy::statements).any(|statement| statement.effect == Effect::Deny)
    }

    fn device(
        &self,
        current: &dyn Reader,
        proposed: &dyn Reader,
        tenant: &TenantName,
        name: DeviceName,
    ) -> Result<Client, ReadError> {
        let labels = |reader: &dyn Reader| {
            query::device(reader, tenant, &name).map(|found| found.map_or_default(|it| it.labels))
        };
        let old_labels = labels(current)?;
        let mixed_labels = labels(proposed)?;
        let mut new_labels = mixed_labels.clone();
        new_labels.retain(|key, _| self.backends.get(&name).is_none_or(|keys| keys.contains(key.as_str())));
        Ok(Client {
            description: format!("device {name}"),
            device: Some(name),
            old_labels,
            new_labels,
            mixed_labels,
        })
    }

    fn compare(&mut self, client: &Client) -> Result<(), Error> {
        let device = client.device.as_ref();
        let mixture = PolicyMixture {
            old: policies_of(&self.old, device, &client.old_labels),
            new: policies_of(&self.new, device, &client.new_labels),
            mixed: policies_of(&self.mixed, device, &client.mixed_labels),
        };
        self.comparisons += CLIENT_COST + mixture.cost();
        if self.comparisons > COMPARISONS_MAX {
            let problem = "the tenant has too many policies to check those that stay; use --prune";
            return Err(Error::Precondition(problem.to_owned()));
        }
        let Some((policy, line)) = mixture.find_departure() else { return Ok(()) };
        Err(Error::Precondition(format!(
            "without --prune, `{line}` of policy {} could decide for {} as neither the cluster nor the file does, \
             because of policies, attachments or labels that stay; add those to the file, or use --prune",
            policy.name, client.description
        )))
    }
}

fn key_of(attachment: &Attachment) -> Option<&str> {
    if let Attachment::Label(key, _) = attachment { Some(key.as_str()) } else { None }
}

fn with_labels(attachments: &[&Attachment]) -> Client {
    let mut labels = Labels::new();
    for attachment in attachments {
        if let Attachment::Label(key, value) = attachment {
            labels
                .insert(key.clone(), value.clone().unwrap_or_else(|| "any".parse().expect("a label value")));
        }
    }
    let names: Vec<_> = attachments.iter().map(ToString::to_string).collect();
    Client {
        description: format!("a device with {}", names.join(" and ")),
        device: None,
        old_labels: labels.clone(),
        new_labels: labels.clone(),
        mixed_labels: labels,
    }
}
