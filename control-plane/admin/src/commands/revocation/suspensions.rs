//! Suspends and reactivates the devices of a filter, and undoes suspensions.
use clap::Args;
use revoq_credentials::{DeviceName, Label, Selector, Transition};
use revoq_proto::v1;
use revoq_proto::v1::change_suspensions_request::Action;
use revoq_proto::v1::suspensions_client::SuspensionsClient;

use super::transition::{self, TransitionArgs};
use crate::api::{ControlPlaneClient, random_id, rpc};
use crate::app::CommandContext;
use crate::commands::arguments::ttl_ms;
use crate::commands::diagnostics::PresenceArgs;
use crate::error::Error;
use crate::fence::require_effective;
use crate::output::rows;
use crate::parse;
use crate::view::SuspensionsChanged;

/// One device, or the conditions that select several.
#[derive(Debug, Args)]
pub struct DeviceSelectionArgs {
    /// The device's name
    pub name: Option<DeviceName>,
    /// Select only devices with this label
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::label)]
    pub label: Option<Label>,
    /// Select only devices whose name contains this text, in any case
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub name_contains: Option<String>,
    /// The conditions on state and presence.
    #[command(flatten)]
    pub conditions: PresenceArgs,
    /// Select every device of the tenant
    #[arg(long)]
    pub all: bool,
}

/// The arguments of a reactivation, which can have a revision instead of a selection.
#[derive(Debug, Args)]
pub struct ReactivationArgs<S: Args> {
    /// Lift exactly what the suspension with this revision has suspended, unless it was suspended again
    #[arg(long, value_name = "REVISION", value_parser = parse::number(1_u64, None))]
    pub undo: Option<u64>,
    /// The selection.
    #[command(flatten)]
    pub selection: S,
    /// The options of the transition.
    #[command(flatten)]
    pub how: TransitionArgs,
}

impl DeviceSelectionArgs {
    fn filter(&self) -> Option<v1::DeviceFilter> {
        let filter = v1::DeviceFilter {
            names: Vec::new(),
            all: self.all,
            label: self.label.as_ref().map(v1::Label::from),
            name_contains: self.name_contains.clone().unwrap_or_default(),
            state: self.conditions.state.map_or(v1::State::Unspecified, v1::State::from).into(),
            presence: self.conditions.presence().unwrap_or_default().to_owned(),
            offline_ms: ttl_ms(self.conditions.offline_for),
        };
        (filter != v1::DeviceFilter::default()).then_some(filter)
    }

    pub(crate) fn is_given(&self) -> bool {
        self.name.is_some() || self.filter().is_some()
    }

    /// Suspends or reactivates the selected devices.
    pub(crate) async fn change(
        self,
        app: &mut CommandContext<'_>,
        transition: Transition,
        options: &TransitionArgs,
    ) -> Result<(), Error> {
        match (self.filter(), self.name) {
            (None, Some(name)) => {
                let selector = Selector::Device { tenant: app.tenant().await?, name };
                transition::run(app, selector, transition, options).await
            }
            (Some(filter), None) if transition == Transition::Suspend => {
                run(app, Action::Suspend(filter), options).await
            }
            (Some(filter), None) => run(app, Action::Reactivate(filter), options).await,
            _ => Err(Error::Usage(
                "give either a device's NAME, or a filter such as --label or --all".to_owned(),
            )),
        }
    }
}

/// Undoes the suspension of a revision. `has_selection` is whether the command line also selects something.
pub(crate) async fn undo(
    app: &mut CommandContext<'_>,
    revision: u64,
    has_selection: bool,
    options: &TransitionArgs,
) -> Result<(), Error> {
    if has_selection {
        return Err(Error::Usage(
            "--undo selects what its revision has suspended: give no other selection".to_owned(),
        ));
    }
    run(app, Action::Undo(revision), options).await
}

async fn run(app: &mut CommandContext<'_>, action: Action, options: &TransitionArgs) -> Result<(), Error> {
    if options.expect.is_some() {
        return Err(Error::Usage("--expect applies only to revocations and deletions".to_owned()));
    }
    let api = app.api()?;
    let is_reactivation = matches!(action, Action::Reactivate(_));
    let is_suspension = matches!(action, Action::Suspend(_));
    let mut request = v1::ChangeSuspensionsRequest {
        tenant: app.tenant().await?.to_string(),
        action: Some(action),
        comment: options.comment.clone(),
        dry_run: options.dry_run,
        change_id: if is_suspension { 0 } else { random_id()? },
        selection: String::new(),
    };
    let mut warned = Vec::new();
    if is_reactivation && !options.dry_run {
        let preview = send(&api, &v1::ChangeSuspensionsRequest { dry_run: true, ..request.clone() }).await?;
        if transition::warn_before_reactivation(app, &preview.summary(), &preview.warnings, options)? {
            request.selection = preview.selection.unwrap_or_default();
        }
        warned = preview.warnings;
    }
    let mut result = send(&api, &request).await?;
    if result.warnings != warned {
        app.warn(&result.warnings);
    }
    let waited = match result.revision {
        Some(revision) => options.wait.or_for_denial(is_suspension).run(&api, revision).await,
        None => Ok(None),
    };
    // The change is committed even if waiting fails, so print it before the error.
    let failed = waited.map(|fence| result.fence = fence).err();
    app.output.document_or_text(&result, || {
        result.summary() + &result.fence.as_ref().map_or(String::new(), |fence| rows(&fence.nodes))
    })?;
    failed.map_or_else(|| require_effective(result.fence.as_ref()), Err)
}

async fn send(
    api: &ControlPlaneClient,
    request: &v1::ChangeSuspensionsRequest,
) -> Result<SuspensionsChanged, Error> {
    let response = api.long_change(request.clone(), rpc!(SuspensionsClient::change)).await?;
    Ok(SuspensionsChanged::new(request, response))
}
