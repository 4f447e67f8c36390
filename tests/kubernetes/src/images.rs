//! Builds container images on this machine. Nothing is pulled from a registry.
//!
//! All images are archives in the OCI layout. Layers are not compressed, because they are never sent over a network.

mod debian;
mod oci;

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tempfile::TempDir;
use tombolo_test_support::go::{cache, digest_of};

use crate::binaries::Program;
use crate::node::PAUSE_IMAGE;
use crate::process::{Place, run};
use oci::{Image, Layer};

/// The image of the CoreDNS Deployment.
pub(crate) const COREDNS_IMAGE: &str = "registry.k8s.io/coredns/coredns:bed";

/// The image name that [`tombolo_image`] creates.
pub const TOMBOLO_IMAGE: &str = "tombolo:dev";

/// Another name of the same image, for tests of upgrades.
pub const TOMBOLO_NEXT_IMAGE: &str = "tombolo:next";

/// The client and server images of the MCS conformance suite. Other tests use them too. They contain a shell, `curl`, `dig`,
/// `nslookup`, `nc` (OpenBSD), `socat`, `ss` and `ip`.
pub const TOOLS_IMAGES: [&str; 2] = [
    "docker.io/nicolaka/netshoot:v0.15",
    "docker.io/alpine/socat:1.7.4.4",
];

/// The non-root user and group of distroless images.
const NON_ROOT: &str = "65532:65532";

/// Image archives for every node: the tools, the pause image and CoreDNS.
///
/// # Errors
/// If a package cannot be downloaded, or a file cannot be written.
pub fn base_archives() -> Result<Vec<PathBuf>> {
    let debian = debian::layer(&[])?;
    let base = cached(&[debian.digest.as_bytes()], |archive| {
        let tools = TOOLS_IMAGES.map(|name| Image::new(name, &[&debian]));
        let pause = Image {
            entrypoint: vec!["sleep".to_owned(), "infinity".to_owned()],
            ..Image::new(PAUSE_IMAGE, &[&debian])
        };
        oci::write(archive, tools.iter().chain([&pause]))
    })?;
    let dns = program_image(COREDNS_IMAGE, &Program::CoreDns.path()?, &[])?;
    Ok(vec![base, dns])
}

/// Creates an archive with an image that contains only `program`, a static binary from the cache. Its path names its content. The
/// container runs it with `arguments`, before those of the pod. `kubectl exec` finds it by its file name.
///
/// # Errors
/// If the binary cannot be read.
pub fn program_image(name: &str, program: &Path, arguments: &[&str]) -> Result<PathBuf> {
    let file = program.file_name().and_then(OsStr::to_str);
    let inside = format!("usr/local/bin/{}", file.context("a program has a name")?);
    let mut entrypoint = vec![format!("/{inside}")];
    entrypoint.extend(arguments.iter().map(ToString::to_string));
    let path = program.as_os_str().as_encoded_bytes();
    let parts = entrypoint.iter().map(String::as_bytes);
    let key: Vec<&[u8]> = [name.as_bytes(), path].into_iter().chain(parts).collect();
    cached(&key, |archive| {
        let work = beside(archive)?;
        let layer = layer_of(program, &inside, work.path())?;
        let image = Image {
            entrypoint: entrypoint.clone(),
            ..Image::new(name, &[&layer])
        };
        oci::write(archive, [&image])
    })
}

/// Creates an archive with [`TOMBOLO_IMAGE`] and [`TOMBOLO_NEXT_IMAGE`], which run `binary`.
///
/// # Errors
/// If the binary cannot be read.
pub fn tombolo_image(binary: &Path) -> Result<PathBuf> {
    tools_image(&[TOMBOLO_IMAGE, TOMBOLO_NEXT_IMAGE], binary)
}

/// Creates an archive with one image under several names. It runs `program`, a program of this machine, as a non-root user. The image
/// includes the tools, for debugging, and their libraries.
///
/// # Errors
/// If the program cannot be read.
pub fn tools_image(names: &[&str], program: &Path) -> Result<PathBuf> {
    let debian = debian::layer(&[])?;
    let content = fs::read(program).with_context(|| format!("reading {}", program.display()))?;
    let file = program.file_name().and_then(OsStr::to_str);
    let inside = format!("usr/local/bin/{}", file.context("a program has a name")?);
    let names = names.iter().map(|name| format!("docker.io/library/{name}"));
    let names: Vec<String> = names.collect();
    let mut key = vec![debian.digest.as_bytes(), &content, inside.as_bytes()];
    key.extend(names.iter().map(String::as_bytes));
    cached(&key, |archive| {
        let work = beside(archive)?;
        let layer = layer_of(program, &inside, work.path())?;
        let images = names.iter().map(|name| Image {
            entrypoint: vec![format!("/{inside}")],
            user: Some(NON_ROOT.to_owned()),
            ..Image::new(name, &[&debian, &layer])
        });
        let images: Vec<Image<'_>> = images.collect();
        oci::write(archive, &images)
    })
}

/// Creates an archive with an image that has the tools and further Debian `packages`. Their scripts have not run.
///
/// # Errors
/// If a package cannot be downloaded.
pub fn debian_image(name: &str, packages: &[&str]) -> Result<PathBuf> {
    let (layer, name) = (debian::layer(packages)?, format!("docker.io/library/{name}"));
    cached(&[layer.digest.as_bytes(), name.as_bytes()], |archive| {
        oci::write(archive, [&Image::new(&name, &[&layer])])
    })
}

/// Creates a temporary folder on the same file system as a file.
fn beside(file: &Path) -> Result<TempDir> {
    Ok(tempfile::tempdir_in(
        file.parent().context("a file in a folder")?,
    )?)
}

/// Creates a layer with one program at `path`. `work` is a temporary folder.
fn layer_of(program: &Path, path: &str, work: &Path) -> Result<Layer> {
    let root = work.join("root");
    let inside = root.join(path);
    fs::create_dir_all(inside.parent().context("a path in the image")?)?;
    fs::copy(program, &inside)?;
    let file = work.join("layer.tar");
    pack(&root, &file)?;
    Layer::new(file)
}

/// Packs a folder into a layer. The same content always gives the same bytes.
fn pack(folder: &Path, layer: &Path) -> Result<()> {
    let same = [
        "--sort=name",
        "--mtime=@0",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
    ];
    let mut tar = Place::Host.command("tar");
    run(tar
        .args(same)
        .arg("-C")
        .arg(folder)
        .arg("-cf")
        .arg(layer)
        .arg("."))
    .map(drop)
}

/// Returns the cached file with this key. If it does not exist, `make` creates it. Incomplete files are never visible.
fn cached(key: &[&[u8]], make: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let folder = cache().join("images");
    fs::create_dir_all(&folder)?;
    let path = folder.join(format!("{}.tar", digest_of(key.iter().copied())));
    let lock = fs::File::create(folder.join("lock"))?;
    lock.lock()?;
    if !path.is_file() {
        let unfinished = path.with_extension("unfinished");
        make(&unfinished)?;
        fs::rename(&unfinished, &path)?;
    }
    Ok(path)
}
