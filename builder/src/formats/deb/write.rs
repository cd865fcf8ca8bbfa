//! Writes a .deb that dpkg 1.16 reads: gzip members, fixed dates, all owned by root.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;

use anyhow::{Context, Result};
use cias_host::files;
use flate2::Compression;
use md5::{Digest, Md5};

use super::ar;
use super::compression::gzip_encoder;

#[derive(Clone, Debug)]
pub enum FileContent {
    Bytes(Vec<u8>),
    /// The content of a file on the build host.
    File(PathBuf),
    /// A symbolic link with this target.
    Link(String),
    Directory,
}

/// One file, directory or link of a package.
#[derive(Clone, Debug)]
pub struct PackageEntry {
    pub mode: u32,
    pub content: FileContent,
}

/// A package before it is written.
#[derive(Clone, Debug)]
pub struct DebPackage {
    /// Fields of the control file, in this order; `Installed-Size` is added.
    pub control: Vec<(String, String)>,
    /// Maintainer scripts by name, such as `postinst`.
    pub scripts: Vec<(String, String)>,
    /// Absolute paths that dpkg treats as configuration.
    pub(crate) conffiles: Vec<String>,
    /// By absolute path; parents are added.
    pub files: BTreeMap<String, PackageEntry>,
    /// The date of every file, in seconds since 1970.
    pub(crate) epoch: u64,
    /// gzip's level for the data, 1 to 9.
    pub gzip_level: u32,
}

impl DebPackage {
    pub fn new(epoch: u64, fields: &[(&str, &str)]) -> Self {
        let control = fields
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        Self {
            control,
            scripts: Vec::new(),
            conffiles: Vec::new(),
            files: BTreeMap::new(),
            epoch,
            gzip_level: 6,
        }
    }

    /// Adds a file, directory or link at the absolute `path`.
    pub fn add(&mut self, path: &str, mode: u32, content: FileContent) -> &mut Self {
        self.files
            .insert(path.to_owned(), PackageEntry { mode, content });
        self
    }

    /// Adds a regular file with the content `bytes`.
    pub(crate) fn add_file(&mut self, path: &str, mode: u32, bytes: impl Into<Vec<u8>>) {
        self.add(path, mode, FileContent::Bytes(bytes.into()));
    }

    /// Adds a symbolic link to `target`.
    pub(crate) fn add_link(&mut self, path: &str, target: impl Into<String>) {
        self.add(path, 0o777, FileContent::Link(target.into()));
    }

    pub fn add_script(&mut self, name: &str, text: impl Into<String>) -> &mut Self {
        self.scripts.push((name.to_owned(), text.into()));
        self
    }

    /// The name under which Debian knows the file: `name_version_arch.deb`.
    pub fn file_name(&self) -> String {
        let field = |name: &str| {
            self.control
                .iter()
                .find(|(found, _)| found == name)
                .map_or("", |(_, value)| value)
        };
        // An epoch of a version is not part of the file's name.
        let version = field("Version").rsplit(':').next().unwrap_or_default();
        format!(
            "{}_{version}_{}.deb",
            field("Package"),
            field("Architecture")
        )
    }

    /// The bytes of the .deb. The same package always gives the same bytes.
    pub fn to_bytes(&self) -> Result<Vec<u8>> {
        let mut data = MemberWriter::new(self.epoch, self.gzip_level);
        let mut md5sums = String::new();
        let mut installed_bytes = 0;
        for path in self.implied_directories() {
            data.add_directory(&path, 0o755)?;
        }
        for (path, entry) in &self.files {
            let bytes = match &entry.content {
                FileContent::Directory => {
                    data.add_directory(path, entry.mode)?;
                    continue;
                }
                FileContent::Link(target) => {
                    data.add_link(path, target)?;
                    continue;
                }
                FileContent::Bytes(bytes) => bytes,
                FileContent::File(source) => &files::read(source)?,
            };
            data.add_file(path, entry.mode, bytes)?;
            let md5 = cias_host::hex::encode(Md5::digest(bytes));
            writeln!(md5sums, "{md5}  {}", path.trim_start_matches('/'))?;
            installed_bytes += bytes.len() as u64;
        }

        let mut control = MemberWriter::new(self.epoch, 9);
        control.add_directory("/", 0o755)?;
        control.add_file("/control", 0o644, self.control_file(installed_bytes))?;
        if !self.conffiles.is_empty() {
            control.add_file("/conffiles", 0o644, self.conffiles.join("\n") + "\n")?;
        }
        control.add_file("/md5sums", 0o644, md5sums)?;
        for (name, text) in &self.scripts {
            control.add_file(&format!("/{name}"), 0o755, text)?;
        }
        let control = control.finish()?;
        join_members(self.epoch, &control, ("data.tar.gz", &data.finish()?))
    }

    fn implied_directories(&self) -> Vec<String> {
        let mut all = std::collections::BTreeSet::from(["/".to_owned()]);
        for path in self.files.keys() {
            for (at, _) in path.match_indices('/').skip(1) {
                all.insert(path[..at].to_owned());
            }
        }
        all.into_iter()
            .filter(|path| !self.files.contains_key(path))
            .collect()
    }

    fn control_file(&self, bytes: u64) -> String {
        let mut text = String::new();
        for (name, value) in &self.control {
            // Writing into a String cannot fail.
            let _ = writeln!(text, "{name}: {value}");
            if name == "Architecture" {
                let _ = writeln!(text, "Installed-Size: {}", bytes.div_ceil(1024));
            }
        }
        text
    }
}

struct MemberWriter {
    epoch: u64,
    tar: tar::Builder<flate2::write::GzEncoder<Vec<u8>>>,
}

impl MemberWriter {
    fn new(epoch: u64, level: u32) -> Self {
        let tar = tar::Builder::new(gzip_encoder(Compression::new(level)));
        Self { epoch, tar }
    }

    fn header(&self, mode: u32, kind: tar::EntryType, size: usize) -> tar::Header {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_mtime(self.epoch);
        header.set_size(size as u64);
        header.set_uid(0);
        header.set_gid(0);
        // dpkg looks names up before numbers, so both must say root. Setting them fails only for a
        // name that is too long.
        let _ = header.set_username("root");
        let _ = header.set_groupname("root");
        header
    }

    fn add_directory(&mut self, path: &str, mode: u32) -> Result<()> {
        let mut header = self.header(mode, tar::EntryType::Directory, 0);
        let slash = if path == "/" { "" } else { "/" };
        self.tar
            .append_data(&mut header, format!(".{path}{slash}"), std::io::empty())
            .with_context(|| format!("packing {path}"))
    }

    fn add_file(&mut self, path: &str, mode: u32, bytes: impl AsRef<[u8]>) -> Result<()> {
        let bytes = bytes.as_ref();
        let mut header = self.header(mode, tar::EntryType::Regular, bytes.len());
        self.tar
            .append_data(&mut header, format!(".{path}"), bytes)
            .with_context(|| format!("packing {path}"))
    }

    fn add_link(&mut self, path: &str, target: &str) -> Result<()> {
        let mut header = self.header(0o777, tar::EntryType::Symlink, 0);
        self.tar
            .append_link(&mut header, format!(".{path}"), target)
            .with_context(|| format!("packing {path}"))
    }

    fn finish(self) -> Result<Vec<u8>> {
        self.tar
            .into_inner()
            .and_then(flate2::write::GzEncoder::finish)
            .context("compressing")
    }
}

/// Joins the two archives of a package. `control` is packed with gzip; `data` comes with its name.
pub(super) fn join_members(epoch: u64, control: &[u8], data: (&str, &[u8])) -> Result<Vec<u8>> {
    let version = ("debian-binary", &b"2.0\n"[..]);
    let members = [version, ("control.tar.gz", control), data];
    let mut deb = Vec::with_capacity(control.len() + data.1.len() + 256);
    ar::write(&mut deb, epoch, &members).context("writing the ar archive")?;
    Ok(deb)
}
