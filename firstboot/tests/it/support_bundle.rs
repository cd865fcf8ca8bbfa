//! `cias support`: every secret of a node is planted in every file that a bundle takes, and none of
//! them comes out.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cias_host::{needs, needs_program, needs_root};

use crate::support::node::Node;
use crate::support::unmount_inherited;

const SITE_EXTRAS: &str = "[role]\nfounder = { mac = \"52:54:00:00:00:02\" }\n[notify]\nwebhook = \"https://hooks.example.com/services/T0KEN0/B1/xYzZy\"\n";
const SITE_KEY: &str = "0f1e2d3c4b5a69788796a5b4c3d2e1f00f1e2d3c4b5a69788796a5b4c3d2e1f0";
const PASSWORD_HASH: &str = "$6$Na1.y$Qb7kTz0WcV4e1RfUuXh3sD9mLpG6yJ2nA8oBvE5iKxHtZwCqYrSjMlP0dFgNhIaO7u3T6R9W2Q5E8Y1U4I7O0/";
const COROSYNC_KEY: &[u8] =
    b"\x00\x01binary\xffcorosync-authkey-of-the-cluster\xfe\n\x07tail-of-the-authkey";
const BUNDLED_FILES: [&str; 18] = [
    "var/lib/cias/journal.json",
    "run/cias/agent.json",
    "etc/network/interfaces",
    "etc/hosts",
    "etc/fstab",
    "proc/mounts",
    "proc/net/bonding/bond0",
    "etc/pve/.members",
    "etc/pve/.vmlist",
    "etc/pve/cluster.conf",
    "etc/pve/priv/cias/ledger/0",
    "var/log/cias/firstboot.log",
    "var/log/cias/agent.log",
    "var/log/cias/install.log.1",
    "var/log/syslog",
    "var/log/cluster/corosync.log",
    "var/lib/dpkg/status",
    "proc/sys/kernel/osrelease",
];

fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .fold(String::new(), |text, byte| text + &format!("{byte:02x}"))
}

/// The secrets, or revealing parts of them, in each form in which they might appear in a log.
fn secrets(pem: &str) -> Vec<String> {
    let site_key: Vec<u8> = (0..32)
        .map(|at| u8::from_str_radix(&SITE_KEY[at * 2..at * 2 + 2], 16).unwrap())
        .collect();
    let mut all = vec![
        SITE_KEY.to_owned(),
        SITE_KEY.to_ascii_uppercase(),
        STANDARD.encode(site_key),
        PASSWORD_HASH.to_owned(),
        PASSWORD_HASH.replace('$', "\\$"),
        "pw4VRRPx".to_owned(),
        "services/T0KEN0/B1/xYzZy".to_owned(),
        "\\/services\\/T0KEN0\\/B1".to_owned(),
    ];
    all.extend(
        pem.lines()
            .filter(|line| !line.starts_with("-----"))
            .map(ToOwned::to_owned),
    );

    for plain in [
        SITE_KEY,
        PASSWORD_HASH,
        "pw4VRRPx",
        "/services/T0KEN0/B1/xYzZy",
    ] {
        all.extend([STANDARD.encode(plain), hex(plain.as_bytes())]);
    }

    all.extend([
        STANDARD.encode(COROSYNC_KEY),
        hex(COROSYNC_KEY),
        "corosync-authkey-of-the-cluster".to_owned(),
    ]);
    all
}

/// A private key that the site does not know.
const FOREIGN_KEY: &str = "-----BEGIN RSA PRIVATE KEY-----\nMIIEpAIBAAKCAQEAforeignforeignforeign\nshort==\n-----END RSA PRIVATE KEY-----";

fn text_with_secrets(pem: &str) -> String {
    let mut text = "the first line\n".to_owned();
    for secret in secrets(pem) {
        writeln!(
            text,
            "12:00:01 node cias[1]: op(7) {secret}, and more\n{secret}\nx{secret}"
        )
        .unwrap();
    }

    let prefixed = FOREIGN_KEY.replace('\n', "\n12:00 node: ");
    writeln!(
        text,
        "{FOREIGN_KEY}\n{prefixed}\nPEM in JSON: {:?}",
        FOREIGN_KEY.to_owned() + "\n"
    )
    .unwrap();
    text + "auth_pass pw4VRRPx\n<fencedevice passwd=\"fenceme\"/>\nthe last line\n"
}

pub fn entries(bundle: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(
        std::fs::File::open(bundle).unwrap(),
    ));
    let mut found = BTreeMap::new();
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        assert_eq!(entry.header().mode().unwrap(), 0o600);

        let path = entry
            .path()
            .unwrap()
            .to_str()
            .unwrap()
            .split_once('/')
            .unwrap()
            .1
            .to_owned();
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).unwrap();
        found.insert(path, bytes);
    }
    found
}

/// A node whose site has distinctive secrets, and the site's private key.
fn with_secrets() -> (Node, String) {
    let node = Node::new("fresh-node", SITE_EXTRAS);
    let site = node.path("etc/cias/site.toml");
    let text = std::fs::read_to_string(&site).unwrap();
    let pem = text.split("\"\"\"").nth(1).unwrap().to_owned();
    let text = text
        .replace(&"5a".repeat(32), SITE_KEY)
        .replace("abcd1234", "pw4VRRPx");
    let hash = text
        .lines()
        .find_map(|line| line.strip_prefix("root_password_hash = "))
        .unwrap()
        .to_owned();
    std::fs::write(&site, text.replace(&hash, &format!("{PASSWORD_HASH:?}"))).unwrap();
    std::fs::create_dir_all(node.path("root")).unwrap();
    node.put("var/lib/pve-cluster/corosync.authkey", COROSYNC_KEY);
    (node, pem)
}

fn assert_has_no_secret(bundle: &Path, pem: &str) {
    for (name, bytes) in entries(bundle) {
        let text = String::from_utf8_lossy(&bytes);
        for secret in
            secrets(pem)
                .iter()
                .map(String::as_str)
                .chain(["foreignforeign", "short==", "fenceme"])
        {
            assert!(!text.contains(secret), "{name} tells {secret}:\n{text}");
        }
    }
}

#[test]
fn no_secret_comes_out_wherever_it_was_planted() {
    let (node, pem) = with_secrets();
    for path in BUNDLED_FILES {
        node.put(path, text_with_secrets(&pem));
    }

    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed
        .write_all(text_with_secrets(&pem).as_bytes())
        .unwrap();
    node.put("var/log/cias/firstboot.log.2.gz", packed.finish().unwrap());

    // The size limit cuts the syslog in the middle of a private key.
    let end = format!(
        "\nthe end of the syslog{}\n",
        "\nx".repeat((1 << 20) / 2 - 60)
    );
    node.put(
        "var/log/syslog",
        format!("{}{FOREIGN_KEY}{end}", text_with_secrets(&pem).repeat(20)),
    );

    let (stdout, stderr) = node.assert_exit(0, &["support", "--json"]);
    let written: serde_json::Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!(
        written["manifest"][0]["reason"],
        serde_json::Value::Null,
        "{stdout}"
    );

    let bundle = Path::new(written["path"].as_str().unwrap());
    let metadata = bundle.metadata().unwrap();
    assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    assert_eq!(written["size"], metadata.len());
    let found = entries(bundle);
    for path in BUNDLED_FILES.iter().take(16) {
        let text = found
            .get(&format!("files/{path}"))
            .unwrap_or_else(|| panic!("{path}: {stdout}"));
        assert!(
            text.ends_with(b"the last line\n") || *path == "var/log/syslog",
            "{path}"
        );
    }

    let unpacked = String::from_utf8(found["files/var/log/cias/firstboot.log.2"].clone()).unwrap();
    assert!(
        unpacked.starts_with("the first line\n") && unpacked.contains("[redacted], and more\n")
    );
    assert!(String::from_utf8_lossy(&found["site.json"]).contains("hooks.example.com"));
    let syslog = String::from_utf8(found["files/var/log/syslog"].clone()).unwrap();
    let (printed, end) = syslog.split_once('\n').unwrap();
    assert!(
        printed.starts_with("[cias support: only its end: ") && end.len() <= 1 << 20,
        "{printed}"
    );
    assert_has_no_secret(bundle, &pem);

    for secret in secrets(&pem) {
        assert!(
            !stdout.contains(&secret) && !stderr.contains(&secret),
            "{stdout}{stderr}"
        );
    }
    assert_eq!(
        node.path("root").read_dir().unwrap().count(),
        1,
        "something was left beside the bundle"
    );
}

#[test]
fn without_enough_space_a_log_keeps_its_newest_lines_and_says_what_was_left_out() {
    let (node, pem) = with_secrets();
    let mut log: String = (0..200_000).fold(String::new(), |mut text, at| {
        writeln!(text, "2026-01-01T00:00:00Z line {at}").unwrap();
        text
    });
    log += &text_with_secrets(&pem);
    node.put("var/log/cias/firstboot.log", &log);
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(log.as_bytes()).unwrap();
    node.put("var/log/cias/firstboot.log.2.gz", packed.finish().unwrap());

    let bundle = node.path("b.tar.gz");
    let command = node.command(&["support", "--out", bundle.to_str().unwrap()], &[]);
    // Limit files to 2 MiB, as an almost full disk would.
    let limited = Command::new("/bin/sh")
        .args([
            "-c",
            "trap '' XFSZ; ulimit -f 4096 || exit 77; exec \"$0\" \"$@\"",
        ])
        .arg(command.get_program())
        .args(command.get_args())
        .env_clear()
        .envs(
            command
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        )
        .output()
        .unwrap();
    needs!(
        limited.status.code() != Some(77),
        "the shell cannot limit file sizes"
    );
    assert!(
        limited.status.success(),
        "{}",
        String::from_utf8_lossy(&limited.stderr)
    );

    let found = entries(&bundle);
    let manifest: serde_json::Value = serde_json::from_slice(&found["manifest.json"]).unwrap();
    for name in [
        "files/var/log/cias/firstboot.log",
        "files/var/log/cias/firstboot.log.2",
    ] {
        let text = String::from_utf8(found[name].clone()).unwrap();
        let printed = text.lines().next().unwrap();
        assert!(
            printed.starts_with("[cias support: only its end: "),
            "{printed}"
        );
        assert!(
            printed.ends_with(&format!(" of {} bytes were left out]", log.len())),
            "{printed}"
        );
        assert!(
            text.ends_with("the last line\n") && text.len() > 500_000,
            "{name}: {}",
            text.len()
        );

        let item = manifest
            .as_array()
            .unwrap()
            .iter()
            .find(|item| item["name"] == name)
            .unwrap();
        assert!(printed.contains(item["reason"].as_str().unwrap()), "{item}");
    }
    assert_has_no_secret(&bundle, &pem);
}

#[test]
fn a_site_file_that_cannot_be_loaded_still_keeps_its_secrets() {
    let (node, pem) = with_secrets();
    let site = node.path("etc/cias/site.toml");
    let text = std::fs::read_to_string(&site).unwrap();
    std::fs::write(&site, text.replace("[install]", "[install")).unwrap();
    for path in BUNDLED_FILES {
        node.put(path, text_with_secrets(&pem));
    }
    let bundle = node.path("b.tar.gz");
    let (stdout, _) = node.assert_exit(0, &["support", "--out", bundle.to_str().unwrap()]);
    assert_eq!(stdout, format!("{}\n", bundle.display()));
    assert_has_no_secret(&bundle, &pem);
    assert!(!entries(&bundle).contains_key("site.json"));
}

#[test]
fn missing_files_are_listed_in_the_manifest_and_are_no_error() {
    let node = Node::new("fresh-node", SITE_EXTRAS);
    std::fs::remove_file(node.path("etc/cias/site.toml")).unwrap();
    std::fs::create_dir_all(node.path("var/log/cias")).unwrap();
    nix::unistd::mkfifo(
        &node.path("var/log/cias/pipe"),
        nix::sys::stat::Mode::S_IRWXU,
    )
    .unwrap();
    let bundle = node.path("b.tar.gz");
    let out = ["support", "--out", bundle.to_str().unwrap()];
    let (_, stderr) = node.assert_exit(0, &out);
    assert!(stderr.contains("cias: support: /etc/hosts\n"), "{stderr}");

    let found = entries(&bundle);
    let manifest: serde_json::Value = serde_json::from_slice(&found["manifest.json"]).unwrap();
    let reason = |name: &str| {
        let item = manifest
            .as_array()
            .unwrap()
            .iter()
            .find(|item| item["name"] == name);
        item.unwrap_or_else(|| panic!("{name}: {manifest:#}"))["reason"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    assert!(reason("site.json").contains("/etc/cias/site.toml is missing"));
    assert!(reason("/etc/pve/.members").contains("No such file"));
    assert_eq!(reason("/var/log/cias/pipe"), "no plain file");
    assert_eq!(reason("files/etc/hosts"), "");
    node.assert_exit(5, &out);
}

/// NTFS, as it is usually mounted, has no file modes.
#[test]
fn a_bundle_on_a_drive_without_file_modes_is_written_with_a_warning() {
    needs_root!();
    needs_program!("mkntfs");
    needs_program!("ntfs-3g");
    let node = Node::new("fresh-node", SITE_EXTRAS);
    let cias = node.command(&["support", "--out", "stick/b.tar.gz"], &[]);
    let variables = cias.get_envs().filter_map(|(name, value)| {
        Some(format!(
            "{}={}",
            name.to_str().unwrap(),
            value?.to_str().unwrap()
        ))
    });
    let script = unmount_inherited()
        + "\nmkdir stick; truncate -s 20M stick.img; mkntfs -F -Q stick.img >report 2>&1; ntfs-3g stick.img stick
                  trap 'umount stick' EXIT; env -i \"$@\"; cp stick/b.tar.gz .; ls -A stick >left";
    let output = Command::new("unshare")
        .args(["--mount", "sh", "-euc", &script, "sh"])
        .args(variables)
        .arg(cias.get_program())
        .args(cias.get_args())
        .current_dir(node.path(""))
        .output()
        .unwrap();
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.success() && printed.contains("stick/b.tar.gz: others can read it there"),
        "{printed}"
    );
    assert_eq!(node.read("left"), "b.tar.gz\n");
    assert!(entries(&node.path("b.tar.gz")).contains_key("site.json"));
}

#[test]
fn a_file_name_cannot_forge_a_line() {
    let node = Node::new("fresh-node", SITE_EXTRAS);
    node.put("var/log/cias/a\nerror: b\u{1b}[2J.log", "x\n");
    let (_, stderr) = node.assert_exit(
        0,
        &["support", "--out", node.path("b.tar.gz").to_str().unwrap()],
    );
    let wanted = "cias: support: /var/log/cias/a\\nerror: b\\u{1b}[2J.log\n";
    assert!(
        stderr.contains(wanted) && !stderr.contains('\u{1b}'),
        "{stderr}"
    );
}

#[test]
fn a_cluster_file_system_that_hangs_is_left_out_and_listed() {
    let node = Node::new("fresh-node", SITE_EXTRAS);
    std::fs::create_dir_all(node.path("etc/pve")).unwrap();
    // Reading a fifo without a writer blocks for ever.
    nix::unistd::mkfifo(
        &node.path("etc/pve/authkey.pub"),
        nix::sys::stat::Mode::S_IRWXU,
    )
    .unwrap();
    let bundle = node.path("b.tar.gz");
    node.assert_exit(0, &["support", "--out", bundle.to_str().unwrap()]);
    let manifest = String::from_utf8(entries(&bundle)["manifest.json"].clone()).unwrap();
    assert!(
        manifest.contains("/etc/pve does not answer and is left out"),
        "{manifest}"
    );
}

#[test]
fn the_command_lines_of_other_programs_stay_out_of_the_bundle() {
    let node = Node::new("fresh-node", "");
    let known = "Jan  5 22:10:42 pve1 qm[8]: update VM 101: -cipassword";
    node.put(
        "var/log/syslog",
        format!("Jan  5 22:10:41 pve1 CRON[9]: (root) CMD (mysql -pMadeUp)\n{known} MadeUp\n"),
    );

    let bundle = node.path("bundle.tar.gz");
    node.assert_exit(0, &["support", "--out", bundle.to_str().unwrap()]);

    let log = String::from_utf8(entries(&bundle)["files/var/log/syslog"].clone());
    assert_eq!(log.unwrap(), format!("{known} [redacted]\n"));
}
