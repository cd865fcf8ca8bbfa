//! `cias-builder match`: what a site file means for servers whose facts are known.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::release;

pub(crate) const GB: u64 = 1_000_000_000;

/// A blank disk.
pub(crate) fn disk(name: &str, size: u64) -> Value {
    json!({
        "name": name, "path": format!("/dev/{name}"), "number": "8:0", "size": size, "serial": format!("SERIAL-{name}"),
        "scsi_serial": null, "wwn": null, "unasked": null, "model": "ST1000", "rotational": true, "removable": false,
        "networked": false, "read_only": false, "system": false, "boot_medium": false, "mounts": [], "swap": false,
        "holders": [], "together": [], "partitions": [], "contents": {"read": []},
    })
}

/// A disk with one signature on it.
fn holding(name: &str, size: u64, signature: &Value) -> Value {
    let mut disk = disk(name, size);
    disk["contents"] = json!({"read": [signature]});
    disk
}

pub(crate) fn port(name: &str, mac: &str, driver: &str, kind: &str) -> Value {
    json!({
        "name": name, "mac": mac, "driver": driver, "carrier": true, "speed": 1000, "path": "0000:02:00.0", "kind": kind,
        "unused": null,
    })
}

/// What `cias facts --json` prints on a server of 2011 with these disks.
pub(crate) fn facts(disks: &[Value]) -> Value {
    json!({
        "cpu": "Xeon", "cpus": 8, "cpu_64_bit": true, "virtualisation": "vmx", "memory": 8_370_536_448_u64, "vendor": "HP",
        "product": "ProLiant DL360 G7", "serial": "CZ3104ABCD", "pve_version": null, "kernel": "2.6.32-27-pve",
        "nics": [
            port("wlan0", "00:26:c7:00:00:09", "iwlagn", "wireless"),
            port("eth0", "e4:11:5b:aa:00:01", "bnx2", "ethernet"),
            port("eth1", "e4:11:5b:aa:00:02", "bnx2", "ethernet"),
        ],
        "disks": disks, "below_minimum": [],
        "installer": {"by_root": true, "by_uefi": false, "looks": {}, "late": [], "groups": [], "mapped": {}},
    })
}

/// Replaces the value at a JSON pointer.
fn with(mut facts: Value, pointer: &str, value: Value) -> Value {
    *facts
        .pointer_mut(pointer)
        .unwrap_or_else(|| panic!("{pointer}")) = value;
    facts
}

/// A directory with the test site plus `more`, by default for Proxmox VE 3.2.
fn site_dir(more: &str) -> tempfile::TempDir {
    let version = if more.contains("[proxmox]") {
        ""
    } else {
        "\n[proxmox]\nversion = '3.2'\n"
    };
    let dir = tempfile::tempdir().unwrap();
    let site = dir.path().join("site.toml");
    fs::write(
        &site,
        format!(
            "{}{more}{version}",
            include_str!("../../../firstboot/tests/support/site.toml")
        ),
    )
    .unwrap();
    fs::set_permissions(&site, PermissionsExt::from_mode(0o600)).unwrap();
    dir
}

/// Runs `match` with `input`, asserts its exit code, and returns standard output and standard
/// error.
#[track_caller]
fn run_match(code: i32, dir: &Path, args: &[&str], input: &str) -> (String, String) {
    let mut child = Command::new(env!("CARGO_BIN_EXE_cias-builder"))
        .args(["match", "site.toml"])
        .args(args)
        .current_dir(dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();

    // A run that needs no input may have ended before it came.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let stdout = text(output.stdout);
    let stderr = text(output.stderr);
    assert_eq!(
        output.status.code(),
        Some(code),
        "{args:?}:\n{stdout}{stderr}"
    );
    (stdout, stderr)
}

/// Runs `match` for one server, and returns standard output.
#[track_caller]
fn match_one(code: i32, site: &str, facts: &Value, args: &[&str]) -> String {
    run_match(
        code,
        site_dir(site).path(),
        &[&["-"], args].concat(),
        &facts.to_string(),
    )
    .0
}

#[test]
fn an_iso_of_proxmox_ve_9_changes_the_rules_for_disks() {
    let directory = tempfile::tempdir().unwrap();
    let iso = crate::common::pve9::iso(directory.path());
    let with_iso = ["--iso", iso.to_str().unwrap()];

    let mut nvme = disk("nvme0n1", 960 * GB);
    nvme["sector_size"] = json!(4096);
    let by_bios = facts(&[nvme, disk("sda", 20_000 * GB)]);
    let by_uefi = with(by_bios.clone(), "/installer/by_uefi", json!(true));
    let site = "[install.disk]\nmax_gib = 1000\n";
    let unbound = &format!("{site}[proxmox]\n");

    let forecast = match_one(0, unbound, &by_uefi, &[&with_iso[..], &["--json"]].concat());
    let server = &serde_json::from_str::<Value>(&forecast).unwrap()["machines"][0];
    assert_eq!(server["system"]["path"], "/dev/nvme0n1");
    assert_eq!(server["data"][0]["formatted"], true);
    assert_eq!(server["unknown"], json!([]));

    let forecast = match_one(5, unbound, &by_bios, &with_iso);
    assert!(forecast.contains("have 4096 bytes"), "{forecast}");
    let forecast = match_one(5, site, &by_uefi, &[]);
    assert!(forecast.contains("knows no device"), "{forecast}");
    match_one(
        3,
        "[install.disk]\npath = \"/dev/nvme0n1\"\n",
        &by_uefi,
        &[],
    );
}

#[test]
fn servers_without_a_data_disk_are_warned_of_having_no_shared_storage() {
    let one = facts(&[disk("sda", 500 * GB)]);
    let two = facts(&[disk("sda", 500 * GB), disk("sdb", 900 * GB)]);
    for (site, files, is_warned) in [
        ("", &["one"][..], true),
        ("", &["one", "one"], true),
        ("", &["two"], false),
        ("", &["one", "two"], false),
        ("[moosefs]\nenable = false\n", &["one"], false),
    ] {
        let dir = site_dir(&format!("{site}[install.disk]\nmax_gib = 600\n"));
        fs::write(dir.path().join("one"), one.to_string()).unwrap();
        fs::write(dir.path().join("two"), two.to_string()).unwrap();
        let (_, text) = run_match(0, dir.path(), files, "");
        assert_eq!(text.contains("no shared storage"), is_warned, "{text}");
    }
}

#[test]
fn the_forecast_covers_disks_nics_identity_and_role() {
    let ext4 = json!({"kind": "ext4", "offset": 1024, "label": "photos", "uuid": "u"});
    let disks = [
        disk("sda", 146 * GB),
        disk("sdb", 2000 * GB),
        holding("sdc", 2000 * GB, &ext4),
    ];
    let site = "[install.disk]\npick = \"smallest\"\n[[nodes.machine]]\nserial = \"CZ3104ABCD\"\nposition = \"1-7\"\n";
    let wanted = "\
machine   HP ProLiant DL360 G7 serial \"CZ3104ABCD\"
disk      /dev/sda, 146.0 GB, model \"ST1000\", serial \"SERIAL-sda\": chosen
disk      /dev/sdb, 2000.0 GB, model \"ST1000\", serial \"SERIAL-sdb\": not picked
disk      /dev/sdc, 2000.0 GB, model \"ST1000\", serial \"SERIAL-sdc\": refused, it holds data and no operating system (ext4 \"photos\", 2.00 TB): \
only install.disk.serial = \"SERIAL-sdc\" or install.disk.wwn can name it, unless install.disk.erase_data is true
system    ALL DATA ON /dev/sda, 146.0 GB, model \"ST1000\", serial \"SERIAL-sda\" WOULD BE LOST
system    it would get ext4
data      /dev/sdb, 2000.0 GB, model \"ST1000\", serial \"SERIAL-sdb\": formatted, and mounted at /data/disk1
data      /dev/sdc, 2000.0 GB, model \"ST1000\", serial \"SERIAL-sdc\": left alone, it is not blank (ext4 \"photos\"); disks.wipe = \"foreign\" \
would overwrite it
port      eth0, e4:11:5b:aa:00:01, bnx2: in bond0 if it reaches the LAN
port      eth1, e4:11:5b:aa:00:02, bnx2: in bond0 if it reaches the LAN
port      wlan0, 00:26:c7:00:00:09, iwlagn: not used, wireless
node      pve-rack-a-1-7.example.com at 10.254.1.7
Master    if the servers elect it, with priority 50; then it is pve-rack-a-1-7.example.com at 10.254.0.1
";
    assert_eq!(match_one(0, site, &facts(&disks), &[]), wanted);
}

/// A directory with the site file that `init` writes without a terminal and without
/// `--system-disk`.
fn fresh_site() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_cias-builder"))
        .args([
            "init",
            "--proxmox-version=3.2",
            "--mail",
            "a@example.com",
            "--accept-eula",
            "--password-hash",
            crate::bench::HASH,
        ])
        .current_dir(dir.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    dir
}

#[test]
fn a_server_with_an_ssd_and_a_blank_disk_of_4_tb_installs_from_a_fresh_site() {
    let site = fresh_site();
    for (ssd, large) in [("sda", "sdb"), ("sdb", "sda")] {
        let mut disks = [
            with(disk(ssd, 240 * GB), "/rotational", json!(false)),
            disk(large, 4000 * GB),
        ];
        disks.sort_by_key(|disk| disk["name"].to_string());

        let (text, _) = run_match(0, site.path(), &["-"], &facts(&disks).to_string());
        assert!(
            text.contains(&format!("system    ALL DATA ON /dev/{ssd}, 240.0 GB")),
            "{text}"
        );
        assert!(
            text.contains(&format!(
                "\"SERIAL-{large}\": formatted, and mounted at /data/disk1"
            )),
            "{text}"
        );
    }
}

#[test]
fn a_fresh_site_erases_no_disk_that_holds_data() {
    let site = fresh_site();
    let ext4 = json!({"kind": "ext4", "offset": 1024, "label": "photos", "uuid": "u"});
    let small = holding("sda", 240 * GB, &ext4);

    let one_blank = facts(&[small.clone(), disk("sdb", 4000 * GB)]);
    let (text, _) = run_match(0, site.path(), &["-"], &one_blank.to_string());
    assert!(text.contains("system    ALL DATA ON /dev/sdb,"), "{text}");
    assert!(text.contains("\"SERIAL-sda\": left alone"), "{text}");

    let none_blank = facts(&[small, holding("sdb", 4000 * GB, &ext4)]);
    let (text, _) = run_match(5, site.path(), &["-"], &none_blank.to_string());
    assert!(!text.contains("WOULD BE LOST"), "{text}");
}

/// Description, exit code, end of the site file, facts, options, and part of the expected output.
type Case<'a> = (&'a str, i32, &'a str, Value, &'a [&'a str], &'a str);

#[track_caller]
fn assert_cases<const N: usize>(cases: [Case; N]) {
    for (what, code, site, facts, args, wanted) in cases {
        let text = match_one(code, site, &facts, args);
        assert!(text.contains(wanted), "{what}: {text}");
    }
}

pub fn one_disk() -> Value {
    facts(&[disk("sda", 146 * GB)])
}

#[test]
fn the_site_file_and_the_facts_decide_about_the_disks() {
    let two = || facts(&[disk("sda", 146 * GB), disk("sdb", 2000 * GB)]);
    let running = || {
        let look =
            json!({"installed": [{"build": "ffff", "site": "old"}], "system": null, "doubt": null});
        let busy = with(one_disk(), "/disks/0/mounts", json!(["/", "/boot"]));
        with(busy, "/installer/looks", json!({"sda": look}))
    };

    let group = json!({"kind": "lvm_pv", "offset": 512, "group": {"name": "old", "id": "id"}});
    let members = || facts(&[disk("sda", 146 * GB), holding("sdb", 2000 * GB, &group)]);
    let serial = "install.disk.serial = \"SERIAL-sdb\"\n";
    let own = format!("[[nodes.machine]]\nmac = \"e4:11:5b:aa:00:02\"\n{serial}");
    let wipe = "[install.disk]\npick = \"smallest\"\n[disks]\nwipe = \"all\"\n";
    let by_path = "[install.disk]\npath = \"/dev/sda\"\n";
    let newer = with(one_disk(), "/kernel", json!("6.1.0-40-amd64"));
    let uefi = with(one_disk(), "/installer/by_uefi", json!(true));
    let yes = &["--reinstall"][..];

    assert_cases([
        (
            "two disks",
            5,
            "",
            two(),
            &[],
            "\nREFUSED   2 disks are fit for the system and install.disk.pick",
        ),
        (
            "named for this machine",
            0,
            &own,
            two(),
            &[],
            "\nsystem    ALL DATA ON /dev/sdb, 2000.0 GB",
        ),
        (
            "a node",
            5,
            "",
            running(),
            &[],
            "\nREFUSED   /dev/sda carries the finished installation of the build",
        ),
        (
            "it is to be replaced",
            0,
            "",
            running(),
            yes,
            "which holds Proxmox VE WOULD BE LOST",
        ),
        (
            "its disk is in use",
            0,
            "",
            running(),
            yes,
            "\nunknown   /dev/sda is mounted at /, /boot where the",
        ),
        (
            "members are wiped",
            0,
            wipe,
            members(),
            &[],
            "serial \"SERIAL-sdb\": formatted, and mounted at /data/disk1",
        ),
        (
            "unless they run",
            0,
            wipe,
            members(),
            &[],
            "\nunknown   /dev/sdb is formatted unless its array or",
        ),
        (
            "by its path",
            0,
            by_path,
            two(),
            &[],
            "\nunknown   install.disk.path wants /dev/sda, and such a name",
        ),
        (
            "started by UEFI",
            0,
            "",
            uefi,
            &[],
            "\nunknown   the machine was started by UEFI, and the ISO starts by BIOS only",
        ),
        (
            "another kernel",
            0,
            "",
            newer,
            &[],
            "\nunknown   the facts come from the kernel 6.1.0-40-amd64",
        ),
    ]);
}

#[test]
fn the_site_file_and_the_facts_decide_about_nics_and_role() {
    let weak = || with(one_disk(), "/memory", json!(2_u64 << 30));
    let forged = with(one_disk(), "/product", json!("a\nsystem    none\u{1b}[2J"));
    let except = |mark: &str| format!("[network]\nports.except = [\"{mark}\"]\n");
    let founder = |serial: &str| format!("[role]\nfounder = {{ serial = \"{serial}\" }}\n");
    let out = "\nport      eth1, e4:11:5b:aa:00:02, bnx2: not used, network.ports.except has e4:11:5b:aa:00:02\n";
    assert_cases([
        (
            "a port is left out",
            0,
            &except("e4:11:5b:aa:00:02"),
            one_disk(),
            &[],
            out,
        ),
        (
            "no port is left",
            5,
            &except("bnx2"),
            one_disk(),
            &[],
            "\nREFUSED   there is no NIC to use",
        ),
        (
            "no position of its own",
            0,
            "",
            one_disk(),
            &[],
            "\nnode      the next free address and name",
        ),
        (
            "pinned",
            0,
            &founder("CZ3104ABCD"),
            weak(),
            &[],
            "\nMaster    yes, role.founder names it\n",
        ),
        (
            "another is",
            0,
            &founder("X1"),
            one_disk(),
            &[],
            "\nMaster    no: role.founder in site.toml pins the",
        ),
        (
            "too weak for a Master",
            0,
            "[role]\nallow_small_master = false\n",
            weak(),
            &[],
            "\nMaster    no: the memory is 2.0 GiB",
        ),
        (
            "a name with a line's end",
            0,
            "",
            forged,
            &[],
            "machine   HP a\\nsystem    none\\u{1b}[2J ",
        ),
    ]);
}

#[test]
fn several_servers_get_a_line_each_and_one_refusal_sets_the_exit_code() {
    let dir = site_dir("");
    let write =
        |name: &str, facts: &Value| fs::write(dir.path().join(name), facts.to_string()).unwrap();
    write("a.json", &facts(&[disk("sda", 146 * GB)]));
    write("b.json", &facts(&[disk("sda", 146 * GB), disk("sdb", GB)]));
    write("c.json", &facts(&[]));
    let (text, _) = run_match(0, dir.path(), &["a.json", "b.json"], "");
    let wanted = "\
a.json: /dev/sda, 146.0 GB, model \"ST1000\", serial \"SERIAL-sda\", with ext4; 0 data disks; bond0 of eth0, eth1; the next free address and name, which the \
Master gives
b.json: /dev/sda, 146.0 GB, model \"ST1000\", serial \"SERIAL-sda\", with ext4; 0 data disks; bond0 of eth0, eth1; the next free address and name, which the \
Master gives
";

    assert_eq!(text, wanted);
    let (text, error) = run_match(5, dir.path(), &["a.json", "c.json"], "");
    assert!(
        text.contains("\nc.json: REFUSED: no disk is fit for the system")
            && text.lines().count() == 2,
        "{text}"
    );
    assert_eq!(
        error,
        "error: c.json: the installer would refuse, for the reason that is marked REFUSED\n"
    );
}

#[test]
fn the_forecast_is_available_as_json() {
    let found: Value = serde_json::from_str(&match_one(
        0,
        "",
        &facts(&[disk("sda", 146 * GB)]),
        &["--json"],
    ))
    .unwrap();
    let machine = &found["machines"][0];

    assert_eq!(
        (&machine["refusal"], &machine["system"]["path"]),
        (&Value::Null, &json!("/dev/sda"))
    );
    assert_eq!(machine["ports"][0]["mac"], "e4:11:5b:aa:00:01");

    let found: Value = serde_json::from_str(&match_one(5, "", &facts(&[]), &["--json"])).unwrap();
    assert_eq!(found["machines"][0]["system"], Value::Null);
    assert!(
        found["machines"][0]["refusal"]
            .as_str()
            .unwrap()
            .starts_with("no disk is fit for the system")
    );
}

#[test]
fn unusable_facts_are_refused_with_a_remedy() {
    let older = release::read_json(&release::of_first_release("facts.json")).to_string();
    let good = || facts(&[disk("sda", 146 * GB)]);
    for (what, input, wanted) in [
        ("an older release", older, "not a server's facts"),
        ("nothing", String::new(), "it is empty"),
        (
            "no JSON",
            "cias: command not found".into(),
            "it is not JSON",
        ),
        (
            "cut short",
            good().to_string()[..200].to_owned(),
            "it is not JSON",
        ),
        (
            "an error",
            "{\"error\": {}}".into(),
            "this JSON is not a server's facts",
        ),
        (
            "not root",
            with(good(), "/installer/by_root", json!(false)).to_string(),
            "these facts were not gathered by root",
        ),
        (
            "no disk's size",
            with(good(), "/disks/0/size", json!(u64::MAX)).to_string(),
            "a disk has an impossible size",
        ),
    ] {
        let (text, error) = run_match(3, site_dir("").path(), &["-"], &input);
        assert!(
            text.is_empty() && error.starts_with("error: standard input: "),
            "{what}: {error}"
        );
        assert!(
            error.contains(wanted) && error.contains(" facts --json` "),
            "{what}: {error}"
        );
    }

    let (text, error) = run_match(
        3,
        site_dir("").path(),
        &["a.json", "-", "b.json"],
        &good().to_string(),
    );
    assert!(
        text.is_empty()
            && error.contains("a.json: it cannot be read")
            && error.contains("b.json: "),
        "{error}"
    );

    let twice = "[[nodes.machine]]\nserial = \"CZ3104ABCD\"\n[[nodes.machine]]\nmac = \"e4:11:5b:aa:00:01\"\n";
    let (_, error) = run_match(3, site_dir(twice).path(), &["-"], &good().to_string());
    assert!(error.contains("has two entries for this server"), "{error}");
}

#[test]
fn facts_may_be_saved_with_a_byte_order_mark_or_in_utf_16() {
    let site = fresh_site();
    let plain = one_disk().to_string();
    let (wanted, _) = run_match(0, site.path(), &["-"], &plain);

    let marked = format!("\u{feff}{plain}\r\n");
    let utf_16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [marked.as_bytes(), &utf_16] {
        std::fs::write(site.path().join("facts.json"), bytes).unwrap();

        let (text, _) = run_match(0, site.path(), &["facts.json"], "");
        assert_eq!(text.replace("facts.json", "standard input"), wanted);
    }
}

#[test]
fn a_system_volume_is_forecast_as_a_data_disk_if_it_fits() {
    let site = "[disks]\nsystem_volume_gib = 100\n";
    let server = |size| facts(&[disk("sda", size * GB)]);
    let (forecast, warnings) =
        run_match(0, site_dir(site).path(), &["-"], &server(256).to_string());
    let wanted = "/dev/pve/ciasdata, 107.3 GB: formatted, and mounted at /data/disk1";
    assert!(forecast.contains(wanted), "{forecast}");
    assert!(!warnings.contains("no data disk"), "{warnings}");

    let forecast = match_one(5, site, &server(128), &[]);
    assert!(
        forecast.contains("wants 100 GiB, and only 61 fit"),
        "{forecast}"
    );

    let limited = site_dir(&format!("hdsize = 100\n{site}"));
    let (_, findings) = run_match(3, limited.path(), &["-"], &server(256).to_string());
    assert!(
        findings.contains(
            "disks.system_volume_gib: 100 leaves too little space for the system: \
                           use at most 49"
        ),
        "{findings}"
    );
}

#[test]
fn a_selector_that_matches_no_nic_is_reported() {
    assert_cases([(
        "a name with a typo",
        0,
        "[network]\nports.except = ['epn2s0']\n",
        one_disk(),
        &[],
        "\nwarning   epn2s0 in network.ports.except matches no NIC of this server\n",
    )]);
}

#[test]
fn both_disks_of_a_mirror_are_shown_and_neither_is_a_data_disk() {
    let site = "filesystem = 'zfs-mirror'\ndisk.pick = 'smallest'\n[proxmox]\nversion = '9'\n";
    let disks = [
        disk("sda", 480 * GB),
        disk("sdb", 2000 * GB),
        disk("sdc", 500 * GB),
    ];

    let forecast = match_one(0, site, &facts(&disks), &[]);
    for wanted in ["ALL DATA ON /dev/sda", "ALL DATA ON /dev/sdc"] {
        assert!(forecast.contains(wanted), "{forecast}");
    }
    let forecast = match_one(0, site, &facts(&disks), &["--json"]);
    let server = &serde_json::from_str::<Value>(&forecast).unwrap()["machines"][0];
    assert_eq!(server["second_system"]["path"], "/dev/sdc");
    assert_eq!(server["data"].as_array().unwrap().len(), 1);

    let forecast = match_one(5, site, &facts(&disks[..2]), &[]);
    assert!(forecast.contains("may differ in size"), "{forecast}");
}
