//! One attempt to make a template: the checks, the download and the import.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cias_host::clock;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::conf;
use cias_platform::guests::settings::GuestSettings;
use cias_platform::guests::volume::VolumeLocation;
use cias_platform::guests::{GuestKind, config, template};
use cias_platform::storage::{MOOSEFS_MOUNT_POINT, Storage};
use cias_platform::{pmxcfs, storage_status};
use cias_site::Site;
use cias_site::template::{ImageSource, TemplateConfig};
use cias_state::shared_storage::SharedStorage;
use cias_storage::definitions::config::GUEST_STORAGE;
use cias_storage::definitions::step::has_outdated_site;
use cias_storage::moosefs::file_health;
use cias_storage::recovery::hold::RECOVERING_MARKER;

use super::leftovers::{self, BEGUN_IMPORT, BegunImport};
use super::record::{ImportedTemplate, MADE_TEMPLATES};

/// A lone founder cannot give way to another cluster during an import, so it waits this long after
/// its boot for other servers.
const LONE_NODE_DELAY: Duration = Duration::from_mins(10);

/// Where a qcow2 file has the size of its disk.
const QCOW2_SIZE_OFFSET: u64 = 24;

pub(super) fn make(system: &System, site: &Site, entry: &TemplateConfig, me: &str) -> Result<()> {
    let root = &system.root;
    let TemplateConfig { name, vmid, .. } = entry;
    leftovers::remove(system)?;

    let is_in_place = config::read_anywhere(root, *vmid)?.is_some_and(|guest| {
        let settings = GuestSettings::parse(guest.kind, &guest.text);
        settings.is_template() && settings.name() == Some(name)
    });
    let imported = if is_in_place {
        None
    } else {
        Some(import(system, site, entry, me)?)
    };
    log::info!("template {name}: it is the guest {vmid} now");
    MADE_TEMPLATES.update(root, |made| drop(made.insert(name.clone(), imported)))
}

fn import(
    system: &System,
    site: &Site,
    entry: &TemplateConfig,
    me: &str,
) -> Result<ImportedTemplate> {
    let (root, vmid) = (&system.root, entry.vmid);
    let storage = match &entry.storage {
        Some(storage) => storage,
        None if SharedStorage::of(root, site).has_ceph() => cias_site::ceph::POOL,
        None => GUEST_STORAGE,
    };
    let Some(definition) = config::read_storages(root)?.remove(storage) else {
        let is_declared =
            entry.storage.is_none() || site.storage.iter().any(|it| it.name == storage);
        ensure!(
            is_declared,
            "the cluster has no storage {storage}: correct template.storage"
        );
        return wait_for(&format!("the storage {storage}"));
    };
    ensure!(
        VolumeLocation::of(&definition) != VolumeLocation::Local,
        "{storage} is not shared: set another template.storage"
    );
    require_ready(system, vmid, storage, me)?;

    fetch_image(system, entry, me)?;
    // The download may have taken hours.
    require_ready(system, vmid, storage, me)?;
    // `MooseFS` reports its free space without regard to the copies.
    let copies = if storage == GUEST_STORAGE {
        site.moosefs.goal.into()
    } else {
        1
    };
    let needed_mib = disk_bytes(root, entry)?.div_ceil(1 << 20) * copies;
    let free_mib = free_bytes(root, me, storage)? >> 20;
    ensure!(
        needed_mib <= free_mib,
        "it needs {needed_mib} MiB on {storage}, which has {free_mib} MiB left: free some space"
    );

    let begun = BegunImport {
        node: me.to_owned(),
        vmid,
        storage: storage.to_owned(),
    };
    BEGUN_IMPORT.write(root, &begun)?;
    let create = template::create(entry, storage, &definition, &site.site.ssh_keys);
    // The command's line is too long for a finding.
    let output = system.runner.output(&create)?;
    ensure!(
        output.code == 0,
        "`qm create` has failed: {}",
        create.failure(&output)
    );

    Ok(ImportedTemplate {
        vmid,
        config: root.read_text(&config::vm_config_file(me, vmid))?,
        chunks: chunks_of(system, &definition, vmid)?,
    })
}

fn wait_for<T>(what: &str) -> Result<T> {
    Err(ErrorClass::TryLater.error(format!("it waits for {what}")))
}

/// Asks pvestatd's last report, so that waiting for a storage starts no program.
fn free_bytes(root: &Sysroot, me: &str, storage: &str) -> Result<u64> {
    match storage_status::reported(root, me, Some(clock::unix_now())).get(storage) {
        Some(usage) => Ok(usage.free_bytes),
        None => wait_for(&format!("the storage {storage}")),
    }
}

fn require_ready(system: &System, vmid: u32, storage: &str, me: &str) -> Result<()> {
    let root = &system.root;
    if has_outdated_site(root)? || root.try_exists(RECOVERING_MARKER)? {
        return wait_for("`cias site apply` or `cias recover`");
    }
    if system.runner.now() < LONE_NODE_DELAY && conf::configured_nodes(root)?.len() < 2 {
        return wait_for("a second node, until ten minutes after the boot");
    }
    free_bytes(root, me, storage)?;

    if let Some(path) = config::restore_placeholder(root, vmid)? {
        return wait_for(&format!("the node of {path} to finish or remove it"));
    }
    let is_set_aside_on = |node: &String| {
        let files = GuestKind::ALL.map(|kind| config::set_aside_file(kind, node, vmid));
        files.iter().any(|file| root.exists(file))
    };
    if config::find_guest(root, vmid)?.is_some()
        || pmxcfs::node_names(root).iter().any(is_set_aside_on)
    {
        bail!("another guest has the VMID {vmid}: set another template.vmid");
    }
    if let Some(disk) = template::disks_of(system.runner, storage, vmid)?.first() {
        bail!("the disk {disk} has the VMID {vmid}: remove it, or set another template.vmid");
    }
    Ok(())
}

fn chunks_of(system: &System, storage: &Storage, vmid: u32) -> Result<Vec<u64>> {
    let on_moosefs = storage
        .directory()
        .filter(|it| it.starts_with(MOOSEFS_MOUNT_POINT));
    let Some(directory) = on_moosefs.map(|it| format!("{it}/images/{vmid}")) else {
        return Ok(Vec::new());
    };
    let names = system.root.try_list_dir(&directory)?;
    let files = Vec::from_iter(names.iter().map(|name| format!("{directory}/{name}")));
    let chunks = file_health::list_chunks(system, &files, false)?;
    Ok(chunks.iter().map(|chunk| chunk.id).collect())
}

fn fetch_image(system: &System, entry: &TemplateConfig, me: &str) -> Result<()> {
    let root = &system.root;
    let path = entry.image_on_node();
    let ImageSource::Download { url, checksum } = &entry.image else {
        let file = entry.origin();
        ensure!(
            root.try_exists(&path)?,
            "{me} was installed without {file}: copy it to {path} there"
        );
        return Ok(());
    };

    let max_bytes = free_bytes(root, me, "local")? / 2;
    let download = template::download(url, checksum, &entry.image_name(), max_bytes);
    let output = system.runner.output(&download)?;
    if root.try_exists(&path)? {
        return Ok(());
    }

    let error = output.stderr_summary();
    let advice = if error.contains("checksum mismatch") {
        "correct template.checksum, or use a URL whose file never changes".to_owned()
    } else if error.contains("content-type") {
        "add the content type Import to the storage local".to_owned()
    } else if error.contains("signal 25") {
        format!(
            "it may take only {} MiB of the system disk: free some space",
            max_bytes >> 20
        )
    } else {
        format!("check template.url, and read the task log of {me}")
    };
    bail!("downloading {url}: {error}: {advice}")
}

/// The size of the disk in the image, which is the most that the import writes.
fn disk_bytes(root: &Sysroot, entry: &TemplateConfig) -> Result<u64> {
    let path = entry.image_on_node();
    let read = File::open(root.path(&path)).and_then(|file| {
        if entry.is_raw() {
            return Ok(file.metadata()?.len());
        }
        let mut size = [0; 8];
        file.read_exact_at(&mut size, QCOW2_SIZE_OFFSET)?;
        Ok(u64::from_be_bytes(size))
    });
    read.with_context(|| format!("reading {path}"))
}
