//! What is known of a client beyond the names of its device and its tenant. Policies may ask for it.

use revoq_credentials::{
    Certificate, DeviceName, Fingerprint, Labels, Password, TenantName, Username, query, x509,
};
use revoq_rows::{ReadError, Reader};

/// What there is not, is empty.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Details {
    /// Of its device.
    pub(crate) labels: Labels,
    /// Of its password.
    pub(crate) username: Option<Username>,
    /// The common name in its certificate.
    pub(crate) common_name: Option<String>,
    /// The first URI among the alternative names in its certificate.
    pub(crate) uri: Option<String>,
}

impl Details {
    /// Of a client that shows a certificate, a password or a token with this fingerprint. Empty where there is none.
    pub(crate) fn of_credential(
        reader: &dyn Reader,
        fingerprint: &Fingerprint,
    ) -> Result<Details, ReadError> {
        if let Some(certificate) = query::certificate_by_fingerprint(reader, fingerprint)? {
            return Details::of(reader, &certificate.tenant, &certificate.device, Some(&certificate), None);
        }
        if let Some(password) = query::password_by_fingerprint(reader, fingerprint)? {
            return Details::of(reader, &password.tenant, &password.device, None, Some(&password));
        }
        match query::token(reader, fingerprint)? {
            Some(token) => Details::of(reader, &token.tenant, &token.device, None, None),
            None => Ok(Details::default()),
        }
    }

    /// Of a client of a device that shows these.
    pub(crate) fn of(
        reader: &dyn Reader,
        tenant: &TenantName,
        device: &DeviceName,
        certificate: Option<&Certificate>,
        password: Option<&Password>,
    ) -> Result<Details, ReadError> {
        let device = query::device(reader, tenant, device)?;
        let (common_name, uri) = certificate
            .and_then(|certificate| x509::parse(&certificate.der).ok())
            .map_or((None, None), |parsed| (parsed.common_name, parsed.uris.into_iter().next()));
        Ok(Details {
            labels: device.map(|device| device.labels).unwrap_or_default(),
            username: password.map(|password| password.username.clone()),
            common_name,
            uri,
        })
    }
}
