//! Replicas and broker nodes.

use maud::html;
use revoq_api::AdminAction;
use revoq_api::view::{ClusterNodeView, ClusterStatusView};
use revoq_credentials::NodeKind;
use revoq_proto::v1;

use super::badge::Tone;
use super::layout::MenuItem;
use super::response::HtmlResult;
use super::signed_in::ConsoleSession;
use super::{badge, parts};

pub(super) async fn page(browser: ConsoleSession) -> HtmlResult {
    let status = browser.api().show_cluster(browser.caller(), v1::ClusterStatusRequest {});
    let status = ClusterStatusView::from(status.await?);
    let of_kind = |kind: NodeKind| status.nodes.iter().filter(|node| node.kind == kind).collect::<Vec<_>>();
    let (brokers, replicas) = (of_kind(NodeKind::Broker), of_kind(NodeKind::Replica));
    let state = |node: &ClusterNodeView| {
        let (tone, drain) =
            if node.sessions == 0 { (Tone::Plain, "drained") } else { (Tone::Open, "draining") };
        html! { (badge::state(&node.status)) @if node.drained.0.is_some() { " " (badge::word(tone, drain)) } }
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
        let revision = parts::cell(node.revision);
        [parts::cell(&node.name), state(node), revision, parts::cell(&node.address), parts::time(node.joined)]
    });
    let members = status.members().into_iter().map(|member| {
        let lag = member.lag.map_or("unknown".to_owned(), parts::grouped);
        [parts::cell(&member.group), parts::cell(&member.name), badge::state(&member.role), parts::cell(lag)]
    });
    let content = html! {
        section {
            h2 { "Broker nodes" }
            @if brokers.is_empty() { (parts::empty("No broker node has joined yet. To create a join token:", "revoqctl cluster join --kind broker")) }
            @else { (parts::table("Broker nodes", ["Name", "State", "Sessions", "Address", "Joined", "No link to"], serving)) }
        }
        section {
            h2 { "Replicas" }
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
    };
    browser.page(MenuItem::Nodes, "Nodes", content)
}
