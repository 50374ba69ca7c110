//! Calls to the control plane, with failover, timeouts and a progress indicator.
use std::sync::Once;
use std::time::{Duration, Instant};

use revoq_credentials::{Feature, TenantName};
use revoq_proto::client::{ControlChannel, Options, Persistence};
use revoq_proto::context::Bundle;
use revoq_proto::secret::{PROOF_METADATA, Secret, Sharers};
use revoq_proto::v1::cluster_client::ClusterClient;
use revoq_proto::v1::upgrades_client::UpgradesClient;
use revoq_proto::{EXPECTED_COUNT, TENANT_SCOPE, repeat, v1};
use tokio::sync::OnceCell;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::error::Error;
use crate::progress::ProgressIndicator;
use crate::view::printable;

/// The longest pause before a change that exceeded its quota is repeated, because the quota may be raised meanwhile.
const QUOTA_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Names the RPC for [`ControlPlaneClient::read`] or [`ControlPlaneClient::change`].
macro_rules! rpc {
    ($Client:ident::$method:ident) => {
        |channel, request| async move { $Client::new(channel).$method(request).await }
    };
}
pub(crate) use rpc;

/// A client for the replicas of the context's cluster.
pub struct ControlPlaneClient {
    channel: ControlChannel,
    bundle: Bundle,
    timeout: Duration,
    is_quiet: bool,
    scope: Option<TenantName>,
    /// Authenticates the calls if the bundle has no certificate.
    secret: Option<Secret>,
    version_check: OnceCell<v1::CheckUpgradeResponse>,
}

/// Creates a channel that authenticates with the replicas' secret instead of a certificate.
///
/// # Errors
/// [`Error::Input`] if an address is invalid.
pub fn channel_with_secret<A: AsRef<str>>(addresses: &[A], secret: &Secret) -> Result<ControlChannel, Error> {
    Ok(ControlChannel::new(addresses, &secret.tls(Sharers::Replicas)?, Options::default())?)
}

impl ControlPlaneClient {
    /// Creates a client that connects on first use. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Input`] if the identity or an address is invalid.
    pub fn new(bundle: Bundle, timeout: Duration) -> Result<ControlPlaneClient, Error> {
        let channel = ControlChannel::new(&bundle.endpoints, &bundle.identity().into(), Options::default())?;
        Ok(ControlPlaneClient {
            channel,
            bundle,
            timeout,
            is_quiet: false,
            scope: None,
            secret: None,
            version_check: OnceCell::new(),
        })
    }

    /// Creates a client that authenticates with the replicas' secret. Its bundle has only the endpoints.
    pub(crate) fn with_secret(
        endpoints: &[String],
        secret: Secret,
        timeout: Duration,
    ) -> Result<ControlPlaneClient, Error> {
        let channel = channel_with_secret(endpoints, &secret)?;
        let [cluster, authority, certificate, key]: [String; 4] = Default::default();
        let bundle = Bundle { cluster, endpoints: endpoints.to_vec(), authority, certificate, key };
        Ok(ControlPlaneClient {
            channel,
            bundle,
            timeout,
            is_quiet: false,
            scope: None,
            secret: Some(secret),
            version_check: OnceCell::new(),
        })
    }

    /// Disables the spinner, for a command that makes many calls and shows its own progress. Such a command waits for
    /// `quota_change_rate` as long as necessary.
    #[must_use]
    pub fn quiet(self) -> ControlPlaneClient {
        ControlPlaneClient { is_quiet: true, ..self }
    }

    /// Limits every call to the tenant `scope`.
    #[must_use]
    pub fn limited_to(self, scope: Option<TenantName>) -> ControlPlaneClient {
        ControlPlaneClient { scope, ..self }
    }

    /// The tenant that the control plane limits these calls to.
    pub(crate) async fn confirmed_scope(&self) -> Result<Option<TenantName>, Error> {
        // Every response carries the scope, and this call needs neither a role nor a quorum.
        let call = |channel, request| async move {
            let response = ClusterClient::new(channel).root(request).await?;
            let scope =
                response.metadata().get(TENANT_SCOPE).and_then(|name| name.to_str().ok()?.parse().ok());
            Ok(Response::new(scope))
        };
        self.read(v1::ClusterRootRequest {}, call).await
    }

    /// Fails unless every replica has the release of this program.
    ///
    /// Call this before a request or response with a field that this release has added, because an earlier replica would
    /// ignore the field. All other commands, including every denial, work throughout an upgrade.
    pub(crate) async fn check_version(&self) -> Result<(), Error> {
        let request = v1::CheckUpgradeRequest { feature: Feature::LATEST.to_string(), needs_final: false };
        self.version_check.get_or_try_init(|| self.read(request, rpc!(UpgradesClient::check))).await.map(drop)
    }

    /// The bundle of the context in use.
    #[must_use]
    pub fn bundle(&self) -> &Bundle {
        &self.bundle
    }

    /// The underlying channel, for streams that handle failover themselves.
    #[must_use]
    pub fn channel(&self) -> &ControlChannel {
        &self.channel
    }

    /// How long a stream keeps retrying.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Sends a read-only request, which is always safe to retry.
    ///
    /// # Errors
    /// [`Error::Status`].
    pub async fn read<M, T, F, R>(&self, request: M, call: F) -> Result<T, Error>
    where
        M: Clone,
        F: Fn(Channel, Request<M>) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        // Give one replica half of the timeout, so that there is time to try another.
        let persistence = Persistence::READ.with_answer_timeout(self.timeout / 2);
        self.call(persistence, request, call).await
    }

    /// Sends a mutating request, which is retried only if it is known to have had no effect.
    ///
    /// # Errors
    /// [`Error::Status`].
    pub async fn change<M, T, F, R>(&self, request: M, call: F) -> Result<T, Error>
    where
        M: Clone,
        F: Fn(Channel, Request<M>) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        self.waiting_change(Duration::ZERO, request, call).await
    }

    /// Like [`ControlPlaneClient::change`], for a request that asks the replica to wait for up to `wait`.
    pub(crate) async fn waiting_change<M, T, F, R>(
        &self,
        wait: Duration,
        request: M,
        call: F,
    ) -> Result<T, Error>
    where
        M: Clone,
        F: Fn(Channel, Request<M>) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let persistence = Persistence::CHANGE.with_answer_timeout(self.timeout.saturating_add(wait));
        self.call(persistence, request, call).await
    }

    /// Sends a mutating request that is safe to repeat, and waits for as long as the replica works on it.
    pub(crate) async fn long_change<M, T, F, R>(&self, request: M, call: F) -> Result<T, Error>
    where
        M: Clone,
        F: Fn(Channel, Request<M>) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        match self.call(Persistence::CHANGE, request.clone(), &call).await {
            // A replica may have failed midway, after the time for retries had passed.
            Err(Error::Status(status)) if matches!(status.code(), Code::Unknown | Code::Unavailable) => {
                self.call(Persistence::CHANGE, request, call).await.map_err(|error| match error {
                    Error::Status(again) if again.code() == Code::Unavailable => Error::Status(status),
                    error => error,
                })
            }
            result => result,
        }
    }

    async fn call<M, T, F, R>(&self, persistence: Persistence, request: M, call: F) -> Result<T, Error>
    where
        M: Clone,
        F: Fn(Channel, Request<M>) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let _progress = (!self.is_quiet).then(|| ProgressIndicator::spinner("waiting for the control plane"));
        let persistence = persistence.with_patience(self.timeout);
        let started = Instant::now();
        loop {
            match self.channel.call(persistence, |channel| call(channel, self.scoped(request.clone()))).await
            {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => tokio::time::sleep(self.pause_for_quota(status, started)?).await,
            }
        }
    }

    /// Returns how long to wait before repeating a failed call, or else its error.
    fn pause_for_quota(&self, status: Status, started: Instant) -> Result<Duration, Error> {
        static NOTE: Once = Once::new();
        let pause = repeat::retry_after_s(&status).map(|seconds| Duration::from_secs(seconds.get().into()));
        match pause {
            Some(pause) if self.is_quiet || started.elapsed() + pause <= self.timeout => {
                let note = || format!("Slowing down: {}", printable(status.message()));
                NOTE.call_once(|| ProgressIndicator::spinner("").note(&note()));
                Ok(pause.min(QUOTA_PAUSE_MAX))
            }
            _ => Err(status.into()),
        }
    }

    /// Builds a request for [`ControlPlaneClient::channel`].
    pub(crate) fn request<M>(&self, message: M) -> Request<M> {
        // A command follows the fence itself, so that it can show progress and change replicas.
        let mut request = revoq_proto::without_wait(message);
        if let Some(secret) = &self.secret {
            request.metadata_mut().insert_bin(PROOF_METADATA, MetadataValue::from_bytes(&secret.proof()));
        }
        request
    }

    fn scoped<M>(&self, message: M) -> Request<M> {
        let mut request = self.request(message);
        if let Some(tenant) = &self.scope {
            request
                .metadata_mut()
                .insert(TENANT_SCOPE, tenant.as_str().parse().expect("tenant names are ASCII"));
        }
        request
    }
}

/// Adds the number of credentials that a request expects to revoke or delete.
pub(crate) fn expecting<M>(count: Option<u64>, mut request: Request<M>) -> Request<M> {
    if let Some(count) = count {
        request.metadata_mut().insert(EXPECTED_COUNT, count.into());
    }
    request
}

/// Returns a random number that identifies a change.
pub(crate) fn random_id() -> Result<u64, Error> {
    let mut bytes = [0; 8];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| Status::internal("no random numbers are available"))?;
    Ok(u64::from_le_bytes(bytes))
}

/// Whether a read-only stream that failed should be retried on another replica.
pub(crate) fn is_transient(status: &Status) -> bool {
    let code = status.code();
    matches!(
        code,
        Code::Unavailable | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded | Code::Internal
    )
}
