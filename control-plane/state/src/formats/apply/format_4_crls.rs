//! The passes of the migration to format 4 that index issuers by [name id](revoq_credentials::x509::name_id), and apply
//! the denials that format 3 missed. They run in the order of this file.

use revoq_credentials::{Authority, Certificate, RevokedSerial};
use revoq_rows::{ReadError, decode_row};

use crate::lifecycle::authorities::links;
use crate::lifecycle::revocation::crls::{entries, issuers, sources, unseen};
use crate::plan::authorities::{KeySearch, KnownCas};
use crate::revocation::crl::CrlSource;
use crate::revocation::query::crls;
use crate::transaction::CommandTransaction;
use crate::{certificates, revocation};

pub(super) fn unseen_serial(
    transaction: &mut CommandTransaction<'_>,
    key: &[u8],
    row: &[u8],
) -> Result<(), ReadError> {
    let revoked: RevokedSerial = decode_row(key, row)?;
    let [new, _] = revocation::keys::unseen_serial(&revoked);
    if !transaction.exists(&new)? {
        transaction.delete(key.to_vec());
        transaction.put(new, &revoked);
    }
    Ok(())
}

pub(super) fn certificate(
    transaction: &mut CommandTransaction<'_>,
    key: &[u8],
    row: &[u8],
) -> Result<(), ReadError> {
    let certificate: Certificate = decode_row(key, row)?;
    let Certificate { id, tenant, authority, .. } = &certificate;
    let registration = certificates::query::registration(transaction, id)?;
    if registration.is_none() && authority.is_some() {
        return Ok(());
    }
    let registration = registration.unwrap_or_default();
    let der = certificates::query::certificate_der(transaction, id)?;
    links::index_by_issuer(transaction, &certificate, &registration)?;
    if let Some(revoked) = unseen::revocation_of(transaction, tenant, &der)? {
        entries::update_leaf(transaction, id, Some(revoked.reason))?;
    }
    for companion in &registration.companions {
        unseen::revoke_issuer(transaction, tenant, &companion.der)?;
    }
    issuers::announce_issuers(
        transaction,
        tenant,
        registration.companions.last().map_or(&der, |top| &top.der),
    )
}

pub(super) fn source(
    transaction: &mut CommandTransaction<'_>,
    key: &[u8],
    row: &[u8],
) -> Result<(), ReadError> {
    let mut source: CrlSource = decode_row(key, row)?;
    let all = crls::sources(transaction, Some(&source.tenant))?;
    KnownCas::new(transaction, &source.tenant, &all)?.add_other_keys(
        transaction,
        &mut source,
        &mut KeySearch::default(),
    )?;
    source.start_rematch(transaction.revision);
    sources::save(transaction, &source)?;
    sources::index(transaction, &source)?;
    if !source.config.is_discovered {
        issuers::announce(transaction, &source.tenant, &source.config.issuer)?;
    }
    unseen::revoke_issuer(transaction, &source.tenant, &source.config.issuer)
}

pub(super) fn authority(
    transaction: &mut CommandTransaction<'_>,
    key: &[u8],
    row: &[u8],
) -> Result<(), ReadError> {
    let authority: Authority = decode_row(key, row)?;
    authority.chain().try_for_each(|der| unseen::revoke_issuer(transaction, &authority.tenant, der))?;
    issuers::announce_issuers(transaction, &authority.tenant, &authority.der)?;
    links::queue_again(transaction, &authority)
}
