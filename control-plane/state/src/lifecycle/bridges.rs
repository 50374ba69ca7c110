//! Creating, updating and deleting bridges.

use revoq_credentials::bridge::BridgeRule;
use revoq_credentials::records::AuditTarget;
use revoq_credentials::{DeviceName, Refusal, State, TenantName};
use revoq_rows::{ReadError, Reader as _};

use super::logins::bridge_tokens;
use crate::bridges::{Bridge, BridgeConfig, BridgeOperation, BridgeStep};
use crate::cluster::apply::share::{Holdings, SharedLimit};
use crate::cluster::key_rotation::SealedValue;
use crate::error::Error;
use crate::limits::{
    ADDRESS_BYTES_MAX, AUDIT_TEXT_BYTES_MAX, BRIDGE_CREDENTIAL_BYTES_MAX, BRIDGE_RULES_MAX, BRIDGES_MAX,
    BRIDGES_PER_TENANT_MAX, CLIENT_ID_BYTES_MAX, SEALED_BYTES_MAX,
};
use crate::logins::BridgeDevice;
use crate::read::expect_found;
use crate::transaction::{CommandTransaction, OperationResult, check_length, check_limit};
use crate::{bridges, cluster, logins, read, tenants};

pub(crate) fn apply(
    transaction: &mut CommandTransaction<'_>,
    operation: &BridgeOperation,
) -> Result<OperationResult, Error> {
    let BridgeOperation { tenant, name, step } = operation;
    let stored = bridges::query::bridge(transaction, tenant, name)?;
    let full_name = format!("{tenant}/{name}");
    match step {
        BridgeStep::Create(..) if stored.is_some() => {
            return Err(Refusal::exists("bridge", &full_name, "give another name, or update it").into());
        }
        BridgeStep::Create(config, device) => {
            let empty = create(transaction, operation)?;
            store(transaction, operation, &empty, config, device.as_ref())?;
        }
        BridgeStep::Update(config, device, read_at) => {
            let stored = expect_found(stored, "bridge", full_name.as_str())?;
            if stored.revision > *read_at {
                let problem = "was changed by another request";
                return Err(Refusal::precondition(operation.subject(), problem, "repeat the request").into());
            }
            store(transaction, operation, &stored, config, device.as_ref())?;
        }
        BridgeStep::Delete => {
            let stored = expect_found(stored, "bridge", full_name.as_str())?;
            bridge_tokens::assign(transaction, tenant, stored.device.as_ref(), None)?;
            transaction.delete(bridges::keys::bridge(tenant, name.as_str()));
            transaction.audit(operation.subject()).detail(format!("to {}", stored.config.address));
        }
    }
    Ok(OperationResult::one())
}

/// Returns a new bridge without a configuration.
fn create(
    transaction: &CommandTransaction<'_>,
    BridgeOperation { tenant, name, .. }: &BridgeOperation,
) -> Result<Bridge, Error> {
    tenants::apply::expect_usable(transaction, tenant)?;
    let all = bridges::query::bridges(transaction, None)?;
    let remedy = "delete bridges that are not used";
    let holdings = Holdings::count(Some(tenant), all.iter().map(|bridge| Some(&bridge.tenant)));
    check_limit("bridges_per_tenant_max", holdings.own.unwrap_or(0), BRIDGES_PER_TENANT_MAX, remedy)?;
    let limit = SharedLimit { name: "bridges_max", capacity: BRIDGES_MAX, has_cluster_rows: false, remedy };
    limit.check(transaction, &holdings)?;
    let revision = transaction.revision;
    let config = BridgeConfig::default();
    Ok(Bridge { tenant: tenant.clone(), name: name.clone(), id: revision, revision, config, device: None })
}

fn store(
    transaction: &mut CommandTransaction<'_>,
    operation: &BridgeOperation,
    old: &Bridge,
    config: &BridgeConfig,
    device: Option<&DeviceName>,
) -> Result<(), Error> {
    check_limits(config)?;
    for sealed in config.secrets().filter(|sealed| old.config.secrets().all(|kept| kept != *sealed)) {
        check_length("sealed secret", sealed.len(), SEALED_BYTES_MAX)?;
        cluster::apply::check_sealed(transaction, sealed)?;
    }
    let is_rival = |other: &Bridge| {
        other.id != old.id
            && other.config.address == config.address
            && other.config.client_id == config.client_id
    };
    if let Some(rival) = bridges::query::bridges(transaction, None)?.into_iter().find(is_rival) {
        // The caller may not have access to other tenants.
        let remedy = if rival.tenant == old.tenant {
            format!("bridge {} uses it at the same peer; give another one", rival.name)
        } else {
            "it is not available at this peer; give another one, or use the default".to_owned()
        };
        return Err(Refusal::invalid("client_id", &config.client_id, remedy).into());
    }
    let old_token =
        old.device.as_ref().map(|device| logins::query::token(transaction, &device.token)).transpose()?;
    let device = assign_device(transaction, old, config, device)?;
    let bridge = Bridge { revision: transaction.revision, config: config.clone(), device, ..old.clone() };
    for detail in describe(&old.config, &bridge) {
        transaction.audit(operation.subject()).detail(detail);
    }
    if let Some(token) = old_token.flatten().filter(|_| bridge.device != old.device) {
        // A replay cannot repeat the update, but deletes the token that this entry names.
        transaction
            .audit(format!("token {} of device {}/{}", token.id(), token.tenant, token.device))
            .target(AuditTarget::device(&token.tenant, &token.device))
            .before(token.status.state.to_string())
            .after(State::Deleted.to_string())
            .detail(format!("no longer used by {}", operation.subject()));
    }
    transaction.put(bridges::keys::bridge(&bridge.tenant, bridge.name.as_str()), &bridge);
    Ok(())
}

fn assign_device(
    transaction: &mut CommandTransaction<'_>,
    old: &Bridge,
    config: &BridgeConfig,
    given: Option<&DeviceName>,
) -> Result<Option<BridgeDevice>, Error> {
    let wanted: Option<DeviceName> = match (config.rules.iter().any(BridgeRule::is_inbound), given) {
        (false, None) => None,
        (false, Some(name)) => {
            return Err(Refusal::invalid("device", name, "omit it, or add an inbound rule").into());
        }
        (true, Some(name)) => Some(name.clone()),
        // An unrelated update must not revive a deleted device.
        (true, None) if old.device.is_some() => return Ok(old.device.clone()),
        (true, None) => Some(format!("bridge-{}", old.name).parse().expect("device names are more liberal")),
    };
    bridge_tokens::assign(transaction, &old.tenant, old.device.as_ref(), wanted.as_ref())
}

fn check_limits(config: &BridgeConfig) -> Result<(), Refusal> {
    if !(1..=BRIDGE_RULES_MAX).contains(&config.rules.len()) {
        let remedy = format!("give 1 to {BRIDGE_RULES_MAX} inbound or outbound rules");
        return Err(Refusal::invalid("number of rules", &config.rules.len(), remedy));
    }
    check_length("host", config.address.host.len(), ADDRESS_BYTES_MAX)?;
    check_length("client_id", config.client_id.len(), CLIENT_ID_BYTES_MAX)?;
    check_length("username", config.username.as_ref().map_or(0, String::len), BRIDGE_CREDENTIAL_BYTES_MAX)?;
    for (field, certificates) in [("certificate", &config.certificates), ("ca", &config.roots)] {
        let bytes = certificates.iter().map(|der| der.as_slice().len()).sum();
        check_length(field, bytes, BRIDGE_CREDENTIAL_BYTES_MAX)?;
    }
    Ok(())
}

/// Returns the details of as many audit entries as it takes to name every rule.
fn describe(old: &BridgeConfig, Bridge { config: new, device, .. }: &Bridge) -> Vec<String> {
    let mut parts = vec![format!("to {}, MQTT {}", new.address, new.protocol)];
    parts.extend(device.iter().map(|device| format!("device {}", device.name)));
    let fields = [
        ("client ID", old.client_id != new.client_id),
        ("username", old.username != new.username),
        ("password", old.sealed_password != new.sealed_password),
        ("certificate", old.certificates != new.certificates),
        ("CA", old.roots != new.roots),
        ("options", old.options != new.options),
    ];
    parts.extend(fields.iter().filter(|(_, differs)| *differs).map(|(field, _)| format!("{field} set")));
    parts.extend(new.rules.iter().map(|rule| format!("topic {rule}")));
    let mut details: Vec<String> = Vec::new();
    for part in parts {
        match details.last_mut().filter(|last| last.len() + part.len() + 2 <= AUDIT_TEXT_BYTES_MAX) {
            Some(last) => last.extend([", ", part.as_str()]),
            None => details.push(part),
        }
    }
    details
}

/// Replaces a sealed secret, unless it has changed.
pub(crate) fn reseal(
    transaction: &mut CommandTransaction<'_>,
    value: &SealedValue,
    new: &[u8],
) -> Result<(), ReadError> {
    let key = bridges::keys::bridge(&value.tenant, value.name.as_str());
    let Some(mut row) = read::row::<Bridge>(transaction, &key)? else { return Ok(()) };
    let mut secrets = row.config.sealed_password.iter_mut().chain(&mut row.config.sealed_key);
    if let Some(sealed) = secrets.find(|sealed| sealed.as_slice() == value.sealed) {
        *sealed = new.to_vec().into();
        transaction.put(key, &row);
    }
    Ok(())
}

pub(crate) fn remove_all_of_tenant(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
) -> Result<(), ReadError> {
    for (key, _) in transaction.scan_prefix(bridges::keys::bridges(tenant), usize::MAX)? {
        transaction.delete(key);
    }
    Ok(())
}
