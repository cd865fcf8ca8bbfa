//! A stand-in for a node. Its `pveceph` has the steps and the refusals of the real one, and the power
//! can fail between any two steps.

use super::*;

pub(super) struct Server<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) number: u8,
    pub(super) name: String,
    pub(super) root: Sysroot,
}

impl Server<'_> {
    pub(super) fn read(&self, file: &str) -> String {
        self.root.read_text(file).unwrap_or_default()
    }

    pub(super) fn write(&self, file: &str, text: &str) {
        put(&self.root.path(file), text);
    }

    pub(super) fn boot(&self) {
        let world = &mut *self.cluster.world();
        world
            .running_units
            .retain(|unit| !unit.ends_with(&self.name));
        let own = world
            .enabled_units
            .iter()
            .filter(|unit| unit.ends_with(&self.name));
        world.steps_left = usize::MAX;
        for unit in own.cloned().collect::<Vec<_>>() {
            world.systemctl("start", &unit).unwrap();
        }
    }

    fn lose_daemons(&self) {
        self.cluster
            .world()
            .enabled_units
            .retain(|unit| !unit.ends_with(&self.name));
        self.boot();
        cias_host::files::remove_dir_all(&self.root.path("/var/lib/ceph")).unwrap();
    }

    pub(super) fn install(&self) {
        self.lose_daemons();
        for file in ["/var/lib/dpkg/status", "/etc/fstab", "/run/cias/osds.lock"] {
            self.write(file, "");
        }
        self.write("/proc/sys/kernel/osrelease", "7.0.2-6-pve\n");
        if !pmxcfs::is_mounted(&self.root) {
            cias_platform::testing::mark_as_pve9(&self.root);
            symlink("../../pve", self.root.path("/etc/pve")).unwrap();
        }
    }

    pub(super) fn destroy_monitor(&self) {
        self.lose_daemons();
        ceph::remove_monitor(&System::new(self.root.clone(), self), &self.name).unwrap();
    }

    pub(super) fn pass(&self, steps: usize) -> Result<PassResult> {
        self.cluster.world().steps_left = steps;
        let others = self.cluster.members.iter().filter(|it| **it != self.number);
        let dead = self.cluster.dead.map(|it| (format!("pve{it}"), false));
        let pass = Pass {
            system: &System::new(self.root.clone(), self),
            site: &self.cluster.site,
            name: self.name.clone(),
            lan_address: Ipv4Addr::new(10, 254, 1, self.number),
            others: others
                .map(|it| (format!("pve{it}"), true))
                .chain(dead)
                .collect(),
            announce: &|_| {},
        };
        pass.run()
    }

    pub(super) fn set_packages(&self, state: &str, major: u32) {
        self.set_ceph(state, &format!("{major}.2.3-pve1"));
    }

    pub(super) fn set_ceph(&self, state: &str, version: &str) {
        for name in ["mon", "mgr", "osd", "volume"] {
            self.set_package(&format!("ceph-{name}"), state, version);
        }
    }

    pub(super) fn set_package(&self, name: &str, state: &str, version: &str) {
        let status = self.read(DPKG_STATUS_FILE);
        let heading = format!("Package: {name}\n");
        let others = status
            .split_inclusive("\n\n")
            .filter(|it| !it.starts_with(&heading));
        let paragraph = format!("{heading}Status: install ok {state}\nVersion: {version}\n\n");
        self.write(DPKG_STATUS_FILE, &(others.collect::<String>() + &paragraph));
    }

    pub(super) fn version_of(&self, name: &str) -> Option<String> {
        let status = self.read(DPKG_STATUS_FILE);
        let package = parse_status(&status).find(|it| it.name == name);
        package.map(|it| it.version.to_owned())
    }

    fn install_ceph(&self, world: &mut World, release: &str) -> Result<()> {
        let is_old = self.version_of("pve-manager").as_deref() == Some("9.0.3");
        ensure!(release == "squid" || !is_old, "unsupported ceph version");
        let major = if release == "squid" { 19 } else { 20 };
        let version = format!("{major}.2.{}-pve1", if world.has_new_ceph { 6 } else { 3 });
        self.set_ceph("unpacked", &version);
        world.step()?;
        self.set_ceph("installed", &version);
        Ok(())
    }

    fn make_dir(&self, world: &mut World, kind: &str) -> Result<()> {
        world.step()?;
        let directory = format!("/var/lib/ceph/{kind}/ceph-{}", self.name);
        ensure!(!self.root.exists(&directory), "{directory} already exists");
        Ok(fs::create_dir_all(self.root.path(&directory))?)
    }

    pub(super) fn create_monitor(&self, world: &mut World, address: &str) -> Result<()> {
        let name = &self.name;
        let conf = self.read(CEPH_CONF);
        let is_first = !CephConf::read(&self.root)?.unwrap().has_monitors();
        if !is_first {
            world.require_quorum()?;
        }
        ensure!(
            !conf.contains(address) && !world.monitor_map.contains(name),
            "already in use"
        );
        if !self.root.exists(MONITOR_KEYRING) {
            self.write(MONITOR_KEYRING, "[mon.]\n");
            world.step()?;
            self.write(MONITOR_KEYRING, "[mon.]\n[client.admin]\n");
        }
        assert!(
            self.read(MONITOR_KEYRING).contains("admin"),
            "nobody can log in"
        );

        self.make_dir(world, "mon")?;
        world.step()?;
        let conf = conf.replace("mon_host =", &format!("mon_host = {address}"));
        self.write(
            CEPH_CONF,
            &format!("{conf}[mon.{name}]\npublic_addr = {address}\n"),
        );
        world.systemctl("start", &format!("ceph-mon@{name}"))?;
        world.step()?;
        world.refuses_insecure_clients |= is_first;
        world.systemctl("enable", &format!("ceph-mon@{name}"))?;
        if is_first {
            self.create_manager(world)?;
        }
        Ok(())
    }

    fn create_manager(&self, world: &mut World) -> Result<()> {
        world.require_quorum()?;
        self.make_dir(world, "mgr")?;
        self.write(
            &format!("/var/lib/ceph/mgr/ceph-{}/keyring", self.name),
            KEY,
        );
        world.systemctl("enable", &format!("ceph-mgr@{}", self.name))?;
        world.systemctl("start", &format!("ceph-mgr@{}", self.name))
    }

    fn metadata_section(&self) -> String {
        format!("[mds.{0}]\nhost = {0}\n", self.name)
    }

    fn create_metadata_server(&self, world: &mut World) -> Result<()> {
        world.require_quorum()?;
        let conf = self.read(CEPH_CONF);
        ensure!(
            !conf.contains(&self.metadata_section()),
            "already referenced"
        );
        self.write(CEPH_CONF, &(conf + &self.metadata_section()));
        self.make_dir(world, "mds")?;
        world.systemctl("enable", &format!("ceph-mds@{}", self.name))?;
        world.systemctl("start", &format!("ceph-mds@{}", self.name))
    }

    pub(super) fn destroy_metadata_server(&self, world: &mut World) -> Result<()> {
        let conf = self.read(CEPH_CONF);
        self.write(CEPH_CONF, &conf.replace(&self.metadata_section(), ""));
        world.systemctl("disable", &format!("ceph-mds@{}", self.name))?;
        world.systemctl("stop", &format!("ceph-mds@{}", self.name))?;
        let directory = format!("/var/lib/ceph/mds/ceph-{}", self.name);
        cias_host::files::remove_dir_all(&self.root.path(&directory))
    }

    fn create_file_system(world: &mut World, name: &str) -> Result<()> {
        assert!(!world.running("ceph-mds@").is_empty(), "no standby");
        for pool in ceph::cephfs::pools_of(name) {
            assert!(world.pools.insert(pool), "the pool exists already");
            world.step()?;
        }
        world.file_systems.insert(name.to_owned());
        Ok(())
    }

    fn add_cephfs_storage(&self, world: &mut World, options: &[&str]) -> Result<()> {
        let secret = "/etc/pve/priv/ceph/cephfs.secret";
        assert!(!self.root.exists(secret), "the keyring file exists already");
        self.write(secret, "");
        world.step()?;
        let fuse = if options.contains(&"-fuse") {
            "\tfuse 1\n"
        } else {
            ""
        };
        self.write(
            STORAGE_CFG,
            &(self.read(STORAGE_CFG) + "cephfs: cephfs\n" + fuse),
        );
        Ok(())
    }

    pub(super) fn ceph(&self, world: &mut World, words: &[&str]) -> serde_json::Value {
        match words {
            ["status", ..] => json!({
                "health": {"checks": {}}, "quorum_names": world.running("ceph-mon@"),
                "monmap": {"epoch": 1, "num_mons": world.monitor_map.len()},
                "mgrmap": {"available": true, "num_standbys": 0},
                "osdmap": {"epoch": 1, "num_up_osds": 0},
                "pgmap": {"pgs_by_state": [], "num_pgs": 0, "bytes_used": 0, "bytes_avail": 0, "bytes_total": 0},
            }),
            ["mon", "dump", ..] => {
                let row = |name| json!({"name": name, "addr": ""});
                json!({"mons": world.monitor_map.iter().map(row).collect::<Vec<_>>()})
            }
            ["osd", "dump", ..] => {
                let row =
                    |name| json!({"pool_name": name, "size": 3, "min_size": 2, "crush_rule": 0});
                json!({"epoch": 1, "osds": [], "pools": world.pools.iter().map(row).collect::<Vec<_>>()})
            }
            ["node", "ls", ..] => {
                let hosts = self
                    .cluster
                    .members
                    .iter()
                    .map(|it| (format!("pve{it}"), json!([it])));
                json!({"mon": {}, "osd": hosts.collect::<serde_json::Map<_, _>>()})
            }
            ["mon", "remove", name] => world.monitor_map.remove(*name).into(),
            ["fs", "dump", ..] => {
                let mut servers = world.running("ceph-mds@");
                let mut file_systems = Vec::new();
                for name in &world.file_systems {
                    let info = servers.pop().map_or(
                        json!({}),
                        |it| json!({"gid_1": {"name": it, "state": "up:active"}}),
                    );
                    file_systems
                        .push(json!({"mdsmap": {"fs_name": name, "in": [0], "info": info}}));
                }
                let row = |name| json!({"name": name, "state": "up:standby"});
                json!({"filesystems": file_systems, "standbys": servers.iter().map(row).collect::<Vec<_>>()})
            }
            ["fs", "new", name, metadata, data] => {
                assert!(world.pools.contains(*metadata) && world.pools.contains(*data));
                world.file_systems.insert((*name).to_owned()).into()
            }
            ["config", _, "osd" | "mds", ..] => {
                world.memory_settings.push(words[1..].join(" "));
                json!(null)
            }
            ["config", "set", ..] => {
                world.refuses_insecure_clients = true;
                json!(null)
            }
            _ => panic!("ceph {words:?}"),
        }
    }
}

impl Runner for Server<'_> {
    fn now(&self) -> Duration {
        self.cluster.world().clock
    }

    fn sleep(&self, duration: Duration) -> Result<()> {
        self.cluster.world().clock += duration;
        Ok(())
    }

    fn output(&self, command: &Command) -> Result<Output> {
        table::check_command(&PVE9_PROGRAMS, command).unwrap();
        let world = &mut *self.cluster.world();
        let line = command.line();
        let mut output = Output::default();
        match &line.split(' ').collect::<Vec<_>>()[..] {
            [.., "install", "--version", _, "--repository", _] if world.is_repository_down => {
                let log = "/var/log/cias/apt.log";
                self.write(
                    log,
                    &(self.read(log) + "W: Failed to fetch InRelease\nE: No package\n"),
                );
                output.code = 255;
            }
            [.., "install", "--version", release, "--repository", _] => {
                self.install_ceph(world, release)?;
            }
            [
                ..,
                "install",
                name @ ("libpve-storage-perl" | "pve-manager"),
            ] => {
                if world.has_new_ceph && !world.lacks_new_library {
                    self.set_package(name, "installed", "9.2.20");
                }
            }
            ["pveceph", "init", ..] => {
                world.inits += 1;
                let key = if world.has_new_ceph { "Ag=" } else { "AQ==" };
                let keyring = format!("[client.admin]\n\tkey = {key}\n");
                self.write("/etc/pve/priv/ceph.client.admin.keyring", &keyring);
                self.write(CEPH_CONF, "[global]\nfsid = f\nmon_host =\n");
            }
            ["pveceph", "mon", "create", "--mon-address", address] => {
                self.create_monitor(world, address)?;
            }
            ["pveceph", "mgr", "create"] => self.create_manager(world)?,
            ["pveceph", "osd", "create", _] => {
                if !self.root.exists(BOOTSTRAP_KEYRING) {
                    self.write(BOOTSTRAP_KEYRING, KEY);
                }
                ensure!(
                    self.read(BOOTSTRAP_KEYRING) == KEY,
                    "RADOS permission error"
                );
            }
            ["pveceph", "mds", "create", "--name", name] => {
                assert_eq!(*name, self.name);
                assert!(self.root.exists("/etc/pve/priv/lock/file-ceph_conf"));
                self.create_metadata_server(world)?;
            }
            ["pveceph", "mds", "destroy", _] => self.destroy_metadata_server(world)?,
            ["pveceph", "fs", ..] if world.has_too_many_groups => output.stderr = "ERANGE".into(),
            ["pveceph", "fs", "create", "--name", name, ..] => {
                Self::create_file_system(world, name)?;
            }
            ["pvesm", "add", "cephfs", "cephfs", options @ ..] => {
                self.add_cephfs_storage(world, options)?;
            }
            [
                "pveceph",
                "pool",
                "create",
                name,
                "--application",
                "cephfs",
                ..,
            ] => {
                world.pools.insert((*name).to_owned());
            }
            ["pveceph", "pool", "create", name, ..] => {
                world.pools.insert((*name).to_owned());
                world.step()?;
                ensure!(
                    self.read(STORAGE_CFG).is_empty(),
                    "storage ID already defined"
                );
                self.write(STORAGE_CFG, &format!("rbd: {name}\n"));
            }
            ["systemctl", "is-active", unit] => {
                output.code = (!world.running_units.contains(*unit)).into();
            }
            ["systemctl", verb, .., unit] => world.systemctl(verb, unit)?,
            ["ceph", "--conf", _, words @ ..] => {
                world.require_quorum()?;
                output.stdout = self.ceph(world, words).to_string();
            }
            ["apt-get" | "chown" | "sync" | "systemd-run", ..] => {}
            _ => panic!("{line}"),
        }
        world.step()?;
        Ok(output)
    }
}
