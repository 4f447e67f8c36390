//! The OCI image layout in a tar archive: https://github.com/opencontainers/image-spec, `image-layout.md`.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use aws_lc_rs::digest;
use clap::ValueEnum;
use data_encoding::HEXLOWER;
use serde_json::{Value, json};

use crate::archive::{SAME_BYTES, beside, output};

/// The value of this variable in the image. glibc would copy large buffers with `rep movsb`, which is slow for unaligned data on
/// AMD's Zen 3.
pub const GLIBC_TUNABLES: &str = "glibc.cpu.x86_rep_movsb_threshold=1000000";

/// Number of bytes per read.
const CHUNK: usize = 1 << 20;

/// The processor of an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Architecture {
    /// x86-64
    Amd64,
    /// AArch64
    Arm64,
}

/// A layer: an uncompressed tar archive.
#[derive(Debug, Clone)]
pub struct Layer {
    file: PathBuf,
    size: u64,
    /// SHA-256 in hexadecimal.
    pub digest: String,
}

impl Layer {
    /// Creates a layer from this file.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn new(file: PathBuf) -> Result<Self> {
        let mut context = digest::Context::new(&digest::SHA256);
        let mut reader = File::open(&file).with_context(|| format!("reading {}", file.display()))?;
        let mut chunk = vec![0; CHUNK];
        let mut size = 0;
        loop {
            let read = reader.read(&mut chunk)?;
            if read == 0 {
                break;
            }
            context.update(&chunk[..read]);
            size += u64::try_from(read)?;
        }
        Ok(Self {
            file,
            size,
            digest: HEXLOWER.encode(context.finish().as_ref()),
        })
    }
}

/// An image to write.
#[derive(Debug, Clone)]
pub struct Image<'a> {
    /// Full name with registry and tag.
    pub name: &'a str,
    /// The lowest layer comes first.
    pub layers: Vec<&'a Layer>,
    /// The program and its first arguments.
    pub entrypoint: Vec<String>,
    /// None: root.
    pub user: Option<String>,
    /// The processor that its programs need.
    pub architecture: Architecture,
}

impl<'a> Image<'a> {
    /// An image for the processor of this machine.
    #[must_use]
    pub fn new(name: &'a str, layers: &[&'a Layer]) -> Self {
        Self {
            name,
            layers: layers.to_vec(),
            entrypoint: Vec::new(),
            user: None,
            architecture: match cfg!(target_arch = "aarch64") {
                true => Architecture::Arm64,
                false => Architecture::Amd64,
            },
        }
    }

    fn config(&self) -> Value {
        json!({
            "architecture": if self.architecture == Architecture::Arm64 { "arm64" } else { "amd64" },
            "os": "linux",
            "config": {
                "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", format!("GLIBC_TUNABLES={GLIBC_TUNABLES}")],
                "Entrypoint": self.entrypoint,
                "User": self.user.clone().unwrap_or_default(),
            },
            "rootfs": {
                "type": "layers",
                "diff_ids": self.layers.iter().map(|layer| format!("sha256:{}", layer.digest)).collect::<Vec<_>>(),
            },
        })
    }
}

/// Writes an archive with these images.
///
/// # Errors
/// If a file cannot be written.
pub fn write<'a>(archive: &Path, images: impl IntoIterator<Item = &'a Image<'a>>) -> Result<()> {
    let folder = beside(archive)?;
    let blobs = folder.path().join("blobs/sha256");
    fs::create_dir_all(&blobs)?;
    let mut manifests = Vec::new();
    let mut for_docker = Vec::new();
    for image in images {
        let config = add(&blobs, &image.config())?;
        let mut layers = Vec::new();
        for layer in &image.layers {
            let blob = blobs.join(&layer.digest);
            if !blob.exists() {
                fs::copy(&layer.file, &blob)?;
            }
            layers.push(descriptor("layer.v1.tar", &layer.digest, layer.size));
        }
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": descriptor("config.v1+json", &config.0, config.1),
            "layers": layers,
        });
        let (digest, size) = add(&blobs, &manifest)?;
        let mut entry = descriptor("manifest.v1+json", &digest, size);
        // containerd uses the first annotation as the name of the image. skopeo selects an image by the second.
        entry["annotations"] = json!({
            "io.containerd.image.name": image.name,
            "org.opencontainers.image.ref.name": image.name.rsplit(':').next(),
        });
        manifests.push(entry);
        for_docker.push(docker_entry(image, &config.0));
    }
    fs::write(folder.path().join("manifest.json"), json!(for_docker).to_string())?;
    let index = json!({"schemaVersion": 2, "manifests": manifests});
    fs::write(folder.path().join("index.json"), index.to_string())?;
    fs::write(
        folder.path().join("oci-layout"),
        json!({"imageLayoutVersion": "1.0.0"}).to_string(),
    )?;
    let mut tar = Command::new("tar");
    tar.args(SAME_BYTES)
        .arg("-C")
        .arg(folder.path())
        .arg("-cf")
        .arg(archive);
    output(tar.args(["oci-layout", "index.json", "manifest.json", "blobs"])).map(drop)
}

/// An entry of `manifest.json`. Without containerd's image store, `docker load` reads only that file.
fn docker_entry(image: &Image<'_>, config_digest: &str) -> Value {
    let path = |digest: &str| format!("blobs/sha256/{digest}");
    let layers: Vec<String> = image.layers.iter().map(|layer| path(&layer.digest)).collect();
    json!({"Config": path(config_digest), "RepoTags": [image.name], "Layers": layers})
}

fn descriptor(kind: &str, digest: &str, size: u64) -> Value {
    json!({
        "mediaType": format!("application/vnd.oci.image.{kind}"),
        "digest": format!("sha256:{digest}"),
        "size": size,
    })
}

/// Adds a document to the blobs. Returns its digest and size.
fn add(blobs: &Path, document: &Value) -> Result<(String, u64)> {
    let text = document.to_string();
    let digest = HEXLOWER.encode(digest::digest(&digest::SHA256, text.as_bytes()).as_ref());
    fs::write(blobs.join(&digest), &text)?;
    Ok((digest, u64::try_from(text.len())?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blobs_are_named_after_their_digest() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("layer.tar");
        fs::write(&file, b"a layer").unwrap();
        let layer = Layer::new(file).unwrap();
        let image = Image::new("docker.io/library/x:1", &[&layer]);
        let archive = folder.path().join("x.tar");
        write(&archive, [&image]).unwrap();

        let out = folder.path().join("out");
        fs::create_dir(&out).unwrap();
        output(Command::new("tar").arg("-C").arg(&out).arg("-xf").arg(&archive)).unwrap();
        let blobs: Vec<PathBuf> = fs::read_dir(out.join("blobs/sha256"))
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        assert_eq!(blobs.len(), 3, "a layer, a config and a manifest");
        for blob in blobs {
            assert_eq!(
                Layer::new(blob.clone()).unwrap().digest,
                blob.file_name().unwrap().to_str().unwrap()
            );
        }
        let index: Value = serde_json::from_slice(&fs::read(out.join("index.json")).unwrap()).unwrap();
        assert_eq!(
            index["manifests"][0]["annotations"]["io.containerd.image.name"],
            "docker.io/library/x:1"
        );
    }
}
