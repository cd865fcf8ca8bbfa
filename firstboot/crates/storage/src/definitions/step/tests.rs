use cias_cluster::peers;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Output;
use cias_host::testing::Tree;
use cias_platform::backup_jobs::APPLIED_JOBS_FILE;
use cias_platform::pmxcfs::BACKUP_SCHEDULE;
use cias_platform::programs::Fake;
use cias_site::from_text;
use cias_site::testing::example;
use cias_state::testing::run_step_to_completion;
use serde_json::json;

use super::*;
use crate::moosefs::dialect::ALL_DIALECTS;
use crate::testing::dpkg_status;

/// A member of a cluster with a storage of its own, on which `MooseFS` is installed and
/// mounted.
fn node() -> Tree {
    node_with("")
}

/// Like [`node`], with one more line in its tree.
fn node_with(line: &str) -> Tree {
    let text = "/etc/pve/local -> nodes/m\n/etc/pve/.vmlist = {\"ids\": {\"100\": {\"node\": \"m\", \"type\": \"qemu\"}}}\n\
                /mnt/mfs/backup/\n/var/lib/dpkg/status = x\n";
    let tree = Tree::from_text(&format!("{text}{line}"));
    std::fs::write(
        tree.root().path("/var/lib/dpkg/status"),
        dpkg_status(ALL_DIALECTS[0], "1.6.27-5"),
    )
    .unwrap();
    std::fs::write(tree.root().path(STORAGE_CFG), "dir: own\n\tpath /srv\n").unwrap();
    tree
}

/// A stand-in of pvesm that writes the file, as docs/dev/facts.md 19 says.
fn pvesm(tree: &Tree) -> Fake {
    let path = tree.root().path(STORAGE_CFG);
    Fake::default().answers("pvesm", move |line| {
        let words: Vec<&str> = line.split(' ').skip(1).collect();
        let [action, id, options @ ..] = words.as_slice() else {
            panic!("{line}")
        };
        let mut all = parse_storage_cfg(&std::fs::read_to_string(&path).unwrap());
        assert_eq!(all.contains_key(*id), *action == "set", "{line}");
        let storage = all.entry((*id).to_owned()).or_default();
        for pair in options.chunks(2) {
            match pair[0].trim_start_matches('-') {
                "type" => pair[1].clone_into(&mut storage.kind),
                name => {
                    storage
                        .properties
                        .insert(name.to_owned(), pair[1].to_owned());
                }
            }
        }
        let section = |(id, storage): (&String, &Storage)| {
            let values = storage
                .properties
                .iter()
                .map(|(name, value)| format!("\t{name} {value}\n"));
            format!(
                "{}: {id}\n{}\n",
                storage.kind,
                values.collect::<Vec<_>>().concat()
            )
        };
        std::fs::write(&path, all.iter().map(section).collect::<Vec<_>>().concat()).unwrap();
        Output::default()
    })
}

fn storages() -> DefineStorages {
    let nas = "[[nas]]\nname = \"nas-1\"\naddress = \"10.253.1.1\"\n";
    let gateway = "[gateway]\nkind = \"appliance\"\nproxmox_address = \"192.168.56.102\"\n\
                   netmask = \"255.255.255.0\"\ngateway = \"192.168.56.1\"\n";
    DefineStorages::new(&from_text(&format!("{}{nas}{gateway}", example())).unwrap())
}

#[test]
fn proxmox_ve_9_gets_its_own_commands_and_no_crontab() {
    let tree = node();
    let root = tree.root();
    cias_platform::testing::mark_as_pve9(&root);
    let defined = "dir: local\n\tpath /var/lib/vz\n\tcontent iso,import,backup,vztmpl\n\n\
                   dir: mfs-backup\n\tpath /mnt/mfs/backup\n\tcontent backup\n\
                   \tprune-backups keep-weekly=9\n\tshared 1\n";
    std::fs::write(root.path(STORAGE_CFG), defined).unwrap();

    let fake = cias_platform::programs::Pve9Fake::default();
    storages().apply(&fake.on(tree.root())).unwrap();
    let lines = fake.lines();
    assert_eq!(
        lines[..5],
        [
            "pvesm add dir a_mfs -path /mnt/mfs/a \
             -content images,iso,vztmpl,backup,rootdir,import,snippets \
             -is_mountpoint /mnt/mfs -shared 1 -prune-backups keep-all=1 -preallocation off",
            "pvesm set mfs-backup -is_mountpoint /mnt/mfs",
            "pvesm add nfs nas-1 -server 10.253.1.1 -export /nas-1 -content backup,iso,vztmpl \
             -disable 1",
            "pvesm set nas-1 -disable 0",
            "pvesm set local -content images,iso,import,backup,vztmpl",
        ]
    );
    assert!(lines[5].starts_with("pvesh create /cluster/backup --id cias-guests "));
    assert!(lines[6].starts_with("pvesh create /cluster/backup --id cias-gateway "));
    assert!(!root.exists(BACKUP_SCHEDULE));
}

#[test]
fn an_upgraded_a_mfs_gets_the_image_defaults_once_and_keeps_the_administrators_settings() {
    let record_of_0_3 = r#"{"storages":{"a_mfs":{"content":"images,iso,vztmpl,backup","is_mountpoint":"/mnt/mfs","path":"/mnt/mfs/a","shared":"1"}},"has_gateway":true}"#;
    let stock = "dir: a_mfs\n\tpath /mnt/mfs/a\n\tcontent iso,images,backup,vztmpl\n\
                 \tis_mountpoint /mnt/mfs\n\tshared 1\n";
    let content = "-content import,snippets,iso,images,backup,vztmpl";
    let both = format!("-preallocation off {content}");

    for (config, wanted) in [
        (stock.to_owned(), both.as_str()),
        (stock.replace("iso,", "iso,snippets,"), &both),
        (format!("{stock}\tpreallocation metadata\n"), content),
        (stock.replace("iso,", ""), "-preallocation off"),
        (stock.replace("/mnt/mfs/a", "/srv"), ""),
        (String::new(), ""),
    ] {
        let tree = node_with(&format!("{APPLIED_STORAGES} = {record_of_0_3}\n"));
        cias_platform::testing::mark_as_pve9(&tree.root());
        std::fs::write(tree.root().path(STORAGE_CFG), &config).unwrap();
        let options_set = || -> String {
            let fake = cias_platform::programs::Pve9Fake::default();
            storages().apply(&fake.on(tree.root())).unwrap();
            let lines = fake.lines();
            lines
                .iter()
                .filter_map(|line| line.strip_prefix("pvesm set a_mfs "))
                .collect()
        };

        assert_eq!(options_set(), wanted, "{config}");
        // The fake has changed nothing, which looks as if the administrator had undone it.
        assert_eq!(options_set(), "", "{config}");
    }
}

#[test]
fn everything_is_defined_and_a_second_check_finds_nothing_to_do() {
    let tree = node();
    let fake = pvesm(&tree);
    let system = fake.on(tree.root());
    let step = storages();
    assert_eq!(step.check(&system).unwrap().todo.len(), 5);
    assert_eq!(step.apply(&system).unwrap(), [""; 0]);
    assert_eq!(step.check(&system).unwrap(), StepFinding::done());
    let found = defined_storages(&system.root).unwrap();
    let ids: Vec<&str> = found.keys().map(String::as_str).collect();
    assert_eq!(ids, ["a_mfs", "mfs-backup", "nas-1", "own"]);
    assert_eq!(found["nas-1"].properties["disable"], "0");
    assert_eq!(
        system.root.link_target_name(DUMP_LINK).as_deref(),
        Some("dump")
    );
    assert!(system.root.path(DUMP_LINK).is_dir());
    assert!(
        system
            .root
            .read_text(BACKUP_SCHEDULE)
            .unwrap()
            .contains("--storage mfs-backup")
    );
}

#[test]
fn a_gateway_that_comes_later_gets_its_backup_and_other_lines_stay() {
    let tree = node();
    let site = storages().site;
    let root = tree.root();
    let list = root.path("/etc/pve/.vmlist");
    let own = "0 3 * * 7 root vzdump --all 1 --exclude 100 --storage a_mfs --maxfiles 3 \
               --mailto me\n";
    std::fs::write(root.path(BACKUP_SCHEDULE), own).unwrap();
    let whole = std::fs::read_to_string(&list).unwrap();
    for (text, is_due, lines) in [
        ("{}", false, 1),
        (whole.as_str(), true, 2),
        (whole.as_str(), false, 2),
        ("{}", true, 1),
    ] {
        std::fs::write(&list, text).unwrap();
        assert_eq!(
            sync_gateway_backup_job(&System::new(root.clone(), &Fake::default()), &site).unwrap(),
            is_due,
            "{text}"
        );
        let found = root.read_text(BACKUP_SCHEDULE).unwrap();
        assert!(
            found.starts_with(own) && found.lines().count() == lines,
            "{found}"
        );
    }
}

/// Runs the step, and returns its commands.
fn converge(tree: &Tree, step: &DefineStorages) -> Vec<String> {
    let fake = pvesm(tree);
    cias_state::testing::run_step_to_completion(step, &fake.on(tree.root())).unwrap();
    fake.lines()
}

fn edit(tree: &Tree, file: &str, from: &str, to: &str) -> String {
    let old = tree.root().read_text(file).unwrap();
    assert!(old.contains(from), "{old}");
    let new = old.replace(from, to);
    std::fs::write(tree.root().path(file), &new).unwrap();
    new
}

/// A cluster that has its storages and jobs. One of an earlier release has no records.
fn set_up_cluster(has_records: bool) -> Tree {
    let tree = node();
    converge(&tree, &storages());
    if !has_records {
        for record in [APPLIED_STORAGES, APPLIED_JOBS_FILE] {
            std::fs::remove_file(tree.root().path(record)).unwrap();
        }
    }
    tree
}

#[test]
fn the_administrators_changes_and_deletions_stay() {
    for has_records in [true, false] {
        let tree = set_up_cluster(has_records);
        edit(&tree, STORAGE_CFG, "vztmpl,backup", "vztmpl");
        edit(&tree, STORAGE_CFG, "dir: mfs-backup", "dir: renamed");
        edit(&tree, STORAGE_CFG, "shared 1", "shared 0");
        let jobs = edit(&tree, BACKUP_SCHEDULE, "a_mfs", "nas-1");

        assert_eq!(converge(&tree, &storages()), [""; 0]);
        assert_eq!(tree.root().read_text(BACKUP_SCHEDULE).unwrap(), jobs);
        let finding = storages().check(&Fake::default().on(tree.root())).unwrap();
        assert!(finding.warnings[0].contains("`pvesm set a_mfs -shared 1`"));
    }
}

#[test]
fn a_change_of_the_site_file_is_merged_with_the_administrators() {
    for has_records in [true, false] {
        let tree = set_up_cluster(has_records);
        edit(&tree, STORAGE_CFG, "backup,iso,vztmpl", "iso,vztmpl,images");
        let jobs = edit(&tree, BACKUP_SCHEDULE, "gzip", "lzo");

        let mut step = storages();
        create_records(&tree.root(), &step.site).unwrap();
        step.site.nas[0].content.pop();
        step.site.backup.guests = "0 4 * * 7".into();
        assert_eq!(
            converge(&tree, &step),
            ["pvesm set nas-1 -content iso,images"]
        );
        assert_eq!(
            tree.root().read_text(BACKUP_SCHEDULE).unwrap(),
            jobs.replace("0 2 * * 7", "0 4 * * 7")
        );
    }
}

#[test]
fn a_deleted_storage_returns_when_its_key_changes() {
    let tree = set_up_cluster(true);
    std::fs::write(tree.root().path(STORAGE_CFG), "").unwrap();
    let mut step = storages();
    let gateway = step.site.gateway.take();
    assert_eq!(converge(&tree, &step), [""; 0]);

    step.site.gateway = gateway;
    step.site.nas[0].address = [10, 253, 1, 2].into();
    converge(&tree, &step);
    let found = defined_storages(&tree.root()).unwrap();
    assert_eq!(found.keys().collect::<Vec<_>>(), ["mfs-backup", "nas-1"]);
}

#[test]
fn an_interrupted_setup_is_not_taken_for_a_deletion() {
    let tree = node_with("/mnt/mfs/dump -> backup/dump\n");
    create_records(&tree.root(), &storages().site).unwrap();
    edit(
        &tree,
        STORAGE_CFG,
        "own\n\tpath /srv",
        "a_mfs\n\tpath /mnt/mfs/a",
    );

    assert!(
        converge(&tree, &storages())
            .concat()
            .contains("add mfs-backup")
    );
    assert!(
        tree.root()
            .read_text(BACKUP_SCHEDULE)
            .unwrap()
            .contains("a_mfs")
    );
}

#[test]
fn a_damaged_record_is_an_error() {
    for record in [APPLIED_STORAGES, APPLIED_JOBS_FILE] {
        let tree = node_with(&format!("{record} = x\n"));
        let error = storages()
            .check(&Fake::default().on(tree.root()))
            .unwrap_err();
        assert_eq!(error.to_string(), format!("{record} is damaged"));
    }
}

#[test]
fn a_master_that_has_missed_the_site_file_changes_nothing() {
    let tree = node();
    let me = storages().site.founder_identity(None);
    site_file::set_missed(&tree.root(), &me.name, true).unwrap();
    let mut journal = journal::Journal::open(&tree.root()).unwrap();
    journal.update(|state| state.identity = Some(me)).unwrap();
    assert_eq!(converge(&tree, &storages()), [""; 0]);
}

#[test]
fn a_link_to_somewhere_else_stays_with_a_warning() {
    for (target, is_wrong) in [
        ("old/dump", true),
        ("/srv/dump", true),
        ("/mnt/mfs/backup/dump", false),
    ] {
        let tree = node_with(&format!("/mnt/mfs/dump -> {target}\n"));
        converge(&tree, &storages());
        let finding = storages().check(&Fake::default().on(tree.root())).unwrap();
        assert_eq!(finding.warnings.len(), usize::from(is_wrong));
        let found = std::fs::read_link(tree.root().path(DUMP_LINK)).unwrap();
        assert_eq!(found, Path::new(target));
    }
}

#[test]
fn what_is_no_link_stays_with_a_warning_and_stops_nothing() {
    for (line, what) in [
        ("/mnt/mfs/dump/mine = x\n", "a directory"),
        ("/mnt/mfs/dump = mine\n", "a file"),
    ] {
        let tree = node_with(line);
        let fake = pvesm(&tree);
        let system = fake.on(tree.root());
        assert_eq!(storages().check(&system).unwrap().todo.len(), 4);
        assert_eq!(storages().apply(&system).unwrap(), [""; 0]);
        let wanted = format!(
            "/mnt/mfs/dump should be a link to the archives in backup/dump, but {what} is in its place: move that elsewhere, and `cias run` makes the link"
        );
        assert_eq!(
            storages().check(&system).unwrap(),
            StepFinding {
                todo: Vec::new(),
                warnings: vec![wanted]
            }
        );
        assert!(system.root.link_target_name(DUMP_LINK).is_none() && system.root.exists(DUMP_LINK));
    }
}

#[test]
fn a_site_without_moosefs_backs_up_to_the_system_disks_until_it_names_a_storage() {
    let tree = node();
    let root = tree.root();
    std::fs::write(root.path("/var/lib/dpkg/status"), "").unwrap();
    let mut step = storages();
    let mut job_after = |storage: Option<&str>| {
        step.site.backup.storage = storage.map(str::to_owned);
        converge(&tree, &step);
        let jobs = enabled_jobs(&root).unwrap();
        let [(_, job)] = &jobs[..] else {
            panic!("{jobs:?}")
        };
        let limit = &defined_storages(&root).unwrap()[&job["storage"]].properties["maxfiles"];
        format!("{} {} {limit}", job["storage"], job["maxfiles"])
    };

    assert_eq!(job_after(None), "cias-backup 2 0");
    assert_eq!(job_after(Some("nas-1")), "nas-1 2 0");
    assert_eq!(job_after(None), "nas-1 2 0");
}

#[test]
fn a_site_without_moosefs_that_has_a_job_gets_no_other() {
    let own = "0 3 * * 7 root vzdump 101 --storage own\n";
    let tree = node_with(&format!("{BACKUP_SCHEDULE} = {own}"));
    std::fs::write(tree.root().path("/var/lib/dpkg/status"), "").unwrap();
    let fake = pvesm(&tree);
    let system = fake.on(tree.root());
    let todo = storages().check(&system).unwrap().todo;
    assert_eq!(
        todo,
        ["define the storage nas-1 (nfs, server 10.253.1.1, export /nas-1)"]
    );
    storages().apply(&system).unwrap();
    assert_eq!(system.root.read_text(BACKUP_SCHEDULE).unwrap(), own);
    assert!(!system.root.exists(DUMP_LINK));
}

#[test]
fn without_the_cluster_file_system_the_step_is_planned_but_deferred() {
    let tree = Tree::from_text("/etc/pve/\n");
    let fake = Fake::default();
    let system = fake.on(tree.root());
    let todo = storages().check(&system).unwrap().todo;
    assert_eq!(todo.len(), 3, "the NAS, cias-backup and its job: {todo:?}");
    assert_eq!(
        ErrorClass::of(&storages().apply(&system).unwrap_err()),
        ErrorClass::TryLater
    );
}

#[test]
fn a_diskless_cluster_backs_up_locally_until_its_first_disk() {
    let tree = node_with(&format!("{} = x\n", storage::DISKLESS_MARKER));
    let root = tree.root();
    let fake = pvesm(&tree);
    let converge = || {
        cias_state::testing::run_step_to_completion(&storages(), &fake.on(tree.root())).unwrap();
        let jobs = root.read_text(BACKUP_SCHEDULE).unwrap();
        ["cias-backup", "a_mfs", "mfs-backup"].map(|storage| jobs.matches(storage).count())
    };

    assert_eq!(converge(), [2, 0, 0]);
    let found = defined_storages(&root).unwrap();
    assert_eq!(
        found.keys().collect::<Vec<_>>(),
        ["cias-backup", "nas-1", "own"]
    );
    assert_eq!(found["cias-backup"].properties["maxfiles"], "0");

    files::remove(&root.path(storage::DISKLESS_MARKER)).unwrap();
    assert_eq!(converge(), [0, 1, 1]);
    assert_eq!(defined_storages(&root).unwrap().len(), 5);
}

#[test]
fn a_job_that_is_recovered_without_its_site_file_keeps_its_retention() {
    let tree = node();
    let root = tree.root();
    let fake = Fake::default();
    let system = fake.on(tree.root());
    let [lost, media] = [30, 2].map(|count| {
        let mut site = storages().site;
        site.backup.retention = Some(format!("keep-last={count}"));
        site
    });
    assert!(sync_gateway_backup_job(&system, &lost).unwrap());

    let file = cias_platform::backup_jobs::APPLIED_JOBS_FILE;
    let record = root.read_text(file).unwrap();
    let record = crate::backup::jobs::with_guests_job_applied(&root, &media, &record).unwrap();
    std::fs::write(root.path(file), record).unwrap();

    assert!(!sync_gateway_backup_job(&system, &media).unwrap());
    assert!(
        root.read_text(BACKUP_SCHEDULE)
            .unwrap()
            .contains("--maxfiles 30")
    );
}

/// A cluster as 0.5.0 has set it up, whose `a_mfs` has this limit.
fn cluster_of_0_5_0(limit: &str) -> Tree {
    let tree = set_up_cluster(true);
    let path = "\n\tpath /mnt/mfs/a";
    edit(
        &tree,
        STORAGE_CFG,
        &format!("maxfiles 0{path}"),
        &format!("maxfiles X{path}"),
    );
    edit(&tree, STORAGE_CFG, "maxfiles 0", "maxfiles 5");
    edit(
        &tree,
        STORAGE_CFG,
        "maxfiles X",
        &format!("maxfiles {limit}"),
    );
    for count in [2, 5] {
        edit(&tree, BACKUP_SCHEDULE, &format!(" --maxfiles {count}"), "");
    }
    rewrite_records_as_0_5_0(&tree);
    tree
}

fn rewrite_records_as_0_5_0(tree: &Tree) {
    for count in [2, 5] {
        let limit = format!(r#""default-maxfiles":"{count}","#);
        edit(tree, APPLIED_JOBS_FILE, &limit, "");
    }
    let owners = r#","limits":{"a_mfs":"jobs","mfs-backup":"jobs"}"#;
    edit(tree, APPLIED_STORAGES, owners, "");
}

#[test]
fn the_jobs_keep_their_limits_on_the_way_back_to_0_5_0_and_forth() {
    let tree = set_up_cluster(true);
    let records = || [APPLIED_JOBS_FILE, APPLIED_STORAGES].map(|it| tree.root().read_text(it));
    let before = records().map(Result::unwrap);
    // That release takes an option off a job if the record has it and the site file does not.
    assert!(!before[0].contains(r#""maxfiles""#), "{}", before[0]);

    rewrite_records_as_0_5_0(&tree);
    converge(&tree, &storages());
    assert_eq!(limits(&tree), "5 2 / 0 0");
    assert_eq!(records().map(Result::unwrap), before);
}

/// The limit of each job, and after a slash that of `a_mfs` and of `mfs-backup`.
fn limits(tree: &Tree) -> String {
    let jobs = enabled_jobs(&tree.root()).unwrap();
    let of_jobs = jobs
        .iter()
        .map(|(_, job)| job.get("maxfiles").map_or("-", String::as_str));
    let found = defined_storages(&tree.root()).unwrap();
    let [guests, gateway] = ["a_mfs", "mfs-backup"].map(|id| &found[id].properties["maxfiles"]);
    format!(
        "{} / {guests} {gateway}",
        of_jobs.collect::<Vec<_>>().join(" ")
    )
}

#[test]
fn an_upgrade_moves_only_our_own_limits_to_the_jobs_and_never_keeps_fewer_archives() {
    assert_eq!(limits(&set_up_cluster(true)), "5 2 / 0 0");

    let second_job = "0 1 * * 3 root vzdump 101 --storage a_mfs\n0 2 * * 1 ";
    for (limit, from, to, wanted) in [
        ("1", "", "", "5 2 / 0 0"),
        ("9", "", "", "5 - / 9 0"),
        ("0", "", "", "5 - / 0 0"),
        ("1", "a_mfs", "a_mfs --maxfiles 9", "5 9 / 0 0"),
        ("1", "a_mfs", "nas-1", "5 - / 0 0"),
        ("1", "0 2 * * 1 ", second_job, "- 5 2 / 2 0"),
    ] {
        let tree = cluster_of_0_5_0(limit);
        edit(&tree, BACKUP_SCHEDULE, from, to);
        converge(&tree, &storages());
        assert_eq!(limits(&tree), wanted, "{limit} {to}");
    }
}

/// A cluster of 0.5.0 with a second node, which backs up to a NAS without a limit.
fn two_nodes_with_a_nas() -> (Tree, DefineStorages) {
    let tree = cluster_of_0_5_0("1");
    let root = tree.root();
    let me = json!({"name": "m", "fqdn": "m", "address": "10.254.0.1"});
    let state = json!({"schema": 1, "stages": [], "place": me});
    let members = json!([{"name": "n", "address": "10.254.1.1", "in_maintenance": false}]);
    for (file, content) in [(journal::JOURNAL_FILE, state), (peers::PEERS_FILE, members)] {
        files::create_dir(files::parent_dir(&root.path(file)), 0o755).unwrap();
        std::fs::write(root.path(file), content.to_string()).unwrap();
    }
    let mut step = storages();
    step.site.backup.storage = Some("nas-1".to_owned());
    (tree, step)
}

/// The `vzdump.conf` of the other node, and the limits that follow from it.
const LIMITS_BY_OTHER_NODE: [(&str, &str); 2] = [
    ("#maxfiles: 9\n", "5 2 / 0 0"),
    ("maxfiles: 9\n", "5 - / 0 0"),
];

#[test]
fn an_upgrade_keeps_the_limit_that_another_node_has_for_a_nas() {
    for (conf, wanted) in LIMITS_BY_OTHER_NODE {
        let (tree, step) = two_nodes_with_a_nas();
        let fake = pvesm(&tree).prints("ssh", conf);
        run_step_to_completion(&step, &fake.on(tree.root())).unwrap();
        assert_eq!(limits(&tree), wanted, "{conf}");
    }
}

#[test]
fn a_node_that_has_not_told_its_limit_is_a_warning_and_is_asked_again() {
    // The node does not answer, or cannot read its file.
    for code in [255, 1] {
        for (conf, wanted) in LIMITS_BY_OTHER_NODE {
            let (tree, step) = two_nodes_with_a_nas();
            let warnings_after = |fake: Fake| {
                let system = fake.on(tree.root());
                run_step_to_completion(&step, &system).unwrap();
                step.check(&system).unwrap().warnings.concat()
            };

            let warning = warnings_after(pvesm(&tree).fails("ssh", code, ""));
            assert!(warning.contains("vzdump.conf of n"), "{warning}");
            assert_eq!(limits(&tree), "5 - / 0 0");
            let nas = &defined_storages(&tree.root()).unwrap()["nas-1"];
            assert!(!nas.properties.contains_key("maxfiles"));

            assert_eq!(warnings_after(pvesm(&tree).prints("ssh", conf)), "");
            assert_eq!(limits(&tree), wanted, "{conf}");
        }
    }
}

#[test]
fn a_change_of_the_gateway_vm_does_not_override_the_limit_of_another_node() {
    let (tree, step) = two_nodes_with_a_nas();
    let fake = Fake::default().prints("ssh", "maxfiles: 9\n");
    sync_gateway_backup_job(&fake.on(tree.root()), &step.site).unwrap();
    assert_eq!(limits(&tree), "5 - / 1 5");
}

#[test]
fn an_upgrade_that_is_interrupted_leaves_no_job_without_a_limit() {
    for (storage, wanted) in [("a_mfs", "5 2 / 1 5"), ("mfs-backup", "5 2 / 0 5")] {
        let tree = cluster_of_0_5_0("1");
        let failing = pvesm(&tree).fails(&format!("pvesm set {storage}"), 255, "");
        storages().apply(&failing.on(tree.root())).unwrap_err();
        assert_eq!(limits(&tree), wanted);

        converge(&tree, &storages());
        assert_eq!(limits(&tree), "5 2 / 0 0");
    }
}

#[test]
fn a_limit_that_the_administrator_gives_a_storage_later_replaces_that_of_our_job() {
    let tree = set_up_cluster(true);
    edit(&tree, STORAGE_CFG, "maxfiles 0", "maxfiles 9");
    converge(&tree, &storages());
    assert_eq!(limits(&tree), "- - / 9 9");
}

#[test]
fn the_backup_storage_follows_the_retention_unless_the_administrator_has_set_a_limit() {
    let tree = node();
    let root = tree.root();
    let fake = pvesm(&tree);
    let limit_after = |id: &str, count: u8, more: &str| {
        let mut step = storages();
        step.site.storage = from_text(&(example() + more)).unwrap().storage;
        step.site.backup.storage = (id != "a_mfs").then(|| id.to_owned());
        step.site.backup.retention = Some(format!("keep-last={count}"));
        let system = fake.on(tree.root());
        step.apply(&system).unwrap();
        assert_eq!(step.check(&system).unwrap().todo, [""; 0]);
        defined_storages(&root).unwrap()[id]
            .properties
            .get("maxfiles")
            .cloned()
            .unwrap_or_default()
    };
    assert_eq!(limit_after("a_mfs", 7, ""), "0");

    let edited = root
        .read_text(STORAGE_CFG)
        .unwrap()
        .replace("maxfiles 0", "maxfiles 2");
    std::fs::write(root.path(STORAGE_CFG), edited + "dir: usb\n\tmaxfiles 3\n").unwrap();
    assert_eq!(limit_after("a_mfs", 7, ""), "2");
    assert_eq!(limit_after("a_mfs", 8, ""), "8");

    let usb = "[[storage]]\nname = 'usb'\ntype = 'dir'\npath = '/usb'\n";
    assert_eq!(limit_after("usb", 8, &format!("{usb}maxfiles = 3\n")), "3");
    assert_eq!(limit_after("usb", 8, usb), "8");

    std::fs::write(root.path(VZDUMP_CONF), "maxfiles: 10\n").unwrap();
    assert_eq!(limit_after("nas-1", 8, ""), "");
    assert_eq!(limit_after("nas-1", 11, ""), "11");
}
