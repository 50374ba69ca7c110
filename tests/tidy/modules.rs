//! Checks the dependencies between the top-level modules of each crate, to prevent import cycles.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use syn::visit::Visit;
use syn::{Attribute, ItemMod, ItemUse, UseTree};

use super::root;
use super::sources::{read, tracked};

/// The modules that each module of `revoq-broker` may use. Every module is listed after its dependencies.
const EDGES: &[(&str, &[&str])] = &[
    ("pool", &[]),
    ("cache", &["pool"]),
    ("clock", &[]),
    ("error", &[]),
    ("scram", &[]),
    ("config", &["error", "scram"]),
    ("identity", &["clock", "config", "error"]),
    ("scheduler", &[]),
    ("overload", &["clock", "scheduler"]),
    ("batcher", &["overload"]),
    ("gate", &[]),
    ("mailbox", &[]),
    ("history", &["config"]),
    ("lookup", &["batcher", "cache", "config", "history", "overload", "pool"]),
    ("registry", &["gate", "history", "lookup", "mailbox", "scheduler"]),
    ("passwords", &["cache", "clock", "lookup", "overload"]),
    ("access", &["cache", "clock", "config", "gate", "history", "lookup", "passwords", "pool", "registry"]),
    ("metrics", &["gate"]),
    (
        "transport",
        &[
            "cache",
            "clock",
            "config",
            "error",
            "history",
            "metrics",
            "overload",
            "pool",
            "registry",
            "scheduler",
        ],
    ),
    ("receive_progress", &[]),
    ("mesh", &["clock", "config", "error", "metrics", "pool", "receive_progress", "scheduler"]),
    ("router", &["clock", "config", "gate", "mailbox", "mesh", "metrics", "pool", "registry", "scheduler"]),
    (
        "log_client",
        &[
            "batcher",
            "clock",
            "gate",
            "mesh",
            "metrics",
            "overload",
            "pool",
            "receive_progress",
            "registry",
            "router",
            "scheduler",
        ],
    ),
    (
        "sessions",
        &["access", "clock", "gate", "log_client", "lookup", "mesh", "metrics", "pool", "registry", "router"],
    ),
    (
        "connection",
        &[
            "access",
            "clock",
            "config",
            "gate",
            "history",
            "log_client",
            "lookup",
            "metrics",
            "overload",
            "passwords",
            "pool",
            "registry",
            "scheduler",
            "scram",
            "sessions",
            "transport",
        ],
    ),
    (
        "listeners",
        &["clock", "config", "connection", "error", "metrics", "overload", "scheduler", "transport"],
    ),
    (
        "watch",
        &[
            "access",
            "clock",
            "error",
            "gate",
            "history",
            "log_client",
            "mesh",
            "metrics",
            "receive_progress",
            "registry",
            "router",
            "sessions",
            "transport",
        ],
    ),
    (
        "node",
        &[
            "access",
            "clock",
            "config",
            "connection",
            "gate",
            "history",
            "listeners",
            "log_client",
            "lookup",
            "mesh",
            "metrics",
            "overload",
            "passwords",
            "pool",
            "registry",
            "router",
            "scheduler",
            "sessions",
            "transport",
        ],
    ),
    (
        "broker",
        &[
            "config",
            "error",
            "identity",
            "listeners",
            "mesh",
            "node",
            "overload",
            "router",
            "transport",
            "watch",
        ],
    ),
];

const STATE: &str = "control-plane/state/src";
/// The modules of the state machine. Each may use only earlier ones. A submodule can have a place of its own.
const STATE_ORDER: &str = "error limits origin keys read format counts signature_cache transaction \
    audit tenants cluster policies sso webhooks recovery authorities certificates logins bridges revocation \
    admission command plan recovery::reports lifecycle recovery::apply recovery::replay formats apply crl_import low_disk query";
/// The modules that may use a later one.
const STATE_EXCEPTIONS: &[(&str, &str)] = &[
    // A change can cause another, whose audit entry records a command for a replay.
    ("transaction", "command"),
    // A new or denied credential may have had a row in a lost history, and recording such a row is an ordinary change.
    ("lifecycle", "recovery::apply"),
    // Within one command, a replica must still write the rows of every older format.
    ("lifecycle", "formats"),
    ("recovery::apply", "formats"),
];
/// The modules of each subject. None may use a later one, of any subject.
const LAYERS: &[&str] = &["rows", "command", "keys", "query", "apply"];

/// The crate roots of the library and the binary. Their declarations and re-exports are not dependencies.
const ROOTS: &[&str] = &["lib", "main"];

/// The top-level modules that one file uses, excluding its tests.
struct ModuleDependencies {
    /// The module's path from the crate root.
    place: Vec<String>,
    /// The names that the file uses from the crate root.
    used: BTreeSet<String>,
    /// The paths from the crate root that the file uses.
    paths: BTreeSet<Vec<String>>,
}

impl ModuleDependencies {
    /// Returns `None` if the file contains only tests.
    fn from_file(source: &Path, file: &Path) -> Option<ModuleDependencies> {
        let module = file.strip_prefix(source).expect("the file is in the source tree").with_extension("");
        let mut place: Vec<String> =
            module.iter().map(|name| name.to_str().expect("names are UTF-8").to_owned()).collect();
        place.pop_if(|name| name == "mod");
        if place.iter().any(|name| ["tests", "fixture"].contains(&name.as_str()) || name.ends_with("_test")) {
            return None;
        }
        let mut uses = ModuleDependencies { place, used: BTreeSet::new(), paths: BTreeSet::new() };
        uses.visit_file(&syn::parse_file(&read(file)).expect("the file parses"));
        Some(uses)
    }

    fn record_path(&mut self, path: &[String]) {
        let ups = path.iter().take_while(|name| *name == "super").count();
        let in_root = match path.first().map(String::as_str) {
            Some("crate") => path.get(1),
            Some("super") if ups >= self.place.len() => path.get(ups),
            _ => None,
        };
        self.used.extend(in_root.cloned());
        if ups > 0 {
            self.paths.insert([&self.place[..self.place.len().saturating_sub(ups)], &path[ups..]].concat());
        } else if path[0] == "crate" || (path.len() > 1 && self.paths.contains(&path[..1])) {
            self.paths.insert(path[usize::from(path[0] == "crate")..].to_vec());
        }
    }

    fn record_use_tree(&mut self, path: &mut Vec<String>, tree: &UseTree) {
        match tree {
            UseTree::Path(inner) => {
                path.push(inner.ident.to_string());
                self.record_use_tree(path, &inner.tree);
                path.pop();
            }
            UseTree::Group(group) => group.items.iter().for_each(|tree| self.record_use_tree(path, tree)),
            UseTree::Name(name) => self.record_path(&[&path[..], &[name.ident.to_string()]].concat()),
            UseTree::Rename(name) => self.record_path(&[&path[..], &[name.ident.to_string()]].concat()),
            UseTree::Glob(_) => self.record_path(&[&path[..], &["*".to_owned()]].concat()),
        }
    }
}

impl<'ast> Visit<'ast> for ModuleDependencies {
    fn visit_item_mod(&mut self, item: &'ast ItemMod) {
        if !is_for_tests(&item.attrs) {
            self.place.push(item.ident.to_string());
            syn::visit::visit_item_mod(self, item);
            self.place.pop();
        }
    }

    fn visit_item_use(&mut self, item: &'ast ItemUse) {
        if !is_for_tests(&item.attrs) {
            self.record_use_tree(&mut Vec::new(), &item.tree);
        }
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let names: Vec<String> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        self.record_path(&names);
        syn::visit::visit_path(self, path);
    }
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        attribute.path().is_ident("cfg")
            && attribute.parse_args::<syn::Ident>().is_ok_and(|condition| condition == "test")
    })
}

#[test]
fn broker_modules_use_only_their_allowed_dependencies() {
    let source = root().join("broker-node/broker/src");
    let files = tracked(&[".rs"]).into_iter().filter(|path| path.starts_with(&source));
    let all: Vec<ModuleDependencies> =
        files.filter_map(|file| ModuleDependencies::from_file(&source, &file)).collect();
    assert!(all.len() > 50, "the sources were not found");
    for ModuleDependencies { place, used, .. } in &all {
        let module = place.first().expect("a file is a module");
        if ROOTS.contains(&module.as_str()) {
            continue;
        }
        let allowed = EDGES.iter().find(|(of, _)| of == module).map(|(_, allowed)| *allowed);
        let allowed = allowed.unwrap_or_else(|| panic!("add a row for {module} to EDGES"));
        for other in used.iter().filter(|other| *other != module) {
            assert!(allowed.contains(&other.as_str()), "{} may not use crate::{other}", place.join("::"));
        }
    }
}

/// Maps each name that the crate root imports to the module that it comes from.
fn root_imports(source: &Path) -> BTreeMap<String, String> {
    fn names(tree: &UseTree) -> Vec<String> {
        match tree {
            UseTree::Path(inner) => names(&inner.tree),
            UseTree::Group(group) => group.items.iter().flat_map(names).collect(),
            UseTree::Name(name) => vec![name.ident.to_string()],
            UseTree::Rename(name) => vec![name.rename.to_string()],
            UseTree::Glob(_) => Vec::new(),
        }
    }
    let mut imports = BTreeMap::new();
    for item in syn::parse_file(&read(&source.join("lib.rs"))).expect("the file parses").items {
        if let syn::Item::Use(ItemUse { tree: UseTree::Path(path), .. }) = item {
            imports.extend(names(&path.tree).into_iter().map(|name| (name, path.ident.to_string())));
        }
    }
    imports
}

/// Returns the top-level modules that are part of a cycle, or depend on one.
fn cyclic_modules(source: &Path, files: &[PathBuf]) -> Vec<String> {
    let imports = root_imports(source);
    let mut graph = BTreeMap::<String, BTreeSet<String>>::new();
    let files = files.iter().filter(|path| path.starts_with(source));
    for ModuleDependencies { place, used, .. } in
        files.filter_map(|file| ModuleDependencies::from_file(source, file))
    {
        let used = used.into_iter().map(|name| imports.get(&name).cloned().unwrap_or(name));
        graph.entry(place[0].clone()).or_default().extend(used.filter(|other| *other != place[0]));
    }
    while let Some((leaf, _)) =
        graph.iter().find(|(_, used)| used.iter().all(|other| !graph.contains_key(other)))
    {
        graph.remove(&leaf.clone());
    }
    graph.into_keys().collect()
}

#[test]
fn top_level_modules_form_no_cycle() {
    let files = tracked(&[".rs"]);
    let libraries = files.iter().filter(|path| path.ends_with("src/lib.rs"));
    let sources: Vec<&Path> = libraries.filter_map(|path| path.parent()).collect();
    assert!(sources.len() > 15, "the sources were not found");
    for source in sources.into_iter().filter(|source| !source.ends_with(STATE)) {
        let cyclic = cyclic_modules(source, &files);
        assert!(cyclic.is_empty(), "{}: there is a cycle among {cyclic:?}", source.display());
    }
}

#[test]
fn modules_are_listed_after_their_dependencies() {
    for (row, (module, allowed)) in EDGES.iter().enumerate() {
        for other in *allowed {
            let is_above = EDGES[..row].iter().any(|(above, _)| above == other);
            assert!(is_above, "{module} may use {other}, which is not listed before it in EDGES");
        }
    }
}

#[test]
fn modules_of_the_state_machine_use_only_earlier_ones() {
    let source = root().join(STATE);
    let order = Vec::from_iter(STATE_ORDER.split(' '));
    let rank = |path: &[String]| {
        let find = |length| {
            order.iter().position(|name| path.get(..length).is_some_and(|of| of.join("::") == *name))
        };
        find(2).or_else(|| find(1))
    };
    let mut unused = STATE_EXCEPTIONS.to_vec();
    for file in tracked(&[".rs"]).iter().filter(|path| path.starts_with(&source)) {
        let Some(ModuleDependencies { place, paths, .. }) = ModuleDependencies::from_file(&source, file)
        else {
            continue;
        };
        if ["lib", "model"].contains(&place[0].as_str()) {
            continue;
        }
        let own = rank(&place).unwrap_or_else(|| panic!("add {} to STATE_ORDER", place[0]));
        for path in paths.iter().filter(|path| !path.is_empty()) {
            let used =
                rank(path).unwrap_or_else(|| panic!("{}: import {path:?} from its subject", file.display()));
            let edge = (order[own], order[used]);
            assert!(
                used <= own || STATE_EXCEPTIONS.contains(&edge),
                "{} may not use {path:?}",
                file.display()
            );
            unused.retain(|exception| *exception != edge);
        }
    }
    assert!(unused.is_empty(), "remove {unused:?} from STATE_EXCEPTIONS");
}

#[test]
fn layers_of_the_state_machine_use_only_earlier_layers() {
    let source = root().join(STATE);
    let mut checked = 0;
    for file in tracked(&[".rs"]) {
        let Ok(module) = file.strip_prefix(&source).map(|path| path.with_extension("")) else { continue };
        let layer = module.iter().skip(1).find_map(|name| LAYERS.iter().position(|layer| name == *layer));
        let Some(layer) = layer else { continue };
        for line in read(&file).lines().filter(|line| !line.trim_start().starts_with("//")) {
            let mut paths = line.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
            let is_later = |name: &str| LAYERS[layer + 1..].contains(&name);
            let later = paths.find(|path| path.rsplit("::").skip(1).any(is_later));
            assert_eq!(later, None, "{}", file.display());
        }
        checked += 1;
    }
    assert!(checked > 50, "the sources were not found");
}

/// The subjects share one key space.
#[test]
fn each_table_of_the_state_machine_has_its_own_documented_prefix() {
    let source = root().join(STATE);
    let mut prefixes = BTreeSet::new();
    for file in tracked(&["/keys.rs"]).iter().filter(|path| path.starts_with(&source)) {
        let text = read(file);
        let literals = text.split('"').skip(1).step_by(2);
        for prefix in literals.filter(|literal| literal.len() == 2) {
            assert!(prefixes.insert(prefix.to_owned()), "{}: {prefix} is taken", file.display());
            assert!(text.contains(&format!("//! | `{prefix}` |")), "{}: document {prefix}", file.display());
        }
    }
    assert!(prefixes.len() > 50, "the keys were not found");
}
