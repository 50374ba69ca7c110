//! Examples of the rules for revocation lists, with the model's certificates and its small limits.

use std::sync::Arc;

use super::{ModelTestRun, chain, tenant_name};
use crate::crl_import::{CrlImport, CrlImportReport};
use crate::limits::{CRL_ENTRIES_PER_TENANT_MAX, CRL_SOURCES_PER_TENANT_MAX};
use crate::model::cluster::READ_SUCCEEDS;
use crate::model::fixtures::{config, entry};
use crate::model::list_issuer::header;
use crate::model::pki::{FIRST_OWN_CA, PKI, START, reissued};
use crate::model::reference::{ModelCredentialId, ModelDevice};
use crate::model::reference_lifecycle::{HOLD, ModelSourceId};
use crate::query::{AdmissionEvaluator, crls};
use crate::revocation::crl::{CrlEntry, CrlHeader, CrlSourceConfig, CrlStep, ListedSerial, RevocationList};
use crate::*;
use revoq_credentials::*;

/// This CA issued the leaves 1 to 4, with those serial numbers, and the CA of leaf 5.
const SOURCE: ModelSourceId = ModelSourceId { tenant: 0, ca: 1, partition: 0 };
const INTERMEDIATE_SERIAL: u8 = 102;
const HELD: Option<RevocationReason> = Some(HOLD);
const REVOKED: Option<RevocationReason> = Some(RevocationReason::KeyCompromise);

type TestResult = Result<(), Error>;

fn full(number: usize) -> CrlHeader {
    header(SOURCE, number, None, START.plus(number as u64))
}

fn delta(number: usize, base: usize) -> CrlHeader {
    header(SOURCE, number, Some(base), START.plus(number as u64))
}

fn importer(header: CrlHeader, entries: &[(u8, Option<RevocationReason>)]) -> CrlImport {
    let entries = entries
        .iter()
        .map(|&(serial, reason)| entry(&Serial::from_bytes(&[serial]).expect("one byte"), reason));
    CrlImport::new(&tenant_name(0), &SOURCE.name(), Arc::new(RevocationList::new(header, entries.collect())))
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, impl ToString>, expected: &str) {
    let message = result.map_err(|error| error.to_string()).expect_err("a refusal");
    assert!(message.contains(expected), "{message}");
}

impl ModelTestRun {
    fn following(leaves: &[usize]) -> Result<ModelTestRun, Error> {
        let mut run = ModelTestRun::new(0, None);
        run.trust(0, SOURCE.ca, true);
        run.cluster.commit(SOURCE.operation(CrlStep::Configure { config: config(SOURCE.ca) }))?;
        leaves.iter().try_for_each(|leaf| run.register(*leaf, None))?;
        Ok(run)
    }

    fn register(&mut self, leaf: usize, taken: Option<Taken>) -> TestResult {
        self.register_with(leaf, &chain(leaf, 1), taken)
    }

    fn register_with(&mut self, leaf: usize, chain: &[Vec<u8>], taken: Option<Taken>) -> TestResult {
        self.reference.step += 1;
        let placed =
            plan::place_certificate(&self.cluster.store, &tenant_name(0), &PKI.leaves[leaf].der, chain)?;
        let authority = placed.authority;
        let registration = Some(placed.registration);
        let new = NewCertificate {
            authority,
            registration,
            taken,
            ..self.new_certificate(leaf, ModelDevice { tenant: 0, device: leaf })
        };
        self.cluster.commit(Operation::AddCertificate { certificate: Box::new(new) })?;
        Ok(())
    }

    fn import(
        &mut self,
        header: CrlHeader,
        entries: &[(u8, Option<RevocationReason>)],
    ) -> Result<CrlImportReport, Error> {
        self.complete(importer(header, entries))
    }

    fn complete(&mut self, mut import: CrlImport) -> Result<CrlImportReport, Error> {
        loop {
            if let Some(report) = self.next_phase(&mut import)? {
                return Ok(report);
            }
        }
    }

    fn next_phase(&mut self, import: &mut CrlImport) -> Result<Option<CrlImportReport>, Error> {
        while let Some(operation) = import.poll_operation() {
            import.handle_result(self.cluster.commit(operation))?;
        }
        import.plan(&self.cluster.store)
    }

    /// Runs an import until it has computed its difference.
    fn compare(&mut self, mut import: CrlImport) -> Result<CrlImport, Error> {
        self.next_phase(&mut import)?;
        self.next_phase(&mut import)?;
        Ok(import)
    }

    fn verdict(&self, leaf: usize) -> String {
        let row = self.row(ModelCredentialId::Leaf(leaf)).expect("the leaf is registered");
        let mut admissions = AdmissionEvaluator::new(&self.cluster.store).expect(READ_SUCCEEDS);
        let principal = admissions.principal(&row).expect(READ_SUCCEEDS);
        match admissions.view().verdict(&principal, START) {
            AdmissionVerdict::Allow => "allowed".to_owned(),
            AdmissionVerdict::Deny(cause) => cause.to_string(),
        }
    }
}

#[test]
fn only_the_difference_is_written() -> TestResult {
    let mut run = ModelTestRun::following(&[1])?;
    let mut entries: Vec<_> = (10..20).map(|serial| (serial, REVOKED)).collect();
    let first = run.import(full(1), &entries)?;
    let again = run.import(full(1), &entries)?;
    assert!(again.is_unchanged && again.revision == first.revision && run.cluster.revision == first.revision);
    entries.push((1, REVOKED));
    let next = run.import(full(2), &entries)?;
    assert_eq!((next.added, next.revoked, next.entries, next.revision.0), (1, 1, 11, first.revision.0 + 3));
    assert!(
        run.cluster.events.last().is_some_and(|event| event.revision == next.revision && event.is_awaited())
    );
    Ok(())
}

#[test]
fn a_dry_run_predicts_the_import() -> TestResult {
    let mut run = ModelTestRun::following(&[1, 2, 3, 5])?;
    run.import(full(1), &[(3, HELD)])?;
    let entries = [(1, REVOKED), (2, HELD), (9, HELD), (INTERMEDIATE_SERIAL, HELD)];
    let (predicted, denials) = importer(full(2), &entries).dry_run(
        &run.cluster.store,
        RevisionTime { revision: run.cluster.revision, time: START },
        None,
    )?;
    let report = run.import(full(2), &entries)?;
    assert_eq!(CrlImportReport { revision: report.revision, ..predicted }, report);
    assert_eq!(
        (report.revoked, report.held, report.released, report.issuers, denials.len()),
        (1, 1, 1, 1, 4)
    );
    Ok(())
}

#[test]
fn unusable_lists_change_nothing() -> TestResult {
    let mut run = ModelTestRun::following(&[1])?;
    assert_refused(run.import(delta(6, 5), &[]), "lacks list 5");
    let revision = run.import(full(5), &[(1, HELD)])?.revision;
    assert_refused(run.import(full(4), &[]), "is outdated");
    assert_refused(run.import(CrlHeader { number: None, ..full(4) }, &[]), "is outdated");
    assert_refused(run.import(delta(7, 6), &[(1, None)]), "lacks list 6");
    assert_refused(
        run.import(CrlHeader { scope: None, ..full(6) }, &[]),
        "another issuing distribution point",
    );
    assert_refused(run.import(CrlHeader { signer: Fingerprint([0; 32]), ..full(6) }, &[]), "another issuer");
    assert!(run.import(delta(4, 3), &[(1, None)])?.is_unchanged);
    assert_eq!(run.cluster.revision, revision);
    run.cluster.commit(SOURCE.operation(CrlStep::Reset {}))?;
    assert_eq!(run.import(full(1), &[])?.released, 1);
    Ok(())
}

#[test]
fn an_older_full_list_undoes_no_delta() -> TestResult {
    let mut run = ModelTestRun::following(&[1, 2])?;
    run.import(full(1), &[(1, HELD)])?;
    run.import(delta(3, 1), &[(1, None), (2, HELD)])?;
    run.import(full(2), &[(1, HELD)])?;
    assert_eq!([run.verdict(1), run.verdict(2)], ["allowed", "certificate suspended"]);
    Ok(())
}

#[test]
fn a_list_of_the_same_second_only_adds() -> TestResult {
    let mut run = ModelTestRun::following(&[1, 2])?;
    let first = CrlHeader { number: None, ..full(1) };
    run.import(first, &[(1, HELD)])?;
    run.import(CrlHeader { digest: Fingerprint([1; 32]), ..first }, &[(2, REVOKED), (3, REVOKED)])?;
    assert_eq!([run.verdict(1), run.verdict(2)], ["certificate suspended", "certificate revoked"]);
    assert_eq!(run.import(first, &[(1, HELD)])?.removed, 0);
    Ok(())
}

#[test]
fn entries_match_the_issuer_key_and_the_sign() -> TestResult {
    // Leaf 10 has the issuer name and serial number of leaf 1.
    let mut run = ModelTestRun::following(&[1, 2, 10])?;
    let entries = [(1, false), (2, true)].map(|(digit, is_negative)| CrlEntry {
        serial: ListedSerial::new(&[digit], is_negative).expect("one byte"),
        reason: REVOKED,
    });
    let list = Arc::new(RevocationList::new(full(1), entries.into()));
    run.complete(CrlImport::new(&tenant_name(0), &SOURCE.name(), list))?;
    assert_eq!([1, 2, 10].map(|leaf| run.verdict(leaf)), ["certificate revoked", "allowed", "allowed"]);
    assert_ne!(ListedSerial::from_der_contents(&[0, 0xff]), ListedSerial::from_der_contents(&[0xff]));
    assert_eq!(ListedSerial::from_der_contents(&[1; 21]), None);
    Ok(())
}

#[test]
fn certificates_registered_during_an_import_are_denied() -> TestResult {
    let mut run = ModelTestRun::following(&[])?;
    let import =
        run.compare(importer(full(1), &[(1, REVOKED), (2, HELD), (INTERMEDIATE_SERIAL, REVOKED)]))?;
    run.register(1, None)?;
    run.register(5, None)?;
    let first_use = Some(Taken { needs_approval: false, labels: Labels::new(), twin: None });
    assert_refused(run.register(3, first_use.clone()), "has not been loaded yet");
    run.complete(import)?;
    assert_eq!([run.verdict(1), run.verdict(5)], ["certificate revoked", "authority revoked"]);
    assert_refused(run.register(2, first_use.clone()), "is on hold in revocation list t0/l2");
    run.register(3, first_use)
}

#[test]
fn a_superseded_import_lifts_nothing() -> TestResult {
    let mut run = ModelTestRun::following(&[1])?;
    run.import(full(1), &[(1, HELD)])?;
    let mut older = run.compare(importer(full(2), &[]))?;
    run.next_phase(&mut older)?;
    run.import(full(3), &[(1, HELD)])?;
    assert_refused(run.complete(older), "is outdated");
    assert_eq!(run.verdict(1), "certificate suspended");
    Ok(())
}

#[test]
fn a_restore_awaits_the_lost_clusters_list() -> TestResult {
    let mut run = ModelTestRun::following(&[1, 2])?;
    run.import(full(1), &[])?;
    let backup = run.cluster.clone();
    run.import(full(2), &[(1, REVOKED)])?;
    run.cluster.restore_with_log(&backup, &run.cluster.store.clone());
    run.import(full(1), &[])?;
    assert_eq!(run.verdict(2), "authority suspended");
    run.import(full(3), &[])?;
    assert_eq!([run.verdict(1), run.verdict(2)], ["certificate revoked", "allowed"]);
    Ok(())
}

#[test]
fn a_stale_list_locks_out_only_on_request() -> TestResult {
    let mut run = ModelTestRun::following(&[1, 10])?;
    run.import(CrlHeader { next_update: Some(START.plus(5)), ..full(1) }, &[])?;
    run.cluster.time = START.plus(6);
    run.maintain_lists();
    assert_eq!([run.verdict(1), run.verdict(10)], ["authority suspended", "allowed"]);
    let config = CrlSourceConfig { lockout_after_ms: None, ..config(SOURCE.ca) };
    run.cluster.commit(SOURCE.operation(CrlStep::Configure { config }))?;
    run.maintain_lists();
    assert_eq!(run.verdict(1), "allowed");
    Ok(())
}

#[test]
fn removing_a_source_keeps_only_its_revocations() -> TestResult {
    let mut run = ModelTestRun::following(&[1, 2, 5])?;
    run.import(full(1), &[(1, REVOKED), (2, HELD), (3, HELD), (INTERMEDIATE_SERIAL, HELD)])?;
    let id = crls::expect_source(&run.cluster.store, &tenant_name(0), &SOURCE.name())?.id;
    run.cluster.commit(SOURCE.operation(CrlStep::Remove {}))?;
    run.maintain_lists();
    assert_eq!([1, 2, 5].map(|leaf| run.verdict(leaf)), ["certificate revoked", "allowed", "allowed"]);
    assert_eq!(crls::entries_after(&run.cluster.store, id, None)?, []);
    Ok(())
}

#[test]
fn sources_and_entries_are_limited() -> TestResult {
    let mut run = ModelTestRun::following(&[])?;
    let entries: Vec<_> =
        (0..=CRL_ENTRIES_PER_TENANT_MAX).zip(1..).map(|(_, serial)| (serial, HELD)).collect();
    assert_refused(run.import(full(1), &entries), "crl_entries_per_tenant_max");
    run.import(full(1), &entries[1..])?;
    let mut add = |ca, partition| {
        run.cluster.commit(
            ModelSourceId { ca, partition, ..SOURCE }.operation(CrlStep::Configure { config: config(ca) }),
        )
    };
    assert_refused(add(FIRST_OWN_CA, 0), "issues its certificates here");
    for (_, partition) in (1..CRL_SOURCES_PER_TENANT_MAX).zip(1..) {
        add(SOURCE.ca, partition)?;
    }
    assert_refused(add(0, 0), "crl_sources_per_tenant_max");
    Ok(())
}

#[test]
fn the_limit_on_held_issuers_applies_to_the_result_of_a_list() -> TestResult {
    let mut run = ModelTestRun::following(&[])?;
    for leaf in 5..=7 {
        run.register_with(leaf, &[reissued(2, 50 + leaf)], None)?;
    }
    let holds = [(55, HELD), (56, HELD), (57, HELD)];
    let before = run.cluster.revision;
    assert_refused(
        importer(full(1), &holds).check(
            &run.cluster.store,
            RevisionTime { revision: before, time: START },
            None,
        ),
        "held_issuers",
    );
    assert_refused(run.import(full(1), &holds), "held_issuers_per_crl_max");
    assert_eq!(run.cluster.revision, before);
    assert_eq!(run.import(full(2), &holds[..2])?.issuers, 2);
    let next = run.import(full(3), &holds[1..])?;
    assert_eq!((next.issuers, next.released), (1, 1));
    assert_refused(run.import(delta(4, 3), &holds[..1]), "held_issuers_per_crl_max");
    Ok(())
}

#[test]
fn trusting_a_listed_ca_revokes_it_durably() -> TestResult {
    let mut run = ModelTestRun::following(&[])?;
    let without_chain = Box::new(run.new_certificate(5, ModelDevice { tenant: 0, device: 5 }));
    run.cluster.commit(Operation::AddCertificate { certificate: without_chain })?;
    let backup = run.cluster.clone();
    run.import(full(1), &[(INTERMEDIATE_SERIAL, REVOKED)])?;
    run.trust(0, 2, false);
    assert_eq!(run.verdict(5), "authority revoked");
    run.cluster.restore_with_log(&backup, &run.cluster.store.clone());
    run.import(full(2), &[])?;
    assert_eq!(run.verdict(5), "authority revoked");
    Ok(())
}
