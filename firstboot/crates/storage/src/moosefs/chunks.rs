//! Queries the metadata server for the replication state of chunks and the usage of chunkservers.

use std::net::{Ipv4Addr, SocketAddrV4};

use anyhow::{Context, Result, ensure};
use cias_host::system::Sysroot;
use cias_site::Site;

use super::dialect::Dialect;
use super::protocol::LIST_CHUNKSERVERS;
use super::{CHUNKSERVER_PORT, MASTER_CHUNKSERVER_PORT, detect, protocol};

// Message types of the metadata server's protocol.
const REPORT_SPACE: u32 = 101;
const GET_CHUNK_MATRIX: u32 = 516;
const REMOVE_CHUNKSERVER: u32 = 524;

/// Goals and copies are counted from 0 to 10.
const MATRIX_SIDE: usize = 11;

/// The size of one table of chunks.
const TABLE_BYTES: usize = MATRIX_SIDE * MATRIX_SIDE * 4;

/// How many tables version 4 has. The first two are those of the earlier versions.
const V4_TABLE_COUNT: usize = 8;

/// Where a chunkserver's usage has the number of chunks on disks that are being drained.
const DRAINING_CHUNKS: std::ops::Range<usize> = 36..40;

/// A client that asks the metadata server about its chunks, chunkservers and sessions.
pub struct MetadataClient {
    pub(super) address: SocketAddrV4,
    pub(super) dialect: &'static Dialect,
}

/// The disk usage of a chunkserver. Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkserverUsage {
    pub address: Ipv4Addr,
    pub is_connected: bool,
    /// An upper bound on the data that the chunkserver stores.
    pub stored: u64,
    /// The total size of its disks, excluding those that are being drained.
    pub size: u64,
    /// The free space on the disks that count towards `size`.
    pub free: u64,
}

/// Chunk counts, with a row for each goal and a column for each actual number of copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkMatrix(Vec<u64>);

impl ChunkMatrix {
    /// How many chunks have fewer copies than their goal, and fewer than `enough`.
    pub fn under_replicated(&self, enough: usize) -> u64 {
        self.0
            .chunks(MATRIX_SIDE)
            .enumerate()
            .flat_map(|(goal, row)| &row[..goal.min(enough)])
            .sum()
    }

    /// Whether the file system has no chunk at all, not even one without a copy.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|count| *count == 0)
    }

    /// How many chunks have no copy at all.
    pub fn missing(&self) -> u64 {
        self.under_replicated(1)
    }

    /// How many chunks have one copy, and will get a second one on the `chunkservers`.
    pub fn awaiting_second_copy(&self, chunkservers: &[ChunkserverUsage]) -> u64 {
        let can_take_chunks = |server: &&ChunkserverUsage| server.is_connected && server.free > 0;
        if chunkservers.iter().filter(can_take_chunks).count() < 2 {
            return 0;
        }
        self.under_replicated(2) - self.missing()
    }

    /// How many chunks in use have at most `copies` copies, whatever their goal.
    pub fn with_at_most(&self, copies: usize) -> u64 {
        self.0
            .chunks(MATRIX_SIDE)
            .skip(1)
            .flat_map(|row| row.iter().take(copies + 1))
            .sum()
    }

    /// How many copies there are of the chunks in use whose goal is at most `goal`.
    pub fn copies_up_to_goal(&self, goal: usize) -> u64 {
        let rows = self.0.chunks(MATRIX_SIDE).skip(1).take(goal);
        rows.flat_map(|row| (0..).zip(row))
            .map(|(copies, chunks): (u64, &u64)| copies * chunks)
            .sum()
    }
}

fn big_endian(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

impl MetadataClient {
    /// The site's metadata server, reached at the VIP.
    pub fn at_vip(root: &Sysroot, site: &Site) -> Result<Self> {
        let dialect = detect::installed_dialect(root)?.context("MooseFS is not installed")?;
        Ok(Self {
            address: SocketAddrV4::new(site.network.vip, protocol::MASTER_CLIENT_PORT),
            dialect,
        })
    }

    /// The metadata server on this node, reached over loopback even before clients are let in.
    pub fn on_loopback(dialect: &'static Dialect) -> Self {
        Self {
            address: SocketAddrV4::new(Ipv4Addr::LOCALHOST, protocol::MASTER_CLIENT_PORT),
            dialect,
        }
    }

    /// Reports the size of the largest chunkserver once more, posing as a full chunkserver. Returns
    /// `false` if no chunkserver has a size yet.
    ///
    /// After a start, 1.6.27 creates no chunk until some chunkserver reports its size a second
    /// time, which takes up to a minute (docs/dev/facts.md 18).
    pub fn repeat_size_report(&self) -> Result<bool> {
        let sizes = self
            .usage()?
            .into_iter()
            .map(|chunkserver| chunkserver.size);
        let Some(size) = sizes.max().filter(|size| *size > 0) else {
            return Ok(false);
        };

        let address = SocketAddrV4::new(*self.address.ip(), MASTER_CHUNKSERVER_PORT);
        let used_and_total = size.to_be_bytes().repeat(2);
        protocol::send_message(address, REPORT_SPACE, &used_and_total)?;
        Ok(true)
    }

    /// The usage of all chunkservers, including disconnected ones.
    pub fn usage(&self) -> Result<Vec<ChunkserverUsage>> {
        let reply = protocol::send_request(self.address, LIST_CHUNKSERVERS, &[])?;
        let records = reply.chunks_exact(self.dialect.chunkserver_record_size);
        Ok(records.map(|record| self.parse_usage(record)).collect())
    }

    fn parse_usage(&self, record: &[u8]) -> ChunkserverUsage {
        const CHUNK_BYTES: u64 = 64 << 20;

        let sizes = &record[self.dialect.usage_offset..];
        let used = big_endian(&sizes[0..8]);
        let size = big_endian(&sizes[8..16]);
        let chunks = big_endian(&sizes[16..20]);
        let used_on_draining_disks = big_endian(&sizes[20..28]);
        let chunks_on_draining_disks = big_endian(&sizes[DRAINING_CHUNKS]);

        // The reserve on each disk counts as used, so the chunk count may give the tighter bound.
        let stored =
            (used + used_on_draining_disks).min((chunks + chunks_on_draining_disks) * CHUNK_BYTES);
        let chunkserver = protocol::parse_chunkserver(record);
        ChunkserverUsage {
            address: chunkserver.address,
            is_connected: chunkserver.is_connected,
            stored,
            size,
            free: size.saturating_sub(used),
        }
    }

    /// How many chunks the chunkserver at `address` has reported on disks that are being drained.
    /// `None` unless it is connected.
    pub fn draining_chunks(&self, address: Ipv4Addr) -> Result<Option<u64>> {
        let reply = protocol::send_request(self.address, LIST_CHUNKSERVERS, &[])?;
        let mut records = reply.chunks_exact(self.dialect.chunkserver_record_size);
        let own = records.find(|record| {
            let chunkserver = protocol::parse_chunkserver(record);
            chunkserver.address == address && chunkserver.is_connected
        });
        Ok(own.map(|record| big_endian(&record[self.dialect.usage_offset..][DRAINING_CHUNKS])))
    }

    /// Counts the chunks. Copies on disks that are being drained count only with `counts_drained`.
    pub fn chunk_matrix(&self, counts_drained: bool) -> Result<ChunkMatrix> {
        let index = u8::from(!counts_drained);
        let (request, start, length) = if self.dialect.needs_all_chunk_tables {
            // A byte of status comes before the tables.
            (
                vec![],
                1 + usize::from(index) * TABLE_BYTES,
                1 + V4_TABLE_COUNT * TABLE_BYTES,
            )
        } else {
            (vec![index], 0, TABLE_BYTES)
        };

        let reply = protocol::send_request(self.address, GET_CHUNK_MATRIX, &request)?;
        ensure!(
            reply.len() == length,
            "found a table of chunks of {} bytes, wanted {length}",
            reply.len()
        );

        let table = &reply[start..start + TABLE_BYTES];
        Ok(ChunkMatrix(table.chunks(4).map(big_endian).collect()))
    }

    /// Whether a chunkserver is coming or going, so that the counts are not final. Only version 4
    /// is asked.
    pub fn is_counting_chunks(&self) -> Result<bool> {
        if !self.dialect.needs_all_chunk_tables {
            return Ok(false);
        }
        let reply = protocol::send_request(self.address, GET_CHUNK_MATRIX, &[])?;
        Ok(reply.first() != Some(&0))
    }

    /// Removes a disconnected chunkserver from the list, so that 3.0 and 4 stop waiting for it
    /// before they replicate its chunks.
    pub fn remove_chunkserver(&self, node: Ipv4Addr) -> Result<()> {
        let address_and_port = [&node.octets()[..], &CHUNKSERVER_PORT.to_be_bytes()].concat();
        protocol::send_request(self.address, REMOVE_CHUNKSERVER, &address_and_port)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::super::dialect::V4;
    use super::*;

    /// A stand-in for a 4.57.5 metadata server that replies to one request with `answer(body)`.
    fn stand_in_v4(answer: fn(&[u8]) -> Vec<u8>) -> MetadataClient {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, listener.local_addr().unwrap().port());
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut header = [0; 8];
            stream.read_exact(&mut header).unwrap();
            let mut request = vec![0; header[7].into()];
            stream.read_exact(&mut request).unwrap();

            let body = answer(&request);
            header[3] += 1;
            header[4..].copy_from_slice(&u32::try_from(body.len()).unwrap().to_be_bytes());
            stream.write_all(&[&header[..], &body].concat()).unwrap();
        });
        MetadataClient {
            address,
            dialect: &V4,
        }
    }

    #[test]
    fn the_sizes_of_version_4_follow_a_second_address() {
        // The first 36 of the 73 bytes that 4.57.5 answered for a chunkserver with one chunk.
        const RECORDED: &str =
            "0004390a0afe00010afe000124ce0001000000000000500000000002ed35c00000000001";
        let server = stand_in_v4(|_| {
            let byte = |at| u8::from_str_radix(&RECORDED[at..at + 2], 16).unwrap();
            (0..RECORDED.len())
                .step_by(2)
                .map(byte)
                .chain([0; 37])
                .collect()
        });

        let stored = 20_480;
        let size = 12_569_657_344;
        let wanted = ChunkserverUsage {
            address: [10, 254, 0, 1].into(),
            is_connected: true,
            stored,
            size,
            free: size - stored,
        };
        assert_eq!(server.usage().unwrap(), [wanted]);
    }

    /// With zeros a drain would end at once, and a node would leave with the only copy of some
    /// chunks.
    #[test]
    fn version_4_is_asked_for_all_tables_because_a_single_one_is_empty() {
        let seven_chunks_on_a_drained_disk = |request: &[u8]| {
            if request.len() == 1 {
                return vec![0; TABLE_BYTES];
            }
            let mut all = vec![0; 1 + V4_TABLE_COUNT * TABLE_BYTES];
            for (table, goal, copies) in [(0, 2, 1), (1, 2, 0)] {
                all[1 + table * TABLE_BYTES + (goal * MATRIX_SIDE + copies) * 4 + 3] = 7;
            }
            all
        };

        for (counts_drained, wanted) in [(true, (7, 0)), (false, (7, 7))] {
            let matrix = stand_in_v4(seven_chunks_on_a_drained_disk)
                .chunk_matrix(counts_drained)
                .unwrap();
            assert_eq!((matrix.under_replicated(2), matrix.missing()), wanted);
        }
    }

    #[test]
    fn chunks_are_short_of_their_goal_or_of_what_is_possible() {
        let mut matrix = ChunkMatrix(vec![0; MATRIX_SIDE * MATRIX_SIDE]);
        for (goal, copies, count) in [
            (0, 0, 1),
            (2, 0, 10),
            (2, 1, 100),
            (2, 2, 1000),
            (3, 2, 10_000),
        ] {
            matrix.0[goal * MATRIX_SIDE + copies] = count;
        }
        assert_eq!(
            [
                matrix.missing(),
                matrix.under_replicated(2),
                matrix.under_replicated(9)
            ],
            [10, 110, 10_110]
        );
        assert_eq!(
            [0, 1, 2].map(|copies| matrix.with_at_most(copies)),
            [10, 110, 11_110]
        );
        assert_eq!(
            [1, 2, 3].map(|goal| matrix.copies_up_to_goal(goal)),
            [0, 2100, 22_100]
        );

        let server = |is_connected, free| ChunkserverUsage {
            address: Ipv4Addr::LOCALHOST,
            is_connected,
            stored: 0,
            size: 1,
            free,
        };
        let others = [server(true, 1), server(true, 0), server(false, 1)];
        assert_eq!(
            others.map(|other| matrix.awaiting_second_copy(&[server(true, 1), other])),
            [100, 0, 0]
        );
    }
}
