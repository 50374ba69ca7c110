//! No interface reports a denial as done while its fence is open.

use anyhow::{Result, ensure};
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_tests::process::run_with;
use revoq_tests::{FleetConfig, ProcessFleet};

use super::*;
use crate::rest_client::RestClient;
use crate::revoqctl::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_waits_for_an_unreachable_node() -> Result<()> {
    let mut config = FleetConfig::sized(1, 1);
    config.replica_environment.push(("REVOQ_CONTROL_WEB_LISTEN", "127.0.0.1:0"));
    let fleet = ProcessFleet::start(config).await?;
    fleet.set("stale_grace", "1h").await?;
    let rest = RestClient::administrator(&fleet).await?;
    let suspend = async |device: &str, header: &str| {
        let mut curl = rest.curl("PUT", &format!("devices/{device}/state"));
        anyhow::Ok(
            run_with(curl.args(["-i", "-H", header, "--json", r#"{"state": "suspended"}"#])).await?.out,
        )
    };
    for name in ["early", "rest", "cli", "quick"] {
        succeed(&fleet, &format!("device create {name}")).await?;
    }
    let request = v1::TransitionRequest {
        transition: v1::Transition::Suspend.into(),
        selector: Some(v1::Selector { selector: Some(fleet.issue("grpc").await?.selector()) }),
        ..Default::default()
    };
    let early = suspend("early", "Accept: */*").await?;
    ensure!(early.starts_with("HTTP/1.1 200") && early.contains(r#""effective":true"#), "{early}");
    let node = fleet.first_fence_update(0, fleet.status(0).await?.revision).await?.nodes[0].node;
    fleet.broker_process(0).kill().await?;

    let mut client = CredentialsClient::new(fleet.channel(0)?);
    let grpc = tokio::spawn(async move { client.transition(request).await });
    let mut cli = fleet.revoqctl_command(&["device", "suspend", "cli", "-o", "json"])?;
    let cli = tokio::spawn(async move { run_with(&mut cli).await });
    ensure!(json(&fleet, "device suspend quick --no-wait").await?["fence"].is_null());
    // The second request is a repeat.
    for header in ["Prefer: respond-async", "Accept: */*"] {
        let open = suspend("rest", header).await?;
        ensure!(open.starts_with("HTTP/1.1 202") && open.contains("location: /api/v1/fences/"), "{open}");
        ensure!(open.contains(r#""effective":false"#), "{open}");
    }
    ensure!(!grpc.is_finished() && !cli.is_finished());
    let declare =
        async || Ok((run(&fleet, &format!("node declare-dead {node} --yes")).await?.code == 0).then_some(()));
    revoq_tests::until("the node is declared dead", TIMEOUT, &declare).await?;
    ensure!(grpc.await??.into_inner().credentials == 1);
    let cli = cli.await??;
    ensure!(cli.code == 0 && cli.out.contains(r#""effective": true"#), "{cli:?}");
    Ok(())
}
