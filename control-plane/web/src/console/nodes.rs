//! Replicas and broker nodes.

use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::{ArchiveStatus, ClusterNodeView, ClusterStatusView, time_span};
use revoq_credentials::NodeKind;
use revoq_proto::v1;

use super::badge::Tone;
use super::layout::MenuItem;
use super::response::HtmlResult;
use super::signed_in::ConsoleSession;
use super::{Problem, badge, parts};

pub(super) async fn page(browser: ConsoleSession) -> HtmlResult {
    let (mut status, shedding) = status(&browser).await?;
    status.nodes.sort_by(|a, b| a.name.cmp(&b.name));
    let of_kind = |kind: NodeKind| status.nodes.iter().filter(|node| node.kind == kind).collect::<Vec<_>>();
    let brokers = of_kind(NodeKind::Broker);
    let replicas = of_kind(NodeKind::Replica);
    let state = |node: &ClusterNodeView| {
        let (tone, drain) =
            if node.sessions == 0 { (Tone::Plain, "drained") } else { (Tone::Open, "draining") };
        html! {
            (badge::state(&node.status))
            @if node.drained.0.is_some() { " " (badge::word(tone, drain)) }
            @if shedding.contains(&node.node) { " " (badge::word(Tone::Bad, "shedding load")) }
        }
    };
    let serving = brokers.iter().map(|node| {
        let others = node.no_link_to.iter().map(|peer| peer.name.as_str()).collect::<Vec<_>>().join(", ");
        [
            parts::cell(&node.name),
            state(node),
            parts::cell(parts::grouped(node.sessions)),
            parts::cell(&node.address),
            parts::time(node.joined),
            parts::cell(others),
        ]
    });
    let voting = replicas.iter().map(|node| {
        let revision = parts::cell(node.revision_text());
        [parts::cell(&node.name), state(node), revision, parts::cell(&node.address), parts::time(node.joined)]
    });
    let members = status.members().into_iter().map(|member| {
        let lag = member.lag.map_or("unknown".to_owned(), parts::grouped);
        [parts::cell(&member.group), parts::cell(&member.name), badge::state(&member.role), parts::cell(lag)]
    });
    let content = html! {
        section {
            h2 { "Broker nodes" }
            (parts::listed(brokers.len(), true, "broker node"))
            @if brokers.is_empty() { (parts::empty("No broker node has joined yet. To create a join token:", "revoqctl cluster join --kind broker")) }
            @else { (parts::table("Broker nodes", ["Name", "State", "Sessions", "Address", "Joined", "No link to"], serving)) }
        }
        section {
            h2 { "Replicas" }
            (parts::listed(replicas.len(), true, "replica"))
            (parts::table("Replicas", ["Name", "State", "Revision", "Address", "Joined"], voting))
        }
        section {
            h2 { "Raft groups" }
            (parts::outages(&status))
            (parts::table("Raft groups", ["Group", "Replica", "Role", "Entries behind"], members))
            @if let Some(text) = status.safe_to_stop_text() { (parts::facts(&[("Safe to stop a replica", parts::cell(super::response::sentence(&text)))])) }
        }
        @if browser.may(AdminAction::DrainNode) {
            p { "To take a broker node out of service without a reconnect storm:" }
            (parts::command("revoqctl node drain NAME"))
        }
        section #backup { h2 { "Continuous backup" } (backup(status.archive.as_ref())) }
    };
    browser.page(MenuItem::Nodes, "Nodes", content)
}

/// Returns the cluster's status with its archive, and the IDs of the broker nodes that shed load.
pub(super) async fn status(browser: &ConsoleSession) -> Result<(ClusterStatusView, Vec<u64>), Problem> {
    let api = browser.api();
    let caller = browser.caller();
    let (status, archive, shedding) = tokio::try_join!(
        api.show_cluster(browser.caller(), v1::ClusterStatusRequest {}),
        api.show_archive(browser.caller(), v1::ShowArchiveRequest {}),
        api.shedding_nodes(&caller),
    )?;
    Ok((ClusterStatusView { archive: ArchiveStatus::new(archive), ..status.into() }, shedding))
}

fn backup(archive: Option<&ArchiveStatus>) -> Html {
    let Some(archive) = archive else {
        let text = "The replicas write no archive. Set `archive` in their configuration, or run \
                    `revoqctl cluster backup` regularly. Such backups are not shown here.";
        return html! { p .empty { (parts::prose(text)) } };
    };
    html! {
        @if let Some(error) = &archive.error { p .warning { "Archiving is failing: " (error) } }
        (parts::facts(&[
            ("Archive", parts::cell(&archive.location)),
            ("Restorable revision", archive.revision.map_or_else(|| parts::cell("unknown"), parts::cell)),
            ("Lag", parts::optional(archive.revision.map(|_| time_span(archive.lag_ms)))),
            ("Base backup", parts::time(archive.base_time)),
        ]))
    }
}
