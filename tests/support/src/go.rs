//! Builds Go programs and caches them.
//!
//! The cache is outside the repository. Its key includes all inputs of the build: the toolchain, the files of the module and
//! the flags of the compiler and the linker.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use aws_lc_rs::digest;
use data_encoding::HEXLOWER;

/// Go may not be installed.
const NO_GO: &str = "starting go; install Go, at least the version in go.mod";

/// Large packages that are compiled without optimisation. The programs of Kubernetes spend most of their time in other packages:
/// those of Go itself, and those that encode objects.
const UNOPTIMISED: [&str; 11] = [
    "helm.sh/...",
    "k8s.io/api/...",
    "k8s.io/apiextensions-apiserver/...",
    "k8s.io/client-go/applyconfigurations/...",
    "k8s.io/client-go/informers/...",
    "k8s.io/client-go/kubernetes/...",
    "k8s.io/client-go/listers/...",
    "k8s.io/kubectl/...",
    "k8s.io/kubernetes/...",
    "sigs.k8s.io/gateway-api/...",
    "sigs.k8s.io/kustomize/...",
];

/// The folder of a module that the module in `folder` requires. Go downloads it if it is not cached.
///
/// # Errors
/// If Go is not installed, or the module cannot be downloaded.
pub fn module(folder: &Path, path: &str) -> Result<PathBuf> {
    let mut download = go();
    download
        .current_dir(folder)
        .args(["mod", "download", "-json", path]);
    let printed = download.output().context(NO_GO)?.stdout;
    let printed = String::from_utf8_lossy(&printed);
    let downloaded: serde_json::Value =
        serde_json::from_str(&printed).with_context(|| format!("go mod download: {printed}"))?;
    let folder = PathBuf::from(downloaded["Dir"].as_str().unwrap_or_default());
    ensure!(folder.is_dir(), "go has not downloaded {path}: {printed}");
    Ok(folder)
}

/// A Go program and the inputs of its build.
#[derive(Debug, Clone)]
pub struct Source {
    /// File name of the program.
    pub name: &'static str,
    /// Folder of the Go module. Besides `go.mod` and `go.sum`, its other files are also inputs of the build.
    pub folder: PathBuf,
    /// The Go package.
    pub package: String,
    /// Linker flags.
    pub linker_flags: String,
    /// Whether to build the test binary of the package.
    pub is_test: bool,
}

impl Source {
    /// Returns the path of the program. Builds it if it is not cached.
    ///
    /// # Errors
    /// If the build fails, for example because Go is not installed or a module cannot be downloaded.
    pub fn binary(&self) -> Result<PathBuf> {
        let path = self.cached()?;
        if path.is_file() {
            return Ok(path);
        }
        fs::create_dir_all(path.parent().context("the cache path has no parent folder")?)?;
        // Parallel builds of this program would write the same file.
        let lock = File::create(path.with_extension("lock"))?;
        lock.lock()?;
        if !path.is_file() {
            self.build(&path)?;
        }
        Ok(path)
    }

    /// Returns the path of the program if it is cached.
    ///
    /// # Errors
    /// If Go is not installed.
    pub fn at_hand(&self) -> Result<Option<PathBuf>> {
        Ok(Some(self.cached()?).filter(|path| path.is_file()))
    }

    /// The path of the program in the cache.
    fn cached(&self) -> Result<PathBuf> {
        Ok(cache().join(self.key()?).join(self.name))
    }

    fn build(&self, path: &Path) -> Result<()> {
        eprintln!("building {} from {}", self.name, self.folder.display());
        let began = Instant::now();
        let unfinished = path.with_extension("unfinished");
        // `go vet` would analyse every dependency.
        let test = ["test", "-c", "-vet=off"];
        let kind: &[&str] = if self.is_test { &test } else { &["build"] };
        let output = go()
            .current_dir(&self.folder)
            .env("CGO_ENABLED", "0")
            // The compiler collects garbage only when it has this much memory.
            .envs([("GOGC", "off"), ("GOMEMLIMIT", "1GiB")])
            .args(kind)
            .args(["-mod=readonly", "-buildvcs=false", "-trimpath", "-p", "2"])
            .args(compiler_flags())
            .args(["-ldflags", &self.linker_flags, "-o"])
            .arg(&unfinished)
            .arg(&self.package)
            .output()
            .context(NO_GO)?;
        ensure!(
            output.status.success(),
            "go cannot build {}: {}",
            self.package,
            String::from_utf8_lossy(&output.stderr)
        );
        fs::rename(&unfinished, path)?;
        eprintln!("built {} in {} s", self.name, began.elapsed().as_secs());
        Ok(())
    }

    /// The cache key, from all inputs of the build.
    fn key(&self) -> Result<String> {
        let version = go()
            .args(["env", "GOVERSION", "GOOS", "GOARCH"])
            .current_dir(&self.folder)
            .output()
            .context(NO_GO)?;
        ensure!(
            version.status.success(),
            "go env: {}",
            String::from_utf8_lossy(&version.stderr)
        );
        let mut files: Vec<PathBuf> = fs::read_dir(&self.folder)
            .with_context(|| format!("reading {}", self.folder.display()))?
            .map(|entry| Ok(entry?.path()))
            .collect::<Result<_>>()?;
        files.sort();
        let mut parts = vec![version.stdout, self.linker_flags.as_bytes().to_vec()];
        parts.extend(compiler_flags().map(String::into_bytes));
        for file in files {
            parts.push(fs::read(&file).with_context(|| format!("reading {}", file.display()))?);
        }
        Ok(digest_of(parts.iter().map(Vec::as_slice)))
    }
}

/// The command `go`. It downloads a newer toolchain for a module that needs one.
fn go() -> Command {
    let mut go = Command::new("go");
    go.env("GOTOOLCHAIN", "auto");
    go
}

/// The last flag that matches a package counts. The linker removes the debug information in any case.
fn compiler_flags() -> impl Iterator<Item = String> {
    let unoptimised = UNOPTIMISED.map(|packages| format!("-gcflags={packages}=-dwarf=false -N -l"));
    std::iter::once("-gcflags=all=-dwarf=false".to_owned()).chain(unoptimised)
}

/// The cache folder: `$XDG_CACHE_HOME/tombolo/kubernetes`.
#[must_use]
pub fn cache() -> PathBuf {
    let base = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let base = base.or_else(|| std::env::home_dir().map(|home| home.join(".cache")));
    base.unwrap_or_else(std::env::temp_dir).join("tombolo/kubernetes")
}

/// A cache key: the first 16 hexadecimal digits of the SHA-256 of `parts`, each preceded by its length.
pub fn digest_of<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> String {
    let mut context = digest::Context::new(&digest::SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    HEXLOWER.encode(&context.finish().as_ref()[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_depends_on_the_boundaries_of_its_parts() {
        assert_ne!(
            digest_of([b"ab".as_slice(), b"c".as_slice()]),
            digest_of([b"a".as_slice(), b"bc".as_slice()])
        );
    }
}
