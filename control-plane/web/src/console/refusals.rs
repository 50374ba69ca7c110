//! The overview's table of refused clients, with one row for each cause.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_credentials::Cause;
use revoq_proto::v1::{ClientName, Refusal};

use super::signed_in::ConsoleSession;
use super::{parts, remedy, selection};

/// Identifies a client across its attempts, which differ in their source port and broker node.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum RefusedClient<'a> {
    Device {
        tenant: &'a str,
        name: &'a str,
    },
    /// Many libraries generate a client ID for each attempt, so an unknown username takes precedence as the `name`.
    Unidentified {
        host: Option<IpAddr>,
        name: String,
    },
}

impl<'a> RefusedClient<'a> {
    fn of(refusal: &'a Refusal) -> Self {
        if !refusal.device.is_empty() {
            return Self::Device { tenant: &refusal.tenant, name: &refusal.device };
        }
        let host = refusal.address.parse::<SocketAddr>().ok().map(|address| address.ip());
        match refusal.known_cause() {
            Cause::UnknownUsername { username_tag: Some(name), .. } => Self::Unidentified { host, name },
            _ => Self::Unidentified { host, name: refusal.client_id.clone() },
        }
    }
}

struct Row<'a> {
    clients: BTreeSet<RefusedClient<'a>>,
    latest: &'a Refusal,
}

pub(super) fn table(browser: &ConsoleSession, refusals: &[Refusal]) -> Html {
    let rows = by_cause(refusals);
    let now = browser.api().now();
    if rows.is_empty() {
        return parts::empty("No clients were refused recently.", "");
    }
    let rows = rows.iter().map(|Row { clients, latest }| {
        let who = match (latest.device.as_str(), latest.client_id.as_str()) {
            ("", "") => parts::cell(&latest.address),
            ("", client_id) => parts::untrusted(client_id),
            (device, _) => parts::device_with_tenant(&latest.tenant, device),
        };
        [
            cause(browser, latest),
            parts::cell(clients.len()),
            who,
            parts::cell(parts::ago(latest.time_ms.into(), now)),
        ]
    });
    parts::table("Refused clients", ["Cause", "Clients", "Latest client", "When"], rows)
}

/// Returns the rows, newest first.
fn by_cause(refusals: &[Refusal]) -> Vec<Row<'_>> {
    let mut rows = BTreeMap::new();
    for refusal in refusals.iter().filter(|refusal| !refusal.is_resolved) {
        let cause = refusal.known_cause();
        // These texts differ from client to client. Others tell variants of a cause apart.
        let is_individual = matches!(cause, Cause::AwaitingApproval { .. } | Cause::TooManyGuesses { .. });
        let key = (cause.code(), if is_individual { "" } else { refusal.cause.as_str() });
        let row = rows.entry(key).or_insert(Row { clients: BTreeSet::new(), latest: refusal });
        row.clients.insert(RefusedClient::of(refusal));
        if refusal.time_ms > row.latest.time_ms {
            row.latest = refusal;
        }
    }
    let mut rows: Vec<_> = rows.into_values().collect();
    rows.sort_by_key(|row| Reverse(row.latest.time_ms));
    rows
}

fn cause(browser: &ConsoleSession, refusal: &Refusal) -> Html {
    let Refusal { tenant, device, .. } = refusal;
    if matches!(refusal.known_cause(), Cause::AwaitingApproval { .. }) {
        return html! {
            "awaiting approval"
            @if browser.may(AdminAction::Transition) { " " a .button href=(selection::approval_url(tenant, device)) { "Approve the latest" } }
            " " a href=(selection::awaiting_url(tenant)) { "List them" }
        };
    }
    let client = ClientName { tenant: tenant.clone(), device: device.clone(), client_id: String::new() };
    remedy::advice(browser, &client, &refusal.cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(refusals: &[Refusal]) -> Vec<usize> {
        by_cause(refusals).iter().map(|row| row.clients.len()).collect()
    }

    #[test]
    fn repeated_attempts_count_as_one_refused_client() {
        let attempts = [
            ["pump", "192.0.2.1:1", "a", ""],
            ["pump", "192.0.2.2:2", "b", ""],
            ["", "[2001:db8::1]:1", "a", ""],
            ["", "[2001:db8::1]:2", "a", ""],
            ["", "[2001:db8::1]:3", "b", ""],
            ["", "[2001:db8::2]:1", "a", ""],
            ["", "[2001:db8::3]:1", "generated-1", "0a0b"],
            ["", "[2001:db8::3]:2", "generated-2", "0a0b"],
        ];
        let refusals = attempts.map(|attempt| {
            let [device, address, client_id, tag] = attempt.map(str::to_owned);
            let typed_cause = Some(
                Cause::UnknownUsername {
                    username_tag: Some(tag).filter(|tag| !tag.is_empty()),
                    setting: None,
                }
                .into(),
            );
            Refusal { address, device, client_id, typed_cause, ..Default::default() }
        });
        assert_eq!(counts(&refusals), [5]);
    }

    #[test]
    fn pending_approvals_are_one_cause_until_they_are_resolved() {
        let pending = |number: u32| Refusal {
            device: number.to_string(),
            cause: format!("approve {number}"),
            typed_cause: Some(Cause::AwaitingApproval { certificate: None }.into()),
            is_resolved: number < 3,
            ..Default::default()
        };
        assert_eq!(counts(&Vec::from_iter((0..10).map(pending))), [7]);
    }
}
