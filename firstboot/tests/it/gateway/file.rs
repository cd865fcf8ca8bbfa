//! `cias gateway check`, `render`, `table` and `hosts`, which only read a file.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::process::Command;

use cias_gateway::initial::InitialConfig;
use cias_gateway::load;
use serde_json::Value;

use super::{CommandResult, EXAMPLE, example_with};

/// A temporary directory with a `router.toml`.
pub struct RouterDir(tempfile::TempDir);

impl RouterDir {
    pub fn with(text: impl AsRef<[u8]>) -> Self {
        let dir = Self(tempfile::tempdir().unwrap());
        fs::write(dir.0.path().join("router.toml"), text).unwrap();
        dir
    }

    /// Runs `cias gateway` with these space-separated arguments.
    pub fn cias(&self, words: &str) -> CommandResult {
        let mut command = Command::new(env!("CARGO_BIN_EXE_cias-firstboot"));
        CommandResult::of(
            command
                .current_dir(self.0.path())
                .args(["--root", ".", "gateway"])
                .args(words.split(' ')),
        )
    }

    pub fn text(&self) -> String {
        fs::read_to_string(self.0.path().join("router.toml")).unwrap()
    }

    fn rendered(&self) -> BTreeMap<String, String> {
        let read = |path: &str| {
            (
                path.to_owned(),
                fs::read_to_string(self.0.path().join(path)).unwrap(),
            )
        };
        self.cias("render router.toml --out out")
            .ok()
            .lines()
            .map(read)
            .collect()
    }

    fn findings(&self) -> Vec<Value> {
        let result = self.cias("check router.toml --json");
        let findings = serde_json::from_str::<Value>(&result.out).unwrap()["findings"]
            .as_array()
            .unwrap()
            .clone();
        assert_eq!(
            result.code,
            if findings.is_empty() { 0 } else { 3 },
            "{result:?}"
        );
        findings
    }
}

#[test]
fn the_example_has_the_ports_and_names_of_the_plan() {
    let dir = RouterDir::with(EXAMPLE);
    assert_eq!(
        dir.cias("table router.toml").ok(),
        include_str!("../../fixtures/gateway/table.txt").trim()
    );
    let table: Value = serde_json::from_str(&dir.cias("table router.toml --json").ok()).unwrap();
    assert_eq!(table["forwards"][1]["count"], 100);
    assert_eq!(table["forwards"][2]["inside"], "10.254.1.2:22");

    let outside = dir.cias("hosts router.toml").ok();
    assert!(
        outside.contains("192.168.56.103  nas1.example.com\n") && !outside.contains("vm101"),
        "{outside}"
    );
    assert!(
        dir.cias("hosts router.toml --inside")
            .ok()
            .contains("10.0.1.1        vm101.example.com vm101\n")
    );

    let checked = dir.cias("check router.toml");
    assert!(
        checked
            .err
            .contains("router.toml:66:63: vm.meta.expiry: 2015-01-01 has passed"),
        "{checked:?}"
    );
    assert_eq!(
        checked.ok(),
        "router.toml is fine: 6 machine(s), 22 port(s), 9 name(s)"
    );
}

/// The text to replace, its replacement, the key of the one finding, and part of its message.
const MISTAKES: &[(&str, &str, &str, &str)] = &[
    ("schema = 1", "schema = 2", "schema", "from 1 to 1"),
    ("schema = 1", "", "schema", "first line"),
    ("vmid = 205", "vmid = 200", "vm.vmid", "a VMID such as"),
    (
        "vmid = 205",
        "vmid = 101",
        "vm.vmid",
        "10.0.1.1 is also used by vm.vmid (line 51)",
    ),
    ("vmid = 205", "vmid = 3205", "vm.vmid", "external.vm.3"),
    ("vmid = 205", "vmid = \"205\"", "vm.vmid", "without quotes"),
    (
        "vmid = 205",
        "vmid = 205\ndomian = 'a.example.com'",
        "vm.domian",
        "vm.domain",
    ),
    (
        "vmid = 205",
        "vmid = 205\ndirect = '192.168.56.103'",
        "vm.direct",
        "external.nas",
    ),
    (
        "vmid = 205",
        "vmid = 205\ndirect = '192.168.57.9'",
        "vm.direct",
        "192.168.56.0/24",
    ),
    (
        "vmid = 205",
        "vmid = 205\nservices.web.enable = true",
        "vm.services.web",
        "http, https, ssh, rdp",
    ),
    (
        "vmid = 205",
        "vmid = 205\nservices.ssh.ext = 7",
        "vm.ports.ext",
        "192.168.56.104:20507/tcp",
    ),
    (
        "vmid = 205",
        "vmid = 205\nservices.ssh.ext = 10122",
        "vm.services.ssh.ext",
        "the block 101xx",
    ),
    (
        "vmid = 205",
        "vmid = 205\nservices.ssh.ext = 443",
        "vm.services.ssh.ext",
        "reserved",
    ),
    (
        "vmid = 205",
        "vmid = 205\nservices.ssh.ext = 2222\nservices.https.ext = 2222",
        "vm.services.ssh.ext",
        ":2222/tcp",
    ),
    ("ext = 7,", "ext = 22,", "vm.ports.ext", "services.ssh"),
    (
        "name = \"syslog\"",
        "name = \"app\"",
        "vm.ports.name",
        "no other port",
    ),
    (
        "proto = \"udp\"",
        "proto = \"sctp\"",
        "vm.ports.proto",
        "tcp, udp, both",
    ),
    (
        "52:54:00:00:02:05",
        "52-54-00-00-01-01",
        "vm.mac",
        "52:54:00:00:01:01",
    ),
    (
        "2015/01/01",
        "2015/02/30",
        "vm.meta.expiry",
        "a day such as",
    ),
    (
        "exp-rdp-2014.example.com",
        "a b.example.com",
        "vm.domain",
        "a domain such as",
    ),
    (
        "exp-rdp-2014.example.com",
        "PVE2.example.com.",
        "vm.domain",
        "pve.domain",
    ),
    (
        "exp-rdp-2014.example.com",
        "vm101.example.com",
        "vm.domain",
        "vm.vmid",
    ),
    (
        "\"pve-master-rack-b-1-2\"",
        "\"pve.master-rack.b.1-2\"",
        "pve.node",
        "inner hyphens",
    ),
    (
        "ip = \"10.254.1.2\"",
        "ip = \"10.254.0.254\"",
        "pve.ip",
        "lan.master_vip",
    ),
    (
        "ip = \"10.254.1.2\"",
        "ip = \"10.251.1.2\"",
        "pve.ip",
        "dhcp.range",
    ),
    (
        "ip = \"10.254.1.2\"",
        "ip = \"10.252.0.1\"",
        "pve.ip",
        "the block 192.168.56.102:601xx",
    ),
    (
        "ip = \"10.253.1.1\"",
        "ip = \"10.253.9.1\"",
        "nas.services.ssh.ext",
        "no block",
    ),
    ("nas = \"192.168.56.103\"", "", "nas.ip", "external.nas"),
    (
        "nas = \"192.168.56.103\"",
        "nas = \"192.168.56.102\"",
        "external.nas",
        "external.pve",
    ),
    (
        "\"10\" = ",
        "\"010\" = ",
        "external.vm.010",
        "from 0 to 250",
    ),
    (
        "\"192.168.56.105\"",
        "\"192.168.56.104\"",
        "external.vm.10",
        "external.vm.0",
    ),
    (
        "pve = \"192.168.56.102\"",
        "pve = \"10.9.9.2\"",
        "external.pve",
        "no address in common",
    ),
    (
        "[wan]",
        "gateway = '10.0.0.1'\n[wan]",
        "lan.gateway",
        "unknown key",
    ),
    (
        "gateway = \"192.168.56.1\"",
        "gateway = \"10.0.0.254\"",
        "wan.gateway",
        "192.168.56.0/24",
    ),
    (
        "[external]",
        "forwarders = ['10.0.0.254']\n[external]",
        "wan.forwarders",
        "the gateway itself",
    ),
    ("\"wan0\"", "\"lan0\"", "wan.device", "another NIC"),
    ("\"wan0\"", "'wan0\" accept'", "wan.device", "a NIC"),
    ("255.255.255.0", "255.0.255.0", "wan.netmask", "a netmask"),
    (
        "192.168.0.0/16",
        "192.168.1.0/16",
        "lists.workplace",
        "192.168.0.0/16",
    ),
    (
        "[proxy]",
        "range = '192.168.1.1-192.168.1.9'\n[proxy]",
        "dhcp.range",
        "lan.address",
    ),
    (
        "[proxy]",
        "lease = '1'\n[proxy]",
        "dhcp.lease",
        "such as 1h",
    ),
    (
        "[proxy]",
        "[proxy]\nhttp_port = 443",
        "proxy.https_port",
        "proxy.http_port",
    ),
    (
        "[proxy]",
        "[proxy]\nhttp_port = 22",
        "proxy.http_port",
        "other than 22",
    ),
    (
        "[proxy]",
        "[proxy]\nhttp_port = 7792",
        "proxy.http_port",
        "the admin page listens",
    ),
    (
        "go.example.com",
        "www.example.com",
        "redirect.domain",
        "vm.aliases",
    ),
    (
        "https://www.example.org",
        "https://a.example/x y",
        "redirect.url",
        "%20",
    ),
    (
        "/start\"",
        "/start\"\ncode = 303",
        "redirect.code",
        "301, 302",
    ),
    (
        "/start\"",
        "/start?a\"\nappend_path = true",
        "redirect.append_path",
        "no path can follow",
    ),
    (
        "mail.example.com",
        "ns.example.com",
        "dns.record.domain",
        "dns.nameserver",
    ),
    (
        "title = \"Example Cloud\"",
        "title = Example",
        "(syntax)",
        "quotes",
    ),
    (
        "ext = 7,",
        "ext = 7, count = 20,",
        "vm.ports.count",
        "services.ssh",
    ),
    (
        "ext = 7,",
        "ext = 90, count = 11,",
        "vm.ports.count",
        "ends at 99",
    ),
    (
        "ext = 7,",
        "ext = 10000, count = 101,",
        "vm.ports.count",
        "free ports",
    ),
    (
        "ext = 7,",
        "ext = 6000, count = 500,",
        "vm.ports.count",
        "without 6422",
    ),
    (
        "int = 7007,",
        "int = 65535, count = 2,",
        "vm.ports.count",
        "65535",
    ),
    (
        "vmid = 101",
        "vmid = 101\nports = [{ name = 'a', ext = 1, int = 1, count = 9 }, { name = 'b', ext = 5, int = 1, count = 9 }]",
        "vm.ports.ext",
        ":10105/tcp",
    ),
    (
        "vmid = 101",
        "vmid = 101\nscheme = 'passthrough'",
        "vm.scheme",
        "for all machines of a name",
    ),
    (
        "vmid = 205",
        "vmid = 205\nscheme = 'passthrough'\nredirect_to_https = false",
        "vm.redirect_to_https",
        "no plain HTTP",
    ),
    ("exp-rdp-2014.", "a*.", "vm.domain", "whole first label"),
    (
        "tls = \"dir\"",
        "redirect_to_https = true",
        "proxy.redirect_to_https",
        "proxy.tls is off",
    ),
    (
        "tls = \"dir\"",
        "tls = 'acme'",
        "acme.agree_to_terms",
        "terms of service",
    ),
    (
        "[proxy]",
        "[acme]\ndirectory = 'http://ca.example.com/'\n[proxy]",
        "acme.directory",
        "https://",
    ),
    (
        "[proxy]",
        "[acme]\nca_certificate = '/etc/ca.pem'\n[proxy]",
        "acme.ca_certificate",
        "text of a PEM certificate",
    ),
    (
        "[proxy]",
        "[master]\ndomain = 'pve2.example.com'\n[proxy]",
        "pve.domain",
        "master.domain",
    ),
    (
        "www.example.org",
        "中文.example.org",
        "redirect.url",
        "xn--",
    ),
    (
        "ip = \"192.168.56.250\"",
        "",
        "dns.record.ip",
        "cname, mx and txt",
    ),
    (
        "ip = \"192.168.56.250\"",
        "mx = 'first mail.example.com'",
        "dns.record.mx",
        "20 mail.example.com",
    ),
    (
        "ip = \"192.168.56.250\"",
        "txt = \"a\\nb\"",
        "dns.record.txt",
        "on one line",
    ),
    (
        "ip = \"192.168.56.250\"",
        "cname = 'mail.example.com'",
        "dns.record.cname",
        "an alias too",
    ),
    (
        "ip = \"192.168.56.250\"",
        "cname = 'www.example.com'\ntxt = 'a'",
        "dns.record.cname",
        "set only cname",
    ),
    (
        "mail.example.com\"\nip = \"192.168.56.250\"",
        "example.com\"\ncname = 'www.example.com'",
        "dns.record.cname",
        "cannot be an alias",
    ),
    (
        "mail.example.com\"\nip = \"192.168.56.250\"",
        "*.example.com\"\ntxt = 'a'",
        "dns.record.domain",
        "set only ip",
    ),
    (
        "ip = \"192.168.56.250\"",
        "txt = 'a'\n[[dns.record]]\ndomain = 'mail.example.com'\ntxt = 'b'",
        "dns.record.domain",
        "one row",
    ),
];

#[test]
fn each_mistake_is_one_finding_that_says_what_is_wanted() {
    let mut wrong = Vec::new();
    for (old, new, key, words) in MISTAKES {
        let findings = RouterDir::with(example_with(old, new)).findings();
        if !matches!(&findings[..], [one] if one["key"] == *key && one.to_string().contains(words))
        {
            wrong.push(format!("{new}: {findings:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The text to replace, its replacement, and part of the one warning.
const WARNING_CASES: &[(&str, &str, &str)] = &[
    (
        "vmid = 101",
        "vmid = 101\nport = 8080",
        "vm.port: only the proxy uses port 8080",
    ),
    (
        "services.http.enable = false",
        "level = 'admin'\nservices.http.secure = 'public'",
        "vm.services.http.secure: the level public reaches",
    ),
    (
        "vmid = 205",
        "vmid = 205\nlevel = 'admin'\nport = 7007",
        "vm.ports.secure: the level public reaches",
    ),
    (
        "vmid = 101",
        "vmid = 101\nlevel = 'admin'",
        "vm.level: public-web-2014.example.com is for the level admin",
    ),
    (
        "domain = \"pve2.example.com\"",
        "domain = 'pve2.example.com'\nredirect_to_https = false",
        "pve.redirect_to_https: the login to Proxmox VE is offered over plain HTTP",
    ),
    (
        "[wan]",
        "mgmt_ssh = []\n[wan]",
        "lan.mgmt_ssh: without 10.254.0.254",
    ),
    (
        "https://www.example.org",
        "https://OLD.example.com:443/a",
        "redirect.url: old.example.com is redirected to itself",
    ),
    (
        "old.example.com\"\nurl = \"https://www.example.org",
        "*.example.com\"\nurl = \"http://new.example.com",
        "redirect.url: new.example.com is redirected to itself",
    ),
    (
        "exp-rdp-2014.example.com",
        "rdp.example.org",
        "add example.org to dns.zones",
    ),
    (
        "ip = \"192.168.56.250\"",
        "cname = 'mail.example.net'",
        "dns.record.cname: the LAN gets this alias without",
    ),
    (
        "tls = \"dir\"",
        "[[vm]]\nvmid = 102\ndomain = 'a.example.com'\nredirect_to_https = true",
        "visitors of vm102 are sent to port 10243, which admits only the level admin",
    ),
    (
        "ip = \"192.168.56.250\"",
        "txt = '\"v=spf1 mx -all\"'",
        "dns.record.txt: the quotes become part",
    ),
    (
        "ip = \"192.168.56.250\"",
        "txt = '( \"v=DKIM1; \" \"p=abc\" )'",
        "dns.record.txt: the quotes become part",
    ),
    (
        "198.51.100.66/32",
        "192.168.56.0/28",
        "lists.blacklist: the answers of the resolver 192.168.56.1",
    ),
];

/// Replacements that resemble a mistake, and are right.
const HARMLESS_CASES: &[(&str, &str)] = &[
    ("contact = \"bob\"", "ram = 8"),
    ("ip = \"192.168.56.250\"", "txt = 'say \"hello\"'"),
    ("vmid = 205", "vmid = 205\nredirect_to_https = true"),
    (
        "tls = \"dir\"",
        "[[vm]]\nvmid = 102\ndomain = 'a.example.com'\nredirect_to_https = true\nservices.https.secure = 'public'",
    ),
    (
        "vmid = 101",
        "vmid = 101\nport = 8080\nservices.http.int = 8080",
    ),
    ("https://www.example.org", "https://old.example.com:10143"),
    (
        "old.example.com\"\nurl = \"https://www.example.org",
        "*.example.com\"\nurl = \"http://www.example.com",
    ),
    (
        "services.ssh.enable = true",
        "services.http = { enable = true, secure = 'public' }",
    ),
    ("ip = \"192.168.56.250\"", "cname = 'www.example.com'"),
    (
        "tls = \"dir\"",
        "http_port = 443\n[[vm]]\nvmid = 102\ndomain = 'a.example.com'\nscheme = 'https'\nservices.https.secure = 'public'",
    ),
];

#[test]
fn a_row_that_cannot_work_as_meant_gets_one_warning() {
    let warnings = |old: &str, new: &str| {
        // The example has two warnings of its own.
        let text = example_with(old, new)
            .replace("2015/01/01", "NEVER")
            .replace("unknown = \"pool\"", "");
        let dir = RouterDir::with(text);
        let result: Value =
            serde_json::from_str(&dir.cias("check router.toml --json").ok()).unwrap();
        result["warnings"].as_array().unwrap().clone()
    };

    for (old, new, words) in WARNING_CASES {
        let found = warnings(old, new);
        assert!(
            matches!(&found[..], [one] if one.as_str().unwrap().contains(words)),
            "{new}: {found:?}"
        );
    }

    for (old, new) in HARMLESS_CASES {
        let found = warnings(old, new);
        assert!(found.is_empty(), "{new}: {found:?}");
    }
}

#[test]
fn moving_the_gateway_or_the_vip_gets_a_warning() {
    let router = |text: &str| load::load("router.toml", text).unwrap().router;
    let warnings = |old, new| {
        load::change_warnings(&router(EXAMPLE), &router(&example_with(old, new))).concat()
    };
    assert!(warnings("10.0.0.254/8", "10.0.0.253/8").contains("use 10.0.0.254 as their router"));
    assert!(warnings("10.254.0.254", "10.254.0.253").contains("the Master at 10.254.0.254"));
    assert_eq!(warnings("vmid = 205", "vmid = 206"), "");
}

#[test]
fn the_first_file_has_the_sites_forwarders_or_the_upstream_router() {
    let ip = |text: &str| text.parse().unwrap();
    let servers = |forwarders| {
        let first = InitialConfig {
            domain: "example.com".into(),
            lan: load::DEFAULT_LAN_ADDRESS,
            master: load::DEFAULT_MASTER_VIP,
            isolated: false,
            netmask: ip("255.255.255.0"),
            gateway: ip("192.168.56.1"),
            forwarders,
            pve: ip("192.168.56.102"),
            nas: None,
            vm: Vec::new(),
        };
        let files = RouterDir::with(first.render()).rendered();
        let lines = files["out/dnsmasq.conf"].lines();
        lines
            .filter_map(|line| line.strip_prefix("server="))
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(servers(Vec::new()), "192.168.56.1");
    assert_eq!(
        servers(vec![ip("192.0.2.53"), ip("192.0.2.54")]),
        "192.0.2.53 192.0.2.54"
    );
}

#[test]
fn a_url_in_another_script_is_percent_encoded() {
    let files = RouterDir::with(example_with("/start", "/wiki/中文")).rendered();
    assert!(
        files["out/redirects.map"].contains("http://www.example.com/wiki/%E4%B8%AD%E6%96%87\n")
    );
}

#[test]
fn too_many_ports_in_ranges_or_listed_records_are_refused() {
    let mut ranges = EXAMPLE.to_owned();
    for vmid in 401..=421 {
        writeln!(ranges, "[[vm]]\nvmid = {vmid}\nports = [{{ name = 'a', ext = 1024, int = 1024, count = 5000 }}]").unwrap();
    }
    RouterDir::with(ranges)
        .cias("check router.toml")
        .fails(3, "too many ports in ranges: use at most 100000");

    let texts: Vec<String> = (0..=5000).map(|number| number.to_string()).collect();
    RouterDir::with(format!("{EXAMPLE}txt = {texts:?}\n"))
        .cias("check router.toml")
        .fails(3, "found 5001 wildcards and CNAME, MX and TXT records");
}

#[test]
fn one_run_reports_all_findings_with_their_positions_and_renders_nothing() {
    let text = example_with("vmid = 205", "vmid = 200")
        .replace("int = 514", "int = 0")
        .replace("tls =", "tsl =");
    let dir = RouterDir::with(text);
    let position = |finding: &Value| format!("{}:{}", finding["line"], finding["column"]);
    assert_eq!(
        dir.findings().iter().map(position).collect::<Vec<_>>(),
        ["25:1", "57:8", "64:38"]
    );
    dir.cias("render router.toml --out out")
        .fails(3, "router.toml:25:1: proxy.tsl: unknown key");
    assert!(!dir.0.path().join("out").exists());
}

#[test]
fn row_order_encoding_and_line_ends_do_not_change_the_result() {
    let wanted = RouterDir::with(EXAMPLE).rendered();
    let (head, rows) = EXAMPLE.split_once("\n[[").unwrap();
    let mut rows: Vec<&str> = rows.split("\n[[").collect();
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..5 {
        random.shuffle(&mut rows);
        assert_eq!(
            RouterDir::with(format!("{head}\n[[{}", rows.join("\n[["))).rendered(),
            wanted,
            "{rows:?}"
        );
    }

    let windows = format!(
        "\u{feff}{}",
        EXAMPLE
            .replace('\n', "\r\n")
            .replace("www.example.com\"]", "WWW.Example.com\"]")
    );
    let utf_16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(
        (
            RouterDir::with(windows).rendered(),
            RouterDir::with(utf_16).rendered()
        ),
        (wanted.clone(), wanted.clone())
    );
    assert_ne!(
        RouterDir::with(example_with("vmid = 205", "vmid = 205\nenable = false")).rendered(),
        wanted
    );
}

#[test]
fn empty_oversized_missing_and_non_text_files_are_refused() {
    RouterDir::with("").cias("check router.toml").fails(
        3,
        "the file is empty: it must hold a router.toml that starts with schema = 1",
    );

    RouterDir::with(b"# \xe4\n")
        .cias("check router.toml")
        .fails(3, "UTF-8");

    RouterDir::with(vec![b'#'; (8 << 20) + 1])
        .cias("check router.toml")
        .fails(3, "the limit is 8388608");

    RouterDir::with(format!("schema = 1\na = [{}]\n", "1,".repeat(3_500_000)))
        .cias("check router.toml")
        .fails(3, "too many values");

    // Only the first 10,000 findings are kept in memory, and 100 of those are shown.
    RouterDir::with(format!("schema = 1\nvm = [\n{}]\n", "1,\n".repeat(20_000)))
        .cias("check router.toml")
        .fails(3, "and 9900 more");

    RouterDir::with("")
        .cias("check .")
        .fails(3, "is a directory");

    RouterDir::with("")
        .cias("table")
        .fails(3, "etc/cias-router/router.toml does not exist");
}

/// The contents of a page's code blocks in this language.
fn code_blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    page.split(&format!("```{language}\n"))
        .skip(1)
        .map(|rest| rest.split("```").next().unwrap())
        .collect()
}

#[test]
fn the_examples_in_the_manual_are_valid() {
    let example = include_str!("../../../../docs/examples/gateway/router.toml");
    let guide = include_str!("../../../../docs/gateway/publish-a-guest.md");
    let dir = RouterDir::with(example);
    let table = dir.cias("table router.toml").ok();
    for line in code_blocks(guide, "text")[0].lines() {
        assert!(line == "..." || table.contains(line), "{line}\n{table}");
    }

    for page in [
        include_str!("../../../../docs/gateway/reference.md"),
        include_str!("../../../../docs/gateway/get-certificates.md"),
    ] {
        let additions = code_blocks(page, "toml").concat();
        assert_ne!(additions, "");
        RouterDir::with(dir.text() + &additions)
            .cias("check router.toml")
            .ok();
    }
}

#[test]
fn the_keys_in_the_comments_of_the_example_are_valid() {
    let example = include_str!("../../../../docs/examples/gateway/router.toml");
    let mut text = String::new();
    for line in example.lines() {
        let uncommented = line.trim_start_matches(['#', '~', ' ']);
        let is_key = uncommented.split(' ').nth(1) == Some("=");
        if is_key || uncommented.starts_with('[') {
            text += &[uncommented, "\n"].concat();
        }
    }

    assert!(text.lines().count() > 80, "{text}");
    RouterDir::with(text).cias("check router.toml").ok();
}
