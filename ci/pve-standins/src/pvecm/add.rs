//! The stand-in's `pvecm add`, run on the new node (docs/facts.md 16).

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::mount::{MntFlags, umount2};

use super::{CONF, Run};
use crate::clusterconf::KEY;
use crate::cman;
use crate::db::store;
use crate::etc_pve;
use crate::failure::die;

const DATABASE: &str = "/var/lib/pve-cluster/config.db";
const BACKUP: &str = "/var/lib/pve-cluster/backup";
const KEPT: usize = 10;

impl Run {
    pub(super) fn add(&self) -> Result<u8> {
        self.host.address(&self.me)?;
        if !self.given.force {
            self.check()?;
        }

        self.prepare_ssh()?;
        self.reach()?;
        println!("copy corosync auth key");
        let (key, conf) = self.fetch()?;
        store::replace(&self.folder_of(cman::CONF)?, &conf, 0o640)?;
        store::replace(&self.folder_of(KEY)?, &key, 0o400)?;
        self.change_over()?;

        print!("waiting for quorum...");
        std::io::stdout().flush()?;
        while !etc_pve::is_quorate(&self.host) || !self.host.path(CONF).exists() {
            std::thread::sleep(Duration::from_secs(1));
        }
        println!("OK");
        self.service_if_there("clvm", "start");

        println!("generating node certificates");
        self.folders(&self.me)?;
        self.merge_keys()?;
        self.certificates(false)?;
        println!("merge known_hosts file");
        self.known_hosts()?;
        self.link_known_hosts()?;

        println!("restart services");
        for service in ["pvedaemon", "pveproxy"] {
            self.service_if_there(service, "restart");
        }
        println!("successfully added node '{}' to cluster.", self.me);
        Ok(0)
    }

    fn check(&self) -> Result<()> {
        if self.key_exists() {
            return Err(die(17, "authentication key already exists"));
        }
        if self.host.path(CONF).exists() {
            bail!("cluster config '{CONF}' already exists");
        }
        let list = std::fs::read_to_string(self.host.path("/etc/pve/.vmlist")).unwrap_or_default();
        let list: serde_json::Value = serde_json::from_str(&list).unwrap_or_default();
        if list.get("ids").is_some() {
            bail!("this host already contains virtual machines - please remove the first");
        }
        if cman::ask(&self.host.path(cman::SOCKET), &cman::Question::Status).is_ok() {
            bail!("cman is already running");
        }
        Ok(())
    }

    /// Steps 2 and 3: copies this node's key to the member, and runs `pvecm addnode` there. Only
    /// ssh-copy-id may prompt at the terminal.
    fn reach(&self) -> Result<()> {
        let target = format!("root@{}", self.given.word);
        let identity = self.host.path("/root/.ssh/id_rsa");
        let copied = self
            .host
            .quietly("ssh-copy-id", &["-i", &identity.to_string_lossy(), &target]);
        if copied.is_err() {
            return Err(die(2, "unable to copy ssh ID"));
        }

        let mut ssh_args: Vec<String> = [
            &self.given.word,
            "-o",
            "BatchMode=yes",
            "pvecm",
            "addnode",
            &self.me,
            "--force",
            "1",
        ]
        .map(String::from)
        .into();
        for (name, value) in [
            ("--nodeid", self.given.nodeid),
            ("--votes", self.given.votes),
        ] {
            if let Some(value) = value {
                ssh_args.extend([name.to_owned(), value.to_string()]);
            }
        }
        let ssh_args: Vec<&str> = ssh_args.iter().map(String::as_str).collect();
        self.host
            .run("ssh", &ssh_args)
            .map_err(|error| anyhow::anyhow!("unable to add node: command failed ({error:#})"))
    }

    /// Fetches the cluster's key and cluster.conf from the member.
    fn fetch(&self) -> Result<(Vec<u8>, Vec<u8>)> {
        let directory = self
            .host
            .path(&format!("/tmp/pvecm-{}", std::process::id()));
        std::fs::create_dir_all(&directory)
            .with_context(|| format!("making {}", directory.display()))?;
        std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o700))?;

        let host = &self.given.word;
        let shown = directory.to_string_lossy().into_owned();
        // The real one names both files in one argument, which today's rsync no longer splits.
        let key = format!("{host}:{KEY}");
        let conf = format!(":{CONF}");
        let copied = self.host.run(
            "rsync",
            &[
                "--rsh=ssh -l root -o BatchMode=yes",
                "-lpgoq",
                &key,
                &conf,
                &shown,
            ],
        );
        let read = |name: &str| std::fs::read(directory.join(name));

        let files = copied.and_then(|()| Ok((read("corosync.authkey")?, read("cluster.conf")?)));
        // The key must not be left behind, even after an error.
        let removed = std::fs::remove_dir_all(&directory);
        let files = files.map_err(|_| anyhow::anyhow!("can't rsync data from host '{host}'"))?;
        removed.with_context(|| format!("removing {}", directory.display()))?;
        Ok(files)
    }

    /// Creates the directory that `path` is in, and returns the path on this node.
    fn folder_of(&self, path: &str) -> Result<std::path::PathBuf> {
        let path = self.host.path(path);
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory)
                .with_context(|| format!("making {}", directory.display()))?;
        }
        Ok(path)
    }

    /// Replaces this node's own database by the cluster's.
    fn change_over(&self) -> Result<()> {
        println!("stopping pve-cluster service");
        // Every program with an open file there gets ENOTCONN. The real one ignores the result, too.
        let _ = umount2(&self.host.path("/etc/pve"), MntFlags::MNT_FORCE);
        self.service("pve-cluster", "stop")
            .context("can't stop pve-cluster service")?;

        println!("backup old database");
        let database = self.host.path(DATABASE);
        if database.exists() {
            let directory = self.host.path(BACKUP);
            std::fs::create_dir_all(&directory)
                .with_context(|| format!("making {}", directory.display()))?;
            let now = crate::clock::unix_now();
            // The real backup is an SQL dump; this one is a copy of the stand-in's database.
            let copy = directory.join(format!("config-{now}.sql"));
            store::replace(&copy, &std::fs::read(&database)?, 0o600)?;
            self.host
                .quietly("gzip", &["-f", &copy.to_string_lossy()])?;

            let mut backups: Vec<_> = std::fs::read_dir(&directory)?
                .filter_map(Result::ok)
                .map(|entry| entry.path())
                .collect();
            backups.sort();
            for old in backups.iter().rev().skip(KEPT) {
                std::fs::remove_file(old).with_context(|| format!("removing {}", old.display()))?;
            }
            std::fs::remove_file(&database)
                .with_context(|| format!("removing {}", database.display()))?;
        }
        self.service("pve-cluster", "start")
            .context("starting pve-cluster failed")?;
        self.service_if_there("cman", "start");
        Ok(())
    }
}
