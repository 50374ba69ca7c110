//! Finds the objects to remove, and orders the changes.
//!
//! As in an import from mosquitto, a run can stop after any step, so no prefix of the steps may grant more than both
//! the cluster and the file do. Policies are in force before new credentials exist, a CRL is imported before its
//! authority registers certificates, and a setting is tightened first and relaxed late.

use std::collections::BTreeSet;

use revoq_credentials::settings::{Setting, table};
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;

use super::{ConfigurationFile, Entry};

/// The settings that grant something: the key, the strictest value, and the kind after which another value is set.
/// Webhooks and bridges need some of them. Those that admit more clients come last.
const GRANTING_SETTINGS: [(&Setting, &str, Kind); 10] = [
    (&table::EVENTS, "off", Kind::TopicMap),
    (&table::MESSAGE_ACCESS, "refuse", Kind::TopicMap),
    (&table::PRESENCE_ADDRESS, "off", Kind::TopicMap),
    (&table::PUBLISHER_IDENTITY, "off", Kind::TopicMap),
    (&table::WILL_ON_CUT, "false", Kind::TopicMap),
    (&table::ANONYMOUS, "refuse", Kind::Unknown),
    (&table::CLIENT_CERTIFICATE, "required", Kind::Unknown),
    (&table::IGNORE_USERNAME_QUERY, "off", Kind::Unknown),
    (&table::STALE_NEW, "refuse", Kind::Unknown),
    (&table::TOPIC_TOKEN, "none", Kind::Unknown),
];

/// A kind of object. Changes are made in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    ClusterSetting,
    Tenant,
    TenantSetting,
    Device,
    Policy,
    TopicMap,
    Authority,
    CrlSource,
    JwtIssuer,
    Login,
    Webhook,
    Bridge,
    /// A kind that a later release has added.
    Unknown,
}

impl Kind {
    pub(crate) fn of(declaration: &v1::Declaration) -> Kind {
        match &declaration.object {
            Some(Object::Setting(_)) if declaration.tenant.is_empty() => Kind::ClusterSetting,
            Some(Object::Setting(_)) => Kind::TenantSetting,
            Some(Object::TenantOptions(_)) => Kind::Tenant,
            Some(Object::Device(_)) => Kind::Device,
            Some(Object::Policy(_)) => Kind::Policy,
            Some(Object::TopicMap(_)) => Kind::TopicMap,
            Some(Object::Authority(_)) => Kind::Authority,
            Some(Object::CrlSource(_)) => Kind::CrlSource,
            Some(Object::JwtIssuer(_)) => Kind::JwtIssuer,
            Some(Object::Login(_)) => Kind::Login,
            Some(Object::Webhook(_)) => Kind::Webhook,
            Some(Object::Bridge(_)) => Kind::Bridge,
            None => Kind::Unknown,
        }
    }

    pub(crate) fn noun(self) -> &'static str {
        self.names().0
    }

    /// The path of its table below the tenant's.
    pub(super) fn table(self) -> &'static str {
        self.names().1
    }

    fn names(self) -> (&'static str, &'static str) {
        match self {
            Kind::ClusterSetting | Kind::TenantSetting => ("setting", ".settings"),
            Kind::Tenant => ("tenant", ""),
            Kind::Device => ("device", ""),
            Kind::Policy => ("policy", ".policies"),
            Kind::TopicMap => ("topic map", ".topic_maps"),
            Kind::Authority => ("authority", ".authorities"),
            Kind::CrlSource => ("CRL source", ".crl_sources"),
            Kind::JwtIssuer => ("JWT issuer", ".jwt_issuers"),
            Kind::Login => ("login", ".logins"),
            Kind::Webhook => ("webhook", ".webhooks"),
            Kind::Bridge => ("bridge", ".bridges"),
            Kind::Unknown => ("object", ""),
        }
    }

    fn is_authorization(self) -> bool {
        matches!(self, Kind::Device | Kind::Policy | Kind::TopicMap)
    }
}

/// One call, or a wait.
pub(crate) enum Step {
    Apply(Vec<Entry>),
    /// Waits until the earlier steps are in force on every broker node.
    Fence,
}

/// Returns the removals of the objects that the file omits, within the tenants and the settings that it has.
pub(crate) fn removals(file: &ConfigurationFile, existing: &[v1::Declaration]) -> Vec<Entry> {
    let identity = |of: &v1::Declaration| (Kind::of(of), of.tenant.clone(), of.name.clone());
    let declared: BTreeSet<_> = file.entries.iter().map(|entry| identity(&entry.declaration)).collect();
    let is_omitted = |of: &v1::Declaration| {
        let is_covered = match Kind::of(of) {
            Kind::ClusterSetting => file.has_settings,
            Kind::Tenant | Kind::Device | Kind::Unknown => false,
            _ => declared.contains(&(Kind::Tenant, of.tenant.clone(), of.tenant.clone())),
        };
        is_covered && !declared.contains(&identity(of))
    };
    let removal = |of| Entry { declaration: v1::Declaration { remove: true, ..of }, ..Entry::default() };
    existing.iter().filter(|of| is_omitted(of)).cloned().map(removal).collect()
}

/// Sorts the entries so that each follows those that it needs.
pub(crate) fn sort(entries: &mut [Entry]) {
    entries.sort_by_cached_key(|Entry { declaration, line, .. }| {
        let kind = Kind::of(declaration);
        let name = declaration.name.as_str();
        let remove = declaration.remove;
        let is_early = match kind {
            // `events` needs the message log.
            Kind::ClusterSetting => name == "sessions",
            // These can conflict with their successors. Other objects are removed once their successors exist.
            Kind::TopicMap | Kind::JwtIssuer | Kind::Bridge => remove,
            _ => !remove,
        };
        // A tenant's devices, policies and topic maps are consecutive, so that they change together.
        let group =
            if kind.is_authorization() { Kind::Device } else { relaxed_after(declaration).unwrap_or(kind) };
        (group, declaration.tenant.clone(), kind, !is_early, *line)
    });
}

/// Returns the kind that a declaration follows, if it may relax a setting.
fn relaxed_after(declaration: &v1::Declaration) -> Option<Kind> {
    let Some(Object::Setting(value)) = &declaration.object else { return None };
    let (setting, strictest, after) =
        GRANTING_SETTINGS.into_iter().find(|(of, ..)| of.key == declaration.name)?;
    let is_strictest = |value: &str| value.trim().eq_ignore_ascii_case(strictest) || value == "withhold";
    // A removal carries the stored value. Without its own, a tenant has the cluster's, which is no stricter than the strictest.
    let tightens = match (declaration.remove, declaration.tenant.is_empty()) {
        (false, _) => is_strictest(value),
        (true, true) => is_strictest(setting.default),
        (true, false) => !is_strictest(value),
    };
    (!tightens).then_some(after)
}

/// Returns the steps for the sorted entries that change, in batches. The steps of one batch may run in any order.
pub(crate) fn batches(changed: Vec<(Entry, bool)>) -> Vec<Vec<Step>> {
    let kind = |entry: &Entry| Kind::of(&entry.declaration);
    let mut ordered = Vec::new();
    let mut rules = Vec::new();
    let sources = changed.iter().filter(|(entry, _)| kind(entry) == Kind::CrlSource);
    let with_sources: BTreeSet<_> = sources.map(|(entry, _)| entry.declaration.tenant.clone()).collect();
    for (mut entry, is_new) in changed {
        if !matches!(kind(&entry), Kind::Authority | Kind::CrlSource) {
            ordered.append(&mut rules);
        }
        let has_rule =
            matches!(&entry.declaration.object, Some(Object::Authority(of)) if of.first_use.is_some());
        // A removal keeps its place behind a successor that has a rule.
        let is_late =
            entry.declaration.remove || (has_rule && with_sources.contains(&entry.declaration.tenant));
        if kind(&entry) == Kind::Authority && is_late {
            rules.push(entry.clone());
            match &mut entry.declaration.object {
                Some(Object::Authority(authority)) if is_new => authority.first_use = None,
                _ => continue,
            }
        }
        ordered.push(entry);
    }
    ordered.append(&mut rules);
    let is_together = |one: &Entry, next: &Entry| match (kind(one), kind(next)) {
        (Kind::Login, Kind::Login) => one.declaration.remove == next.declaration.remove,
        (a, b) => {
            a.is_authorization() && b.is_authorization() && one.declaration.tenant == next.declaration.tenant
        }
    };
    let mut batches = Vec::new();
    let mut needs_fence = false;
    for run in ordered.chunk_by(is_together) {
        let restricts = kind(&run[0]).is_authorization();
        // A broker node looks up passwords at a replica, which can be ahead of the node's policies.
        if std::mem::replace(&mut needs_fence, restricts) && !restricts {
            batches.push(vec![Step::Fence]);
        }
        batches.push(match kind(&run[0]) {
            Kind::Login => run.iter().map(|entry| Step::Apply(vec![entry.clone()])).collect(),
            _ => vec![Step::Apply(run.to_vec())],
        });
    }
    batches
}
