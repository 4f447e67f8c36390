//! Packs the relocations of a release build. The loader otherwise reads 2 MiB of them into the memory of every sidecar.

use std::env::var;
use std::process::Command;

/// The first glibc that can load packed relocations.
const GLIBC_MIN: (u32, u32) = (2, 36);

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_release = var("PROFILE").is_ok_and(|profile| profile == "release");
    // The glibc of another target is unknown.
    let is_native = var("HOST") == var("TARGET");
    if is_release && is_native && glibc().is_some_and(|version| version >= GLIBC_MIN) {
        println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
}

/// The version of glibc on this machine. None if it has another C library.
fn glibc() -> Option<(u32, u32)> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let mut numbers = text.trim().strip_prefix("glibc ")?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}
