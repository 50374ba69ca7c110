//! Turns the state machine's samples into commands for a real cluster.

use std::sync::Arc;

use revoq_credentials::login::jwt::{JwtAlgorithm, JwtIssuerConfig, JwtKey, JwtKeyMaterial};
use revoq_credentials::records::USE_RESOLUTION_MS;
use revoq_credentials::x509::CrlScope;
use revoq_credentials::{Fingerprint, Millis, NodeFenceStep, Revision, RevocationReason, Transition};
use revoq_pki::signer::{ClusterAuthority, SealedKeySigner};
use revoq_pki::{KeyEncryptionKey, SealingKey, fresh_ticket_keys};
use revoq_rows::MemoryStore;
use revoq_state::ExternalKeyStep;
use revoq_state::certificates::renewal::{RenewalCommand, RenewalProof};
use revoq_state::cluster::authority::AuthorityStep;
use revoq_state::cluster::key_rotation::{KeyRotationStep, SealingKeyId};
use revoq_state::logins::JwtStep;
use revoq_state::revocation::crl::{CrlBatch, CrlHeader, CrlSource, CrlStep};
use revoq_state::sso::SsoStep;
use revoq_state::{Command, Operation, SignInStep, query};

use super::pki::{PKI, START};
use super::replicas::TestCluster;
use super::samples::{self, leaf, name, t};
use super::states::ObservedState;
use super::{Result, fixtures};
use crate::clock::Clock;

/// The time between commands. A sign-in records no use that follows sooner.
const STEP_MS: u64 = USE_RESOLUTION_MS;
const REASON: RevocationReason = RevocationReason::Unspecified;

/// Nothing is archived before these operations. The migration makes a rematch of their CRL source due.
pub(super) fn migration() -> [Operation; 4] {
    [
        Operation::CreateTenant { name: name("migrated") },
        on_migrated_source(CrlStep::Configure { config: fixtures::config(0) }),
        Operation::Repair {},
        Operation::MigrateToFormat4 { has_unknown_brokers: false },
    ]
}

fn on_migrated_source(step: CrlStep) -> Operation {
    step.on(&name("migrated"), &name("list"))
}

/// The samples, and the steps that they leave to the model. The script follows the [`migration`].
pub(super) fn script() -> Vec<Operation> {
    let old = leaf(12, "d");
    let new = leaf(13, "d");
    let from = revoq_rows::decode(&revoq_rows::encode(&[Revision(0)])).expect("the start of a rematch");
    let batch = CrlBatch { entries: Vec::new(), are_issuers: false };
    let mut script = vec![on_migrated_source(CrlStep::Rematch { from, to: None, batch })];
    for (_, sample) in samples::all() {
        let following = match sample {
            Operation::SetEvents(_) => {
                vec![Operation::set_setting("events".into(), Some("off".into()), None)]
            }
            Operation::SetQuota { .. } => {
                vec![Operation::set_setting("client_certificate".into(), Some("optional".into()), None)]
            }
            Operation::Jwt { .. } => jwt_steps(),
            Operation::Renewal { command: RenewalCommand::Issue { .. } } => {
                let certificate = old.id;
                let successor = new.id;
                vec![
                    RenewalCommand::Supersede { tenant: t(), device: name("d"), certificate, successor }
                        .into(),
                ]
            }
            Operation::Restore { .. } => {
                let proof = RenewalProof::Certificate(new.fingerprint);
                vec![
                    RenewalCommand::Restore { certificate: leaf(17, "d").into(), proof, issued: START }
                        .into(),
                ]
            }
            Operation::MigrateToFormat4 { .. } => crl_steps(),
            _ => Vec::new(),
        };
        script.push(sample);
        script.extend(following);
    }
    script
}

fn jwt_steps() -> Vec<Operation> {
    let key = |byte| JwtKey { id: None, algorithm: None, material: JwtKeyMaterial::Ed25519(vec![byte; 32]) };
    let config = |audience: &str| JwtIssuerConfig {
        issuer: "provider".into(),
        audiences: vec![audience.into()],
        algorithms: vec![JwtAlgorithm::EdDsa],
        device_claim: "sub".into(),
        create_devices: true,
        jwks_url: None,
        refresh_ms: None,
        ca_certificates: None,
        variant: None,
        sealed_authorization: None,
    };
    let steps = [
        JwtStep::Create { config: config("a"), keys: vec![key(1)] },
        JwtStep::Update { config: config("b"), keys: None, expected: None },
        JwtStep::FetchFailed { problem: "p".into(), expected: None },
        JwtStep::Fetched { keys: vec![key(2), key(3)], expected: None },
        JwtStep::RemoveKey { thumbprint: key(2).thumbprint() },
        JwtStep::FirstUse { device: name("j") },
        JwtStep::RevokeId { id: "1".into(), reason: REASON, comment: "c".into() },
        JwtStep::Transition { transition: Transition::Suspend, comment: "c".into() },
    ];
    steps.map(|step| step.on(&t(), &name("provider"))).into()
}

/// [`adapt_crl_step`] fills in the revisions and times.
fn crl_steps() -> Vec<Operation> {
    let scope = CrlScope::of(&[0x30, 0]).expect("an empty sequence is a scope");
    let unknown = Revision(0);
    let header = CrlHeader {
        digest: Fingerprint([1; 32]),
        signer: PKI.cas[0].parsed.fingerprint,
        scope: Some(scope.digest),
        number: None,
        base: None,
        this_update: START,
        next_update: None,
    };
    let entries = vec![fixtures::entry(&leaf(18, "d").serial, Some(REASON))];
    let steps = [
        CrlStep::Begin { header, entries: 1 },
        CrlStep::Write { begun: unknown, batch: CrlBatch { entries, are_issuers: false } },
        CrlStep::Finish { begun: unknown, entries: 1 },
        CrlStep::UpdateLockout {},
        CrlStep::DescribeScope { scope },
        CrlStep::Reset {},
        CrlStep::Remove {},
        CrlStep::Sweep { id: unknown },
    ];
    steps.map(|step| step.on(&t(), &name("list"))).into()
}

#[derive(Default)]
pub(super) struct Workload {
    steps: u64,
    /// The CRL source as it was last seen, because a sweep follows its removal.
    source: Option<CrlSource>,
}

impl Workload {
    /// Replaces the revisions, keys and addresses that a sample assumes with those of the cluster.
    pub(super) fn command(
        &mut self,
        mut sample: Operation,
        state: &ObservedState,
        cluster: &TestCluster,
    ) -> Result<Command> {
        self.steps += 1;
        let rows = &state.rows;
        let time = START.plus(self.steps * STEP_MS);
        match &mut sample {
            Operation::ClusterAuthority(AuthorityStep::Renew(renewed)) => {
                let row = query::cluster(rows)?.ok_or("no cluster")?;
                let keyring = cluster.keyring()?;
                keyring.activate(query::sealing_keys(rows)?.current);
                let authority = ClusterAuthority::open(SealedKeySigner::new(Arc::new(keyring)), &row)?;
                **renewed = authority.renew(&row.name, Clock::system().now())?;
            }
            Operation::Crl { tenant, source, step } => {
                self.source = query::crls::source(rows, tenant, source)?.or(self.source.take());
                if let Some(source) = &self.source {
                    adapt_crl_step(step, source, time);
                }
            }
            Operation::FenceNode { node, step: NodeFenceStep::Complete(begun) } => {
                *begun = query::node_fence(rows, *node)?.map_or(*begun, |row| row.revision);
            }
            Operation::FinishLinking { scanned, .. } => *scanned = Some(Revision(state.revision)),
            Operation::Resize { replicas } => {
                replicas[0].address = query::nodes(rows)?.swap_remove(0).address.unwrap_or_default();
            }
            Operation::ExternalKey(step) => adapt_external_key_step(step, query::sealing_keys(rows)?.current),
            Operation::RotateKey { step } => adapt_rotation_step(step, rows, cluster)?,
            Operation::Sso(SsoStep::Configure(provider)) => {
                provider.sealed_secret = query::sealing_keys(rows)?.current.label(vec![1]);
            }
            Operation::SignIn { step: SignInStep::Offer { certificate, .. } } => {
                *certificate = query::administrators(rows)?[0].fingerprint;
            }
            _ => {}
        }
        Ok(Command::new("test", time, sample))
    }
}

fn adapt_crl_step(step: &mut CrlStep, source: &CrlSource, time: Millis) {
    match step {
        // The list becomes stale right after its import.
        CrlStep::Begin { header, .. } => header.next_update = Some(time.plus(2 * STEP_MS)),
        CrlStep::Write { begun, .. } | CrlStep::Finish { begun, .. } => {
            *begun = source.pending.map_or(*begun, |pending| pending.begun);
        }
        CrlStep::Sweep { id } => *id = source.id,
        CrlStep::Rematch { from, .. } => *from = source.rematch().unwrap_or(*from),
        CrlStep::IfUnchanged { configured, .. } => *configured = Some(source.configured()),
        _ => {}
    }
}

fn adapt_external_key_step(step: &mut ExternalKeyStep, sealing: SealingKeyId) {
    let sealed = sealing.label(vec![1]);
    match step {
        ExternalKeyStep::Create(authority, _) => authority.sealed_key = Some(sealed),
        ExternalKeyStep::Request(request, _) => request.sealed_key = sealed,
        ExternalKeyStep::Responder(responder) => responder.sealed_key = sealed,
        ExternalKeyStep::Crl(..) => {}
    }
}

/// The new key seals the cluster authority's key, so a restore fails unless the archive has it.
fn adapt_rotation_step(step: &mut KeyRotationStep, rows: &MemoryStore, cluster: &TestCluster) -> Result {
    let keys = query::sealing_keys(rows)?;
    match (step, keys.pending) {
        (KeyRotationStep::Activate { ticket_keys, cluster_authority }, Some(id)) => {
            let new = SealingKey { id, key: KeyEncryptionKey::generate()?.into() };
            cluster.update_keyrings(|held| drop(held.insert(id, new.key.clone())))?;
            let row = query::cluster(rows)?.ok_or("no cluster")?;
            *ticket_keys = fresh_ticket_keys(&new, None)?;
            *cluster_authority = ClusterAuthority::reseal(&row, &cluster.keyring()?, &new)?;
        }
        (KeyRotationStep::Reseal(values), _) => values[0].1 = keys.current.label(vec![1]).into(),
        (KeyRotationStep::Finish(key), _) => *key = keys.current,
        _ => {}
    }
    Ok(())
}
