//! The sites in `tests/sites` describe clusters that people have built. Each passes `check` and
//! `match` on Proxmox VE 9. Their hooks' scripts are stand-ins, because neither command runs them.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::bench::TestBench;
use crate::common::{self, pve9};
use crate::match_facts::{GB, disk, facts, port};

const SECRETS: &str = include_str!("../../../firstboot/tests/site/secrets.toml");

/// Each disk's name and size in GB. The first one must get the system.
type Disks = &'static [(&'static str, u64)];

const ONE_NVME: Disks = &[("nvme0n1", 1000)];
const THREE_NVME: Disks = &[("nvme2n1", 256), ("nvme0n1", 2000), ("nvme1n1", 2000)];
const ONE_SATA: Disks = &[("sda", 120)];
const TWO_SATA: Disks = &[("sda", 240), ("sdb", 2000)];
const FIVE_SATA: Disks = &[
    ("sde", 240),
    ("sda", 960),
    ("sdb", 960),
    ("sdc", 960),
    ("sdd", 960),
];
const WITH_OPTANE: Disks = &[("sda", 4000), ("sdb", 4000), ("nvme0n1", 14)];

/// A site, its first server's disks and number of NICs, and what that server must get: the NICs of
/// `bond0`, and its name and address as the founder.
#[rustfmt::skip]
const SITES: [(&str, Disks, u8, &str, &str); 14] = [
    ("01-trunk-port", ONE_NVME, 1, "eno1", "pve1.example.com at 192.168.1.11"),
    ("02-lacp", TWO_SATA, 5, "eno1 eno2 eno3 eno4", "pve1.example.com at 192.0.2.21"),
    ("03-from-zero", TWO_SATA, 1, "eno1", "pve0.example.com at 192.168.1.11"),
    ("04-thunderbolt", ONE_NVME, 3, "eno1", "pve1.lan at 192.168.1.11"),
    ("05-course-lab", ONE_SATA, 2, "eno1", "pve1.example.com at 192.168.1.11"),
    ("06-old-pcs", ONE_SATA, 1, "eno1", "pve1.local at 192.168.1.11"),
    ("07-school", FIVE_SATA, 1, "eno1", "pve00.example.com at 192.168.1.11"),
    ("08-replication", TWO_SATA, 3, "eno1", "pve1.example.com at 192.168.1.11"),
    ("09-nas", TWO_SATA, 2, "eno1", "node0.example.com at 192.168.1.11"),
    ("10-unlike-servers", FIVE_SATA, 3, "eno1", "oak.example.com at 192.168.1.11"),
    ("11-flat", ONE_NVME, 1, "eno1", "pve1.example.com at 192.168.1.11"),
    ("12-acme", ONE_NVME, 1, "eno1", "pve01.example.com at 192.168.1.11"),
    ("13-workstations", THREE_NVME, 3, "eno1", "red.example.com at 192.168.1.11"),
    ("14-colocated", WITH_OPTANE, 2, "eno1", "pve1.example.com at 203.0.113.10"),
];

fn server_facts(disks: Disks, nic_count: u8) -> Value {
    let disks: Vec<_> = disks
        .iter()
        .map(|(name, size)| disk(name, size * GB))
        .collect();
    let nic = |number| {
        let mut nic = port(
            &format!("eno{number}"),
            &format!("52:54:00:00:00:0{number}"),
            "igb",
            "ethernet",
        );
        nic["path"] = json!(format!("0000:0{number}:00.0"));
        nic
    };

    let mut server = facts(&disks);
    server["serial"] = json!("BOX-1");
    server["nics"] = (1..=nic_count).map(nic).collect();
    server
}

/// Writes the site file, with the secrets and the scripts that it names.
pub(crate) fn write_site(directory: &Path, site: &str) {
    let mut secrets = vec![SECRETS.to_owned()];
    for line in site.lines() {
        if let Some(script) = line.strip_prefix("script = ") {
            common::put(directory, script.trim_matches('"'), 0o755, b"#!/bin/sh\n");
        } else if line == "name = \"pbs\"" {
            secrets.push(format!(
                "[[site.secrets.storage]]\n{line}\npassword = 'correct horse'"
            ));
        } else if line.ends_with("@pve\"") {
            let token = "5a5a5a5a-5a5a-4a5a-8a5a-5a5a5a5a5a5a";
            secrets.push(format!(
                "[[site.secrets.api_user]]\n{line}\ntoken_secret = '{token}'"
            ));
        }
    }
    common::put(directory, "site.toml", 0o600, site.as_bytes());
    common::put(
        directory,
        "secrets.toml",
        0o600,
        secrets.join("\n").as_bytes(),
    );
}

#[test]
fn each_public_site_passes_check_and_match() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/sites");
    assert_eq!(fs::read_dir(&directory).unwrap().count(), SITES.len());
    let bench = TestBench::with_iso(pve9::iso);

    for (name, disks, nic_count, bond, founder) in SITES {
        let site = fs::read_to_string(directory.join(format!("{name}.toml"))).unwrap();
        write_site(bench.path(), &site);
        let check = bench.run(&["check", "--iso", "in.iso", "site.toml"]);
        assert!(check.status.success(), "{name}: {check:?}");

        let server = server_facts(disks, nic_count).to_string();
        common::put(bench.path(), "facts.json", 0o644, server.as_bytes());
        let output = bench.run(&["match", "site.toml", "facts.json"]);
        assert!(output.status.success(), "{name}: {output:?}");

        let report = String::from_utf8(output.stdout).unwrap();
        let bonded: Vec<_> = report
            .lines()
            .filter(|line| line.contains(": in bond0"))
            .filter_map(|line| line.strip_prefix("port")?.trim().split(',').next())
            .collect();
        assert_eq!(bonded.join(" "), bond, "{name}: {report}");
        for wanted in [
            format!("ALL DATA ON /dev/{}", disks[0].0),
            format!("then it is {founder}"),
        ] {
            assert!(report.contains(&wanted), "{name}: {wanted}: {report}");
        }
    }
}
