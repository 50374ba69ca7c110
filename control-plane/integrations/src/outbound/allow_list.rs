//! The addresses to which replicas may send requests.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

const NONE: &str = "none";
const PUBLIC: &str = "public";

/// IPv4 networks that are not globally reachable (RFC 6890), and multicast.
const SPECIAL_V4: [Ipv4Net; 14] = [
    v4(0, 0, 0, 8),
    v4(10, 0, 0, 8),
    v4(100, 64, 0, 10),
    v4(127, 0, 0, 8),
    v4(169, 254, 0, 16),
    v4(172, 16, 0, 12),
    v4(192, 0, 0, 24),
    v4(192, 0, 2, 24),
    v4(192, 88, 99, 24),
    v4(192, 168, 0, 16),
    v4(198, 18, 0, 15),
    v4(198, 51, 100, 24),
    v4(203, 0, 113, 24),
    v4(224, 0, 0, 3),
];
/// Azure serves its virtual machines' configuration at this address, although it is a global one.
const AZURE_PLATFORM: Ipv4Addr = Ipv4Addr::new(168, 63, 129, 16);
const GLOBAL_V6: Ipv6Net = v6(0x2000, 0, 3);
/// The parts of [`GLOBAL_V6`] that are reserved, or that tunnel to arbitrary IPv4 addresses.
const SPECIAL_V6: [Ipv6Net; 4] =
    [v6(0x2001, 0, 23), v6(0x2001, 0xdb8, 32), v6(0x2002, 0, 16), v6(0x3fff, 0, 20)];

/// The value of the setting `outbound_allow`. The default allows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowList {
    allows_public: bool,
    networks: Vec<IpNet>,
}

impl AllowList {
    /// Whether the list has the entry `public`.
    pub fn allows_public(&self) -> bool {
        self.allows_public
    }

    /// An IPv4-mapped IPv6 address counts as the IPv4 address that it reaches.
    pub fn allows(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        (self.allows_public && is_public(address))
            || self.networks.iter().any(|network| network.contains(&address))
    }

    /// Whether each entry of `other` is also an entry of this list.
    pub fn has_entries_of(&self, other: &AllowList) -> bool {
        (self.allows_public || !other.allows_public)
            && other.networks.iter().all(|network| self.networks.contains(network))
    }

    pub fn is_empty(&self) -> bool {
        *self == AllowList::default()
    }
}

impl FromStr for AllowList {
    type Err = String;

    fn from_str(text: &str) -> Result<AllowList, String> {
        let mut list = AllowList::default();
        if text.trim() == NONE {
            return Ok(list);
        }
        for item in text.split(',').flat_map(str::split_whitespace) {
            if item == PUBLIC {
                list.allows_public = true;
            } else {
                list.networks.push(network(item)?);
            }
        }
        Ok(list)
    }
}

impl fmt::Display for AllowList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str(NONE);
        }
        let public = self.allows_public.then(|| PUBLIC.to_owned());
        let items: Vec<_> = public.into_iter().chain(self.networks.iter().map(IpNet::to_string)).collect();
        f.write_str(&items.join(","))
    }
}

fn network(text: &str) -> Result<IpNet, String> {
    let address = text.parse::<IpAddr>().map(|address| IpNet::from(address.to_canonical()));
    let network = address.or_else(|_| text.parse()).map_err(|_| {
        format!(
            "`{text}` is not an IP address or network; give `{NONE}`, or a list such as \
             `{PUBLIC},10.1.0.0/16,10.2.3.4`"
        )
    })?;
    if network != network.trunc() {
        return Err(format!("`{text}` is ambiguous; give either {} or {}", network.addr(), network.trunc()));
    }
    Ok(network)
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            address != AZURE_PLATFORM && !SPECIAL_V4.iter().any(|network| network.contains(&address))
        }
        IpAddr::V6(address) => {
            GLOBAL_V6.contains(&address) && !SPECIAL_V6.iter().any(|network| network.contains(&address))
        }
    }
}

const fn v4(a: u8, b: u8, c: u8, prefix: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, 0), prefix)
}

const fn v6(a: u16, b: u16, prefix: u8) -> Ipv6Net {
    Ipv6Net::new_assert(Ipv6Addr::new(a, b, 0, 0, 0, 0, 0, 0), prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(list: &str, address: &str) -> bool {
        list.parse::<AllowList>().expect(list).allows(address.parse().expect(address))
    }

    #[test]
    fn public_excludes_internal_addresses_in_every_form() {
        let internal = "0.0.0.0 10.0.0.1 100.64.0.1 127.0.0.1 169.254.0.1 172.31.255.255 192.168.0.1 224.0.0.1 \
                        255.255.255.255 :: ::1 ::ffff:10.0.0.1 ::10.0.0.1 64:ff9b::a00:1 2002:a00:1:: fd00::1 fe80::1";
        for address in internal.split(' ') {
            assert!(!allows("public", address), "{address}");
        }
        for address in ["172.32.0.0", "::ffff:172.32.0.0", "2a00::1"] {
            assert!(allows("public", address) && !allows("none", address), "{address}");
        }
    }

    #[test]
    fn networks_allow_only_their_addresses() {
        let list = "10.1.0.0/16, 10.2.3.4 fd00::/8";
        assert!(["10.1.255.1", "::ffff:10.2.3.4", "fd00::1"].iter().all(|address| allows(list, address)));
        assert!(!["10.2.3.5", "172.32.0.0", "::1"].iter().any(|address| allows(list, address)));
        let shown = list.parse::<AllowList>().map(|list| list.to_string());
        assert_eq!(shown.as_deref(), Ok("10.1.0.0/16,10.2.3.4/32,fd00::/8"));
        for invalid in ["pki.example", "none,public", "10.1.2.3/8", "10.0.0.0/33", "10.0.0.1:80"] {
            invalid.parse::<AllowList>().expect_err(invalid);
        }
    }
}
