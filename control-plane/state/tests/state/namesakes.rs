//! The work of trusting an authority does not grow with other tenants' CAs of the same name.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyIdMethod, KeyPair, PublicKeyData as _,
};
use revoq_credentials::*;
use revoq_state::*;

use crate::support::{START, TestControlPlane, add_certificate, authority, certificate, name};

/// How a CA identifies its key in the certificates that it signs.
#[derive(Clone, Copy, PartialEq)]
enum KeyIds {
    /// As OpenSSL and easy-rsa do.
    Sha1,
    Absent,
}

struct Signed {
    der: Vec<u8>,
    issuer: Issuer<'static, KeyPair>,
}

fn sign(common_name: &str, is_ca: bool, parent: Option<&Signed>, ids: KeyIds) -> Signed {
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate().expect("a key"));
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

struct Site(TestControlPlane);

impl Site {
    fn new() -> Site {
        let mut site = Site(TestControlPlane::new());
        site.run(Operation::Repair {});
        site.run(Operation::MigrateToFormat4 { has_unknown_brokers: false });
        site
    }

    fn run(&mut self, operation: Operation) {
        self.0.run_unchecked(operation).expect("applies");
    }

    /// Does what `authority trust` does for a tenant's administrator. Returns whether that crosses tenants, and
    /// the links to the authority.
    fn trust(&mut self, tenant: &str, named: &str, ca: &Signed) -> (bool, Vec<plan::MissingAuthorityLink>) {
        let (der, fingerprint) = (ca.der.clone(), Fingerprint::of(&ca.der));
        let authority = Authority { der, fingerprint, sealed_key: None, ..authority(tenant, named) };
        let crosses = plan::crosses_tenants(&self.0.store, &authority).expect("reads");
        self.run(Operation::CreateAuthority { authority: authority.clone() });
        let mut scan = plan::MissingLinkScan::new(&self.0.store, &authority).expect("reads");
        let mut all = Vec::new();
        while let Some(links) = scan.next_page(&self.0.store).expect("reads") {
            plan::link_operations(&links).into_iter().for_each(|operation| self.run(operation));
            all.extend(links.into_iter().filter(|link| link.leads_to(&authority)));
        }
        plan::revoked_predecessor(&self.0.store, &authority).expect("reads");
        (crosses, all)
    }

    fn register(&mut self, tenant: &str, leaf: &Signed, chain: &[Vec<u8>]) {
        let placed = plan::place_certificate(&self.0.store, &name(tenant), &leaf.der, chain).expect("places");
        let x509::ParsedCertificate { fingerprint, serial, issuer, .. } =
            x509::parse(&leaf.der).expect("parses");
        let number = u32::try_from(self.0.revision.0).expect("small");
        self.run(add_certificate(&NewCertificate {
            fingerprint,
            serial,
            issuer,
            der: leaf.der.clone(),
            authority: placed.authority,
            registration: Some(placed.registration),
            ..certificate(tenant, "pump", number, None, START)
        }));
    }

    /// Adds a tenant with a device, and returns the number of signature checks for trusting its two CAs.
    fn add_tenant(&mut self, number: usize, ids: KeyIds) -> u64 {
        let (tenant, [root, intermediate, leaf]) = (format!("tenant-{number}"), hierarchy(ids));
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
fn overlaps_are_found_among_namesakes() {
    for ids in [KeyIds::Sha1, KeyIds::Absent] {
        let mut site = Site::new();
        for number in 1..=3 {
            site.add_tenant(number, ids);
        }
        // The intermediate is an authority of the other tenant, or was only registered with its leaf.
        for (case, is_trusted) in [("a", true), ("b", false)] {
            let [root, intermediate, leaf] = hierarchy(ids);
            if is_trusted {
                assert!(!site.trust("tenant-1", case, &intermediate).0);
            }
            site.register("tenant-1", &leaf, &Vec::from_iter((!is_trusted).then_some(intermediate.der)));
            let (crosses, links) = site.trust("tenant-2", case, &root);
            let owners: Vec<_> = links.iter().map(|link| link.owner.as_str()).collect();
            assert!(crosses && owners == ["tenant-1"], "{case}: {crosses}, {owners:?}");
        }
    }
}
