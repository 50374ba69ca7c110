//! One layer wraps all gRPC services in access control, so that none is left unprotected.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use http_body_util::BodyExt as _;
use revoq_api::{AdminAction, AuthenticatedCaller, has_role};
use revoq_consensus::CallerCheck;
use revoq_credentials::{NodeKind, TenantName};
use revoq_operations::{AccessControl, OperationMetrics, check_proof, check_tenant_active};
use revoq_pki::signer::ClusterRole;
use revoq_pki::{AcceptedSecrets, PeerCertificate};
use revoq_proto::secret::PROOF_METADATA;
use revoq_proto::{TENANT_SCOPE, WATCH_EPOCH};
use revoq_replica::Error;
use revoq_replica::cluster::backup::AWAITS_REPLAY;
use revoq_replica::cluster::bootstrap::InitialMajority;
use revoq_replica::counts::LimitKind;
use revoq_replica::peers::UNKNOWN_CALLER;
use revoq_replica::slots::{SharedSlots, Slot};
use revoq_replica::state::CredentialState;
use revoq_rows::Reader;
use revoq_state::query;
use revoq_state::recovery::epoch;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};
use tower::{Layer, Service};

use super::identity::{administrator, lost_broker, node, replica};
use super::requirement::{CallerRequirement, requirement};
use crate::listener::PeerInfo;

const RAFT_APPEND: &str = "/revoq.v1.Raft/Append";
const RECOVERY_REPORT: &str = "/revoq.v1.Recovery/Report";
/// The maximum number of gRPC streams and calls of auditors that tenants have in progress on one replica, and also of their other
/// calls.
const TENANT_CALLS_MAX: usize = 4_096; // limit: lists

/// Authenticates and authorizes each gRPC call, before its message is read.
pub(crate) struct GrpcAccess {
    pub(crate) state: Arc<CredentialState>,
    pub(crate) majority: Arc<InitialMajority>,
    pub(crate) access: Arc<AccessControl>,
    pub(crate) metrics: OperationMetrics,
    /// The replicas' secret.
    pub(crate) secret: Option<AcceptedSecrets>,
}

/// The calls of broker nodes that a closed cluster accepts. They carry no credentials and no messages. `Watch`
/// is rejected after its hello.
const SERVED_WHILE_CLOSED: &[&str] = &[
    "/revoq.v1.ExpiryReports/Report",
    "/revoq.v1.Node/IssueServerCertificate",
    "/revoq.v1.Node/Leave",
    "/revoq.v1.Node/ReportExit",
    "/revoq.v1.Node/Watch",
    "/revoq.v1.NodeRenewal/Issuers",
    RECOVERY_REPORT,
];

impl GrpcAccess {
    /// Identifies the caller and checks that it may call `path`.
    fn authorize(
        &self,
        path: &str,
        peer: Option<&PeerCertificate>,
        headers: &HeaderMap,
    ) -> Result<AuthenticatedCaller, Status> {
        // The server itself responds to calls of unknown methods.
        let Some(requirement) = requirement(path) else { return Ok(AuthenticatedCaller::Anonymous) };
        if needs_initial_majority(path, requirement)
            && let Some(missing) = self.majority.missing(|| self.state.group.status())
        {
            return Err(Status::unavailable(missing));
        }
        let caller = match (peer, requirement) {
            (None, CallerRequirement::May(_)) if headers.contains_key(PROOF_METADATA) => {
                self.secret_holder(headers)
            }
            _ => self.identify(path, requirement, peer),
        };
        let decision = caller.and_then(|caller| permit(path, requirement, caller));
        match &decision {
            Ok(_) => self.metrics.call(path),
            Err(refused) => self.refused(path, peer, refused),
        }
        let caller = decision?;
        if requirement == CallerRequirement::Broker
            && !SERVED_WHILE_CLOSED.contains(&path)
            && !self.state.is_open()
        {
            return Err(Status::unavailable(AWAITS_REPLAY));
        }
        Ok(caller)
    }

    /// Identifies a caller that proves the replicas' secret, with which it could also join as a replica.
    fn secret_holder(&self, headers: &HeaderMap) -> Result<AuthenticatedCaller, Status> {
        let metadata = MetadataMap::from_headers(headers.clone());
        let proof = metadata.get_bin(PROOF_METADATA).and_then(|proof| proof.to_bytes().ok());
        check_proof(self.secret.as_ref(), &proof.unwrap_or_default(), "replicas")?;
        Ok(AuthenticatedCaller::Replica { name: "secret".to_owned(), requested: None })
    }

    /// Returns a check that identifies a replica again whenever the result may have changed.
    fn replica_check(self: Arc<Self>, peer: Arc<PeerCertificate>) -> CallerCheck {
        let applied = self.state.group.applied();
        let checked = AtomicU64::new(u64::MAX);
        CallerCheck(Arc::new(move || {
            let revision = *applied.borrow();
            if revision != checked.load(Ordering::Relaxed) {
                self.identify(RAFT_APPEND, CallerRequirement::Replica, Some(&peer))
                    .inspect_err(|refused| self.refused(RAFT_APPEND, Some(&peer), refused))?;
                checked.store(revision, Ordering::Relaxed);
            }
            Ok(())
        }))
    }

    fn identify(
        &self,
        path: &str,
        requirement: CallerRequirement,
        peer: Option<&PeerCertificate>,
    ) -> Result<AuthenticatedCaller, Status> {
        let Some(peer) = peer else { return Ok(AuthenticatedCaller::Anonymous) };
        // A replica keeps its key when it renews, so only its removal ends its access. After a long outage, it
        // needs a quorum before it can renew.
        if peer.role != Some(ClusterRole::Replica) && peer.not_after < self.state.clock.now() {
            return Err(Status::unauthenticated(format!(
                "the client certificate of \"{}\" (fingerprint {}) expired at {}; {}",
                peer.name,
                peer.fingerprint,
                peer.not_after,
                remedy(peer.role)
            )));
        }
        let reader = self.state.stale_read()?;
        // Such a certificate would pass for that of a replica that has just joined, even after its removal.
        if peer.role == Some(ClusterRole::Replica)
            && self.state.clock.now() < peer.not_before
            && node(&reader, peer, NodeKind::Replica).map_err(Error::from)?.is_none()
        {
            return Err(Status::unauthenticated(
                "the replica's certificate is not valid yet; check the clocks",
            ));
        }
        let caller = match peer.role {
            Some(ClusterRole::Administrator(_)) => administrator(&reader, peer),
            Some(ClusterRole::Broker) => match node(&reader, peer, NodeKind::Broker) {
                Ok(None) if path == RECOVERY_REPORT => lost_broker(&reader, peer),
                found => found,
            },
            // A replica that is not known yet may call the methods for replicas, but no administrative ones.
            Some(ClusterRole::Replica) if requirement == CallerRequirement::Replica => replica(&reader, peer),
            Some(ClusterRole::Replica) => node(&reader, peer, NodeKind::Replica),
            None => Ok(None),
        };
        if let Some(caller) = caller.map_err(Error::from)? {
            check_restored(&reader, &caller, requirement)?;
            check_tenant_active(&reader, &caller)?;
            return Ok(caller);
        }
        let is_bootstrapped = query::cluster(&reader).map_err(Error::from)?.is_some();
        if !is_bootstrapped && requirement != CallerRequirement::Replica {
            return Err(Status::unavailable(
                "this replica has not caught up with the cluster yet; try another",
            ));
        }
        let mut refusal = Status::unauthenticated(format!(
            "the client certificate of \"{}\" (fingerprint {}) is not, or no longer, known to the cluster; {}",
            peer.name,
            peer.fingerprint,
            remedy(peer.role)
        ));
        refusal.metadata_mut().insert(UNKNOWN_CALLER, MetadataValue::from_static(""));
        if let Some(epoch) = epoch::current(&reader).map_err(Error::from)? {
            refusal.metadata_mut().insert(WATCH_EPOCH, epoch.first.0.into());
        }
        Err(refusal)
    }

    fn refused(&self, path: &str, peer: Option<&PeerCertificate>, refused: &Status) {
        let code = match refused.code() {
            Code::PermissionDenied => "permission_denied",
            Code::Unauthenticated => "unauthenticated",
            _ => return,
        };
        // Calls without a certificate are not audited, because anyone could fill the log with them.
        self.access.record_refusal(peer.map(actor), path, code, refused.message());
    }
}

/// Whether callers rely on the response being authoritative. Calls between replicas and health checks are
/// exempt.
fn needs_initial_majority(path: &str, requirement: CallerRequirement) -> bool {
    requirement != CallerRequirement::Replica
        && path.starts_with("/revoq.")
        && !path.starts_with("/revoq.v1.Founding/")
}

fn actor(peer: &PeerCertificate) -> String {
    match peer.role {
        Some(ClusterRole::Replica) => format!("replica {}", peer.name),
        Some(ClusterRole::Broker) => format!("broker {}", peer.name),
        _ => peer.name.clone(),
    }
}

fn remedy(role: Option<ClusterRole>) -> &'static str {
    match role {
        Some(ClusterRole::Administrator(_)) => AccessControl::REPLACEMENT_ADVICE,
        Some(_) => "let the node join again with a new token (`revoqctl cluster join`)",
        None => "use a certificate of an administrator or a node",
    }
}

/// Rejects administrators of a restored cluster until it is open, because some administrators
/// may have been removed after the backup. Until then, only a caller with a replica's data directory or the
/// replicas' secret can make changes.
fn check_restored(
    reader: &dyn Reader,
    caller: &AuthenticatedCaller,
    requirement: CallerRequirement,
) -> Result<(), Status> {
    let is_checked = matches!(caller, AuthenticatedCaller::Administrator { .. })
        && !matches!(
            requirement,
            CallerRequirement::Anyone
                | CallerRequirement::May(AdminAction::ShowCluster | AdminAction::ShowArchive)
        );
    if is_checked && query::restored(reader).map_err(Error::from)?.is_some() {
        return Err(Status::failed_precondition(AWAITS_REPLAY));
    }
    Ok(())
}

fn permit(
    path: &str,
    requirement: CallerRequirement,
    caller: AuthenticatedCaller,
) -> Result<AuthenticatedCaller, Status> {
    let permitted = match (requirement, &caller) {
        (CallerRequirement::Anyone, _)
        | (CallerRequirement::Replica, AuthenticatedCaller::Replica { .. })
        | (CallerRequirement::Broker, AuthenticatedCaller::Broker { .. }) => true,
        (CallerRequirement::May(action), caller) => has_role(caller, action.role()),
        _ => false,
    };
    if permitted {
        return Ok(caller);
    }
    let method = path.trim_start_matches('/').trim_start_matches("revoq.v1.").replace('/', ".");
    let needed = match requirement {
        CallerRequirement::Anyone => "nobody in particular".to_owned(),
        CallerRequirement::Replica => "a replica".to_owned(),
        CallerRequirement::Broker => "a broker node".to_owned(),
        CallerRequirement::May(action) => format!("the role {}", action.role()),
    };
    Err(match caller {
        AuthenticatedCaller::Anonymous => Status::unauthenticated(format!(
            "{method} needs {needed} and the call came without a client certificate; \
             give one, for example with `revoqctl context`"
        )),
        caller => Status::permission_denied(caller.lacks(&needed, method)),
    })
}

/// Wraps a service in access control.
#[derive(Clone)]
pub(crate) struct AccessLayer {
    access: Arc<GrpcAccess>,
    calls: CallPools,
}

/// Separate pools, so that leaked streams cannot block a denial.
#[derive(Clone)]
struct CallPools {
    observers: SharedSlots,
    operators: SharedSlots,
}

impl CallPools {
    fn of(&self, caller: &AuthenticatedCaller, path: &str) -> &SharedSlots {
        use AdminAction::{Follow, Trace, Transition, WatchEvents};
        let is_endless =
            matches!(requirement(path), Some(CallerRequirement::May(WatchEvents | Trace | Follow)));
        if is_endless || !has_role(caller, Transition.role()) { &self.observers } else { &self.operators }
    }
}

impl AccessLayer {
    pub(crate) fn new(access: Arc<GrpcAccess>) -> AccessLayer {
        let pool = || SharedSlots::beside_cluster(TENANT_CALLS_MAX);
        AccessLayer { access, calls: CallPools { observers: pool(), operators: pool() } }
    }
}

impl<S> Layer<S> for AccessLayer {
    type Service = AccessControlledService<S>;

    fn layer(&self, inner: S) -> AccessControlledService<S> {
        AccessControlledService { access: Arc::clone(&self.access), calls: self.calls.clone(), inner }
    }
}

/// A service protected by access control.
#[derive(Clone)]
pub(crate) struct AccessControlledService<S> {
    access: Arc<GrpcAccess>,
    calls: CallPools,
    inner: S,
}

impl<S> AccessControlledService<S> {
    /// Counts a call and its connection towards the caller's tenant. The slot must be kept until the call ends.
    fn admit(
        &self,
        caller: &AuthenticatedCaller,
        path: &str,
        info: Option<&PeerInfo>,
    ) -> Result<Option<Slot>, Status> {
        if let Some(info) = info {
            info.connection.admit_or_abort(caller)?;
        }
        let Some(tenant) = caller.bound_to() else { return Ok(None) };
        self.calls.of(caller, path).try_acquire(Some(tenant.clone()), 1).map(Some).ok_or_else(|| {
            self.access.state.counts.limit(LimitKind::Calls, 1);
            Status::resource_exhausted(
                "the tenant has used its share of this replica's concurrent calls; end some streams, or use another replica",
            )
        })
    }
}

impl<S> Service<Request<Body>> for AccessControlledService<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, S::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let info = request.extensions().get::<PeerInfo>();
        let peer = info.and_then(|info| info.certificate.clone());
        let caller = self.access.authorize(request.uri().path(), peer.as_deref(), request.headers());
        let admitted = caller.and_then(|caller| {
            let slot = self.admit(&caller, request.uri().path(), info)?;
            Ok((caller.limited_to(requested_tenant(request.headers())?), slot))
        });
        match admitted {
            Ok((caller, slot)) => {
                let scope = caller.scope().and_then(|tenant| HeaderValue::from_str(tenant.as_str()).ok());
                request.extensions_mut().insert(caller);
                if let Some(peer) = peer.filter(|_| request.uri().path() == RAFT_APPEND) {
                    request.extensions_mut().insert(Arc::clone(&self.access).replica_check(peer));
                }
                let response = self.inner.call(request);
                Box::pin(async move {
                    let mut response = response.await?;
                    if let Some(scope) = scope {
                        response.headers_mut().insert(TENANT_SCOPE, scope);
                    }
                    let Some(slot) = slot else { return Ok(response) };
                    // The body owns the slot, because a stream outlasts this future.
                    let keep_slot = move |error| {
                        let _kept = &slot;
                        error
                    };
                    Ok(response.map(|body| Body::new(body.map_err(keep_slot))))
                })
            }
            Err(refused) => Box::pin(async move { Ok(refused.into_http()) }),
        }
    }
}

/// Returns the tenant scope requested in the metadata of a gRPC call.
fn requested_tenant(headers: &HeaderMap) -> Result<Option<TenantName>, Error> {
    let mut values =
        headers.get_all(TENANT_SCOPE).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
    match (values.next(), values.next()) {
        (_, Some(second)) => Err(Error::invalid(TENANT_SCOPE, second, "name only one tenant")),
        (first, None) => Ok(first.map(|name| name.parse()).transpose()?),
    }
}
