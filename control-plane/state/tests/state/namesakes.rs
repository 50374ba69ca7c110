//! The work of trusting an authority does not grow with other tenants' CAs of the same name.

use std::cell::Cell;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyIdMethod, KeyPair, PublicKeyData as _,
};
use revoq_credentials::*;
use revoq_rows::{ReadError, Reader};
use revoq_state::*;

use crate::queries::CountingReader;
use crate::support::{START, TestControlPlane, add_certificate, authority, certificate, name};

/// How a CA identifies its key in the certificates that it signs.
#[derive(Clone, Copy, PartialEq)]
enum KeyIds {
    /// As OpenSSL and easy-rsa do.
    Sha1,
    Absent,
}

/// Which of its CAs a tenant with many devices trusts.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Trusted {
    /// The devices are registered with the intermediate.
    Root,
    Issuer,
    Nothing,
}

struct Signed {
    der: Vec<u8>,
    issuer: Issuer<'static, KeyPair>,
}

fn sign(common_name: &str, is_ca: bool, parent: Option<&Signed>, ids: KeyIds) -> Signed {
    let mut params = CertificateParams::default();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.is_ca = if is_ca { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
    let id = digest(&SHA1_FOR_LEGACY_USE_ONLY, key.der_bytes());
    params.key_identifier_method = KeyIdMethod::PreSpecified(id.as_ref().to_vec());
    params.use_authority_key_identifier_extension = ids == KeyIds::Sha1;
    let signed =
        parent.map_or_else(|| params.self_signed(&key), |parent| params.signed_by(&key, &parent.issuer));
    Signed { der: signed.expect("signs").der().to_vec(), issuer: Issuer::new(params, key) }
}

/// A root, an intermediate and a leaf, with the same names every time.
fn hierarchy(ids: KeyIds) -> [Signed; 3] {
    let root = sign("Easy-RSA CA", true, None, ids);
    let intermediate = sign("Easy-RSA Sub-CA", true, Some(&root), ids);
    let leaf = sign("pump", false, Some(&intermediate), ids);
    [root, intermediate, leaf]
}

/// A cluster, and the number of rows that [`Site::trust`] has read.
struct Site(TestControlPlane, usize);

impl Site {
    fn new() -> Site {
        let mut site = Site(TestControlPlane::new(), 0);
        site.run(Operation::Repair {});
        site.run(Operation::MigrateToFormat4 { has_unknown_brokers: false });
        site
    }

    fn run(&mut self, operation: Operation) {
        self.0.run_unchecked(operation).expect("applies");
    }

    fn read<T>(&mut self, read: impl FnOnce(&dyn Reader) -> Result<T, ReadError>) -> T {
        let reader = CountingReader(&self.0.store, Cell::new(0));
        let result = read(&reader).expect("reads");
        self.1 += reader.1.get();
        result
    }

    /// Does what `authority trust` does for a tenant's administrator. Returns whether that crosses tenants, and
    /// the links to the authority.
    fn trust(&mut self, tenant: &str, named: &str, ca: &Signed) -> (bool, Vec<plan::MissingAuthorityLink>) {
        let der = ca.der.clone();
        let fingerprint = Fingerprint::of(&ca.der);
        let authority = Authority { der, fingerprint, sealed_key: None, ..authority(tenant, named) };
        let crosses = self.read(|reader| plan::crosses_tenants(reader, &authority));
        self.run(Operation::CreateAuthority { authority: authority.clone() });
        let mut scan = self.read(|reader| plan::MissingLinkScan::new(reader, &authority));
        let mut all = Vec::new();
        while let Some(links) = self.read(|reader| scan.next_page(reader)) {
            plan::link_operations(&links).into_iter().for_each(|operation| self.run(operation));
            all.extend(links.into_iter().filter(|link| link.leads_to(&authority)));
        }
        self.read(|reader| plan::revoked_predecessor(reader, &authority));
        (crosses, all)
    }

    fn register(&mut self, tenant: &str, leaf: &Signed, chain: &[Vec<u8>]) {
        let placed = plan::place_certificate(&self.0.store, &name(tenant), &leaf.der, chain).expect("places");
        let x509::ParsedCertificate { fingerprint, serial, issuer, .. } =
            x509::parse(&leaf.der).expect("parses");
        let number = u32::try_from(self.0.revision.0).expect("small");
        let device = format!("pump-{number}");
        self.run(add_certificate(&NewCertificate {
            fingerprint,
            serial,
            issuer,
            der: leaf.der.clone(),
            authority: placed.authority,
            registration: Some(placed.registration),
            ..certificate(tenant, &device, number, None, START)
        }));
    }

    /// Adds a tenant whose devices have a hierarchy of their own.
    fn add_fleet(&mut self, size: usize, trusted: Trusted, ids: KeyIds) {
        let [root, intermediate, _] = hierarchy(ids);
        self.run(Operation::CreateTenant { name: name("fleet") });
        let chain = Vec::from_iter((trusted == Trusted::Root).then(|| intermediate.der.clone()));
        match trusted {
            Trusted::Root => _ = self.trust("fleet", "root", &root),
            Trusted::Issuer => _ = self.trust("fleet", "sub", &intermediate),
            Trusted::Nothing => {}
        }
        for _ in 0..size {
            self.register("fleet", &sign("pump", false, Some(&intermediate), ids), &chain);
        }
    }

    /// Adds a tenant with a device, and returns the number of signature checks for trusting its two CAs.
    fn add_tenant(&mut self, number: usize, ids: KeyIds) -> u64 {
        let tenant = format!("tenant-{number}");
        let [root, intermediate, leaf] = hierarchy(ids);
        self.run(Operation::CreateTenant { name: name(&tenant) });
        self.register(&tenant, &leaf, &[]);
        let before = x509::signature_checks();
        let trusted = [self.trust(&tenant, "root", &root), self.trust(&tenant, "sub", &intermediate)];
        assert_eq!(trusted.map(|(crosses, links)| (crosses, links.len())), [(false, 0), (false, 1)]);
        x509::signature_checks() - before
    }
}

#[test]
fn signature_checks_do_not_depend_on_other_tenants() {
    let mut site = Site::new();
    let checks: Vec<_> = (1..=45).map(|number| site.add_tenant(number, KeyIds::Sha1)).collect();
    assert!(checks[0] > 0 && checks[1..].iter().all(|count| *count == checks[1]), "{checks:?}");
    assert!(checks[44] <= 20, "{checks:?}");
}

#[test]
fn the_cost_does_not_depend_on_the_size_of_another_fleet() {
    // Without key identifiers, only the signature of each certificate tells whose unknown CA has issued it.
    for (trusted, ids) in [
        (Trusted::Root, KeyIds::Sha1),
        (Trusted::Root, KeyIds::Absent),
        (Trusted::Issuer, KeyIds::Sha1),
        (Trusted::Issuer, KeyIds::Absent),
        (Trusted::Nothing, KeyIds::Sha1),
    ] {
        let [small, large] = [50, 500].map(|size| {
            let mut site = Site::new();
            site.add_fleet(size, trusted, ids);
            site.1 = 0;
            (site.add_tenant(1, ids), site.1)
        });
        assert_eq!(small, large, "{trusted:?}");
    }
}

#[test]
fn own_certificates_are_linked_beside_a_larger_fleet() {
    let mut site = Site::new();
    site.add_fleet(100, Trusted::Root, KeyIds::Sha1);
    site.run(Operation::CreateTenant { name: name("plant") });
    let [root, intermediate, leaf] = hierarchy(KeyIds::Sha1);
    let [named_like_root, direct] =
        ["Easy-RSA CA", "pump"].map(|subject| sign(subject, false, Some(&root), KeyIds::Sha1));
    let [.., unrelated] = hierarchy(KeyIds::Sha1);
    site.register("plant", &leaf, &[intermediate.der]);
    for certificate in [&named_like_root, &direct, &unrelated] {
        site.register("plant", certificate, &[]);
    }
    let (crosses, links) = site.trust("plant", "root", &root);
    let mut linked: Vec<_> = links.iter().map(|link| link.fingerprint).collect();
    let mut expected = [leaf, named_like_root, direct].map(|one| Fingerprint::of(&one.der));
    linked.sort();
    expected.sort();
    assert_eq!((crosses, &linked[..]), (false, &expected[..]));
}

#[test]
fn overlaps_are_found_among_namesakes() {
    for (ids, size) in [(KeyIds::Sha1, 0), (KeyIds::Absent, 0), (KeyIds::Sha1, 100), (KeyIds::Absent, 100)] {
        let mut site = Site::new();
        for number in 1..=3 {
            site.add_tenant(number, ids);
        }
        site.add_fleet(size, Trusted::Root, ids);
        // The other tenant's record of the intermediate, and the CA that is then trusted.
        for case in ["authority-root", "chain-root", "chain-issuer", "nothing-issuer"] {
            let [root, intermediate, leaf] = hierarchy(ids);
            if case.starts_with("authority") {
                assert!(!site.trust("tenant-1", case, &intermediate).0);
            }
            let chain = Vec::from_iter(case.starts_with("chain").then(|| intermediate.der.clone()));
            site.register("tenant-1", &leaf, &chain);
            let (crosses, links) =
                site.trust("tenant-2", case, if case.ends_with("root") { &root } else { &intermediate });
            let owners: Vec<_> = links.iter().map(|link| link.owner.as_str()).collect();
            assert!(crosses && owners == ["tenant-1"], "{case}, {size}: {crosses}, {owners:?}");
        }
    }
}
