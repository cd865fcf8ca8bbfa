//! Values as users of Proxmox VE write them, and their SSH keys.

use std::fs;
use std::path::Path;
use std::process::Command;

use cias_site::testing::example;

use super::{HASH, builder, init_with, text};
use crate::common;
use crate::site_questions::Terminal;

/// Asserts the exit code of `check` for a site of this `version`, and a part of its output.
#[track_caller]
fn assert_check(dir: &Path, site: &str, version: &str, code: i32, wanted: &str) {
    let site = format!("{site}\n[proxmox]\nversion = '{version}'\n");
    common::put(dir, "site.toml", 0o600, site.as_bytes());
    let output = builder(dir, &["check", "--json", "site.toml"]);
    let report = text(&output.stdout);
    assert_eq!(output.status.code(), Some(code), "{wanted}: {report}");
    assert!(report.contains(wanted), "{wanted}: {report}");
}

/// Makes `.ssh/id_KIND`, and returns its public half.
fn generate_key(dir: &Path, kind: &str, bits: &str) -> String {
    let file = dir.join(format!(".ssh/id_{kind}"));
    fs::create_dir_all(dir.join(".ssh")).unwrap();
    let mut command = Command::new("ssh-keygen");
    command.args([
        "-q", "-N", "", "-C", "\"@mail@", "-t", kind, "-b", bits, "-f",
    ]);
    assert!(command.arg(&file).status().unwrap().success());
    fs::read_to_string(file.with_extension("pub"))
        .unwrap()
        .trim()
        .to_owned()
}

fn site_keys(dir: &Path) -> Vec<String> {
    cias_site::load(&dir.join("site.toml"))
        .unwrap()
        .site
        .site
        .ssh_keys
}

#[test]
fn each_release_takes_the_values_that_it_can_follow() {
    let dir = tempfile::tempdir().unwrap();
    let storage = "[[storage]]\nname = 'far'\nserver = 'NAS'\n";
    let nfs = format!("{storage}type = 'nfs'\nexport = '/a'\nnodes = ['Oak']");
    let pbs = format!("{storage}type = 'pbs'\ndatastore = 'a'\nusername = 'backup'");
    let password = "\n[[site.secrets.storage]]\nname = 'far'\npassword = 'secret'";
    let token = "[[api_user]]\nname = 'ci@pve'\nrole = 'Administrator'\ntoken = 'ci'\n\
        [[site.secrets.api_user]]\nname = 'ci@pve'\ntoken_secret = '00000000-0000-0000-0000-000000000000'";
    let network = "[[networks]]\nname = 'a'\nvlan = 5\ncarries = ['guests']\nmtu = 1400";

    #[rustfmt::skip]
    let cases = [
        ("[[nodes.machine]]\nserial = 'A'\nname = 'Oak'", "3.2", 0, "\"oak\""),
        ("[[nodes.machine]]\nserial = 'A'\nname = 'LocalHost'", "9", 3, "a fixed meaning"),
        ("[backup]\nguests = '21:00'", "3.2", 0, "0 21 * * *"),
        ("[backup]\nguests = '*/2:00'", "9", 0, "*/2:00"),
        ("[backup]\nguests = '*/2:00'", "3.2", 3, "only at one time"),
        ("disk.path = '/dev/nvme*'", "9", 0, "/dev/nvme*"),
        ("disk.path = '/dev/nvme*'", "3.2", 3, "cannot be installed on"),
        ("disk.path = '/dev/mmcblk*'", "9", 3, "cannot be installed on"),
        ("[network]\nmtu = 65520\nntp = ['router']", "9", 0, "65520"),
        ("[network]\nbond_mode = '802.3ad'", "9", 0, "set to the fast rate"),
        (network, "9", 0, "1400"),
        (&nfs, "9", 0, "\"nas\""),
        (&(pbs + password), "9", 0, "with its realm"),
        (token, "9", 0, "is not random"),
    ];
    for (more, version, code, wanted) in cases {
        assert_check(dir.path(), &(example() + more), version, code, wanted);
    }

    let local_mail = example().replace("@example.com", "@pve");
    assert_check(dir.path(), &local_mail, "9", 0, "reach nobody");
    assert_check(dir.path(), &local_mail, "3.2", 3, "needs a dot");
}

#[test]
fn what_a_windows_editor_did_to_a_hook_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let site = example() + "[[hook]]\nname = 'a'\nonce_per = 'node'\nscript = 'a.sh'";
    for (script, code, wanted) in [
        (&b"\xef\xbb\xbf#!/bin/sh\n"[..], 3, "byte order mark"),
        (b"\xff\xfe#\0!\0", 3, "byte order mark"),
        (b"#!/bin/sh\n\ntrue\r\n", 0, "line 3 of"),
    ] {
        fs::write(dir.path().join("a.sh"), script).unwrap();
        assert_check(dir.path(), &site, "9", code, wanted);
    }
}

#[test]
fn init_takes_a_usable_public_key_and_never_shows_a_private_one() {
    for (kind, bits, code) in [
        ("rsa", "2048", 0),
        ("ecdsa", "384", 0),
        ("ecdsa", "521", 0),
        ("rsa", "1024", 3),
        ("ed25519", "256", 3),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let dir = directory.path();
        let key = generate_key(dir, kind, bits);

        let private = init_with(dir, &format!("--ssh-key .ssh/id_{kind}"));
        assert_eq!(private.status.code(), Some(3));
        assert!(!text(&private.stderr).contains("PRIVATE"));

        let public = init_with(dir, &format!("--ssh-key .ssh/id_{kind}.pub"));
        assert_eq!(public.status.code(), Some(code), "{public:?}");
        if code == 0 {
            assert_eq!(site_keys(dir), [key]);
        }
    }
}

#[test]
fn the_users_own_key_is_offered_to_a_person_and_not_given_to_a_script() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let modern = generate_key(dir, "ed25519", "256");
    let classic = generate_key(dir, "ecdsa", "256");
    let init = format!("init --force --accept-eula --password-hash '{HASH}'");

    for (version, offer, answer, wanted) in [
        ("9", "[~/.ssh/id_ed25519.pub]: ", "\r", vec![modern]),
        ("9", "[~/.ssh/id_ed25519.pub]: ", "none\r", vec![]),
        ("3.2", "[~/.ssh/id_ecdsa.pub]: ", "\r", vec![classic]),
    ] {
        let mut terminal = Terminal::of(dir, &format!("{init} --proxmox-version {version}"));
        terminal.answer("mail address: ", "a@example.com\r\r192.168.1.1/24\r");
        let usual = if version == "9" { 5 } else { 4 };
        terminal.answer("252]: ", &"\r".repeat(usual));
        terminal.answer(".pub\r\n", "yes\r");
        terminal.answer(offer, &[answer, &"\r".repeat(24)].concat());
        assert!(terminal.end().contains("code 0\n"));
        assert_eq!(site_keys(dir), wanted);
    }

    Terminal::of(dir, &format!("{init} --mail a@example.com")).end();
    assert_eq!(site_keys(dir), [""; 0]);
}

#[test]
fn a_script_names_the_vlan_and_the_servers_and_is_told_its_domain() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let output = init_with(
        dir,
        "--vlan 20 --dns 10.0.0.2,10.0.0.3 --ntp 10.0.0.2,ntp.example.com",
    );
    let said = text(&output.stderr);
    assert!(
        said.contains("domain will be example.com for good"),
        "{said}"
    );
    let network = cias_site::load(&dir.join("site.toml"))
        .unwrap()
        .site
        .network;
    assert_eq!((network.vlan, network.dns.len()), (Some(20), 2));
    assert_eq!(network.ntp, ["10.0.0.2", "ntp.example.com"]);

    for option in [
        "--vlan 0",
        "--dns dns.example.com",
        "--dns 10.0.0.1,10.0.0.2,10.0.0.3,10.0.0.4",
        "--ntp a,,b",
    ] {
        let empty = tempfile::tempdir().unwrap();
        let output = init_with(empty.path(), option);
        assert_eq!(output.status.code(), Some(3), "{output:?}");
        assert!(text(&output.stderr).contains(&option[..5]), "{output:?}");
        assert!(!empty.path().join("site.toml").exists());
    }
}

#[test]
fn a_script_gets_a_domain_below_that_of_its_mail_address() {
    let dir = tempfile::tempdir().unwrap();
    let options = ["--password-hash", HASH, "--mail", "a@office.example"];
    builder(
        dir.path(),
        &[&["init", "--accept-eula"], &options[..]].concat(),
    );
    let site = cias_site::load(&dir.path().join("site.toml")).unwrap().site;
    assert_eq!(site.site.domain, "cluster.office.example");
}
