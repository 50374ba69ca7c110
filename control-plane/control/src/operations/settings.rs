//! Replicated settings.

use revoq_credentials::settings::{Definition, definitions, replicated};
use revoq_credentials::{
    Anonymous, Applied, Change, ClientCertificate, Operation, Refusal, Revision, Settings, query,
};

use super::{Listed, Operations, sessions, warnings};
use crate::access::{Action, Caller, Reach};
use crate::error::Error;
use crate::sessions::{FromBrokers, LiveSession, SessionFilter};

/// Those who are refused from then on, and were not before.
fn cut_off(now: &Settings, then: &Settings) -> Option<SessionFilter> {
    let needs_certificate = |settings: &Settings| settings.client_certificate == ClientCertificate::Required;
    let needs_credential =
        |settings: &Settings| needs_certificate(settings) || settings.anonymous == Anonymous::Refuse;
    match () {
        () if needs_certificate(then) && !needs_certificate(now) => Some(SessionFilter::WithoutCertificate),
        () if needs_credential(then) && !needs_credential(now) => Some(SessionFilter::WithoutCredential),
        () => None,
    }
}

/// `apply` lists only the values that every release knows. The caller is told all of them.
fn reworded(error: Error, key: &str, value: Option<&str>) -> Error {
    match (error, Settings::default().set(key, value)) {
        (Error::Refused(Refusal::Invalid { .. }), Err(invalid)) => Refusal::from(invalid).into(),
        (error, _) => error,
    }
}

impl Operations {
    /// Every setting with its value.
    pub(crate) async fn list_settings(
        &self,
        caller: &Caller,
    ) -> Result<Listed<(&'static Definition, String)>, Error> {
        let reader = self.read(self.access.permit(caller, Action::ListSettings, Reach::Visible)?).await?;
        let mut items = Vec::new();
        for definition in definitions() {
            items.push((definition, query::setting(&reader, definition.key)?.unwrap_or_default()));
        }
        Ok(Listed { items, revision: Revision(reader.applied()) })
    }

    /// Whom a value of a setting would cut off, at most `limit` of them, and how many there are. Nothing is changed.
    pub(crate) async fn rehearse_setting(
        &self,
        caller: &Caller,
        key: &str,
        value: Option<String>,
        limit: u32,
    ) -> Result<(FromBrokers<LiveSession>, u64), Error> {
        let permit = self.access.permit(caller, Action::RehearseSetting, Reach::Cluster)?;
        let limit = sessions::limit(limit);
        let reader = self.read(permit).await?;
        let now = query::settings(&reader)?;
        let value = value.map(|value| replicated(key, value));
        let operation = Operation::set_setting(key.to_owned(), value.clone(), None);
        let event = match self.rehearse(&reader, permit, operation)? {
            Applied { result: Err(refusal), .. } => {
                return Err(reworded(refusal.into(), key, value.as_deref()));
            }
            Applied { event, .. } => event,
        };
        drop(reader);
        let mut then = now.clone();
        for change in event.iter().flat_map(|event| &event.changes) {
            if let Change::Setting { key, value } = change {
                then.set(key, Some(value)).map_err(|error| Error::corrupt("a setting", error))?;
            }
        }
        match cut_off(&now, &then) {
            Some(filter) => Ok(self.plane.list_sessions(filter, limit).await),
            None => Ok((FromBrokers { items: Vec::new(), missing: Vec::new() }, 0)),
        }
    }

    /// Without a value: its default. Refused where `before` is given and is not its value any more. With the revision comes what
    /// the settings leave open now.
    pub(crate) async fn set_setting(
        &self,
        caller: &Caller,
        key: String,
        value: Option<String>,
        before: Option<String>,
    ) -> Result<(Revision, Vec<String>), Error> {
        let permit = self.access.permit(caller, Action::SetSetting, Reach::Cluster)?;
        let value = value.map(|value| replicated(&key, value));
        let changed = self.change(permit, Operation::set_setting(key.clone(), value.clone(), before)).await;
        let revision = changed.map_err(|error| reworded(error, &key, value.as_deref()))?.revision;
        Ok((revision, warnings::of(&query::settings(&self.read(permit).await?)?)))
    }
}
