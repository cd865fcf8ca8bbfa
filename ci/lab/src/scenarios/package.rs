//! The node's package under lintian and dpkg: it is unpacked, configured, upgraded, removed and
//! purged in a chroot of the image's own base system.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_builder::formats::iso9660::IsoImage;
use cias_builder::payload::node_package::{self, InitFlavour};
use cias_host::runner::{Command, HostRunner, Output, Runner};

use crate::context::Lab;
use crate::harness::unpack::unpack_base_system;
use crate::site;

/// Exceptions for lintian, each with its reason.
const LINTIAN_EXCEPTIONS: &str = include_str!("../../lintian.txt");

/// Packages that ours needs and that the base system lacks, by the beginning of their file's name.
const DEPENDENCY_PREFIXES: [&str; 4] = ["pve-cluster_", "pve-manager_", "vzctl_", "ifenslave"];

/// Files of the package, and mode and owner as `stat -c '%a %U:%G'` shows them.
const MODES_AND_OWNERS: [(&str, &str); 9] = [
    ("/usr/sbin/cias-firstboot", "755 root:root"),
    ("/usr/sbin/dlll_cias-setup.sh", "777 root:root"),
    ("/etc/init.d/cias-identity", "755 root:root"),
    ("/etc/init.d/cias-provision", "755 root:root"),
    ("/etc/logrotate.d/cias-firstboot", "644 root:root"),
    ("/etc/cias", "700 root:root"),
    ("/var/lib/cias", "700 root:root"),
    ("/var/log/cias", "700 root:root"),
    ("/usr/share/man/man8/cias.8.gz", "644 root:root"),
];

/// A base system in a directory.
struct Chroot<'a>(&'a Path);

impl Chroot<'_> {
    fn run(&self, program: &str, args: &[&str]) -> Result<Output> {
        let call = Command::new("chroot")
            .arg(self.0.display().to_string())
            .arg(program)
            .args(args.iter().copied());
        HostRunner::unrestricted().run(
            &call
                .env("DEBIAN_FRONTEND", "noninteractive")
                .timeout(crate::wait::scaled(Duration::from_mins(5))),
        )
    }

    fn assert_prints(&self, program: &str, args: &[&str], wanted: &str) -> Result<()> {
        let found = self.run(program, args)?.stdout;
        ensure!(
            found.trim() == wanted,
            "{program} {args:?}: found {found:?}, wanted {wanted:?}"
        );
        Ok(())
    }

    /// Everything that bears our name, but for what this scenario put there.
    fn leftover_files(&self) -> Result<String> {
        let find = "find / -xdev -name '*cias*' -not -path '/tmp/*' -not -path '/proc/*' | sort";
        Ok(self.run("sh", &["-c", find])?.stdout)
    }
}

/// The whole life of the package.
pub(crate) fn package(lab: &Lab) -> Result<()> {
    let directory = lab.directory.join("package");
    let site = site::make(&lab.programs, &directory, |_| ())?;
    let iso = directory.join("cluster.iso");
    site::remaster(&lab.programs, &lab.base, &site, &iso)?;

    let root = directory.join("root");
    crate::cache::remove(&root)?;
    let debs = unpack_base_system(&IsoImage::open(&iso)?, &root)?;
    let our_package = debs
        .iter()
        .find(|name| name.starts_with("cias-firstboot_"))
        .context("finding our package")?;
    lint(&root.join("tmp").join(our_package))?;

    let chroot = Chroot(&root);
    let hash_inittab = ["-c", "grep -c . /etc/inittab; sha256sum </etc/inittab"];
    let inittab_before = chroot.run("sh", &hash_inittab)?.stdout;
    let before = chroot.leftover_files()?;
    ensure!(
        before.is_empty(),
        "the base system has files of ours: {before}"
    );

    let needed = debs.iter().filter(|name| {
        DEPENDENCY_PREFIXES
            .iter()
            .any(|start| name.starts_with(start))
    });
    let paths: Vec<String> = needed
        .chain([our_package])
        .map(|name| format!("/tmp/{name}"))
        .collect();
    let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
    chroot.run("dpkg", &[&["-i"], paths.as_slice()].concat())?;

    let status = ["-W", "-f", "${Status} ${Version}", "cias-firstboot"];
    chroot.assert_prints(
        "dpkg-query",
        &status,
        &format!("install ok installed {}", env!("CARGO_PKG_VERSION")),
    )?;
    for (path, wanted) in MODES_AND_OWNERS {
        chroot.assert_prints("stat", &["-c", "%a %U:%G", path], wanted)?;
    }
    let list_owners = "dpkg-query -L cias-firstboot | xargs stat -c '%U:%G' | sort -u";
    chroot.assert_prints("sh", &["-c", list_owners], "root:root")?;

    let list_boot_links = [
        "-c",
        "ls /etc/rcS.d /etc/rc2.d | grep -o 'S[0-9]*cias.*' | sed 's/S[0-9]*//' | sort",
    ];
    chroot.assert_prints("sh", &list_boot_links, "cias-identity\ncias-provision")?;

    let count_agent_entries = [
        "-c",
        "grep -c '^cias:2345:respawn:/usr/sbin/cias-firstboot agent$' /etc/inittab || true",
    ];
    chroot.assert_prints("sh", &count_agent_entries, "1")?;

    // What an administrator changed, and the site, outlive an upgrade and a removal.
    std::fs::write(root.join("etc/cias/site.toml"), "secret").context("writing a site")?;
    chroot.run("sh", &["-c", "echo '# mine' >>/etc/init.d/cias-provision"])?;

    let binary = std::fs::read(&lab.programs.firstboot).context("reading the node's program")?;
    let newer = node_package::assemble_with(InitFlavour::SysVinit, binary, "9.9.9", 0)?;
    std::fs::write(root.join("tmp").join(newer.file_name()), newer.to_bytes()?)
        .context("writing a package")?;
    chroot.run("dpkg", &["-i", &format!("/tmp/{}", newer.file_name())])?;
    chroot.assert_prints("dpkg-query", &status, "install ok installed 9.9.9")?;
    chroot.assert_prints("tail", &["-n", "1", "/etc/init.d/cias-provision"], "# mine")?;
    chroot.assert_prints("sh", &list_boot_links, "cias-identity\ncias-provision")?;
    chroot.assert_prints("sh", &count_agent_entries, "1")?;

    chroot.run("dpkg", &["-r", "cias-firstboot"])?;
    ensure!(
        !root.join("usr/sbin/cias-firstboot").exists(),
        "the program outlived its removal"
    );
    chroot.assert_prints("cat", &["/etc/cias/site.toml"], "secret")?;

    chroot.run("dpkg", &["-P", "cias-firstboot"])?;
    chroot.assert_prints("sh", &hash_inittab, inittab_before.trim())?;
    let left = chroot.leftover_files()?;
    ensure!(left.is_empty(), "a purge left: {left}");
    crate::cache::remove(&root)
}

fn lint(deb: &Path) -> Result<()> {
    let rows = LINTIAN_EXCEPTIONS
        .lines()
        .filter(|line| !line.starts_with('#'));
    let tags: Vec<&str> = rows
        .filter_map(|line| line.split_once('\t'))
        .map(|(tag, _)| tag)
        .collect();
    let call = Command::new("lintian")
        .args([
            "--no-cfg",
            "--allow-root",
            "--fail-on",
            "error,warning",
            "--suppress-tags",
            &tags.join(","),
        ])
        .arg(deb.display().to_string());
    let output = HostRunner::unrestricted()
        .output(&call.timeout(crate::wait::scaled(Duration::from_mins(5))))?;
    ensure!(
        output.code == 0,
        "lintian:\n{}{}",
        output.stdout,
        output.stderr
    );
    Ok(())
}
