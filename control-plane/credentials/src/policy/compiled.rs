//! A policy in the form that all of its clients share.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::OnceLock;

use super::events::names_events;
use super::filter_index::{FilterIndex, RequestedTopics};
use super::pattern::{PatternPart, PolicyVariable};
use super::statement_set::{StatementCounters, StatementSet};
use super::subject::VariableValues;
use super::{Action, Effect, Policy, QoS, Statement};

/// A policy and the index of its statements, which is built on first use.
pub(super) struct SharedPolicy {
    pub(super) policy: Policy,
    compiled: OnceLock<Box<CompiledPolicy>>,
}

impl SharedPolicy {
    pub(super) fn new(policy: Policy) -> SharedPolicy {
        SharedPolicy { policy, compiled: OnceLock::new() }
    }

    pub(super) fn compiled(&self) -> &CompiledPolicy {
        self.compiled.get_or_init(|| Box::new(CompiledPolicy::new(self.policy.statements())))
    }
}

impl PartialEq for SharedPolicy {
    fn eq(&self, other: &SharedPolicy) -> bool {
        self.policy == other.policy
    }
}

impl Eq for SharedPolicy {}

impl fmt::Debug for SharedPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.policy.fmt(f)
    }
}

/// The statements of a policy, as sets by what they apply to. Nothing in it depends on a client.
#[derive(Default)]
pub(super) struct CompiledPolicy {
    pub(super) denials: StatementSet,
    /// The statements that name the event topics, before their variables are substituted.
    grant_events: StatementSet,
    /// The statements for clients with a device, and those for anonymous clients.
    by_anonymity: [StatementSet; 2],
    by_action: [StatementSet; Action::ALL.len()],
    /// The statements whose condition on the QoS holds.
    by_qos: [StatementSet; QoS::ALL.len()],
    /// The statements whose condition on the RETAIN flag holds.
    by_retain: [StatementSet; 2],
    variables: BTreeMap<PolicyVariable, VariableUses>,
    /// The number of distinct variables in each statement.
    variable_counts: StatementCounters,
    /// Whether a filter depends on labels or credential fields.
    pub(super) needs_details: bool,
    filters: FilterIndex,
}

#[derive(Default)]
struct VariableUses {
    all: StatementSet,
    /// The statements whose filter begins with the variable.
    leading: StatementSet,
}

/// A request of a client.
pub(super) struct Request<'a, 'topics> {
    pub(super) action: Action,
    pub(super) is_anonymous: bool,
    pub(super) values: &'a VariableValues,
    /// `None` if the action has no topics.
    pub(super) topics: Option<TopicRequest<'topics>>,
}

/// The arguments of a PUBLISH or SUBSCRIBE.
pub(super) struct TopicRequest<'a> {
    pub(super) topics: RequestedTopics<'a>,
    pub(super) qos: QoS,
    /// `None` for a subscription.
    pub(super) retain: Option<bool>,
    /// Whether the client asks to receive only events.
    pub(super) reads_events: bool,
}

impl CompiledPolicy {
    fn new(statements: &[Statement]) -> CompiledPolicy {
        let filters = FilterIndex::new(statements.iter().map(|statement| statement.filter.as_ref()));
        let mut compiled = CompiledPolicy { filters, ..CompiledPolicy::default() };
        for (index, statement) in statements.iter().enumerate() {
            compiled.add_conditions(statement, 1 << index);
            compiled.add_variables(statement, 1 << index);
        }
        for (variable, uses) in &compiled.variables {
            compiled.variable_counts.increment(uses.all);
            compiled.needs_details |= variable.needs_details();
        }
        compiled
    }

    fn add_conditions(&mut self, statement: &Statement, bit: StatementSet) {
        let add_if = |set: &mut StatementSet, holds: bool| *set |= if holds { bit } else { 0 };
        let is_denial = statement.effect == Effect::Deny;
        add_if(&mut self.denials, is_denial);
        add_if(&mut self.grant_events, statement.filter.as_ref().is_some_and(|it| names_events(it.as_str())));
        for &action in &statement.actions {
            self.by_action[action as usize] |= bit;
        }
        for qos in QoS::ALL {
            let holds = statement.qos.is_none_or(|own| if is_denial { qos >= own } else { qos <= own });
            add_if(&mut self.by_qos[qos as usize], holds);
        }
        for flag in [false, true] {
            add_if(&mut self.by_anonymity[usize::from(flag)], statement.is_for(flag));
            add_if(&mut self.by_retain[usize::from(flag)], statement.retain.is_none_or(|own| own == flag));
        }
    }

    fn add_variables(&mut self, statement: &Statement, bit: StatementSet) {
        for (position, part) in statement.filter.iter().flat_map(|filter| filter.parts().enumerate()) {
            if let PatternPart::Variable(name) = part {
                let uses = self.variables.entry(PolicyVariable::of_valid(name)).or_default();
                uses.all |= bit;
                uses.leading |= if position == 0 { bit } else { 0 };
            }
        }
    }

    pub(super) fn uses(&self, variable: &PolicyVariable) -> bool {
        self.variables.contains_key(variable)
    }

    /// The statements whose filters [cannot be resolved](super::Pattern::resolve) with these values. It visits the
    /// client's values, which are few, rather than the policy's variables.
    pub(super) fn unresolved(&self, values: &VariableValues) -> StatementSet {
        let mut usable = StatementCounters::default();
        for (variable, value) in values.iter() {
            if let Some(uses) = self.variables.get(variable) {
                usable.increment(if value.starts_with('$') { uses.all & !uses.leading } else { uses.all });
            }
        }
        usable.difference(&self.variable_counts)
    }

    /// The index of the first statement that matches, given the client's [unresolved](Self::unresolved) ones.
    pub(super) fn first_match(&self, request: &Request<'_, '_>, unresolved: StatementSet) -> Option<usize> {
        let own =
            self.by_action[request.action as usize] & self.by_anonymity[usize::from(request.is_anonymous)];
        let mut found = own & !unresolved;
        if let Some(TopicRequest { topics, qos, retain, reads_events }) = &request.topics {
            found &= self.by_qos[*qos as usize];
            if let Some(retain) = retain {
                found &= self.by_retain[usize::from(*retain)];
            }
            if *reads_events {
                found &= self.denials | self.grant_events;
            }
            let overlapping = if request.action == Action::Subscribe { self.denials } else { 0 };
            found = self.filters.find(topics, found, overlapping, request.values);
        }
        found |= own & unresolved & self.denials;
        (found != 0).then(|| found.trailing_zeros() as usize)
    }
}
