//! Translates ACLs into policies.
//!
//! A device's statements are, in order: its `user` block, the patterns, and [`DEFAULT`]. An anonymous client has
//! its own rules, and then [`DEFAULT`].

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::limits::{POLICIES_PER_ATTACHMENT_MAX, STATEMENTS_PER_POLICY_MAX};
pub(super) use revoq_credentials::policy::AttachedPolicy;
use revoq_credentials::{Attachment, DeviceName, Policy};

use super::acl::{Access, Acl, Rule, is_reserved};
use super::findings::{Finding, Findings};
use super::users::{ACL_LABEL, PLAIN, USER_LABEL, User, digest};

/// The policy that marks a tenant as imported, and refuses every other client. It sorts after [`ANONYMOUS`].
pub(super) const DEFAULT: &str = "mosquitto-default";
/// The name prefixes of the other policies.
pub(super) const ANONYMOUS: &str = "mosquitto-anonymous-";
pub(super) const PATTERNS: &str = "mosquitto-patterns-";
pub(super) const BLOCK: &str = "mosquitto-user-";
/// The policy of a bridge has the name of its device, which starts with this.
pub(super) const BRIDGE: &str = "bridge-mosquitto-";

const DEVICE: &str = "${device}";
/// Denies every topic to a device with a wildcard in its name, to which mosquitto applies no pattern.
const WILDCARD_GUARD: &str = "$mosquitto/${device}";
/// The same for a wildcard in the client identifier.
const CLIENT_ID_GUARD: &str = "$mosquitto/${client_id.escaped}";

/// The policies of an installation.
pub(super) struct Policies {
    pub(super) default: AttachedPolicy,
    /// The `user` blocks. They are named after their content, so users with the same rules share a policy.
    pub(super) blocks: Vec<AttachedPolicy>,
    /// The patterns and the rules of anonymous clients, in evaluation order.
    pub(super) shared: Vec<AttachedPolicy>,
}

impl Policies {
    /// Also labels each user with the policy of its block. An ACL is `None` if it has no clients.
    pub(super) fn translate(
        of_users: Option<&Acl>,
        of_anonymous: Option<&Acl>,
        users: &mut BTreeMap<DeviceName, User>,
        findings: &mut Findings,
    ) -> Policies {
        let anonymous =
            of_anonymous.map(|acl| [ordered(acl.anonymous.clone()), patterns(acl, None)].concat());
        let mut blocks = Vec::new();
        let mut shared = Vec::new();
        if let Some(acl) = of_users {
            blocks = translate_blocks(acl, users, findings);
            let needs_guard =
                !acl.is_unrestricted && acl.patterns.iter().any(|rule| !rule.filter.contains("%u"));
            let guard = needs_guard.then(|| deny(WILDCARD_GUARD));
            let rules = [guard.as_slice(), &patterns(acl, Some(DEVICE))].concat();
            let policies = split(PATTERNS, &statements(&rules), &label(USER_LABEL, PLAIN));
            shared.extend(findings.require(policies).unwrap_or_default());
        }
        if let Some(rules) = anonymous {
            let own: Vec<_> = statements(&rules).into_iter().map(|it| it + " anonymous yes").collect();
            let policies = split(ANONYMOUS, &own, &Attachment::Tenant);
            shared.extend(findings.require(policies).unwrap_or_default());
        }
        // This policy is applied first, so a cluster that lacks the condition refuses before any rule is removed.
        let text =
            if of_anonymous.is_some() { "deny connect anonymous no\ndeny connect" } else { "deny connect" };
        let policy = Policy::parse(DEFAULT.parse().expect("a name"), text).expect("a policy");
        Policies { default: AttachedPolicy { policy, clients: Attachment::Tenant }, blocks, shared }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &AttachedPolicy> {
        self.blocks.iter().chain(&self.shared).chain([&self.default])
    }
}

/// The attachment that the import gives to a policy of this name. `None` if it creates no such policy.
pub(super) fn attachment_of(name: &str) -> Option<Attachment> {
    if let Some(rest) = name.strip_prefix(BLOCK) {
        let value = rest.split_once('-')?.0.parse().ok()?;
        return Some(Attachment::Label(ACL_LABEL.parse().ok()?, Some(value)));
    }
    if name.starts_with(BRIDGE) {
        return name.parse().ok().map(Attachment::Device);
    }
    let of_all = (name == DEFAULT || name.starts_with(ANONYMOUS)).then_some(Attachment::Tenant);
    of_all.or_else(|| name.starts_with(PATTERNS).then(|| label(USER_LABEL, PLAIN)))
}

/// Lets the device of a bridge publish to these filters. mosquitto applies no ACL to its own bridges.
pub(super) fn of_bridge(device: &str, filters: impl Iterator<Item = String>) -> Option<AttachedPolicy> {
    let rules = ordered(filters.map(|filter| Rule { access: Access::Write, filter }));
    let policy = Policy::parse(device.parse().ok()?, &statements(&rules).join("\n")).ok()?;
    Some(AttachedPolicy { policy, clients: attachment_of(device)? })
}

fn translate_blocks(
    acl: &Acl,
    users: &mut BTreeMap<DeviceName, User>,
    findings: &mut Findings,
) -> Vec<AttachedPolicy> {
    let mut policies = Vec::new();
    let mut known = BTreeSet::new();
    for user in users.values_mut() {
        let (place, own) =
            acl.users.get(&user.name).cloned().unwrap_or_else(|| (user.place.clone(), Vec::new()));
        let rules = if user.is_plain() {
            if own.is_empty() {
                continue;
            }
            ordered(own.into_iter().map(|rule| generalize(rule, &user.name)))
        } else {
            [&ordered(own)[..], &expanded_patterns(acl, user, findings)].concat()
        };
        let statements = statements(&rules);
        let id = digest(statements.join("\n"));
        if known.insert(id.clone()) {
            let parts = split(&format!("{BLOCK}{id}-"), &statements, &label(ACL_LABEL, &id));
            let parts = parts.map_err(|reason| Finding::new(&place, "user", reason));
            policies.extend(findings.require(parts).unwrap_or_default());
        }
        user.labels.insert(ACL_LABEL, id);
    }
    policies
}

/// Replaces the levels that equal the username by a variable, so that more users have the same rules.
fn generalize(rule: Rule, name: &str) -> Rule {
    if name.contains(['+', '#', '$']) {
        return rule;
    }
    let levels: Vec<_> =
        rule.filter.split('/').map(|level| if level == name { DEVICE } else { level }).collect();
    Rule { filter: levels.join("/"), ..rule }
}

fn expanded_patterns(acl: &Acl, user: &User, findings: &mut Findings) -> Vec<Rule> {
    if user.name.contains(['+', '#']) && !acl.is_unrestricted {
        return Vec::new();
    }
    let could_form_variable = user.name.contains('{') || user.name.ends_with('$');
    let uses_name = acl.patterns.iter().any(|rule| rule.filter.contains("%u"));
    let rules = patterns(acl, Some(&user.name));
    if (could_form_variable && uses_name) || rules.iter().any(|rule| is_reserved(&rule.filter)) {
        findings.differ(Finding::new(&user.place, "user", "the patterns cannot be applied to this username"));
        return Vec::new();
    }
    rules
}

/// Substitutes `%c` and `%u`. Patterns with `%u` do not apply to a client without a username.
fn patterns(acl: &Acl, username: Option<&str>) -> Vec<Rule> {
    let applying = acl.patterns.iter().filter(|rule| username.is_some() || !rule.filter.contains("%u"));
    let needs_guard = !acl.is_unrestricted && applying.clone().any(|rule| !rule.filter.contains("%c"));
    let rules = applying.map(|rule| {
        let filter = rule.filter.replace("%c", "${client_id}").replace("%u", username.unwrap_or_default());
        Rule { access: rule.access, filter }
    });
    ordered(rules.chain(needs_guard.then(|| deny(CLIENT_ID_GUARD))))
}

fn deny(filter: &str) -> Rule {
    Rule { access: Access::Deny, filter: filter.to_owned() }
}

/// Puts the denials first, and removes duplicates.
fn ordered(rules: impl IntoIterator<Item = Rule>) -> Vec<Rule> {
    rules.into_iter().collect::<BTreeSet<_>>().into_iter().collect()
}

fn statements(rules: &[Rule]) -> Vec<String> {
    let statement = |rule: &Rule| {
        let start = match rule.access {
            Access::Deny => "deny publish,subscribe",
            Access::Read => "allow subscribe",
            Access::Write => "allow publish",
            Access::ReadWrite => "allow publish,subscribe",
        };
        format!("{start} \"{}\"", rule.filter.replace('"', "\"\""))
    };
    ["allow connect,filtered-subscriptions".to_owned()]
        .into_iter()
        .chain(rules.iter().map(statement))
        .collect()
}

/// Splits statements into policies whose names sort in evaluation order.
fn split(prefix: &str, statements: &[String], clients: &Attachment) -> Result<Vec<AttachedPolicy>, String> {
    // One place is left for the default policy.
    let limit = (POLICIES_PER_ATTACHMENT_MAX - 1) * STATEMENTS_PER_POLICY_MAX;
    if statements.len() > limit {
        return Err(format!("the ACL has a list of {limit} rules or more; combine them with wildcards"));
    }
    let policy = |(number, chunk): (usize, &[String])| {
        let name = format!("{prefix}{number:02}").parse().expect("a name");
        let policy = Policy::parse(name, &chunk.join("\n"))
            .map_err(|error| format!("the ACL yields {}, which is {}", error.found, error.remedy))?;
        Ok(AttachedPolicy { policy, clients: clients.clone() })
    };
    (1..).zip(statements.chunks(STATEMENTS_PER_POLICY_MAX)).map(policy).collect()
}

fn label(key: &str, value: &str) -> Attachment {
    Attachment::Label(key.parse().expect("a label key"), Some(value.parse().expect("a label value")))
}
