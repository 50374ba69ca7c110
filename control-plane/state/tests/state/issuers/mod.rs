//! A denial by issuer reaches every certificate that the CA may have signed.

mod namesakes;

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CrlDistributionPoint, DnType, DnValue, IsCa, KeyPair};
use revoq_credentials::RevocationReason::{CertificateHold, KeyCompromise};
use revoq_credentials::*;
use revoq_state::crl_import::{CrlImport, CrlImportReport, due_rematches};
use revoq_state::recovery::replay;
use revoq_state::recovery::reports;
use revoq_state::revocation::crl::*;
use revoq_state::*;

use crate::costs::{cost, rows_read};
use crate::support::{REVOKE, START, TestControlPlane, authority, authority_selector, certificate, name};

struct Ca {
    der: Vec<u8>,
    params: CertificateParams,
    key: KeyPair,
}

fn params(common_name: impl Into<DnValue>, serial: u8) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.serial_number = Some(u64::from(serial).into());
    params
}

impl Ca {
    fn new(common_name: &str, serial: u8, parent: Option<&Ca>) -> Ca {
        let mut params = params(common_name, serial);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Ca::with(params, parent)
    }

    fn with(params: CertificateParams, parent: Option<&Ca>) -> Ca {
        let ca = Ca {
            der: Vec::new(),
            params,
            key: KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
        };
        Ca { der: parent.unwrap_or(&ca).certify(&ca), ..ca }
    }

    fn certify(&self, other: &Ca) -> Vec<u8> {
        let issuer = rcgen::Issuer::from_params(&self.params, &self.key);
        other.params.signed_by(&other.key, &issuer).expect("signs").der().to_vec()
    }

    fn leaf(&self, serial: u8) -> Vec<u8> {
        Ca::with(params("leaf", serial), Some(self)).der
    }

    /// Leaves 1 and 2 of "Plant CA", which format 3 does not relate to it.
    fn odd_leaves(&self) -> [Vec<u8>; 2] {
        let params = params(DnValue::PrintableString("PLANT  ca".try_into().expect("printable")), 0);
        let key = KeyPair::try_from(self.key.serialize_der()).expect("a key");
        [Ca { der: Vec::new(), params, key }.leaf(1), unverifiable(self.leaf(2))]
    }
}

/// Changes the signature algorithm to ECDSA with SHA-224.
fn unverifiable(mut der: Vec<u8>) -> Vec<u8> {
    while let Some(at) = der.windows(8).position(|oid| oid == [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2]) {
        der[at + 7] = 1;
    }
    der
}

fn tenant() -> TenantName {
    TenantName::default()
}

fn config(ca: &Ca) -> CrlSourceConfig {
    CrlSourceConfig {
        issuer: ca.der.clone(),
        url: None,
        delta_url: None,
        interval_ms: 0,
        lockout_after_ms: None,
        is_discovered: false,
    }
}

fn list(
    ca: &Ca,
    number: u64,
    scope: Option<Fingerprint>,
    entries: &[(u8, RevocationReason)],
) -> Arc<RevocationList> {
    let digest = Fingerprint::of(&number.to_be_bytes());
    let number = CrlNumber::from_bytes(&number.to_be_bytes());
    let header = CrlHeader {
        digest,
        signer: Fingerprint::of(&ca.der),
        scope,
        number,
        base: None,
        this_update: START,
        next_update: None,
    };
    let entry = |&(serial, reason): &(u8, _)| CrlEntry {
        serial: ListedSerial::from_der_contents(&[serial]).expect("a serial"),
        reason: Some(reason),
    };
    Arc::new(RevocationList::new(header, entries.iter().map(entry).collect()))
}

fn element(tag: u8, contents: &[u8]) -> Vec<u8> {
    [&[tag, u8::try_from(contents.len()).expect("short")], contents].concat()
}

struct Site(TestControlPlane);

impl Site {
    fn format_3() -> Site {
        let mut site = Site(TestControlPlane::new());
        site.run(Operation::Repair {});
        site
    }

    fn new() -> Site {
        let mut site = Site::format_3();
        site.maintain();
        site
    }

    fn run(&mut self, operation: Operation) -> Outcome {
        let outcome = self.0.run_unchecked(operation).expect("applies");
        assert_eq!(self.0.view, crate::support::snapshot_view(&self.0.store, self.0.revision));
        outcome
    }

    /// Does the leader's background work.
    fn maintain(&mut self) {
        self.run(Operation::MigrateToFormat4 { has_unknown_brokers: false });
        while let Some(operation) = due_rematches(&self.0.store).expect("reads").pop() {
            self.run(operation);
        }
        while let Some(ca) = query::next_to_link(&self.0.store, None).expect("reads") {
            let mut scan = plan::MissingLinkScan::new(&self.0.store, &ca).expect("reads");
            while let Some(links) = scan.next_page(&self.0.store).expect("reads") {
                for operation in plan::link_operations(&links) {
                    self.run(operation);
                }
            }
            self.run(Operation::FinishLinking {
                tenant: ca.tenant,
                authority: ca.name,
                scanned: Some(self.0.revision),
            });
        }
    }

    fn trust(&mut self, named: &str, der: &[u8]) {
        let authority = Authority {
            der: der.to_vec(),
            fingerprint: Fingerprint::of(der),
            sealed_key: None,
            ..authority("default", named)
        };
        self.run(Operation::CreateAuthority { authority });
    }

    fn try_register(&mut self, der: &[u8], chain: &[&Ca]) -> Result<Outcome, Error> {
        let registration = self.plan_registration(der, chain)?;
        Ok(self.0.run(registration)?)
    }

    fn plan_registration(&self, der: &[u8], chain: &[&Ca]) -> Result<Operation, Error> {
        let chain: Vec<_> = chain.iter().map(|ca| ca.der.clone()).collect();
        let placed = plan::place_certificate(&self.0.store, &tenant(), der, &chain)?;
        let x509::ParsedCertificate { fingerprint, serial, issuer, .. } = x509::parse(der).expect("parses");
        let number = u32::try_from(self.0.revision.0).expect("small");
        let new = NewCertificate {
            fingerprint,
            serial,
            issuer,
            der: der.to_vec(),
            authority: placed.authority,
            registration: Some(placed.registration),
            ..certificate("default", "pump", number, None, START)
        };
        Ok(Operation::AddCertificate { certificate: Box::new(new) })
    }

    /// Returns the principal of a session that begins now.
    fn register(&mut self, der: &[u8], chain: &[&Ca]) -> Principal {
        self.try_register(der, chain).expect("registers");
        let mut admissions = query::AdmissionEvaluator::new(&self.0.store).expect("reads");
        admissions.session_owner(&tenant(), &Fingerprint::of(der)).expect("reads")
    }

    /// The verdict of a replica. In format 4, a broker node must agree.
    fn allows(&self, session: &Principal) -> bool {
        let mut admissions = query::AdmissionEvaluator::new(&self.0.store).expect("reads");
        let fresh = admissions
            .session_owner(&tenant(), &session.certificate().expect("a certificate"))
            .expect("reads");
        let verdict = admissions.view().verdict(&fresh, START);
        if query::has_format_4(&self.0.store).expect("reads") {
            assert_eq!(self.0.view.verdict(session, START), verdict);
        }
        verdict == AdmissionVerdict::Allow
    }

    fn step(&mut self, source: &str, step: CrlStep) -> Revision {
        self.run(step.on(&tenant(), &name(source))).revision
    }

    fn import(&mut self, source: &str, ca: &Ca, entries: &[(u8, RevocationReason)]) -> CrlImportReport {
        self.import_list(source, ca, list(ca, self.0.revision.0, None, entries))
    }

    fn import_list(&mut self, source: &str, ca: &Ca, list: Arc<RevocationList>) -> CrlImportReport {
        self.step(source, CrlStep::Configure { config: config(ca) });
        let mut import = CrlImport::new(&tenant(), &name(source), list);
        loop {
            if let Some(report) = import.plan(&self.0.store).expect("plans") {
                return report;
            }
            while let Some(operation) = import.poll_operation() {
                import.handle_result(Ok(self.run(operation))).expect("continues");
            }
        }
    }

    fn gaps(&self) -> Vec<String> {
        let sources = query::crls::sources(&self.0.store, None).expect("reads");
        plan::coverage_gaps(&self.0.store, &sources, START).expect("reads").into_values().collect()
    }
}

fn serials(ca: &Ca) -> [RevokedSerial; 2] {
    [1, 2].map(|serial| RevokedSerial {
        tenant: tenant(),
        issuer: x509::parse(&ca.der).expect("parses").subject,
        serial: Serial::from_bytes(&[serial]).expect("a serial"),
        issuer_key: x509::CertificateSummary::of(&ca.der).expect("parses").public_key.into(),
        reason: KeyCompromise,
    })
}

/// Every way to deny leaves 1 and 2 of the authority `plant`.
const DENIALS: [fn(&mut Site, &Ca); 4] = [
    |site, ca| _ = site.import("plant", ca, &[(1, KeyCompromise), (2, CertificateHold)]),
    |site, _| _ = site.0.transition(authority_selector("plant"), REVOKE).expect("revokes"),
    |site, ca| {
        _ = serials(ca).map(|serial| site.run(Operation::RevokeSerial { serial, comment: String::new() }));
    },
    |site, ca| {
        _ = serials(ca)
            .map(|serial| site.run(Operation::RevokeUnseenSerial { serial, comment: String::new() }));
    },
];

#[test]
fn names_are_compared_after_string_preparation() {
    let value =
        |kind, tag, text: &[u8]| element(0x30, &[element(6, &[0x55, 4, kind]), element(tag, text)].concat());
    let id = |rdns: &[&[u8]]| {
        x509::name_id(&element(0x30, &rdns.iter().flat_map(|rdn| element(0x31, rdn)).collect::<Vec<_>>()))
    };
    let plain = value(3, 12, b"Mass K");
    let unit = value(11, 12, b"x");
    for (tag, text) in
        [(19, " MASS   k "), (30, "\0M\0a\0s\0s\0\t\0K"), (12, "\u{ff2d}a\u{ad}ß\u{a0}\u{212a}")]
    {
        assert_eq!(id(&[&value(3, tag, text.as_bytes())]), id(&[&plain]), "{text:?}");
    }
    for other in [value(3, 12, b"MassK"), value(10, 12, b"Mass K"), value(3, 4, b"mass k")] {
        assert_ne!(id(&[&other]), id(&[&plain]));
    }
    assert_eq!(id(&[&[&plain[..], &unit].concat()]), id(&[&[&unit[..], &plain].concat()]));
    assert_ne!(id(&[&plain, &unit]), id(&[&unit, &plain]));
    assert_eq!(
        hex::encode(id(&[&plain]).0),
        "7b607aaa70816e9d61f3ccf1fb325d675776c370b9bb2b94075ed853fb82b909",
        "row keys contain it"
    );
}

#[test]
fn denials_reach_other_encodings_and_unverifiable_signatures_also_after_an_upgrade() {
    for (deny, is_upgrade) in DENIALS.into_iter().flat_map(|deny| [(deny, false), (deny, true)]) {
        let mut site = if is_upgrade { Site::format_3() } else { Site::new() };
        let ca = Ca::new("Plant CA", 9, None);
        let sessions = ca.odd_leaves().map(|leaf| site.register(&leaf, &[]));
        let namesake = site.register(&Ca::new("Plant CA", 9, None).leaf(1), &[]);
        site.trust("plant", &ca.der);
        deny(&mut site, &ca);
        if is_upgrade {
            assert!(sessions.iter().all(|one| site.allows(one)), "replicas of 0.3.0 must agree");
            site.maintain();
        }
        assert!(!sessions.iter().any(|one| site.allows(one)) && site.allows(&namesake));
        assert!(ca.odd_leaves().iter().all(|leaf| site.try_register(leaf, &[]).is_err()));
        site.maintain();
        assert_eq!(query::authority_count(&site.0.store, &tenant(), &name("plant")).expect("reads"), 2);
    }
}

#[test]
fn a_list_covers_the_other_keys_below_its_anchor() {
    let mut site = Site::new();
    let root = Ca::new("Root", 9, None);
    let foreign = Ca::new("Root", 9, None);
    let [old, older, new, namesake] = [&root, &root, &root, &foreign].map(|by| Ca::new("Plant", 8, Some(by)));
    let line = Ca::new("Line", 3, Some(&old));
    site.trust("root", &root.der);
    site.trust("foreign", &foreign.der);
    let sessions = [site.register(&old.leaf(1), &[&old]), site.register(&line.leaf(7), &[&line, &old])];
    let bystander = site.register(&namesake.leaf(1), &[&namesake]);
    for (reason, is_lifted) in [(CertificateHold, true), (KeyCompromise, false)] {
        site.import("plant", &new, &[(1, reason), (3, reason)]);
        assert!(!sessions.iter().any(|one| site.allows(one)) && site.allows(&bystander));
        assert!(site.try_register(&older.leaf(1), &[&older]).is_err(), "the key is new, too");
        site.import("plant", &new, &[]);
        assert!(sessions.iter().all(|one| site.allows(one) == is_lifted));
    }
}

#[test]
fn a_new_root_key_causes_a_warning_until_a_link_certificate_is_known() {
    let mut site = Site::new();
    let old = Ca::new("Root", 100, None);
    let new = Ca::new("Root", 101, None);
    site.trust("old", &old.der);
    let sessions: Vec<_> = (1..=25).map(|serial| site.register(&old.leaf(serial), &[])).collect();
    let entries: Vec<_> =
        (1..=25).map(|serial| (serial, if serial == 2 { CertificateHold } else { KeyCompromise })).collect();
    let list = list(&new, 1, None, &entries);
    let warnings = |site: &Site| {
        plan::import_warnings(&site.0.store, &tenant(), &name("new"), &config(&new), &list, None, START)
            .expect("reads")
            .concat()
    };
    assert_eq!(site.import_list("new", &new, list.clone()).revoked, 0);
    assert!(warnings(&site).contains("not applied to 25") && site.gaps().len() == 1);

    site.trust("link", &old.certify(&new));
    let report = site.import_list("new", &new, list.clone());
    assert_eq!((report.revoked, report.held, report.revision), (24, 1, site.0.revision));
    assert!(!sessions.iter().any(|one| site.allows(one)) && warnings(&site).is_empty());
    let log = query::audit(&site.0.store, 0, 1_000).expect("reads");
    let batches = log.iter().filter(|entry| entry.action == "crl.entries");
    assert_eq!(batches.filter_map(|entry| replay::action_for(entry).expect("intact").operation).count(), 4);
}

#[test]
fn a_key_that_only_a_leaf_has_certified_revokes_nothing() {
    let mut site = Site::new();
    let root = Ca::new("Root", 9, None);
    site.trust("root", &root.der);
    let session = site.register(&root.leaf(1), &[]);
    let device = Ca::with(params("device", 2), Some(&root));
    let claimant = Ca::new("Root", 3, Some(&device));
    site.register(&claimant.leaf(4), &[&claimant, &device]);
    site.import("claimant", &claimant, &[(1, KeyCompromise)]);
    assert!(site.allows(&session));
}

#[test]
fn first_use_stores_no_unverifiable_intermediate() {
    let plant = Ca::new("Plant", 1, Some(&Ca::new("Root", 9, None)));
    let chain = [plant.leaf(2), unverifiable(plant.der.clone()), plant.der.clone()];
    let [leaf, offered @ ..] = chain.map(|der| PathCertificate::new(&der).expect("a certificate"));
    assert_eq!(ExternalAuthorities::default().verifiable_intermediates(&leaf, &offered), [plant.der]);
}

#[test]
fn denials_pass_through_an_intermediate_that_only_a_source_names() {
    for (deny, order) in DENIALS.into_iter().flat_map(|deny| (0..3).map(move |order| (deny, order))) {
        let mut site = if order == 2 { Site::format_3() } else { Site::new() };
        let root = Ca::new("Root", 9, None);
        let line = Ca::new("Line", 1, Some(&root));
        site.trust("plant", &root.der);
        let session = site.register(&line.leaf(5), &[]);
        if order > 0 {
            deny(&mut site, &root);
        }
        assert!(site.allows(&session));
        site.import("line", &line, &[]);
        match order {
            0 => _ = site.import("root", &root, &[(1, CertificateHold)]),
            2 => site.maintain(),
            _ => {}
        }
        site.step("line", CrlStep::Remove {});
        assert!(!site.allows(&session) && site.try_register(&line.leaf(6), &[]).is_err());
        site.maintain();
        assert_eq!(query::authority_count(&site.0.store, &tenant(), &name("plant")).expect("reads"), 1);
    }
}

#[test]
fn a_later_registration_completes_the_path_of_an_earlier_one() {
    for mut site in [Site::new(), Site::format_3()] {
        let root = Ca::new("Root", 9, None);
        let line = Ca::new("Line", 1, Some(&root));
        let bare = site.register(&line.leaf(5), &[]);
        site.register(&line.leaf(6), &[&line]);
        site.import("root", &root, &[(1, KeyCompromise)]);
        site.maintain();
        assert!(!site.allows(&bare));
    }
}

#[test]
fn partitions_must_cover_every_certificate_and_reason() {
    let point = |url: &[u8]| element(0xa0, &element(0xa0, &element(0x86, url)));
    let only = |tag| element(tag, &[0xff]);
    let reasons = |bits| element(0x83, &[0, bits]);
    for scopes in
        [[point(b"urn:1"), point(b"urn:2")], [only(0x82), only(0x81)], [reasons(0x60), reasons(0x1f)]]
    {
        let mut site = Site::new();
        let ca = Ca::new("Plant", 9, None);
        for serial in [1, 2] {
            let mut params = params("leaf", serial);
            params.crl_distribution_points =
                vec![CrlDistributionPoint { uris: vec![format!("urn:{serial}")] }];
            site.register(&Ca::with(params, Some(&ca)).der, &[]);
        }
        for (fields, (source, gaps)) in scopes.iter().zip([("first", 1), ("second", 0)]) {
            let scope = x509::CrlScope::of(&element(0x30, fields)).expect("parses");
            site.import_list(source, &ca, list(&ca, 1, Some(scope.digest), &[]));
            assert!(!site.gaps().is_empty(), "an unknown scope covers nothing");
            site.step(source, CrlStep::DescribeScope { scope });
            assert_eq!(site.gaps().len(), gaps);
        }
    }
}

#[test]
fn background_work_does_not_overwrite_a_later_command() {
    let root = Ca::new("Root", 9, None);
    let ca = Ca::new("Plant", 1, Some(&root));
    let every = |interval_ms| CrlStep::Configure { config: CrlSourceConfig { interval_ms, ..config(&ca) } };
    let is_refused = |site: &mut Site, configured, step| {
        site.0
            .run(CrlStep::IfUnchanged { configured, step: Box::new(step) }.on(&tenant(), &name("plant")))
            .is_err()
    };
    for later in [every(2), CrlStep::Reset {}, CrlStep::Remove {}] {
        let mut site = Site::new();
        let configured = Some(site.step("plant", every(1)));
        let mut poll = CrlImport::new(&tenant(), &name("plant"), list(&ca, 1, None, &[]))
            .unless_changed_since(configured);
        poll.plan(&site.0.store).expect("plans");
        site.step("plant", later);
        assert!(
            site.0.run(poll.poll_operation().expect("begins")).is_err() && poll.plan(&site.0.store).is_err()
        );
        assert!(is_refused(&mut site, configured, every(3)));
    }
    let mut site = Site::new();
    let config = CrlSourceConfig { is_discovered: true, ..config(&ca) };
    assert!(is_refused(&mut site, None, CrlStep::Configure { config }), "discovery is off");

    site.trust("root", &root.der);
    let scanned = Some(site.0.revision);
    site.step("plant", every(1));
    site.run(Operation::FinishLinking { tenant: tenant(), authority: name("root"), scanned });
    assert!(!query::is_linked(&site.0.store, &tenant()).expect("reads"), "the scan lacked the intermediate");
}

#[test]
fn a_denial_by_time_reaches_a_registration_that_a_new_ca_has_overtaken() {
    let root = Ca::new("Root", 9, None);
    let line = Ca::new("Line", 1, Some(&root));
    for (start, is_from_crl) in
        [Site::new, Site::format_3].into_iter().flat_map(|of| [(of, false), (of, true)])
    {
        let mut site = start();
        site.trust("root", &root.der);
        let planned = site.plan_registration(&line.leaf(5), &[]).expect("plans");
        match is_from_crl {
            true => _ = site.import("line", &line, &[]),
            false => site.trust("line", &line.der),
        }
        site.maintain();
        site.run(planned);
        site.maintain();
        let selector = Selector::IssuedBefore {
            tenant: tenant(),
            authority: Some(name("root")),
            time: site.0.time.plus(1_000),
        };
        assert_eq!(site.0.transition(selector, Transition::Suspend).expect("suspends").changed, 1);

        site.register(&line.leaf(6), &[]);
        assert!(query::is_linked(&site.0.store, &tenant()).expect("reads"), "a current plan needs no scan");
    }
}

#[test]
fn a_forced_recovery_keeps_the_intermediates_that_a_broker_node_knows() {
    let root = Ca::new("Root", 9, None);
    let line = Ca::new("Line", 1, Some(&root));
    let mut lost = Site::new();
    let mut survivor = Site::new();
    let session = survivor.register(&line.leaf(5), &[]);
    lost.import("line", &line, &[]);
    lost.import("root", &root, &[(1, KeyCompromise)]);
    for denial in lost.0.view.denials(&[]) {
        let operation = reports::repeat_denial(&survivor.0.store, &denial).expect("reads");
        survivor.run(operation.expect("the survivor lacks it"));
    }
    assert!(!survivor.allows(&session));
}

#[test]
fn a_forced_recovery_keeps_the_only_link_to_a_revoked_root() {
    for (is_trusted, is_reported) in [(true, true), (true, false), (false, true), (false, false)] {
        let root = Ca::new("Root", 9, None);
        let line = Ca::new("Line", 1, Some(&root));
        let mut lost = Site::new();
        let mut survivor = Site::new();
        let leaf = line.leaf(5);
        let [_, session] = [&mut lost, &mut survivor].map(|site| {
            site.trust("root", &root.der);
            site.register(&leaf, &[])
        });
        let kept = query::audit_head(&lost.0.store).expect("reads").expect("has entries").number;
        if is_trusted {
            lost.trust("line", &line.der);
        } else {
            lost.register(&line.leaf(6), &[&line]);
        }
        let store = &survivor.0.store;
        let operations: Vec<_> = if is_reported {
            let denials = lost.0.view.denials(&[]);
            denials.filter_map(|denial| reports::repeat_denial(store, &denial).expect("reads")).collect()
        } else {
            let entries = query::audit(&lost.0.store, kept, 100).expect("reads");
            let actions = entries.iter().map(|entry| replay::action_for(entry).expect("is intact"));
            actions.flat_map(|action| replay::lost_intermediates(store, &action).expect("reads")).collect()
        };
        for operation in operations {
            survivor.run(operation);
        }
        let selector = authority_selector("root");
        survivor.run(Operation::Transition { selector, transition: REVOKE, comment: String::new() });
        assert!(!survivor.allows(&session), "trusted: {is_trusted}, reported: {is_reported}");
    }
}

#[test]
fn a_lost_registration_restores_its_chain_in_any_order_unless_a_device_made_it_up() {
    let root = Ca::new("Root", 9, None);
    let plant = Ca::new("Plant", 8, Some(&root));
    let line = Ca::new("Line", 1, Some(&plant));
    for (is_first_use, trusts_root, restored) in [(false, false, 2), (true, true, 2), (true, false, 0)] {
        let mut lost = Site::new();
        let mut survivor = Site::new();
        lost.trust("root", &root.der);
        if trusts_root {
            survivor.trust("root", &root.der);
        }
        survivor.register(&line.leaf(5), &[]);
        lost.register(&line.leaf(6), &[&plant, &line]);
        let entry = query::audit(&lost.0.store, 0, 100).expect("reads").pop().expect("has entries");
        let mut action = replay::action_for(&entry).expect("is intact");
        let Some(Operation::RestoreCertificate { certificate, .. }) = &mut action.operation else {
            panic!("{entry:?} is no registration");
        };
        certificate.taken =
            is_first_use.then(|| Taken { needs_approval: false, labels: Labels::new(), twin: None });
        let operations = replay::lost_intermediates(&survivor.0.store, &action).expect("reads");
        assert_eq!(operations.len(), restored, "first use: {is_first_use}, trusted: {trusts_root}");
    }
}

/// The rows that the import of a list reads, in its plans and in its commands.
fn import_cost(site: &mut Site, ca: &Ca, entries: &[(u8, RevocationReason)]) -> usize {
    site.step("plant", CrlStep::Configure { config: config(ca) });
    let mut import = CrlImport::new(&tenant(), &name("plant"), list(ca, 1, None, entries));
    let mut rows = 0;
    let mut report = None;
    while report.is_none() {
        rows += rows_read(&site.0, |reader| report = import.plan(reader).expect("plans"));
        while let Some(operation) = import.poll_operation() {
            rows += cost(&site.0, operation.clone());
            import.handle_result(site.0.run_unchecked(operation)).expect("continues");
        }
    }
    rows
}

#[test]
fn an_import_does_not_compare_each_entry_with_each_certificate() {
    let ca = Ca::new("Plant", 127, None);
    let of = |certificates: u8, entries: u8| {
        let mut site = Site::new();
        site.trust("plant", &ca.der);
        for serial in 1..=certificates {
            let registration = site.plan_registration(&ca.leaf(serial), &[]).expect("plans");
            site.0.run_unchecked(registration).expect("registers");
        }
        import_cost(&mut site, &ca, &Vec::from_iter((1..=entries).map(|serial| (serial, KeyCompromise))))
    };
    let few = of(12, 12);
    assert_eq!(of(120, 12), few, "certificates that are not listed");
    assert!(of(12, 120) <= few + 10, "entries without a certificate");
    assert!(of(120, 120) <= 10 * few);
}

#[test]
fn an_import_reads_rows_in_proportion_to_the_issuers_that_it_holds() {
    let root = Ca::new("Root", 127, None);
    let [few, many] = [6, 60].map(|count| {
        let mut site = Site::new();
        site.trust("root", &root.der);
        for serial in 1..=count {
            let line = Ca::new(&format!("Line {serial}"), serial, Some(&root));
            let registration = site.plan_registration(&line.leaf(1), &[&line]).expect("plans");
            site.0.run_unchecked(registration).expect("registers");
        }
        import_cost(&mut site, &root, &Vec::from_iter((1..=count).map(|serial| (serial, CertificateHold))))
    });
    assert!(many <= 10 * few, "{few} and {many}");
}

#[test]
fn the_keys_of_a_ca_are_related_once_for_all_of_its_sources() {
    let cas = Vec::from_iter((1..=4).map(|serial| Ca::new("Plant", serial, None)));
    let [few, many] = [3, 30].map(|sources| {
        let mut site = Site::new();
        for (number, ca) in cas.iter().enumerate() {
            site.trust(&format!("plant-{number}"), &ca.der);
        }
        let follow = |number| {
            CrlStep::Configure { config: config(&cas[0]) }.on(&tenant(), &name(&format!("s{number}")))
        };
        for number in 0..sources {
            site.0.run_unchecked(follow(number)).expect("adds");
        }
        let before = x509::signature_checks();
        let rows = cost(&site.0, follow(sources));
        (x509::signature_checks() - before, rows)
    });
    assert!(few.0 > 0 && many.0 == few.0 && many.1 <= 10 * few.1, "{few:?} and {many:?}");
}
