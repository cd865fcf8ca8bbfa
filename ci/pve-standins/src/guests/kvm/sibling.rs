//! A stand-in for the emulator within `kvm`. A nested guest is too slow, so the lab runs it next to
//! the node, and this process serves its disk over old-style NBD. The guest therefore writes
//! nothing while this process is frozen, and nothing after its node has died.

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result, bail, ensure};

/// The size of the disk. What lies beyond the end of its file reads as zeroes.
const DISK_SIZE: u64 = 4 << 20;

const NBD_OLD_STYLE_MAGIC: u64 = 0x4202_8186_1253;
const NBD_REPLY_MAGIC: u32 = 0x6744_6698;
const NBD_CMD_READ: u16 = 0;
const NBD_CMD_WRITE: u16 = 1;

/// Asks the lab at the address `lab` for a guest, and serves it `disk` until either side exits.
pub fn serve_disk(lab: &str, node: &str, disk: &File) -> Result<()> {
    let mut stream =
        TcpStream::connect(lab).with_context(|| format!("connecting to the lab at {lab}"))?;
    stream.set_nodelay(true)?;
    writeln!(stream, "{node}")?;
    stream.write_all(
        &[
            b"NBDMAGIC",
            &NBD_OLD_STYLE_MAGIC.to_be_bytes()[..],
            &DISK_SIZE.to_be_bytes(),
            &[0; 128],
        ]
        .concat(),
    )?;

    loop {
        let mut request = [0; 28];
        stream
            .read_exact(&mut request)
            .context("the guest has ended")?;
        let offset = u64::from_be_bytes(request[16..24].try_into()?);
        let length = u32::from_be_bytes(request[24..].try_into()?);
        ensure!(
            offset.saturating_add(length.into()) <= DISK_SIZE,
            "found a request beyond the disk's end"
        );

        let mut data = vec![0; length.try_into()?];
        match u16::from_be_bytes([request[6], request[7]]) {
            NBD_CMD_READ => {
                let available = disk
                    .metadata()?
                    .len()
                    .saturating_sub(offset)
                    .min(length.into());
                disk.read_exact_at(&mut data[..available.try_into()?], offset)?;
            }
            NBD_CMD_WRITE => {
                stream.read_exact(&mut data)?;
                disk.write_all_at(&std::mem::take(&mut data), offset)?;
                disk.sync_all()?;
            }
            other => bail!("found the request {other}, wanted a read or a write"),
        }
        stream.write_all(
            &[
                &NBD_REPLY_MAGIC.to_be_bytes()[..],
                &[0; 4],
                &request[8..16],
                &data,
            ]
            .concat(),
        )?;
    }
}
