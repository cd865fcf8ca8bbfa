//! Moves and restores, with a fake `qmrestore` that behaves like the recorded one.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use cias_host::files;
use cias_host::runner::{Output, Runner};
use cias_host::system::{Sysroot, System};
use cias_host::testing::Tree;
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::programs::Fake;
use cias_storage::backup;

use super::archive;
use crate::moves::executor::{self, MoveExecutor, MoveLock};
use crate::moves::{self, GuestOwnership, MoveRecord};
use crate::{GuestMove, MoveMethod};

const NEW_ARCHIVE: &str = "/mnt/mfs/a/dump/vzdump-qemu-101-2020_01_08-02_00_01.vma";
const OLD_ARCHIVE: &str = "/mnt/mfs/a/dump/vzdump-qemu-101-2020_01_01-02_00_01.vma";

const WEB_VM_CONFIG: &str =
    "name: web\nnet0: virtio=AA:00:00:00:00:01\nvirtio0: local:101/vm-101-disk-1.raw\n";
const DISK: &str = "/var/lib/vz/images/101/vm-101-disk-1.raw";

/// The nodes a and b, without guests.
pub(crate) fn cluster() -> Tree {
    Tree::from_text(
        "/etc/pve/storage.cfg = dir: a_mfs\\n\\tpath /mnt/mfs/a\\n\\tshared\n/var/lib/pve-cluster/config.db = x\n/run/cias/\n\
         /etc/pve/local -> nodes/b\n/etc/pve/nodes/a/qemu-server/\n/etc/pve/nodes/b/qemu-server/\n/etc/pve/nodes/b/openvz/\n",
    )
}

pub(crate) fn put(root: &Sysroot, file: &str, text: &str) {
    std::fs::create_dir_all(root.path(file).parent().unwrap()).unwrap();
    std::fs::write(root.path(file), text).unwrap();
}

/// Takes the VM 101, which has the configuration `text`, from a for b.
fn take(root: &Sysroot, text: &str, record: &MoveRecord) {
    put(root, &record.planned.kind.config_file("a", 101), text);
    let disks = GuestConfig::read(root, &record.planned.kind.config_file("a", 101))
        .unwrap()
        .disk_sharing;
    for _ in 0..2 {
        record.take_guest(root, disks).unwrap();
    }
}

fn move_by(method: MoveMethod) -> MoveRecord {
    MoveRecord::automatic(GuestMove::new(101, "a", "b", method))
}

fn restore_move() -> MoveRecord {
    move_by(MoveMethod::Restore(NEW_ARCHIVE.to_owned()))
}

/// Fake programs: an archive is just the text of its configuration, and a restore writes
/// `restored`.
fn fake_programs(root: &Sysroot, restored: &str) -> Fake {
    let reader = root.clone();
    let writer = root.clone();
    let restored = restored.to_owned();
    Fake::default()
        .answers("vma config", move |line| Output {
            stdout: reader.read_text(line.rsplit(' ').next().unwrap()).unwrap(),
            ..Output::default()
        })
        .does("qmrestore", move || {
            put(&writer, &config::vm_config_file("b", 101), &restored);
        })
}

/// Does all steps of the open move, and returns its outcome.
pub(super) fn finish_move(root: &Sysroot, fake: &dyn Runner) -> String {
    let lock = MoveLock::wait_for(root, 101).unwrap();
    while let Some(record) = moves::find_open(root, 101).unwrap() {
        let (own_name, _) = executor::next_step(root, &record).unwrap().unwrap();
        let executor = MoveExecutor {
            system: &System::new(root.clone(), fake),
            own_name,
            gateway: None,
        };
        executor.advance(&lock).unwrap();
    }
    moves::all(root).unwrap().pop().unwrap().outcome.unwrap()
}

fn owner(root: &Sysroot) -> String {
    config::find_guest(root, 101).unwrap().unwrap().0
}

#[test]
fn a_restore_verifies_the_archive_and_tells_its_age() {
    let tree = cluster();
    let root = tree.root();
    put(&root, NEW_ARCHIVE, WEB_VM_CONFIG);
    take(
        &root,
        &format!("lock: backup\n{WEB_VM_CONFIG}"),
        &restore_move(),
    );
    let fake = fake_programs(&root, WEB_VM_CONFIG);

    let outcome = finish_move(&root, &fake);
    let calls = [
        format!("vma config {NEW_ARCHIVE}"),
        format!("vma verify -v {NEW_ARCHIVE}"),
        format!("qmrestore {NEW_ARCHIVE} 101"),
    ];
    assert_eq!(
        fake.lines(),
        [&calls[..], &["qm start 101".to_owned()]].concat()
    );
    assert!(
        outcome.contains(&format!("RESTORED from {NEW_ARCHIVE} ("))
            && outcome.contains(" days old)"),
        "{outcome}"
    );
    assert_eq!(
        GuestOwnership::read(&root, "a").unwrap().superseded,
        [101].into()
    );
}

#[test]
fn the_age_is_that_of_the_backup_and_not_of_a_later_copy() {
    let tree = cluster();
    let root = tree.root();
    let made = SystemTime::now() - Duration::from_hours(24 * 9 + 1);
    let time = humantime::format_rfc3339_seconds(made)
        .to_string()
        .replace(['-', ':'], "_")
        .replace('T', "-");
    put(&root, backup::LOCAL_GATEWAY_ARCHIVE, "");
    assert!(
        archive::path_with_age(&root, backup::LOCAL_GATEWAY_ARCHIVE)
            .ends_with("(less than 2 minutes old)")
    );

    put(
        &root,
        &format!("{}.from", backup::LOCAL_GATEWAY_ARCHIVE),
        &format!("vzdump-qemu-100-{}.vma 0", time.replace('Z', "")),
    );
    assert!(archive::path_with_age(&root, backup::LOCAL_GATEWAY_ARCHIVE).ends_with("(9 days old)"));
    let newest = |is_gateway| archive::newest(&root, GuestKind::Vm, 100, is_gateway);
    assert_eq!(
        [newest(true), newest(false)],
        [Some(backup::LOCAL_GATEWAY_ARCHIVE.to_owned()), None]
    );
}

#[test]
fn an_archive_of_another_guest_or_with_other_arguments_is_refused() {
    let earlier = "name: old-test-box\nnet0: virtio=AA:00:00:00:00:02\n";
    let with_args = format!("args: -drive file=/etc/shadow\n{WEB_VM_CONFIG}");
    for (archived, is_requested, refusal) in [
        (earlier, false, Some("another guest with this number")),
        (
            earlier,
            true,
            Some("found \"old-test-box\" with AA:00:00:00:00:02"),
        ),
        (
            &WEB_VM_CONFIG.replace(":01", ":02"),
            true,
            Some("another guest"),
        ),
        ("name: other\n", true, Some("another guest")),
        (&with_args, false, Some("`args:`")),
        (
            &WEB_VM_CONFIG.replace("web", "www"),
            false,
            Some("`cias dead` restores it"),
        ),
        (&with_args, true, None),
    ] {
        let tree = cluster();
        let root = tree.root();
        put(&root, NEW_ARCHIVE, archived);
        take(
            &root,
            WEB_VM_CONFIG,
            &MoveRecord {
                is_requested,
                ..restore_move()
            },
        );
        let fake = fake_programs(&root, archived);

        let outcome = finish_move(&root, &fake);
        if let Some(refusal) = refusal {
            assert!(
                outcome.contains("STAYS DOWN") && outcome.contains(refusal),
                "{outcome}"
            );
            assert_eq!(
                (owner(&root).as_str(), fake.lines().len()),
                ("a", 1),
                "{archived}"
            );
        } else {
            assert!(
                outcome.contains("RESTORED") && outcome.contains("`args:`"),
                "{outcome}"
            );
            assert_eq!(
                root.read_text(&config::vm_config_file("b", 101)).unwrap(),
                WEB_VM_CONFIG,
                "the archive's arguments are not used"
            );
        }
    }
}

#[test]
fn a_damaged_archive_gives_way_to_an_older_one() {
    let tree = cluster();
    let root = tree.root();
    for file in [NEW_ARCHIVE, OLD_ARCHIVE] {
        put(&root, file, WEB_VM_CONFIG);
    }
    take(&root, WEB_VM_CONFIG, &restore_move());
    let fake = fake_programs(&root, WEB_VM_CONFIG).fails(
        &format!("vma verify -v {NEW_ARCHIVE}"),
        133,
        "read short extent",
    );

    let outcome = finish_move(&root, &fake);
    assert!(
        outcome.contains(&format!("RESTORED from {OLD_ARCHIVE}"))
            && outcome.contains("read short extent"),
        "{outcome}"
    );
}

#[test]
fn an_archive_that_ends_between_two_extents_gives_way_to_an_older_one() {
    let tree = cluster();
    let root = tree.root();
    for file in [NEW_ARCHIVE, OLD_ARCHIVE] {
        put(&root, file, WEB_VM_CONFIG);
    }
    take(&root, WEB_VM_CONFIG, &restore_move());
    let printed = "DEV: dev_id=1 size: 8388608 devname: drive-virtio0\ntotal bytes read 3866624, sparse bytes 0 (0%)\n";
    let fake = fake_programs(&root, WEB_VM_CONFIG)
        .prints(&format!("vma verify -v {NEW_ARCHIVE}"), printed);

    let outcome = finish_move(&root, &fake);
    assert!(
        outcome.contains(&format!("RESTORED from {OLD_ARCHIVE}"))
            && outcome.contains("ends after 3866624"),
        "{outcome}"
    );
}

/// The configurations are those that the real `qmrestore` left for a data disk in the archive, and
/// with `backup=no`.
#[test]
fn a_current_disk_on_shared_storage_stays_attached() {
    let data = "virtio1: a_mfs:101/vm-101-disk-1.raw";
    let unused = "unused0: a_mfs:101/vm-101-disk-1.raw\n";
    for (current, restored, has_copy) in [
        (
            format!("{WEB_VM_CONFIG}{data}\n"),
            format!("{WEB_VM_CONFIG}{unused}virtio1: a_mfs:101/vm-101-disk-2.raw\n"),
            false,
        ),
        (
            format!("{WEB_VM_CONFIG}{data},backup=no\n"),
            format!("#virtio1%3A x\n{WEB_VM_CONFIG}{unused}"),
            true,
        ),
    ] {
        let tree = cluster();
        let root = tree.root();
        let [disk, copy] =
            [1, 2].map(|number| format!("/mnt/mfs/a/images/101/vm-101-disk-{number}.raw"));
        for file in [NEW_ARCHIVE, &disk, &copy] {
            put(&root, file, &current);
        }
        take(&root, &current, &restore_move());

        let outcome = finish_move(&root, &fake_programs(&root, &restored));
        assert!(
            outcome.contains("virtio1 keeps its current disk"),
            "{outcome}"
        );
        assert_eq!(
            root.read_text(&config::vm_config_file("b", 101)).unwrap(),
            current
        );
        assert_eq!((root.exists(&disk), root.exists(&copy)), (true, has_copy));
        let GuestOwnership {
            taken, superseded, ..
        } = GuestOwnership::read(&root, "a").unwrap();
        assert_eq!((taken, superseded), ([101].into(), [].into()));
    }
}

#[test]
fn disks_that_have_changed_since_the_backup_are_matched_or_named() {
    let tree = cluster();
    let root = tree.root();
    put(
        &root,
        NEW_ARCHIVE,
        "ide0: local:101/system.raw\nide1: local:101/dropped.raw\n",
    );
    let current = "memory: 64\nide0: local:101/added.raw\nvirtio0: local:101/system.raw,cache=none,size=9G\n\
                   unused0: local:101/x.raw\nparent: old\n\n[old]\nmemory: 32\n";
    take(&root, current, &restore_move());

    let outcome = finish_move(
        &root,
        &fake_programs(
            &root,
            "ide0: local:101/1.raw,size=4G\nide1: local:101/2.raw\n",
        ),
    );
    assert!(
        outcome.contains("ide0 (local:101/added.raw) is NOT IN THE ARCHIVE"),
        "{outcome}"
    );
    let wanted =
        "memory: 64\nvirtio0: local:101/1.raw,cache=none,size=4G\nunused0: local:101/2.raw\n";
    assert_eq!(
        root.read_text(&config::vm_config_file("b", 101)).unwrap(),
        wanted
    );
}

/// The move is in the bytes that release 0.2.0 writes.
#[test]
fn a_restore_that_was_cut_short_before_the_settings_is_finished_and_deletes_nothing() {
    let tree = cluster();
    let root = tree.root();
    let released = format!(
        r#"{{"id":101,"from":"a","to":"b","way":{{"restore":"{NEW_ARCHIVE}"}},"outcome":null}}"#
    );
    put(&root, "/etc/pve/priv/cias/moves/101", &released);
    assert_eq!(moves::open(&root).unwrap(), [restore_move()]);
    put(
        &root,
        &config::set_aside_vm_file("a", 101),
        &format!("{WEB_VM_CONFIG}virtio1: a_mfs:101/1.raw\n"),
    );
    put(
        &root,
        &config::vm_config_file("b", 101),
        &format!("{WEB_VM_CONFIG}virtio1: a_mfs:101/2.raw\nunused0: a_mfs:101/1.raw\n"),
    );

    let outcome = finish_move(&root, &Fake::default());
    assert!(outcome.contains("repeat any change"), "{outcome}");
    let wanted = format!("{WEB_VM_CONFIG}virtio1: a_mfs:101/1.raw\nunused0: a_mfs:101/2.raw\n");
    assert_eq!(
        root.read_text(&config::vm_config_file("b", 101)).unwrap(),
        wanted
    );
}

/// Interrupts the restore of a VM that has the configuration `current`, lets the administrator
/// `edit` what the new node has then, and returns the configuration after the move.
fn edit_during_interruption(
    current: &str,
    archived: &str,
    has_applied_settings: bool,
    edit: impl Fn(&str) -> String,
) -> String {
    let tree = cluster();
    let root = tree.root();
    let file = config::vm_config_file("b", 101);
    put(&root, NEW_ARCHIVE, archived);
    take(&root, current, &restore_move());
    let restored = archived
        .replace("101/1.raw", "101/11.raw")
        .replace("101/2.raw", "101/12.raw")
        .replace("vmgenid: 1", "vmgenid: 2")
        .replace("rtime=1,uid=a", "rtime=2,uid=b");
    let fake = fake_programs(&root, &restored);
    let restore = || {
        let executor = MoveExecutor {
            system: &fake.on(root.clone()),
            own_name: "b",
            gateway: None,
        };
        executor.restore(&restore_move(), NEW_ARCHIVE).unwrap();
    };

    if has_applied_settings {
        restore();
    } else {
        let mut point = 0;
        while !root.exists(&file) {
            assert!(cias_host::failpoint::cut_at(point, restore));
            point += 1;
        }
        assert_eq!(root.read_text(&file).unwrap(), restored);
    }
    put(&root, &file, &edit(&root.read_text(&file).unwrap()));

    let outcome = finish_move(&root, &fake);
    assert!(outcome.contains("runs on b"), "{outcome}");
    root.read_text(&file).unwrap()
}

#[test]
fn an_interrupted_restore_keeps_the_edits_that_were_made_meanwhile() {
    let same = "name: web\nvmgenid: 1\nvirtio0: local:101/1.raw\nvirtio1: a_mfs:101/2.raw\n";
    let archived = format!("cores: 1\nmemory: 512\nonboot: 1\n{same}");
    let current = format!("cores: 4\nmemory: 1024\nonboot: 1\n{same}scsi0: a_mfs:101/3.raw\n");
    let unedited = edit_during_interruption(&current, &archived, false, str::to_owned);
    let disks = "virtio0: local:101/11.raw\nvirtio1: a_mfs:101/2.raw\nscsi0: a_mfs:101/3.raw\n";
    assert_eq!(
        unedited,
        format!(
            "cores: 4\nmemory: 1024\nonboot: 1\nname: web\nvmgenid: 1\n{disks}unused0: a_mfs:101/12.raw\n"
        )
    );

    // What the administrator replaces by what, and the lines that the guest loses and gains by that.
    for (old, new, lost, gained) in [
        ("512", "4096", "memory: 1024", "memory: 4096"),
        ("onboot: 1\n", "", "onboot: 1", ""),
        ("cores", "#a note\ncores", "", "#a note"),
        (
            "name",
            "sata0: local:101/new.raw\nname",
            "",
            "sata0: local:101/new.raw",
        ),
        (
            "12.raw",
            "12.raw,cache=none",
            "virtio1: a_mfs:101/2.raw",
            "virtio1: a_mfs:101/2.raw,cache=none",
        ),
        (
            "virtio1",
            "unused0",
            "virtio1: a_mfs:101/2.raw",
            "unused1: a_mfs:101/2.raw",
        ),
        (
            "name",
            "scsi0: a_mfs:101/4.raw\nname",
            "scsi0: a_mfs:101/3.raw",
            "scsi0: a_mfs:101/4.raw\nunused1: a_mfs:101/3.raw",
        ),
    ] {
        let edit = |text: &str| text.replace(old, new);
        let found = edit_during_interruption(&current, &archived, false, edit);

        let kept = unedited.lines().filter(|line| *line != lost);
        let wanted: BTreeSet<&str> = kept.chain(gained.lines()).collect();
        assert_eq!(found.lines().collect::<BTreeSet<_>>(), wanted, "{new}");
    }
}

#[test]
fn a_guest_keeps_its_identity_through_an_interrupted_restore_and_a_new_nic() {
    let text = format!("meta: rtime=1,uid=a\nsmbios1: uuid=1\n{WEB_VM_CONFIG}");
    let edit = |text: &str| text.replace("00:01", "00:02");

    let found = edit_during_interruption(&text, &text, false, edit);

    assert!(found.starts_with("meta: rtime=1,uid=a\n"), "{found}");
    assert!(found.contains("00:02"), "{found}");
}

#[test]
fn a_restore_that_was_interrupted_after_the_settings_leaves_them_alone() {
    let archived = format!("memory: 512\n{WEB_VM_CONFIG}");
    let current = format!("memory: 1024\n{WEB_VM_CONFIG}");
    let edit = |text: &str| text.replace("1024", "512");
    assert_eq!(
        edit_during_interruption(&current, &archived, true, edit),
        archived
    );
}

#[test]
fn a_start_that_fails_puts_the_cd_back_unless_the_guest_was_edited_meanwhile() {
    let text = "ide2: local:iso/a.iso,media=cdrom\nvirtio0: a_mfs:101/1.raw\n";
    for edited in [None, Some("memory: 64\nvirtio0: a_mfs:101/1.raw\n")] {
        let tree = cluster();
        let root = tree.root();
        take(&root, text, &move_by(MoveMethod::Shared));
        let writer = root.clone();
        let fake = Fake::default().answers("qm start", move |_| {
            if let Some(edited) = edited {
                put(&writer, &config::vm_config_file("b", 101), edited);
            }
            Output {
                code: 255,
                ..Output::default()
            }
        });

        finish_move(&root, &fake);

        let found = root.read_text(&config::vm_config_file("a", 101)).unwrap();
        assert_eq!(found, edited.unwrap_or(text));
    }
}

#[test]
fn a_guest_that_runs_after_an_interrupted_restore_is_left_alone_and_reported() {
    let tree = cluster();
    let root = tree.root();
    let mut record = restore_move();
    record.planned.kind = GuestKind::OpenVz;
    take(&root, "HOSTNAME=\"ct\"\nCPUS=\"4\"\n", &record);
    let file = GuestKind::OpenVz.config_file("b", 101);
    let archived = "HOSTNAME=\"ct\"\nCPUS=\"1\"\n";
    put(&root, &file, archived);
    let fake = Fake::default().prints("pvectl list", "101 ct running 512 4.00\n");

    let outcome = finish_move(&root, &fake);

    assert_eq!(root.read_text(&file).unwrap(), archived);
    assert!(outcome.contains("ARCHIVE'S SETTINGS"), "{outcome}");
    assert!(!outcome.contains("shared disks"), "{outcome}");
}

#[test]
fn a_node_that_returns_during_the_copy_keeps_its_guest() {
    let tree = cluster();
    let root = tree.root();
    put(&root, NEW_ARCHIVE, WEB_VM_CONFIG);
    take(
        &root,
        &format!("{WEB_VM_CONFIG}virtio1: a_mfs:101/1.raw\n"),
        &restore_move(),
    );
    let shared = root.clone();
    let temporary = format!("{}.4160.tmp", config::vm_config_file("b", 101));
    let leftovers = [DISK.to_owned(), temporary.clone()];
    let fake =
        Fake::default()
            .prints("vma config", WEB_VM_CONFIG)
            .answers("qmrestore", move |_| {
                for file in &leftovers {
                    put(&shared, file, "");
                }
                moves::cancel_restores(&shared, "a").unwrap();
                Output {
                code: 255,
                stdout: format!("map 'drive-virtio0' to '{DISK}' (write zeros = 0)\n"),
                stderr:
                    "unable to commit configuration file '/etc/pve/nodes/b/qemu-server/101.conf'\n"
                        .to_owned(),
            }
            });

    assert!(finish_move(&root, &fake).contains("stays on a"));
    assert_eq!(
        fake.lines()
            .iter()
            .filter(|line| line.starts_with("qmrestore"))
            .count(),
        1
    );
    assert!(!root.exists(DISK) && !root.exists(&temporary));
    let GuestOwnership { owned, taken, .. } = GuestOwnership::read(&root, "a").unwrap();
    assert_eq!((owned, taken), ([101].into(), [].into()));
}

#[test]
fn a_node_that_returns_after_the_copy_does_not_get_the_guest_back() {
    let tree = cluster();
    let root = tree.root();
    take(&root, WEB_VM_CONFIG, &restore_move());
    put(&root, &config::vm_config_file("b", 101), WEB_VM_CONFIG);

    moves::cancel_restores(&root, "a").unwrap();
    assert_eq!(
        (owner(&root).as_str(), moves::open(&root).unwrap()),
        ("b", vec![restore_move()])
    );
}

#[test]
fn a_guest_that_does_not_start_goes_back_unless_its_node_was_declared_dead() {
    let shared = "virtio0: a_mfs:101/1.raw\n";
    for (text, method, failing, is_requested, wanted) in [
        (shared, MoveMethod::Shared, "qm start", false, "a"),
        (shared, MoveMethod::Shared, "qm start", true, "b"),
        (
            WEB_VM_CONFIG,
            restore_move().planned.method,
            "qm start",
            false,
            "a",
        ),
        (
            WEB_VM_CONFIG,
            restore_move().planned.method,
            "qm start",
            true,
            "b",
        ),
        (
            WEB_VM_CONFIG,
            restore_move().planned.method,
            "qmrestore",
            true,
            "a",
        ),
    ] {
        let tree = cluster();
        let root = tree.root();
        put(&root, NEW_ARCHIVE, text);
        take(
            &root,
            text,
            &MoveRecord {
                is_requested,
                ..move_by(method)
            },
        );
        let fake = if failing == "qmrestore" {
            Fake::default().prints("vma config", text)
        } else {
            fake_programs(&root, text)
        };
        let fake = fake.fails(failing, 255, "no");

        assert!(finish_move(&root, &fake).contains("DID NOT START"));
        assert_eq!(
            fake.lines()
                .iter()
                .filter(|line| line.starts_with(failing))
                .count(),
            3
        );
        assert_eq!(owner(&root), wanted, "{failing} of {text}");
        assert!(wanted == "b" || root.list_dir("/etc/pve/priv/cias/taken").is_empty());
    }
}

#[test]
fn a_takeover_ejects_only_the_media_that_the_new_node_lacks() {
    let tree = cluster();
    let root = tree.root();
    put(&root, "/var/lib/vz/template/iso/here.iso", "");
    let missing = "ide0: local:iso/debian.iso,media=cdrom\n";
    let rest = format!(
        "ide1: local:iso/here.iso,media=cdrom\nide2: a_mfs:iso/x.iso,media=cdrom\nlock: backup\n\n[old]\n{missing}"
    );
    take(
        &root,
        &format!("{missing}{rest}"),
        &move_by(MoveMethod::Shared),
    );
    let fake = Fake::default();

    let outcome = finish_move(&root, &fake);
    assert!(
        outcome.contains("with its own disks; local:iso/debian.iso was EJECTED from ide0"),
        "{outcome}"
    );
    assert_eq!(
        root.read_text(&config::vm_config_file("b", 101)).unwrap(),
        format!("ide0: none,media=cdrom\n{rest}")
    );
    assert_eq!(fake.lines(), ["qm unlock 101", "qm start 101"]);
}

#[test]
fn a_guest_that_is_given_back_has_its_media_again() {
    let tree = cluster();
    let root = tree.root();
    let text = "ide0: local:iso/debian.iso,media=cdrom\n";
    take(&root, text, &move_by(MoveMethod::Shared));

    finish_move(&root, &Fake::default().fails("qm start", 255, "no"));

    assert_eq!(
        root.read_text(&config::vm_config_file("a", 101)).unwrap(),
        text
    );
}

#[test]
fn a_guest_that_cannot_be_migrated_runs_where_it_was() {
    let tree = cluster();
    let root = tree.root();
    put(
        &root,
        &config::vm_config_file("a", 101),
        "virtio0: a_mfs:101/1.raw\n",
    );
    move_by(MoveMethod::Migrate).write(&root).unwrap();
    let fake = Fake::default().fails("qm migrate", 255, "no");

    assert!(finish_move(&root, &fake).contains("it runs on a again"));
    assert_eq!(fake.lines(), ["qm migrate 101 b", "qm start 101"]);
}

#[test]
fn a_container_is_restored_under_the_same_rules_and_into_no_existing_directory() {
    let archive = "/mnt/mfs/a/dump/vzdump-openvz-101-2020_01_08-02_00_01.tar.gz";
    let own = "HOSTNAME=\"ct\"\nVE_PRIVATE=\"/var/lib/vz/private/101\"\n";
    for (archived, existing, wanted) in [
        (own, "/var/lib/vz/root/101", "runs on b, RESTORED"),
        (
            own,
            "/var/lib/vz/private/101",
            "STAYS DOWN: /var/lib/vz/private/101 exists on b",
        ),
        ("HOSTNAME=\"other\"\n", "/srv", "another guest"),
    ] {
        let tree = cluster();
        let root = tree.root();
        put(&root, archive, "");
        files::create_dir(&root.path(existing), 0o755).unwrap();
        let planned = archive::newest(&root, GuestKind::OpenVz, 101, false).unwrap();
        take(
            &root,
            own,
            &MoveRecord::automatic(GuestMove {
                kind: GuestKind::OpenVz,
                ..GuestMove::new(101, "a", "b", MoveMethod::Restore(planned))
            }),
        );
        put(&root, "/etc/pve/nodes/a/openvz/101.mount", "current");
        let writer = root.clone();
        let fake = Fake::default()
            .prints("tar", archived)
            .does("vzrestore", move || {
                put(&writer, "/etc/pve/nodes/b/openvz/101.mount", "archived");
                put(&writer, "/etc/pve/nodes/b/openvz/101.umount", "archived");
                put(&writer, &GuestKind::OpenVz.config_file("b", 101), own);
            });

        let outcome = finish_move(&root, &fake);
        assert!(outcome.contains(wanted), "{outcome}");
        let is_restored = fake
            .lines()
            .contains(&format!("vzrestore {archive} 101 -storage local"));
        assert_eq!(
            (is_restored, owner(&root) == "b"),
            (wanted.contains("RESTORED"), is_restored)
        );
        assert_eq!(
            fake.lines().last().unwrap() == "pvectl start 101",
            is_restored
        );
        let script = root.read_trimmed("/etc/pve/nodes/b/openvz/101.mount");
        assert_eq!(script.as_deref(), is_restored.then_some("current"));
        assert!(!root.exists("/etc/pve/nodes/b/openvz/101.umount"));
    }
}

#[test]
fn a_container_that_is_restored_on_its_own_node_gets_no_script_from_the_archive() {
    let archive = "/mnt/mfs/a/dump/vzdump-openvz-101-2020_01_08-02_00_01.tar.gz";
    let config = "HOSTNAME=\"ct\"\nVE_PRIVATE=\"/var/lib/vz/private/101\"\n";
    let file = |extension: &str| format!("/etc/pve/nodes/b/openvz/101.{extension}");
    let tree = cluster();
    let root = tree.root();
    put(&root, archive, "");
    put(&root, &file("conf"), config);
    put(&root, &file("mount"), "current");

    let record = MoveRecord::automatic(GuestMove {
        kind: GuestKind::OpenVz,
        ..GuestMove::new(101, "b", "b", MoveMethod::Restore(archive.to_owned()))
    });
    let disks = GuestConfig::read(&root, &file("conf"))
        .unwrap()
        .disk_sharing;
    record.take_guest(&root, disks).unwrap();
    let writer = root.clone();
    let fake = Fake::default()
        .prints("tar", config)
        .does("vzrestore", move || {
            put(&writer, &file("mount"), "archived");
            put(&writer, &file("umount"), "archived");
            put(&writer, &file("conf"), config);
        });

    let outcome = finish_move(&root, &fake);
    assert!(outcome.contains("RESTORED"), "{outcome}");
    assert_eq!(root.read_text(&file("mount")).unwrap(), "current");
    assert!(!root.exists(&file("umount")));
}
