//! The questions of `cias-builder init`, on a terminal that `script` provides.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::bench::HASH;

/// A shell at a terminal of its own.
pub struct Terminal {
    child: Child,
    seen: String,
}

impl Terminal {
    /// Runs `init` in `dir`; then prints its exit code, and whether the terminal's settings
    /// changed.
    fn new(dir: &Path) -> Self {
        Self::with(dir, "")
    }

    /// Like [`Terminal::new`], with options for `init`.
    fn with(dir: &Path, options: &str) -> Self {
        Self::of(dir, &format!("init {options}"))
    }

    /// Like [`Terminal::new`], for any command.
    pub fn of(dir: &Path, command: &str) -> Self {
        Self::through(dir, "", command)
    }

    /// Like [`Terminal::of`], with a command `wrapper` that starts the builder.
    fn through(dir: &Path, wrapper: &str, command: &str) -> Self {
        let line = format!(
            "trap : INT; before=$(stty -g); {wrapper} \"$BUILDER\" {command}; echo code $?; \
             [ \"$before\" = \"$(stty -g)\" ] && echo 'as it was' || echo changed"
        );
        let mut command = Command::new("script");
        command
            .args(["-q", "-e", "-c", &line, "typescript"])
            .current_dir(dir);
        command
            .env("HOME", dir)
            .env("SHELL", "/bin/sh")
            .env("NO_COLOR", "1")
            .env("TZ", "Asia/Tokyo")
            .env("TERM", "xterm")
            .env("BUILDER", env!("CARGO_BIN_EXE_cias-builder"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        Self {
            child: command.spawn().unwrap(),
            seen: String::new(),
        }
    }

    /// Waits until `prompt` is shown, and types `answer`.
    pub fn answer(&mut self, prompt: &str, answer: &str) {
        let mut byte = [0];
        let start = self.seen.len();
        while !self.seen[start..].contains(prompt) {
            let more = self.child.stdout.as_mut().unwrap().read(&mut byte).unwrap();
            assert_eq!(more, 1, "{prompt:?} in {:?}", self.seen);
            self.seen.push(char::from(byte[0]));
        }
        self.child
            .stdin
            .as_mut()
            .unwrap()
            .write_all(answer.as_bytes())
            .unwrap();
    }

    /// Takes the default of each of the next `count` questions.
    pub fn take_defaults(&mut self, count: usize) {
        for _ in 0..count {
            self.answer("]: ", "\r");
        }
    }

    /// Waits for the end, and returns all output without carriage returns.
    pub fn end(mut self) -> String {
        self.child
            .stdout
            .as_mut()
            .unwrap()
            .read_to_string(&mut self.seen)
            .unwrap();
        self.child.wait().unwrap();
        self.seen.replace('\r', "")
    }

    fn process(&self) -> u32 {
        self.child.id()
    }
}

/// Files that `init` left in `dir`.
fn files(dir: &Path) -> Vec<String> {
    let names = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name != "typescript").collect()
}

#[test]
#[expect(clippy::too_many_lines, reason = "a line for each question")]
fn wrong_answers_are_asked_for_again_and_no_password_is_shown() {
    let dir = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::new(dir.path());
    for (prompt, answer) in [
        ("for all nodes: ", "short\r"),
        ("for all nodes: ", "hunter2Kq7\u{1b}[D\r"),
        ("for all nodes: ", "hunter2Kq7 long\r"),
        ("Once more: ", "hunter2Kq7 other\r"),
        ("for all nodes: ", "hunter2Kq7 long\r"),
        ("Once more: ", "hunter2Kq7 long\r"),
        ("mail address: ", "nobody\r"),
        ("mail address: ", "a@gmail.com\r"),
        ("[home.arpa]: ", "example\r"),
        ("[home.arpa]: ", "cluster.example.com\r"),
        ("servers' gateway", "192.168.1.1\r"),
        ("servers' gateway", "192.168.1.0/24\r"),
        ("servers' gateway", "192.168.1.1/24\r"),
        ("[192.168.1.203..192.168.1.252]: ", "192.168.1.1-9\r"),
        ("252]: ", "192.168.1.11..192.168.1.19\r"),
        ("[cluster]: ", "home\r"),
        ("[smallest]: ", "ssd\r"),
        ("[smallest]: ", "/dev/sdb\r"),
        ("[moosefs]: ", "system-disk=200\r"),
        ("any of them? yes or no [no]: ", "yes\r"),
        ("later [none]: ", "4095\r"),
        ("later [none]: ", "20\r"),
        ("[192.168.1.1]: ", "192.168.1.2, 192.168.1.3\r"),
        ("[default]: ", "ntp.example.com\r"),
        ("[192.168.1.10]: ", "\r"),
        ("[pve1]: ", "node01\r"),
        ("holds? yes or no [no]: ", "yes\r"),
        ("or none [none]: ", "\r"),
        ("[Asia/Tokyo]: ", "Asia/Berlin\r"),
        ("[Asia/Tokyo]: ", "America/New_York\r"),
        ("keyboard layout", "german\r"),
        ("keyboard layout", "de\r"),
        ("MooseFS's view [", "my laptop\r"),
        ("MooseFS's view [", "192.168.1.7, 192.0.2.0/24\r"),
        ("or never [never]: ", "0\r"),
        ("or never [never]: ", "never\r"),
        ("[ups]: ", "5\r"),
        ("[yes]: ", "\r"),
        ("[never]: ", "auto\r"),
        ("[never]: ", "60\r"),
        ("(yes/no) ", "of course\r"),
        ("(yes/no) ", "Y\r"),
    ] {
        terminal.answer(prompt, answer);
    }

    let seen = terminal.end();
    for wanted in [
        "at least eight characters",
        "\n  system-disk=GIB ",
        "\n  nfs=HOST:/EXPORT ",
        "must not contain control characters",
        "the two differ",
        "enter a mail address",
        "enter a domain such as",
        "enter an address with its prefix, such as 192.168.1.1/24",
        "192.168.1.0 means the whole network",
        "enter a range without the gateway",
        "enter smallest, largest",
        "did you mean Europe/Berlin?",
        "enter one of: de, de-ch, dk",
        "enter yes or no",
        "A removed node returns without its guests",
        "enter minutes from 1 to 43200, or never",
        "because no node is removed",
        "code 0\n",
        "as it was\n",
    ] {
        assert!(seen.contains(wanted), "{wanted} in {seen}");
    }

    assert!(
        !seen.contains("hunter2") && !seen.contains("Ceph"),
        "{seen}"
    );
    assert_eq!(seen.matches("Each server erases").count(), 1, "{seen}");
    assert_eq!(files(dir.path()), ["site.toml"]);

    let site = std::fs::read_to_string(dir.path().join("site.toml")).unwrap();
    assert!(!site.contains("#~") && site.lines().count() < 100, "{site}");
    for line in [
        "cluster_name = \"home\"",
        "addresses = \"192.168.1.11..192.168.1.19\"",
        "vip = \"192.168.1.10\"",
        "name_pattern = \"node{pos:02}\"",
        "system_volume_gib = 200",
        "erase_data = true",
        "domain = \"cluster.example.com\"",
        "lan = \"192.168.1.0/24\"",
        "vlan = 20",
        "dns = [\"192.168.1.2\", \"192.168.1.3\"]",
        "ntp = [\"ntp.example.com\"]",
        "gateway = \"192.168.1.1\"",
        "path = \"/dev/sdb\"",
        "timezone = \"America/New_York\"",
        "keyboard = \"de\"",
        "accept_eula = true",
        "admin_networks = [\"192.168.1.7/32\", \"192.0.2.0/24\"]",
        "minutes = 5",
        "ups_only = false",
        "restore_minutes = 60",
    ] {
        assert!(site.lines().any(|found| found == line), "{line} in {site}");
    }
}

#[test]
fn an_empty_answer_takes_the_default_and_no_is_an_answer() {
    let dir = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::with(dir.path(), "--full");
    for (prompt, answer) in [
        ("for all nodes: ", "hunter2Kq7 long\r"),
        ("Once more: ", "hunter2Kq7 long\r"),
        ("mail address: ", "\r"),
        ("mail address: ", "a@office.example\r"),
        ("[office.example]: ", "\r"),
        ("servers' gateway", "10.0.0.254/8\r"),
        ("[cluster]: ", "\r"),
        ("[smallest]: ", "\r"),
        ("[moosefs]: ", "\r"),
        ("any of them? yes or no [no]: ", "\r"),
        ("(yes/no) ", "no\r"),
    ] {
        terminal.answer(prompt, answer);
    }

    let seen = terminal.end();
    assert!(
        seen.contains("code 3\n") && seen.contains(": install.accept_eula: "),
        "{seen}"
    );

    let site = std::fs::read_to_string(dir.path().join("site.toml")).unwrap();
    for line in [
        "domain = \"office.example\"",
        "# dns = [\"10.0.0.254\"]",
        "# gateway = \"10.0.0.254\"",
        "pick = \"smallest\"",
        "accept_eula = false",
        "# erase_data = false",
    ] {
        assert!(site.lines().any(|found| found == line), "{line} in {site}");
    }
}

#[test]
fn the_answers_about_the_gateway_vm_make_a_whole_site() {
    let dir = tempfile::tempdir().unwrap();
    let options = format!("--accept-eula --password-hash '{HASH}'");
    let mut terminal = Terminal::with(dir.path(), &options);

    for (prompt, answer) in [
        ("mail address: ", "a@office.example\r"),
        ("[office.example]: ", "\r"),
        ("servers' gateway", "10.0.0.254/8\r"),
        ("[cluster]: ", "\r"),
        ("[smallest]: ", "\r"),
        ("[moosefs]: ", "\r"),
        ("any of them? yes or no [no]: ", "y\r"),
        ("later [none]: ", "\r"),
        ("[10.0.0.254]: ", "\r"),
        ("[default]: ", "\r"),
        ("holds? yes or no [no]: ", "\r"),
        ("or none [none]: ", "\r"),
        ("[Asia/Tokyo]: ", "\r"),
        ("keyboard layout", "\r"),
        ("[none]: ", "appliance\r"),
        ("102/24: ", "10.1.1.1/24\r"),
        ("102/24: ", "192.0.2.10/25\r"),
        ("that network: ", "192.0.2.200\r"),
        ("that network: ", "192.0.2.1\r"),
        ("for the guests: ", "192.0.2.10\r"),
        ("for the guests: ", "192.0.2.11\r"),
        ("NAS devices [none]: ", "\r"),
        ("is down [none]: ", "192.0.2.11\r"),
        ("is down [none]: ", "192.0.2.12\r"),
        ("account admin: ", "hunter2Kq7 long\r"),
        ("Once more: ", "hunter2Kq7 long\r"),
        ("[cluster.office.example]: ", "\r"),
        ("MooseFS's view [", "\r"),
        ("or never [never]: ", "\r"),
        ("or never [ups]: ", "\r"),
        ("yes or no [yes]: ", "\r"),
        ("removal), or never [never]: ", "\r"),
    ] {
        terminal.answer(prompt, answer);
    }

    let seen = terminal.end();
    assert!(
        seen.contains("code 0\n") && !seen.contains("hunter2"),
        "{seen}"
    );

    let site = cias_site::load(&dir.path().join("site.toml")).unwrap().site;
    assert!(
        site.secrets
            .gateway_password_hash
            .is_some_and(|hash| hash != site.site.root_password_hash)
    );

    assert_eq!(site.site.domain, "cluster.office.example");
    let gateway = site.gateway.unwrap();
    let found = [
        gateway.proxmox_address,
        gateway.netmask,
        gateway.gateway,
        gateway.vm_addresses[0],
    ];
    assert_eq!(
        found.map(|address| address.to_string()),
        ["192.0.2.10", "255.255.255.128", "192.0.2.1", "192.0.2.11"]
    );
}

#[test]
fn the_option_for_a_gateway_vm_brings_its_network_and_its_questions() {
    let dir = tempfile::tempdir().unwrap();
    let options = format!("--accept-eula --password-hash '{HASH}' --gateway-vm appliance");
    let mut terminal = Terminal::with(dir.path(), &options);
    terminal.answer("mail address: ", "a@office.example\r");
    terminal.answer("[cluster.office.example]: ", "\r");
    terminal.answer("[10.0.0.254/8]: ", "\r");
    terminal.take_defaults(3);
    terminal.answer("102/24: ", "192.0.2.10/24\r192.0.2.1\r192.0.2.11\r\r\r");
    terminal.answer("account admin: ", "hunter2Kq7 long\r");
    terminal.answer("Once more: ", "hunter2Kq7 long\r");
    terminal.answer("any of them? yes or no [no]: ", "yes\r");
    terminal.take_defaults(12);

    let seen = terminal.end();
    assert!(seen.contains("code 0\n"), "{seen}");
    assert_eq!(seen.matches("Once more").count(), 1, "{seen}");
}

#[test]
fn twelve_answers_in_ordinary_spellings_make_a_site_for_ceph_on_a_mirror() {
    let dir = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::with(dir.path(), "--proxmox-version 9");
    let answers: [_; 12] = [
        ("for all nodes: ", "hunter2Kq7 long\r"),
        ("Once more: ", "hunter2Kq7 long\r"),
        ("mail address: ", "a@example.com\r"),
        ("cannot change later [example.com]: ", "Lan\r"),
        ("servers' gateway", "192.168.1.1/24\r"),
        ("252]: ", "192.168.1.11-192.168.1.19\r"),
        ("[cluster]: ", "home\r"),
        ("[ext4]: ", "ZFS mirror\r"),
        ("[smallest]: ", "nvme0n1,nvme1n1\r"),
        ("[moosefs]: ", "Ceph\r"),
        ("any of them? yes or no [no]: ", "\r"),
        ("(yes/no) ", "yes\r\u{4}"),
    ];
    for (prompt, answer) in answers {
        terminal.answer(prompt, answer);
    }

    let seen = terminal.end();
    assert!(seen.contains("code 0\n"), "{seen}");
    for unwanted in ["3.2", "system-disk=", "\nenter ", "warning"] {
        assert!(!seen.contains(unwanted), "{unwanted} in {seen}");
    }
    let site = cias_site::load(&dir.path().join("site.toml")).unwrap().site;
    assert!(site.ceph.enable && site.install.filesystem.is_mirror());
    assert_eq!(site.install.disk.paths(), ["/dev/nvme0n1", "/dev/nvme1n1"]);
    assert_eq!(site.site.domain, "lan");
    assert_eq!(site.network.vip.to_string(), "192.168.1.10");
    assert_eq!(site.site.timezone, "Asia/Tokyo");
}

/// Runs its arguments on a workstation with a British keyboard. `ROUTER` gives it a network.
const WORKSTATION: &str = "\
    mount -t tmpfs tmpfs /etc/default
    echo XKBLAYOUT=gb >/etc/default/keyboard
    if [ -n \"$ROUTER\" ]; then
        ip link add lan type veth peer name switch
        ip link set switch up && ip link set lan up
        ip address add 192.168.6.20/22 dev lan
        ip route add default via \"$ROUTER\"
    fi
    exec \"$@\"\n";

#[test]
fn a_person_gets_the_workstations_settings_and_a_script_does_not() {
    cias_host::needs!(cias_host::testing::is_root(), "namespaces need root");
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("workstation"), WORKSTATION).unwrap();
    let init = |router: &str, options: &str| {
        let wrapper = format!("ROUTER={router} unshare --net --mount sh -e workstation");
        let line = format!("init --force --accept-eula --password-hash '{HASH}' {options}");
        Terminal::through(dir.path(), &wrapper, &line)
    };
    let settings = |terminal: Terminal| {
        let seen = terminal.end();
        assert!(seen.contains("code 0\n"), "{seen}");
        let loaded = cias_site::load(&dir.path().join("site.toml")).unwrap().site;
        let (site, network, admins) = (loaded.site, loaded.network, loaded.status_page);
        let admins = admins.admin_networks.iter().map(ToString::to_string);
        let admins: Vec<String> = admins.collect();
        let names = [site.cluster_name, site.timezone, site.keyboard].join(" ");
        format!("{names} {} {} {admins:?}", network.gateway, network.lan)
    };

    let mut terminal = init("192.168.4.1", "");
    terminal.answer("mail address: ", "a@example.com\r");
    terminal.take_defaults(7);
    assert_eq!(
        settings(terminal),
        r#"cluster Asia/Tokyo en-gb 192.168.4.1 192.168.4.0/22 ["192.168.6.20/32"]"#
    );

    let script = init("192.168.4.1", "--mail a@example.com");
    assert_eq!(
        settings(script),
        "DLLL-CIAS Europe/Berlin en-us 10.0.0.254 10.0.0.0/8 []"
    );

    // Without a router there is nothing to propose, and Enter chooses no network.
    let mut terminal = init("", "");
    terminal.answer("mail address: ", "a@example.com\r");
    terminal.take_defaults(1);
    terminal.answer("1.1/24: ", "\r");
    terminal.answer("1.1/24: ", "192.168.9.1/24\r");
    terminal.take_defaults(5);
    assert!(settings(terminal).ends_with("192.168.9.0/24 []"));
}

#[test]
fn nothing_is_asked_if_all_required_values_are_given() {
    let dir = tempfile::tempdir().unwrap();
    let hash = format!("'$6$salt${}'", "a".repeat(86));
    let options = format!("--mail a@example.com --accept-eula --password-hash {hash}");
    let seen = Terminal::with(dir.path(), &options).end();
    assert!(seen.contains("code 0\n") && !seen.contains("]: "), "{seen}");
}

#[test]
fn end_of_input_leaves_no_file_and_names_the_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::new(dir.path());
    terminal.answer("for all nodes: ", "\u{4}");
    let seen = terminal.end();
    assert!(
        seen.contains("\nerror: the answers ended, and nothing was written")
            && seen.contains("init --help"),
        "{seen}"
    );
    assert!(
        seen.contains("code 1\n") && seen.contains("as it was\n"),
        "{seen}"
    );
    assert!(files(dir.path()).is_empty(), "{:?}", files(dir.path()));
}

#[test]
fn an_interrupted_question_leaves_the_terminal_as_it_was_and_no_file() {
    for (password, key) in [(false, "\u{3}"), (false, "half\u{3}"), (true, "\u{3}")] {
        let dir = tempfile::tempdir().unwrap();
        let mut terminal = Terminal::new(dir.path());
        if password {
            terminal.answer("for all nodes: ", "hunter2Kq7 long\r");
            terminal.answer("Once more: ", "hunter2Kq7 long\r");
            terminal.answer("mail address: ", key);
        } else {
            terminal.answer("for all nodes: ", key);
        }
        let seen = terminal.end();

        assert!(
            seen.contains("code 130\n") && seen.contains("as it was\n"),
            "{seen}"
        );
        assert_eq!(
            seen.matches("error: interrupted; nothing was left behind")
                .count(),
            1,
            "{seen}"
        );
        assert!(files(dir.path()).is_empty(), "{:?}", files(dir.path()));
    }
}

#[test]
fn sigterm_during_a_question_restores_the_terminal() {
    let dir = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::new(dir.path());
    terminal.answer("for all nodes: ", "half");
    let init = init_below(terminal.process()).unwrap();
    assert!(
        Command::new("kill")
            .args(["-TERM", &init])
            .status()
            .unwrap()
            .success()
    );

    let seen = terminal.end();
    assert!(
        seen.contains("code 130\n") && seen.contains("as it was\n"),
        "{seen}"
    );
}

/// The process id of `init` among the descendants of `process`.
fn init_below(process: u32) -> Option<String> {
    let children =
        std::fs::read_to_string(format!("/proc/{process}/task/{process}/children")).ok()?;
    children.split_whitespace().find_map(|child| {
        let name = std::fs::read_to_string(format!("/proc/{child}/comm")).ok()?;
        if name.trim() == "cias-builder" {
            Some(child.to_owned())
        } else {
            init_below(child.parse().ok()?)
        }
    })
}
