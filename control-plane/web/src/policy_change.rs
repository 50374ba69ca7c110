//! Makes a change of policies that the console or the REST API has built.

use revoq_api::{Api, ApiFuture, AuthenticatedCaller, PolicyChange};
use revoq_proto::v1;

/// Calls the operation that makes a change.
pub(crate) fn change_policies(
    api: &Api,
    caller: AuthenticatedCaller,
    change: PolicyChange,
) -> ApiFuture<'_, v1::ChangeResponse> {
    match change {
        PolicyChange::Apply(request) => api.apply_policy(caller, request),
        PolicyChange::Attach(request) => api.attach_policy(caller, request),
        PolicyChange::Delete(request) => api.delete_policy(caller, request),
    }
}
