//! The commands of `revoqctl device` and `revoqctl message` that diagnose clients.

mod report;
pub mod trace;

use std::time::Duration;

use clap::Args;
use revoq_credentials::{DeviceName, Label};
use revoq_proto::v1;
use revoq_proto::v1::diagnostics_client::DiagnosticsClient;

use super::arguments::{LimitArg, ttl_ms};
use super::certificates::CredentialStateArg;
use super::pages::PAGE_SIZE_MAX;
use crate::api::rpc;
use crate::app::CommandContext;
use crate::error::Error;
use crate::output::rows;
use crate::parse;
use crate::progress::ProgressIndicator;
use crate::view::{
    Diagnosis, FINDINGS_MAX, FindingList, LAST_USED_NOTE, PresenceList, SubscriberList, TopClientList,
    plural, select_findings,
};

/// The arguments of `device diagnose`.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct DiagnoseArgs {
    /// The device's name
    pub name: Option<DeviceName>,
    /// Diagnose the anonymous client with this client id instead, or else the device that is connected with it
    #[arg(long, value_name = "ID")]
    pub client_id: Option<String>,
}

/// The conditions on a device's state and presence.
#[derive(Clone, Copy, Debug, Args)]
pub struct PresenceArgs {
    /// Select only devices in this state
    #[arg(long, value_enum)]
    pub state: Option<CredentialStateArg>,
    /// Select only connected devices
    #[arg(long, group = "presence")]
    pub online: bool,
    /// Select only devices that are not connected, including those that never were
    #[arg(long, group = "presence")]
    pub offline: bool,
    /// Select only devices that have never connected
    #[arg(long, group = "presence")]
    pub never_connected: bool,
    /// Select only devices that have been offline for at least this long
    #[arg(long, group = "presence", value_name = "DURATION", value_parser = parse::duration)]
    pub offline_for: Option<Duration>,
}

impl PresenceArgs {
    pub(super) fn is_given(&self) -> bool {
        self.state.is_some() || self.presence().is_some()
    }

    pub(super) fn presence(&self) -> Option<&'static str> {
        let is_offline = self.offline || self.offline_for.is_some();
        let choices = [(self.online, "online"), (is_offline, "offline"), (self.never_connected, "never")];
        choices.into_iter().find_map(|(is_given, presence)| is_given.then_some(presence))
    }
}

/// The arguments of `device top`.
#[derive(Debug, Args)]
pub struct TopArgs {
    /// The counter to sort by; reconnects include refused attempts
    #[arg(
        long,
        default_value = "messages",
        value_name = "COUNTER",
        value_parser = ["messages", "deliveries", "bytes", "reconnects", "denials"]
    )]
    pub by: String,
    /// Count all that the broker nodes remember, instead of the last 5 to 10 minutes
    #[arg(long)]
    pub total: bool,
    /// List at most this many clients
    #[arg(long, default_value_t = 20, value_name = "COUNT", value_parser = parse::number(1_u32, Some(100)))]
    pub limit: u32,
}

pub(super) async fn diagnose(app: &mut CommandContext<'_>, arguments: DiagnoseArgs) -> Result<(), Error> {
    let request = v1::DiagnoseRequest {
        tenant: app.tenant().await?.to_string(),
        device: arguments.name.as_ref().map_or_default(ToString::to_string),
        client_id: arguments.client_id.unwrap_or_default(),
    };
    let diagnosis = Diagnosis::from(app.api()?.read(request, rpc!(DiagnosticsClient::diagnose)).await?);
    app.output.document_or_text(&diagnosis, || report::diagnosis(&diagnosis))
}

pub(super) async fn list_presence(
    app: &mut CommandContext<'_>,
    label: Option<Label>,
    conditions: PresenceArgs,
    limit: LimitArg,
) -> Result<(), Error> {
    let api = app.api()?.quiet();
    let limit = limit.limit.unwrap_or(usize::MAX);
    let mut request = v1::ListPresenceRequest {
        tenant: app.tenant().await?.to_string(),
        label: label.as_ref().map(v1::Label::from),
        state: conditions.state.map_or(v1::State::Unspecified, v1::State::from).into(),
        presence: conditions.presence().unwrap_or_default().to_owned(),
        offline_ms: ttl_ms(conditions.offline_for),
        // The size counts the examined devices, of which few may match.
        page_size: u32::try_from(PAGE_SIZE_MAX).expect("a thousand"),
        page_token: String::new(),
    };
    let mut list = PresenceList::default();
    let progress = ProgressIndicator::spinner("pages of devices examined");
    for examined in 1.. {
        let page = api.read(request.clone(), rpc!(DiagnosticsClient::list_presence)).await?;
        match list.append(page) {
            Some(next) if list.items.len() < limit => request.page_token = next,
            _ => break,
        }
        progress.set(examined);
    }
    drop(progress);
    list.items.truncate(limit);
    app.note(&report::incomplete(&list.missing, list.is_log_missing));
    if list.items.iter().filter_map(|one| one.last_disconnect.as_ref()).any(|last| last.reason == "unknown") {
        app.note(&format!("an unknown reason comes with the time of the last use; {LAST_USED_NOTE}"));
    }
    app.output.document_or_text(&list, || rows(&list.items))
}

pub(super) async fn top(app: &mut CommandContext<'_>, arguments: TopArgs) -> Result<(), Error> {
    let TopArgs { by, total, limit } = arguments;
    let request = v1::ListTopClientsRequest { tenant: String::new(), by, total, limit };
    let list = TopClientList::from(app.api()?.read(request, rpc!(DiagnosticsClient::list_top)).await?);
    app.note(&report::incomplete(&list.missing, false));
    app.output.document_or_text(&list, || rows(&list.items))
}

pub(super) async fn findings(
    app: &mut CommandContext<'_>,
    kind: Option<String>,
    limit: u32,
) -> Result<(), Error> {
    let request = v1::ListFindingsRequest { tenant: String::new(), limit: FINDINGS_MAX };
    let all = app.api()?.read(request, rpc!(DiagnosticsClient::list_findings)).await?;
    let all = select_findings(all, &kind.unwrap_or_default(), FINDINGS_MAX);
    app.note(&report::incomplete(&all.missing, false));
    let list = FindingList::from(select_findings(all.clone(), "", limit));
    app.output.document_or_text(&list, || report::findings(&all, limit as usize))
}

pub(super) async fn subscribers(
    app: &mut CommandContext<'_>,
    topic: String,
    limit: u32,
) -> Result<(), Error> {
    let request = v1::ListSubscribersRequest { tenant: app.tenant().await?.to_string(), topic, limit };
    let response = app.api()?.read(request, rpc!(DiagnosticsClient::list_subscribers)).await?;
    let list = SubscriberList::from(response);
    app.note(&report::incomplete(&list.missing, list.is_log_missing));
    if list.has_more {
        app.note(&format!("showing only {}; see --limit", plural(list.items.len() as u64, "subscriber")));
    }
    app.output.document_or_text(&list, || rows(&list.items))
}
