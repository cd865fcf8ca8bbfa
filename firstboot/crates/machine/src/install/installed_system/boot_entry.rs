//! The firmware's boot entry for a boot loader on a disk (UEFI specification 3.1.3 and 10.3.5).

use std::fs::File;
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result, ensure};
use cias_host::system::{Sysroot, System};

use super::variables::Variable;
use crate::facts::disks::{Disk, Partition};

/// The lowest number for an entry of ours. A firmware gives low numbers to new devices, and takes
/// any that is not in its boot order for free.
const FIRST_OWN_NUMBER: u16 = 0xc1a5;

const DESCRIPTION: &str = "Proxmox VE (cias)";
const LOAD_OPTION_ACTIVE: u8 = 1;

/// Types and subtypes of the nodes of a device path.
const HARD_DRIVE_NODE: [u8; 2] = [4, 1];
const FILE_NODE: [u8; 2] = [4, 4];
const END_NODE: [u8; 2] = [0x7f, 0xff];

/// Ends a hard drive node: the table is a GPT, and the partition is known by its GUID.
const GPT_WITH_GUID: [u8; 2] = [2, 2];

/// A boot loader, as the firmware finds it on any disk.
pub(super) struct BootTarget {
    partition_number: u32,
    first_sector: u64,
    sector_count: u64,
    partition_guid: [u8; 16],
    /// The path on the partition, with `/`.
    loader: &'static str,
}

impl BootTarget {
    /// Reads the GUID of `partition` from the GPT of `disk`.
    pub(super) fn read(
        root: &Sysroot,
        disk: &Disk,
        partition: &Partition,
        loader: &'static str,
    ) -> Result<Self> {
        let partition_number = partition.number().context("its ESP has no number")?;
        let sector_size = u64::from(disk.sector_size);
        let partition_guid = File::open(root.path(&disk.path.to_string_lossy()))
            .map_err(anyhow::Error::from)
            .and_then(|device| read_partition_guid(&device, sector_size, partition_number))
            .with_context(|| format!("reading the GPT of {}", disk.path.display()))?;
        Ok(Self {
            partition_number,
            first_sector: partition.start / sector_size,
            sector_count: partition.size / sector_size,
            partition_guid,
            loader,
        })
    }

    fn loader_path(&self) -> Vec<u8> {
        to_utf16(&format!("\\{}", self.loader.replace('/', "\\")))
    }

    /// The value of a variable `Boot####` that starts this boot loader.
    fn load_option(&self) -> Result<Vec<u8>> {
        let hard_drive = [
            &self.partition_number.to_le_bytes()[..],
            &self.first_sector.to_le_bytes(),
            &self.sector_count.to_le_bytes(),
            &self.partition_guid,
            &GPT_WITH_GUID,
        ];
        let device_path = [
            path_node(HARD_DRIVE_NODE, &hard_drive.concat())?,
            path_node(FILE_NODE, &self.loader_path())?,
            path_node(END_NODE, &[])?,
        ]
        .concat();

        let mut option = u32::from(LOAD_OPTION_ACTIVE).to_le_bytes().to_vec();
        option.extend(u16::try_from(device_path.len())?.to_le_bytes());
        option.extend(to_utf16(DESCRIPTION));
        option.extend(device_path);
        Ok(option)
    }

    /// Whether the load option `option` is active and starts this boot loader. A firmware may have
    /// put the controller before the partition, and changed the case of the path.
    fn is_started_by(&self, option: &[u8]) -> bool {
        let is_active = option
            .first()
            .is_some_and(|attributes| attributes & LOAD_OPTION_ACTIVE != 0);
        let guid = &self.partition_guid;
        let loader = self.loader_path();
        is_active
            && option.windows(guid.len()).any(|bytes| bytes == guid)
            && option
                .windows(loader.len())
                .any(|bytes| bytes.eq_ignore_ascii_case(&loader))
    }
}

/// The number of an entry that starts `target`. A new entry is not added to the boot order, which
/// stays the administrator's.
pub(super) fn find_or_create(system: &System, target: &BootTarget) -> Result<u16> {
    let names = Variable::global_names(&system.root);
    let numbers: Vec<u16> = names.iter().filter_map(|name| entry_number(name)).collect();
    for number in &numbers {
        let option = entry_variable(*number).read(&system.root);
        if option.is_some_and(|option| target.is_started_by(&option)) {
            return Ok(*number);
        }
    }

    let number = (FIRST_OWN_NUMBER..=u16::MAX)
        .find(|number| !numbers.contains(number))
        .context("the firmware has no free boot entry")?;
    entry_variable(number).write(system, &target.load_option()?)?;
    Ok(number)
}

fn entry_variable(number: u16) -> Variable {
    Variable::global(&format!("Boot{number:04X}"))
}

fn entry_number(name: &str) -> Option<u16> {
    u16::from_str_radix(name.strip_prefix("Boot")?, 16).ok()
}

/// The GPT's header is in the second sector, and says where the entries are.
fn read_partition_guid(disk: &File, sector_size: u64, number: u32) -> Result<[u8; 16]> {
    let mut header = [0; 92];
    disk.read_exact_at(&mut header, sector_size)?;
    ensure!(header.starts_with(b"EFI PART"), "it has none");

    let entries_sector = u64::from_le_bytes(header[72..80].try_into()?);
    let entry_size = u64::from(u32::from_le_bytes(header[84..88].try_into()?));
    let offset_in_entries = u64::from(number.saturating_sub(1)) * entry_size + 16;
    let offset = entries_sector
        .saturating_mul(sector_size)
        .saturating_add(offset_in_entries);

    let mut guid = [0; 16];
    disk.read_exact_at(&mut guid, offset)?;
    Ok(guid)
}

fn path_node(kind: [u8; 2], content: &[u8]) -> Result<Vec<u8>> {
    let length = u16::try_from(4 + content.len())?;
    Ok([&kind[..], &length.to_le_bytes(), content].concat())
}

/// With a final zero.
fn to_utf16(text: &str) -> Vec<u8> {
    let units = text.encode_utf16().chain([0]);
    units.flat_map(u16::to_le_bytes).collect()
}
