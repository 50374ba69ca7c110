//! Compiled authorization rules.

use std::ops::Range;

use super::events::{is_within_events, names_events};
use super::filter::{FilterMatchProgress, SplitTopicFilter};
use super::{Action, Effect, QoS, Statement, Subject, Value};

/// A client's statements with its variables substituted. Compiled once per client; decisions do not allocate.
///
/// The first matching statement decides. If none matches, the request is denied.
///
/// A variable may be unset, secret or empty, or contain `/`, `+`, `#` or a zero byte. The statement's topics
/// are then unknown: an allow matches nothing, and a deny matches every request for its actions, regardless
/// of its `qos` and `retain` conditions.
#[derive(Debug, Clone)]
pub struct CompiledPolicyRules {
    rules: Box<[CompiledPolicyRule]>,
    /// The levels of all the rules' topic filters, stored contiguously so that they occupy few cache lines.
    levels: Box<[u8]>,
    filters_deliveries: bool,
}

/// One compiled statement.
#[derive(Debug, Clone)]
struct CompiledPolicyRule {
    effect: Effect,
    /// The [kinds](kind) of request that the rule applies to.
    kinds: u32,
    /// The range of its [`SplitTopicFilter`] in [`CompiledPolicyRules::levels`].
    levels: Range<usize>,
    is_open: bool,
    /// Whether the statement names the event topics, before its variables are substituted.
    grants_events: bool,
    /// The length of the prefix that this rule's levels share with those of the previous rule.
    shared: usize,
    /// The byte after the shared prefix, if a topic must match it exactly.
    next: Option<u8>,
}

/// An authorization decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuthorizationDecision {
    /// Whether the request is allowed.
    pub allowed: bool,
    /// The index of the deciding statement; `None` if no statement matched.
    pub by: Option<usize>,
}

/// One bit per kind of request. Parameters that an action lacks are 0 or false.
fn kind(action: Action, qos: QoS, retain: bool) -> u32 {
    1 << (6 * action as u32 + 2 * qos as u32 + u32::from(retain))
}

impl CompiledPolicyRules {
    /// Compiles the statements of a client's policies, in evaluation order; see
    /// [`TenantPolicies::of`](super::TenantPolicies::of).
    pub fn compile<'a>(
        statements: impl IntoIterator<Item = &'a Statement>,
        subject: &Subject<'_>,
    ) -> CompiledPolicyRules {
        let mut rules = Vec::<CompiledPolicyRule>::new();
        let mut levels = Vec::new();
        for statement in statements {
            let before = rules.last().map_or(0..0, |rule| rule.levels.clone());
            rules.push(CompiledPolicyRule::of(statement, subject, before, &mut levels));
        }
        let filtering = kind(Action::FilteredSubscriptions, QoS::AtMostOnce, false);
        let deciding = rules.iter().find(|rule| rule.kinds & filtering != 0);
        let filters_deliveries = deciding.is_some_and(|rule| rule.effect == Effect::Allow);
        CompiledPolicyRules { rules: rules.into(), levels: levels.into(), filters_deliveries }
    }

    /// Whether the client may connect.
    pub fn connect(&self) -> AuthorizationDecision {
        let kind = kind(Action::Connect, QoS::AtMostOnce, false);
        self.first(|rule| rule.kinds & kind != 0)
    }

    /// Whether the client may publish such a message. The topic name is given as text or as its bytes.
    pub fn publish(&self, topic: impl AsRef<[u8]>, qos: QoS, retain: bool) -> AuthorizationDecision {
        let topic = topic.as_ref();
        let kind = kind(Action::Publish, qos, retain);
        // Many filters share a prefix, such as the device name, so each comparison resumes where the previous
        // one failed. `matched` is how far the previous comparison got, and `shared` is the length of the
        // prefix that the two filters share.
        let mut matched = FilterMatchProgress::default();
        let mut shared = 0;
        self.first(|rule| {
            shared = rule.shared.min(shared);
            // If the shared prefix extends past the previous mismatch, this filter fails at the same byte.
            if rule.kinds & kind == 0 || shared > matched.levels {
                return false;
            }
            // Most filters differ from the topic in the very next byte.
            if shared == matched.levels
                && shared == rule.shared
                && let (Some(expected), Some(found)) = (rule.next, topic.get(matched.topic))
                && expected != *found
            {
                shared = usize::MAX;
                return false;
            }
            let filter = self.filter(rule);
            let known = if shared == matched.levels { matched } else { FilterMatchProgress::default() };
            matched = filter.compare(topic, known);
            shared = usize::MAX;
            filter.is_match(topic, matched)
        })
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

    fn read(&self, wanted: SplitTopicFilter<'_>, qos: QoS) -> AuthorizationDecision {
        let kind = kind(Action::Subscribe, qos, false);
        self.first(|rule| {
            rule.kinds & kind != 0
                && match rule.effect {
                    Effect::Allow => {
                        self.filter(rule).contains(wanted)
                            && (rule.grants_events || !is_within_events(wanted))
                    }
                    Effect::Deny => self.filter(rule).overlaps(wanted),
                }
        })
    }

    /// The decision of the first matching rule.
    fn first(&self, is_match: impl FnMut(&CompiledPolicyRule) -> bool) -> AuthorizationDecision {
        let by = self.rules.iter().position(is_match);
        AuthorizationDecision { allowed: by.is_some_and(|by| self.rules[by].effect == Effect::Allow), by }
    }

    fn filter(&self, rule: &CompiledPolicyRule) -> SplitTopicFilter<'_> {
        SplitTopicFilter { levels: &self.levels[rule.levels.clone()], is_open: rule.is_open }
    }
}

impl CompiledPolicyRule {
    /// Compiles a statement and appends its levels to `levels`. `before` is the range of the previous rule's
    /// levels.
    fn of(
        statement: &Statement,
        subject: &Subject<'_>,
        before: Range<usize>,
        levels: &mut Vec<u8>,
    ) -> CompiledPolicyRule {
        let effect = statement.effect;
        let resolved = statement.filter.as_ref().map(|pattern| pattern.resolve(subject));
        let kinds = match (&resolved, effect) {
            _ if !statement.is_for(subject.device == Value::Unset) => 0,
            (Some(None), Effect::Allow) => 0,
            (Some(None), Effect::Deny) => kinds(|action, _, _| statement.actions.contains(&action)),
            _ => kinds(|action, qos, retain| applies_to(statement, action, qos, retain)),
        };
        let text = resolved.flatten();
        let filter =
            text.as_ref().map_or(SplitTopicFilter::EVERYTHING, |text| SplitTopicFilter::of(text.as_bytes()));
        let shared = levels[before].iter().zip(filter.levels).take_while(|(a, b)| a == b).count();
        let next = filter.levels.get(shared).copied().filter(|next| *next != b'+');
        let start = levels.len();
        levels.extend(filter.levels);
        CompiledPolicyRule {
            effect,
            kinds,
            levels: start..levels.len(),
            is_open: filter.is_open,
            grants_events: is_within_events(filter)
                && statement.filter.as_ref().is_some_and(|pattern| names_events(pattern.to_string())),
            shared,
            next,
        }
    }
}

/// The kinds of requests for which `is_meant` holds.
fn kinds(is_meant: impl Fn(Action, QoS, bool) -> bool) -> u32 {
    let mut kinds = 0;
    for action in Action::ALL {
        for (qos, retain) in QoS::ALL.into_iter().flat_map(|qos| [(qos, false), (qos, true)]) {
            if is_meant(action, qos, retain) {
                kinds |= kind(action, qos, retain);
            }
        }
    }
    kinds
}

/// Whether a statement applies to a request, ignoring the topic.
fn applies_to(statement: &Statement, action: Action, qos: QoS, retain: bool) -> bool {
    let has_qos = match (statement.effect, statement.qos) {
        (_, None) => true,
        (Effect::Allow, Some(highest)) => qos <= highest,
        (Effect::Deny, Some(lowest)) => qos >= lowest,
    };
    let has_retain = statement.retain.is_none_or(|wanted| wanted == retain);
    statement.actions.contains(&action)
        && match action {
            Action::Connect | Action::FilteredSubscriptions => true,
            Action::Publish => has_qos && has_retain,
            Action::Subscribe => has_qos,
        }
}
