//! Random operations for the administrators.

use revoq_credentials::{
    Issuer, NodeFenceStep, NodeId, RevocationReason, SealedTicketKeys, Selector, Transition,
};
use revoq_state::{NewCertificate, Operation};

use super::initial_cluster::START_TIME;
use super::inventory::{AdminInventory, DAY_MS, HeldCertificate, authority, name};
use crate::plan::{GRACES, LEASES, ScenarioPlan};
use crate::rng::SeededRng;

/// Generates random operations on the objects in the inventory.
#[derive(Debug)]
pub(crate) struct OperationGenerator<'a> {
    pub(crate) inventory: &'a mut AdminInventory,
    pub(crate) rng: &'a mut SeededRng,
    pub(crate) plan: &'a ScenarioPlan,
}

impl OperationGenerator<'_> {
    /// Returns the next operation. If it adds a certificate, also returns that certificate and its device.
    pub(crate) fn next(&mut self) -> (Operation, Option<HeldCertificate>) {
        let terms = if self.plan.terms_change { 8 } else { 0 };
        match self.rng.weighted(&[62, 8, 8, terms, 4, 2, 2, 3, 2]) {
            0 => (self.transition(), None),
            1 => self.certificate(true),
            2 => self.certificate(false),
            3 => (self.terms(), None),
            4 => (self.setting(), None),
            5 => (
                Operation::RotateTicketKeys {
                    keys: SealedTicketKeys(vec![self.rng.pick(&[1, 2, 3])]),
                    replaces: None,
                },
                None,
            ),
            6 => (self.tenant_or_authority(), None),
            7 => (self.remove_node(), None),
            _ => (self.device(), None),
        }
    }

    fn transition(&mut self) -> Operation {
        let selector = self.selector();
        let broad = matches!(selector, Selector::Tenant(_) | Selector::Authority { .. });
        // Broad, irreversible transitions must be rare, or nothing would be left to test.
        let weights = if broad { [50, 50, 2, 1] } else { [42, 40, 10, 8] };
        let transition = match self.rng.weighted(&weights) {
            0 => Transition::Suspend,
            1 => Transition::Reactivate,
            2 => Transition::Revoke(RevocationReason::KeyCompromise),
            _ => Transition::Delete,
        };
        Operation::Transition { selector, transition, comment: String::new() }
    }

    fn selector(&mut self) -> Selector {
        let place = self.rng.index(self.inventory.certificates.len());
        let of = self.inventory.certificates[place].certificate.clone();
        match self.rng.weighted(&[22, 14, 8, 22, 9, 10, 5, 6]) {
            0 => Selector::Id(of.id),
            1 => Selector::Fingerprint(of.fingerprint),
            2 => Selector::Serial { issuer: Issuer::Der(of.issuer), serial: of.serial },
            3 => Selector::Device { tenant: of.tenant, name: of.device },
            4 => Selector::Label {
                tenant: of.tenant,
                key: name("site"),
                value: name(self.rng.pick(&["north", "south"])),
            },
            5 => {
                let place = self.rng.index(self.inventory.authorities.len());
                let (tenant, of) = &self.inventory.authorities[place];
                Selector::Authority { tenant: tenant.clone(), name: name(of) }
            }
            6 => {
                let place = self.rng.index(self.inventory.tenants.len());
                Selector::Tenant(self.inventory.tenants[place].clone())
            }
            _ => {
                let authority = of.authority.filter(|_| self.rng.percent(50));
                Selector::IssuedBefore {
                    tenant: of.tenant,
                    authority,
                    time: START_TIME.plus(self.rng.pick(&[0, 1, DAY_MS, 400 * DAY_MS])),
                }
            }
        }
    }

    /// Issues or registers a certificate. A registration may reuse an earlier certificate, which may have
    /// been deleted.
    fn certificate(&mut self, issue: bool) -> (Operation, Option<HeldCertificate>) {
        let place = self.rng.index(self.inventory.certificates.len());
        let HeldCertificate { holder, certificate: of } = self.inventory.certificates[place].clone();
        let tenant = of.tenant.to_string();
        let owner = of.device.to_string();
        let again = !issue && of.authority.is_none() && self.rng.percent(60);
        let new = if again {
            let mut id = of.id;
            id.0[..4].copy_from_slice(&self.inventory.number().to_be_bytes());
            // Sometimes assign the certificate to another device, possibly in another tenant.
            let other = self.rng.index(self.inventory.certificates.len());
            let other = self.inventory.certificates[other].certificate.clone();
            let moved = self.rng.percent(30);
            let (tenant, device) = if moved { (other.tenant, other.device) } else { (of.tenant, of.device) };
            NewCertificate { id, tenant, device, ..of }
        } else {
            let authority = if tenant == "default" && self.rng.percent(50) { "cb" } else { "ca" };
            self.inventory.certificate(&tenant, &owner, issue.then_some(authority), START_TIME)
        };
        let operation = Operation::AddCertificate { certificate: Box::new(new.clone()) };
        (operation, Some(HeldCertificate { holder, certificate: new }))
    }

    fn terms(&mut self) -> Operation {
        if self.rng.percent(50) {
            return set("lease", self.rng.pick(&LEASES));
        }
        let never = self.plan.allows_unlimited_grace && self.rng.percent(40);
        set("stale_grace", if never { "never" } else { self.rng.pick(&GRACES) })
    }

    fn setting(&mut self) -> Operation {
        if self.rng.percent(15) {
            return set("stale_new", self.rng.pick(&["refuse", "serve"]));
        }
        set("client_certificate", self.rng.pick(&["required", "optional", "off"]))
    }

    fn tenant_or_authority(&mut self) -> Operation {
        let number = self.inventory.number();
        if self.rng.percent(50) {
            return Operation::CreateTenant { name: name(&format!("t{number}")) };
        }
        let place = self.rng.index(self.inventory.tenants.len());
        let tenant = self.inventory.tenants[place].to_string();
        let of = format!("c{number}");
        self.inventory.authorities.push((name(&tenant), of.clone()));
        Operation::CreateAuthority { authority: authority(&tenant, &of, START_TIME) }
    }

    /// Removes a node that has exited for good. If the grace period is always finite, it may remove a running
    /// node instead.
    fn remove_node(&mut self) -> Operation {
        let alive = !self.plan.allows_unlimited_grace && self.rng.percent(60);
        let from = if alive { &self.inventory.nodes } else { &self.inventory.gone };
        let node = if from.is_empty() { 0 } else { from[self.rng.index(from.len())] };
        match NodeId(node) {
            node if alive => Operation::FenceNode { node, step: NodeFenceStep::Remove },
            node => Operation::RemoveNode { node },
        }
    }

    fn device(&mut self) -> Operation {
        let number = self.inventory.number();
        let labels = [(name("site"), name("north"))].into_iter().collect();
        Operation::CreateDevice { tenant: name("default"), name: name(&format!("n{number}")), labels }
    }
}

pub(super) fn set(key: &str, value: &str) -> Operation {
    Operation::SetSetting { key: key.to_owned(), value: Some(value.to_owned()), before: None }
}
