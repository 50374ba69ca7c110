//! Bridges, which exchange messages with other MQTT brokers.

use revoq_api::view::hex;
use revoq_api::{AdminAction, has_role};
use revoq_credentials::bridge::BridgeRule;
use revoq_credentials::names::BridgeName;
use revoq_credentials::{DeviceName, Millis, Revision, Role, SessionStorageMode, TenantName, x509};
use revoq_integrations::bridges::{BridgeState, BridgeStatus, configure};
use revoq_integrations::outbound::{HttpError, resolve};
use revoq_message_log::query::webhooks::bridge_shapes;
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::bridges::{Bridge, BridgeConfig, BridgeOperation, BridgeStep};
use revoq_state::{Operation, query};
use tokio::time::timeout;

use super::outbound_queues::{NEEDS_LOG, details, until_subscribed};
use super::{AdminOperations, changed, ensure_tenant_exists};
use crate::access::AuthorizationProof;

/// A bridge that the caller is authorized to act on.
pub(super) struct BridgeTarget<'a> {
    permit: AuthorizationProof<'a>,
    tenant: TenantName,
    name: BridgeName,
}

impl BridgeTarget<'_> {
    fn operation(&self, step: BridgeStep) -> Operation {
        Operation::Bridge(BridgeOperation { tenant: self.tenant.clone(), name: self.name.clone(), step })
    }

    fn read(&self, reader: &dyn Reader) -> Result<Bridge, Error> {
        let missing =
            || Error::NotFound { what: "bridge".into(), value: format!("{}/{}", self.tenant, self.name) };
        query::bridge(reader, &self.tenant, &self.name)?.ok_or_else(missing)
    }
}

impl AdminOperations {
    /// Succeeds only once every broker node queues the outbound messages. The peer need not be reachable.
    pub(super) async fn create_bridge(
        &self,
        mut request: v1::ConfigureBridgeRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let options = request.options.take().unwrap_or_default();
        let target = self.bridge_target(AdminAction::CreateBridge, &request.tenant, &request.name)?;
        let settings = query::settings(&self.read(target.permit).await?)?;
        if settings.sessions != SessionStorageMode::Replicated {
            return Err(Error::Precondition(NEEDS_LOG.to_owned()));
        }
        let change = self.store_bridge(&target, &request, &options, None).await?;
        let check = || self.check_bridge_subscribed(&target, Revision(change.revision));
        if let Err(cause) = until_subscribed(settings.lease, check).await {
            self.change(target.permit, target.operation(BridgeStep::Delete)).await?;
            return Err(Error::Precondition(format!("the bridge was not created: {cause}")));
        }
        Ok(change)
    }

    pub(super) async fn update_bridge(
        &self,
        mut request: v1::ConfigureBridgeRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let options = request.options.take().unwrap_or_default();
        let target = self.bridge_target(AdminAction::UpdateBridge, &request.tenant, &request.name)?;
        let reader = self.read(target.permit).await?;
        let stored = target.read(&reader)?;
        let settings = query::settings(&reader)?;
        drop(reader);
        let change = self.store_bridge(&target, &request, &options, Some(stored)).await?;
        if !request.rules.is_empty() && settings.sessions == SessionStorageMode::Replicated {
            let check = || self.check_bridge_subscribed(&target, Revision(change.revision));
            until_subscribed(settings.lease, check).await.map_err(|cause| {
                Error::Precondition(format!(
                    "the bridge was updated, but its rules are not yet in force: {cause}"
                ))
            })?;
        }
        Ok(change)
    }

    /// Finishes the retry of a request that has set the rules of a bridge at `revision`.
    pub(super) async fn finish_bridge(
        &self,
        request: v1::BridgeName,
        revision: Revision,
    ) -> Result<Revision, Error> {
        let target = self.bridge_target(AdminAction::UpdateBridge, &request.tenant, &request.name)?;
        let stored = query::bridge(&self.read(target.permit).await?, &target.tenant, &target.name)?;
        let check = || self.check_bridge_subscribed(&target, revision);
        self.finish_subscription("bridge", revision, stored.map(|bridge| bridge.id), check).await
    }

    /// A forced deletion does not depend on the message log.
    pub(super) async fn delete_bridge(
        &self,
        request: v1::DeleteBridgeRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let target = self.bridge_target(AdminAction::DeleteBridge, &request.tenant, &request.name)?;
        if !request.force {
            self.check_deletable(&target).await?;
        }
        self.change(target.permit, target.operation(BridgeStep::Delete)).await.map(changed)
    }

    /// Fails if deleting the bridge would lose messages.
    pub(super) async fn check_deletable(&self, target: &BridgeTarget<'_>) -> Result<(), Error> {
        let stored = target.read(&self.read(target.permit).await?)?;
        let states = self.read_messages(target.permit, NEEDS_LOG).await?;
        let (set_aside, bridge) = run_blocking(move || {
            let status = BridgeStatus::read(&states.credentials, &states.messages, &stored)?;
            Ok((
                status.backlog.set_aside.messages,
                to_wire(stored, status, details::SetAsideCounts::default()),
            ))
        })
        .await?;
        if bridge.backlog > 0 {
            return Err(Error::Precondition(format!(
                "bridge {} has a backlog of {}; wait until it is delivered, or discard it with --force",
                bridge.name, bridge.backlog
            )));
        }
        if set_aside > 0 {
            return Err(Error::Precondition(format!(
                "bridge {} has messages that are set aside; resend them, or discard them with --force",
                bridge.name
            )));
        }
        check_receiving(&bridge, "abandon them with --force")
    }

    pub(super) async fn show_bridge(&self, request: v1::BridgeName) -> Result<v1::Bridge, Error> {
        let target = self.bridge_target(AdminAction::ShowBridge, &request.tenant, &request.name)?;
        self.describe_bridge(&target).await
    }

    pub(super) async fn list_bridges(
        &self,
        request: v1::ListBridgesRequest,
    ) -> Result<v1::ListBridgesResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let permit = self.permit_in(AdminAction::ListBridges, &tenant)?;
        let reader = self.read(permit).await?;
        ensure_tenant_exists(&reader, &tenant)?;
        let stored = query::bridges(&reader, Some(&tenant))?;
        let bridges =
            if stored.is_empty() { Vec::new() } else { self.describe_bridges(permit, stored).await? };
        Ok(v1::ListBridgesResponse { bridges, revision: reader.applied() })
    }

    pub(super) fn bridge_target(
        &self,
        action: AdminAction,
        tenant: &str,
        name: &str,
    ) -> Result<BridgeTarget<'_>, Error> {
        let tenant = parse("tenant", tenant)?;
        let name = parse("name", name)?;
        Ok(BridgeTarget { permit: self.permit_in(action, &tenant)?, tenant, name })
    }

    async fn store_bridge(
        &self,
        target: &BridgeTarget<'_>,
        request: &v1::ConfigureBridgeRequest,
        options: &v1::BridgeOptions,
        stored: Option<Bridge>,
    ) -> Result<v1::ChangeResponse, Error> {
        let device: Option<DeviceName> =
            request.device.as_deref().map(|name| parse("device", name)).transpose()?;
        let read_at = stored.as_ref().map(|stored| stored.revision);
        let mut config = Box::new(stored.map_or_default(|stored| stored.config));
        let before = directions(&config);
        let old_client_id = config.client_id.clone();
        let old_shapes = read_at.map_or_default(|_| bridge_shapes(&config.rules));
        configure(&mut config, request, options, self.key_encryption_key.as_ref())?;
        // A repeated creation needs no shapes. An update frees shapes only after it has added the new ones.
        if read_at.is_some() || target.read(&self.state.stale_read()?).is_err() {
            let needed = bridge_shapes(&config.rules).difference(&old_shapes).count();
            self.check_free_shapes(&target.tenant, needed).await?;
        }
        if config.client_id.is_empty() {
            config.client_id = self.default_client_id(&target.tenant, &target.name);
        }
        // Without an inbound rule, the bridge skips the messages of its session at the peer.
        let stops_receiving = before.contains(&"inbound") && !config.rules.iter().any(BridgeRule::is_inbound);
        if stops_receiving && config.client_id == old_client_id {
            let alternative = "keep an inbound rule, or leave them there with a new --client-id";
            check_receiving(&self.describe_bridge(target).await?, alternative)?;
        }
        let mut warnings = credential_warnings(&config, self.now());
        if request.password() != request.password().trim() {
            warnings.push("the password begins or ends with white space, which is sent too".to_owned());
        }
        for lost in before.iter().filter(|direction| !directions(&config).contains(direction)) {
            warnings.push(format!(
                "the bridge no longer has an {lost} rule, because the update replaced all rules"
            ));
        }
        if request.url.is_some() {
            warnings.extend(self.check_peer(target, &config.address.host).await?);
        }
        let step = match read_at {
            None => BridgeStep::Create(config, device),
            Some(revision) => BridgeStep::Update(config, device, revision),
        };
        let outcome = self.change_idempotently(target.permit, target.operation(step)).await?;
        Ok(v1::ChangeResponse { revision: outcome.revision.0, warnings })
    }

    /// Bridges of other tenants and clusters may have the same name and the same peer.
    pub(super) fn default_client_id(&self, tenant: &TenantName, name: &BridgeName) -> String {
        let hash = self.key_encryption_key.keyed_hash(b"revoq: bridges", tenant.as_str().as_bytes());
        format!("revoq-{name}-{}", hex(&hash[..4]))
    }

    /// Checks that the tenant's messages may be sent to a host. Returns a warning if the host is unknown.
    async fn check_peer(&self, target: &BridgeTarget<'_>, host: &str) -> Result<Option<String>, Error> {
        let client = self.resolving_client(target.permit, &target.tenant).await?;
        let resolved = timeout(client.timeout, resolve(&client.allowed, host)).await;
        match resolved {
            Ok(Ok(_)) => Ok(None),
            Ok(Err(error @ HttpError::NotAllowed(_))) => Err(Error::Precondition(error.to_string())),
            _ => {
                Ok(Some(format!("the host name {host} cannot be resolved; messages are queued until it can")))
            }
        }
    }

    fn check_bridge_subscribed(&self, target: &BridgeTarget<'_>, revision: Revision) -> Result<(), Error> {
        let credentials = self.state.stale_read()?;
        let messages = self.messages.serving()?.reader()?;
        let bridge = target.read(&credentials)?;
        let status = BridgeStatus::read(&credentials, &messages, &bridge)?;
        // The local state may not have the change yet.
        let is_subscribed = bridge.revision >= revision && status.is_confirmed;
        if is_subscribed { Ok(()) } else { Err(Error::Precondition(status.reason)) }
    }

    async fn describe_bridge(&self, target: &BridgeTarget<'_>) -> Result<v1::Bridge, Error> {
        let bridge = target.read(&self.read(target.permit).await?)?;
        Ok(self.describe_bridges(target.permit, vec![bridge]).await?.remove(0))
    }

    async fn describe_bridges(
        &self,
        permit: AuthorizationProof<'_>,
        bridges: Vec<Bridge>,
    ) -> Result<Vec<v1::Bridge>, Error> {
        let states = self.read_messages(permit, NEEDS_LOG).await?;
        let shows_username = has_role(permit.caller(), Role::Administrator);
        let describe = move |mut bridge: Bridge| -> Result<v1::Bridge, Error> {
            let status = BridgeStatus::read(&states.credentials, &states.messages, &bridge)?;
            bridge.config.username.take_if(|_| !shows_username);
            let set_aside =
                details::set_aside(&states.messages, &bridge.tenant, status.subscription.as_ref())?;
            Ok(to_wire(bridge, status, set_aside))
        };
        run_blocking(move || bridges.into_iter().map(describe).collect()).await
    }
}

/// Fails if the bridge has inbound rules, and their messages may be accumulating at the peer.
fn check_receiving(bridge: &v1::Bridge, alternative: &str) -> Result<(), Error> {
    let v1::Bridge { name, device, state, reason, .. } = bridge;
    if device.is_empty() || state == BridgeState::Active.name() {
        return Ok(());
    }
    Err(Error::Precondition(format!(
        "bridge {name} is {state} ({reason}), so the peer may have queued inbound messages; wait until it is \
         active and has received them, or {alternative}"
    )))
}

fn directions(config: &BridgeConfig) -> Vec<&'static str> {
    let inbound = config.rules.iter().any(BridgeRule::is_inbound).then_some("inbound");
    inbound
        .into_iter()
        .chain(config.rules.iter().any(BridgeRule::is_outbound).then_some("outbound"))
        .collect()
}

fn certificate_expiry(config: &BridgeConfig) -> Option<Millis> {
    Some(x509::parse(config.certificates.first()?).ok()?.not_after)
}

fn credential_warnings(config: &BridgeConfig, now: Millis) -> Vec<String> {
    let mut warnings = Vec::new();
    if config.sealed_password.is_some() && !config.address.is_tls {
        warnings.push("the password is sent unencrypted; use mqtts:// outside a trusted network".to_owned());
    }
    if let Some(expiry) = certificate_expiry(config).filter(|expiry| *expiry < now) {
        warnings.push(format!("the client certificate expired at {expiry}"));
    }
    warnings
}

fn to_wire(
    Bridge { tenant, name, config, device, .. }: Bridge,
    status: BridgeStatus,
    set_aside: details::SetAsideCounts,
) -> v1::Bridge {
    let BridgeStatus { state, reason, subscription, backlog, .. } = status;
    let progress = subscription.map_or_default(|subscription| subscription.progress);
    let (last_error_ms, last_error) = progress.last_error.unwrap_or_default();
    let link = progress.bridge.unwrap_or_default();
    v1::Bridge {
        tenant: tenant.to_string(),
        name: name.to_string(),
        url: config.address.to_string(),
        certificate_expires_ms: certificate_expiry(&config).map_or(0, |expiry| expiry.0),
        rules: config.rules.into_iter().map(Into::into).collect(),
        device: device.map_or_default(|device| device.name.to_string()),
        protocol: config.protocol.to_string(),
        client_id: config.client_id,
        username: config.username.unwrap_or_default(),
        has_password: config.sealed_password.is_some(),
        ca_certificates: config.roots.len() as u64,
        state: state.name().to_owned(),
        reason,
        backlog: backlog.messages,
        backlog_bytes: backlog.bytes,
        oldest_ms: backlog.oldest.unwrap_or(0),
        delivered: progress.delivered,
        skipped: progress.skipped,
        dropped: backlog.dropped,
        rejected: backlog.rejected,
        last_delivery_ms: progress.delivered_at.unwrap_or(0),
        last_error,
        last_error_ms,
        failing_since_ms: progress.failing_since.unwrap_or(0),
        next_attempt_ms: progress.retry_at.unwrap_or(0),
        connected_since_ms: link.connected_since.unwrap_or(0),
        received: link.received,
        last_receipt_ms: link.received_at.unwrap_or(0),
        inbound_skipped: link.inbound_skipped,
        unretained: link.unretained,
        options: Some(details::options_to_wire(config.options.unwrap_or_default())),
        set_aside: set_aside.messages,
        set_aside_evicted: set_aside.evicted,
        possible_losses: link
            .possible_losses
            .into_iter()
            .flatten()
            .map(|(cause, (count, last_ms))| details::loss_to_wire(cause, count, last_ms))
            .collect(),
    }
}
