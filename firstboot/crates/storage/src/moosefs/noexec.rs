//! Closed storage is mounted with `noexec` where Proxmox VE would run hook scripts from it as root.
//!
//! Proxmox VE 3.2 has no such scripts, and its containers run their programs from the storage.

use std::path::Path;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_platform::guests::settings::GuestSettings;
use cias_platform::guests::{GuestKind, config};
use cias_platform::{capabilities, pmxcfs};
use cias_site::Site;

use super::mount_point::MFS_MOUNT_POINT;

pub(super) fn mount_option(root: &Sysroot, site: &Site) -> Option<&'static str> {
    (site.moosefs.is_closed() && capabilities::of(root).runs_hook_scripts).then_some("noexec")
}

/// A sentence for each setting that keeps a guest from starting under the [`mount_option`].
pub fn describe_blocked_guests(root: &Sysroot, site: &Site) -> Result<Vec<String>> {
    if mount_option(root, site).is_none() {
        return Ok(Vec::new());
    }
    let storages = config::read_storages(root)?;
    let is_on_moosefs = |name: &str| {
        let directory = storages.get(name).and_then(|storage| storage.directory());
        directory.is_some_and(|directory| Path::new(directory).starts_with(MFS_MOUNT_POINT))
    };

    let mut sentences = Vec::new();
    for node in pmxcfs::node_names(root) {
        for kind in GuestKind::ALL {
            for id in config::guests_of_node(root, &node, kind)? {
                let settings = GuestSettings::read(root, kind, &kind.config_file(&node, id))?;
                for (key, value) in settings.entries() {
                    if runs_programs_on_moosefs(key, value, is_on_moosefs) {
                        sentences.push(format!(
                            "guest {id} cannot start with `{key}: {value}`, because closed storage \
                             runs no programs: move that to another storage"
                        ));
                    }
                }
            }
        }
    }
    Ok(sentences)
}

/// A container in a disk image has a mount of its own, but one in a directory inherits `noexec`.
fn runs_programs_on_moosefs(key: &str, value: &str, is_on_moosefs: impl Fn(&str) -> bool) -> bool {
    let is_path = Path::new(value).starts_with(MFS_MOUNT_POINT);
    let is_volume = value
        .split_once(':')
        .is_some_and(|(storage, _)| is_on_moosefs(storage));
    match key {
        "hookscript" => is_volume,
        "rootfs" => is_path || (is_volume && value.contains("/subvol-")),
        _ => is_path && key.starts_with("lxc.hook."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_scripts_and_root_directories_on_moosefs_are_blocked() {
        for (key, value, wanted) in [
            ("hookscript", "a_mfs:snippets/hook.pl", true),
            ("hookscript", "local:snippets/hook.pl", false),
            ("cicustom", "user=a_mfs:snippets/user.yaml", false),
            ("rootfs", "a_mfs:101/subvol-101-disk-0.subvol,size=0T", true),
            ("rootfs", "a_mfs:101/vm-101-disk-0.raw,size=8G", false),
            ("lxc.hook.pre-start", "/mnt/mfs/a/hook", true),
            ("mp0", "/mnt/mfs/media,mp=/media", false),
        ] {
            let found = runs_programs_on_moosefs(key, value, |storage| storage == "a_mfs");
            assert_eq!(found, wanted, "{key}: {value}");
        }
    }
}
