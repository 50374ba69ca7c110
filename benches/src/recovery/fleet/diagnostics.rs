//! Times the diagnosis of a device and the list of top clients, while the fleet is connected.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use revoq_admin::api::ControlPlaneClient;
use revoq_admin::error::Error;
use revoq_proto::v1;
use revoq_proto::v1::diagnostics_client::DiagnosticsClient;
use tonic::Code;

use super::arguments::{CredentialKind, FleetArguments};
use super::credentials::FleetTenant;
use super::results::EventResults;
use crate::remote::device_name;

const CALLS: usize = 10;
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Records the slowest call of each kind, or nothing if the release has no diagnostics.
pub(super) async fn measure(
    arguments: &FleetArguments,
    tenant: &FleetTenant,
    results: &mut EventResults,
) -> Result<()> {
    let client = ControlPlaneClient::new(tenant.control.bundle().clone(), CALL_TIMEOUT)?.quiet();
    let mut slowest_diagnosis = Duration::ZERO;
    let mut slowest_top = Duration::ZERO;
    for number in (0..CALLS).map(|call| call * arguments.devices / CALLS) {
        let (device, client_id) = match arguments.credentials {
            CredentialKind::Anonymous => (String::new(), format!("device-{number}")),
            _ => (device_name(number), String::new()),
        };
        let request = v1::DiagnoseRequest { tenant: tenant.name.clone(), device, client_id };
        let rpc = |channel, request| async move { DiagnosticsClient::new(channel).diagnose(request).await };
        let started = Instant::now();
        let diagnosis: v1::Diagnosis = match client.read(request, rpc).await {
            Err(Error::Status(status)) if status.code() == Code::Unimplemented => return Ok(()),
            outcome => outcome.context("diagnosing a device")?,
        };
        slowest_diagnosis = slowest_diagnosis.max(started.elapsed());
        ensure!(diagnosis.is_connected && diagnosis.missing.is_empty(), "unexpected response: {diagnosis:?}");

        // With a long --period-s, no device has published recently.
        let request =
            v1::ListTopClientsRequest { tenant: tenant.name.clone(), total: true, ..Default::default() };
        let rpc = |channel, request| async move { DiagnosticsClient::new(channel).list_top(request).await };
        let started = Instant::now();
        let top: v1::ListTopClientsResponse =
            client.read(request, rpc).await.context("listing top clients")?;
        slowest_top = slowest_top.max(started.elapsed());
        ensure!(!top.clients.is_empty() && top.missing.is_empty(), "unexpected response: {top:?}");
    }
    results.set("diagnose_ms", slowest_diagnosis.as_secs_f64() * 1e3);
    results.set("top_clients_ms", slowest_top.as_secs_f64() * 1e3);
    Ok(())
}
