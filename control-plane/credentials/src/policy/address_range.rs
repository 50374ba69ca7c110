//! IP address ranges.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;

/// The prefix length of IPv4-mapped IPv6 addresses (RFC 4291, section 2.5.5.2).
const MAPPED_PREFIX: u8 = 96;

/// One IP address, or a range in CIDR notation. IPv4-mapped addresses and ranges count as IPv4.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct AddressRange(IpNet);

impl AddressRange {
    /// Whether the address is in the range. An IPv6 range contains no IPv4 address.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }

    pub(super) fn covers(&self, other: &AddressRange) -> bool {
        self.0.contains(&other.0)
    }
}

impl FromStr for AddressRange {
    /// The remedy. It does not quote the input.
    type Err = String;

    fn from_str(text: &str) -> Result<AddressRange, String> {
        let text = text.trim();
        let (address, prefix) = text.split_once('/').map_or((text, None), |(ip, bits)| (ip, Some(bits)));
        let address: IpAddr = address
            .parse()
            .map_err(|_| "give an IP address or a range, such as 192.0.2.7, 10.0.0.0/8 or 2001:db8::/32")?;
        let longest: u8 = if address.is_ipv4() { 32 } else { 128 };
        let net = prefix
            .map_or(Some(longest), |prefix| prefix.parse().ok())
            .and_then(|prefix| canonical(address, prefix))
            .ok_or_else(|| format!("give a prefix length from 0 to {longest} after the slash"))?;
        if net != net.trunc() {
            let range = net.trunc();
            let host = net.addr();
            return Err(format!("host bits are set; write {range} for the range, or {host} for one address"));
        }
        Ok(AddressRange(net))
    }
}

fn canonical(address: IpAddr, prefix: u8) -> Option<IpNet> {
    match prefix.checked_sub(MAPPED_PREFIX) {
        Some(rest) if address != address.to_canonical() => IpNet::new(address.to_canonical(), rest).ok(),
        _ => IpNet::new(address, prefix).ok(),
    }
}

/// This text is frozen because `apply` stores it.
impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.prefix_len() == self.0.max_prefix_len() {
            write!(f, "{}", self.0.addr())
        } else {
            write!(f, "{}", self.0)
        }
    }
}
