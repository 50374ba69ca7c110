//! The subject alternative name that identifies the device of an issued certificate.

use std::fmt;
use std::str::FromStr;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::names::{DeviceName, NameError, TenantName};

/// The characters that are percent-encoded in a device name: all but the unreserved characters of RFC 3986,
/// `:` and `@`. A comma would be legal, but many tools use it to separate alternative names.
const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b':').remove(b'@');

/// `urn:revoq:<tenant>:<device>`. A tenant name cannot contain a colon, but a device name can. The device
/// name is percent-encoded (RFC 3986 section 2.1), and only the canonical encoding is accepted.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DeviceUri {
    /// The device's tenant.
    pub tenant: TenantName,
    /// The device name.
    pub device: DeviceName,
}

impl fmt::Display for DeviceUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let device = utf8_percent_encode(self.device.as_str(), ENCODED);
        write!(f, "urn:revoq:{}:{device}", self.tenant)
    }
}

impl FromStr for DeviceUri {
    type Err = NameError;

    fn from_str(text: &str) -> Result<DeviceUri, NameError> {
        let error = |rule| NameError::new("device URI", text, rule);
        let (tenant, device) = text
            .strip_prefix("urn:revoq:")
            .and_then(|rest| rest.split_once(':'))
            .ok_or_else(|| error("urn:revoq:<tenant>:<device>"))?;
        let device = percent_decode_str(device).decode_utf8().map_err(|_| error("percent-encoded UTF-8"))?;
        let uri = DeviceUri { tenant: tenant.parse()?, device: device.parse()? };
        if uri.to_string() != text {
            return Err(error("percent-encoded exactly as in certificates that Revoq issues"));
        }
        Ok(uri)
    }
}
