//! An external authority, such as a factory's CA, whose devices are registered with the cluster.

use anyhow::Result;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer, KeyIdMethod,
    KeyPair, PKCS_ECDSA_P256_SHA256, RevocationReason, RevokedCertParams, SerialNumber, date_time_ymd,
};
use revoq_credentials::pem;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::mqtt::LeafCertificate;

/// A certificate authority with its key.
pub struct ExternalAuthority {
    /// The authority's certificate, followed by those of its issuers.
    pub chain: Vec<CertificateDer<'static>>,
    issuer: Issuer<'static, KeyPair>,
}

impl ExternalAuthority {
    /// Creates a root authority with the given common name.
    pub fn root(name: &str) -> Result<ExternalAuthority> {
        let (params, key) = authority(name)?;
        let chain = vec![params.self_signed(&key)?.der().clone()];
        Ok(ExternalAuthority { chain, issuer: Issuer::new(params, key) })
    }

    /// Creates an intermediate authority signed by this one.
    pub fn intermediate(&self, name: &str) -> Result<ExternalAuthority> {
        self.intermediate_with(name, |_| {})
    }

    /// Creates an intermediate authority whose parameters are adjusted by `change`.
    pub fn intermediate_with(
        &self,
        name: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Result<ExternalAuthority> {
        let (mut params, key) = authority(name)?;
        change(&mut params);
        let mut chain = vec![params.signed_by(&key, &self.issuer)?.der().clone()];
        chain.extend(self.chain.iter().cloned());
        Ok(ExternalAuthority { chain, issuer: Issuer::new(params, key) })
    }

    /// Issues a device certificate and key with the given serial number.
    pub fn leaf(&self, name: &str, serial: u64) -> Result<LeafCertificate> {
        self.leaf_with(name, |params| params.serial_number = Some(SerialNumber::from(serial)))
    }

    /// Issues a device certificate and key, with parameters adjusted by `change`.
    pub fn leaf_with(
        &self,
        name: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Result<LeafCertificate> {
        self.certify(&KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?, name, change)
    }

    /// Issues another certificate for the key of `other`.
    pub fn leaf_for(&self, other: &LeafCertificate, name: &str, serial: u64) -> Result<LeafCertificate> {
        self.certify(&KeyPair::try_from(&other.key)?, name, |params| {
            params.serial_number = Some(serial.into());
        })
    }

    fn certify(
        &self,
        key: &KeyPair,
        name: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Result<LeafCertificate> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        let certificate = params.signed_by(key, &self.issuer)?;
        let key = PrivateKeyDer::try_from(key.serialize_der()).map_err(anyhow::Error::msg)?;
        Ok(LeafCertificate { chain: vec![certificate.der().clone()], key })
    }

    /// Signs a full CRL in DER, which lists serial numbers with their reasons and never becomes stale.
    pub fn crl(
        &self,
        number: u64,
        entries: impl IntoIterator<Item = (u64, RevocationReason)>,
    ) -> Result<Vec<u8>> {
        self.crl_with(number, entries, |_| {})
    }

    /// Signs a CRL whose parameters are adjusted by `change`.
    pub fn crl_with(
        &self,
        number: u64,
        entries: impl IntoIterator<Item = (u64, RevocationReason)>,
        change: impl FnOnce(&mut CertificateRevocationListParams),
    ) -> Result<Vec<u8>> {
        let this_update = date_time_ymd(2020, 1, 1);
        let entry = |(serial, reason)| RevokedCertParams {
            serial_number: SerialNumber::from(serial),
            revocation_time: this_update,
            reason_code: Some(reason),
            invalidity_date: None,
        };
        let mut params = CertificateRevocationListParams {
            this_update,
            next_update: date_time_ymd(4000, 1, 1),
            crl_number: number.into(),
            issuing_distribution_point: None,
            revoked_certs: entries.into_iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        change(&mut params);
        Ok(params.signed_by(&self.issuer)?.der().to_vec())
    }

    /// The authority's own certificate in PEM format.
    pub fn pem(&self) -> String {
        pem::encode(pem::CERTIFICATE, &self.chain[0])
    }

    /// Another self-signed certificate for the key of the root `name`.
    pub fn renewed_root_pem(&self, name: &str) -> Result<String> {
        let (mut params, _) = authority(name)?;
        params.serial_number = Some(SerialNumber::from(2));
        Ok(pem::encode(pem::CERTIFICATE, params.self_signed(self.issuer.key())?.der()))
    }
}

fn authority(name: &str) -> Result<(CertificateParams, KeyPair)> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ok((params, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
}
