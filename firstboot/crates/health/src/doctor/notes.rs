//! Says where the administrator's own choices leave flushed writes unprotected, or let others in.
//! These are no faults, so they cause no mail and leave the exit code alone.

use std::path::Path;

use anyhow::Result;
use cias_cluster::root_keys::{self, ROOT_AUTHORIZED_KEYS};
use cias_host::system::Sysroot;
use cias_host::text::line;
use cias_platform::guests::config::GuestConfig;
use cias_platform::storage::MOOSEFS_MOUNT_POINT;
use cias_site::installed;
use cias_storage::moosefs::detect::{self, MooseFsOrigin};
use cias_storage::moosefs::file_users;
use cias_storage::recovery::settings::RecoveryRecord;

use super::read_briefly;
use crate::probes::Pace;

pub(super) fn collect(root: &Sysroot, pace: Pace) -> Vec<String> {
    let mut notes = unprotected_writes(root, pace);
    notes.extend(read_briefly(root, pace, kept_chunks).flatten());
    notes.extend(read_briefly(root, pace, keys_outside_site).unwrap_or_default());
    notes
}

fn keys_outside_site(root: &Sysroot) -> Result<Vec<String>> {
    let keys = root_keys::keys_outside_site(root, &installed::load(root)?.site.ssh_keys)?;
    let describe = |key: &String| {
        format!(
            "{} can log in as root, but is not in site.ssh_keys: add it there, or delete it from {ROOT_AUTHORIZED_KEYS}",
            line(&root_keys::describe_key(key))
        )
    };
    Ok(keys.iter().map(describe).collect())
}

/// A note until the administrator has accepted a recovery.
fn kept_chunks(root: &Sysroot) -> Result<Option<String>> {
    let note =
        "no chunk from before the recovery frees its space until you run `cias recover --accept`";
    let record = RecoveryRecord::read(root)?;
    Ok(record.keeps_chunks().then(|| note.to_owned()))
}

fn unprotected_writes(root: &Sysroot, pace: Pace) -> Vec<String> {
    // Packages that are in disorder are a finding.
    let Ok(origin) = detect::origin(root) else {
        return Vec::new();
    };
    let guests = file_users::readable_guests(root, pace.response_timeout() / 5);
    own_moosefs(&origin)
        .into_iter()
        .chain(guests.iter().filter_map(ignored_flushes))
        .collect()
}

/// An outdated `MooseFS` from CIAS is a finding instead, because `cias upgrade` can replace it.
fn own_moosefs(origin: &MooseFsOrigin) -> Option<String> {
    let MooseFsOrigin::Own(version) = origin else {
        return None;
    };
    Some(format!(
        "your own MooseFS {version} lacks our patches: a power cut or a takeover can lose writes that a \
             guest has flushed, copies can differ unnoticed, a full disk can damage chunks, and a \
             disk that hangs stops guests"
    ))
}

fn ignored_flushes(guest: &GuestConfig) -> Option<String> {
    let is_on_moosefs = |path: &String| Path::new(path).starts_with(MOOSEFS_MOUNT_POINT);
    let drives: Vec<&str> = guest
        .volumes
        .iter()
        .filter(|volume| volume.path.as_ref().is_some_and(is_on_moosefs))
        .filter(|volume| volume.options.iter().any(|option| option == "cache=unsafe"))
        .map(|volume| volume.key.as_str())
        .collect();
    (!drives.is_empty()).then(|| {
        format!(
            "{} has cache=unsafe on {}, which ignores flushes: a power cut can lose its writes",
            file_users::guest_label(guest),
            drives.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use cias_platform::guests::GuestKind;
    use cias_platform::storage::parse_storage_cfg;

    use super::*;

    #[test]
    fn only_a_users_own_moosefs_gets_a_note() {
        assert!(
            own_moosefs(&MooseFsOrigin::Own("3.0".into()))
                .unwrap()
                .contains("MooseFS 3.0 lacks")
        );
        assert_eq!(own_moosefs(&MooseFsOrigin::Builder("4.57.5".into())), None);
    }

    #[test]
    fn only_unsafe_drives_on_moosefs_get_a_note() {
        let storages = parse_storage_cfg("dir: a_mfs\n\tpath /mnt/mfs/a\n");
        let note = |text| ignored_flushes(&GuestConfig::parse(GuestKind::Vm, 101, text, &storages));

        assert_eq!(note("ide0: local:101/a.raw,cache=unsafe\n"), None);
        assert_eq!(note("ide0: a_mfs:101/a.raw,cache=writeback\n"), None);
        let found = note("name: mail\nide0: a_mfs:101/a.raw,cache=unsafe\n").unwrap();
        assert!(found.starts_with("VM 101 (mail) has cache=unsafe on ide0,"));
    }
}
