//! Checks that a mixture of two configurations decides each request of a client as one of them does.

use std::collections::HashSet;

use super::filter::SplitTopicFilter;
use super::{Action, ClientLimits, Effect, Pattern, Policy, Statement, names_events};

/// The length of a filter that counts as one more comparison.
const BYTES_PER_COMPARISON: usize = 128;
/// The pairs of address ranges that count as one comparison.
const RANGES_PER_COMPARISON: usize = 16;

/// A client's policies in three configurations, each in evaluation order.
#[derive(Debug)]
pub struct PolicyMixture<'a> {
    /// The stored policies.
    pub old: Vec<&'a Policy>,
    /// The policies that replace them.
    pub new: Vec<&'a Policy>,
    /// The new policies, among some that the client still has.
    pub mixed: Vec<&'a Policy>,
}

/// One action of a statement.
struct Rule<'a> {
    policy: &'a Policy,
    statement: &'a Statement,
    action: Action,
    /// The filter, with a literal for each variable.
    exact: Option<String>,
    /// The filter, with a wildcard for each level that has a variable.
    widest: Option<String>,
}

impl<'a> PolicyMixture<'a> {
    /// An upper bound on the comparisons that [`Self::find_departure`] makes, apart from a constant factor.
    pub fn cost(&self) -> usize {
        let old = &self.old[..];
        let policies = old.len() + self.new.len() + self.mixed.len();
        if self.is_pure() {
            return policies;
        }
        let ranges = |policies: &[&Policy]| ClientLimits::of(policies.iter().copied()).address_ranges();
        let statements = old.iter().chain(&self.new).map(|it| it.statements().len()).sum::<usize>();
        let addresses = ranges(&self.mixed) * (ranges(old) + ranges(&self.new)) / RANGES_PER_COMPARISON;
        policies + weight(old) + weight(&self.new) + weight(&self.mixed) * (statements + 1) + addresses
    }

    /// Returns a policy and its line that may allow what both configurations deny, or deny what both allow. It errs
    /// on the safe side: a line passes only if one statement, or the default, decides the same in one of them.
    pub fn find_departure(&self) -> Option<(&'a Policy, String)> {
        if self.is_pure() {
            return None;
        }
        let old = rules(&self.old);
        let new = rules(&self.new);
        let mut earlier = HashSet::new();
        for rule in rules(&self.mixed) {
            if !rule.agrees_with(&old, &earlier) && !rule.agrees_with(&new, &earlier) {
                return Some((rule.policy, rule.statement.to_string()));
            }
            earlier.insert((rule.statement, rule.action));
        }
        self.find_wider_addresses()
    }

    fn is_pure(&self) -> bool {
        self.mixed == self.new || self.mixed == self.old
    }

    fn find_wider_addresses(&self) -> Option<(&'a Policy, String)> {
        let limits = |policies: &[&Policy]| ClientLimits::of(policies.iter().copied());
        let mixed = limits(&self.mixed);
        let old = &self.old[..];
        let is_new = !self.new.is_empty() && mixed.has_addresses_within(&limits(&self.new));
        if is_new || mixed.has_addresses_within(&limits(old)) {
            return None;
        }
        let changed = self.mixed.iter().find(|policy| !old.contains(policy))?;
        Some((changed, "limit addresses".to_owned()))
    }
}

/// The number of statements, in which a long filter counts several times.
/// Finds a `deny` of the `later` policy for requests that an `allow` of the `earlier` one decides first.
///
/// It ignores one that closes a list of allows by denying all the rest.
pub fn find_shadowed_denial<'a>(earlier: &Policy, later: &'a Policy) -> Option<&'a Statement> {
    let first = rules(&[earlier]);
    let mut allowed = HashSet::new();
    for rule in rules(&[later]) {
        if rule.statement.effect == Effect::Allow {
            allowed.insert(rule.action);
            continue;
        }
        let closes_list =
            allowed.contains(&rule.action) && rule.exact.as_deref().is_none_or(|filter| filter == "#");
        let shadows = |other: &Rule<'_>| {
            other.action == rule.action && other.statement.effect == Effect::Allow && other.may_overlap(&rule)
        };
        if !closes_list && first.iter().any(shadows) {
            return Some(rule.statement);
        }
    }
    None
}

fn weight(policies: &[&Policy]) -> usize {
    let statements = policies.iter().flat_map(|policy| policy.statements());
    statements
        .map(|it| 1 + it.filter.as_ref().map_or(0, |filter| filter.as_str().len()) / BYTES_PER_COMPARISON)
        .sum()
}

/// Returns the rules in evaluation order.
fn rules<'a>(policies: &[&'a Policy]) -> Vec<Rule<'a>> {
    let mut rules = Vec::new();
    for &policy in policies {
        for statement in policy.statements() {
            for &action in &statement.actions {
                let filter = statement.filter.as_ref().filter(|_| action.has_topics());
                let exact = filter.map(Pattern::with_literals);
                rules.push(Rule {
                    policy,
                    statement,
                    action,
                    exact,
                    widest: filter.map(Pattern::with_wildcards),
                });
            }
        }
    }
    rules.sort_by_key(Rule::is_fallback);
    rules
}

impl Rule<'_> {
    fn is_fallback(&self) -> bool {
        self.action == Action::EverythingElse
    }

    /// Whether this rule can decide requests for the action of another.
    fn applies_to(&self, other: &Rule<'_>) -> bool {
        let is_exempt =
            other.action == Action::FilteredSubscriptions || other.exact.as_ref().is_some_and(names_events);
        self.action == other.action || (self.is_fallback() && !is_exempt)
    }

    /// Whether `others` give this rule's effect to every request that reaches it behind the `earlier` ones.
    fn agrees_with(&self, others: &[Rule<'_>], earlier: &HashSet<(&Statement, Action)>) -> bool {
        for other in others.iter().filter(|other| other.applies_to(self) || self.applies_to(other)) {
            if other.statement.effect == self.statement.effect {
                if other.applies_to(self) && other.covers(self) {
                    return true;
                }
            } else if other.may_overlap(self) && !earlier.contains(&(other.statement, other.action)) {
                return false;
            }
        }
        self.statement.effect == Effect::Deny
    }

    /// Whether this rule matches every request that a rule with the same effect matches, apart from the action.
    fn covers(&self, inner: &Rule<'_>) -> bool {
        let has_qos = match (self.statement.qos, inner.statement.qos, self.statement.effect) {
            (None, ..) => true,
            (Some(_), None, _) => false,
            (Some(own), Some(inner), Effect::Allow) => own >= inner,
            (Some(own), Some(inner), Effect::Deny) => own <= inner,
        };
        let implies = |own: Option<bool>, inner| own.is_none() || own == inner;
        has_qos
            && implies(self.statement.retain, inner.statement.retain)
            && implies(self.statement.anonymous, inner.statement.anonymous)
            && split(self.exact.as_ref()).zip(split(inner.exact.as_ref())).is_none_or(|(a, b)| a.contains(b))
    }

    fn may_overlap(&self, other: &Rule<'_>) -> bool {
        self.statement.anonymous.zip(other.statement.anonymous).is_none_or(|(a, b)| a == b)
            && split(self.widest.as_ref())
                .zip(split(other.widest.as_ref()))
                .is_none_or(|(a, b)| a.overlaps(b))
    }
}

fn split(filter: Option<&String>) -> Option<SplitTopicFilter<'_>> {
    filter.map(|filter| SplitTopicFilter::of(filter.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each text is one policy, with `;` between its lines.
    fn departure(old: &str, new: &str, mixed: &str) -> Option<String> {
        let [old, new, mixed] = [old, new, mixed]
            .map(|text| Policy::parse("p".parse().expect("a name"), &text.replace(';', "\n")).ok());
        let mixture = PolicyMixture {
            old: Vec::from_iter(&old),
            new: Vec::from_iter(&new),
            mixed: Vec::from_iter(&mixed),
        };
        mixture.find_departure().map(|(_, line)| line)
    }

    #[test]
    fn narrowing_and_unions_pass() {
        for (old, new, mixed) in [
            ("allow publish a/+/#", "", "allow publish a/${label.x/y}/b qos 1"),
            ("allow publish #", "", "deny publish a;allow publish #"),
            (
                "deny publish a/x;allow publish a/#",
                "allow publish b",
                "deny publish a/x;allow publish a/#;allow publish b",
            ),
            ("allow everything-else", "allow publish a", "allow publish #"),
            ("allow everything-else", "deny publish a", "allow everything-else;deny publish a"),
            ("allow connect;limit addresses 10.0.0.0/8", "", "allow connect;limit addresses 10.1.0.0/16"),
        ] {
            assert_eq!(departure(old, new, mixed), None, "{mixed}");
        }
    }

    #[test]
    fn a_denial_behind_an_allow_is_found_unless_it_closes_a_list() {
        let own = crate::policy::built_in::initial().remove(0).policy;
        for (text, is_shadowed) in [
            ("deny publish devices/${device}/config", true),
            ("deny subscribe +/+/config", true),
            ("deny connect anonymous yes", true),
            ("deny publish #", true),
            ("allow publish a;deny publish #", false),
            ("deny subscribe secret/#;deny everything-else", false),
        ] {
            let later =
                Policy::parse("p".parse().expect("a name"), &text.replace(';', "\n")).expect("a policy");
            assert_eq!(find_shadowed_denial(&own, &later).is_some(), is_shadowed, "{text}");
        }
    }

    #[test]
    fn the_line_that_neither_configuration_has_the_effect_of_is_found() {
        for (old, new, mixed, line) in [
            ("allow publish d/${device}/#", "", "allow publish d/+/#", "allow publish d/+/#"),
            (
                "deny publish a;allow everything-else",
                "allow connect",
                "allow everything-else",
                "allow everything-else",
            ),
            (
                "allow everything-else",
                "allow publish #",
                "allow everything-else;deny publish a",
                "deny publish a",
            ),
            ("allow publish +/+", "", "allow publish ${label.x/y}", "allow publish ${label.x/y}"),
            ("allow publish a qos 0", "", "allow publish a qos 1", "allow publish a qos 1"),
            ("deny publish ${device};allow publish a", "allow connect", "allow publish a", "allow publish a"),
            ("allow publish a/#", "allow publish #", "deny publish a/b;allow publish #", "deny publish a/b"),
            ("allow connect;limit addresses 10.0.0.0/8", "", "allow connect", "limit addresses"),
        ] {
            assert_eq!(departure(old, new, mixed).as_deref(), Some(line));
        }
    }
}
