//! Checks the registry of limits, so that no limit is added without deciding whether one tenant can use it up.
//!
//! `nodes.txt` and `replicas.txt` have a row for each constant that ends in `// limit:`, for each configuration key
//! that sets a limit, and for each file that creates a semaphore or defines a cache. A row is `NAME | KIND`, followed
//! by the columns of its kind. `NAME` is a key, or `crate/module::IDENTIFIER` for any identifier in that file.
//!
//! | Kind | The limit applies to | Further columns |
//! |---|---|---|
//! | `client` | One client, request or object. Timeouts belong here | |
//! | `tenant` | Each tenant separately | |
//! | `cluster` | Nodes, cluster administrators, or the cluster's own work | |
//! | `queue` | All tenants, who wait in order for work of bounded length | Why nobody starves |
//! | `cache` | All tenants, but a miss only costs time | The cost of a miss |
//! | `anonymous` | Peers whose tenant is not known yet | The protection |
//! | `shared` | All tenants, who are refused or lose data when it is used up | The protection, and `FILE.rs::TEST` |
//!
//! The test of a `shared` limit exhausts it as one tenant, and then uses it as another.
//!
//! Each `client` and `tenant` limit also has a row in `costs.txt`, which says how the work grows up to that limit.
//!
//! | Kind | The limit | Further columns |
//! |---|---|---|
//! | `test` | Bounds a loop | `FILE.rs::TEST`, which counts steps or allocations at n and at 10 n, for each limit that it meets there |
//! | `flat` | Bounds no loop | The reason |
//! | `time` | Is a duration | |

use std::collections::{BTreeMap, BTreeSet};

use super::conformance::has_test;
use super::manual::page;
use super::root;
use super::sources::{read, tracked};

/// One registry, and where its limits are declared.
struct Registry {
    file: &'static str,
    directories: &'static [&'static str],
    /// The reference pages that list the configuration keys.
    pages: &'static [&'static str],
    is_limit: fn(&str) -> bool,
}

const REGISTRIES: [Registry; 2] = [
    Registry {
        file: "nodes.txt",
        directories: &["broker-node"],
        pages: &["reference/limits.md", "reference/revoq-broker.md"],
        is_limit: |key| key.ends_with("_max"),
    },
    Registry {
        file: "replicas.txt",
        directories: &["control-plane", "proto"],
        pages: &["reference/revoq-control.md"],
        is_limit: |key| key.starts_with("limits."),
    },
];

/// Returns the columns after the name, by name.
fn rows(file: &str) -> BTreeMap<String, Vec<String>> {
    let text = read(&root().join("tests/tidy/limits").join(file));
    let mut rows = BTreeMap::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let mut columns = line.split('|').map(|column| column.trim().to_owned());
        let name = columns.next().expect("a line has a first column");
        assert!(rows.insert(name, columns.collect()).is_none(), "{file}: repeated: {line}");
    }
    rows
}

fn is_test(test: &str) -> bool {
    let (file, name) = test.split_once("::").unwrap_or_default();
    root().join(file).is_file() && has_test(&root().join(file), name)
}

impl Registry {
    fn keys(&self) -> BTreeSet<String> {
        let pages: Vec<_> = self.pages.iter().map(|name| page(name)).collect();
        let blocks = pages.iter().flat_map(|page| page.split("\n\n"));
        let rows = blocks.filter(|block| block.starts_with("| Key | Default |")).flat_map(str::lines);
        let keys = rows.filter_map(|row| row.split('`').nth(1));
        keys.filter(|key| (self.is_limit)(key)).map(str::to_owned).collect()
    }

    /// The text of each source file without its tests, by `crate/module`.
    fn modules(&self) -> BTreeMap<String, String> {
        let mut modules = BTreeMap::new();
        for path in tracked(&[".rs"]) {
            let name = path.strip_prefix(root()).expect("it is in the repository").to_string_lossy();
            let Some((directory, module)) = name.trim_end_matches(".rs").split_once("/src/") else {
                continue;
            };
            if self.directories.iter().any(|own| directory.starts_with(own)) {
                let module = format!("{}/{module}", directory.rsplit('/').next().unwrap_or(directory));
                let text = read(&path);
                let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
                let module = module.trim_end_matches("/mod").trim_end_matches("/lib");
                modules.insert(module.to_owned(), code.to_owned());
            }
        }
        modules
    }
}

/// The names of the constants that end in `// limit:`.
fn marked_constants(code: &str) -> impl Iterator<Item = &str> {
    let marks = code.match_indices("; // limit:");
    marks.filter_map(|(end, _)| code[..end].rsplit_once("const ")?.1.split(':').next())
}

fn has_semaphore_or_cache(code: &str) -> bool {
    let mut structs = code.split("struct ").filter_map(|rest| rest.split([' ', '<', '(']).next());
    code.contains("Semaphore::new") || structs.any(|name| name.ends_with("Cache"))
}

#[test]
fn each_limit_has_a_row_and_each_row_a_limit() {
    let mut faults = Vec::new();
    for registry in &REGISTRIES {
        let rows = rows(registry.file);
        let modules = registry.modules();
        let mut required = registry.keys();
        for (module, code) in &modules {
            let prefix = format!("{module}::");
            required.extend(marked_constants(code).map(|name| format!("{prefix}{name}")));
            if has_semaphore_or_cache(code) && !rows.keys().any(|name| name.starts_with(&prefix)) {
                faults.push(format!("{}: add a row for the semaphore or cache in {module}", registry.file));
            }
        }
        let is_in_code = |name: &str| {
            let (module, identifier) = name.split_once("::").unwrap_or_default();
            modules.get(module).is_some_and(|code| code.contains(identifier))
        };
        let missing = required.iter().filter(|name| !rows.contains_key(*name));
        faults.extend(missing.map(|name| format!("{}: add a row for {name}", registry.file)));
        let stale = rows.keys().filter(|name| !required.contains(*name) && !is_in_code(name));
        faults.extend(stale.map(|name| format!("{}: there is no limit {name}", registry.file)));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn each_limit_that_tenants_share_has_its_protection_and_test() {
    let mut faults = Vec::new();
    for registry in &REGISTRIES {
        for (name, columns) in rows(registry.file) {
            let fault = match columns.iter().map(String::as_str).collect::<Vec<_>>()[..] {
                ["client" | "tenant" | "cluster"] => continue,
                ["queue" | "cache" | "anonymous", reason] if !reason.is_empty() => continue,
                ["shared", protection, test] if !protection.is_empty() && is_test(test) => continue,
                ["shared", _, _] => "needs its protection, and a test that exists",
                _ => "needs a kind and its columns: see tests/tidy/limits/mod.rs",
            };
            faults.push(format!("{}: {name} {fault}", registry.file));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn each_limit_of_a_client_or_tenant_has_its_cost() {
    let limits: BTreeMap<_, _> = REGISTRIES.iter().flat_map(|registry| rows(registry.file)).collect();
    let costs = rows("costs.txt");
    let needs_cost = |(name, columns): &(&String, &Vec<String>)| {
        matches!(columns.first().map(String::as_str), Some("client" | "tenant")) && !costs.contains_key(*name)
    };
    let mut faults: Vec<_> =
        limits.iter().filter(needs_cost).map(|(name, _)| format!("add a row for {name}")).collect();
    for (name, columns) in &costs {
        match columns.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            _ if !limits.contains_key(name) => faults.push(format!("there is no limit {name}")),
            ["test", ref tests @ ..] if !tests.is_empty() && tests.iter().copied().all(is_test) => {}
            ["flat", reason] if !reason.is_empty() => {}
            ["time"] => {}
            _ => faults.push(format!("{name} needs a kind, and its reason or tests that exist")),
        }
    }
    assert!(faults.is_empty(), "costs.txt:\n{}", faults.join("\n"));
}
