//! Suspends, reactivates, revokes and deletes credentials, devices, authorities and tenants.
use std::io::{BufRead as _, IsTerminal as _};
use std::time::Duration;

use clap::Args;
use revoq_credentials::{RevocationReason, Selector, Transition};
use revoq_proto::convert::values::to_transition;
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_proto::{repeat, v1};

use crate::api::{ControlPlaneClient, expecting};
use crate::app::CommandContext;
use crate::error::Error;
use crate::fence::{WaitArgs, require_effective};
use crate::output::rows;
use crate::parse::{self, CommandTarget};
use crate::view::TransitionResult;

/// The additional time for a change whose selection has no limit.
const LARGE_SELECTION_TIME: Duration = Duration::from_mins(10);

/// The options that all transitions share.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Change options")]
pub struct TransitionArgs {
    /// Count the affected credentials and live sessions, and change nothing
    #[arg(long, conflicts_with_all = crate::fence::WAITING)]
    pub dry_run: bool,
    /// Whether to wait for the fence.
    #[command(flatten)]
    pub wait: WaitArgs,
    /// A comment for the audit log, at most 256 bytes
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub comment: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// Fail unless this many credentials are affected. The setting `revocation_threshold` can require this
    #[arg(long, hide = true, value_name = "COUNT", value_parser = parse::number(0_u64, None))]
    pub expect: Option<u64>,
    /// Succeed although the denial of a CA may miss certificates, because their issuers are unknown
    #[arg(long)]
    pub accept_unknown_issuers: bool,
}

/// Shows `--expect` in the help of a command that can permanently affect many credentials.
pub(crate) fn show_expect(expect: clap::Arg) -> clap::Arg {
    expect.hide(false)
}

/// The name of a target, and the options of a transition.
#[derive(Debug, Args)]
pub struct NamedTransitionArgs<N: Args, A: Args> {
    /// The target of the command.
    #[command(flatten)]
    pub name: N,
    /// The options of the transition.
    #[command(flatten)]
    pub how: A,
}

/// [`TransitionArgs`] with a revocation reason.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Change options")]
pub struct RevocationArgs {
    /// The RFC 5280 revocation reason: keyCompromise, superseded, cessationOfOperation ...
    #[arg(long, value_parser = parse::reason, default_value = "unspecified")]
    pub reason: RevocationReason,
    /// The options of the transition.
    #[command(flatten)]
    pub how: TransitionArgs,
}

/// Requests the transition, waits for the fence of a denial, and prints the result.
///
/// # Errors
/// [`Error::Status`], [`Error::Declined`], [`Error::Unconfirmed`], [`Error::FenceUnavailable`].
pub async fn run(
    app: &mut CommandContext<'_>,
    target: impl Into<CommandTarget>,
    transition: Transition,
    options: &TransitionArgs,
) -> Result<(), Error> {
    let api = app.api()?;
    let target = target.into();
    let asks =
        is_final(transition) && !is_unique_identifier(&target.selector) && !options.dry_run && !options.yes;
    let (wire, reason) = to_transition(transition);
    let mut message = v1::TransitionRequest {
        transition: wire.into(),
        selector: Some(target.wire.clone()),
        reason: reason.into(),
        comment: options.comment.clone(),
        dry_run: options.dry_run,
        selection: String::new(),
        accept_unknown_issuers: options.accept_unknown_issuers,
    };
    let dry_run = v1::TransitionRequest { dry_run: true, accept_unknown_issuers: true, ..message.clone() };
    let mut warned = Vec::new();
    if asks && is_interactive() {
        let (preview, _) = request(&api, &target, transition, options.expect, dry_run).await?;
        app.warn(&preview.warnings);
        confirm_irreversible(app, preview.summary().trim_end())?;
        message.selection = preview.selection.unwrap_or_default();
        warned = preview.warnings;
    } else if transition == Transition::Reactivate && selects_several(&target.selector) && !options.dry_run {
        // The change itself reports any error, and has it audited.
        if let Ok((preview, _)) = request(&api, &target, transition, options.expect, dry_run).await {
            if warn_before_reactivation(app, &preview.summary(), &preview.warnings, options)? {
                message.selection = preview.selection.unwrap_or_default();
            }
            warned = preview.warnings;
        }
    }
    let (mut result, repeat) = request(&api, &target, transition, options.expect, message).await?;
    let wait = options.wait.or_for_denial(transition != Transition::Reactivate && !options.dry_run);
    if result.warnings != warned {
        app.warn(&result.warnings);
    }
    // Repeating a transition is an error. When waiting, report that error after the fence, so that the error
    // also confirms that the earlier transition is effective everywhere.
    let repeat = match repeat {
        Some(refusal) if !wait.waits() => return Err(refusal),
        repeat => repeat,
    };
    if let Some(revision) = result.revision {
        match wait.run(&api, revision).await {
            Ok(fence) => result.fence = fence,
            // The change is committed even if waiting fails, so print it before the error.
            Err(error) => {
                show(app, &result)?;
                return Err(error);
            }
        }
    }
    show(app, &result)?;
    require_effective(result.fence.as_ref())?;
    repeat.map_or(Ok(()), Err)
}

/// Sends the request. Returns the result, and the error if the target was already in the requested state.
async fn request(
    api: &ControlPlaneClient,
    target: &CommandTarget,
    transition: Transition,
    expect: Option<u64>,
    request: v1::TransitionRequest,
) -> Result<(TransitionResult, Option<Error>), Error> {
    let dry_run = request.dry_run;
    let call = move |channel, request| async move {
        CredentialsClient::new(channel).transition(expecting(expect, request)).await
    };
    let answer = match dry_run {
        _ if selects_several(&target.selector) => {
            api.waiting_change(LARGE_SELECTION_TIME, request, call).await
        }
        true => api.read(request, call).await,
        false => api.change(request, call).await,
    };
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

fn show(app: &mut CommandContext<'_>, result: &TransitionResult) -> Result<(), Error> {
    app.output.document_or_text(result, || {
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

/// Prints the warnings of a reactivation's dry run, and asks an interactive user to confirm them. Returns whether it asked.
pub(super) fn warn_before_reactivation(
    app: &mut CommandContext<'_>,
    summary: &str,
    warnings: &[String],
    options: &TransitionArgs,
) -> Result<bool, Error> {
    app.warn(warnings);
    if warnings.is_empty() || options.yes || !is_interactive() {
        return Ok(false);
    }
    prompt_yes(app, summary.trim_end()).map(|()| true)
}

fn selects_several(selector: &Selector) -> bool {
    matches!(selector, Selector::Label { .. } | Selector::IssuedBefore { .. } | Selector::DeviceTokens { .. })
}

fn is_final(transition: Transition) -> bool {
    matches!(transition, Transition::Revoke(_) | Transition::Delete)
}

/// Whether the selector is a unique identifier. Serial numbers do not count: they are easily mistyped, and
/// some authorities reuse them.
fn is_unique_identifier(selector: &Selector) -> bool {
    matches!(
        selector,
        Selector::Id(_) | Selector::Fingerprint(_) | Selector::Password { .. } | Selector::Token(_)
    )
}

/// Whether the command runs interactively. Scripts are never prompted.
pub(crate) fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// For commands that a script must confirm with `--yes`. Without a terminal, prints `preview` and fails with
/// [`Error::Declined`].
pub(crate) fn require_interactive(app: &mut CommandContext<'_>, preview: &str) -> Result<(), Error> {
    if is_interactive() {
        return Ok(());
    }
    app.note(preview);
    app.note("Repeat the command with --yes to confirm.");
    Err(Error::Declined)
}

pub(crate) fn confirm_irreversible(app: &mut CommandContext<'_>, preview: &str) -> Result<(), Error> {
    prompt_yes(app, &format!("{preview}\nThis cannot be undone."))
}

/// Prints `preview`, and fails with [`Error::Declined`] unless the user types `yes`.
pub(crate) fn prompt_yes(app: &mut CommandContext<'_>, preview: &str) -> Result<(), Error> {
    app.note(preview);
    app.note("Type yes to continue:");
    let mut answer = String::new();
    let read = std::io::stdin().lock().read_line(&mut answer);
    if read.is_ok() && answer.trim() == "yes" { Ok(()) } else { Err(Error::Declined) }
}
