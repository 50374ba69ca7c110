//! Checks the dependencies between workspace crates, and their use of restricted libraries.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand};

/// The workspace crates that each crate may depend on. The crates in [`OUTERMOST`] are exempt.
const EDGES: &[(&str, &[&str])] = &[
    ("revoq-limits", &[]),
    ("revoq-mqtt", &[]),
    ("revoq-message", &["revoq-mqtt"]),
    ("revoq-session", &["revoq-limits", "revoq-message", "revoq-mqtt"]),
    ("revoq-routing", &["revoq-mqtt"]),
    (
        "revoq-ordering",
        &["revoq-message", "revoq-message-log", "revoq-mqtt", "revoq-routing", "revoq-session"],
    ),
    ("revoq-overload", &["revoq-limits"]),
    ("revoq-rows", &[]),
    ("revoq-credentials", &["revoq-mqtt", "revoq-rows"]),
    ("revoq-state", &["revoq-limits", "revoq-credentials", "revoq-rows"]),
    (
        "revoq-message-log",
        &["revoq-limits", "revoq-credentials", "revoq-lease", "revoq-message", "revoq-mqtt", "revoq-rows"],
    ),
    (
        "revoq-bridge",
        &[
            "revoq-limits",
            "revoq-credentials",
            "revoq-message",
            "revoq-message-log",
            "revoq-mqtt",
            "revoq-rows",
        ],
    ),
    ("revoq-lease", &["revoq-credentials"]),
    ("revoq-process", &["revoq-proto"]),
    ("revoq-resources", &[]),
    ("revoq-proto", &["revoq-limits", "revoq-credentials"]),
    ("revoq-consensus", &["revoq-proto", "revoq-resources", "revoq-rows"]),
    ("revoq-archive", &["revoq-credentials", "revoq-proto", "revoq-resources", "revoq-rows"]),
    ("revoq-pki", &["revoq-credentials", "revoq-proto", "revoq-rows", "revoq-state"]),
    ("revoq-api", &["revoq-credentials", "revoq-proto", "revoq-rows"]),
    (
        "revoq-integrations",
        &[
            "revoq-limits",
            "revoq-api",
            "revoq-credentials",
            "revoq-message-log",
            "revoq-mqtt",
            "revoq-pki",
            "revoq-proto",
            "revoq-rows",
            "revoq-state",
        ],
    ),
    (
        "revoq-replica",
        &[
            "revoq-limits",
            "revoq-api",
            "revoq-archive",
            "revoq-bridge",
            "revoq-consensus",
            "revoq-credentials",
            "revoq-integrations",
            "revoq-lease",
            "revoq-message-log",
            "revoq-mqtt",
            "revoq-pki",
            "revoq-proto",
            "revoq-resources",
            "revoq-rows",
            "revoq-state",
        ],
    ),
    (
        "revoq-operations",
        &[
            "revoq-limits",
            "revoq-api",
            "revoq-archive",
            "revoq-consensus",
            "revoq-credentials",
            "revoq-integrations",
            "revoq-lease",
            "revoq-message-log",
            "revoq-mqtt",
            "revoq-pki",
            "revoq-proto",
            "revoq-replica",
            "revoq-rows",
            "revoq-state",
        ],
    ),
    ("revoq-web", &["revoq-api", "revoq-credentials", "revoq-proto"]),
    (
        "revoq-control",
        &[
            "revoq-limits",
            "revoq-api",
            "revoq-archive",
            "revoq-consensus",
            "revoq-credentials",
            "revoq-operations",
            "revoq-pki",
            "revoq-process",
            "revoq-proto",
            "revoq-replica",
            "revoq-resources",
            "revoq-rows",
            "revoq-state",
            "revoq-web",
        ],
    ),
    (
        "revoq-admin",
        &["revoq-limits", "revoq-api", "revoq-archive", "revoq-credentials", "revoq-process", "revoq-proto"],
    ),
    (
        "revoq-broker",
        &[
            "revoq-limits",
            "revoq-credentials",
            "revoq-lease",
            "revoq-message",
            "revoq-mqtt",
            "revoq-ordering",
            "revoq-overload",
            "revoq-process",
            "revoq-proto",
            "revoq-resources",
            "revoq-routing",
            "revoq-session",
            "revoq-message-log",
        ],
    ),
    ("revoq-local", &["revoq-broker", "revoq-control", "revoq-process", "revoq-proto"]),
];

/// The test and benchmark crates. They may depend on any crate, and no other crate depends on them.
const OUTERMOST: &[&str] = &["revoq-benches", "revoq-simulation", "revoq-tests"];

/// Libraries that only the listed crates, and those in [`OUTERMOST`], may use.
const RESTRICTED_LIBRARIES: &[(&str, &[&str])] = &[
    ("object_store", &["revoq-archive"]),
    ("openraft", &["revoq-consensus"]),
    ("reqwest", &["revoq-integrations"]),
    ("rocksdb", &["revoq-consensus"]),
    ("rustls", &["revoq-broker", "revoq-control", "revoq-integrations"]),
    ("tokio-rustls", &["revoq-broker", "revoq-control", "revoq-integrations"]),
    (
        "tonic",
        &[
            "revoq-admin",
            "revoq-api",
            "revoq-broker",
            "revoq-consensus",
            "revoq-control",
            "revoq-local",
            "revoq-operations",
            "revoq-proto",
            "revoq-replica",
        ],
    ),
    ("quinn", &["revoq-broker"]),
    ("tokio-tungstenite", &["revoq-broker"]),
    ("tungstenite", &["revoq-broker"]),
];

/// Crates that use no sockets, files, threads, clocks or randomness.
const SANS_IO: &[&str] = &[
    "revoq-bridge",
    "revoq-credentials",
    "revoq-lease",
    "revoq-limits",
    "revoq-message",
    "revoq-mqtt",
    "revoq-ordering",
    "revoq-overload",
    "revoq-routing",
    "revoq-rows",
    "revoq-session",
    "revoq-state",
    "revoq-message-log",
];
/// Libraries that sans-IO crates must not use.
const IO_LIBRARIES: &[&str] =
    &["futures-util", "mio", "rand", "rustix", "socket2", "tokio", "tokio-util", "tonic"];

/// Libraries that must not appear anywhere in the dependency graph.
const BANNED: &[&str] = &["native-tls", "openssl", "openssl-sys", "ring"];

fn metadata() -> Metadata {
    MetadataCommand::new()
        .manifest_path(super::root().join("Cargo.toml"))
        .other_options(vec!["--locked".into(), "--filter-platform".into(), "x86_64-unknown-linux-gnu".into()])
        .exec()
        .expect("cargo metadata reads the workspace")
}

/// Maps each workspace crate to its dependencies, excluding dev-dependencies and build dependencies.
fn dependencies(metadata: &Metadata) -> BTreeMap<String, BTreeSet<String>> {
    metadata
        .workspace_packages()
        .into_iter()
        .map(|package| {
            let uses = package
                .dependencies
                .iter()
                .filter(|dependency| dependency.kind == DependencyKind::Normal)
                .map(|dependency| dependency.name.clone())
                .collect();
            (package.name.to_string(), uses)
        })
        .collect()
}

#[test]
fn workspace_crates_use_only_their_allowed_dependencies() {
    for (name, uses) in dependencies(&metadata()) {
        let ours = uses.iter().filter(|used| used.starts_with("revoq-"));
        if OUTERMOST.contains(&name.as_str()) {
            continue;
        }
        let allowed = EDGES.iter().find(|(of, _)| *of == name).map(|(_, allowed)| *allowed);
        let allowed = allowed.unwrap_or_else(|| panic!("add a row for {name} to EDGES"));
        for used in ours {
            assert!(allowed.contains(&used.as_str()), "{name} may not use {used}");
        }
    }
}

#[test]
fn restricted_libraries_are_used_only_by_the_listed_crates() {
    for (name, uses) in dependencies(&metadata()) {
        if OUTERMOST.contains(&name.as_str()) {
            continue;
        }
        for (library, allowed) in RESTRICTED_LIBRARIES {
            assert!(
                !uses.contains(*library) || allowed.contains(&name.as_str()),
                "{name} may not use {library}: only {allowed:?} may"
            );
        }
    }
}

#[test]
fn sans_io_crates_use_no_io_libraries() {
    let dependencies = dependencies(&metadata());
    for name in SANS_IO {
        for used in IO_LIBRARIES {
            assert!(!dependencies[*name].contains(*used), "{name} is sans-IO and may not use {used}");
        }
    }
    let clippy_config = |name: &str| {
        let control_plane = [
            "revoq-bridge",
            "revoq-credentials",
            "revoq-lease",
            "revoq-limits",
            "revoq-rows",
            "revoq-message-log",
            "revoq-state",
        ];
        let directory = if control_plane.contains(&name) { "control-plane" } else { "broker-node" };
        let file = super::root().join(directory).join(&name["revoq-".len()..]).join("clippy.toml");
        std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
    };
    let expected = clippy_config(SANS_IO[0]);
    for used in ["Instant::now", "SystemTime::now", "std::net", "std::fs", "std::thread"] {
        assert!(expected.contains(used), "clippy.toml of sans-IO crates does not forbid {used}");
    }
    for name in SANS_IO {
        assert_eq!(
            clippy_config(name),
            expected,
            "{name}: its clippy.toml differs from that of {}",
            SANS_IO[0]
        );
    }
}

/// Uses `cargo tree`, because `cargo metadata` also lists optional dependencies that are disabled.
fn packages_in_graph(selection: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--prefix", "none", "--format", "{p}"])
        .args(selection)
        .current_dir(super::root())
        .output()
        .expect("cargo lists the graph");
    assert!(output.status.success(), "cargo tree: {}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).expect("names are UTF-8");
    text.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

/// Selects only `revoq-web`, because the rest of the workspace enables the feature `grpc`.
#[test]
fn web_depends_on_neither_tonic_nor_the_replica() {
    let packages = packages_in_graph(&["--package", "revoq-web", "--edges", "normal"]);
    assert!(packages.contains("revoq-api"), "the graph was not read: {packages:?}");
    for banned in ["tonic", "revoq-replica"] {
        assert!(!packages.contains(banned), "see cargo tree -p revoq-web -e normal -i {banned}");
    }
}

/// Otherwise every edit to the state machine would rebuild them.
#[test]
fn neither_the_broker_nor_the_cli_depends_on_the_state_machine() {
    for package in ["revoq-admin", "revoq-broker", "revoq-web"] {
        let packages = packages_in_graph(&["--package", package, "--edges", "normal,build"]);
        assert!(packages.contains("revoq-credentials"), "the graph was not read: {packages:?}");
        assert!(!packages.contains("revoq-state"), "see cargo tree -p {package} -e normal -i revoq-state");
    }
}

#[test]
fn aws_lc_rs_is_used_and_no_banned_library_is() {
    let packages = packages_in_graph(&["--workspace", "--edges", "normal,build,dev"]);
    assert!(packages.contains("aws-lc-rs"), "the graph was not read: {packages:?}");
    for banned in BANNED {
        assert!(!packages.contains(*banned), "{banned} is in the graph: cargo tree -i {banned}");
    }
}

#[test]
fn all_dependencies_come_from_a_registry() {
    for package in metadata().packages {
        let Some(source) = package.source else { continue };
        assert!(source.repr.starts_with("registry+"), "{} comes from {source}", package.name);
    }
}
