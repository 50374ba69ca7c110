//! Authentication and authorization. One layer wraps all services, so that none is left unprotected.

mod caller;
mod permission;
mod refusals;
mod requirement;
mod scope;
mod secrets;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use revoq_credentials::{AuditEntry, Millis, NodeKind, Role, TenantName, query};
use revoq_proto::TENANT_SCOPE;
use revoq_proto::secret::Secret;
use revoq_rows::{ReadError, Reader};
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};
use tower::{Layer, Service};

use crate::backup::AWAITS_REPLAY;
use crate::bootstrap::InitialMajority;
use crate::error::Error;
use crate::listener::PeerInfo;
use crate::metrics::Metrics;
use crate::plane::ControlPlane;
use crate::seal::KeyEncryptionKey;
use crate::signer::ClusterRole;
use crate::tls::PeerCertificate;

pub(crate) use caller::{AuthenticatedCaller, caller, is_broker_node};
use permission::lacks;
pub(crate) use permission::{AdminAction, AuthorizationProof, has_role};
use refusals::RejectionAuditor;
use requirement::{CallerRequirement, requirement};
pub(crate) use scope::{AccessTarget, check_tenant_active};
pub(crate) use secrets::BrowserSession;

/// An unknown replica is presumed to have just joined, unless the newest applied audit entry was written more
/// than this many milliseconds after the replica's certificate was issued.
const RECENT_JOIN_MS: u64 = 60_000;
/// The audit action of a join.
const JOIN_ACTION: &str = "node.join";
/// The metadata key that marks a refusal as due to an unknown caller, regardless of any clock.
pub(crate) const UNKNOWN_CALLER: &str = "unknown-caller";
/// The audit action of bootstrapping the cluster.
const BOOTSTRAP_ACTION: &str = "initialize";
/// The number of audit entries per read when searching for a join.
const JOIN_PAGE: u64 = 256;
const JOIN_PAGES_MAX: usize = 16;

/// Authenticates and authorizes each call.
pub(crate) struct AccessControl {
    plane: Arc<ControlPlane>,
    majority: Arc<InitialMajority>,
    metrics: Arc<Metrics>,
    refusals: RejectionAuditor,
    /// The key for computing the fingerprints of secrets.
    key: Arc<KeyEncryptionKey>,
}

impl AccessControl {
    pub(crate) fn new(
        plane: Arc<ControlPlane>,
        majority: Arc<InitialMajority>,
        metrics: Arc<Metrics>,
        key: Arc<KeyEncryptionKey>,
    ) -> AccessControl {
        AccessControl { plane, majority, metrics, refusals: RejectionAuditor::default(), key }
    }

    /// Identifies the caller and checks that it may call `path`.
    pub(crate) fn authorize(
        &self,
        path: &str,
        peer: Option<&PeerCertificate>,
    ) -> Result<AuthenticatedCaller, Status> {
        // The server itself responds to calls of unknown methods.
        let Some(requirement) = requirement(path) else { return Ok(AuthenticatedCaller::Anonymous) };
        if needs_initial_majority(path, requirement)
            && let Some(missing) = self.majority.missing(|| self.plane.group.status())
        {
            return Err(Status::unavailable(missing));
        }
        let decision = self.identify(requirement, peer).and_then(|caller| permit(path, requirement, caller));
        match &decision {
            Ok(_) => self.metrics.call(path),
            Err(refused) => self.refused(path, peer, refused),
        }
        decision
    }

    fn identify(
        &self,
        requirement: CallerRequirement,
        peer: Option<&PeerCertificate>,
    ) -> Result<AuthenticatedCaller, Status> {
        let Some(peer) = peer else { return Ok(AuthenticatedCaller::Anonymous) };
        let now = self.plane.clock.now();
        if peer.not_after < now {
            return Err(Status::unauthenticated(format!(
                "the client certificate of \"{}\" (fingerprint {}) expired at {}; {}",
                peer.name,
                peer.fingerprint,
                peer.not_after,
                remedy(peer.role)
            )));
        }
        let reader = self.plane.stale_read()?;
        let caller = match peer.role {
            Some(ClusterRole::Administrator(_)) => administrator(&reader, peer),
            Some(ClusterRole::Broker) => node(&reader, peer, NodeKind::Broker),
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
        Err(refusal)
    }

    fn refused(&self, path: &str, peer: Option<&PeerCertificate>, refused: &Status) {
        let code = match refused.code() {
            Code::PermissionDenied => "permission_denied",
            Code::Unauthenticated => "unauthenticated",
            _ => return,
        };
        self.metrics.refusal(code);
        // Calls without a certificate are not audited, because anyone could fill the log with them.
        if let Some(peer) = peer {
            self.refusals.record(&self.plane, actor(peer), path, code, refused.message());
        }
    }

    /// Checks that an administrator is still authorized to read a stream that it opened.
    pub(crate) fn recheck(&self, caller: &AuthenticatedCaller) -> Result<(), Status> {
        let AuthenticatedCaller::Administrator { name, fingerprint, .. } = caller else { return Ok(()) };
        let reader = self.plane.stale_read()?;
        check_tenant_active(&reader, caller)?;
        match query::administrator_by_fingerprint(&reader, fingerprint).map_err(Error::from)? {
            Some(row) if row.not_after >= self.plane.clock.now() => Ok(()),
            _ => Err(Status::unauthenticated(format!(
                "the certificate or API token of \"{name}\" has expired or was removed; {}",
                remedy(Some(ClusterRole::Administrator(Role::Auditor)))
            ))),
        }
    }

    /// Audits a call that an operation rejected for lack of permission.
    fn denied(&self, caller: &AuthenticatedCaller, action: AdminAction, text: &str) {
        self.metrics.refusal("permission_denied");
        let action = action.name().replace('.', "/");
        self.refusals.record(&self.plane, caller.to_string(), &action, "permission_denied", text);
    }
}

/// Rejects a caller that cannot prove knowledge of the shared secret. `sharers` names the nodes that share
/// the secret, for the error message.
pub(crate) fn check_proof(secret: Option<&Secret>, proof: &[u8], sharers: &str) -> Result<(), Status> {
    if secret.is_some_and(|secret| secret.is_proven_by(proof)) {
        return Ok(());
    }
    Err(Status::permission_denied(format!("the secret does not match that of the {sharers}")))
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
        Some(ClusterRole::Administrator(_)) => {
            "ask another administrator for a new one (`revoqctl administrator issue`)"
        }
        Some(_) => "let the node join again with a new token (`revoqctl cluster join`)",
        None => "use a certificate of an administrator or a node",
    }
}

/// Rejects administrators of a restored cluster until the replay has finished, because some administrators
/// may have been removed after the backup. Until then, only a caller with a replica's data directory can make
/// changes.
fn check_restored(
    reader: &dyn Reader,
    caller: &AuthenticatedCaller,
    requirement: CallerRequirement,
) -> Result<(), Status> {
    let is_checked = matches!(caller, AuthenticatedCaller::Administrator { .. })
        && !matches!(
            requirement,
            CallerRequirement::Anyone | CallerRequirement::May(AdminAction::ShowCluster)
        );
    if is_checked && query::restored(reader).map_err(Error::from)?.is_some() {
        return Err(Status::failed_precondition(AWAITS_REPLAY));
    }
    Ok(())
}

fn administrator(
    reader: &dyn Reader,
    peer: &PeerCertificate,
) -> Result<Option<AuthenticatedCaller>, ReadError> {
    let row = query::administrator_by_fingerprint(reader, &peer.fingerprint)?;
    let row = row.filter(|row| row.shows.is_none());
    Ok(row.map(AuthenticatedCaller::from))
}

fn node(
    reader: &dyn Reader,
    peer: &PeerCertificate,
    kind: NodeKind,
) -> Result<Option<AuthenticatedCaller>, ReadError> {
    let row = query::node_by_fingerprint(reader, &peer.fingerprint)?.filter(|row| row.kind == kind);
    Ok(row.map(|row| match kind {
        NodeKind::Broker => AuthenticatedCaller::Broker { node: row.id, name: row.name },
        NodeKind::Replica => AuthenticatedCaller::Replica { name: row.name.to_string(), requested: None },
    }))
}

/// Identifies a replica. Replicas update each other, so an unknown caller may have newer state than this
/// replica. The caller is rejected only if the local state is newer than the caller's certificate.
fn replica(reader: &dyn Reader, peer: &PeerCertificate) -> Result<Option<AuthenticatedCaller>, ReadError> {
    if let Some(caller) = node(reader, peer, NodeKind::Replica)? {
        return Ok(Some(caller));
    }
    let issued = peer.not_before.plus(crate::signer::BACKDATED_MS);
    let may_be_new =
        newest_entry(reader)? <= issued.plus(RECENT_JOIN_MS) && !has_joined(reader, peer, issued)?;
    Ok(may_be_new.then(|| AuthenticatedCaller::Replica { name: peer.name.clone(), requested: None }))
}

/// Returns the time of the newest applied audit entry.
fn newest_entry(reader: &dyn Reader) -> Result<Millis, ReadError> {
    let Some(head) = query::audit_head(reader)? else { return Ok(Millis(0)) };
    Ok(query::audit(reader, head.number - 1, 1)?.first().map_or(Millis(0), |entry| entry.time))
}

/// Whether the replica's join has been applied here. If it has and the replica is unknown, the replica has
/// since been removed. Searches the audit entries written since its certificate was issued, allowing for
/// clock skew.
fn has_joined(reader: &dyn Reader, peer: &PeerCertificate, issued: Millis) -> Result<bool, ReadError> {
    let Some(head) = query::audit_head(reader)? else { return Ok(false) };
    let (fingerprint, founder) = (peer.fingerprint.to_string(), format!("({})", peer.name));
    let mut end = head.number;
    for _ in 0..JOIN_PAGES_MAX {
        let after = end.saturating_sub(JOIN_PAGE);
        let entries = query::audit(reader, after, usize::try_from(end - after).unwrap_or(usize::MAX))?;
        let joined = |entry: &AuditEntry| {
            (entry.action == JOIN_ACTION && entry.outcome == "ok" && entry.detail.contains(&fingerprint))
                // The first replica never joined. A later replica with the same name has a later certificate.
                || (entry.action == BOOTSTRAP_ACTION && entry.time >= issued && entry.detail.ends_with(&founder))
        };
        if entries.iter().any(joined) {
            return Ok(true);
        }
        let older = entries.first().is_none_or(|entry| entry.time.plus(RECENT_JOIN_MS) < issued);
        if older || after == 0 {
            return Ok(false);
        }
        end = after;
    }
    // Too many entries to search. The replica is accepted once its row is known here.
    Ok(true)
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
        caller => Status::permission_denied(lacks(&caller, &needed, method)),
    })
}

/// Wraps a service in access control.
#[derive(Clone)]
pub(crate) struct AccessLayer {
    pub(crate) access: Arc<AccessControl>,
}

impl<S> Layer<S> for AccessLayer {
    type Service = AccessControlledService<S>;

    fn layer(&self, inner: S) -> AccessControlledService<S> {
        AccessControlledService { access: Arc::clone(&self.access), inner }
    }
}

/// A service protected by access control.
#[derive(Clone)]
pub(crate) struct AccessControlledService<S> {
    access: Arc<AccessControl>,
    inner: S,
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
        let peer = request.extensions().get::<PeerInfo>().and_then(|info| info.certificate.clone());
        let caller = self.access.authorize(request.uri().path(), peer.as_deref());
        match caller.and_then(|caller| Ok(caller.limited_to(requested_tenant(request.headers())?))) {
            Ok(caller) => {
                let scope = caller.scope().and_then(|tenant| HeaderValue::from_str(tenant.as_str()).ok());
                request.extensions_mut().insert(caller);
                let response = self.inner.call(request);
                Box::pin(async move {
                    let mut response = response.await?;
                    if let Some(scope) = scope {
                        response.headers_mut().insert(TENANT_SCOPE, scope);
                    }
                    Ok(response)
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
