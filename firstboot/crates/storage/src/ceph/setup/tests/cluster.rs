//! A cluster of simulated nodes, which run their passes of the setup in turn.

use super::*;

pub(super) struct Cluster {
    tree: Tree,
    pub(super) site: Site,
    pub(super) members: Vec<u8>,
    /// A further member, which is off.
    pub(super) dead: Option<u8>,
    pub(super) world: Mutex<World>,
}

impl Cluster {
    pub(super) fn new(size: u8) -> Self {
        let mut cluster = Self {
            tree: Tree::from_text("/pve/nodes/\n"),
            site: cias_site::testing::example_with(
                "[moosefs]\nenable = false\n[ceph]\nenable = true\n",
            ),
            members: Vec::new(),
            dead: None,
            world: Mutex::default(),
        };
        symlink("nodes", cluster.tree.path().join("pve/local")).unwrap();
        (1..=size).for_each(|number| cluster.join(number));
        cluster
    }

    pub(super) fn with_cephfs(size: u8) -> Self {
        let mut cluster = Self::new(size);
        cluster.site.ceph.cephfs = true;
        cluster
    }

    pub(super) fn formed(size: u8) -> Self {
        let cluster = Self::new(size);
        cluster.assert_completes();
        cluster
    }

    pub(super) fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap()
    }

    pub(super) fn server(&self, number: u8) -> Server<'_> {
        let name = format!("pve{number}");
        Server {
            cluster: self,
            number,
            root: Sysroot::new(self.tree.path().join(&name)),
            name,
        }
    }

    pub(super) fn join(&mut self, number: u8) {
        self.members.push(number);
        self.server(number).install();
    }

    pub(super) fn remove(&mut self, number: u8) {
        self.members.retain(|it| *it != number);
        let server = self.server(number);
        server.destroy_monitor();
        server.destroy_metadata_server(&mut self.world()).unwrap();
        fs::remove_dir_all(server.root.path(&pmxcfs::node_dir(&server.name))).unwrap();
    }

    pub(super) fn a_monitor(&self) -> u8 {
        self.world().running("ceph-mon@pve")[0].parse().unwrap()
    }

    /// Runs all nodes until they are done, or for long enough. Returns what is missing.
    pub(super) fn settle(&self) -> String {
        let mut missing = String::new();
        for _ in 0..24 {
            let results = self
                .members
                .iter()
                .map(|it| self.server(*it).pass(usize::MAX));
            let open = results.filter(|it| !matches!(it, Ok(PassResult::Done)));
            missing = open
                .map(|it| format!("{it:?}"))
                .collect::<Vec<_>>()
                .join("\n");
            if missing.is_empty() {
                break;
            }
        }
        missing
    }

    pub(super) fn assert_completes(&self) {
        assert_eq!(self.settle(), "");
        let world = self.world();
        let mut storages = "rbd: guests\n".to_owned();
        let mut pools = 1;
        if self.site.ceph.cephfs {
            assert_eq!(world.running("ceph-mds@"), world.running("ceph-mon@"));
            assert_eq!(Vec::from_iter(&world.file_systems), ["cephfs"]);
            storages += "cephfs: cephfs\n";
            pools += 2;
        }
        assert_eq!(
            (world.inits, world.monitor_map.len(), world.pools.len()),
            (1, 3, pools)
        );
        assert_eq!(
            world.running("ceph-mon@"),
            Vec::from_iter(&world.monitor_map)
        );
        assert_eq!(world.running("ceph-mon@"), world.running("ceph-mgr@"));
        assert_eq!(world.running_units, world.enabled_units);
        assert!(world.refuses_insecure_clients);
        assert_eq!(self.server(1).read(STORAGE_CFG), storages);
    }

    pub(super) fn run_with_cuts(&self, random: &mut fastrand::Rng, passes: usize) {
        for _ in 0..passes {
            let server = self.server(*random.choice(&self.members).unwrap());
            if server.pass(random.usize(..18)).is_err() {
                server.boot();
            }
            assert!(self.world().monitor_map.len() <= 3);
        }
    }
}
