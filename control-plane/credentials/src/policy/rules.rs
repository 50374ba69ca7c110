//! Authorizes the requests of one client.

use std::sync::Arc;

use super::compiled::{Request, SharedPolicy, TopicRequest};
use super::events::is_within_events;
use super::filter::SplitTopicFilter;
use super::statement_set::StatementSet;
use super::subject::VariableValues;
use super::{Action, Policy, QoS, Statement, Subject, Value};

/// A client's policies, which it shares with other clients, and its own values of their variables. See
/// [`TenantPolicies::rules`](super::TenantPolicies::rules).
///
/// The first matching statement decides. If none matches, the first `everything-else` statement does, or else the
/// request is denied.
///
/// A variable may be unset, secret or empty, or contain `/`, `+`, `#` or a zero byte. The statement's topics
/// are then unknown: an allow matches nothing, and a deny matches every request for its actions, regardless
/// of its `qos` and `retain` conditions.
///
/// A decision takes one search per policy and topic level, and allocates only for a topic of more than 16 levels.
#[derive(Debug, Clone)]
pub struct CompiledPolicyRules {
    /// In evaluation order.
    policies: Box<[Arc<SharedPolicy>]>,
    /// For each policy, the statements whose topics are unknown.
    unresolved: Box<[StatementSet]>,
    /// Only those that the policies use.
    values: VariableValues,
    is_anonymous: bool,
    filters_deliveries: bool,
    /// The decision on a request that no other statement matches.
    fallback: AuthorizationDecision,
}

/// An authorization decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuthorizationDecision {
    /// Whether the request is allowed.
    pub allowed: bool,
    /// The index of the deciding [statement](CompiledPolicyRules::statement); `None` if no statement matched.
    pub by: Option<usize>,
}

const DENIED: AuthorizationDecision = AuthorizationDecision { allowed: false, by: None };

impl CompiledPolicyRules {
    pub(super) fn new(policies: Box<[Arc<SharedPolicy>]>, subject: &Subject<'_>) -> CompiledPolicyRules {
        let values =
            VariableValues::of(subject, |variable| policies.iter().any(|it| it.compiled().uses(variable)));
        let unresolved = policies.iter().map(|policy| policy.compiled().unresolved(&values)).collect();
        let is_anonymous = subject.device == Value::Unset;
        let mut rules = CompiledPolicyRules {
            policies,
            unresolved,
            values,
            is_anonymous,
            filters_deliveries: false,
            fallback: DENIED,
        };
        rules.filters_deliveries = rules.decide(Action::FilteredSubscriptions, None).allowed;
        rules.fallback = rules.decide(Action::EverythingElse, None);
        rules
    }

    /// Whether both have the same instances of their policies, and equal values. They then decide alike.
    pub fn is_same(&self, other: &CompiledPolicyRules) -> bool {
        self.policies.iter().map(Arc::as_ptr).eq(other.policies.iter().map(Arc::as_ptr))
            && self.values == other.values
            && self.is_anonymous == other.is_anonymous
    }

    /// The statement at an index, counted through all of the client's policies, and the policy that has it.
    pub fn statement(&self, mut index: usize) -> Option<(&Policy, &Statement)> {
        for SharedPolicy { policy, .. } in self.policies.iter().map(Arc::as_ref) {
            match policy.statements().get(index) {
                Some(statement) => return Some((policy, statement)),
                None => index -= policy.statements().len(),
            }
        }
        None
    }

    /// Whether the client may do whatever no statement denies.
    pub fn is_open(&self) -> bool {
        self.fallback.allowed
    }

    /// Whether the client may connect.
    pub fn connect(&self) -> AuthorizationDecision {
        self.decide(Action::Connect, None)
    }

    /// Whether the client may publish such a message. The topic name is given as text or as its bytes.
    pub fn publish(&self, topic: impl AsRef<[u8]>, qos: QoS, retain: bool) -> AuthorizationDecision {
        self.write(topic.as_ref(), qos, retain)
    }

    /// Whether the client may subscribe to a valid topic filter, given as text or bytes. An allow statement
    /// applies if it matches every topic of the filter. A deny statement applies if it matches at least one
    /// of those topics. For a shared subscription, the filter after the share name is evaluated.
    pub fn subscribe(&self, filter: impl AsRef<[u8]>, qos: QoS) -> AuthorizationDecision {
        self.read(SplitTopicFilter::of_subscription(filter.as_ref()), qos)
    }

    /// Whether the client may receive a message on this topic, at the QoS of the delivery.
    pub fn receive(&self, topic: impl AsRef<[u8]>, qos: QoS) -> AuthorizationDecision {
        self.read(SplitTopicFilter::of(topic.as_ref()), qos)
    }

    /// Whether the client may have filtered subscriptions, so that each delivery needs
    /// [`receive`](CompiledPolicyRules::receive).
    #[inline]
    pub fn filters_deliveries(&self) -> bool {
        self.filters_deliveries
    }

    /// Whether a subscription is accepted even if [`subscribe`](CompiledPolicyRules::subscribe) denies it. The
    /// reserved topics under `$revoq` always need a statement.
    pub fn accepts_filtered(&self, filter: impl AsRef<[u8]>) -> bool {
        self.filters_deliveries
            && !SplitTopicFilter::of(b"$revoq/#").overlaps(SplitTopicFilter::of_subscription(filter.as_ref()))
    }

    fn write(&self, topic: &[u8], qos: QoS, retain: bool) -> AuthorizationDecision {
        let topics = SplitTopicFilter { levels: topic, is_open: false }.into();
        self.decide(
            Action::Publish,
            Some(TopicRequest { topics, qos, retain: Some(retain), reads_events: false }),
        )
    }

    fn read(&self, wanted: SplitTopicFilter<'_>, qos: QoS) -> AuthorizationDecision {
        let reads_events = is_within_events(wanted);
        self.decide(
            Action::Subscribe,
            Some(TopicRequest { topics: wanted.into(), qos, retain: None, reads_events }),
        )
    }

    /// The decision of the first matching statement.
    fn decide(&self, action: Action, topics: Option<TopicRequest<'_>>) -> AuthorizationDecision {
        let request = Request { action, is_anonymous: self.is_anonymous, values: &self.values, topics };
        let mut earlier = 0;
        for (shared, unresolved) in self.policies.iter().zip(&self.unresolved) {
            let compiled = shared.compiled();
            if let Some(index) = compiled.first_match(&request, *unresolved) {
                let allowed = compiled.denials & (1 << index) == 0;
                return AuthorizationDecision { allowed, by: Some(earlier + index) };
            }
            earlier += shared.policy.statements().len();
        }
        if request.topics.is_some_and(|topics| topics.reads_events) { DENIED } else { self.fallback }
    }
}
