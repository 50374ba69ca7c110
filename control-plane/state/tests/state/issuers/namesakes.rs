//! The work that a tenant can cause with many CA certificates, in particular if they share a subject name.

use revoq_credentials::limits::{CA_SIGNATURE_CHECKS_MAX, KEYS_PER_FOLLOWED_CA_MAX};
use revoq_credentials::subordinate::IssuerChain;
use revoq_state::recovery::RecoveryStep;

use super::*;
use crate::costs::{allocations, work};
use crate::support::change_state;

fn checks(run: impl FnOnce()) -> u64 {
    let before = x509::signature_checks();
    run();
    x509::signature_checks() - before
}

fn trust(number: usize, ca: &Ca) -> Operation {
    let authority = Authority {
        der: ca.der.clone(),
        fingerprint: Fingerprint::of(&ca.der),
        sealed_key: None,
        ..authority("default", &format!("ca-{number}"))
    };
    Operation::CreateAuthority { authority }
}

fn follow(number: usize, ca: &Ca) -> Operation {
    CrlStep::Configure { config: config(ca) }.on(&tenant(), &name(&format!("s{number}")))
}

fn recover(ca: &Ca) -> Operation {
    RecoveryStep::Announce(KnownIntermediate { tenant: tenant(), der: ca.der.clone() }).into()
}

fn cas(count: usize, parent: Option<&Ca>) -> Vec<Ca> {
    (0..count).map(|_| Ca::new("Plant", 1, parent)).collect()
}

impl Site {
    /// Applies operations that no plan has checked, as an earlier release or a recovery proposes them.
    fn store(&mut self, operations: impl IntoIterator<Item = Operation>) {
        for operation in operations {
            self.0.run_unchecked(operation).expect("applies");
        }
    }

    fn with_roots(roots: &[Ca]) -> Site {
        let mut site = Site::new();
        site.store(roots.iter().enumerate().map(|(number, root)| trust(number, root)));
        site
    }

    /// The limits that refuse a CA certificate as an authority, as the issuer of a source, and in a registration.
    fn refusals(&self, ca: &Ca) -> [Option<String>; 3] {
        let store = &self.0.store;
        let configure = CrlStep::Configure { config: config(ca) };
        let results = [
            plan::check_namesakes(store, &tenant(), std::slice::from_ref(&ca.der)),
            plan::if_unchanged(store, &tenant(), &name("new"), None, configure).map(drop),
            self.plan_registration(&ca.leaf(7), &[ca]).map(drop),
        ];
        results.map(|result| match result.err()? {
            Error::Refused(Refusal::Limit { name, .. }) => Some(name),
            other => panic!("{other}"),
        })
    }

    /// A CA with the name "Plant" is refused on every path, but one with another name is not.
    fn assert_full(&mut self, parent: Option<&Ca>, limit: &str) {
        let excess = Ca::new("Plant", 2, parent);
        assert_eq!(self.refusals(&excess), [(); 3].map(|()| Some(limit.to_owned())));
        self.store([recover(&excess), trust(999, &excess)]);
        assert_eq!(self.refusals(&Ca::new("Other", 2, None)), [None, None, None]);
    }
}

#[test]
fn every_path_checks_signatures_and_allocates_in_proportion_to_the_namesakes() {
    let [few, many] = [6, 60].map(|count| {
        let roots = cas(count, None);
        let mut site = Site::with_roots(&roots);
        let deleted = (1..count).map(|number| authority_selector(&format!("ca-{number}")));
        site.store(deleted.map(|selector| change_state(selector, Transition::Delete)));
        site.store(cas(count, Some(&Ca::new("Unknown", 1, None))).iter().map(recover));
        site.store([follow(0, &roots[0])]);
        let line = Ca::new("Line", 2, Some(&roots[0]));
        let registration = site.plan_registration(&line.leaf(3), &[&line]).expect("plans");
        [follow(1, &line), trust(count, &line), recover(&line), registration].map(|operation| {
            let mut allocated = 0;
            [checks(|| allocated = work(&site.0, operation)), allocated]
        })
    });
    let mut pairs = few.as_flattened().iter().zip(many.as_flattened());
    assert!(pairs.all(|(few, many)| *many <= 12 * few), "{few:?} and {many:?}");
}

#[test]
fn a_batch_relates_the_stored_keys_once() {
    let roots = cas(10, None);
    let mut site = Site::with_roots(&roots);
    site.store([follow(0, &roots[0])]);
    let [few, many] = [2, 20].map(|count| {
        let register = |number| {
            let line = Ca::new(&format!("Line {number}"), 2, Some(&roots[0]));
            let mut registration = site.plan_registration(&line.leaf(3), &[&line]).expect("plans");
            if let Operation::AddCertificate { certificate } = &mut registration {
                certificate.id = CertificateId([number; 16]);
            }
            registration
        };
        let operations = (0..count).map(register).collect();
        checks(|| _ = cost(&site.0, Operation::Batch { tenant: tenant(), operations, part_of: None }))
    });
    assert!(few > 0 && many == few, "{few} and {many}");
}

#[test]
fn placing_a_leaf_is_linear_in_the_intermediates_that_may_have_issued_it() {
    let root = Ca::new("Root", 9, None);
    let [few, many] = [6, 60].map(|count| {
        let mut site = Site::with_roots(std::slice::from_ref(&root));
        let lines = cas(count, Some(&root));
        for line in &lines {
            site.store([site.plan_registration(&line.leaf(1), &[line]).expect("plans")]);
        }
        let leaf = lines[0].leaf(2);
        let place = || drop(plan::place_certificate(&site.0.store, &tenant(), &leaf, &[]).expect("places"));
        let mut allocated = 0;
        [checks(|| allocated = allocations(place)), allocated]
    });
    assert!(many[0] <= 10 * few[0] && many[1] <= 10 * few[1], "{few:?} and {many:?}");
}

#[test]
fn a_chain_costs_in_proportion_to_its_length() {
    let [few, many] = [1, 5].map(|length| {
        let mut chain = vec![Ca::new("Root", 9, None)];
        let mut site = Site::with_roots(&chain);
        site.store([follow(0, &chain[0])]);
        for level in 0..length {
            chain.push(Ca::new(&format!("Level {level}"), 1, chain.last()));
        }
        let leaf = chain[length].leaf(2);
        let given = Vec::from_iter(&chain[1..]);
        let mut subordinate = trust(1, &chain[length]);
        if let Operation::CreateAuthority { authority } = &mut subordinate {
            authority.issuers = IssuerChain::new(chain[..length].iter().rev().map(|ca| ca.der.clone()));
        }
        let mut allocated = work(&site.0, subordinate);
        [
            checks(|| allocated += work(&site.0, site.plan_registration(&leaf, &given).expect("plans"))),
            allocated,
        ]
    });
    assert!(many[0] <= 5 * few[0] && many[1] <= 5 * few[1], "{few:?} and {many:?}");
}

#[test]
fn sources_times_namesakes_are_refused_after_a_bounded_number_of_signature_checks() {
    let roots = cas(CA_SIGNATURE_CHECKS_MAX.isqrt(), None);
    let mut site = Site::new();
    site.store(roots.iter().enumerate().map(|(number, root)| follow(number, root)));
    let operations = roots.iter().enumerate().skip(1).map(|(number, root)| trust(number, root)).collect();
    site.store([Operation::Batch { tenant: tenant(), operations, part_of: None }]);
    plan::check_namesakes(&site.0.store, &tenant(), std::slice::from_ref(&roots[0].der)).expect("fits");
    assert!(checks(|| site.store([trust(0, &roots[0])])) <= CA_SIGNATURE_CHECKS_MAX as u64);
    site.store([recover(&Ca::new("Plant", 1, Some(&Ca::new("Plant", 1, None))))]);
    site.assert_full(None, "ca_signature_checks_max");

    let check =
        |source, ca| plan::check_source_namesakes(&site.0.store, &tenant(), &name(source), &config(ca));
    assert_eq!(checks(|| assert!(check("new", &roots[0]).is_err())), CA_SIGNATURE_CHECKS_MAX as u64 + 1);
    check("s0", &roots[0]).expect("a stored source can change its other settings");
}

#[test]
fn a_followed_ca_has_a_limited_number_of_keys() {
    let root = Ca::new("Root", 9, None);
    let mut site = Site::with_roots(std::slice::from_ref(&root));
    let keys = cas(KEYS_PER_FOLLOWED_CA_MAX, Some(&root));
    site.store([follow(0, &keys[0])]);
    site.store(keys[2..].iter().map(recover));

    // Registrations that are planned together count together.
    let mut placer = plan::CertificatePlacer::new(&site.0.store, &tenant()).expect("reads");
    let mut place = |ca: &Ca| placer.place(&site.0.store, &ca.leaf(7), std::slice::from_ref(&ca.der));
    assert!(place(&keys[1]).is_ok() && place(&Ca::new("Plant", 2, Some(&root))).is_err());

    site.store([recover(&keys[1])]);
    site.assert_full(Some(&root), "keys_per_followed_ca_max");
}

#[test]
fn roots_with_one_name_are_limited_without_any_source() {
    let roots = cas(100, None);
    let mut site = Site::with_roots(&roots[..90]);
    site.store(
        (0..90).map(|number| change_state(authority_selector(&format!("ca-{number}")), Transition::Delete)),
    );
    site.store((90..99).map(|number| trust(number, &roots[number])));
    assert_eq!(site.refusals(&roots[99]), [None, None, None]);
    site.store([trust(99, &roots[99])]);
    site.assert_full(None, "ambiguous_issuers_per_tenant_max");
}
