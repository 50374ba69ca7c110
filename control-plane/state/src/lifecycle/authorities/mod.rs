//! Applies the commands about authorities.

pub(crate) mod external_keys;
pub(crate) mod first_use;
pub(crate) mod links;
pub(crate) mod subordinates;
pub(crate) mod unrecorded;

use revoq_credentials::{
    Authority, AuthorityName, AuthorityView, Change, Fingerprint, Refusal, State, Status, TenantName,
};
use revoq_rows::{ReadError, Reader};

use super::revocation::{compromised, crls};
use crate::error::Error;
use crate::format::format_3;
use crate::formats::format_4::rules;
use crate::limits::{
    AUTHORITIES_PER_TENANT_MAX, AUTHORITIES_WITH_DELETED_MAX, CERTIFICATE_BYTES_MAX, SEALED_BYTES_MAX,
};
use crate::read::row;
use crate::tenants::apply::{NAMES_ARE_NOT_USED_TWICE, created, expect_usable};
use crate::transaction::{CommandTransaction, OperationResult, check_length, check_limit};
use crate::{authorities, cluster, format, tenants};

pub(crate) fn create_authority(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
) -> Result<OperationResult, Error> {
    check_authority(transaction, authority)?;
    crls::admit_authority(transaction, authority)?;
    let Authority { tenant, name, fingerprint, .. } = authority;
    let changed = format_3::has_authority_paths(transaction)?.then_some(transaction.revision);
    let authority =
        Authority { status: Status::ACTIVE, created: transaction.time, changed, ..authority.clone() };
    transaction.put(authorities::keys::authority(tenant, name), &authority);
    transaction.put(authorities::keys::authority_fingerprint(fingerprint), &(tenant, name));
    transaction.count(|counts| counts.authorities += 1)?;
    transaction.count_tenant(tenant, |counts| counts.authorities += 1)?;
    rules::admit_authority(transaction, &authority)?;
    links::queue(transaction, &authority)?;
    if authority.sealed_key.is_none() && format::derives_denials(transaction)? {
        links::note_new_ca(transaction, tenant);
    }
    transaction.changes.push(Change::Authority(AuthorityView::from(&authority)));
    created(transaction, format!("authority {tenant}/{name}"), format!("fingerprint {fingerprint}"));
    Ok(OperationResult::one())
}

fn check_authority(transaction: &CommandTransaction<'_>, authority: &Authority) -> Result<(), Error> {
    let Authority { tenant, name, fingerprint, .. } = authority;
    check_length("authority certificate", authority.der.len(), CERTIFICATE_BYTES_MAX)?;
    check_length("sealed key", authority.sealed_key.as_ref().map_or(0, Vec::len), SEALED_BYTES_MAX)?;
    if let Some(sealed) = &authority.sealed_key {
        cluster::apply::check_sealed(transaction, sealed)?;
    }
    first_use::check_rule(authority)?;
    if *fingerprint != Fingerprint::of(&authority.der) {
        return Err(Refusal::invalid(
            "fingerprint",
            fingerprint,
            "give the SHA-256 of the certificate's DER",
        )
        .into());
    }
    if authority.not_after < transaction.time {
        let remedy = "it has passed; give a certificate that is valid";
        return Err(Refusal::invalid("notAfter", &authority.not_after, remedy).into());
    }
    expect_usable(transaction, tenant)?;
    if let Some(other) = row::<Authority>(transaction, &authorities::keys::authority(tenant, name))? {
        let remedy = match other.status.state {
            State::Deleted => NAMES_ARE_NOT_USED_TWICE,
            _ => "give another name",
        };
        return Err(Refusal::exists("authority", &format!("{tenant}/{name}"), remedy).into());
    }
    if let Some(other) = authorities::query::authority_by_fingerprint(transaction, fingerprint)? {
        let remedy =
            format!("it is authority {}/{}; a certificate decides the tenant", other.tenant, other.name);
        return Err(Refusal::exists("authority with fingerprint", fingerprint, remedy).into());
    }
    compromised::check(transaction, tenant, &authority.der)?;
    if format_3::has_authority_paths(transaction)? {
        let existing_with_deleted = transaction
            .scan_prefix(authorities::keys::authorities(tenant), AUTHORITIES_WITH_DELETED_MAX)?
            .len() as u64;
        let remedy = "deleted authorities count too, so use another tenant";
        check_limit(
            "authorities_with_deleted_max",
            existing_with_deleted,
            AUTHORITIES_WITH_DELETED_MAX as u64,
            remedy,
        )?;
    }
    let existing = tenants::query::tenant_counts(transaction, tenant)?.authorities;
    let remedy = "delete authorities of the tenant that are not used";
    Ok(check_limit("authorities_per_tenant_max", existing, AUTHORITIES_PER_TENANT_MAX, remedy)?)
}

impl CommandTransaction<'_> {
    /// Changes the number of an authority's certificates.
    pub(crate) fn count_authority(
        &mut self,
        tenant: &TenantName,
        name: &AuthorityName,
        change: impl FnOnce(u64) -> u64,
    ) -> Result<(), ReadError> {
        let count = authorities::query::authority_count(self, tenant, name)?;
        self.put(authorities::keys::authority_count(tenant, name), &change(count));
        Ok(())
    }
}
