//! Stand-ins for `qmrestore` and `pct restore` of Proxmox VE 9.3, as its source and its tests show.
//! Unlike on 3.2, the VMID is taken first, so a guest of another node is noticed before any disk is
//! written.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};

use super::vzdump::{SAVED_CONFIG, VOLUME_DIRECTORY};
use super::{find, identity, noun, remove_volumes, reserve, vmid};
use crate::args::Args;
use crate::db::vm::GuestKind;
use crate::guests::config::{Drive, VmConfig};
use crate::guests::restore::{RestoreJob, renew_mac_addresses};
use crate::guests::{Guest, find_guest_on};
use crate::host::Host;
use crate::pve9::options::Options;
use crate::pve9::{nodes, storage};
use crate::pvesm;

/// The real `qm start` takes an empty cloud-init image for a missing one, and fails to create it.
const CLOUD_INIT_SIZE: u64 = 4 << 20;

const PENDING_UID: &str = "[PENDING]\nmeta: uid=";

/// The file of a path, or of a volume such as `a_mfs:backup/NAME`.
fn find_archive(host: &Host, archive: &str) -> Result<PathBuf> {
    let path = match archive.split_once(":backup/") {
        Some((id, name)) => storage::activate_by_id(host, id)?.join("dump").join(name),
        None => host.path(archive),
    };
    ensure!(path.is_file(), "can't find file '{archive}'");
    Ok(path)
}

/// A VMID that is locked for a restore.
struct Reservation<'a> {
    /// The guest as it was before: the one that `-force` replaces, or one without settings.
    guest: Guest,
    /// Its uid, unless it is new or had none.
    previous_uid: Option<String>,
    options: &'a Options,
}

impl Reservation<'_> {
    /// Refuses the archive of another guest, and replaces the configuration by a placeholder, in which
    /// the archive's uid is pending.
    fn begin(&self, archived: &VmConfig) -> Result<()> {
        let (uid, adoptable) = (identity::uid(archived), self.adoptable_uid(archived));
        if let (Some(uid), Some(previous), None) = (uid, &self.previous_uid, adoptable) {
            ensure!(
                uid == previous || self.options.is_on("allow-identity-mismatch"),
                "backup belongs to another guest: its uid '{uid}' differs from uid '{previous}' of the existing {} {}",
                noun(self.guest.kind),
                self.guest.id
            );
        }

        let mut text = String::from("lock: create\n");
        if self.guest.kind == GuestKind::Qemu {
            text.push_str("memory: 128\n");
        }
        if let Some(uid) = adoptable {
            text = format!("{text}\n{PENDING_UID}{uid}\n");
        }
        identity::write_config(&self.guest.config_path, &VmConfig::parse(&text))
    }

    fn adoptable_uid<'c>(&self, archived: &'c VmConfig) -> Option<&'c str> {
        let is_pending = |uid| {
            self.guest
                .config_text
                .contains(&format!("{PENDING_UID}{uid}"))
        };
        identity::uid(archived).filter(|uid| self.previous_uid.is_none() || is_pending(*uid))
    }

    /// Writes the `restored` configuration. It keeps the archive's uid unless another guest has that.
    fn finish(&self, host: &Host, mut restored: VmConfig) -> Result<()> {
        let is_unique = self.options.is_on("unique");
        if is_unique {
            renew_mac_addresses(&mut restored)?;
        }
        let is_in_use = |uid: &str| {
            nodes::guests(host).iter().any(|(id, owner)| {
                find_guest_on(host, &owner.node, owner.kind, &id.to_string())
                    .is_ok_and(|guest| identity::uid(&guest.config()) == Some(uid))
            })
        };
        let adopted = self
            .adoptable_uid(&restored)
            .filter(|uid| !is_unique && !is_in_use(uid));
        identity::write_config_as(&self.guest.config_path, &restored, adopted)
    }
}

/// Runs `restore` with the guest that `-force` replaces, or else with the VMID newly taken. It returns
/// the restored configuration.
fn with_vmid(
    host: &Host,
    kind: GuestKind,
    options: &Options,
    restore: impl FnOnce(&Reservation) -> Result<VmConfig>,
) -> Result<()> {
    let id = vmid(options)?;
    nodes::require_quorum(host)?;
    let failed = |error| anyhow!("unable to restore {} {id} - {error:#}", noun(kind));

    let replaced = find(host, kind, id).ok().filter(|_| options.is_on("force"));
    if let Some(replaced) = &replaced {
        if replaced.pid(host).is_some() {
            return Err(failed(anyhow!("vm is running")));
        }
        super::require_unlocked(replaced).map_err(failed)?;
        replaced.set_lock(Some("create"))?;
    }
    let existed = replaced.is_some();
    let reservation = Reservation {
        previous_uid: replaced
            .as_ref()
            .and_then(|guest| identity::uid(&guest.config()).map(str::to_owned)),
        guest: replaced
            .map_or_else(|| reserve(host, kind, id), Ok)
            .map_err(failed)?,
        options,
    };

    let restored = restore(&reservation).and_then(|config| reservation.finish(host, config));
    restored.map_err(|error| {
        // Without quorum the configuration stays as it is, with its lock.
        if existed {
            let _ = find(host, kind, id).and_then(|left| left.set_lock(None));
        } else {
            let _ = fs::remove_file(&reservation.guest.config_path);
        }
        failed(error)
    })
}

#[expect(clippy::needless_pass_by_value, reason = "all programs have one type")]
pub fn qmrestore(host: &Host, args: Args) -> Result<u8> {
    let usage = "qmrestore <archive> <vmid> [OPTIONS]";
    let known = "allow-identity-mismatch? bwlimit force? storage unique?";
    let options = Options::parse(usage, known, &args.remaining)?;
    let archive = find_archive(host, options.text("archive"))?;
    let filter = match archive.extension().and_then(|ending| ending.to_str()) {
        Some("zst") => "zstdcat",
        Some("gz") => "zcat",
        _ => "cat",
    };

    with_vmid(host, GuestKind::Qemu, &options, |reservation| {
        let guest = &reservation.guest;
        // Symbolic links are resolved first.
        let file = fs::canonicalize(&archive)?;
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        ensure!(
            name.starts_with("vzdump-qemu-"),
            "ERROR: couldn't determine archive info from '{}'",
            file.display()
        );

        let job = RestoreJob {
            host: Host::new(),
            id: guest.id,
            storage: options.get("storage").map(str::to_owned),
            replaced: Some(guest.clone()),
            unpack_command: format!("{filter} {} | vma extract -v -", archive.display()),
        };
        println!("restore vma archive: {}", job.unpack_command);
        let mut config = job.unpack(&archive, filter, &|archived| reservation.begin(archived))?;
        for drive in config.drives().filter(Drive::is_cloud_init) {
            let image = pvesm::volume_path(host, drive.volume)?;
            fs::create_dir_all(image.with_file_name(""))?;
            File::create_new(&image)
                .map_err(|_| anyhow!("disk image '{}' already exists", image.display()))?
                .set_len(CLOUD_INIT_SIZE)?;
        }
        job.add_unused_disks(&mut config);
        Ok(config)
    })?;
    Ok(0)
}

pub fn restore_container(host: &Host, options: &Options) -> Result<()> {
    let archive = find_archive(host, options.text("ostemplate"))?;
    let storage = options.get("storage").unwrap_or("local");
    if !storage::holds(&storage::find(host, storage)?, "rootdir") {
        let why = format!("storage '{storage}' does not support container directories");
        return Err(options.invalid("storage", &why));
    }

    with_vmid(host, GuestKind::Lxc, options, |reservation| {
        println!(
            "recovering backed-up configuration from '{}'",
            archive.display()
        );
        let unpacked = host.path(&format!("/var/tmp/vzdumptmp{}", std::process::id()));
        fs::create_dir_all(&unpacked)?;
        let restored = unpack_container(host, reservation, &archive, &unpacked, storage);
        fs::remove_dir_all(unpacked)?;
        restored
    })
}

/// Gives each mount point a new volume, which is empty if the archive lacks it.
fn unpack_container(
    host: &Host,
    reservation: &Reservation,
    archive: &Path,
    unpacked: &Path,
    storage: &str,
) -> Result<VmConfig> {
    let (archive, directory) = (archive.to_string_lossy(), unpacked.to_string_lossy());
    host.run("tar", &["xf", &archive, "-C", &directory])?;
    let text = fs::read_to_string(unpacked.join(SAVED_CONFIG))
        .context("ERROR: archive contains no configuration file")?;
    let archived = VmConfig::parse(&text);
    reservation.begin(&archived)?;
    let guest = &reservation.guest;
    remove_volumes(host, guest)?;

    let mut config = archived.clone();
    config.values.remove("lock");
    for mount in archived.mount_points().filter(|m| m.volume.contains(':')) {
        let (volume, mut file) = storage::allocate(host, storage, guest.id)?;
        if let Ok(mut saved) = File::open(unpacked.join(VOLUME_DIRECTORY).join(mount.key)) {
            std::io::copy(&mut saved, &mut file)?;
        }
        let setting = archived.values[mount.key].replacen(mount.volume, &volume, 1);
        config.values.insert(mount.key.to_owned(), setting);
    }
    Ok(config)
}
