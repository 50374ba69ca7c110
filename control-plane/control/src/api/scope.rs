//! The tenant field of each request. A scoped call may leave it empty.
//!
//! Handlers unpack requests with [`unpack_request`](super::unpack_request), so a handler does not compile
//! until its request type is listed here.

use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;

/// A request that may name a tenant.
pub(super) trait TenantField {
    /// `None` if the request has no such field.
    fn tenant_mut(&mut self) -> Option<&mut String>;
}

macro_rules! tenant_field {
    ($($Request:ident),+ => |$request:pat_param| $field:expr) => {
        $(impl TenantField for v1::$Request {
            fn tenant_mut(&mut self) -> Option<&mut String> {
                let $request = self;
                $field
            }
        })+
    };
}

tenant_field!(
    AttachPolicyRequest, AuthorityName, CreateAccessRequest, CreateAuthorityRequest, CreateDeviceRequest,
    CreateTokenRequest, DeleteRetainedRequest, DeviceName, FollowRequest, IssueCertificateRequest, ListAuditRequest,
    ListAuthoritiesRequest, ListCertificatesRequest, ListDevicesRequest, ListPasswordsRequest, ListPoliciesRequest,
    ListRetainedRequest, ListTokensRequest, ListTopicMapsRequest, PasswordName, PolicyName, PublishRequest,
    PurgeSessionRequest, RegisterCertificateRequest, SetFirstUseRequest, SetPasswordRequest, ShowSessionsRequest,
    SignCertificateRequest, TrustAuthorityRequest, ListQueuesRequest
    => |request| Some(&mut request.tenant)
);
tenant_field!(ApplyPolicyRequest => |request| Some(&mut request.policy.as_mut()?.tenant));
tenant_field!(IssueAdministratorRequest => |request| Some(&mut request.within.as_mut()?.tenant));
tenant_field!(SetTopicMapRequest => |request| Some(&mut request.map.as_mut()?.tenant));
tenant_field!(ExplainPolicyRequest, TestPolicyRequest => |request| Some(&mut request.subject.as_mut()?.tenant));
tenant_field!(
    DisconnectSessionsRequest, ListSessionsRequest, TransitionRequest
    => |request| request.selector.as_mut()?.tenant_mut()
);
tenant_field!(
    AcceptClockRequest, RecoverMessagesRequest,
    ClusterStatusRequest, CreateJoinTokenRequest, CreateTenantRequest, DeclareDeadRequest, DrainNodeRequest, FenceRequest,
    ListAdministratorsRequest, ListRefusalsRequest, ListSettingsRequest, ListTenantsRequest, RebalanceRequest,
    RehearseSettingRequest, RemoveAdministratorRequest, RemoveNodeRequest, ReplayRequest, ResizeRequest,
    RestoreRequest, SetSettingRequest, ShowTokenRequest, SignInRequest, TakeBackupRequest, UndrainNodeRequest,
    WatchRequest
    => |_| None
);

impl TenantField for v1::Selector {
    fn tenant_mut(&mut self) -> Option<&mut String> {
        match self.selector.as_mut()? {
            Selector::Tenant(tenant)
            | Selector::Device(v1::DeviceName { tenant, .. })
            | Selector::Label(v1::DeviceLabel { tenant, .. })
            | Selector::Authority(v1::AuthorityName { tenant, .. })
            | Selector::IssuedBefore(v1::IssuedBefore { tenant, .. })
            | Selector::Password(v1::PasswordName { tenant, .. }) => Some(tenant),
            Selector::CertificateId(_)
            | Selector::Fingerprint(_)
            | Selector::Serial(_)
            | Selector::TokenId(_) => None,
        }
    }
}
