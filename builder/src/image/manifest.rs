//! `/cias/manifest.json`: what was built from what. It holds no secret and no hash of one.

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_site::region;
use cias_site::schema::releases::version_numbers;
use serde::{Deserialize, Serialize};

use crate::formats::iso9660::IsoImage;
use crate::image::plan::{AddedFile, BuildPlan, ByteRange, MovedFile};
use crate::io::copy::hash_bytes;

pub(crate) const MANIFEST_PATH: &str = "/cias/manifest.json";
/// How this program names itself in what it builds.
pub(crate) const BUILDER_VERSION: &str = concat!("cias-builder ", env!("CARGO_PKG_VERSION"));
/// The file that keeps the overwritten bytes of the stock image, range after range.
pub(crate) const STOCK_SECTORS_PATH: &str = "/cias/vendor-sectors.bin";
/// The manifest has some 200 bytes for each file.
pub(crate) const MAX_MANIFEST_BYTES: u64 = 32 << 20;
/// Largest size of [`STOCK_SECTORS_PATH`] and of the CRC table, which are read into memory.
pub(crate) const MAX_RESTORE_DATA_BYTES: u64 = 80 << 20;
/// Raised when a reader of an older version could misread the file.
const MANIFEST_FORMAT: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    /// The program that wrote the manifest.
    pub builder: String,
    pub(crate) tools: ToolVersions,
    pub source: StockIsoRecord,
    /// The added files. Those that depend on the site have no hash here: the region's signature
    /// covers them.
    pub files: Vec<FileRecord>,
    /// The stock files that the installer reads. It checks their CRCs before it touches a disk.
    #[serde(default)]
    #[serde(rename = "installed")]
    pub(crate) installer_files: Vec<StockFileRecord>,
    /// The stock files that were moved aside.
    pub moved: Vec<MovedFile>,
    /// What our boot labels give the kernel besides the stock arguments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kernel_args: Vec<String>,
    /// The ranges of the stock ISO that [`STOCK_SECTORS_PATH`] holds, in this order.
    #[serde(rename = "vendor_sectors")]
    pub(crate) stock_sectors: Vec<ByteRange>,
}

/// The versions of the programs that made parts of the image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ToolVersions {
    pub xorriso: String,
    pub grub: String,
}

/// The stock ISO.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StockIsoRecord {
    /// SHA-256 of the whole image.
    pub sha256: String,
    pub bytes: u64,
    /// The volume label.
    pub label: String,
    /// The name of the installer, if it is a known one.
    pub installer: Option<String>,
    /// The kernel's version.
    pub kernel: String,
}

/// An added file.
#[derive(Debug, Serialize, Deserialize)]
pub struct FileRecord {
    /// Absolute path on the image.
    pub path: String,
    /// Permission bits, four octal digits.
    pub mode: String,
    pub bytes: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
}

/// A stock file, as the installer's kernel shows it. Its CRC-32 finds a badly written copy at
/// little cost; deliberate changes are found by `inspect --verify`, which compares the SHA-256 of
/// the whole image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StockFileRecord {
    /// Absolute path on the image.
    pub path: String,
    pub bytes: u64,
    /// CRC-32 of its content, eight hexadecimal digits.
    pub(crate) crc32: String,
}

impl Manifest {
    /// Describes `plan`. The result is the same for every site.
    pub fn new(
        source: &StockIsoRecord,
        tools: &ToolVersions,
        plan: &BuildPlan,
        installed: &[StockFileRecord],
        stock_sectors: &[ByteRange],
    ) -> Self {
        let file = |added: &AddedFile| {
            let hash = || added.sha256.get_or_init(|| hash_bytes(&added.bytes));
            let sha256 = (!added.depends_on_site).then(hash).cloned();
            FileRecord {
                path: added.path.clone(),
                mode: format!("{:04o}", added.mode),
                bytes: added.size(),
                sha256,
            }
        };
        Self {
            format: MANIFEST_FORMAT,
            builder: BUILDER_VERSION.into(),
            tools: tools.clone(),
            source: source.clone(),
            files: plan.added.iter().map(file).collect(),
            installer_files: installed.to_vec(),
            moved: plan.moved.clone(),
            kernel_args: plan.kernel_args.clone(),
            stock_sectors: stock_sectors.to_vec(),
        }
    }

    /// Parses the manifest. Comparing `bytes` with the hash in the site region is up to the caller.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self> {
        match serde_json::from_slice::<Self>(bytes) {
            Ok(manifest) if manifest.format == MANIFEST_FORMAT => Ok(manifest),
            _ => Err(ErrorClass::BadInput.error(format!(
                "{MANIFEST_PATH} is of another version of cias-builder; use that one"
            ))),
        }
    }

    /// The manifest on a built `image`, without that comparison.
    pub(crate) fn read(image: &IsoImage) -> Result<Self> {
        Self::from_bytes(&image.read(image.require(MANIFEST_PATH)?, MAX_MANIFEST_BYTES)?)
    }

    /// Releases before 0.6.0 also built from a stock ISO whose checksum nobody had confirmed.
    pub(crate) fn has_confirmed_source(&self) -> bool {
        release_of(&self.builder) >= Some(vec![0, 6, 0])
    }

    /// The plan that the file describes, without contents.
    pub(crate) fn to_plan(&self) -> Result<BuildPlan> {
        let mut plan = BuildPlan::default();
        for file in &self.files {
            let mode = u32::from_str_radix(&file.mode, 8)
                .with_context(|| format!("reading the mode of {}", file.path))?;
            plan.add(&file.path, mode, Vec::new());
        }

        plan.add(MANIFEST_PATH, 0o644, Vec::new());
        plan.moved.clone_from(&self.moved);
        Ok(plan)
    }

    pub fn to_bytes(&self) -> Result<Vec<u8>> {
        let mut bytes = serde_json::to_vec_pretty(self).context("writing the manifest")?;
        bytes.push(b'\n');
        Ok(bytes)
    }
}

/// The release in [`Manifest::builder`].
pub(crate) fn release_of(builder: &str) -> Option<Vec<u32>> {
    version_numbers(builder.strip_prefix("cias-builder ")?)
}

/// Identifies an image regardless of its site: 16 hex digits of the hash of the `draft` manifest,
/// which has all that is known before the stock image is copied.
pub(crate) fn image_id(draft: &[u8]) -> String {
    hash_bytes(draft)[..16].to_owned()
}

/// Identifies a build: 16 hex digits that only a holder of the site key can derive from the
/// manifest.
pub fn build_id(site_key: &str, manifest: &[u8]) -> Result<String> {
    let hash = region::keyed_hash(site_key, "cias build id", manifest)?;
    Ok(cias_host::hex::encode(&hash[..8]))
}
