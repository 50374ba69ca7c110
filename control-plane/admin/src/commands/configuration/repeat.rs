//! `--if-not-exists`, with which a command that creates an object can be repeated.

use clap::Args;
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;

use crate::app::CommandContext;
use crate::error::Error;
use crate::view::CommittedChange;

/// The option of the commands that create an object.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct RepeatArgs {
    /// Succeed without a change if it already exists as described
    #[arg(long)]
    pub if_not_exists: bool,
}

impl RepeatArgs {
    /// Returns `true`, and reports it, if the option is given and the object exists as declared.
    pub(crate) async fn is_done(
        self,
        app: &mut CommandContext<'_>,
        tenant: &str,
        name: &str,
        object: Object,
    ) -> Result<bool, Error> {
        if !self.if_not_exists {
            return Ok(false);
        }
        let tenant = tenant.to_owned();
        let name = name.to_owned();
        let object = Some(object);
        let declarations = vec![v1::Declaration { tenant, name: name.clone(), object, ..Default::default() }];
        let request = v1::ApplyConfigurationRequest { declarations, dry_run: true, ..Default::default() };
        let response = super::send(&app.api()?, request).await?;
        let result = &response.results[0];
        if result.after.is_some() || !result.problem.is_empty() || !result.withheld.is_empty() {
            return Ok(false);
        }
        app.warn(&result.warnings);
        RepeatArgs::report(app, &name, response.revision).map(|()| true)
    }

    /// Reports that an object exists. Standard output has no text, because a creation may print a secret there.
    pub(crate) fn report(app: &mut CommandContext<'_>, name: &str, revision: u64) -> Result<(), Error> {
        app.note(&format!("{name} already exists; nothing was changed"));
        app.output.document(&CommittedChange::from(v1::ChangeResponse { revision, warnings: Vec::new() }))
    }
}
