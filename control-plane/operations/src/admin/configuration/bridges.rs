//! Bridges.

use revoq_api::AdminAction;
use revoq_credentials::bridge::{BridgeRule, OfflineQueue};
use revoq_credentials::names::BridgeName;
use revoq_credentials::{DeviceName, State, pem};
use revoq_integrations::bridges::configure;
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::bridges::{Bridge, BridgeConfig, BridgeOperation, BridgeProtocol, BridgeStep};
use revoq_state::{Operation, query};

use super::export::TenantExport;
use super::logins::check_not_deleted;
use super::rehearsal::{Commit, Compared, Difference, Obstacle, Rehearsal, Target, check_not_denied, denial};
use super::webhooks::check_destination;
use crate::admin::AdminOperations;

impl AdminOperations {
    pub(super) fn export_bridges(&self, export: &mut TenantExport<'_>) -> Result<(), ReadError> {
        for bridge in query::bridges(export.reader, Some(export.tenant))? {
            let excluded = bridge_denial(export.reader, &bridge)?;
            export.add(bridge.name.as_str(), self.declare_bridge(&bridge), excluded);
        }
        Ok(())
    }

    pub(super) async fn compare_bridge<'a>(
        &'a self,
        rehearsal: &mut Rehearsal,
        target: &Target<'a>,
        declared: v1::BridgeWithOptions,
    ) -> Compared<'a> {
        let tenant = &target.tenant;
        let name: BridgeName = parse("name", &target.name)?;
        let stored = query::bridge(rehearsal, tenant, &name)?;
        let stored = stored.as_ref();
        let denial = stored.map(|bridge| bridge_denial(&*rehearsal, bridge)).transpose()?.flatten();
        if target.remove {
            let Some(stored) = stored else { return Ok(None) };
            check_not_denied(denial)?;
            return self.remove_bridge(rehearsal, stored).await;
        }
        rehearsal.warnings.extend(denial.iter().map(|denial| format!("{denial}, and stays so")));
        let (mut request, options) = with_defaults(target, declared, rehearsal.prune);
        let (config, secrets) = self.declared_bridge_config(target, &name, stored, &request, &options)?;
        let is_inbound = config.rules.iter().any(BridgeRule::is_inbound);
        let device = request.device.take().or_else(|| is_inbound.then(|| format!("bridge-{name}")));
        let device: Option<DeviceName> = device.map(|device| parse("device", &device)).transpose()?;
        let has_device = stored.and_then(|old| old.device.as_ref()).map(|old| &old.name) == device.as_ref();
        if has_device && stored.is_some_and(|old| old.config == config) {
            return Ok(None);
        }
        if let Some(denial) = denial.filter(|_| !has_device || !is_inbound) {
            return Err(Obstacle::Withheld(format!("{denial}, and the change would discard that")));
        }
        // Naming the same device again would give it a new token, if its own was deleted.
        let device = device.filter(|_| !has_device || !is_inbound);
        device.iter().try_for_each(|device| check_not_deleted(&*rehearsal, tenant, device))?;
        request.device = device.as_ref().map(ToString::to_string);
        request.url.take_if(|_| stored.is_some_and(|old| old.config.address == config.address));
        if request.url.is_some() {
            check_destination(rehearsal, tenant, &config.address.host).await?;
        }
        let step = match stored {
            None => BridgeStep::Create(Box::new(config), device),
            Some(old) => BridgeStep::Update(Box::new(config), device, old.revision),
        };
        rehearsal.perform(&Operation::Bridge(BridgeOperation {
            tenant: tenant.clone(),
            name: name.clone(),
            step,
        }))?;
        let after = query::bridge(rehearsal, tenant, &name)?.map(|bridge| self.declare_bridge(&bridge));
        let is_new = stored.is_none();
        let request = v1::ConfigureBridgeRequest { options: Some(options), ..request };
        let commit = Commit::Call(Box::pin(async move {
            Ok(match is_new {
                true => self.create_bridge(request).await?,
                false => self.update_bridge(request).await?,
            })
        }));
        Ok(Some(Difference { before: stored.map(|old| self.declare_bridge(old)), after, secrets, commit }))
    }

    /// Also returns the fields whose secrets differ. The other secrets keep their sealed form.
    fn declared_bridge_config(
        &self,
        target: &Target<'_>,
        name: &BridgeName,
        stored: Option<&Bridge>,
        request: &v1::ConfigureBridgeRequest,
        options: &v1::BridgeOptions,
    ) -> Result<(BridgeConfig, Vec<&'static str>), Error> {
        let old = stored.map_or_default(|bridge| bridge.config.clone());
        let mut config = BridgeConfig { rules: Vec::new(), ..old.clone() };
        let mut secrets = Vec::new();
        configure(&mut config, request, options, self.key_encryption_key.as_ref())?;
        if config.client_id.is_empty() {
            config.client_id = self.default_client_id(&target.tenant, name);
        }
        for (field, new, old) in [
            ("password", &mut config.sealed_password, old.sealed_password),
            ("key", &mut config.sealed_key, old.sealed_key),
        ] {
            if self.is_same_secret(new.as_deref(), old.as_deref()) {
                *new = old;
            } else {
                secrets.push(field);
            }
        }
        Ok((config, secrets))
    }

    async fn remove_bridge<'a>(&'a self, rehearsal: &mut Rehearsal, stored: &Bridge) -> Compared<'a> {
        let tenant = stored.tenant.clone();
        let name = stored.name.clone();
        let bridge = self.bridge_target(AdminAction::DeleteBridge, tenant.as_str(), name.as_str())?;
        match self.check_deletable(&bridge).await {
            Err(Error::Precondition(reason)) => {
                return Err(Obstacle::Withheld(format!("{reason} in `revoqctl bridge delete`")));
            }
            checked => checked?,
        }
        let gap = "a bridge that replaces it misses the messages between this removal and its own start";
        rehearsal.warnings.push(gap.to_owned());
        let operation = Operation::Bridge(BridgeOperation { tenant, name, step: BridgeStep::Delete });
        Ok(Some(Difference::new(
            Some(self.declare_bridge(stored)),
            None,
            rehearsal.propose(vec![operation])?,
        )))
    }

    fn declare_bridge(&self, Bridge { tenant, name, config, device, .. }: &Bridge) -> Object {
        let [certificate, ca] = [&config.certificates, &config.roots].map(|all| {
            let all: Vec<&[u8]> = all.iter().map(|der| der.as_slice()).collect();
            (!all.is_empty()).then(|| pem::encode_certificates(&all))
        });
        let device = device.as_ref().map(|device| device.name.to_string());
        let bridge = v1::ConfigureBridgeRequest {
            url: Some(config.address.to_string()),
            rules: config.rules.iter().cloned().map(Into::into).collect(),
            device: device.filter(|device| *device != format!("bridge-{name}")),
            protocol: (config.protocol != BridgeProtocol::default()).then(|| config.protocol.to_string()),
            // The default differs between clusters, so that a copy does not take over the session at the peer.
            client_id: Some(config.client_id.clone())
                .filter(|id| *id != self.default_client_id(tenant, name)),
            username: config.username.clone(),
            password: config.sealed_password.as_ref().map(|_| String::new()),
            key: config.sealed_key.as_ref().map(|_| String::new()),
            certificate,
            ca,
            ..Default::default()
        };
        let options = config.options.clone().unwrap_or_default();
        let options = v1::BridgeOptions {
            clean_session: options.clean_session.then_some(true),
            retain: options.omits_retain.then_some(false),
            rate: options.rate,
            offline_queue: (options.offline_queue != OfflineQueue::default())
                .then(|| options.offline_queue.to_string()),
            alpn: options.alpn,
            state_topic: options.state_topic,
        };
        Object::Bridge(v1::BridgeWithOptions { bridge: Some(bridge), options: Some(options) })
    }
}

/// Returns a request that replaces every field, except the secrets that the declaration omits.
fn with_defaults(
    target: &Target<'_>,
    declared: v1::BridgeWithOptions,
    prune: bool,
) -> (v1::ConfigureBridgeRequest, v1::BridgeOptions) {
    let mut request = declared.bridge.unwrap_or_default();
    let mut options = declared.options.or(request.options.take()).unwrap_or_default();
    request.tenant = target.tenant.to_string();
    request.name = target.name.clone();
    let v1::ConfigureBridgeRequest { url, protocol, client_id, username, certificate, ca, .. } = &mut request;
    for text in
        [url, protocol, client_id, username, certificate, ca, &mut options.alpn, &mut options.state_topic]
    {
        text.get_or_insert_default();
    }
    if prune {
        request.password.get_or_insert_default();
    }
    options.clean_session.get_or_insert(false);
    options.retain.get_or_insert(true);
    options.rate.get_or_insert(0);
    options.offline_queue.get_or_insert_with(|| OfflineQueue::default().to_string());
    (request, options)
}

fn bridge_denial(reader: &dyn Reader, bridge: &Bridge) -> Result<Option<String>, ReadError> {
    let Some(own) = &bridge.device else { return Ok(None) };
    let device =
        query::device(reader, &bridge.tenant, &own.name)?.map_or(State::Deleted, |it| it.status.state);
    let token = query::token(reader, &own.token)?.map_or(State::Deleted, |it| it.status.state);
    Ok(denial("its device", device).or_else(|| denial("its token", token)))
}
