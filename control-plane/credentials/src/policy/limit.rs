//! The `limit` lines of policies, and the limits that they put on a client.

use std::net::IpAddr;
use std::sync::Arc;
use std::{fmt, mem};

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

use super::text::PolicyLineParser;
use super::{AddressRange, Policy, PolicyError};
use crate::limits::{ADDRESS_RANGES_PER_POLICY_MAX, CONNECTION_LIMIT_MAX};

/// Largest first.
const BYTE_UNITS: [(&str, u32); 7] = [
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("kB", 1_000),
    ("B", 1),
];

/// The limits in force for a client. `None` is unlimited, and no limit is zero.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientLimits {
    /// The messages that the client may publish per second.
    pub messages_per_s: Option<u32>,
    /// The bytes that the client may publish per second.
    pub bytes_per_s: Option<u32>,
    /// The simultaneous connections of the client's device.
    pub connections: Option<u32>,
    addresses: Option<Arc<AllowedAddresses>>,
}

impl ClientLimits {
    /// Combines a client's policies, given in evaluation order. The first line of each kind decides.
    pub fn of<'a>(policies: impl IntoIterator<Item = &'a Policy>) -> ClientLimits {
        let mut messages = None;
        let mut bytes = None;
        let mut connections = None;
        let mut addresses = None;
        for limit in policies.into_iter().flat_map(Policy::limits) {
            match limit {
                Limit::Messages(rate) => messages = messages.or(Some(*rate)),
                Limit::Bytes(rate) => bytes = bytes.or(Some(*rate)),
                Limit::Connections(count) => connections = connections.or(Some(*count)),
                Limit::Addresses(allowed) => addresses = addresses.or(Some(allowed)),
            }
        }
        ClientLimits {
            messages_per_s: messages.flatten(),
            bytes_per_s: bytes.flatten(),
            connections: connections.flatten(),
            addresses: addresses.cloned().flatten(),
        }
    }

    /// Whether the client may connect from this address. IPv4-mapped addresses count as IPv4.
    pub fn allows_address(&self, address: IpAddr) -> bool {
        let is_in = |ranges: &[AddressRange]| ranges.iter().any(|range| range.contains(address));
        self.addresses.as_ref().is_none_or(|allowed| {
            (allowed.ranges.is_empty() || is_in(&allowed.ranges)) && !is_in(&allowed.exceptions)
        })
    }

    /// The number of address ranges, including exceptions.
    pub(super) fn address_ranges(&self) -> usize {
        self.addresses.as_ref().map_or(0, |allowed| allowed.ranges.len() + allowed.exceptions.len())
    }

    /// Whether `other` certainly allows every address that these limits allow.
    pub(super) fn has_addresses_within(&self, other: &ClientLimits) -> bool {
        let Some(outer) = &other.addresses else { return true };
        let Some(inner) = &self.addresses else { return false };
        let covers = |wide: &[AddressRange], narrow: &[AddressRange]| {
            narrow.iter().all(|narrow| wide.iter().any(|wide| wide.covers(narrow)))
        };
        (outer.ranges.is_empty() || (!inner.ranges.is_empty() && covers(&outer.ranges, &inner.ranges)))
            && covers(&inner.exceptions, &outer.exceptions)
    }

    /// The limits on messages and bytes, as policy lines that are joined by `and`. Empty if there are none.
    pub fn rates(&self) -> String {
        ClientLimits { connections: None, addresses: None, ..*self }.lines().join(" and ")
    }

    /// The limit on addresses, as a policy line.
    pub fn address_line(&self) -> Option<String> {
        self.addresses.clone().map(|allowed| Limit::Addresses(Some(allowed)).to_string())
    }

    /// The limits as canonical policy lines. Lifted limits are omitted.
    pub fn lines(&self) -> Vec<String> {
        let limits = [
            self.messages_per_s.map(Some).map(Limit::Messages),
            self.bytes_per_s.map(Some).map(Limit::Bytes),
            self.connections.map(Some).map(Limit::Connections),
            self.addresses.clone().map(Some).map(Limit::Addresses),
        ];
        limits.iter().flatten().map(ToString::to_string).collect()
    }
}

/// One `limit` line. `None` lifts the limits of this kind in later policies.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Limit {
    Messages(Option<u32>),
    Bytes(Option<u32>),
    Connections(Option<u32>),
    Addresses(Option<Arc<AllowedAddresses>>),
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct AllowedAddresses {
    /// Empty for all addresses.
    ranges: Vec<AddressRange>,
    exceptions: Vec<AddressRange>,
}

impl Limit {
    /// Parses a line after the word `limit`. `earlier` are the preceding limits of the same policy.
    pub(super) fn parse(line: &mut PolicyLineParser<'_>, earlier: &[Limit]) -> Result<Limit, PolicyError> {
        let remedy = "give messages, bytes, connections or addresses after limit";
        let kind = line.word().ok_or_else(|| line.ended(remedy))?;
        let text = std::iter::from_fn(|| line.word()).collect::<Vec<_>>().join(" ");
        let is_lifted = text.eq_ignore_ascii_case("none");
        let number = |found: Option<u32>, expected: &str| {
            let remedy = format!("give {expected}, or none");
            match found {
                None if text.is_empty() => Err(line.ended(&remedy)),
                None if !is_lifted => Err(line.error(&text, &remedy)),
                _ => Ok(found),
            }
        };
        let limit = match kind.to_ascii_lowercase().as_str() {
            "messages" => Limit::Messages(number(
                rate(&text, &[]),
                "a whole number per second from 1 to 4294967295, such as 10/s",
            )?),
            "bytes" => Limit::Bytes(number(
                // A lower-case b often means bits.
                rate(&text, &BYTE_UNITS).filter(|_| !text.contains('b')),
                "a whole number of B, kB, KiB, MB or MiB (with a capital B) per second, above 0 and below 4GiB, such as 64KiB/s",
            )?),
            "connections" => Limit::Connections(number(
                text.parse::<u32>().ok().filter(|count| (1..=CONNECTION_LIMIT_MAX).contains(count)),
                &format!("a whole number from 1 to {CONNECTION_LIMIT_MAX}"),
            )?),
            "addresses" if is_lifted => Limit::Addresses(None),
            "addresses" => Limit::Addresses(Some(Arc::new(addresses(&text, line)?))),
            _ => return Err(line.error(kind, remedy)),
        };
        if earlier.iter().any(|other| mem::discriminant(other) == mem::discriminant(&limit)) {
            return Err(line.error(kind, "a policy has at most one limit of each kind; merge the two lines"));
        }
        Ok(limit)
    }
}

/// Parses a positive whole number, an optional unit and an optional `/s`.
fn rate(text: &str, units: &[(&str, u32)]) -> Option<u32> {
    let text = text.to_ascii_lowercase().replace(" per ", "/");
    let (amount, period) = text.split_once('/').unwrap_or((text.as_str(), "s"));
    let (digits, unit) = amount.split_at(amount.find(|c: char| !c.is_ascii_digit()).unwrap_or(amount.len()));
    let factor = match unit.trim() {
        "" => 1,
        unit => units.iter().find(|(known, _)| known.eq_ignore_ascii_case(unit))?.1,
    };
    let rate = digits.parse::<u32>().ok()?.checked_mul(factor)?;
    (rate > 0 && matches!(period.trim(), "s" | "sec" | "second")).then_some(rate)
}

/// Parses `RANGES`, `RANGES except RANGES` or `except RANGES`.
fn addresses(text: &str, line: &PolicyLineParser<'_>) -> Result<AllowedAddresses, PolicyError> {
    let mut allowed = AllowedAddresses { ranges: Vec::new(), exceptions: Vec::new() };
    let mut is_exception = false;
    for word in text.split([' ', ',']).filter(|word| !word.is_empty()) {
        if !is_exception && word.eq_ignore_ascii_case("except") {
            is_exception = true;
            continue;
        }
        if allowed.ranges.len() + allowed.exceptions.len() == ADDRESS_RANGES_PER_POLICY_MAX {
            let remedy =
                format!("a policy has at most {ADDRESS_RANGES_PER_POLICY_MAX} ranges; use wider ones");
            return Err(line.error(word, &remedy));
        }
        let list = if is_exception { &mut allowed.exceptions } else { &mut allowed.ranges };
        list.push(word.parse::<AddressRange>().map_err(|remedy| line.error(word, &remedy))?);
    }
    let last = if is_exception { &allowed.exceptions } else { &allowed.ranges };
    if last.is_empty() {
        return Err(line.ended("give an IP address or a range, such as 10.0.0.0/8"));
    }
    let is_void = |range: &&AddressRange| allowed.exceptions.iter().any(|exception| exception.covers(range));
    if let Some(void) = allowed.ranges.iter().find(is_void) {
        return Err(line.error(
            &void.to_string(),
            "an exception excludes this whole range; put the narrower one after except",
        ));
    }
    Ok(allowed)
}

/// This text is frozen because `apply` stores it.
impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, value) = match self {
            Limit::Messages(rate) => ("messages", rate.map(|rate| format!("{rate}/s"))),
            Limit::Bytes(rate) => ("bytes", rate.map(format_byte_rate)),
            Limit::Connections(count) => ("connections", count.map(|count| count.to_string())),
            Limit::Addresses(allowed) => ("addresses", allowed.as_deref().map(format_addresses)),
        };
        write!(f, "limit {kind} {}", value.as_deref().unwrap_or("none"))
    }
}

/// Uses the largest unit that needs no fraction.
fn format_byte_rate(rate: u32) -> String {
    let (unit, factor) =
        BYTE_UNITS.into_iter().find(|(_, factor)| rate.is_multiple_of(*factor)).expect("1 divides any rate");
    format!("{}{unit}/s", rate / factor)
}

fn format_addresses(allowed: &AllowedAddresses) -> String {
    let list =
        |ranges: &[AddressRange]| ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match (list(&allowed.ranges), list(&allowed.exceptions)) {
        (ranges, exceptions) if exceptions.is_empty() => ranges,
        (ranges, exceptions) if ranges.is_empty() => format!("except {exceptions}"),
        (ranges, exceptions) => format!("{ranges} except {exceptions}"),
    }
}

/// Encoded as text, so that the parser validates decoded limits too.
impl<C> Encode<C> for Limit {
    fn encode<W: encode::Write>(&self, e: &mut Encoder<W>, _: &mut C) -> Result<(), encode::Error<W::Error>> {
        e.str(&self.to_string())?.ok()
    }
}

impl<'b, C> Decode<'b, C> for Limit {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
        let rest = d.str()?.strip_prefix("limit ").unwrap_or_default();
        Limit::parse(&mut PolicyLineParser { number: 1, rest }, &[]).map_err(decode::Error::message)
    }
}
