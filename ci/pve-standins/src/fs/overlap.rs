//! The stand-in's imitation of a bug: the pmxcfs of Proxmox VE 3.2 crashes when two accesses to one
//! synthetic file overlap (docs/dev/facts.md 15).
//!
//! The real one needs bad luck for that. The stand-in aborts whenever a thread looks such a file up
//! while another has it open. The other stand-ins do not count, because the programs that they
//! stand for ask pmxcfs through a socket.

use std::collections::HashMap;
use std::fs;
use std::path::Path;

use fuser::INodeNo;

use crate::platform::Platform;

/// While this file exists, overlaps are harmless. It is for nodes with kernel 2.6.32, which
/// sends no flush when a reader closes a file.
const TOLERANCE_MARKER: &str = "/etc/pve-standins-tolerate-overlaps";

/// By file handle: the synthetic file that is open, and the thread that has opened it.
#[derive(Default)]
pub(super) struct SyntheticReaders(HashMap<u64, (INodeNo, u32)>);

impl SyntheticReaders {
    pub(super) fn open(&mut self, handle: u64, file: INodeNo, thread: u32) {
        self.abort_on_overlap(file, thread);
        self.0.insert(handle, (file, thread));
    }

    pub(super) fn close(&mut self, handle: u64) {
        self.0.remove(&handle);
    }

    /// A child process that closes its copy of the descriptor does not end its parent's access.
    pub(super) fn close_if_opened_by(&mut self, handle: u64, thread: u32) {
        if self
            .0
            .get(&handle)
            .is_some_and(|&(_, reader)| reader == thread)
        {
            self.close(handle);
        }
    }

    pub(super) fn abort_on_overlap(&self, file: INodeNo, thread: u32) {
        for &(open_file, reader) in self.0.values() {
            if open_file == file
                && reader != thread
                && Platform::current() == Platform::Pve3
                && !Path::new(TOLERANCE_MARKER).exists()
                && let (Some(first), Some(second)) = (active_client(reader), active_client(thread))
            {
                crate::log(&format!(
                    "double free: {first} and {second} overlap at a synthetic file"
                ));
                std::process::abort();
            }
        }
    }
}

/// The id and name of `thread`, unless it belongs to a stand-in, is stopped or has ended.
fn active_client(thread: u32) -> Option<String> {
    let program = fs::read_link(format!("/proc/{thread}/exe")).ok()?;
    let is_standin = program.file_name()?.to_str()?.starts_with("pve-standins");
    let stat = fs::read_to_string(format!("/proc/{thread}/stat")).ok()?;
    let (name, state) = stat.rsplit_once(") ")?;
    (!is_standin && state.starts_with(['R', 'S', 'D'])).then(|| format!("{name})"))
}
