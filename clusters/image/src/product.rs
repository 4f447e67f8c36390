//! The contents of Tombolo's image. It has no shell and no base image.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::archive::{output, pack};
use crate::oci::{Architecture, Image, Layer};

/// The user and group, as in distroless images. By number, so that Kubernetes can check `runAsNonRoot`.
const USER: &str = "65532:65532";

/// The libraries that the program links, besides the loader.
const LIBRARIES: [&str; 3] = ["libc.so.6", "libm.so.6", "libgcc_s.so.1"];

/// The licences of the libraries and the authorities. The image has them at the same paths as Debian.
const LICENCES: [&str; 6] = [
    "doc/libc6/copyright",
    "doc/libgcc-s1/copyright",
    "doc/ca-certificates/copyright",
    "common-licenses/LGPL-2.1",
    "common-licenses/GPL-3",
    "common-licenses/MPL-2.0",
];

/// Mozilla's authorities, as Debian installs them. The bundle of this machine may also have private ones.
const AUTHORITIES: &str = "/usr/share/ca-certificates/mozilla";

impl<'a> Image<'a> {
    /// An image that runs the program `file` of a [`program_layer`] as a user without privileges.
    #[must_use]
    pub fn running(name: &'a str, file: &str, layers: &[&'a Layer]) -> Self {
        Self {
            entrypoint: vec![format!("/usr/local/bin/{file}")],
            user: Some(USER.to_owned()),
            ..Self::new(name, layers)
        }
    }
}

/// A layer with `program` as `/usr/local/bin/FILE`. `work` is a temporary folder.
///
/// # Errors
/// If the program cannot be read.
pub fn program_layer(program: &Path, file: &str, work: &Path) -> Result<Layer> {
    let root = work.join("program");
    add(&root, &format!("usr/local/bin/{file}"), &read(program)?, 0o755)?;
    layer(&root)
}

/// A layer with all else that Tombolo needs: the C library of the compiler that has linked it, and the public authorities.
///
/// # Errors
/// If this machine lacks one of them.
pub fn runtime_layer(architecture: Architecture, work: &Path) -> Result<Layer> {
    let root = work.join("runtime");
    let (triple, loader_folder, loader) = match architecture {
        Architecture::Amd64 => ("x86_64-linux-gnu", "lib64", "ld-linux-x86-64.so.2"),
        Architecture::Arm64 => ("aarch64-linux-gnu", "lib", "ld-linux-aarch64.so.1"),
    };
    let library = |name: &str| {
        let path = output(Command::new(format!("{triple}-gcc")).arg(format!("-print-file-name={name}")))?;
        read(Path::new(path.trim()))
    };
    add(
        &root,
        &format!("{loader_folder}/{loader}"),
        &library(loader)?,
        0o755,
    )?;
    for name in LIBRARIES {
        add(&root, &format!("lib/{triple}/{name}"), &library(name)?, 0o755)?;
    }
    add(&root, "etc/ssl/certs/ca-certificates.crt", &authorities()?, 0o644)?;
    for name in LICENCES {
        let path = format!("usr/share/{name}");
        add(&root, &path, &read(&Path::new("/").join(&path))?, 0o644)?;
    }
    add(
        &root,
        "usr/share/doc/tombolo/LICENSE",
        include_bytes!("../../../LICENSE"),
        0o644,
    )?;
    add(&root, "etc/nsswitch.conf", b"hosts: files dns\n", 0o644)?;
    layer(&root)
}

fn authorities() -> Result<Vec<u8>> {
    let missing = || format!("{AUTHORITIES} has no certificates; install Debian's package ca-certificates");
    let entries = fs::read_dir(AUTHORITIES).with_context(missing)?;
    let mut files: Vec<PathBuf> = entries.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
    ensure!(!files.is_empty(), missing());
    files.sort();
    let certificates: Vec<Vec<u8>> = files.iter().map(|file| read(file)).collect::<Result<_>>()?;
    Ok(certificates.join(&b'\n'))
}

fn read(file: &Path) -> Result<Vec<u8>> {
    fs::read(file).with_context(|| format!("cannot read {}", file.display()))
}

/// Writes a file that every user can read, whatever the umask is.
fn add(root: &Path, path: &str, content: &[u8], mode: u32) -> Result<()> {
    let file = root.join(path);
    fs::create_dir_all(file.parent().context("a path in the image")?)?;
    fs::write(&file, content)?;
    fs::set_permissions(&file, Permissions::from_mode(mode))?;
    let folders = file.ancestors().skip(1);
    for folder in folders.take_while(|folder| folder.starts_with(root)) {
        fs::set_permissions(folder, Permissions::from_mode(0o755))?;
    }
    Ok(())
}

fn layer(root: &Path) -> Result<Layer> {
    let file = root.with_extension("tar");
    pack(root, &file)?;
    Layer::new(file)
}
