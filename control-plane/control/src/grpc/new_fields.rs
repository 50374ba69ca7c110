//! The fields that a replica of release 0.7.0 would ignore, so that it would store or delete the wrong thing.
//!
//! A request with one of them fails until the upgrade is final. A client that may reach either release thus learns to wait.

use std::any::Any;

use revoq_proto::v1;

pub(super) fn has_new_field(request: &dyn Any) -> bool {
    fn is<T: 'static>(request: &dyn Any, has_field: impl Fn(&T) -> bool) -> bool {
        request.downcast_ref().is_some_and(has_field)
    }
    is(request, |it: &v1::ImportCertificatesRequest| it.entries.iter().any(|entry| entry.state != 0))
        || is(request, |it: &v1::CreateAuthorityRequest| it.key.is_some())
        || is(request, |it: &v1::RequestAuthorityRequest| it.key.is_some())
        || is(request, |it: &v1::CreateWebhookRequest| it.authorization.is_some())
        || is(request, |it: &v1::UpdateWebhookRequest| it.authorization.is_some())
        || is(request, |it: &v1::ConfigureBridgeRequest| it.options.is_some())
        || is(request, |it: &v1::DeleteRetainedRequest| it.publisher.is_some())
        || is(request, |it: &v1::TrustAuthorityRequest| it.first_use.iter().any(accepts_defects))
        || is(request, |it: &v1::SetFirstUseRequest| it.first_use.iter().any(accepts_defects))
        || is(request, |it: &v1::ConfigureJwtIssuerRequest| {
            it.audience_claim.is_some() || it.device_format.is_some() || it.authorization.is_some()
        })
}

fn accepts_defects(rule: &v1::FirstUse) -> bool {
    !rule.accepted_defects.is_empty()
}
