//! The networks of the HTTP proxies that may name a WebSocket client's address.

use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;

use super::values::list;

/// A list of networks in CIDR notation, or of single addresses, separated by commas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedProxies(Vec<IpNet>);

impl TrustedProxies {
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&address.to_canonical()))
    }
}

impl FromStr for TrustedProxies {
    type Err = String;

    fn from_str(text: &str) -> Result<TrustedProxies, String> {
        let network = |text: &String| {
            let network =
                text.parse().or_else(|_| text.parse::<IpAddr>().map(|address| address.to_canonical().into()));
            network.map_err(|_| format!("{text:?} is not an address or a network such as 10.0.0.0/8"))
        };
        list(text).iter().map(network).collect::<Result<_, _>>().map(TrustedProxies)
    }
}
