//! A Debian mirror in a directory, with empty packages and a signature by a generated key.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cias_builder::formats::deb::DebPackage;
use cias_builder::io::copy::hash_bytes;

/// The name of a mirror's suite, unless a test changes it.
pub const SUITE: &str = "test";

/// When the expired key and its signatures were made. The key was valid for a year.
const LONG_AGO: &str = "20140310T000000!";

/// A signing key in a temporary `GnuPG` home.
pub struct Signer {
    home: tempfile::TempDir,
    old: bool,
}

impl Signer {
    /// A key that does not expire.
    pub fn new() -> Self {
        Self::made(false, "ed25519", "never")
    }

    /// A key of 2014 that expired a year later.
    pub fn expired() -> Self {
        Self::made(true, "ed25519", "1y")
    }

    /// An RSA key, which can sign with SHA-1.
    pub fn rsa() -> Self {
        Self::made(false, "rsa2048", "never")
    }

    fn made(old: bool, kind: &str, expiry: &str) -> Self {
        let signer = Self {
            home: tempfile::tempdir().unwrap(),
            old,
        };
        let args = [
            "--batch",
            "--passphrase",
            "",
            "--quick-gen-key",
            "mirror@example.com",
            kind,
            "sign",
            expiry,
        ];
        signer.gpg(&args);
        signer
    }

    fn gpg(&self, args: &[&str]) -> Vec<u8> {
        let mut gpg = Command::new("gpg");
        gpg.arg("--homedir")
            .arg(self.home.path())
            .args(["--quiet", "--no-tty", "--yes"]);
        if self.old {
            gpg.args(["--faked-system-time", LONG_AGO]);
        }
        let output = gpg
            .args(args)
            .output()
            .expect("gpg is installed by ci/setup");

        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        output.stdout
    }

    /// The public key, as text or as bytes.
    pub fn public(&self, armored: bool) -> Vec<u8> {
        self.gpg(if armored {
            &["--armor", "--export"]
        } else {
            &["--export"]
        })
    }
}

impl Drop for Signer {
    fn drop(&mut self) {
        // gpg's agent would outlive the test otherwise.
        let _ = Command::new("gpgconf")
            .arg("--homedir")
            .arg(self.home.path())
            .args(["--kill", "gpg-agent"])
            .output();
    }
}

pub struct Mirror {
    pub root: PathBuf,
    pub suite: &'static str,
    list: String,
}

impl Mirror {
    /// An empty one at `root`.
    pub fn new(root: &Path) -> Self {
        fs::create_dir_all(root.join("pool")).unwrap();
        Self {
            root: root.to_owned(),
            suite: SUITE,
            list: String::new(),
        }
    }

    /// Adds a package; `fields` are more lines of its control file.
    pub fn add(&mut self, name: &str, version: &str, fields: &[(&str, &str)]) -> &mut Self {
        self.add_with(name, version, fields, |_| ())
    }

    /// Like [`Mirror::add`], for a package into which `fill` puts files.
    pub fn add_with(
        &mut self,
        name: &str,
        version: &str,
        fields: &[(&str, &str)],
        fill: impl FnOnce(&mut DebPackage),
    ) -> &mut Self {
        let always = [
            ("Package", name),
            ("Version", version),
            ("Architecture", "amd64"),
        ];
        let rest = [("Maintainer", "a <a@example.com>"), ("Description", "x")];
        let fields = [&always[..], fields, &rest].concat();
        let mut package = DebPackage::new(0, &fields);
        fill(&mut package);
        let deb = package.to_bytes().unwrap();

        // As Debian writes an epoch into a file's name.
        let path = format!("pool/{name}_{}_amd64.deb", version.replace(':', "%3a"));
        fs::write(self.root.join(&path), &deb).unwrap();
        for (name, value) in fields {
            writeln!(self.list, "{name}: {value}").unwrap();
        }

        let size = deb.len();
        let checksum = hash_bytes(&deb);
        let path = path.replace("%3a", "%253a");
        writeln!(
            self.list,
            "Filename: {path}\nSize: {size}\nSHA256: {checksum}\n"
        )
        .unwrap();
        self
    }

    /// The suite's directory below `dists`.
    pub fn dist(&self) -> PathBuf {
        self.root.join("dists").join(self.suite)
    }

    /// Writes the lists, unsigned; `more` are further lines of the Release file.
    pub fn release(&self, more: &str) {
        let lists = self.dist().join("main/binary-amd64");
        fs::create_dir_all(&lists).unwrap();
        fs::write(lists.join("Packages"), &self.list).unwrap();
        let checksum = hash_bytes(self.list.as_bytes());
        let size = self.list.len();
        let suite = self.suite;
        let text = format!(
            "Suite: {suite}\nCodename: {suite}\nArchitectures: amd64\nComponents: main\nDate: Mon, 10 Mar 2014 12:00:00 UTC\n\
             {more}SHA256:\n {checksum} {size} main/binary-amd64/Packages\n"
        );
        fs::write(self.dist().join("Release"), text).unwrap();
    }

    /// Signs what [`Mirror::release`] wrote, using the hash algorithm `digest`.
    pub fn sign(&self, signer: &Signer, digest: &str) {
        let file = |name: &str| self.dist().join(name).display().to_string();
        let args = [
            "--digest-algo",
            digest,
            "--output",
            &file("InRelease"),
            "--clearsign",
            &file("Release"),
        ];
        signer.gpg(&args);
    }

    /// Like [`Mirror::sign`], with a detached signature.
    pub fn sign_detached(&self, signer: &Signer) {
        let file = |name: &str| self.dist().join(name).display().to_string();
        signer.gpg(&[
            "--armor",
            "--output",
            &file("Release.gpg"),
            "--detach-sign",
            &file("Release"),
        ]);
    }
}
