//! Compiles the stored messages. Some contain messages of `tombolo-wire`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let folders = ["proto", "../lib/wire/proto"];
    for folder in folders {
        println!("cargo::rerun-if-changed={folder}");
    }

    tonic_prost_build::configure()
        .build_client(false)
        .build_server(false)
        .bytes(".")
        .extern_path(".tombolo.v1", "::tombolo_wire::v1")
        .compile_fds(protox::compile(["stored.proto"], folders)?)?;
    Ok(())
}
