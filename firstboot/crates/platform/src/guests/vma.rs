//! The calls of `vma`, which reads the backup archives of VMs. It cannot decompress, so a
//! compressed archive is piped into it.

use std::path::Path;

use cias_host::runner::Command;

/// Prints the VM's configuration, which is at the start of the archive.
pub fn print_config(archive: &str) -> Command {
    // `vma config` exits early, which makes a decompressor fail. So its exit code must not count.
    read_archive("config", archive, "")
}

/// Reads the whole archive, and fails if it is damaged or truncated.
pub fn verify(archive: &str) -> Command {
    // Only the decompressor has checksums of the data, so its exit code counts.
    read_archive("verify", archive, "set -o pipefail; ")
}

fn read_archive(action: &str, archive: &str, shell_options: &str) -> Command {
    let extension = Path::new(archive).extension();
    let decompressor = match extension.and_then(|extension| extension.to_str()) {
        Some("gz") => "gzip",
        Some("lzo") => "lzop",
        Some("zst") => "zstd",
        _ => return Command::new("vma").args([action, archive]),
    };

    let script = format!("{shell_options}{decompressor} -dc \"$1\" | vma {action} -");
    Command::new("bash").args(["-c", &script, "bash", archive])
}
