//! Builds container images on this machine. Nothing is pulled from a registry.

mod debian;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use tombolo_image::{Image, beside, program_layer, write};
use tombolo_test_support::go::{cache, digest_of};

use crate::binaries::Program;
use crate::node::PAUSE_IMAGE;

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
        write(archive, tools.iter().chain([&pause]))
    })?;
    Ok(vec![
        base,
        program_image(COREDNS_IMAGE, &Program::CoreDns.path()?, &[])?,
    ])
}

/// Creates an archive with an image that contains only `program`, a static binary from the cache. Its path names its content. The
/// container runs it with `arguments`, before those of the pod. `kubectl exec` finds it by its file name.
///
/// # Errors
/// If the binary cannot be read.
pub fn program_image(name: &str, program: &Path, arguments: &[&str]) -> Result<PathBuf> {
    let file = file_name(program)?;
    let mut entrypoint = vec![format!("/usr/local/bin/{file}")];
    entrypoint.extend(arguments.iter().map(ToString::to_string));
    let path = program.as_os_str().as_encoded_bytes();
    let parts = entrypoint.iter().map(String::as_bytes);
    let key: Vec<&[u8]> = [name.as_bytes(), path].into_iter().chain(parts).collect();
    cached(&key, |archive| {
        let work = beside(archive)?;
        let layer = program_layer(program, file, work.path())?;
        let image = Image {
            entrypoint: entrypoint.clone(),
            ..Image::new(name, &[&layer])
        };
        write(archive, [&image])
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
    let file = file_name(program)?;
    let names = names.iter().map(|name| format!("docker.io/library/{name}"));
    let names: Vec<String> = names.collect();
    let mut key = vec![debian.digest.as_bytes(), &content, file.as_bytes()];
    key.extend(names.iter().map(String::as_bytes));
    cached(&key, |archive| {
        let work = beside(archive)?;
        let layer = program_layer(program, file, work.path())?;
        let images = names
            .iter()
            .map(|name| Image::running(name, file, &[&debian, &layer]));
        let images: Vec<Image<'_>> = images.collect();
        write(archive, &images)
    })
}

/// Creates an archive with an image that has the tools and further Debian `packages`. Their scripts have not run.
///
/// # Errors
/// If a package cannot be downloaded.
pub fn debian_image(name: &str, packages: &[&str]) -> Result<PathBuf> {
    let layer = debian::layer(packages)?;
    let name = format!("docker.io/library/{name}");
    cached(&[layer.digest.as_bytes(), name.as_bytes()], |archive| {
        write(archive, [&Image::new(&name, &[&layer])])
    })
}

fn file_name(program: &Path) -> Result<&str> {
    program
        .file_name()
        .and_then(OsStr::to_str)
        .context("a program has a name")
}

/// Returns the cached file with this key. If it does not exist, `make` creates it. Incomplete files are never visible.
fn cached(key: &[&[u8]], make: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let folder = cache().join("images");
    fs::create_dir_all(&folder)?;
    let path = folder.join(format!("{}.tar", digest_of(key.iter().copied())));
    let lock = File::create(folder.join("lock"))?;
    lock.lock()?;
    if !path.is_file() {
        remove_unused(&folder)?;
        let unfinished = path.with_extension("unfinished");
        make(&unfinished)?;
        fs::rename(&unfinished, &path)?;
    }
    File::open(&path)?.set_modified(SystemTime::now())?;
    Ok(path)
}

/// Each build of Tombolo leaves an archive of several hundred megabytes.
fn remove_unused(folder: &Path) -> Result<()> {
    const UNUSED_MAX: Duration = Duration::from_secs(6 * 3600);
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension() == Some("tar".as_ref())
            && path.metadata()?.modified()?.elapsed().unwrap_or_default() > UNUSED_MAX
        {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}
