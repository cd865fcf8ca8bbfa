//! Finds the processes that write to a raw disk. A virtual machine opens its disk without claiming
//! it, so the kernel does not keep others away.

use cias_host::proc_link;
use cias_host::system::Sysroot;

use crate::facts::disks::block_device_number;

/// The access mode in the flags of an open file. Zero means read-only.
const ACCESS_MODE_MASK: u32 = 0o3;

/// Describes the processes that have one of the devices `numbers` (`MAJOR:MINOR`) open for writing.
/// This process and its children are left out: a child that another thread is just starting still
/// has our open files.
pub fn find_writers(root: &Sysroot, numbers: &[&str]) -> Vec<String> {
    let own_pid = std::process::id();
    let pids = root
        .list_dir("/proc")
        .into_iter()
        .filter(|name| name.bytes().all(|byte| byte.is_ascii_digit()));

    let mut writers = Vec::new();
    for pid in pids {
        let stat = root.read_trimmed(&format!("/proc/{pid}/stat"));
        let Some((name, parent)) = stat.as_deref().and_then(name_and_parent) else {
            continue;
        };
        if pid == own_pid.to_string() || parent == own_pid {
            continue;
        }

        let descriptors = root.list_dir(&format!("/proc/{pid}/fd"));
        if descriptors
            .iter()
            .any(|fd| writes_to_device(root, &pid, fd, numbers))
        {
            writers.push(format!("{name} (process {pid})"));
        }
    }
    writers
}

/// Parses `PID (NAME) STATE PARENT ...`, where the name may contain spaces and brackets.
fn name_and_parent(line: &str) -> Option<(String, u32)> {
    let (start, rest) = line.rsplit_once(") ")?;
    let name = start.split_once('(')?.1.replace(char::is_control, "");
    Some((name, rest.split(' ').nth(1)?.parse().ok()?))
}

fn writes_to_device(root: &Sysroot, pid: &str, fd: &str, numbers: &[&str]) -> bool {
    let link = root.path(&format!("/proc/{pid}/fd/{fd}"));
    // Only files below /dev are examined: one on a file server that does not answer would block us.
    if !proc_link::target(&link).is_some_and(|target| target.starts_with("/dev")) {
        return false;
    }
    let number = link
        .metadata()
        .ok()
        .and_then(|metadata| block_device_number(&metadata));
    if !number.is_some_and(|found| numbers.contains(&found.as_str())) {
        return false;
    }

    let info = root
        .read_trimmed(&format!("/proc/{pid}/fdinfo/{fd}"))
        .unwrap_or_default();
    let flags = info.lines().find_map(|line| line.strip_prefix("flags:"));
    // A descriptor whose flags cannot be read counts as writing.
    flags
        .and_then(|flags| u32::from_str_radix(flags.trim(), 8).ok())
        .is_none_or(|flags| flags & ACCESS_MODE_MASK != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_blanks_and_brackets_is_read() {
        assert_eq!(
            name_and_parent("7 (a (b) c) S 3 7 7"),
            Some(("a (b) c".into(), 3))
        );
        assert_eq!(name_and_parent("7"), None);
    }
}
