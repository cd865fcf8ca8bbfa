//! A stand-in for `pvesm` of Proxmox VE 9.
//!
//! From transcript 03: `add` with its refusals, and `status`. Read in the source: `set`, `remove`,
//! `path`, `list` of one guest's images, `free`, and `import`, which here takes a bare raw image. Compared with the real program: the
//! types cifs and pbs, which can be defined but are never online, and their passwords.

use anyhow::{Context, Result, bail, ensure};

use super::options::Options;
use super::sections::{self, Section};
use super::{cephfs, lock, rbd, storage, zfs};
use crate::args::Args;
use crate::host::Host;
use crate::pvesm::schema::{split_list, validation_error};
use crate::pvesm::{activate, volume_path};

/// The options that `set` can change.
const CHANGEABLE: &str = "content disable? format is_mountpoint max-protected-backups mkdir? \
    create-base-path? create-subdirs? nodes options preallocation prune-backups shared? \
    domain fingerprint fs-name fuse? krbd? namespace password port smbversion sparse? subdir username";

/// Each type with its fixed and its optional properties.
const TYPES: [(&str, &str, &str); 7] = [
    (cephfs::TYPE, "path", "fs-name fuse options subdir username"),
    (
        "cifs",
        "path server share",
        "domain options password smbversion subdir username",
    ),
    ("dir", "path", "is_mountpoint shared"),
    ("nfs", "path export server", "options"),
    (
        "pbs",
        "datastore server",
        "fingerprint max-protected-backups namespace password port prune-backups username",
    ),
    (rbd::TYPE, "pool", "krbd"),
    (zfs::TYPE, "pool", "sparse"),
];

/// The further options of every type with a path.
const FILE_OPTIONS: &str = "create-base-path create-subdirs format max-protected-backups mkdir preallocation prune-backups";

const CONTENT_TYPES: [&str; 8] = [
    "backup", "images", "import", "iso", "none", "rootdir", "snippets", "vztmpl",
];
const RETENTIONS: [&str; 7] = [
    "keep-all",
    "keep-last",
    "keep-hourly",
    "keep-daily",
    "keep-weekly",
    "keep-monthly",
    "keep-yearly",
];

pub fn run(host: &Host, mut args: Args) -> Result<u8> {
    let command = args.take_first().unwrap_or_default();
    if args
        .remaining
        .last()
        .is_some_and(|it| it.ends_with("-password"))
    {
        let line = std::io::stdin().lines().next();
        args.remaining
            .push(line.context("EOF while reading password")??);
    }
    let parse = |usage, known: &str| Options::parse(usage, known, &args.remaining);
    match command.as_str() {
        "add" => {
            let known = format!("{CHANGEABLE} datastore export path pool server share");
            add(host, parse("pvesm add <type> <storage> [OPTIONS]", &known)?)?;
        }
        "set" => {
            let known = format!("{CHANGEABLE} delete server");
            set(host, parse("pvesm set <storage> [OPTIONS]", &known)?)?;
        }
        "remove" => {
            let id = parse("pvesm remove <storage>", "")?.take("storage");
            edit(host, "delete", |storages| {
                let removed = storage::find(host, &id)?;
                if [rbd::TYPE, cephfs::TYPE].contains(&removed.kind.as_str()) {
                    std::fs::remove_file(host.path(&rbd::key_file(&removed)))?;
                }
                storages.retain(|storage| storage.id != id);
                Ok(())
            })?;
        }
        "status" => print_status(host, &parse("pvesm status [OPTIONS]", "storage")?)?,
        "list" => print_images(
            host,
            &parse("pvesm list <storage> [OPTIONS]", "content vmid")?,
        )?,
        "path" => {
            let options = parse("pvesm path <volume>", "")?;
            println!("{}", volume_path(host, options.text("volume"))?.display());
        }
        "free" => {
            let volume = parse("pvesm free <volume> [OPTIONS]", "")?.take("volume");
            let file = volume_path(host, &volume)?;
            if file.exists() {
                std::fs::remove_file(file)?;
            }
            println!("Removed volume '{volume}'");
        }
        "import" => {
            let options = parse("pvesm import <volume> <format> <filename>", "")?;
            import(host, options.text("volume"))?;
        }
        _ => bail!("ERROR: unknown command 'pvesm {command}'"),
    }
    Ok(0)
}

fn print_images(host: &Host, options: &Options) -> Result<()> {
    ensure!(
        options.text("content") == "images" && options.get("vmid").is_some(),
        "the stand-in of pvesm lists only the images of one guest"
    );
    let (id, vmid) = (options.text("storage"), options.text("vmid"));
    let directory = storage::activate_by_id(host, id)?.join("images").join(vmid);
    println!("Volid Format  Type      Size VMID");
    for entry in std::fs::read_dir(directory).into_iter().flatten() {
        let entry = entry?;
        let (name, size) = (entry.file_name(), entry.metadata()?.len());
        println!(
            "{id}:{vmid}/{} raw     images  {size} {vmid}",
            name.display()
        );
    }
    Ok(())
}

fn edit(
    host: &Host,
    action: &str,
    change: impl FnOnce(&mut Vec<Section>) -> Result<()>,
) -> Result<()> {
    lock::with_lock(host, "file-storage_cfg", || {
        let mut storages = storage::read(host);
        change(&mut storages)?;
        // The real order of the content types is random, so no program may rely on it.
        for content in storages
            .iter_mut()
            .filter_map(|s| s.values.get_mut("content"))
        {
            let mut words = split_list(content);
            words.sort_by(|a, b| b.cmp(a));
            words.dedup();
            *content = words.join(",");
        }
        sections::write(host, storage::STORAGE_CFG, &storages)
    })
    .with_context(|| format!("{action} storage failed"))
}

/// What is wrong with a value such as `keep-last=1,keep-daily=7`.
pub fn retention_error(value: &str) -> Option<String> {
    let is_valid = |part: &str| {
        part.split_once('=')
            .is_some_and(|(key, count)| RETENTIONS.contains(&key) && count.parse::<u32>().is_ok())
    };
    let wrong = value.split(',').find(|part| !is_valid(part))?;
    Some(format!("invalid format - format error\n{wrong}"))
}

fn validate(options: &Options) -> Result<()> {
    for (name, value) in &options.values {
        let error = match name.as_str() {
            "content" => split_list(value)
                .into_iter()
                .find(|word| !CONTENT_TYPES.contains(&word.as_str()))
                .map(|word| format!("invalid format - invalid content type '{word}'")),
            "prune-backups" => retention_error(value),
            // `add` has checked the type, and 3.2 has other ones.
            "type" => None,
            _ => validation_error(name, value),
        };
        if let Some(why) = error {
            return Err(options.invalid(name, &why));
        }
    }
    Ok(())
}

/// Fails if a storage of this type cannot have one of the options.
fn require_properties_of(kind: &str, options: &Options) -> Result<()> {
    let Some((_, fixed, optional)) = TYPES.iter().find(|(name, ..)| *name == kind) else {
        return Ok(());
    };
    let files = if fixed.contains("path") {
        FILE_OPTIONS
    } else {
        ""
    };
    let known = format!("content disable nodes {fixed} {optional} {files}");
    for name in options.values.keys() {
        ensure!(
            known.split(' ').any(|it| it == name),
            "unexpected property '{name}'"
        );
    }
    Ok(())
}

fn write_password(host: &Host, storage: &Section, password: &str) -> Result<()> {
    if password.is_empty() {
        return Ok(());
    }
    let directory = host.path("/etc/pve/priv/storage");
    std::fs::create_dir_all(&directory)?;
    let prefix = if storage.kind == "cifs" {
        "password="
    } else {
        ""
    };
    crate::etc_pve::write(
        &directory.join(format!("{}.pw", storage.id)),
        format!("{prefix}{password}\n").as_bytes(),
    )
}

fn add(host: &Host, mut options: Options) -> Result<()> {
    options.require_one_of("type", &TYPES.map(|(name, ..)| name))?;
    validate(&options)?;
    let kind = options.take("type");
    let id = options.take("storage");
    require_properties_of(&kind, &options)?;

    let password = options.take("password");
    let mut values = options.values;
    if ["nfs", "cifs", cephfs::TYPE].contains(&kind.as_str()) {
        let path = values.entry("path".to_owned());
        path.or_insert_with(|| format!("/mnt/pve/{id}"));
    }
    let own_type = TYPES.iter().filter(|(name, ..)| *name == kind);
    for name in own_type.flat_map(|(_, fixed, _)| fixed.split(' ')) {
        ensure!(
            values.contains_key(name),
            "missing value for required option '{name}'"
        );
    }

    let new = Section { id, kind, values };
    edit(host, "create", |storages| {
        ensure!(
            storages.iter().all(|storage| storage.id != new.id),
            "storage ID '{}' already defined",
            new.id
        );
        if new.kind == rbd::TYPE {
            rbd::copy_key(host, &new)?;
        } else if new.kind == cephfs::TYPE {
            rbd::copy_key(host, &new)?;
            if let Err(error) = storage::activate(host, &new) {
                std::fs::remove_file(host.path(&rbd::key_file(&new)))?;
                return Err(error);
            }
        } else if activate::is_enabled(host, &new) {
            if new.kind == zfs::TYPE {
                zfs::usage(host, &new)?;
            } else {
                storage::activate(host, &new)?;
            }
        }
        write_password(host, &new, &password)?;
        storages.push(new);
        Ok(())
    })
}

fn set(host: &Host, mut options: Options) -> Result<()> {
    validate(&options)?;
    let id = options.take("storage");
    let deleted = split_list(&options.take("delete"));

    edit(host, "update", |storages| {
        let storage = storages.iter_mut().find(|storage| storage.id == id);
        let storage = storage.with_context(|| format!("storage '{id}' does not exist"))?;
        require_properties_of(&storage.kind, &options)?;
        ensure!(
            options.get("server").is_none(),
            "can't change value of fixed parameter 'server'"
        );

        for name in deleted {
            ensure!(
                !["export", "path", "server"].contains(&name.as_str()),
                "unable to delete required option '{name}'"
            );
            storage.values.remove(&name);
        }
        write_password(host, storage, &options.take("password"))?;
        storage.values.extend(options.values);
        Ok(())
    })
}

/// The total, used and free bytes of a storage, which this activates; `None` if it is not active.
pub fn usage(host: &Host, storage: &Section) -> Result<Option<[u64; 3]>> {
    if storage.kind == rbd::TYPE {
        return rbd::usage(host, storage);
    }
    if storage.kind == zfs::TYPE {
        return zfs::usage(host, storage).map(Some);
    }
    storage::activate(host, storage)?;
    activate::disk_usage(host, storage)
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a percentage, computed as Proxmox does"
)]
fn print_status(host: &Host, options: &Options) -> Result<()> {
    let mut storages = match options.get("storage") {
        Some(id) => vec![storage::find(host, id)?],
        None => storage::read(host),
    };
    storages.sort_by_key(|storage| storage.id.clone());

    let header = [
        "Name",
        "Type",
        "Status",
        "Total (KiB)",
        "Used (KiB)",
        "Available (KiB)",
        "%",
    ];
    let mut rows = vec![header.map(str::to_owned)];
    for storage in &storages {
        let (status, space) = if activate::is_enabled(host, storage) {
            let space = usage(host, storage).inspect_err(|error| eprintln!("{error:#}"));
            match space {
                Ok(Some(space)) => ("active", space),
                _ => ("inactive", [0; 3]),
            }
        } else {
            ("disabled", [0; 3])
        };

        let percent = if status == "disabled" {
            "N/A".to_owned()
        } else {
            format!("{:.2}%", space[1] as f64 * 100.0 / space[0].max(1) as f64)
        };
        let [total, used, free] = space.map(|bytes| (bytes / 1024).to_string());
        let (id, kind) = (storage.id.clone(), storage.kind.clone());
        rows.push([id, kind, status.to_owned(), total, used, free, percent]);
    }

    let longest = storages.iter().map(|storage| storage.id.len()).max();
    let width = longest.unwrap_or_default() + 1;
    for [id, kind, status, total, used, free, percent] in rows {
        println!(
            "{id:<width$} {kind:>10} {status:>10} {total:>15} {used:>15} {free:>15} {percent:>8}"
        );
    }
    Ok(())
}

/// Writes standard input into the new `volume`, or into one with a free name if that exists.
fn import(host: &Host, volume: &str) -> Result<()> {
    let parts: Vec<&str> = volume.split([':', '/']).collect();
    let [storage, guest, _] = parts[..] else {
        bail!("unable to parse volume ID '{volume}'");
    };
    std::fs::create_dir_all(
        storage::activate_by_id(host, storage)?
            .join("images")
            .join(guest),
    )?;
    let (new, mut file) = match std::fs::File::create_new(volume_path(host, volume)?) {
        Ok(file) => (volume.to_owned(), file),
        Err(_) => storage::allocate(host, storage, guest.parse()?)?,
    };
    std::io::copy(&mut std::io::stdin(), &mut file)?;
    println!("successfully imported '{new}'");
    Ok(())
}
