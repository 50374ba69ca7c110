//! Plans the import of `connection` blocks.
//!
//! A block that cannot be imported is left out with a warning. It never stops the import of credentials.

mod block;
mod options;
#[cfg(test)]
mod tests;

use revoq_credentials::bridge::BridgeRule;
use revoq_proto::v1;

use super::config::{Configuration, Directive};
use super::findings::Findings;
use super::policies::AttachedPolicy;
use super::steps::{self, ClusterState, LabelTexts, Step};
use super::trust::PREFIX;
use super::{Installation, SourceFiles};

/// The cluster settings that prevent bridges, with the command that enables them. The import does not change
/// these, because they let administrators read messages and reach other hosts.
const OBSTACLES: [(&str, &[&str], &str); 3] = [
    ("sessions", &["node"], "`revoqctl setting set sessions replicated`"),
    ("message_access", &["refuse", "withhold"], "`revoqctl setting set message_access allow`"),
    ("outbound_allow", &["none"], "`revoqctl setting add outbound_allow ADDRESS`"),
];

/// A translated `connection` block.
pub(super) struct ImportedBridge {
    connection: Directive,
    /// Lacks the tenant and the rules. It names no device, so that an update never replaces a deleted token.
    request: v1::ConfigureBridgeRequest,
    /// Every field is set, so that importing again resets an option whose line was removed.
    options: v1::BridgeOptions,
    rules: Vec<BridgeRule>,
    /// The device that the cluster assigns by default, which is also the name of its policy.
    device: String,
    /// `None` without an inbound rule.
    policy: Option<AttachedPolicy>,
}

/// The steps that create or update one bridge.
pub(crate) struct BridgePlan {
    connection: Directive,
    pub(crate) steps: Vec<Step>,
}

impl BridgePlan {
    /// Records the cluster's warnings about the bridge.
    pub(crate) fn warn(&self, warnings: Vec<String>, findings: &mut Findings) {
        findings
            .bridge_warnings
            .extend(warnings.into_iter().map(|it| self.connection.finding(it).to_string()));
    }

    /// Records that the cluster refused a step.
    pub(crate) fn leave_out(&self, reason: &str, findings: &mut Findings) {
        leave_out(&self.connection, reason, findings);
    }
}

fn leave_out(connection: &Directive, reason: &str, findings: &mut Findings) {
    findings.skip_forwarding(connection.finding(format!("the bridge is not imported: {reason}")));
}

pub(super) fn read(
    files: &dyn SourceFiles,
    config: &Configuration,
    findings: &mut Findings,
) -> Vec<ImportedBridge> {
    let mut bridges: Vec<ImportedBridge> = Vec::new();
    let line = config.broker.enabled("queue_qos0_messages");
    findings.differences.extend(line.map(|line| line.finding("it applies only to bridges")));
    let queues_qos_0 = line.is_some();
    for (connection, options) in &config.bridges {
        let mut own = Findings::default();
        let bridge = block::translate(files, connection, options, queues_qos_0, &mut own);
        if let Some(other) = bridges.iter().find(|other| other.device == bridge.device) {
            own.refuse(format!("its name is too similar to that at {}", other.connection.place));
        }
        findings.bridge_warnings.extend(own.bridge_warnings);
        if own.errors.is_empty() {
            findings.not_imported.extend(own.not_imported);
            findings.differences.extend(own.differences);
            bridges.push(bridge);
        } else {
            leave_out(connection, &Vec::from_iter(own.errors).join("; "), findings);
            findings.not_imported.extend(options.0.iter().map(|it| it.finding("its bridge is left out")));
        }
    }
    bridges
}

/// Records that the operator wants no bridges imported.
pub(crate) fn skip_all(source: &Installation, findings: &mut Findings) {
    findings.bridge_warnings.clear();
    findings
        .not_imported
        .extend(source.bridges.iter().map(|it| it.connection.finding("--no-bridges is given")));
}

/// Returns the steps of each bridge, which follow those of [`steps::plan`].
pub(crate) fn plan(
    source: &Installation,
    cluster: &ClusterState,
    findings: &mut Findings,
) -> Vec<BridgePlan> {
    // A deletion would discard the backlog, and forget a denial of the bridge's token.
    for name in cluster.bridges.iter().filter(|name| name.starts_with(PREFIX)) {
        if source.bridges.iter().all(|bridge| bridge.request.name != *name) {
            findings.bridge_warnings.insert(format!(
                "bridge {name} of an earlier import keeps running; `revoqctl bridge delete {name} --tenant {}` ends it",
                cluster.tenant
            ));
        }
    }
    let mut plans = Vec::new();
    for bridge in &source.bridges {
        match bridge.obstacle(source, cluster) {
            Some(reason) => leave_out(&bridge.connection, &reason, findings),
            None => plans.push(bridge.plan(cluster)),
        }
    }
    plans
}

impl ImportedBridge {
    fn obstacle(&self, source: &Installation, cluster: &ClusterState) -> Option<String> {
        if cluster.bridge_error.is_some() {
            return cluster.bridge_error.clone();
        }
        if source.users.contains_key(self.device.as_str()) {
            return Some(format!("a user has the name of its device {}; rename the connection", self.device));
        }
        let obstacles = OBSTACLES.iter().filter(|(key, values, _)| values.contains(&cluster.setting(key)));
        let commands: Vec<_> = obstacles.map(|(.., command)| *command).collect();
        (!commands.is_empty()).then(|| format!("run {}, and import again", commands.join(" and ")))
    }

    /// An existing bridge is always updated, because its secrets cannot be compared.
    fn plan(&self, cluster: &ClusterState) -> BridgePlan {
        let name = &self.request.name;
        let device = &self.device;
        let mut all = Vec::new();
        if let Some(policy) = self.policy.as_ref().filter(|policy| !cluster.has(policy)) {
            if !cluster.devices.contains_key(device) {
                all.push(Step::CreateDevice { name: device.clone(), labels: LabelTexts::new() });
            }
            all.extend([steps::apply(policy), Step::Fence]);
        }
        let rules = self.rules.iter().cloned().map(Into::into).collect();
        all.push(Step::ConfigureBridge {
            name: name.clone(),
            url: self.request.url().to_owned(),
            topics: self.rules.iter().map(ToString::to_string).collect(),
            options: options::as_flags(&self.options),
            is_new: !cluster.bridges.contains(name),
            request: Box::new((
                v1::ConfigureBridgeRequest { rules, ..self.request.clone() },
                self.options.clone(),
            )),
        });
        if self.policy.is_none() && cluster.policies.contains_key(device) {
            all.extend([Step::DeletePolicy { name: device.clone() }, Step::Fence]);
        }
        BridgePlan { connection: self.connection.clone(), steps: all }
    }
}
