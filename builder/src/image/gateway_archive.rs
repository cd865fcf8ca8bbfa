//! The archive of the gateway VM that goes onto an ISO. It may have gigabytes, so it is never held
//! in memory.

use std::io::Read;
use std::path::Path;

use anyhow::Result;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_site::Site;
use cias_site::gateway::{self, ARCHIVE_EXTENSIONS, ARCHIVE_ON_MEDIA, GatewayKind};
use flate2::read::MultiGzDecoder;

use crate::formats::iso9660::{BLOCK_BYTES, IsoImage};
use crate::formats::vma;
use crate::image::plan::FileRange;
use crate::io::progress::ProgressPhase;
use crate::io::{copy, quote};

/// The gateway VM's configuration in Proxmox VE.
pub(crate) const GATEWAY_VM_CONFIG: &str =
    include_str!("../../../overlay/gateway/qemu-server.conf");

/// The largest file that an ISO stores in one extent.
pub(super) const MAX_ARCHIVE_BYTES: u64 = (4 << 30) - BLOCK_BYTES;
/// In an unpacked archive, the VM's configuration is within this many bytes from the start.
const CONFIG_SEARCH_BYTES: u64 = 80 << 10;

#[derive(Clone, Debug)]
pub struct GatewayArchive {
    /// A whole file, or a part of an ISO that was built before.
    pub(crate) location: FileRange,
}

impl GatewayArchive {
    /// The file that `--gateway` names.
    pub fn open(path: &Path) -> Result<Self> {
        let refuse = |problem: String| {
            let shown = path.display();
            ErrorClass::BadInput.error(format!(
                "--gateway {shown}: {problem}: name an archive of less than 4 GiB"
            ))
        };
        let metadata = path.metadata().map_err(|error| refuse(error.to_string()))?;
        if !metadata.is_file() {
            return Err(refuse("it is not a regular file".into()));
        }

        let bytes = metadata.len();
        if bytes > MAX_ARCHIVE_BYTES {
            return Err(refuse(format!("it has {bytes} bytes")));
        }

        let location = FileRange {
            path: path.to_owned(),
            offset: 0,
            bytes,
        };
        Ok(Self { location })
    }

    /// The archive on `image`, which was opened at `path`.
    pub fn on_iso(image: &IsoImage, path: &Path) -> Option<Self> {
        let entry = ARCHIVE_EXTENSIONS
            .iter()
            .find_map(|ending| image.get(&format!("{ARCHIVE_ON_MEDIA}{ending}")))?;
        let location = FileRange {
            path: path.to_owned(),
            offset: entry.extents.first()?.offset(),
            bytes: entry.size(),
        };
        Some(Self { location })
    }

    fn error(&self, problem: &str, fix: &str) -> anyhow::Error {
        ErrorClass::BadInput.error(format!(
            "{}: {problem}: {fix}",
            self.location.path.display()
        ))
    }

    /// The extension that fits the content, and the unpacked beginning, except for LZO.
    fn identify(&self) -> Result<(&'static str, Option<String>)> {
        let mut head = copy::read_at_most(self.location.reader()?, CONFIG_SEARCH_BYTES)?;
        let not_an_archive = || {
            self.error(
                "this is not the archive of a VM",
                "use a .vma, .vma.gz or .vma.lzo as vzdump makes it",
            )
        };
        let extension = gateway::archive_extension(&head).ok_or_else(not_an_archive)?;
        if extension == ".vma.lzo" {
            return Ok((extension, None));
        }

        if extension == ".vma.gz" {
            let unpacked = MultiGzDecoder::new(self.location.reader()?);
            head =
                copy::read_at_most(unpacked, CONFIG_SEARCH_BYTES).map_err(|_| not_an_archive())?;
        }
        if gateway::archive_extension(&head) != Some(".vma") {
            return Err(not_an_archive());
        }
        Ok((extension, Some(String::from_utf8_lossy(&head).into_owned())))
    }

    /// Refuses a VM of another kind, or one without a NIC on the nodes' bridge.
    fn require_kind(&self, kind: GatewayKind) -> Result<()> {
        // An LZO archive can't be inspected, so it counts as a foreign VM that has the NIC.
        let (_, head) = self.identify()?;
        let our_first_line = GATEWAY_VM_CONFIG.lines().next().unwrap_or_default();
        let is_appliance = head
            .as_ref()
            .is_some_and(|head| head.contains(our_first_line));
        let lacks_nic = head.is_some_and(|head| !head.contains("bridge=vmbr0"));

        match kind {
            GatewayKind::Appliance if !is_appliance => Err(self.error(
                "this VM was not made by `gateway-image`",
                "use one that was, or set gateway.kind = \"zentyal3\"",
            )),
            GatewayKind::Zentyal3 if is_appliance => Err(self.error(
                "this VM was made by `gateway-image`",
                "use an archive of Zentyal, or set gateway.kind = \"appliance\"",
            )),
            _ if lacks_nic => Err(self.error(
                "this VM has no NIC on vmbr0",
                "add one, and run vzdump again",
            )),
            _ => Ok(()),
        }
    }

    pub(crate) fn path_on_iso(&self) -> Result<String> {
        let (extension, _) = self.identify()?;
        Ok(format!("{ARCHIVE_ON_MEDIA}{extension}"))
    }

    /// Returns the SHA-256. An archive that is truncated is refused, unless LZO hides that.
    pub(crate) fn hash_and_test(&self, interrupt: &Interrupt) -> Result<String> {
        let (extension, _) = self.identify()?;
        let mut phase = ProgressPhase::start("gateway", self.location.bytes);
        let (sha256, _) = copy::hash_reader(&mut self.location.reader()?, interrupt, &mut phase)?;
        match extension {
            ".vma" => self.require_whole(self.location.reader()?, interrupt)?,
            ".vma.gz" => {
                self.require_whole(MultiGzDecoder::new(self.location.reader()?), interrupt)?;
            }
            _ => {}
        }
        phase.finish();
        Ok(sha256)
    }

    fn require_whole(&self, unpacked: impl Read, interrupt: &Interrupt) -> Result<()> {
        let result = vma::require_whole(unpacked, || interrupt.check());
        interrupt.check()?;
        result.map_err(|error| self.error(&format!("a damaged archive ({error})"), "copy it again"))
    }
}

/// Refuses a site whose founder would not get the gateway VM that it asks for.
pub(crate) fn require_gateway_for_site(
    site: &Site,
    archive: Option<&GatewayArchive>,
) -> Result<()> {
    let Some(gateway) = &site.gateway else {
        return Ok(());
    };
    match (archive, gateway.kind) {
        (Some(archive), kind) => archive.require_kind(kind),
        (None, _) if gateway.download.is_some() => Ok(()),
        (None, kind) => {
            let what = match kind {
                GatewayKind::Appliance => {
                    format!(
                        "the image that `{} gateway-image` makes",
                        quote::own_command()
                    )
                }
                GatewayKind::Zentyal3 => "your archive of Zentyal".to_owned(),
            };
            Err(ErrorClass::BadInput.error(format!(
                "gateway.kind needs a gateway VM, but none was given: pass {what} to `build` \
                 with --gateway FILE, or set gateway.url"
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_archive_is_refused_with_one_remedy() {
        let location = FileRange {
            path: "given.vma".into(),
            offset: 0,
            bytes: 0,
        };
        let result =
            GatewayArchive { location }.require_whole(std::io::empty(), &Interrupt::default());
        let message = result.unwrap_err().to_string();
        assert!(
            message.starts_with("given.vma: a damaged archive (")
                && message.ends_with("): copy it again"),
            "{message}"
        );
    }
}
