//! One attempt to make a template: the checks, the download and the import.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};
use cias_platform::cluster::conf;
use cias_platform::guests::volume::VolumeLocation;
use cias_platform::guests::{GuestKind, config, template};
use cias_platform::{pmxcfs, storage_status};
use cias_site::Site;
use cias_site::template::{ImageSource, TemplateConfig};
use cias_state::shared_storage::SharedStorage;
use cias_storage::definitions::config::GUEST_STORAGE;
use cias_storage::definitions::step::has_outdated_site;

use super::record::{self, TemplateState};

/// A lone founder gives way to another cluster only while it has no guest, so it waits this long
/// after its boot for other servers.
const LONE_NODE_DELAY: Duration = Duration::from_mins(10);

/// Where a qcow2 file has the size of its disk.
const QCOW2_SIZE_OFFSET: u64 = 24;

/// Makes the template of `entry`, unless that has been done before.
pub(super) fn make(system: &System, site: &Site, entry: &TemplateConfig, me: &str) -> Result<()> {
    let root = &system.root;
    let TemplateConfig { name, vmid, .. } = entry;
    if record::state_of(root, name)?.is_some() || has_outdated_site(root)? {
        return Ok(());
    }
    if config::read_anywhere(root, *vmid)?.is_some_and(|it| record::is_template_named(&it, name)) {
        return record::change(root, name, None, || Ok(Some(TemplateState::Made)));
    }
    if system.runner.now() < LONE_NODE_DELAY && conf::configured_nodes(root)?.len() < 2 {
        return Err(ErrorClass::TryLater.error("it waits up to ten minutes for a second node"));
    }

    let storage = match &entry.storage {
        Some(storage) => storage,
        None if SharedStorage::of(root, site).has_ceph() => cias_site::ceph::POOL,
        None => GUEST_STORAGE,
    };
    free_bytes(root, me, storage)?;
    let storages = config::read_storages(root)?;
    let definition = storages.get(storage);
    let definition = definition
        .filter(|it| VolumeLocation::of(it) != VolumeLocation::Local)
        .with_context(|| format!("{storage} is not shared: set another template.storage"))?;
    require_unused_vmid(system, *vmid, storage)?;

    fetch_image(system, entry, me)?;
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

    record::change(root, name, None, || {
        require_unused_vmid(system, *vmid, storage)?;
        Ok(Some(TemplateState::Importing {
            node: me.to_owned(),
            vmid: *vmid,
            storage: storage.to_owned(),
        }))
    })?;
    let has_files = definition.directory().is_some();
    let create = template::create(entry, storage, has_files, &site.site.ssh_keys);
    let created = system.runner.output(&create);
    let settled = record::settle(system, name, me, false);

    let output = created?;
    ensure!(
        output.code == 0,
        "`qm create` has failed: {}",
        create.failure(&output)
    );
    log::info!("template {name}: it is the guest {vmid} now");
    settled
}

/// Asks pvestatd's last report, so that waiting for a storage starts no program.
fn free_bytes(root: &Sysroot, me: &str, storage: &str) -> Result<u64> {
    match storage_status::reported(root, me, Some(clock::unix_now())).get(storage) {
        Some(usage) => Ok(usage.free_bytes),
        None => Err(ErrorClass::TryLater.error(format!("it waits for the storage {storage}"))),
    }
}

fn require_unused_vmid(system: &System, vmid: u32, storage: &str) -> Result<()> {
    let root = &system.root;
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
        bail!("the disk {disk} has the VMID {vmid}: set another template.vmid");
    }
    Ok(())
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
    files::remove(&root.path(&path))?;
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
