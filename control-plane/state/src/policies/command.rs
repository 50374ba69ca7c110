//! The arguments of commands about policies.

use minicbor::{Decode, Encode};
use revoq_credentials::{Attachment, PolicyName};

/// An existing policy, and the clients to attach it to.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PolicyAttachment {
    /// The policy.
    #[n(0)]
    pub policy: PolicyName,
    /// The clients.
    #[n(1)]
    pub attachment: Attachment,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_attachment_is_stored_as_the_pair_that_releases_wrote() {
        let policy: PolicyName = "readers".parse().expect("valid");
        let attachment = Attachment::Label("service".parse().expect("valid"), None);
        let pair = minicbor::to_vec((&policy, &attachment)).expect("encodes");
        assert_eq!(minicbor::to_vec(PolicyAttachment { policy, attachment }).expect("encodes"), pair);
    }
}
