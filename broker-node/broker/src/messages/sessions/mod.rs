//! One session per client (MQTT 5.0 section 3.1.4). Tracks which connection holds each client id on this
//! node, and the sessions of offline clients.

mod logged;
mod memory;
mod store;
mod wills;

use std::sync::Arc;

use arc_swap::ArcSwap;
use revoq_credentials::{Fingerprint, Principal, View};
use revoq_session::{CloseReason, Delivery, Message, SessionState};

use super::shard::Shard;
use super::{Router, Subscriptions};
use crate::access::{Access, Entry, Renewed, Rights, Shut};
use crate::clock;
use crate::metrics::Metrics;
pub(crate) use memory::MemoryStore;
pub(crate) use store::{Away, Busy, SessionStore, Waiting};
use store::{Before, DelayedWill, Due};
use wills::{FiredWill, Wills};

/// Starts, resumes and ends sessions, and stores them while their clients are offline.
///
/// **Store, then check.** A session is stored first, and only then checked against the view for a revoked
/// credential. An event is applied to the view first, and only then are sessions discarded. So at least one
/// of the two sees the other.
pub(crate) struct Sessions {
    store: Box<dyn SessionStore>,
    router: Arc<Router>,
    view: Arc<ArcSwap<View>>,
    metrics: Arc<Metrics>,
    shard: Arc<Shard>,
    wills: Wills,
}

impl Sessions {
    pub(crate) fn new(
        store: Box<dyn SessionStore>,
        router: Arc<Router>,
        access: Arc<Access>,
        metrics: Arc<Metrics>,
        shard: Arc<Shard>,
    ) -> Sessions {
        let (view, wills) = (access.view.clone(), Wills::new(access, metrics.clone()));
        Sessions { store, router, view, metrics, shard, wills }
    }

    /// Assigns the client id to a registered connection. The previous connection is cut, and has closed when
    /// this returns.
    ///
    /// Resumes the stored session or starts a new one. A new one also starts if the stored subscriptions have
    /// changed meaning.
    pub(crate) async fn claim(
        &self,
        entry: &Arc<Entry>,
        clean_start: bool,
        rights: Rights,
    ) -> Result<(Subscriptions, Option<Box<SessionState>>), Busy> {
        let claimed = self.store.claim(entry, clean_start).await?;
        if claimed.took_over {
            self.metrics.cuts.of(Shut::TakenOver).inc();
        }
        let resumed = match claimed.before {
            Before::Resumed(away) if !away.subscriptions.are_touched(rights.topic_maps()) => Some(away),
            Before::Resumed(away) | Before::Ended(away) => {
                away.end(&self.wills);
                None
            }
            Before::Nothing => None,
        };
        self.wills.settle(entry).await;
        if let Some(mut away) = resumed {
            self.metrics.sessions_resumed.inc();
            away.subscriptions.rights = rights;
            let (session, told) = away.subscriptions.resume(entry);
            if let Some(told) = told {
                told.await;
            }
            return Ok((away.subscriptions, session));
        }
        let space = self.router.space(&entry.principal.tenant);
        Ok((Subscriptions::new(space, &entry.client_id, rights), None))
    }

    /// Handles the end of a connection: its session is either stored or ended.
    pub(crate) fn detach(
        &self,
        entry: &Arc<Entry>,
        mut subscriptions: Subscriptions,
        mut reason: CloseReason,
    ) {
        let (view, Entry { principal, client_id, .. }) = (self.view.load(), &**entry);
        let is_meaningless = subscriptions.renew(&view, principal, client_id) == Renewed::Renamed;
        if let Some(held) = subscriptions.take_held() {
            return self.detach_logged(entry, subscriptions, *held, reason, is_meaningless);
        }
        let session = reason.session.take();
        match session.filter(|_| !is_meaningless && !self.ends(principal)) {
            Some(state) => self.keep(entry, subscriptions, reason, state),
            None => self.end(entry, subscriptions, reason.will, reason.transferable),
        }
    }

    /// Ends a session together with its connection.
    pub(crate) fn end(
        &self,
        entry: &Arc<Entry>,
        subscriptions: Subscriptions,
        will: Option<Arc<Message>>,
        transferable: Vec<Delivery>,
    ) {
        let unread = entry.mailbox.close();
        if let Some(will) = will {
            self.wills.fire(FiredWill::new((&entry.principal, &entry.client_id), &subscriptions, will));
        }
        // Release after the will, which must precede the next connection with this client id.
        self.store.release(entry);
        subscriptions.end(transferable.into_iter().chain(unread));
    }

    /// Stores the session until its client reconnects.
    fn keep(
        &self,
        entry: &Arc<Entry>,
        mut subscriptions: Subscriptions,
        reason: CloseReason,
        state: Box<SessionState>,
    ) {
        let now = clock::now().boot;
        let after = |seconds: u32| match seconds {
            u32::MAX => u64::MAX,
            seconds => now.saturating_add(u64::from(seconds) * 1000),
        };
        let expires = after(state.expiry_s());
        let will = match reason.will {
            Some(will) if reason.will_delay_s == 0 => {
                self.wills.fire(FiredWill::new((&entry.principal, &entry.client_id), &subscriptions, will));
                None
            }
            will => will.map(|message| DelayedWill { message, due: after(reason.will_delay_s) }),
        };
        subscriptions.keep(entry, state);
        let (principal, client_id) = (entry.principal.clone(), entry.client_id.clone());
        let away = Box::new(Away { principal, client_id, subscriptions, will, expires });
        if let Err(not_kept) = self.store.keep(entry, away) {
            if not_kept.is_full {
                self.metrics.limits.sessions.inc();
            }
            not_kept.away.end(&self.wills);
        }
        // Store, then check: a concurrent event has either found the session or is visible here.
        if self.ends(&entry.principal) {
            for fingerprint in entry.principal.fingerprints() {
                self.discard(Some(&fingerprint));
            }
        }
    }

    /// Ends the offline sessions whose credential is permanently invalid. Checks one credential, or all if
    /// `credential` is `None`.
    pub(crate) fn discard(&self, of: Option<&Fingerprint>) {
        let revision = self.view.load().revision().0;
        for away in self.store.discard(of, &|principal| self.ends(principal)) {
            let tenant = &away.principal.tenant;
            tracing::info!(%tenant, revision, "discarded the session of a revoked client");
            away.end(&self.wills);
        }
    }

    /// Publishes delayed wills and expires offline sessions as they become due. Never returns.
    pub(crate) async fn run(&self) {
        tokio::join!(self.expire(), self.wills.run());
    }

    async fn expire(&self) {
        loop {
            for due in self.store.due().await {
                match due {
                    Due::Will(will) => self.wills.fire(*will),
                    Due::Expired(away) => {
                        self.metrics.sessions_expired.inc();
                        away.end(&self.wills);
                    }
                }
            }
        }
    }

    /// Counts the offline sessions that match `is_selected`, for one credential or for all.
    pub(crate) fn count(&self, of: Option<&Fingerprint>, is_meant: &dyn Fn(&Away) -> bool) -> Waiting {
        self.store.count(of, is_meant)
    }

    /// Returns the number of client ids held by connections, and the number of offline sessions.
    pub(crate) fn len(&self) -> (usize, usize) {
        self.store.len()
    }

    fn ends(&self, principal: &Principal) -> bool {
        self.view.load().ends_session(principal)
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{
        AuthorityName, Change, Credential, Denial, Millis, RevocationReason, Secret, SecretKind, State,
        TenantName,
    };

    use super::*;
    use crate::transport::tls::tests::certificates::{Authority, view};

    const CERTIFICATE: Fingerprint = Fingerprint([1; 32]);
    const PASSWORD: Fingerprint = Fingerprint([2; 32]);

    fn principal() -> Principal {
        let authority: AuthorityName = "devices".parse().expect("a name");
        Principal {
            tenant: TenantName::default(),
            device: Some("pump".parse().expect("a name")),
            credential: Credential::Certificate {
                fingerprint: CERTIFICATE,
                twin: None,
                authority: Some(authority),
                chain: None,
                not_before: Millis(0),
                not_after: Millis(u64::MAX),
            },
            secret: Some(Secret { kind: SecretKind::Password, fingerprint: PASSWORD, not_after: None }),
        }
    }

    fn denied(fingerprint: Fingerprint, state: State, reason: Option<RevocationReason>) -> Change {
        Change::Denied(Denial { fingerprint, state, reason, not_after: Millis(u64::MAX) })
    }

    #[test]
    fn a_session_ends_when_its_credential_is_revoked_but_not_when_it_is_superseded() {
        let authority = Authority::new("devices");
        let authority = |state| authority.change("devices", state, true);
        let superseded = || denied(CERTIFICATE, State::Revoked, Some(RevocationReason::Superseded));
        let compromised = |of| denied(of, State::Revoked, Some(RevocationReason::KeyCompromise));
        let replaced = || denied(PASSWORD, State::Suspended, None);
        for (changes, expected) in [
            (vec![authority(State::Active)], false),
            (vec![authority(State::Suspended)], false),
            (vec![authority(State::Revoked)], true),
            (vec![authority(State::Active), compromised(CERTIFICATE)], true),
            (vec![authority(State::Active), superseded()], false),
            (vec![authority(State::Revoked), superseded()], false),
            (vec![authority(State::Active), superseded(), compromised(PASSWORD)], true),
            (vec![authority(State::Active), replaced()], false),
            (vec![authority(State::Active), replaced(), compromised(CERTIFICATE)], true),
            (vec![authority(State::Revoked), replaced()], true),
            (vec![authority(State::Active), denied(CERTIFICATE, State::Deleted, None)], true),
        ] {
            let view = view(changes.clone());
            assert_eq!(view.ends_session(&principal()), expected, "{changes:?}");
        }
    }
}
