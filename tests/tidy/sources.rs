//! Checks the source files for long functions, unfinished work, forbidden imports and unused files.

use std::path::{Path, PathBuf};
use std::process::Command;

use syn::spanned::Spanned;
use syn::visit::Visit;

/// Statements and match arms, at any depth.
const FUNCTION_STATEMENTS_MAX: usize = 70;

/// Returns the files that git tracks or would track and whose names end with one of `endings`.
pub(crate) fn tracked(endings: &[&str]) -> Vec<PathBuf> {
    let root = super::root();
    let output = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(&root)
        .output()
        .expect("git lists the files");
    assert!(output.status.success(), "git ls-files: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout)
        .expect("names are UTF-8")
        .lines()
        .filter(|name| endings.iter().any(|ending| name.ends_with(ending)))
        .map(|name| root.join(name))
        .filter(|path| path.is_file())
        .collect()
}

pub(crate) fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Finds long functions, tuple parameters, and statements that bind several unrelated values.
#[derive(Default)]
struct StyleChecker {
    statements: usize,
    /// With their line numbers.
    problems: Vec<(usize, String)>,
}

impl StyleChecker {
    fn report(&mut self, item: &impl Spanned, problem: &str) {
        self.problems.push((item.span().start().line, problem.to_owned()));
    }

    fn check_function(&mut self, signature: &syn::Signature, body: &syn::Block) {
        self.visit_signature(signature);
        let outer = std::mem::take(&mut self.statements);
        self.visit_block(body);
        let statements = std::mem::replace(&mut self.statements, outer);
        if statements > FUNCTION_STATEMENTS_MAX {
            self.report(signature, &format!("{statements} statements: split the function"));
        }
    }
}

/// Whether the type is a tuple, also behind a reference or in an `Option`. The elements of a collection may be tuples.
fn is_tuple(of: &syn::Type) -> bool {
    match of {
        syn::Type::Tuple(tuple) => tuple.elems.len() > 1,
        syn::Type::Reference(reference) => is_tuple(&reference.elem),
        syn::Type::Path(path) => path.path.segments.iter().any(|segment| match &segment.arguments {
            syn::PathArguments::AngleBracketed(generics) if segment.ident == "Option" => {
                matches!(generics.args.first(), Some(syn::GenericArgument::Type(inner)) if is_tuple(inner))
            }
            _ => false,
        }),
        _ => false,
    }
}

impl<'ast> Visit<'ast> for StyleChecker {
    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        self.check_function(&item.sig, &item.block);
    }

    fn visit_impl_item_fn(&mut self, item: &'ast syn::ImplItemFn) {
        self.check_function(&item.sig, &item.block);
    }

    fn visit_signature(&mut self, signature: &'ast syn::Signature) {
        for parameter in &signature.inputs {
            if let syn::FnArg::Typed(typed) = parameter
                && is_tuple(&typed.ty)
            {
                self.report(parameter, "a tuple parameter: use separate parameters, or a named struct");
            }
        }
    }

    fn visit_stmt(&mut self, statement: &'ast syn::Stmt) {
        self.statements += 1;
        if let syn::Stmt::Local(syn::Local { pat: syn::Pat::Tuple(_), init: Some(init), .. }) = statement
            && matches!(*init.expr, syn::Expr::Tuple(_))
            && init.diverge.is_none()
        {
            self.report(statement, "several bindings: use a statement for each");
        }
        syn::visit::visit_stmt(self, statement);
    }

    fn visit_expr_assign(&mut self, assignment: &'ast syn::ExprAssign) {
        if let (syn::Expr::Tuple(_), syn::Expr::Tuple(_)) = (&*assignment.left, &*assignment.right) {
            self.report(assignment, "several assignments: use a statement for each");
        }
        syn::visit::visit_expr_assign(self, assignment);
    }

    fn visit_arm(&mut self, arm: &'ast syn::Arm) {
        self.statements += 1;
        syn::visit::visit_arm(self, arm);
    }
}

#[test]
fn functions_are_short_without_packing_values_into_tuples() {
    let mut problems = Vec::new();
    for path in tracked(&[".rs"]) {
        let parsed =
            syn::parse_file(&read(&path)).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let mut checker = StyleChecker::default();
        checker.visit_file(&parsed);
        problems.extend(
            checker.problems.iter().map(|(line, problem)| format!("{}:{line}: {problem}", path.display())),
        );
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn the_style_check_reports_each_kind_of_violation() {
    let repeated = |statements| format!("fn f() {{ {} }}", "g();".repeat(statements));
    let cases = [
        ("fn f(pair: (u8, u8)) {}", 1),
        ("impl S { fn f(&self, pair: &(u8, u8)) {} }", 1),
        ("trait T { fn f(pair: Option<&(u8, u8)>); }", 1),
        ("fn f() { let (a, b) = (1, 2); }", 1),
        ("fn f() { (a, b) = (1, 2); }", 1),
        (&repeated(FUNCTION_STATEMENTS_MAX + 1), 1),
        (&repeated(FUNCTION_STATEMENTS_MAX), 0),
        ("fn f(pairs: &[(u8, u8)]) { let (a, b) = g(); }", 0),
    ];
    for (source, expected) in cases {
        let mut checker = StyleChecker::default();
        checker.visit_file(&syn::parse_file(source).expect("the case is Rust"));
        assert_eq!(checker.problems.len(), expected, "{source}: {:?}", checker.problems);
    }
}

#[test]
fn no_unfinished_work_is_marked() {
    // Each marker is split in two, so that this file does not match.
    let leftovers = [
        concat!("FIX", "ME"),
        concat!("TO", "DO"),
        concat!("todo", "!("),
        concat!("unimplemented", "!("),
        concat!("#[ig", "nore"),
    ];
    for path in tracked(&[".rs", ".proto", ".sh", ".toml", "run", "up"]) {
        for (number, line) in read(&path).lines().enumerate() {
            for leftover in leftovers {
                assert!(!line.contains(leftover), "{}:{}: {leftover}", path.display(), number + 1);
            }
        }
    }
}

/// A run must depend only on its seed. Only `runner.rs`, which reports the elapsed time, may read a clock.
#[test]
fn the_simulation_is_sans_io() {
    let forbidden =
        ["tokio", "std::thread", "std::net", "std::fs", "HashMap", "HashSet", "SystemTime", "Instant::now"];
    let simulation = super::root().join("tests/simulation");
    let files: Vec<PathBuf> =
        tracked(&[".rs"]).into_iter().filter(|path| path.starts_with(&simulation)).collect();
    assert!(files.len() > 20, "{files:?}");
    for path in files.iter().filter(|path| !path.ends_with("runner.rs")) {
        let text = read(path);
        let found = forbidden.iter().find(|used| text.contains(**used));
        assert!(found.is_none(), "{}: {found:?}", path.display());
    }
}

/// Administrative operations must be independent of the API that invokes them. gRPC is only one of several.
#[test]
fn operations_use_no_transport_types() {
    let operations = super::root().join("control-plane/operations/src/admin");
    let files: Vec<PathBuf> =
        tracked(&[".rs"]).into_iter().filter(|path| path.starts_with(&operations)).collect();
    assert!(files.len() > 20, "{files:?}");
    for path in files {
        for name in ["tonic::Request", "tonic::Response", "tonic::metadata", "Request<", "axum"] {
            assert!(!read(&path).contains(name), "{}: {name} belongs in a transport", path.display());
        }
    }
}

#[test]
fn every_module_file_is_used() {
    for path in tracked(&[".rs"]) {
        let name = path.file_stem().and_then(|stem| stem.to_str()).expect("names are UTF-8").to_owned();
        if ["lib", "main", "mod", "build"].contains(&name.as_str()) {
            continue;
        }
        let directory = path.parent().expect("a file has a parent directory");
        // Binaries, integration tests, benches and examples are crate roots.
        if ["bin", "tests", "benches", "examples"].iter().any(|root| directory.ends_with(root)) {
            continue;
        }
        let parents = ["lib.rs", "main.rs", "mod.rs"].map(|file| directory.join(file));
        let beside = directory.with_extension("rs");
        let declared = parents.iter().chain([&beside]).filter(|file| file.is_file()).any(|file| {
            let text = read(file);
            text.lines().any(|line| line.trim_end().ends_with(&format!("mod {name};")))
        });
        assert!(declared, "{}: no module declares it", path.display());
    }
}

/// `protoc-gen-go` refuses a file without it.
#[test]
fn every_proto_file_names_the_go_package() {
    for path in tracked(&[".proto"]) {
        assert!(read(&path).contains("option go_package = \"revoq/v1;revoqv1\";"), "{}", path.display());
    }
}
