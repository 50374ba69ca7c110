//! What every command works with.
use std::io::Write;
use std::path::{Path, PathBuf};

use crate::api::Api;
use crate::cli::Global;
use crate::contexts;
use crate::error::Error;
use crate::screen::Screen;
use crate::view::printable;

/// One run of `revoqctl`.
pub struct App<'a> {
    /// Standard output.
    pub screen: Screen<'a>,
    notes: &'a mut dyn Write,
    global: Global,
}

impl<'a> App<'a> {
    /// Results go to `out`, remarks to `notes`.
    pub fn new(global: Global, out: &'a mut dyn Write, notes: &'a mut dyn Write) -> App<'a> {
        App { screen: Screen::new(out, global.output), notes, global }
    }

    /// The options of every command.
    #[must_use]
    pub fn global(&self) -> &Global {
        &self.global
    }

    /// A remark for people; on standard error, so that results stay clean.
    pub fn note(&mut self, text: &str) {
        // What a peer chose may be in it.
        for line in text.lines() {
            // Standard error may be closed; that is no reason to fail.
            let _ = writeln!(self.notes, "{}", printable(line));
        }
    }

    /// The warnings of an operation, on standard error.
    pub fn warn(&mut self, warnings: &[String]) {
        for warning in warnings {
            self.note(&format!("Warning: {warning}"));
        }
    }

    /// The contexts file.
    ///
    /// # Errors
    /// [`Error::Context`] where there is no home folder.
    pub fn contexts_path(&self) -> Result<PathBuf, Error> {
        let home = std::env::var_os("HOME").map(PathBuf::from);
        contexts::path(self.global.config.as_deref(), home.as_deref())
    }

    /// The control plane of the chosen context.
    ///
    /// # Errors
    /// What is wrong with the context.
    pub fn api(&self) -> Result<Api, Error> {
        let mut bundle = match self.global.context.as_deref() {
            // Without a home folder too, as in a container.
            Some(file) if contexts::looks_like_path(file) => contexts::read_bundle(Path::new(file))?,
            choice => contexts::resolve(choice, &self.contexts_path()?)?.1,
        };
        if !self.global.endpoint.is_empty() {
            bundle.endpoints.clone_from(&self.global.endpoint);
        }
        Api::new(bundle, self.global.timeout)
    }
}
