//! The types that are generated from the [table of operations](crate::for_each_operation).

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use revoq_credentials::Role;
use revoq_proto::v1;

use crate::backend::WebBackend;
use crate::caller::AuthenticatedCaller;
use crate::error::ApiError;

/// The HTTP header, or the gRPC metadata in lower case, that identifies retries of the same request.
pub const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
/// The maximum length of an idempotency key, in bytes.
pub const IDEMPOTENCY_KEY_MAX: usize = 255;

/// The operations of a replica, which all transports share.
pub type Api = Arc<dyn Operations>;

/// The pending result of an operation.
pub type ApiFuture<'a, T> = BoxFuture<'a, Result<T, ApiError>>;

/// The part of the cluster that an operation reads or changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Every tenant. The call must not be limited to one.
    Cluster,
    /// The tenant that the request names, or the whole cluster if it names none.
    Tenant,
    /// Anything that the caller can see. The operation filters by the scope of the call.
    Visible,
    /// Like `Visible`, but only for callers that are not bound to a tenant.
    Infrastructure,
}

/// The REST route of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The HTTP method, in upper case.
    pub method: &'static str,
    /// The path, with parameters in braces.
    pub path: &'static str,
}

struct Declaration {
    name: &'static str,
    role: Option<Role>,
    scope: Scope,
    route: Option<Route>,
    has_dry_run: bool,
}

macro_rules! declaration {
    ($Service:ident $Method:ident [$role:ident, $scope:ident $(($field:ident))? $(, $verb:ident $path:literal)?]
        $($dry_run:ident)?) => {
        Declaration {
            name: concat!(stringify!($Service), ".", stringify!($Method)),
            role: declaration!(@role $role),
            scope: Scope::$scope,
            route: declaration!(@route $($verb $path)?),
            has_dry_run: declaration!(@dry_run $($dry_run)?),
        }
    };
    (@role Anyone) => { None };
    (@role $role:ident) => { Some(Role::$role) };
    (@route) => { None };
    (@route $verb:ident $path:literal) => {
        Some(Route { method: stringify!($verb), path: concat!("/api/v1", $path) })
    };
    (@dry_run) => { false };
    (@dry_run dry_run) => { true };
}

macro_rules! declare {
    ($($Service:ident { $(
        $kind:ident $Method:ident as $Action:ident($Request:ident) -> $Response:ident $access:tt $($dry_run:ident)?;
    )* })*) => {
        /// An administrative operation.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum AdminAction {
            $($(
                #[doc = concat!("`", stringify!($Service), ".", stringify!($Method), "`")]
                $Action,
            )*)*
        }

        impl AdminAction {
            /// Every operation.
            pub const ALL: &[AdminAction] = &[$($(AdminAction::$Action,)*)*];

            const fn declaration(self) -> Declaration {
                match self {
                    $($(AdminAction::$Action => declaration!($Service $Method $access $($dry_run)?),)*)*
                }
            }
        }

        pastey::paste! {
            /// One method for each [`AdminAction`]. Each authorizes its caller, so transports make no decisions.
            pub trait Operations: WebBackend {
                $($(
                    #[doc = concat!("Performs [`AdminAction::", stringify!($Action), "`].")]
                    fn [<$Action:snake>](&self, caller: AuthenticatedCaller, request: v1::$Request)
                        -> ApiFuture<'_, crate::response_type!($kind $Response)>;
                )*)*

                /// Returns the operations for one request, which takes effect once even if it is retried with
                /// the same key. They must be used for only one change. `content` identifies the request, and
                /// defaults to the message of that change.
                fn with_idempotency_key(&self, caller: &AuthenticatedCaller, key: &[u8], content: Option<&[u8]>)
                    -> Result<Api, ApiError>;

                /// Returns the operations for one request that states how many credentials it revokes or deletes.
                /// See [`AdminAction::takes_expected_count`].
                fn with_expected_count(&self, count: Option<u64>) -> Api;

                /// Returns the operations for one request, whose [`Operations::denial`] the transport waits for.
                fn tracking_denial(&self) -> Api;

                /// The revision of the suspension, revocation or deletion that the request has made or repeated.
                fn denial(&self) -> Option<u64>;

                /// Like [`Operations::transition`], but succeeds if the credentials already have the state.
                fn ensure_state(&self, caller: AuthenticatedCaller, request: v1::TransitionRequest)
                    -> ApiFuture<'_, v1::TransitionResponse>
                {
                    let transition = self.transition(caller, request);
                    Box::pin(async { transition.await.or_else(|error| error.details.unchanged.clone().ok_or(error)) })
                }
            }
        }
    };
}

crate::for_each_operation!(declare);

impl AdminAction {
    /// Service and method, as in the `.proto` files.
    pub fn name(self) -> &'static str {
        self.declaration().name
    }

    /// The lowest role that may perform the action.
    pub fn role(self) -> Role {
        self.declaration().role.unwrap_or(Role::Auditor)
    }

    /// Whether the action could give a person administrative access that outlives their single sign-on.
    pub fn is_withheld_from(self, caller: &AuthenticatedCaller) -> bool {
        matches!(caller, AuthenticatedCaller::Person { .. })
            && matches!(
                self,
                Self::CreateAccess
                    | Self::IssueAdministrator
                    | Self::ReissueAdministrator
                    | Self::CreateJoinToken
                    | Self::ConfigureSso
                    | Self::MapSsoGroup
            )
    }

    /// Whether an empty tenant means `default` in a call that is not limited to a tenant. Otherwise it means all tenants.
    pub fn needs_tenant(self) -> bool {
        self.scope() == Scope::Tenant
            && !matches!(self, Self::CreateAccess | Self::MapSsoGroup | Self::UnmapSsoGroup)
    }

    /// Whether the setting `revocation_threshold` applies to the action.
    pub fn takes_expected_count(self) -> bool {
        matches!(self, Self::Transition | Self::BulkRevoke)
    }

    /// Whether the action can be a [denial](Operations::denial).
    pub fn may_deny(self) -> bool {
        matches!(self, Self::Transition | Self::ChangeSuspensions | Self::BulkRevoke)
            || matches!(self, Self::TransitionJwtIssuer | Self::RemoveJwtKey | Self::RevokeJwt)
            || matches!(self, Self::ImportCrl | Self::ConfigureCrlSource | Self::RefreshCrlSource)
    }

    /// Whether a gRPC caller needs no certificate.
    pub fn is_public(self) -> bool {
        self.declaration().role.is_none()
    }

    /// The part of the cluster that the operation reads or changes.
    pub fn scope(self) -> Scope {
        self.declaration().scope
    }

    /// The REST route, if the operation has one.
    pub fn route(self) -> Option<Route> {
        self.declaration().route
    }

    /// The path of the REST route.
    ///
    /// # Panics
    /// Panics if the operation has no route.
    pub fn path(self) -> &'static str {
        self.route().expect("the table of operations declares a route").path
    }

    /// Whether the operation only reads, so that it needs no idempotency key.
    pub fn is_read(self) -> bool {
        self.role() == Role::Auditor
            || self.route().is_some_and(|route| route.method == "GET")
            || matches!(self, Self::ShowPasswordSalt | Self::ExportConfiguration)
    }

    /// Whether the operation can report its effect without a change.
    pub fn has_dry_run(self) -> bool {
        self.declaration().has_dry_run
    }
}

impl fmt::Display for AdminAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auditors_only_read() {
        for action in AdminAction::ALL {
            let (_, method) = action.name().split_once('.').expect("service and method");
            let reads = [
                "Show",
                "Explain",
                "ExplainFirstUse",
                "Test",
                "Status",
                "Fence",
                "Wait",
                "Watch",
                "Refused",
                "SignIn",
                "Rehearse",
                "Root",
                "Queues",
                "Diagnose",
                "Check",
            ]
            .contains(&method)
                || method.starts_with("List");
            // Like followed messages, a backlog and the messages set aside have payloads that auditors may not see.
            let is_restricted = action.name().ends_with("Backlogs.List") || action.name() == "SetAside.List";
            assert_eq!(action.role() == Role::Auditor, reads && !is_restricted, "{action}");
        }
    }
}
