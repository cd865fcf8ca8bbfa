//! `/cias/manifest.json`: what was built from what. It holds no secret and no hash of one.

use crate::copy::hash_bytes;
use crate::plan::{Added, Moved, Plan, Range};
use anyhow::{Context, Result};
use cias_firstboot::host::outcome::Class;
use cias_firstboot::site::region;
use serde::{Deserialize, Serialize};

/// Where it lies.
pub const PATH: &str = "/cias/manifest.json";
/// This program, as it names itself in what it builds.
pub const BUILDER: &str = concat!("cias-builder ", env!("CARGO_PKG_VERSION"));
/// Where the overwritten bytes of the source are kept, range after range.
pub const VENDOR_SECTORS: &str = "/cias/vendor-sectors.bin";
/// Largest manifest: it has some 200 bytes for each file.
pub const LIMIT: u64 = 32 << 20;
/// Largest size of [`VENDOR_SECTORS`] and of [`crate::sums::PATH`], which are read into memory.
pub const KEPT_LIMIT: u64 = 80 << 20;
/// Raised when a reader of an older version could misread the file.
const FORMAT: u32 = 1;

/// The file.
#[derive(Debug, Serialize, Deserialize)]
pub struct Manifest {
    /// Version of this format.
    pub format: u32,
    /// The program that wrote it.
    pub builder: String,
    /// Versions of the programs that it called.
    pub tools: Tools,
    /// The vendor's image.
    pub source: Source,
    /// Files added. Those that follow from the site have no hash here: the region's seal covers them.
    pub files: Vec<FileRecord>,
    /// The vendor's files that the installer reads. It compares their sums before it touches a disk.
    #[serde(default)]
    pub installed: Vec<VendorFile>,
    /// Originals moved aside.
    pub moved: Vec<MovedRecord>,
    /// What our boot labels give the kernel besides the vendor's arguments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kernel_args: Vec<String>,
    /// Which bytes of the source stand in [`VENDOR_SECTORS`], in this order.
    pub vendor_sectors: Vec<Range>,
}

/// The programs that made parts of the image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Tools {
    /// It grew the image.
    pub xorriso: String,
    /// It made the guard.
    pub grub: String,
}

/// The vendor's image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Source {
    /// SHA-256 of the whole image.
    pub sha256: String,
    /// Its length.
    pub bytes: u64,
    /// Its volume label.
    pub label: String,
    /// Name of the known installer on it, or nothing.
    pub installer: Option<String>,
    /// Version of its kernel.
    pub kernel: String,
}

/// An added file.
#[derive(Debug, Serialize, Deserialize)]
pub struct FileRecord {
    /// Absolute path on the image.
    pub path: String,
    /// Permission bits, four octal digits.
    pub mode: String,
    /// Length.
    pub bytes: u64,
    /// SHA-256 of its content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
}

/// A file of the vendor's, as the installer's kernel shows it. Its CRC-32 finds a badly written medium at
/// little cost; deliberate changes are found by `inspect --verify`, which compares the SHA-256 of the whole
/// image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VendorFile {
    /// Absolute path on the image.
    pub path: String,
    /// Length.
    pub bytes: u64,
    /// CRC-32 of its content, eight hexadecimal digits.
    pub crc32: String,
}

/// A moved file.
#[derive(Debug, Serialize, Deserialize)]
pub struct MovedRecord {
    /// Where it was.
    pub from: String,
    /// Where it is.
    pub to: String,
}

impl Manifest {
    /// Describes `plan`. It is the same for every site.
    pub fn new(
        source: &Source,
        tools: &Tools,
        plan: &Plan,
        installed: &[VendorFile],
        vendor_sectors: &[Range],
    ) -> Self {
        let file = |added: &Added| FileRecord {
            path: added.path.clone(),
            mode: format!("{:04o}", added.mode),
            bytes: added.size(),
            sha256: (!added.of_site).then(|| {
                added
                    .sha256
                    .get_or_init(|| hash_bytes(&added.bytes))
                    .clone()
            }),
        };
        let moved = |moved: &Moved| MovedRecord {
            from: moved.from.clone(),
            to: moved.to.clone(),
        };
        Self {
            format: FORMAT,
            builder: BUILDER.into(),
            tools: tools.clone(),
            source: source.clone(),
            files: plan.added.iter().map(file).collect(),
            installed: installed.to_vec(),
            moved: plan.moved.iter().map(moved).collect(),
            kernel_args: plan.kernel_args.clone(),
            vendor_sectors: vendor_sectors.to_vec(),
        }
    }

    /// Parses the manifest. Comparing `bytes` with the hash in the site region is up to the caller.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self> {
        let other = || {
            Class::BadInput.error(format!(
                "{PATH} is of another version of cias-builder; use that one"
            ))
        };
        serde_json::from_slice(bytes)
            .ok()
            .filter(|found: &Self| found.format == FORMAT)
            .ok_or_else(other)
    }

    /// The plan that the file describes, without contents.
    pub fn plan(&self) -> Result<Plan> {
        let mut plan = Plan::default();
        for file in &self.files {
            let mode = u32::from_str_radix(&file.mode, 8)
                .with_context(|| format!("reading the mode of {}", file.path))?;
            plan.add(&file.path, mode, Vec::new());
        }
        plan.add(PATH, 0o644, Vec::new());
        plan.moved = self
            .moved
            .iter()
            .map(|moved| Moved {
                from: moved.from.clone(),
                to: moved.to.clone(),
            })
            .collect();
        Ok(plan)
    }

    /// The bytes of the file.
    pub fn to_bytes(&self) -> Result<Vec<u8>> {
        let mut bytes = serde_json::to_vec_pretty(self).context("writing the manifest")?;
        bytes.push(b'\n');
        Ok(bytes)
    }
}

/// The name of an image whatever its site: 16 hex digits that follow from the manifest as far as it is known
/// before the vendor's image is copied.
pub fn image_id(draft: &[u8]) -> String {
    hash_bytes(draft)[..16].to_owned()
}

/// The name of a build: 16 hex digits that only a holder of the site key can make from the manifest.
pub fn build_id(site_key: &str, manifest: &[u8]) -> Result<String> {
    let hash = region::keyed_hash(site_key, "cias build id", manifest)?;
    Ok(crate::copy::hex(&hash[..8]))
}
