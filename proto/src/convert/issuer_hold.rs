//! Conversions of the holds that revocation lists place on issuers, and of known intermediates.

use revoq_credentials::{IssuerHold, KnownIntermediate, LockoutCause};

use super::ConvertError;
use super::values::{fingerprint, parse, serial, to_bytes};
use crate::v1;

impl From<&IssuerHold> for v1::IssuerHold {
    fn from(hold: &IssuerHold) -> v1::IssuerHold {
        v1::IssuerHold {
            tenant: hold.tenant.to_string(),
            source: hold.source.to_string(),
            issuer_sha256: to_bytes(&hold.issuer.0),
            issuer_key: to_bytes(&hold.issuer_key),
            serials: hold.serials.iter().map(|serial| to_bytes(serial.as_bytes())).collect(),
            is_stale: hold.lockout == Some(LockoutCause::Stale),
            awaits_reload: hold.lockout == Some(LockoutCause::Restored),
        }
    }
}

impl TryFrom<&v1::IssuerHold> for IssuerHold {
    type Error = ConvertError;

    fn try_from(wire: &v1::IssuerHold) -> Result<IssuerHold, ConvertError> {
        let stale = wire.is_stale.then_some(LockoutCause::Stale);
        Ok(IssuerHold {
            tenant: parse("issuer_hold.tenant", &wire.tenant)?,
            source: parse("issuer_hold.source", &wire.source)?,
            issuer: fingerprint("issuer_hold.issuer_sha256", &wire.issuer_sha256)?,
            issuer_key: wire.issuer_key.to_vec(),
            serials: wire
                .serials
                .iter()
                .map(|one| serial("issuer_hold.serials", one))
                .collect::<Result<_, _>>()?,
            lockout: wire.awaits_reload.then_some(LockoutCause::Restored).or(stale),
        })
    }
}

impl From<&KnownIntermediate> for v1::KnownIntermediate {
    fn from(ca: &KnownIntermediate) -> v1::KnownIntermediate {
        v1::KnownIntermediate { tenant: ca.tenant.to_string(), certificate: to_bytes(&ca.der) }
    }
}

impl TryFrom<&v1::KnownIntermediate> for KnownIntermediate {
    type Error = ConvertError;

    fn try_from(wire: &v1::KnownIntermediate) -> Result<KnownIntermediate, ConvertError> {
        Ok(KnownIntermediate {
            tenant: parse("intermediate.tenant", &wire.tenant)?,
            der: wire.certificate.to_vec(),
        })
    }
}
