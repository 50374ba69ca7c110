//! The configured list of a cluster's replicas.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use revoq_credentials::NodeName;
use revoq_credentials::limits::REPLICAS_MAX;
use revoq_proto::client::check_address;
use revoq_state::Seat;

/// The replicas of a cluster by name, with their addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roster(BTreeMap<String, String>);

impl Roster {
    /// Parses `control-0=control-0.example:9440,control-1=…`.
    ///
    /// # Errors
    /// Returns a message if an entry is malformed or repeated, or the number of replicas is out of range.
    pub fn parse(text: &str) -> Result<Roster, String> {
        let mut replicas = BTreeMap::new();
        for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
            let pair = entry.split_once('=').map(|(name, address)| (name.trim(), address.trim()));
            let pair = pair
                .filter(|(name, address)| name.parse::<NodeName>().is_ok() && check_address(address).is_ok());
            let Some((name, address)) = pair else {
                return Err(format!("expected NAME=HOST:PORT for each replica, not {entry:?}"));
            };
            if replicas.insert(name.to_owned(), address.to_owned()).is_some() {
                return Err(format!("{name} is listed twice"));
            }
        }
        if !(1..=REPLICAS_MAX).contains(&replicas.len()) {
            return Err(format!(
                "expected 1 to {REPLICAS_MAX} replicas, such as NAME=HOST:PORT,NAME=HOST:PORT"
            ));
        }
        Ok(Roster(replicas))
    }

    /// Returns the advertised address of a replica.
    #[must_use]
    pub fn address(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the replicas in the form that the cluster stores at bootstrap.
    pub fn seats(&self) -> Vec<Seat> {
        let seat = |(name, address): (&String, &String)| {
            let name = name.parse().expect("validated by `parse`");
            Seat { name, address: address.clone() }
        };
        self.0.iter().map(seat).collect()
    }

    pub fn addresses(&self) -> Vec<String> {
        self.0.values().cloned().collect()
    }

    /// Returns the replica that bootstraps the cluster.
    pub fn first(&self) -> Option<&str> {
        self.0.keys().next().map(String::as_str)
    }

    /// Returns the name and address of every replica except `name`.
    pub fn others<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let all = self.0.iter().map(|(name, address)| (name.as_str(), address.as_str()));
        all.filter(move |(other, _)| *other != name)
    }

    pub fn majority(&self) -> usize {
        self.0.len() / 2 + 1
    }

    /// Returns a hash that is equal for equal rosters.
    pub fn digest(&self) -> Vec<u8> {
        let text: String = self.0.iter().map(|(name, address)| format!("{name}={address}\n")).collect();
        digest(&SHA256, text.as_bytes()).as_ref().to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_of_replicas_is_irrelevant() -> Result<(), String> {
        let one = Roster::parse("b=b.example:1, a=a.example:1\n,")?;
        let other = Roster::parse("a=a.example:1,b=b.example:1")?;
        assert_eq!((one.digest(), one.first()), (other.digest(), Some("a")));
        assert_ne!(one.digest(), Roster::parse("a=a.example:1,b=b.example:2")?.digest());
        assert_eq!(one.others("a").collect::<Vec<_>>(), [("b", "b.example:1")]);
        Ok(())
    }

    #[test]
    fn a_majority_is_more_than_half() -> Result<(), String> {
        for (count, expected) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)] {
            let text: Vec<String> = (0..count).map(|n| format!("r{n}=h:1")).collect();
            assert_eq!(Roster::parse(&text.join(","))?.majority(), expected);
        }
        Ok(())
    }

    #[test]
    fn errors_name_the_invalid_entry() {
        for (text, expected) in [
            ("", "1 to 31"),
            ("a", "not \"a\""),
            ("a=b", "not \"a=b\""),
            ("a=h:1,a=h:2", "a is listed twice"),
            ("=h:1", "not \"=h:1\""),
        ] {
            let error = Roster::parse(text).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
