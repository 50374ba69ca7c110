//! The stored audit log. [`revoq_credentials::audit`] defines its hash chain.

pub(crate) mod keys;
pub(crate) mod query;

use revoq_credentials::Transition;

pub(crate) fn transition_action(transition: Transition) -> &'static str {
    match transition {
        Transition::Suspend => "suspend",
        Transition::Reactivate => "reactivate",
        Transition::Revoke(_) => "revoke",
        Transition::Delete => "delete",
    }
}
