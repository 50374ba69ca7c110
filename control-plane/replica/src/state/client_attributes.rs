//! Client attributes that policies can refer to, other than the device and tenant names.

use revoq_credentials::{Certificate, DeviceName, Fingerprint, Labels, Password, TenantName, Username, x509};
use revoq_rows::{ReadError, Reader};
use revoq_state::query;

/// The attributes of a client. Missing attributes are empty.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ClientAttributes {
    /// The labels of the device.
    pub labels: Labels,
    /// The username of the password credential.
    pub username: Option<Username>,
    /// The common name in the certificate.
    pub common_name: Option<String>,
    /// The first URI among the certificate's subject alternative names.
    pub uri: Option<String>,
}

impl ClientAttributes {
    /// Looks up the attributes for the credential with this fingerprint. They are empty
    /// if there is no such credential.
    pub fn of_credential(
        reader: &dyn Reader,
        fingerprint: &Fingerprint,
    ) -> Result<ClientAttributes, ReadError> {
        if let Some(certificate) = query::certificate_by_fingerprint(reader, fingerprint)? {
            return ClientAttributes::of(
                reader,
                &certificate.tenant,
                &certificate.device,
                Some(&certificate),
                None,
            );
        }
        if let Some(password) = query::password_by_fingerprint(reader, fingerprint)? {
            return ClientAttributes::of(reader, &password.tenant, &password.device, None, Some(&password));
        }
        if let Some(jwts) = query::jwt::identity_by_fingerprint(reader, fingerprint)? {
            return ClientAttributes::of(reader, &jwts.tenant, &jwts.device, None, None);
        }
        match query::token(reader, fingerprint)? {
            Some(token) => ClientAttributes::of(reader, &token.tenant, &token.device, None, None),
            None => Ok(ClientAttributes::default()),
        }
    }

    /// Looks up the attributes of a device that authenticates with the given credentials.
    pub fn of(
        reader: &dyn Reader,
        tenant: &TenantName,
        device: &DeviceName,
        certificate: Option<&Certificate>,
        password: Option<&Password>,
    ) -> Result<ClientAttributes, ReadError> {
        let device = query::device(reader, tenant, device)?;
        let (common_name, uri) = certificate
            .and_then(|certificate| x509::parse(&certificate.der).ok())
            .map_or((None, None), |parsed| (parsed.common_name, parsed.uris.into_iter().next()));
        Ok(ClientAttributes {
            labels: device.map_or_default(|device| device.labels),
            username: password.map(|password| password.username.clone()),
            common_name,
            uri,
        })
    }
}
