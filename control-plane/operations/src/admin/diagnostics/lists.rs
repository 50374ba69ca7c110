//! Top clients, the subscribers of a topic, and findings.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use revoq_api::AdminAction;
use revoq_credentials::{State, TenantName};
use revoq_message_log::Client;
use revoq_message_log::query::{self as log, OfflineSubscriber};
use revoq_mqtt::Topic;
use revoq_proto::convert::parse;
use revoq_proto::diagnostics::{ClientKey, UNRECORDED_CERTIFICATE};
use revoq_proto::v1;
use revoq_proto::v1::inquiry::Query;
use revoq_proto::v1::session_activity::Subscription;
use revoq_replica::Error;
use revoq_replica::diagnostics::reports::{self, Detail};
use revoq_replica::diagnostics::{is_suppressed, stored, unrecorded};
use revoq_rows::Reader;
use revoq_state::query;

use super::command;
use crate::admin::sessions::persistent::CredentialAndMessageState;
use crate::admin::token_mask::TokenMask;
use crate::admin::{AdminOperations, pages};

/// The maximum number of top clients in a list.
///
/// Each node nominates this many, whose counts are then summed over all nodes.
const TOP_MAX: u32 = 100; // limit: diagnostics
/// The maximum number of subscribers or findings in a list. The list says if it is incomplete.
const LIST_MAX: u32 = 1_000; // limit: diagnostics
/// The places in a full list that each kind of finding keeps, because interfaces filter that list by kind.
const RESERVED_PER_KIND: usize = 100;

impl AdminOperations {
    pub(crate) async fn list_top_clients(
        &self,
        request: v1::ListTopClientsRequest,
    ) -> Result<v1::ListTopClientsResponse, Error> {
        let (_, tenant, _) = self.read_visible(AdminAction::ListTopClients, &request.tenant).await?;
        let limit = limit(request.limit, 20, TOP_MAX)?;
        if v1::ClientCounters::default().ranked_by(&request.by).is_none() {
            return Err(Error::invalid(
                "by",
                &request.by,
                "use messages, deliveries, bytes, reconnects or denials",
            ));
        }
        let tenant = tenant.map_or_default(|name| name.to_string());
        let nominated = self
            .brokers
            .inquire(Query::Top(v1::ListTopClientsRequest { tenant, limit: TOP_MAX, ..request.clone() }))
            .await;
        let keys: BTreeSet<_> =
            nominated.items.iter().flat_map(|reply| ClientKey::split(&reply.keys)).collect();
        let reports = reports::gather(&self.brokers, &Vec::from_iter(keys), Detail::Counters).await;
        let mut clients = Vec::from_iter(
            reports.items.into_iter().filter(|report| report.client.is_some()).map(|report| {
                let counters = if request.total { report.total } else { report.recent };
                v1::TopClient { client: report.client, counters, connections: report.connections_count }
            }),
        );
        clients.sort_by_key(|client| {
            Reverse(client.counters.and_then(|counters| counters.ranked_by(&request.by)))
        });
        clients.truncate(limit as usize);
        let missing: BTreeSet<_> = nominated.missing.into_iter().chain(reports.missing).collect();
        Ok(v1::ListTopClientsResponse { clients, missing: Vec::from_iter(missing) })
    }

    pub(crate) async fn list_subscribers(
        &self,
        request: v1::ListSubscribersRequest,
    ) -> Result<v1::ListSubscribersResponse, Error> {
        let tenant: TenantName = parse("tenant", &request.tenant)?;
        let (permit, ..) = self.read_visible(AdminAction::ListSubscribers, tenant.as_str()).await?;
        let invalid =
            |error| Error::invalid("topic", &request.topic, format!("{error}; give the topic of a message"));
        let topic = request.topic.parse::<Topic>().map_err(invalid)?;
        let limit = limit(request.limit, 100, LIST_MAX)?;
        let read_offline = async {
            let mask = self.token_mask().await;
            self.read_log(permit, move |states| offline_subscribers(&states, &mask, &tenant, &topic, limit))
                .await
        };
        let query = Query::Subscribers(v1::ListSubscribersRequest { limit: limit + 1, ..request });
        let (connected, offline) = tokio::join!(self.brokers.inquire(query), read_offline);
        let is_log_missing = offline.is_none();
        let (offline, is_cut) = offline.unwrap_or_default();
        let mut all: Vec<_> = connected.items.into_iter().flat_map(|reply| reply.subscribers).collect();
        all.extend(offline);
        all.sort_by(|a, b| (&a.device, &a.client_id).cmp(&(&b.device, &b.client_id)));
        all.dedup_by(|a, b| (&a.device, &a.client_id) == (&b.device, &b.client_id));
        let (subscribers, has_more) = first(all, limit);
        Ok(v1::ListSubscribersResponse {
            subscribers,
            has_more: has_more || is_cut,
            missing: connected.missing,
            is_log_missing,
        })
    }

    pub(crate) async fn list_findings(
        &self,
        request: v1::ListFindingsRequest,
    ) -> Result<v1::ListFindingsResponse, Error> {
        let (permit, tenant, reader) = self.read_visible(AdminAction::ListFindings, &request.tenant).await?;
        let limit = limit(request.limit, 100, LIST_MAX)?;
        let now = self.now().0;
        let stolen = unrecorded::current(&reader, tenant.as_ref())?;
        let tenant = tenant.map(|name| name.to_string());
        let query =
            v1::ListFindingsRequest { tenant: tenant.clone().unwrap_or_default(), limit: LIST_MAX + 1 };
        let read = move |states: CredentialAndMessageState| -> Result<Vec<v1::Finding>, Error> {
            Ok(stored::list(&states.messages, tenant.as_deref(), LIST_MAX as usize + 1, now)?)
        };
        let (replies, in_log) =
            tokio::join!(self.brokers.inquire(Query::Findings(query)), self.read_log(permit, read));
        let mut missing = replies.missing;
        missing.extend(in_log.is_none().then(|| "the message log".to_owned()));
        let on_nodes = replies.items.into_iter().flat_map(|reply| reply.findings);
        let all = reports::latest_findings(
            on_nodes
                .chain(in_log.unwrap_or_default())
                .chain(stolen.iter().map(unrecorded::finding))
                .collect(),
        );
        let is_cut = all.len() > LIST_MAX as usize;
        let (findings, has_more) = first(with_actions(&reader, gravest(&all))?, limit);
        Ok(v1::ListFindingsResponse { findings, has_more: has_more || is_cut, missing })
    }
}

/// Also returns whether the list is incomplete.
fn offline_subscribers(
    states: &CredentialAndMessageState,
    mask: &TokenMask,
    tenant: &TenantName,
    topic: &Topic,
    limit: u32,
) -> Result<(Vec<v1::Subscriber>, bool), Error> {
    let tenant = tenant.as_str();
    let mut subscribers = Vec::new();
    let (found, is_cut) = log::offline_subscribers(&states.messages, tenant, topic, limit as usize)?;
    for OfflineSubscriber { device, client_id, subscriptions } in found {
        let client_id = mask.shown_id(states, &Client { tenant, device: &device, id: &client_id })?;
        let subscriptions = subscriptions
            .iter()
            .map(|one| Subscription { filter: mask.topic(&one.filter), qos: one.qos.into() })
            .collect();
        subscribers.push(v1::Subscriber { device, client_id, node_name: String::new(), subscriptions });
    }
    Ok((subscribers, is_cut))
}

/// Returns at most [`LIST_MAX`] of the `ranked` findings, without omitting any kind.
fn gravest(ranked: &[v1::Finding]) -> Vec<v1::Finding> {
    let kinds: Vec<_> = ranked.chunk_by(|a, b| a.kind == b.kind).collect();
    let reserved: usize = kinds.iter().map(|kind| kind.len().min(RESERVED_PER_KIND)).sum();
    let mut spare = (LIST_MAX as usize).saturating_sub(reserved);
    let mut kept = Vec::new();
    for kind in kinds {
        let count = kind.len().min(RESERVED_PER_KIND + spare);
        spare -= count.saturating_sub(RESERVED_PER_KIND);
        kept.extend_from_slice(&kind[..count]);
    }
    kept
}

/// Adds the command that suspends each device, and drops the findings that a label or a deletion has settled.
pub(super) fn with_actions(
    reader: &dyn Reader,
    findings: Vec<v1::Finding>,
) -> Result<Vec<v1::Finding>, Error> {
    let mut kept = Vec::new();
    for mut finding in findings {
        if let Some(client) = finding.client.as_ref().filter(|client| !client.device.is_empty()) {
            let device = query::device(reader, &client.tenant.parse()?, &client.device.parse()?)?;
            match device {
                // It concerns the authority, which can sign for any other device.
                None if finding.kind == UNRECORDED_CERTIFICATE => {}
                None => continue,
                Some(device) if is_suppressed(&finding.kind, finding.last_ms, &device.labels) => continue,
                Some(device) if device.status.state == State::Active => {
                    finding.suspend_command = command("device suspend", client);
                }
                Some(device) => {
                    if let Some(remedy) = remedy_while_denied(&finding.kind) {
                        finding.next_step =
                            format!("The device is already {}. {remedy}", device.status.state);
                    }
                }
            }
        }
        kept.push(finding);
    }
    Ok(kept)
}

/// Returns what remains to be done, for the kinds of finding whose next step is a suspension.
fn remedy_while_denied(kind: &str) -> Option<&'static str> {
    match kind {
        "cloned_credential" => Some("Replace its credential before it returns to service."),
        "policy_denials" => Some("Correct the client or its policy before it returns to service."),
        _ => None,
    }
}

fn limit(requested: u32, default: u32, most: u32) -> Result<u32, Error> {
    match requested {
        0 => Ok(default),
        _ if requested <= most => Ok(requested),
        _ => Err(Error::invalid("limit", requested, format!("use at most {most}"))),
    }
}

/// Returns the items for one response, and whether there were more.
fn first<T: prost::Message>(mut items: Vec<T>, limit: u32) -> (Vec<T>, bool) {
    let count = items.len();
    items.truncate(limit as usize);
    let items = pages::truncate_to_fit(items);
    let has_more = items.len() < count;
    (items, has_more)
}

#[cfg(test)]
mod tests {
    use revoq_proto::diagnostics::FINDING_KINDS;

    use super::*;

    #[test]
    fn a_flood_of_one_kind_hides_no_other() {
        for (counts, expected) in
            [([3, 0, 1_001, 150], [3, 0, 897, 100]), ([1, 2, 300, 400], [1, 2, 300, 400])]
        {
            let mut all = Vec::new();
            for (kind, count) in FINDING_KINDS.into_iter().zip(counts) {
                all.extend(vec![v1::Finding { kind: kind.to_owned(), ..Default::default() }; count]);
            }
            let kept = gravest(&all);
            assert_eq!(
                FINDING_KINDS.map(|kind| kept.iter().filter(|one| one.kind == kind).count()),
                expected
            );
        }
    }

    #[test]
    fn ranking_findings_is_linear_in_their_number() {
        let cost = |count: usize| {
            let finding = |number: usize| v1::Finding {
                kind: FINDING_KINDS[number % FINDING_KINDS.len()].to_owned(),
                client: Some(v1::ClientName { device: number.to_string(), ..Default::default() }),
                ..Default::default()
            };
            let all = (0..count).map(finding).collect();
            let rank = || assert_eq!(first(gravest(&reports::latest_findings(all)), LIST_MAX).0.len(), count);
            allocation_counter::measure(rank).count_total
        };
        assert!(cost(1_000) <= 15 * cost(100));
    }
}
