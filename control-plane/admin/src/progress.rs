//! Progress indicators for commands that take over a second, drawn on standard error if it is a terminal.
use std::io::Write as _;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::task::JoinHandle;

const SHOWN_AFTER: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(120);

/// A bar that appears after a second and vanishes when it is dropped.
pub struct ProgressIndicator {
    bar: ProgressBar,
    reveal: JoinHandle<()>,
}

impl ProgressIndicator {
    /// Creates a spinner, for work of unknown length.
    #[must_use]
    pub fn spinner(message: impl Into<String>) -> ProgressIndicator {
        ProgressIndicator::start(ProgressBar::hidden(), "{spinner} {msg} {pos}", message.into())
    }

    /// Creates a bar, for work of known length.
    #[must_use]
    pub fn bar(length: u64, message: impl Into<String>) -> ProgressIndicator {
        let bar = ProgressBar::with_draw_target(Some(length), ProgressDrawTarget::hidden());
        ProgressIndicator::start(bar, "{msg} [{bar:30}] {pos}/{len} {elapsed}", message.into())
    }

    fn start(bar: ProgressBar, template: &str, message: String) -> ProgressIndicator {
        bar.set_style(ProgressStyle::with_template(template).expect("the templates above are valid"));
        bar.set_message(message);
        let shown = bar.clone();
        let reveal = tokio::spawn(async move {
            tokio::time::sleep(SHOWN_AFTER).await;
            // Draws nothing if standard error is not a terminal.
            shown.set_draw_target(ProgressDrawTarget::stderr());
            shown.enable_steady_tick(TICK);
        });
        ProgressIndicator { bar, reveal }
    }

    /// Sets the current position.
    pub fn set(&self, position: u64) {
        self.bar.set_position(position);
    }

    /// Prints text on standard error, above the indicator.
    pub fn note(&self, text: &str) {
        // A closed standard error must not fail the command.
        let _ = self.bar.suspend(|| writeln!(std::io::stderr(), "{text}"));
    }

    /// Sets the total length.
    pub fn set_length(&self, length: u64) {
        self.bar.set_length(length);
    }
}

impl Drop for ProgressIndicator {
    fn drop(&mut self) {
        self.reveal.abort();
        self.bar.finish_and_clear();
    }
}
