//! Reads a logical volume from the raw physical volume, without activating its group.
//!
//! Only the linear parts that lie on this physical volume can be read. Anybody may have written the
//! metadata, so every number in it is checked.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Seek, SeekFrom};

use super::bytes::{corrupt, read_at};
use super::{DiskEnds, SCANNED_END_SIZE, members};

/// LVM counts in units of 512 bytes, whatever the disk's sector size is.
const UNIT: u64 = 512;

/// A logical volume, which reads like a device of its own.
pub struct LogicalVolume<D> {
    device: D,
    segments: Vec<Segment>,
    position: u64,
}

/// Bytes that are consecutive both in the logical and in the physical volume.
#[derive(Debug, PartialEq, Eq)]
struct Segment {
    logical_start: u64,
    physical_start: u64,
    length: u64,
}

impl<D: Read + Seek> LogicalVolume<D> {
    /// Opens the volume `name` on the physical volume `device`. Returns `None` if the volume does
    /// not begin there.
    pub fn open(mut device: D, name: &str) -> io::Result<Option<Self>> {
        let (physical_id, metadata) = read_metadata(&mut device)?;
        let segments = metadata.segments(name, &physical_id);
        if !segments.iter().any(|segment| segment.logical_start == 0) {
            return Ok(None);
        }
        Ok(Some(Self {
            device,
            segments,
            position: 0,
        }))
    }
}

/// The names of all volumes in the group of the physical volume `device`, thin ones included.
pub fn volume_names(mut device: impl Read + Seek) -> io::Result<BTreeSet<String>> {
    let (_, Metadata(values)) = read_metadata(&mut device)?;
    let names = values
        .keys()
        .filter_map(|path| path.strip_prefix("logical_volumes/")?.split('/').next());
    Ok(names.map(str::to_owned).collect())
}

/// The id of the physical volume `device`, and the metadata of its group.
fn read_metadata(device: &mut (impl Read + Seek)) -> io::Result<(String, Metadata)> {
    let length = device.seek(SeekFrom::End(0))?.min(SCANNED_END_SIZE);
    let ends = DiskEnds {
        size: length,
        head: read_at(device, 0, length)?,
        tail_offset: length,
        tail: Vec::new(),
    };
    let (physical_id, text) = members::lvm_id_and_metadata(&ends)
        .ok_or_else(|| corrupt("its LVM metadata cannot be read"))?;
    Ok((physical_id, Metadata::parse(&text)))
}

impl<D: Read + Seek> Read for LogicalVolume<D> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let found = self.segments.iter().find_map(|segment| {
            let offset = self.position.checked_sub(segment.logical_start)?;
            (offset < segment.length).then_some((segment, offset))
        });
        let (segment, offset) =
            found.ok_or_else(|| corrupt("a part of its logical volume lies elsewhere"))?;

        let start = segment.physical_start.saturating_add(offset);
        self.device.seek(SeekFrom::Start(start))?;
        let mut rest_of_segment = (&mut self.device).take(segment.length - offset);
        let count = rest_of_segment.read(buffer)?;
        self.position = self.position.saturating_add(count as u64);
        Ok(count)
    }
}

impl<D> Seek for LogicalVolume<D> {
    /// The file system readers seek only from the start.
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let SeekFrom::Start(position) = to else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        self.position = position;
        Ok(position)
    }
}

/// The values of a volume group's metadata, by paths such as `physical_volumes/pv0/id`.
struct Metadata(BTreeMap<String, String>);

impl Metadata {
    /// No real section lies deeper.
    const MAX_DEPTH: usize = 8;

    /// The text has sections in braces, lines `key = value`, and lists that span lines. The
    /// outermost section is named after the group, and is left out of the paths.
    fn parse(text: &str) -> Self {
        let mut values = BTreeMap::new();
        let mut sections: Vec<&str> = Vec::new();
        let mut lines = text.lines().map(str::trim);
        while let Some(line) = lines.next() {
            if let Some((key, value)) = line.split_once(" = ") {
                let mut value = value.to_owned();
                if value == "[" {
                    value = lines.by_ref().take_while(|line| *line != "]").collect();
                }
                if (1..=Self::MAX_DEPTH).contains(&sections.len()) {
                    let path = [&sections[1..], &[key]].concat().join("/");
                    values.insert(path, value.replace('"', ""));
                }
            } else if let Some(section) = line.strip_suffix(" {") {
                sections.push(section);
            } else if line == "}" {
                sections.pop();
            }
        }
        Self(values)
    }

    fn number(&self, path: &str) -> Option<u64> {
        self.0.get(path)?.parse().ok()
    }

    /// The linear segments of the volume `name` that lie on the physical volume `physical_id`.
    fn segments(&self, name: &str, physical_id: &str) -> Vec<Segment> {
        (1..=self.0.len())
            .map(|number| format!("logical_volumes/{name}/segment{number}"))
            .take_while(|section| self.0.contains_key(&format!("{section}/type")))
            .filter_map(|section| self.linear_segment(&section, physical_id))
            .collect()
    }

    fn linear_segment(&self, section: &str, physical_id: &str) -> Option<Segment> {
        if self.number(&format!("{section}/stripe_count"))? != 1 {
            return None;
        }
        let stripes = self.0.get(&format!("{section}/stripes"))?;
        let (physical_name, first_extent) = stripes.split_once(',')?;
        let physical = format!("physical_volumes/{physical_name}");
        if self.0.get(&format!("{physical}/id"))?.replace('-', "") != physical_id {
            return None;
        }

        let extent_size = self.number("extent_size")?.checked_mul(UNIT)?;
        let to_bytes = |extents: u64| extents.checked_mul(extent_size);
        let extents_offset = self
            .number(&format!("{physical}/pe_start"))?
            .checked_mul(UNIT)?;
        Some(Segment {
            logical_start: to_bytes(self.number(&format!("{section}/start_extent"))?)?,
            physical_start: to_bytes(first_extent.trim().parse().ok()?)?
                .checked_add(extents_offset)?,
            length: to_bytes(self.number(&format!("{section}/extent_count"))?)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    /// A root volume that was extended twice, first onto a second disk.
    const EXTENDED_ROOT: &str = "pve {\nid = \"G\"\nextent_size = 1\nphysical_volumes {\n\n\
        pv0 {\nid = \"aa-bb\"\npe_start = 2\n}\n\npv1 {\nid = \"cc-dd\"\npe_start = 2\n}\n}\n\n\
        logical_volumes {\n\nroot {\nstatus = [\"READ\", \"WRITE\"]\n\n\
        segment1 {\nstart_extent = 0\nextent_count = 1\n\ntype = \"striped\"\nstripe_count = 1\n\n\
        stripes = [\n\"pv0\", 3\n]\n}\n\
        segment2 {\nstart_extent = 1\nextent_count = 1\n\ntype = \"striped\"\nstripe_count = 1\n\n\
        stripes = [\n\"pv0\", 0\n]\n}\n\
        segment3 {\nstart_extent = 2\nextent_count = 1\n\ntype = \"striped\"\nstripe_count = 1\n\n\
        stripes = [\n\"pv1\", 0\n]\n}\n}\n}\n\n}\n# Generated by LVM2\n\ncontents = \"Text\"\n";

    #[test]
    fn a_volume_is_read_across_its_segments_until_it_leaves_the_disk() {
        let metadata = Metadata::parse(EXTENDED_ROOT);
        assert_eq!(metadata.segments("swap", "aabb"), []);

        let sectors: Vec<u8> = (0..6).flat_map(|number| [number; 512]).collect();
        let mut volume = LogicalVolume {
            device: Cursor::new(sectors),
            segments: metadata.segments("root", "aabb"),
            position: 0,
        };
        assert_eq!(read_at(&mut volume, 511, 2).unwrap(), [5, 2]);
        let error = read_at(&mut volume, 1023, 2).unwrap_err();
        assert!(error.to_string().contains("lies elsewhere"), "{error}");
    }
}
