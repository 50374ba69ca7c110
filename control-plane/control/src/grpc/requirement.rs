//! The authorization requirement of each method. A test checks the table against the `.proto` files.

use revoq_api::AdminAction;

/// The kind of caller that a method requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallerRequirement {
    /// Any caller, even without a certificate.
    Anyone,
    Replica,
    Broker,
    /// An administrator who may perform this action.
    May(AdminAction),
}

use CallerRequirement::{Anyone, Broker, Replica};

/// The methods that are not in the table of operations.
const TABLE: &[(&str, CallerRequirement, &[&str])] = &[
    ("revoq.v1.Node", Anyone, &["Join"]),
    ("revoq.v1.Node", Broker, &["Watch", "IssueServerCertificate", "Leave", "ReportExit"]),
    ("revoq.v1.NodeRenewal", Broker, &["Issuers", "Renew", "Confirm"]),
    ("revoq.v1.Lookups", Broker, &["Find", "Register", "VerifyJwts", "RecordUsage"]),
    ("revoq.v1.JwtLogin", Broker, &["Verify"]),
    ("revoq.v1.Enrolment", Broker, &["Enrol", "Issuers"]),
    ("revoq.v1.Messages", Broker, &["Serve", "Resume", "Pages", "Retained", "Statistics"]),
    ("revoq.v1.MessageReads", Broker, &["Read"]),
    ("revoq.v1.Notices", Broker, &["Next"]),
    ("revoq.v1.Tunnels", Broker, &["Offer"]),
    ("revoq.v1.Recovery", Broker, &["Report"]),
    // Callers of these methods authenticate with a shared secret.
    ("revoq.v1.Founding", Anyone, &["Meet", "Admit", "Resize"]),
    ("revoq.v1.Joining", Anyone, &["Invite"]),
    ("revoq.v1.Backups", Anyone, &["TakeBySecret", "AuditBySecret"]),
    ("revoq.v1.Segments", Anyone, &["TakeBySecret"]),
    ("revoq.v1.Raft", Replica, &["Call", "Append", "Snapshot"]),
    ("revoq.v1.Peer", Replica, &["Liaise", "Fence", "Sessions", "RecoverMessages", "Tap"]),
    ("revoq.v1.Peer", Replica, &["Progress", "Brokers", "Features", "Clock", "Disk"]),
    ("revoq.v1.PeerKeys", Replica, &["Store", "Fetch", "Inventory"]),
    ("revoq.v1.ExpiryReports", Broker, &["Report"]),
    ("revoq.v1.ExpiryReports", Replica, &["Collect"]),
    ("revoq.v1.LoadReports", Broker, &["Report"]),
    ("revoq.v1.LoadReports", Replica, &["Collect"]),
    ("revoq.v1.Inquiries", Broker, &["Serve"]),
    ("revoq.v1.Inquiries", Replica, &["Collect"]),
    ("revoq.v1.PublishRelay", Broker, &["Serve"]),
    ("revoq.v1.PublishRelay", Replica, &["Forward"]),
    ("revoq.v1.PeerArchive", Replica, &["Progress", "Find"]),
    ("revoq.v1.PeerResponses", Replica, &["Find"]),
    ("revoq.v1.PeerJwks", Replica, &["ReportUnknownKey"]),
    ("grpc.health.v1.Health", Anyone, &["Check", "List", "Watch"]),
    ("grpc.reflection.v1.ServerReflection", Anyone, &["ServerReflectionInfo"]),
    ("grpc.reflection.v1alpha.ServerReflection", Anyone, &["ServerReflectionInfo"]),
];

/// Returns the requirement for a path `/service/method`, or `None` if there is no such method.
pub(super) fn requirement(path: &str) -> Option<CallerRequirement> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    let listed = TABLE.iter().find(|(name, _, methods)| *name == service && methods.contains(&method));
    listed.map(|(_, requirement, _)| *requirement).or_else(|| {
        let service = service.strip_prefix("revoq.v1.")?;
        let is_named = |action: &&AdminAction| action.name().split_once('.') == Some((service, method));
        let action = *AdminAction::ALL.iter().find(is_named)?;
        Some(if action.is_public() { Anyone } else { CallerRequirement::May(action) })
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn every_grpc_method_has_exactly_one_requirement() -> Result<(), prost::DecodeError> {
        let set = FileDescriptorSet::decode(revoq_proto::FILE_DESCRIPTOR_SET)?;
        let mut wire = BTreeSet::new();
        for file in &set.file {
            // The `Mesh` service is served by broker nodes, to each other.
            for service in file.service.iter().filter(|service| service.name() != "Mesh") {
                for method in &service.method {
                    wire.insert(format!("{}.{}", service.name(), method.name()));
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    assert!(requirement(&path).is_some(), "{path}");
                }
            }
        }
        let listed = TABLE.iter().filter_map(|(service, _, methods)| {
            let service = service.strip_prefix("revoq.v1.")?;
            Some(methods.iter().map(move |method| format!("{service}.{method}")))
        });
        let actions = AdminAction::ALL.iter().map(|action| action.name().to_owned());
        let known: Vec<String> = listed.flatten().chain(actions).collect();
        assert_eq!(known.len(), wire.len(), "each method is listed once");
        assert_eq!(known.into_iter().collect::<BTreeSet<_>>(), wire);
        Ok(())
    }

    #[test]
    fn only_the_listed_methods_allow_anonymous_callers() {
        assert_eq!(requirement("/revoq.v1.Cluster/Root"), Some(Anyone));
        assert_eq!(
            requirement("/revoq.v1.Cluster/Status"),
            Some(CallerRequirement::May(AdminAction::ShowCluster))
        );
        assert_eq!(requirement("/revoq.v1.Cluster/Nothing"), None);
        assert_eq!(requirement("revoq.v1.Cluster/Root"), None);
        let ours = TABLE
            .iter()
            .filter(|(service, required, _)| *required == Anyone && service.starts_with("revoq."));
        let anyone = ours.flat_map(|(service, _, methods)| {
            methods.iter().map(move |method| format!("{service}/{method}"))
        });
        let public = AdminAction::ALL.iter().filter(|action| action.is_public());
        let public = public.map(|action| format!("revoq.v1.{}", action.name().replace('.', "/")));
        let anyone: Vec<_> = public.chain(anyone).collect();
        assert_eq!(
            anyone,
            [
                "revoq.v1.Cluster/Root",
                "revoq.v1.Authorities/Root",
                "revoq.v1.Node/Join",
                "revoq.v1.Founding/Meet",
                "revoq.v1.Founding/Admit",
                "revoq.v1.Founding/Resize",
                "revoq.v1.Joining/Invite",
                "revoq.v1.Backups/TakeBySecret",
                "revoq.v1.Backups/AuditBySecret",
                "revoq.v1.Segments/TakeBySecret"
            ]
        );
    }
}
