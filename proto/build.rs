//! Compiles the `.proto` files with `protox`, so that `protoc` is not needed.
use std::path::PathBuf;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut files = Vec::new();
    for directory in ["proto/revoq/v1", "proto/revoq/internal"] {
        for entry in std::fs::read_dir(directory)? {
            files.push(entry?.path());
        }
    }
    files.sort();
    let set = protox::compile(files, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&set))?;
    let has_grpc = std::env::var_os("CARGO_FEATURE_GRPC").is_some();
    tonic_prost_build::configure()
        .build_client(has_grpc)
        .build_server(has_grpc)
        .bytes(".revoq.v1")
        .btree_map(".revoq.v1.Cause")
        .type_attribute(".revoq.v1.Cause", "#[derive(Eq)]")
        .codec_path("crate::codec::Codec")
        .compile_fds(set)?;
    if has_grpc {
        let generated = out.join("revoq.v1.rs");
        std::fs::write(&generated, erase_unary_calls(std::fs::read_to_string(&generated)?)?)?;
    }
    println!("cargo:rerun-if-changed=proto");
    Ok(())
}

/// Routes the unary methods through `src/unary.rs`, for which tonic's generator has no option.
///
/// If another version of tonic generates other code, that code still works, and the module is reported as unused.
fn erase_unary_calls(mut code: String) -> Result<String, regex::Error> {
    let client = (
        r"let codec = [^;]+;([^{}]+)self\.inner\.unary\(req, path, codec\)\.await",
        "$1 let req = crate::unary::erase_request(req);
         crate::unary::decode_response(self.inner.unary(req, path, crate::unary::ErasedCodec).await)",
    );
    let server = (
        r"(?x) let\ fut\ =\ async\ move\ \{ [\ \n]+
            let\ method\ =\ ([^;]+); [\ \n]+
            let\ codec\ =\ [^;]+; [\ \n]+
            let\ mut\ grpc\ =\ ([^;]+); [\ \n]+
            let\ res\ =\ grpc\.unary\([^}]+\}; [\ \n]+
            Box::pin\(fut\)",
        "let codec = crate::unary::ErasedCodec;
         crate::unary::serve($2, crate::unary::ErasedMethod::new($1), req)",
    );
    for (pattern, replacement) in [client, server] {
        code = regex::Regex::new(pattern)?.replace_all(&code, replacement).into_owned();
    }
    Ok(code)
}
