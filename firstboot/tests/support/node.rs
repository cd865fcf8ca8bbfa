//! A node in a directory, with small scripts in place of the commands that would change the host.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use cias_host::system::Sysroot;
use cias_host::testing::{Tree, cluster};
use cias_site::Site;
use serde_json::Value;

/// Site file lines that pin the server of the fixtures as founder.
pub const PINNED_FOUNDER: &str = "[role]\nfounder = { serial = \"LAB-0001\" }\n";

/// The test site with `more` appended.
pub fn site_with(more: &str) -> Site {
    let text = format!("{}{more}", include_str!("site.toml"));
    cias_site::from_text(&text).unwrap_or_else(|findings| panic!("{findings:?}"))
}

pub struct Node {
    tree: Tree,
    commands: tempfile::TempDir,
}

impl Node {
    /// A node from the fixture `machine`, with `more` appended to the test site.
    pub fn new(machine: &str, more: &str) -> Self {
        let node = Self::with(Tree::from_fixture(machine));
        node.site(more);
        node
    }

    /// A node with these files and no site file.
    pub fn with(tree: Tree) -> Self {
        let node = Self {
            tree,
            commands: tempfile::tempdir().unwrap(),
        };
        super::standins::write(node.commands.path());
        node
    }

    /// Replaces the site file by the test site and `more`.
    pub fn site(&self, more: &str) {
        self.write_site_text(&format!("{}{more}", include_str!("site.toml")));
    }

    /// The file never has another mode, for which a running daemon would refuse it.
    pub fn write_site_text(&self, text: &str) {
        let path = self.put("etc/cias/next-site.toml", text);
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
        std::fs::rename(path, self.path("etc/cias/site.toml")).unwrap();
    }

    pub fn path(&self, relative: &str) -> PathBuf {
        self.tree.path().join(relative)
    }

    pub fn root(&self) -> Sysroot {
        Sysroot::new(self.tree.path())
    }

    /// Reads a file of the node; a missing file is empty.
    pub fn read(&self, relative: &str) -> String {
        std::fs::read_to_string(self.path(relative)).unwrap_or_default()
    }

    /// Reads a JSON file of the node; a missing or incomplete file is null.
    pub fn read_json(&self, relative: &str) -> Value {
        serde_json::from_str(&self.read(relative)).unwrap_or_default()
    }

    /// Writes a file, and returns its path.
    pub fn put(&self, relative: &str, text: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path(relative);
        cluster::put(&path, text);
        path
    }

    /// Makes the node a cluster member that sees this quorum and these other nodes (1 is online).
    pub fn set_cluster(&self, quorate: u8, others: &[(&str, u8)]) {
        let name = self.read("etc/hostname");
        let nodes = [&[(name.trim(), 1)], others].concat();
        cluster::join(self.tree.path(), name.trim(), quorate, &nodes);
    }

    /// Replaces a command's stand-in by `script`. `None` restores all default stand-ins.
    pub fn stub(&self, name: &str, script: Option<&str>) {
        match script {
            Some(script) => {
                let text = super::standins::recorded(name, script);
                super::program::write(&self.commands.path().join(name), text);
            }
            None => super::standins::write(self.commands.path()),
        }
    }

    /// Makes a stand-in run `script` before its default behaviour.
    pub fn prepend_to_stub(&self, name: &str, script: &str) {
        self.stub(
            name,
            Some(&format!("{script}\n{}", super::standins::usual(name))),
        );
    }

    /// Puts the real `cias-firstboot` on the node's `PATH`.
    pub fn install_program(&self) {
        std::os::unix::fs::symlink(program(), self.commands.path().join("cias-firstboot")).unwrap();
    }

    /// Replaces `cias-firstboot` on the node's `PATH` by `script`.
    pub fn stub_program(&self, script: &str) {
        self.stub("cias-firstboot", Some(script));
    }

    /// Runs `cias` with only the stand-ins on its `PATH`. ci/check-release sets `CIAS_SHIPPED` to test
    /// the release binary instead.
    pub fn cias(&self, args: &[&str], env: &[(&str, &str)]) -> Output {
        self.command(args, env).output().unwrap()
    }

    /// The command that [`Node::cias`] runs.
    pub fn command(&self, args: &[&str], env: &[(&str, &str)]) -> Command {
        let mut command = Command::new(program());
        command
            .arg("--root")
            .arg(self.tree.path())
            .args(args)
            .env_clear()
            .env("PATH", self.commands.path())
            .env("ROOT", self.tree.path())
            .envs(env.iter().copied());
        command
    }

    /// [`Node::command`] as a shell command line.
    pub fn line(&self, args: &[&str]) -> String {
        let command = self.command(args, &[]);
        let variables = command
            .get_envs()
            .filter_map(|(name, value)| Some([name, value?]));
        let variables = variables.map(|pair| pair.map(|part| part.to_str().unwrap()).join("="));
        let words = std::iter::once(command.get_program()).chain(command.get_args());
        variables
            .chain(words.map(|word| word.to_str().unwrap().to_owned()))
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Runs `cias` with `--json`, which must succeed, and returns what it prints.
    pub fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.assert_exit(0, &[args, &["--json"]].concat()).0).unwrap()
    }

    /// Runs `cias`, asserts its exit code, and returns standard output and standard error.
    pub fn assert_exit(&self, code: i32, args: &[&str]) -> (String, String) {
        let output = self.cias(args, &[]);
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let stdout = text(output.stdout);
        let stderr = text(output.stderr);
        assert_eq!(
            output.status.code(),
            Some(code),
            "cias {args:?}:\n{stdout}{stderr}"
        );
        (stdout, stderr)
    }

    /// Every file and link of the node with its content or target, except what varies between runs.
    pub fn snapshot(&self) -> BTreeMap<PathBuf, String> {
        let mut found = BTreeMap::new();
        collect(self.tree.path(), self.tree.path(), &mut found);
        let journal = Path::new("var/lib/cias/journal.json");
        if let Some(mut state) = found
            .get(journal)
            .and_then(|text| serde_json::from_str(text).ok())
        {
            remove_interruptions(&mut state);
            found.insert(journal.to_owned(), state.to_string());
        }
        found.retain(|path, _| {
            ![
                "calls",
                "var/log/cias/firstboot.log",
                "run/cias/pmxcfs.lock",
            ]
            .iter()
            .any(|skip| path == Path::new(skip))
        });
        found
    }
}

fn program() -> std::ffi::OsString {
    std::env::var_os("CIAS_SHIPPED").unwrap_or(env!("CARGO_BIN_EXE_cias-firstboot").into())
}

/// Removes from a journal what it records about interrupted runs.
fn remove_interruptions(state: &mut serde_json::Value) {
    for stage in state["stages"].as_array_mut().into_iter().flatten() {
        stage.as_object_mut().unwrap().remove("resumed");
    }
    state.as_object_mut().unwrap().remove("boot");
}

fn collect(root: &Path, dir: &Path, found: &mut BTreeMap<PathBuf, String>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.strip_prefix(root).unwrap().to_owned();
        if path.is_symlink() {
            found.insert(
                name,
                std::fs::read_link(&path).unwrap().display().to_string(),
            );
        } else if path.is_dir() {
            collect(root, &path, found);
        } else {
            found.insert(
                name,
                String::from_utf8_lossy(&std::fs::read(&path).unwrap()).into_owned(),
            );
        }
    }
}
