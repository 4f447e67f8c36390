//! A user's certificate authority, made with the program `openssl`.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

/// The extensions of a CA without limits.
pub const AUTHORITY: &str = "basicConstraints = critical, CA:TRUE\nkeyUsage = critical, keyCertSign, cRLSign";

/// Values of `-newkey` and its options.
pub const RSA: &str = "rsa:2048";
/// See [`RSA`].
pub const P384: &str = "ec -pkeyopt ec_paramgen_curve:P-384";

/// A CA with its key. Its functions panic if `openssl` fails.
#[derive(Debug)]
pub struct Authority {
    folder: TempDir,
    /// Its certificate, PEM.
    pub certificate: String,
}

impl Authority {
    /// A CA with the subject `/DC=org/DC=example/CN=name`, valid for ten years. Without an `issuer`, it is a root.
    #[must_use]
    pub fn new(name: &str, key: &str, extensions: &str, issuer: Option<&Self>) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let subject = format!("/DC=org/DC=example/CN={name}");
        let request = run(
            folder.path(),
            &format!("req -new -nodes -newkey {key} -keyout key.pem -subj {subject}"),
        );
        let request = request.expect("a request");
        let certificate = match issuer {
            Some(issuer) => issuer.sign(&request, extensions, "-days 3650"),
            None => sign(folder.path(), &request, extensions, "-days 3650 -signkey key.pem"),
        };
        fs::write(folder.path().join("cert.pem"), &certificate).expect("written");
        Self { folder, certificate }
    }

    /// Signs a request. `options` are those of `openssl x509`.
    #[must_use]
    pub fn sign(&self, request: &str, extensions: &str, options: &str) -> String {
        sign(
            self.folder.path(),
            request,
            extensions,
            &format!("-CA cert.pem -CAkey key.pem {options}"),
        )
    }

    /// The folder with its `cert.pem` and `key.pem`.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Its key in the traditional form, as the scripts of Istio write it.
    #[must_use]
    pub fn key(&self) -> String {
        run(self.folder.path(), "pkey -in key.pem -traditional").expect("a key")
    }
}

/// Verifies the first certificate of `workload` for clients and servers. Only `root` is trusted.
///
/// # Errors
/// What `openssl verify` prints.
pub fn verify(root: &str, bundle: &str, workload: &str) -> Result<(), String> {
    let folder = tempfile::tempdir().expect("a folder");
    for (name, text) in [
        ("root.pem", root),
        ("others.pem", &format!("{bundle}\n{workload}")),
        ("cert.pem", workload),
    ] {
        fs::write(folder.path().join(name), text).expect("written");
    }
    ["sslclient", "sslserver"].into_iter().try_for_each(|purpose| {
        let options = "-no-CApath -no-CAstore -CAfile root.pem -untrusted others.pem cert.pem";
        run(
            folder.path(),
            &format!("verify -auth_level 2 -purpose {purpose} {options}"),
        )
        .map(drop)
    })
}

fn sign(folder: &Path, request: &str, extensions: &str, options: &str) -> String {
    let write = |name: &str, text: &str| fs::write(folder.join(name), text).expect("written");
    write("request.pem", request);
    write("extensions.cnf", extensions);
    run(
        folder,
        &format!("x509 -req -in request.pem -extfile extensions.cnf {options}"),
    )
    .expect("a certificate")
}

fn run(folder: &Path, words: &str) -> Result<String, String> {
    let output = Command::new("openssl")
        .current_dir(folder)
        .args(words.split_whitespace())
        .output();
    let output = output.expect("openssl starts; `make tools` installs it");
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}
