//! Policies: what a client may do.
//!
//! A [`Policy`] is a list of statements. An [`Attachment`] selects the clients that it applies to, and
//! [`TenantPolicies`] orders the policies of a client. Each policy is compiled once into an index, which its clients
//! share. [`CompiledPolicyRules`] refer to those indexes, and hold one client's values of the variables. They authorize
//! each CONNECT, PUBLISH and SUBSCRIBE.
//!
//! # As text
//!
//! One statement per line:
//!
//! ```text
//! # Each device uses the topics under its own name.
//! allow connect
//! allow publish,subscribe devices/${device}/#
//! deny publish "a topic with spaces/#" qos 1 retain yes
//! ```
//!
//! - First `allow` or `deny`, then a comma-separated list of `connect`, `publish` and `subscribe` (any case).
//!   The actions [`filtered-subscriptions`](Action::FilteredSubscriptions) and [`everything-else`](Action::EverythingElse)
//!   stand alone or with `connect`.
//! - Then a [topic filter](Pattern), if an action is `publish` or `subscribe`. Enclose the filter in `"` if it
//!   contains white space or begins with `"`, and double any `"` inside it.
//! - Then the conditions `qos 0`, `1` or `2` and `retain yes` or `no`, in any order; see [`Statement`].
//! - Any statement can have the condition `anonymous yes` or `no`.
//! - `#` begins a comment at the start of a line, and at the start of any later word except the topic filter:
//!   there `#` is the filter that matches every topic.
//!
//! A policy can also have one line of each kind of [limit](ClientLimits), with a value or `none`:
//!
//! ```text
//! limit messages 10/s
//! limit bytes 64KiB/s
//! limit connections 2
//! limit addresses 10.0.0.0/8, 2001:db8::/32 except 10.9.0.0/16
//! ```
//!
//! # Evaluation
//!
//! The first matching statement decides. If none matches, the first `everything-else` statement does. Without one, the
//! request is denied, so a client without a policy has no rights.

mod address_range;
mod attachment;
pub mod built_in;
mod comparison;
mod compiled;
#[cfg(test)]
mod costs;
mod events;
mod filter;
mod filter_index;
mod limit;
mod lint;
mod pattern;
mod policies;
mod rules;
mod statement_set;
mod subject;
mod text;
mod topic_map;

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

pub use address_range::AddressRange;
pub use attachment::{AttachedPolicy, Attachment};
pub use comparison::{PolicyMixture, find_shadowed_denial};
pub use events::names_events;
pub use limit::ClientLimits;
pub use lint::lint;
pub use pattern::Pattern;
pub use policies::TenantPolicies;
pub use rules::{AuthorizationDecision, CompiledPolicyRules};
pub use subject::{Subject, Value};
pub use text::PolicyError;
pub use topic_map::TopicMap;

use self::limit::Limit;
use crate::codec::numbered;
use crate::features::Feature;
use crate::limits::STATEMENTS_PER_POLICY_MAX;
use crate::names::PolicyName;

/// A named list of statements and limits. `Display` prints them without the name.
#[derive(Debug, Clone, Eq, Encode)]
pub struct Policy {
    /// The policy name.
    #[n(0)]
    pub name: PolicyName,
    /// Empty only if the policy has limits.
    #[n(1)]
    statements: Vec<Statement>,
    /// `None` rather than empty, which keeps the encoding that precedes format 5.
    #[n(2)]
    limits: Option<Vec<Limit>>,
}

/// A policy that two configurations [share](TenantPolicies::share) is compared in one step.
impl PartialEq for Policy {
    fn eq(&self, other: &Policy) -> bool {
        let Policy { name, statements, limits } = self;
        std::ptr::eq(self, other)
            || (*name == other.name && *statements == other.statements && *limits == other.limits)
    }
}

impl Hash for Policy {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.name, &self.statements, &self.limits).hash(state);
    }
}

impl Policy {
    /// Parses a policy from [text](self#as-text).
    ///
    /// # Errors
    /// Names the first invalid line. An empty policy, or one with more than [`STATEMENTS_PER_POLICY_MAX`]
    /// statements, is also invalid.
    pub fn parse(name: PolicyName, text: &str) -> Result<Policy, PolicyError> {
        let text::ParsedPolicy { statements, limits } = text::parse(text)?;
        Ok(Policy {
            name,
            statements: statements.into_iter().map(|(_, statement)| statement).collect(),
            limits: (!limits.is_empty()).then_some(limits),
        })
    }

    /// The statements in evaluation order: at most [`STATEMENTS_PER_POLICY_MAX`].
    pub fn statements(&self) -> &[Statement] {
        &self.statements
    }

    /// Whether the policy has a statement, and not only limits.
    pub fn has_statements(&self) -> bool {
        !self.statements.is_empty()
    }

    /// Whether the policy has a `limit` line, which needs [`Feature::Format5`].
    pub fn has_limits(&self) -> bool {
        self.limits.is_some()
    }

    fn limits(&self) -> &[Limit] {
        self.limits.as_deref().unwrap_or_default()
    }

    /// The canonical text of each limit.
    pub fn limit_lines(&self) -> impl Iterator<Item = String> {
        self.limits().iter().map(ToString::to_string)
    }

    /// The canonical text of each statement, and then of each limit.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.statements.iter().map(ToString::to_string).chain(self.limit_lines())
    }

    /// The size that counts toward the tenant's limit: the text of each line, plus 128 bytes. The formula is
    /// frozen because `apply` stores the total.
    pub fn size(&self) -> u64 {
        self.lines().map(|line| 128 + line.len() as u64).sum()
    }

    /// The feature that the statements require, in addition to [`Feature::Policies`].
    pub fn feature(&self) -> Option<Feature> {
        let needs_it = |statement: &Statement| {
            statement.actions.contains(&Action::FilteredSubscriptions)
                || statement.filter.as_ref().is_some_and(Pattern::has_escaped_client_id)
        };
        self.statements.iter().any(needs_it).then_some(Feature::FilteredSubscriptions)
    }

    /// Whether a statement has [`Action::EverythingElse`], which needs [`Feature::Format8`].
    pub fn has_fallback(&self) -> bool {
        self.statements.iter().any(|statement| statement.actions.contains(&Action::EverythingElse))
    }

    /// Whether a statement needs [`Feature::AnonymousCondition`].
    pub fn has_anonymous_condition(&self) -> bool {
        self.statements.iter().any(|statement| statement.anonymous.is_some())
    }

    /// Whether the policy lets devices or anonymous clients connect.
    pub fn allows_connect(&self) -> bool {
        [false, true].into_iter().any(|is_anonymous| {
            let own = self.statements.iter().filter(|statement| statement.is_for(is_anonymous));
            let first_of = |action| own.clone().find(|statement| statement.actions.contains(&action));
            let first = first_of(Action::Connect).or_else(|| first_of(Action::EverythingElse));
            first.is_some_and(|statement| statement.effect == Effect::Allow)
        })
    }
}

#[derive(Decode)]
struct EncodedPolicy {
    #[n(0)]
    name: PolicyName,
    #[n(1)]
    statements: Vec<Statement>,
    #[n(2)]
    limits: Option<Vec<Limit>>,
}

impl<'b, C> Decode<'b, C> for Policy {
    fn decode(d: &mut Decoder<'b>, c: &mut C) -> Result<Self, decode::Error> {
        let EncodedPolicy { name, statements, limits } = EncodedPolicy::decode(d, c)?;
        let count = statements.len();
        let limits = limits.filter(|limits| !limits.is_empty());
        if count > STATEMENTS_PER_POLICY_MAX || (count == 0 && limits.is_none()) {
            return Err(decode::Error::message(format!("a policy cannot have {count} statements")));
        }
        Ok(Policy { name, statements, limits })
    }
}

/// Allows or denies some actions. Only legal combinations exist: see [`Statement::from_parts`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Statement {
    /// The effect on a matching request.
    pub effect: Effect,
    /// The actions that the statement applies to.
    pub actions: BTreeSet<Action>,
    /// The topics that the statement applies to; `None` if no action has topics.
    pub filter: Option<Pattern>,
    /// An allow applies to this QoS and lower, a deny to this QoS and higher. A SUBSCRIBE is evaluated by its
    /// requested QoS.
    pub qos: Option<QoS>,
    /// Matches only messages with this RETAIN flag. Subscriptions have no such flag and always match.
    pub retain: Option<bool>,
    /// Matches only clients without a device if `true`, and only clients with one if `false`.
    pub anonymous: Option<bool>,
}

impl Statement {
    /// Builds a statement, or returns `None` if the parts are inconsistent. It needs at least one action, and
    /// has a filter if and only if the actions include PUBLISH or SUBSCRIBE. A QoS needs a filter, and a
    /// RETAIN flag needs PUBLISH.
    pub fn from_parts(
        effect: Effect,
        actions: BTreeSet<Action>,
        filter: Option<Pattern>,
        qos: Option<QoS>,
        retain: Option<bool>,
    ) -> Option<Statement> {
        let has_topics = actions.iter().any(|action| action.has_topics());
        let legal = !actions.is_empty()
            && filter.is_some() == has_topics
            && !(has_topics && actions.iter().any(|action| action.stands_alone()))
            && (has_topics || qos.is_none())
            && (actions.contains(&Action::Publish) || retain.is_none());
        legal.then_some(Statement { effect, actions, filter, qos, retain, anonymous: None })
    }

    /// Whether the statement applies to this kind of client.
    pub fn is_for(&self, is_anonymous: bool) -> bool {
        self.anonymous.is_none_or(|wanted| wanted == is_anonymous)
    }
}

#[derive(Encode, Decode)]
struct EncodedStatement {
    #[n(0)]
    effect: Effect,
    #[n(1)]
    actions: BTreeSet<Action>,
    #[n(2)]
    filter: Option<Pattern>,
    #[n(3)]
    qos: Option<QoS>,
    #[n(4)]
    retain: Option<bool>,
    #[n(5)]
    anonymous: Option<bool>,
}

impl<C> Encode<C> for Statement {
    fn encode<W: encode::Write>(&self, e: &mut Encoder<W>, c: &mut C) -> Result<(), encode::Error<W::Error>> {
        let Statement { effect, actions, filter, qos, retain, anonymous } = self.clone();
        EncodedStatement { effect, actions, filter, qos, retain, anonymous }.encode(e, c)
    }
}

impl<'b, C> Decode<'b, C> for Statement {
    fn decode(d: &mut Decoder<'b>, c: &mut C) -> Result<Self, decode::Error> {
        let EncodedStatement { effect, actions, filter, qos, retain, anonymous } =
            EncodedStatement::decode(d, c)?;
        Statement::from_parts(effect, actions, filter, qos, retain)
            .map(|statement| Statement { anonymous, ..statement })
            .ok_or_else(|| decode::Error::message("the statement has inconsistent fields"))
    }
}

/// The effect of a statement on a matching request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Effect {
    /// Allows the request.
    Allow,
    /// Denies the request.
    Deny,
}

numbered!(Effect, "effect" { Allow = 1: "allow", Deny = 2: "deny" });

/// The operation that a client requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Action {
    /// Starting a session.
    Connect,
    /// Publishing a message.
    Publish,
    /// Subscribing to a topic filter.
    Subscribe,
    /// Holding a subscription that the `subscribe` statements reject. It grants no messages: those statements
    /// then decide each delivery by its topic.
    FilteredSubscriptions,
    /// Any CONNECT, PUBLISH or SUBSCRIBE that no other statement of the client matches, except for reading events.
    EverythingElse,
}

numbered!(Action, "action" {
    Connect = 1: "connect",
    Publish = 2: "publish",
    Subscribe = 3: "subscribe",
    FilteredSubscriptions = 245: "filtered-subscriptions",
    EverythingElse = 246: "everything-else",
});

impl Action {
    /// Whether the action involves a topic.
    pub fn has_topics(self) -> bool {
        matches!(self, Action::Publish | Action::Subscribe)
    }

    /// Whether the action cannot share a statement with a topic filter.
    fn stands_alone(self) -> bool {
        matches!(self, Action::FilteredSubscriptions | Action::EverythingElse)
    }
}

/// Quality of service (MQTT 4.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(missing_docs, reason = "MQTT defines them")]
pub enum QoS {
    AtMostOnce,
    AtLeastOnce,
    ExactlyOnce,
}

numbered!(QoS, "QoS" { AtMostOnce = 0: "0", AtLeastOnce = 1: "1", ExactlyOnce = 2: "2" });

impl From<revoq_mqtt::QoS> for QoS {
    fn from(qos: revoq_mqtt::QoS) -> QoS {
        match qos {
            revoq_mqtt::QoS::AtMostOnce => QoS::AtMostOnce,
            revoq_mqtt::QoS::AtLeastOnce => QoS::AtLeastOnce,
            revoq_mqtt::QoS::ExactlyOnce => QoS::ExactlyOnce,
        }
    }
}
