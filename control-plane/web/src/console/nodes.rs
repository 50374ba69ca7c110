//! Replicas and broker nodes.

use axum::extract::State;
use maud::html;
use revoq_api::view::{ClusterNodeView, ClusterStatusView};
use revoq_proto::v1;

use super::layout::{MenuItem, page as render_page};
use super::response::{HtmlResult, html_response};
use super::signed_in::ConsoleSession;
use super::{WebConsoleState, parts};

pub(super) async fn page(State(console): State<WebConsoleState>, browser: ConsoleSession) -> HtmlResult {
    let status = console.api.show_cluster(browser.caller(), v1::ClusterStatusRequest {});
    let status = ClusterStatusView::from(status.await?);
    let of_kind = |kind: &str| status.nodes.iter().filter(|node| node.kind == kind).collect::<Vec<_>>();
    let (brokers, replicas) = (of_kind("broker"), of_kind("replica"));
    let state = |node: &ClusterNodeView| {
        let is_drained = node.drained.0.is_some();
        html! {
            (parts::state(&node.status))
            @if is_drained { " " (parts::state(if node.sessions == 0 { "drained" } else { "draining" })) }
        }
    };
    let serving = brokers.iter().map(|node| {
        let others = node.no_link_to.iter().map(|peer| peer.name.as_str()).collect::<Vec<_>>().join(", ");
        [
            parts::cell(&node.name),
            state(node),
            parts::cell(node.sessions),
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
        [parts::cell(&member.group), parts::cell(&member.name), parts::state(&member.role), parts::cell(lag)]
    });
    html_response(render_page(
        MenuItem::Nodes,
        "Nodes",
        &browser,
        html! {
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
                @if let Some(text) = status.safe_to_stop_text() { p { "Safe to stop a replica: " (text) } }
            }
            p { "To take a broker node out of service without a reconnect storm:" }
            pre { code { "revoqctl node drain NAME" } }
        },
    ))
}
