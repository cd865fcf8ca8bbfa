//! The storages, API users, backup job and repository that a site declares, on a node in a directory.

use std::os::unix::process::ExitStatusExt;

use cias_host::testing::sweep;

use crate::support::node::{Node, PINNED_FOUNDER};
use crate::support::pve9::fresh_node;

const PASSWORD: &str = "it's a $ecret";
const TOKEN: &str = "11111111-5a5a-4a5a-8a5a-5a5a5a5a5a5a";

/// A stand-in for `pvesm` that reaches no server, and refuses the storage in the file `refused`.
const PVESM: &str = r#"cd $ROOT/etc/pve
case $* in
set*'-disable 0') exec /bin/sed -i "/: $2\$/,/^\$/{/disable/d}" storage.cfg ;;
set*) id=$2; shift 2 ;;
add*'-disable 1'*) id=$3
    if /bin/grep -qs "$id\$" $ROOT/refused; then echo 'invalid format' >&2; exit 255; fi
    if /bin/grep -qs ": $id\$" storage.cfg; then echo 'already defined' >&2; exit 255; fi
    printf '\n%s: %s\n' $2 $id >> storage.cfg; shift 3 ;;
*) echo 'is not online' >&2; exit 255 ;;
esac
while test $# -gt 1; do printf '\t%s %s\n' ${1#-} $2 >> storage.cfg; shift 2; done
test "$1" != -password || /bin/cat > priv/$id.pw"#;

/// A stand-in for `pveum`.
const PVEUM: &str = r#"cd $ROOT/etc/pve
case $* in
'user add'*) echo "user:$3:1:0::::$5::" ;;
'acl modify'*) echo "acl:1:$3:$5:$7:" ;;
'user token add'*) echo "token:$4!$5:0:$7:$9:"; echo "$4!$5 random" >> priv/token.cfg ;;
'user token remove'*) /bin/sed -i "/$4!$5/d" user.cfg priv/token.cfg ;;
*) exit 255 ;;
esac >> user.cfg"#;

fn site() -> String {
    format!(
        "{PINNED_FOUNDER}[proxmox]\nrepository = 'no-subscription'\n\
         [backup]\nstorage = 'vault'\nretention = 'keep-daily=7'\n\
         [[storage]]\nname = 'nas'\ntype = 'nfs'\nserver = '192.0.2.5'\nexport = '/e'\n\
         [[storage]]\nname = 'vault'\ntype = 'pbs'\nserver = '192.0.2.6'\ndatastore = 'main'\n\
         [[api_user]]\nname = 'tf@pve'\nrole = 'PVEAdmin'\ntoken = 'ci'\n\
         [[site.secrets.storage]]\nname = 'vault'\npassword = \"{PASSWORD}\"\n\
         [[site.secrets.api_user]]\nname = 'tf@pve'\ntoken_secret = '{TOKEN}'\n"
    )
}

fn founder() -> Node {
    let node = fresh_node(&site());
    for (program, script) in [("pvesm", PVESM), ("pveum", PVEUM)] {
        node.stub(program, Some(script));
    }
    node.put("etc/apt/sources.list.d/debian.sources", "");
    node
}

#[test]
fn everything_is_created_once_and_no_secret_is_shown() {
    let node = founder();
    let (plan, _) = node.assert_exit(0, &["plan"]);
    let (_, messages) = node.assert_exit(0, &["run"]);
    let created = [
        ("etc/pve/storage.cfg", "pbs: vault"),
        ("etc/pve/priv/vault.pw", PASSWORD),
        ("etc/pve/user.cfg", "acl:1:/:tf@pve:PVEAdmin:"),
        ("etc/pve/priv/token.cfg", TOKEN),
        ("etc/pve/jobs.cfg", "storage vault"),
        ("etc/pve/jobs.cfg", "prune-backups keep-daily=7"),
        (
            "etc/apt/sources.list.d/proxmox.sources",
            "pve-no-subscription",
        ),
    ];
    for (file, part) in created {
        assert!(node.read(file).contains(part), "{file}: {messages}");
    }
    assert!(!node.read("etc/pve/storage.cfg").contains("disable"));

    for (file, _) in created {
        node.put(file, "");
    }
    let mut files = node.snapshot();
    node.assert_exit(0, &["run"]);
    assert_eq!(node.snapshot(), files, "a deletion was undone");

    files.retain(|path, _| !path.ends_with("site.toml"));
    let logs = [
        plan,
        messages,
        node.read("calls"),
        node.read("var/log/cias/firstboot.log"),
    ];
    for text in files.values().chain(&logs) {
        assert!(!text.contains("$ecret") && !text.contains(TOKEN), "{text}");
    }
}

#[test]
fn a_refused_storage_blocks_nothing_and_is_tried_again() {
    let node = founder();
    node.put("refused", "nas\n");
    node.assert_exit(0, &["run"]);
    let (status, _) = node.assert_exit(0, &["status"]);
    assert!(status.contains("the storage nas is not"), "{status}");
    assert!(!status.contains("`pvesm "), "{status}");
    let (verbose, _) = node.assert_exit(0, &["status", "--verbose"]);
    assert!(verbose.contains("`pvesm "), "{verbose}");
    assert!(node.read("etc/pve/storage.cfg").contains("pbs: vault"));
    assert!(node.read("etc/pve/priv/token.cfg").contains(TOKEN));

    node.put("refused", "");
    node.assert_exit(0, &["run"]);
    assert!(node.read("etc/pve/storage.cfg").contains("nfs: nas"));
}

#[test]
fn secrets_follow_the_site_and_a_removed_entry_loses_only_its_token() {
    let node = founder();
    node.assert_exit(0, &["run"]);
    let storages = node.read("etc/pve/storage.cfg");
    let tokens = "etc/pve/priv/token.cfg";
    node.put(tokens, node.read(tokens) + "root@pam!own x\n");

    let new_token = TOKEN.replace('1', "2");
    node.site(&site().replace(PASSWORD, "new").replace(TOKEN, &new_token));
    node.assert_exit(0, &["run"]);
    assert_eq!(node.read("etc/pve/priv/vault.pw"), "new\n");
    assert_eq!(
        node.read(tokens),
        format!("root@pam!own x\ntf@pve!ci {new_token}\n")
    );

    node.site(PINNED_FOUNDER);
    node.assert_exit(0, &["run"]);
    assert_eq!(node.read(tokens), "root@pam!own x\n");
    assert_eq!(node.read("etc/pve/storage.cfg"), storages);
}

#[test]
fn a_node_from_older_media_undoes_nothing_that_a_recovery_has_restored() {
    let node = founder();
    node.assert_exit(0, &["run"]);
    let restored = || {
        ["jobs.cfg", "storage.cfg", "priv/token.cfg", "priv/vault.pw"]
            .map(|file| node.read(&format!("etc/pve/{file}")))
    };
    let before = restored();
    let request =
        serde_json::json!({ "recover": { "take-settings": node.read("etc/cias/site.toml") } });
    let request = node.put("request", request.to_string());

    let older = site()
        .replace("daily=7", "daily=2")
        .replace(PASSWORD, "old")
        .replace(TOKEN, &TOKEN.replace('1', "2"));
    for media in [&older, PINNED_FOUNDER] {
        node.site(media);
        let input = std::fs::File::open(&request).unwrap();
        let reply = node.command(&["obey"], &[]).stdin(input).output().unwrap();
        node.assert_exit(0, &["run"]);
        assert_eq!(restored(), before, "{reply:?}");
    }
    assert!(!node.read("var/log/cias/firstboot.log").contains(TOKEN));
}

#[test]
fn the_entries_are_finished_after_a_power_cut_at_any_point() {
    let uninterrupted = founder();
    let list = uninterrupted.path("points");
    uninterrupted.cias(&["run"], &[("CIAS_FAILPOINT_LIST", list.to_str().unwrap())]);
    let points = uninterrupted.read("points");
    std::fs::remove_file(list).unwrap();
    let number = |point: &str| points.lines().position(|line| line == point).unwrap() + 1;

    let first = number("step define the site's own storages before");
    let end = number("step create the API users after");
    for point in sweep(first..end) {
        let node = founder();
        let cut = node.cias(&["run"], &[("CIAS_FAILPOINT", &format!("#{point}"))]);
        assert!(cut.status.signal().is_some(), "point {point}");
        // pmxcfs would let the lock expire. At most points nobody holds it.
        let _ = std::fs::remove_dir(node.path("etc/pve/priv/lock/file-priv_token_cfg"));

        node.assert_exit(0, &["run"]);
        assert_eq!(node.snapshot(), uninterrupted.snapshot(), "point {point}");
    }
}

#[test]
fn a_wrong_value_gets_a_finding_that_shows_no_secret() {
    let nfs = "export = '/e'";
    for (from, to, key) in [
        ("'nfs'", "'smb'", "storage.type"),
        ("'nas'", "'local'", "storage.name"),
        (nfs, "", "storage.export"),
        (nfs, "export = '/'", "storage.export"),
        (nfs, "export = '/e'\nshare = 'a'", "storage.share"),
        (
            nfs,
            "export = '/e'\noptions = 'password=$ecret'",
            "storage.options",
        ),
        ("'main'", "'main'\ncontent = ['iso']", "storage.content"),
        ("'main'", "'main'\npassword = '$ecret'", "storage.password"),
        ("'vault'\npassword", "'other'\npassword", "storage.name"),
        ("it's", "ït's", "site.secrets.storage.password"),
        ("storage = 'vault'", "storage = 'nas'", "backup.storage"),
        ("keep-daily=7", "keep-daily=0", "backup.retention"),
        ("no-subscription", "free", "proxmox.repository"),
        ("PVEAdmin", "Terraform", "api_user.role"),
        (
            "'PVEAdmin'",
            "'Tf'\nprivileges = ['VM.Monitor']",
            "api_user.privileges",
        ),
        ("'tf@pve'\nrole", "'other@pve'\nrole", "api_user.name"),
        (TOKEN, "$ecret", "site.secrets.api_user.token_secret"),
    ] {
        let text = cias_site::testing::example() + &site().replace(from, to);
        let findings = cias_site::from_text(&text).unwrap_err();
        let keys: Vec<&str> = findings.iter().map(|it| it.key.as_str()).collect();
        assert_eq!(keys, [key], "{to}");
        assert!(!findings[0].to_string().contains("$ecret"), "{to}");
    }
}
