//! Converts selectors from their wire format.

use revoq_credentials::Selector;
use revoq_proto::convert::values;
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector as Wire;
use revoq_replica::Error;

use crate::admin::RequestedSelector;

pub(super) fn parse_selector(wire: v1::Selector) -> Result<RequestedSelector, Error> {
    let selector = Selector::try_from(wire.clone())?;
    let mut requested = RequestedSelector { selector, in_hexadecimal: None, issuer_certificate: None };
    if let Some(Wire::Serial(number)) = wire.selector {
        if !number.serial_in_hexadecimal.is_empty() {
            const FIELD: &str = "selector.serial.serial_in_hexadecimal";
            requested.in_hexadecimal = Some(values::serial(FIELD, &number.serial_in_hexadecimal)?);
        }
        requested.issuer_certificate = Some(number.issuer_certificate.to_vec()).filter(|der| !der.is_empty());
    }
    Ok(requested)
}
