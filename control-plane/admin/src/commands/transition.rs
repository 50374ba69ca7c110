//! Suspend, reactivate, revoke, delete: the same for certificates, passwords, tokens, devices, authorities and tenants.
use std::io::{BufRead as _, IsTerminal as _};

use clap::Args;
use revoq_credentials::{RevocationReason, Selector, Transition};
use revoq_proto::convert::values::to_transition;
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_proto::{repeat, v1};

use crate::api::Api;
use crate::app::App;
use crate::error::Error;
use crate::fence::{WaitArgs, demand_effective};
use crate::parse::{self, Target};
use crate::screen::rows;
use crate::view::TransitionResult;

/// How to go about it.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "How")]
pub struct TransitionArgs {
    /// Count the credentials and the live sessions, and change nothing
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// Fence.
    #[command(flatten)]
    pub wait: WaitArgs,
    /// For the audit log, at most 256 bytes
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub comment: String,
    /// Don't ask before something final happens
    #[arg(long, short)]
    pub yes: bool,
}

/// Something that is named, and how.
#[derive(Debug, Args)]
pub struct Named<N: Args, A: Args> {
    /// Which.
    #[command(flatten)]
    pub name: N,
    /// How.
    #[command(flatten)]
    pub how: A,
}

/// As [`TransitionArgs`], with a reason.
#[derive(Clone, Debug, Default, Args)]
pub struct RevocationArgs {
    /// Why, as RFC 5280 names it: keyCompromise, superseded, cessationOfOperation ...
    #[arg(long, value_parser = parse::reason, default_value = "unspecified")]
    pub reason: RevocationReason,
    /// How.
    #[command(flatten)]
    pub how: TransitionArgs,
}

/// Asks for the transition, waits where that is wanted, and shows what came of it.
///
/// # Errors
/// [`Error::Status`], [`Error::Declined`], [`Error::Unconfirmed`], [`Error::Unwatched`].
pub async fn run(
    app: &mut App<'_>,
    target: impl Into<Target>,
    transition: Transition,
    how: &TransitionArgs,
) -> Result<(), Error> {
    let (api, target) = (app.api()?, target.into());
    if target.selector.tenant().is_none() {
        api.expect_scope().await?;
    }
    // Whoever gives this reason probably expects to undo it.
    let is_hold = transition == Transition::Revoke(RevocationReason::CertificateHold);
    let asks = is_final(transition) && (is_hold || !names_one(&target.selector)) && !how.dry_run && !how.yes;
    let mut warned = Vec::new();
    if asks && a_person_is_there() {
        let (preview, _) = request(&api, &target, transition, how, true).await?;
        app.warn(&preview.warnings);
        confirm(app, preview.summary().trim_end())?;
        warned = preview.warnings;
    }
    let (mut result, repeat) = request(&api, &target, transition, how, how.dry_run).await?;
    if result.warnings != warned {
        app.warn(&result.warnings);
    }
    // A repeat is a refusal. With `--wait` it is reported after the fence, so that it too means "effective everywhere".
    let repeat = match repeat {
        Some(refusal) if !how.wait.wait => return Err(refusal),
        repeat => repeat,
    };
    if let Some(revision) = result.revision {
        match how.wait.run(&api, revision).await {
            Ok(fence) => result.fence = fence,
            // The change stands whatever becomes of the waiting: say so before the error.
            Err(error) => {
                show(app, &result)?;
                return Err(error);
            }
        }
    }
    show(app, &result)?;
    demand_effective(result.fence.as_ref())?;
    repeat.map_or(Ok(()), Err)
}

/// The result, and the refusal if the target was already in the requested state.
async fn request(
    api: &Api,
    target: &Target,
    transition: Transition,
    how: &TransitionArgs,
    dry_run: bool,
) -> Result<(TransitionResult, Option<Error>), Error> {
    let (wire, reason) = to_transition(transition);
    let request = v1::TransitionRequest {
        transition: wire.into(),
        selector: Some(target.wire.clone()),
        reason: reason.into(),
        comment: how.comment.clone(),
        dry_run,
    };
    let call = |channel, request| async move { CredentialsClient::new(channel).transition(request).await };
    let answer = if dry_run { api.read(request, call).await } else { api.change(request, call).await };
    let (answer, repeat) = match answer {
        Err(Error::Status(status)) => match repeat::unchanged(&status) {
            Some(answer) => (answer, Some(Error::Status(status))),
            None => return Err(Error::Status(status)),
        },
        answer => (answer?, None),
    };
    let selector = target.text(&answer.serial);
    Ok((TransitionResult::new(transition.to_string(), selector, target.noun(), dry_run, answer), repeat))
}

fn show(app: &mut App<'_>, result: &TransitionResult) -> Result<(), Error> {
    app.screen.either(result, || {
        let mut text = result.summary();
        if !result.sessions.is_empty() {
            text.push_str(&rows(&result.sessions));
        }
        if let Some(fence) = &result.fence {
            text.push_str(&rows(&fence.nodes));
        }
        text
    })
}

fn is_final(transition: Transition) -> bool {
    matches!(transition, Transition::Revoke(_) | Transition::Delete)
}

/// By a name that nothing else has. Serial numbers are mistyped, and not every authority uses each once.
fn names_one(selector: &Selector) -> bool {
    matches!(
        selector,
        Selector::Id(_) | Selector::Fingerprint(_) | Selector::Password { .. } | Selector::Token(_)
    )
}

/// Programs are not asked.
pub(super) fn a_person_is_there() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

pub(super) fn confirm(app: &mut App<'_>, preview: &str) -> Result<(), Error> {
    ask(app, &format!("{preview}\nThis cannot be undone."))
}

/// Whether to go on after all.
pub(super) fn ask(app: &mut App<'_>, preview: &str) -> Result<(), Error> {
    app.note(preview);
    app.note("Type yes to go on:");
    let mut answer = String::new();
    let read = std::io::stdin().lock().read_line(&mut answer);
    if read.is_ok() && answer.trim() == "yes" { Ok(()) } else { Err(Error::Declined) }
}
