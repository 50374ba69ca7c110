//! Changes JWT issuers, and denies the keys and rules that a change withdraws.

use minicbor::bytes::ByteVec;
use revoq_credentials::login::jwt::{JwtAlgorithm, JwtIssuer, JwtIssuerConfig, JwtKey, JwtKeyMaterial};
use revoq_credentials::{
    Change, Feature, Fingerprint, JwtIssuerName, Refusal, Revision, State, Status, TenantName, Transition,
};
use revoq_rows::ReadError;

use super::{StepResult, check_text, described, withdraw};
use crate::error::Error;
use crate::lifecycle::revocation::{denials, transitions};
use crate::limits::{
    CERTIFICATE_BYTES_MAX, COMMENT_BYTES_MAX, JWT_AUDIENCES_MAX, JWT_ISSUERS_PER_TENANT_MAX, JWT_KEYS_MAX,
    JWT_REMOVED_KEYS_MAX, JWT_TEXT_BYTES_MAX, SEALED_BYTES_MAX,
};
use crate::logins::query::jwt;
use crate::transaction::{AuditEntryDraft, CommandTransaction, OperationResult, check_length, check_limit};
use crate::{cluster, logins, origin, read, recovery, tenants};

pub(super) fn create(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &JwtIssuerName,
    config: &JwtIssuerConfig,
    new_keys: &[JwtKey],
) -> StepResult {
    tenants::apply::expect_usable(transaction, tenant)?;
    let others = jwt::issuers(transaction, tenant)?;
    if others.iter().any(|other| other.name == *name) {
        return Err(Refusal::exists("JWT issuer", &format!("{tenant}/{name}"), "give another name").into());
    }
    let remedy = "delete issuers that are not used";
    check_limit("jwt_issuers_per_tenant_max", others.len() as u64, JWT_ISSUERS_PER_TENANT_MAX, remedy)?;
    let counter = logins::keys::jwt_rows(logins::keys::JWT_ISSUERS_CREATED, tenant);
    let number: u64 = read::row(transaction, &counter)?.unwrap_or_default();
    transaction.put(counter, &(number + 1));
    let issuer = JwtIssuer {
        tenant: tenant.clone(),
        name: name.clone(),
        config: JwtIssuerConfig { sealed_authorization: None, ..config.clone() },
        keys: Vec::new(),
        removed_keys: Vec::new(),
        status: Status::ACTIVE,
        created: transaction.time,
        revision: transaction.revision,
        keys_changed: transaction.time,
        problem: None,
        number,
    };
    update(transaction, &issuer, config, Some(new_keys), None)
}

pub(super) fn update(
    transaction: &mut CommandTransaction<'_>,
    old: &JwtIssuer,
    config: &JwtIssuerConfig,
    new_keys: Option<&[JwtKey]>,
    expected: Option<Revision>,
) -> StepResult {
    check_unchanged(old, expected)?;
    check_config(config)?;
    let others = jwt::issuers(transaction, &old.tenant)?;
    if let Some(other) =
        others.iter().find(|other| other.name != old.name && other.config.issuer == config.issuer)
    {
        let remedy = format!("change or delete JWT issuer {}", other.name);
        return Err(Refusal::exists("a JWT issuer for", &config.issuer, remedy).into());
    }
    let mut new = JwtIssuer { config: config.clone(), ..old.clone() };
    new.config.sealed_authorization = usable_authorization(transaction, &old.config, config)?;
    inherit_removals(transaction, &mut new)?;
    if config.issuer != old.config.issuer && new.removed_keys.len() > old.removed_keys.len() {
        let existing = new.removed_keys.len() as u64 - 1;
        let remedy = "trust the new `iss` as another issuer";
        check_limit("jwt_removed_keys_max", existing, JWT_REMOVED_KEYS_MAX, remedy)?;
    }
    if new_keys.is_some() || config.jwks_url != old.config.jwks_url {
        let new_keys = new_keys.unwrap_or_default();
        // A replay omits a removed key instead, because later denials depend on the rest of the change.
        let is_replay =
            transaction.uses(Feature::DerivedDenials)? && recovery::query::restored(transaction)?.is_some();
        let is_strict = config.jwks_url.is_none() && !is_replay;
        if let Some(key) = new_keys.iter().find(|key| is_strict && new.is_removed(key)) {
            let remedy = "it was removed permanently; give a new key";
            return Err(Refusal::invalid("signing key", &key.label(), remedy).into());
        }
        new.keys = usable_keys(transaction, &new, new_keys)?;
        new.problem = None;
    }
    // A key or rule that a lost history withdrew returns only when an administrator adds it.
    for added in new.keys_and_rules().difference(&old.keys_and_rules()) {
        if transaction.exists(&recovery::keys::lost_denial(added))? {
            transaction.delete(recovery::keys::lost_denial(added));
        }
    }
    let header_note = match &new.config.sealed_authorization {
        header if *header == old.config.sealed_authorization => "",
        Some(_) => "new Authorization header; ",
        None => "no Authorization header; ",
    };
    let detail = format!("{header_note}{}; {}", describe_config(config), describe_keys(&new));
    replace(transaction, old, new)?;
    Ok(described(detail))
}

pub(super) fn set_fetched(
    transaction: &mut CommandTransaction<'_>,
    old: &JwtIssuer,
    fetched: &[JwtKey],
    expected: Option<Revision>,
) -> StepResult {
    let mut new = JwtIssuer { problem: None, ..old.clone() };
    let is_current = check_unchanged(old, expected);
    if old.has_keys(fetched) && transaction.uses(Feature::DerivedDenials)? {
        // Confirming the keys outdates the fetches in progress, which may have received an earlier JWKS.
        new.revision = transaction.revision;
        new.problem = old.problem.clone().filter(|_| is_current.is_err());
    } else {
        is_current?;
    }
    if old.has_keys(fetched) {
        transaction.put(logins::keys::jwt_issuer(&new.tenant, new.name.as_str()), &new);
        return Ok(None);
    }
    new.keys = usable_keys(transaction, old, fetched)?;
    let detail = describe_keys(&new);
    replace(transaction, old, new)?;
    Ok(described(detail))
}

pub(super) fn set_problem(
    transaction: &mut CommandTransaction<'_>,
    issuer: JwtIssuer,
    problem: &str,
    expected: Option<Revision>,
) -> StepResult {
    if check_unchanged(&issuer, expected).is_ok() || !transaction.uses(Feature::DerivedDenials)? {
        let problem = Some(problem[..problem.floor_char_boundary(JWT_TEXT_BYTES_MAX)].to_owned());
        transaction.put(
            logins::keys::jwt_issuer(&issuer.tenant, issuer.name.as_str()),
            &JwtIssuer { problem, ..issuer },
        );
    }
    Ok(None)
}

pub(super) fn remove_key(
    transaction: &mut CommandTransaction<'_>,
    old: &JwtIssuer,
    thumbprint: &Fingerprint,
) -> StepResult {
    if old.removed_keys.contains(thumbprint) {
        return Ok(None);
    }
    let key = old.keys.iter().find(|key| key.thumbprint() == *thumbprint);
    if key.is_none() && !transaction.uses(Feature::DerivedDenials)? {
        return Err(Refusal::not_found("signing key", thumbprint).into());
    }
    let remedy = "suspend the issuer, or replace its keys";
    check_limit("jwt_removed_keys_max", old.removed_keys.len() as u64, JWT_REMOVED_KEYS_MAX, remedy)?;
    let mut new = old.clone();
    new.removed_keys.push(*thumbprint);
    new.keys.retain(|key| key.thumbprint() != *thumbprint);
    replace(transaction, old, new)?;
    Ok(described(format!("removed key {}", key.map_or_else(|| thumbprint.to_string(), JwtKey::label))))
}

pub(super) fn change_state(
    transaction: &mut CommandTransaction<'_>,
    issuer: JwtIssuer,
    transition: Transition,
    comment: &str,
) -> StepResult {
    check_length("comment", comment.len(), COMMENT_BYTES_MAX)?;
    let before = issuer.status;
    let fingerprint = issuer.fingerprint();
    let status = transitions::next(transaction, before, transition)?.map_err(|illegal| Refusal::Illegal {
        subject: logins::subject(&issuer.tenant, &issuer.name),
        from: illegal.from,
        to: illegal.to,
    })?;
    let key = logins::keys::jwt_issuer(&issuer.tenant, issuer.name.as_str());
    if status.state == State::Deleted {
        record_keys(transaction, &issuer)?;
        transaction.delete(key);
        withdraw(transaction, fingerprint, State::Deleted, status.reason)?;
    } else {
        transaction.put(key, &JwtIssuer { status, revision: transaction.revision, ..issuer });
        let denial = denials::denial(fingerprint, status, Status::ACTIVE, denials::NEVER_EXPIRES);
        denials::set(transaction, fingerprint, denial)?;
    }
    Ok(Some(AuditEntryDraft {
        before: before.state.to_string(),
        after: status.state.to_string(),
        detail: transitions::detail(transition, &OperationResult::one(), comment),
        ..AuditEntryDraft::default()
    }))
}

/// Stores new settings or keys. A withdrawn key or rule counts as suspended, so that a device can resume its
/// persistent session with a new JWT.
pub(crate) fn replace(
    transaction: &mut CommandTransaction<'_>,
    old: &JwtIssuer,
    mut new: JwtIssuer,
) -> Result<(), ReadError> {
    let in_force = new.keys_and_rules();
    for fingerprint in old.keys_and_rules().difference(&in_force) {
        withdraw(transaction, *fingerprint, State::Suspended, None)?;
    }
    for fingerprint in in_force {
        if !transaction.exists(&recovery::keys::lost_denial(&fingerprint))? {
            denials::set(transaction, fingerprint, None)?;
        }
    }
    if !old.has_keys(&new.keys) {
        new.keys_changed = transaction.time;
    }
    new.revision = transaction.revision;
    record_keys(transaction, old)?;
    record_keys(transaction, &new)?;
    transaction.put(logins::keys::jwt_issuer(&new.tenant, new.name.as_str()), &new);
    // Invalidates cached rejections. No session has this fingerprint, so none is reevaluated.
    transaction.changes.push(Change::Registered(Fingerprint::of(&new.fingerprint().0)));
    Ok(())
}

/// Removes the keys that were removed from any earlier issuer with the same `iss`.
pub(crate) fn inherit_removals(
    transaction: &CommandTransaction<'_>,
    issuer: &mut JwtIssuer,
) -> Result<(), ReadError> {
    for thumbprint in jwt::key_history(transaction, &issuer.tenant, &issuer.config.issuer)?.removed {
        if !issuer.removed_keys.contains(&thumbprint) {
            issuer.removed_keys.push(thumbprint);
            issuer.keys.retain(|key| key.thumbprint() != thumbprint);
        }
    }
    Ok(())
}

pub(crate) fn record_keys(
    transaction: &mut CommandTransaction<'_>,
    issuer: &JwtIssuer,
) -> Result<(), ReadError> {
    extend_history(transaction, &issuer.tenant, &issuer.config.issuer, &issuer.keys, &issuer.removed_keys)
}

pub(crate) fn extend_history(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    iss: &str,
    listed: &[JwtKey],
    removed: &[Fingerprint],
) -> Result<(), ReadError> {
    if transaction.uses(Feature::DerivedDenials)? {
        let mut history = jwt::key_history(transaction, tenant, iss)?;
        history.add(listed, removed);
        transaction.put(logins::keys::jwt_key_history(tenant, iss), &history);
    }
    Ok(())
}

/// Checks keys, and omits removed ones. A secret without its bytes refers to a stored secret, if there is one.
fn usable_keys(
    transaction: &CommandTransaction<'_>,
    issuer: &JwtIssuer,
    given: &[JwtKey],
) -> Result<Vec<JwtKey>, Error> {
    if given.len() > JWT_KEYS_MAX {
        return Err(Refusal::limit("jwt_keys_max", JWT_KEYS_MAX as u64, "give fewer keys").into());
    }
    let mut usable = Vec::new();
    for key in given.iter().filter(|key| !issuer.is_removed(key)) {
        key.check()?;
        if let JwtKeyMaterial::Secret { digest, sealed } = &key.material {
            if sealed.is_empty() {
                let stored = issuer.keys.iter().find(|stored| stored.thumbprint() == *digest);
                usable
                    .extend(stored.map(|stored| JwtKey { material: stored.material.clone(), ..key.clone() }));
                continue;
            }
            cluster::apply::check_sealed(transaction, sealed)?;
        }
        usable.push(key.clone());
    }
    Ok(usable)
}

/// A header without its bytes refers to the stored one, which never follows the URL to another origin.
fn usable_authorization(
    transaction: &CommandTransaction<'_>,
    old: &JwtIssuerConfig,
    new: &JwtIssuerConfig,
) -> Result<Option<ByteVec>, Error> {
    let Some(sealed) = &new.sealed_authorization else { return Ok(None) };
    if sealed.is_empty() || new.sealed_authorization == old.sealed_authorization {
        let is_same_origin =
            old.jwks_url.as_deref().map(origin::of) == new.jwks_url.as_deref().map(origin::of);
        return Ok(old.sealed_authorization.clone().filter(|_| is_same_origin));
    }
    check_length("sealed header", sealed.len(), SEALED_BYTES_MAX)?;
    cluster::apply::check_sealed(transaction, sealed)?;
    Ok(Some(sealed.clone()))
}

fn check_unchanged(issuer: &JwtIssuer, expected: Option<Revision>) -> Result<(), Refusal> {
    if expected.is_some_and(|expected| expected != issuer.revision) {
        let subject = logins::subject(&issuer.tenant, &issuer.name);
        return Err(Refusal::precondition(subject, "was changed during the request", "repeat the request"));
    }
    Ok(())
}

fn check_config(config: &JwtIssuerConfig) -> Result<(), Refusal> {
    check_text("issuer", &config.issuer)?;
    check_text("device claim", &config.device_claim)?;
    config.variant.iter().try_for_each(|variant| check_text("audience claim", &variant.audience_claim))?;
    config.jwks_url.iter().try_for_each(|url| check_text("JWKS URL", url))?;
    config.audiences.iter().try_for_each(|audience| check_text("audience", audience))?;
    for (field, count, most) in [
        ("number of audiences", config.audiences.len(), JWT_AUDIENCES_MAX),
        ("number of algorithms", config.algorithms.len(), JwtAlgorithm::ALL.len()),
    ] {
        if !(1..=most).contains(&count) {
            return Err(Refusal::invalid(field, &count, format!("give 1 to {most}")));
        }
    }
    check_length(
        "CA certificates",
        config.ca_certificates.as_ref().map_or(0, String::len),
        CERTIFICATE_BYTES_MAX,
    )
}

fn describe_config(config: &JwtIssuerConfig) -> String {
    let algorithms: Vec<_> = config.algorithms.iter().map(ToString::to_string).collect();
    let variant = config.variant.as_ref().map_or_else(String::new, |variant| {
        format!("; device format {}; audience claim {}", variant.device_format, variant.audience_claim)
    });
    format!(
        "iss {}; audiences {}; algorithms {}; device claim {}{variant}{}",
        config.issuer,
        config.audiences.join(", "),
        algorithms.join(", "),
        config.device_claim,
        if config.create_devices { "; creates devices" } else { "" }
    )
}

fn describe_keys(issuer: &JwtIssuer) -> String {
    format!("keys [{}]", issuer.keys.iter().map(JwtKey::label).collect::<Vec<_>>().join(", "))
}
