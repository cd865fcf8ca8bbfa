//! What a node does on its own data disks for `cias repair`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cias_cluster::peers;
use cias_host::system::{Sysroot, System};
use cias_host::wait::within;
use cias_host::{files, mounts};
use cias_state::journal::JOURNAL_LOCK_FILE;
use cias_storage::disks;
use cias_storage::moosefs::account::daemon_account;
use cias_storage::moosefs::chunk_file::{
    self, BLOCKS_PER_CHUNK, BlockChecksums, ChunkReader, ChunkWriter,
};
use cias_storage::moosefs::daemon::MfsDaemon;
use cias_storage::moosefs::old_copies::{self, CHUNK_LIST, OldCopy};
use cias_storage::moosefs::rival;
use nix::sys::statvfs::{FsFlags, statvfs};

use crate::common::local_node::{LocalNode, refused};
use crate::common::request::{
    self, BlockSource, ChunkCopy, ChunkExchange, ChunkInventory, ChunkRecipe, CopyLocation,
};

/// On each data disk, this directory has the originals, as `INODE-NAME`. The chunkserver ignores it.
pub(super) const ORIGINALS_DIR: &str = "cias-originals";

/// On each data disk, new chunks wait here until the chunkserver is stopped.
const STAGING_DIR: &str = "cias-repaired";

/// A disk that takes longer to list its chunks counts as unreadable.
const LISTING_TIMEOUT: Duration = Duration::from_mins(2);

const BLOCKS_PER_REQUEST: usize = 256;

/// Finds all copies of the chunks `ids`, including the originals of earlier repairs, and reads them.
pub(crate) fn inspect(local_node: &LocalNode, ids: &BTreeSet<u64>) -> Result<ChunkInventory> {
    let root = local_node.root;
    let mut inventory = list_disks(local_node, ids)?;
    for copy in &mut inventory.copies {
        copy.blocks = match open(root, &copy.location) {
            Ok(reader) => reader.checksums(copy.id),
            Err(error) => {
                log::warn!("{error:#}");
                vec![BlockChecksums::default(); BLOCKS_PER_CHUNK]
            }
        };
    }
    Ok(inventory)
}

fn list_disks(local_node: &LocalNode, ids: &BTreeSet<u64>) -> Result<ChunkInventory> {
    let root = local_node.root;
    let in_service = rival::configured_disks(root);
    let mut all = BTreeSet::from_iter(disks::data_mount_points(root)?);
    all.extend(in_service.clone());

    let mut inventory = ChunkInventory::default();
    for disk in all {
        let list = {
            let (root, disk, ids) = (root.clone(), disk.clone(), ids.clone());
            let node = local_node.identity.name.clone();
            move || {
                let copies = list_copies(&root, &node, &disk, &ids)?;
                anyhow::Ok((copies, statvfs(&root.path(&disk))?))
            }
        };
        let is_mounted = mounts::all(root).iter().any(|mount| mount.point == disk);
        let Some(Ok((mut copies, space))) = within(LISTING_TIMEOUT, list).filter(|_| is_mounted)
        else {
            inventory.unreadable_disks.push(disk);
            continue;
        };

        if space.flags().contains(FsFlags::ST_RDONLY) {
            for copy in &mut copies {
                copy.is_read_only = true;
            }
        } else if in_service.contains(&disk) {
            inventory
                .free_bytes
                .insert(disk, space.blocks_available() * space.fragment_size());
        }
        inventory.copies.extend(copies);
    }
    Ok(inventory)
}

/// A chunk may be in any of the 256 directories.
fn list_copies(
    root: &Sysroot,
    node: &str,
    disk: &str,
    ids: &BTreeSet<u64>,
) -> Result<Vec<ChunkCopy>> {
    let directories = (0..=u8::MAX).map(|number| format!("{number:02X}"));
    let mut copies = Vec::new();
    let mut inodes = BTreeSet::new();
    for directory in directories.chain([ORIGINALS_DIR.to_owned()]) {
        let entries = match root.path(&format!("{disk}/{directory}")).read_dir() {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let name = name.rsplit('-').next().unwrap_or_default();
            let Some((id, version)) =
                chunk_file::parse_name(name).filter(|(id, _)| ids.contains(id))
            else {
                continue;
            };

            let metadata = entry.metadata()?;
            let is_first_link = inodes.insert(metadata.ino());
            if is_first_link {
                copies.push(ChunkCopy {
                    location: CopyLocation {
                        node: node.to_owned(),
                        disk: disk.to_owned(),
                        path: format!("{disk}/{directory}/{}", entry.file_name().display()),
                        inode: metadata.ino(),
                    },
                    id,
                    version,
                    modified: (metadata.mtime(), metadata.mtime_nsec()),
                    is_set_aside: directory == ORIGINALS_DIR,
                    ..ChunkCopy::default()
                });
            }
        }
    }
    Ok(copies)
}

fn open(root: &Sysroot, copy: &CopyLocation) -> Result<ChunkReader> {
    File::open(root.path(&copy.path))
        .and_then(ChunkReader::new)
        .with_context(|| format!("reading {}", copy.path))
}

/// Gives each copy of the chunks `ids` a second name, which stays when `MooseFS` deletes the first.
pub(crate) fn keep_originals(local_node: &LocalNode, ids: &BTreeSet<u64>) -> Result<()> {
    let copies = list_disks(local_node, ids)?.copies;
    for copy in copies.iter().filter(|copy| copy.is_movable()) {
        keep_original(local_node.root, &copy.location)?;
    }
    Ok(())
}

fn keep_original(root: &Sysroot, copy: &CopyLocation) -> Result<()> {
    let directory = root.path(&format!("{}/{ORIGINALS_DIR}", copy.disk));
    let name = copy.path.rsplit('/').next().unwrap_or_default();
    let original = directory.join(format!("{}-{name}", copy.inode));
    if !original
        .metadata()
        .is_ok_and(|file| file.ino() == copy.inode)
    {
        files::create_dir(&directory, 0o700)?;
        files::hard_link(&root.path(&copy.path), &original)?;
    }
    files::sync(&directory)?;
    files::sync_parent_dir(&directory)
}

/// The blocks of a copy on this node, each in base64.
pub(crate) fn read_blocks(root: &Sysroot, source: &BlockSource) -> Result<Vec<String>> {
    let reader = open(root, &source.copy)?;
    let read = |(index, _): &(usize, u32)| {
        let block = reader
            .block(*index)
            .with_context(|| format!("reading {}", source.copy.path))?;
        Ok(STANDARD.encode(block))
    };
    source.blocks.iter().map(read).collect()
}

fn staged_path(recipe: &ChunkRecipe) -> String {
    format!(
        "{}/{STAGING_DIR}/{}",
        recipe.disk,
        chunk_file::name(recipe.id, recipe.version)
    )
}

/// Fetches the blocks of a new chunk, and stores it where the chunkserver does not see it yet.
pub(crate) fn stage(local_node: &LocalNode, recipe: &ChunkRecipe) -> Result<()> {
    let root = local_node.root;
    let path = root.path(&staged_path(recipe));
    files::create_dir(&root.path(&recipe.disk).join(STAGING_DIR), 0o700)?;
    files::write_with(&path, 0o640, |file| {
        let writer = ChunkWriter::new(file, recipe.id, recipe.version)?;
        recipe
            .sources
            .iter()
            .try_for_each(|source| fetch_blocks(local_node, source, &writer))
    })?;
    files::set_owner(&path, daemon_account(root)?)?;
    files::sync(&path)
}

fn fetch_blocks(local_node: &LocalNode, source: &BlockSource, writer: &ChunkWriter) -> Result<()> {
    let CopyLocation { node, path, .. } = &source.copy;
    let peer = peers::find(local_node.root, node)?;
    for wanted in source.blocks.chunks(BLOCKS_PER_REQUEST) {
        let part = BlockSource {
            copy: source.copy.clone(),
            blocks: wanted.to_vec(),
        };
        let mut blocks = local_node
            .request(&peer, request::ReadBlocks(part))?
            .into_iter();
        for (index, checksum) in wanted {
            let block = STANDARD.decode(blocks.next().unwrap_or_default())?;
            ensure!(
                chunk_file::checksum(&block) == *checksum,
                "{path} on {node} has changed since the plan was made: run the command again"
            );
            writer.write_block(*index, &block)?;
        }
    }
    Ok(())
}

/// Sets copies aside, and puts staged chunks into service. The chunkserver is stopped meanwhile,
/// because the metadata server ignores an invalid copy until its chunkserver connects again.
pub(crate) fn exchange(local_node: &LocalNode, exchange: &ChunkExchange) -> Result<()> {
    let root = local_node.root;
    // This keeps the agent from starting the chunkserver, but not after this process is killed.
    let _lock = files::lock_blocking(&root.path(JOURNAL_LOCK_FILE))?;
    if MfsDaemon::Chunkserver.pid(root).is_none() {
        return Err(refused(
            "the chunkserver has stopped: `cias doctor` may show why",
        ));
    }

    move_files_during_restart(local_node.system, exchange)
}

fn move_files_during_restart(system: &System, exchange: &ChunkExchange) -> Result<()> {
    let root = &system.root;
    let old_copy = |copy: &CopyLocation| OldCopy {
        disk: copy.disk.clone(),
        path: copy.path.clone(),
        inode: copy.inode,
    };
    // A restart changes nothing for a valid copy, and the administrator may yet come to trust it.
    if exchange.are_copies_invalid {
        old_copies::record(root, exchange.set_aside.iter().map(old_copy))?;
    }

    MfsDaemon::Chunkserver.stop(system)?;
    let moved = move_files(root, exchange);
    MfsDaemon::Chunkserver.start(system)?;
    moved
}

fn move_files(root: &Sysroot, exchange: &ChunkExchange) -> Result<()> {
    let old_disks = exchange.set_aside.iter().map(|copy| &copy.disk);
    let new_disks = exchange.install.iter().map(|recipe| &recipe.disk);
    let disks: BTreeSet<_> = old_disks.chain(new_disks).collect();
    for disk in &disks {
        files::remove(&root.path(disk).join(CHUNK_LIST))?;
    }

    for copy in &exchange.set_aside {
        // A copy that has since become newer than the others has another version, and so another
        // name. One that MooseFS has replaced has another inode.
        let path = root.path(&copy.path);
        if path.metadata().is_ok_and(|file| file.ino() == copy.inode) {
            keep_original(root, copy)?;
            files::remove(&path)?;
        }
    }

    for recipe in &exchange.install {
        let name = chunk_file::name(recipe.id, recipe.version);
        let path = root.path(&format!("{}/{:02X}/{name}", recipe.disk, recipe.id & 0xFF));
        // Unlike a rename, this replaces nothing.
        files::hard_link(&root.path(&staged_path(recipe)), &path)?;
        files::sync_parent_dir(&path)?;
    }
    for disk in disks {
        files::remove_dir_all(&root.path(disk).join(STAGING_DIR))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_host::failpoint;
    use cias_host::runner::Output;
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::programs::Fake;

    use super::*;

    const COPY: &str = "/data/disk1/07/chunk_0000000000000007_00000002.mfs";

    fn copies(root: &Sysroot) -> Vec<ChunkCopy> {
        list_copies(root, "a", "/data/disk1", &[7].into()).unwrap()
    }

    /// A disk with a damaged copy, and the exchange that replaces it.
    fn prepared() -> (Tree, ChunkExchange) {
        let recipe = ChunkRecipe {
            id: 7,
            version: 2,
            disk: "/data/disk1".to_owned(),
            sources: Vec::new(),
        };
        let tree = Tree::from_text(&format!(
            "/var/lib/cias/\n{COPY} = damaged\n{} = repaired\n",
            staged_path(&recipe)
        ));
        let location = copies(&tree.root()).remove(0).location;
        keep_original(&tree.root(), &location).unwrap();
        (
            tree,
            ChunkExchange {
                set_aside: vec![location],
                install: vec![recipe],
                are_copies_invalid: true,
            },
        )
    }

    fn contents(root: &Sysroot) -> Vec<String> {
        copies(root)
            .iter()
            .filter_map(|copy| root.read_trimmed(&copy.location.path))
            .collect()
    }

    #[test]
    fn the_original_is_still_found_after_an_exchange() {
        let (tree, exchange) = prepared();
        assert_eq!(contents(&tree.root()), ["damaged"]);

        move_files(&tree.root(), &exchange).unwrap();
        assert_eq!(contents(&tree.root()), ["repaired", "damaged"]);
    }

    /// A running chunkserver. Each start writes what it finds of [`COPY`] to `/served`.
    fn chunkserver(tree: &Tree) -> Fake {
        let [on_stop, on_start, on_test] = [(); 3].map(|()| tree.root());
        Fake::default()
            .does("mfschunkserver stop", move || {
                put(&on_stop.path("/stopped"), "");
                put(&on_stop.path("/data/disk1/.chunkdb"), "damaged");
            })
            .does("mfschunkserver start", move || {
                let found = on_start.read_trimmed("/data/disk1/.chunkdb");
                let found = found.or(on_start.read_trimmed(COPY));
                put(&on_start.path("/served"), found.unwrap_or_default());
                std::fs::remove_file(on_start.path("/stopped")).unwrap();
            })
            .answers("mfschunkserver test", move |_| Output {
                stdout: if on_test.exists("/stopped") {
                    String::new()
                } else {
                    "mfschunkserver pid: 7".to_owned()
                },
                ..Output::default()
            })
    }

    #[test]
    fn no_kill_lets_the_chunkserver_start_with_the_damaged_copy() {
        for point in 0.. {
            let (tree, exchange) = prepared();
            let fake = chunkserver(&tree);
            let system = fake.on(tree.root());
            let was_cut = failpoint::cut_at(point, || {
                move_files_during_restart(&system, &exchange).unwrap();
            });
            if system.root.exists("/stopped") {
                MfsDaemon::Chunkserver.start(&system).unwrap();
            }

            let served = system.root.read_trimmed("/served").unwrap_or_default();
            assert_ne!(served, "damaged", "{point}");
            assert_eq!(contents(&system.root).last().unwrap(), "damaged", "{point}");
            if !was_cut {
                assert_eq!(served, "repaired");
                break;
            }
        }
    }

    #[test]
    fn a_valid_copy_outlasts_the_next_start_if_its_exchange_never_began() {
        for point in 0.. {
            let (tree, mut exchange) = prepared();
            exchange.are_copies_invalid = false;
            let before = tree.root().read_trimmed(COPY);
            let fake = chunkserver(&tree);
            let system = fake.on(tree.root());
            failpoint::cut_at(point, || {
                move_files_during_restart(&system, &exchange).unwrap();
            });
            if system.root.exists("/stopped") {
                break;
            }

            MfsDaemon::Chunkserver.stop(&system).unwrap();
            MfsDaemon::Chunkserver.start(&system).unwrap();
            assert_eq!(system.root.read_trimmed(COPY), before, "{point}");
        }
    }

    #[test]
    fn a_copy_that_has_arrived_since_the_plan_is_neither_moved_nor_replaced() {
        let (tree, exchange) = prepared();
        files::write(&tree.root().path(COPY), "replicated", 0o640).unwrap();

        move_files(&tree.root(), &exchange).unwrap_err();
        assert_eq!(contents(&tree.root()), ["replicated", "damaged"]);
    }
}
