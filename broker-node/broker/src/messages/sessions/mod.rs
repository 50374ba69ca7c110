//! One client, one session (MQTT 5.0 section 3.1.4): who holds a client id on this node, and the sessions of clients that
//! are away.

mod logged;
mod memory;
mod store;
mod wills;

use std::sync::Arc;

use arc_swap::ArcSwap;
use revoq_credentials::{Cause, Fingerprint, Millis, Principal, State, Verdict, View};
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

/// Begins sessions, goes on with them, keeps them while their clients are away, and ends them.
///
/// **Keep, then judge.** A session is kept first, and only then looked at by the view, whether its credential was revoked; an
/// event is applied to the view first, and only then are sessions discarded. So one of the two sees the other.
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

    /// Makes a registered connection the one of its client id; the one before is cut, and has left when this returns. What is
    /// kept of the session comes back, or a new one begins: also where the client means something else by its subscriptions now.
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

    /// The connection has ended: its session waits for its client, or ends too.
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

    /// The session ends with the connection.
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
        // After the will, which precedes the next connection of this client id.
        self.store.release(entry);
        subscriptions.end(transferable.into_iter().chain(unread));
    }

    /// The session waits for its client.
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
        // Kept, then judged: an event that came in between has found it, or is seen here.
        if self.ends(&entry.principal) {
            for fingerprint in entry.principal.fingerprints() {
                self.discard(Some(&fingerprint));
            }
        }
    }

    /// Ends the sessions of clients that are away and whose credential is gone for good: of one credential, or of all.
    pub(crate) fn discard(&self, of: Option<&Fingerprint>) {
        let revision = self.view.load().revision().0;
        for away in self.store.discard(of, &|principal| self.ends(principal)) {
            let tenant = &away.principal.tenant;
            tracing::info!(%tenant, revision, "the session of a revoked client is discarded");
            away.end(&self.wills);
        }
    }

    /// Does what time brings for sessions whose clients are away: wills, and the end. Never returns.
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

    /// Counts sessions of clients that are away: of one credential, or of all, those that are meant.
    pub(crate) fn count(&self, of: Option<&Fingerprint>, is_meant: &dyn Fn(&Away) -> bool) -> Waiting {
        self.store.count(of, is_meant)
    }

    /// Client ids that connections hold, and sessions of clients that are away.
    pub(crate) fn len(&self) -> (usize, usize) {
        self.store.len()
    }

    fn ends(&self, principal: &Principal) -> bool {
        ends(&self.view.load(), principal, clock::now().millis())
    }
}

/// Is a session of this principal not to be kept, because a credential of it, its authority or its tenant is gone for good? A
/// suspension leaves the session as it is. So does the end of a certificate that another one has replaced, and then that of
/// its authority too: the device comes back with the new one.
fn ends(view: &View, principal: &Principal, now: Millis) -> bool {
    let denied = |fingerprint: Fingerprint| view.denied(&fingerprint);
    if principal.fingerprints().filter_map(denied).any(|denial| denial.state.ends_sessions(denial.reason)) {
        return true;
    }
    let is_replaced =
        || principal.certificate().and_then(denied).is_some_and(|denial| denial.state == State::Revoked);
    // A password that is denied would hide what is said of the others.
    match view.verdict(&Principal { secret: None, ..principal.clone() }, now) {
        Verdict::Deny(Cause::Tenant(state)) => state.ends_sessions(None),
        Verdict::Deny(Cause::Authority(state)) => state.ends_sessions(None) && !is_replaced(),
        Verdict::Deny(_) | Verdict::Allow => false,
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{
        AuthorityName, Change, Credential, Denial, RevocationReason, Secret, SecretKind, TenantName,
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
                not_after: Millis(u64::MAX),
            },
            secret: Some(Secret { kind: SecretKind::Password, fingerprint: PASSWORD, not_after: None }),
        }
    }

    fn denied(fingerprint: Fingerprint, state: State, reason: Option<RevocationReason>) -> Change {
        Change::Denied(Denial { fingerprint, state, reason, not_after: Millis(u64::MAX) })
    }

    #[test]
    fn a_session_ends_with_its_credentials_unless_others_have_replaced_them() {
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
            assert_eq!(ends(&view, &principal(), Millis(1)), expected, "{changes:?}");
        }
    }
}
