//! Compiles the `.proto` files. The compiler is written in Rust, so `protoc` is not needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "clusterset",
        "drain",
        "broker",
        "keys",
        "local",
        "network",
        "trust",
        "tunnel",
    ]
    .map(|name| format!("tombolo/v1/{name}.proto"));
    println!("cargo::rerun-if-changed=proto");
    let files = files.into_iter().chain(["authorizer.proto".to_owned()]);
    let descriptors = protox::compile(files, ["proto"])?;
    tonic_prost_build::configure()
        .bytes(".")
        .compile_fds(descriptors)?;
    Ok(())
}
