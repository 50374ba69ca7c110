//! Gives the built-in policies their meaning in a file that does not mention them.
//!
//! A new tenant gets the initial policies unless the file has others for it. Omitting all policies changes no
//! built-in one, and declaring the first other policy removes `allow-all`, as `revoqctl policy attach` does.

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::Policy;
use revoq_credentials::policy::{AttachedPolicy, built_in};
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;

use super::plan::Kind;
use super::{ConfigurationFile, Entry};

/// Adds to a file's `entries` what it implies, and takes those and the policies that stay out of `omitted`.
pub(crate) fn resolve(
    file: &ConfigurationFile,
    existing: &[v1::Declaration],
    entries: &mut Vec<Entry>,
    omitted: &mut Vec<Entry>,
) {
    let declared = in_force(file.entries.iter().map(|entry| &entry.declaration));
    let stored = in_force(existing.iter());
    let known: BTreeSet<_> = existing.iter().map(|one| one.tenant.as_str()).collect();
    let named: BTreeSet<_> =
        file.entries.iter().filter_map(|entry| policy_name(&entry.declaration)).collect();
    for Entry { declaration, line, .. } in &file.entries {
        let tenant = declaration.tenant.as_str();
        if Kind::of(declaration) == Kind::Tenant && !known.contains(tenant) && !declared.contains_key(tenant)
        {
            let missing = built_in::initial()
                .into_iter()
                .filter(|it| !named.contains(&(tenant, it.policy.name.as_str())));
            entries.extend(missing.map(|policy| entry(tenant, &policy, *line)));
        }
    }
    for removal in std::mem::take(omitted) {
        let found = policy_name(&removal.declaration).and_then(|(tenant, name)| {
            let all = stored.get(tenant)?;
            Some((all.get(name)?, all, declared.get(tenant)))
        });
        match found {
            Some((_, all, None)) if all.values().all(is_built_in) => {}
            Some((policy, all, Some(wanted)))
                if built_in::is_allow_all(policy)
                    && (all.len() == 1 || wanted.contains_key(built_in::OWN_TOPICS)) =>
            {
                entries.push(removal);
            }
            _ => omitted.push(removal),
        }
    }
}

fn policy_name(declaration: &v1::Declaration) -> Option<(&str, &str)> {
    (Kind::of(declaration) == Kind::Policy).then_some((&declaration.tenant, &declaration.name))
}

/// Returns the attached policies that have a statement, by tenant and name.
fn in_force<'a>(
    all: impl Iterator<Item = &'a v1::Declaration>,
) -> BTreeMap<&'a str, BTreeMap<&'a str, Policy>> {
    let mut tenants = BTreeMap::<_, BTreeMap<_, _>>::new();
    for v1::Declaration { tenant, name, object, .. } in all {
        if let Some(Object::Policy(v1::PolicyDeclaration { text, clients })) = object
            && !clients.is_empty()
            && let Some(policy) = name.parse().ok().and_then(|name| Policy::parse(name, text).ok())
            && policy.has_statements()
        {
            tenants.entry(tenant.as_str()).or_default().insert(name.as_str(), policy);
        }
    }
    tenants
}

fn is_built_in(policy: &Policy) -> bool {
    built_in::is_allow_all(policy)
        || built_in::find(policy.name.as_str()).is_some_and(|it| it.policy == *policy)
}

fn entry(tenant: &str, AttachedPolicy { policy, clients }: &AttachedPolicy, line: usize) -> Entry {
    let declared = v1::PolicyDeclaration { text: policy.to_string(), clients: vec![clients.into()] };
    Entry::new(tenant, policy.name.as_str(), Object::Policy(declared), line)
}
