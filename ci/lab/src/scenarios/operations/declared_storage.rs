//! `cias site apply` defines an unreachable storage, and moves the backup job to it. On Proxmox VE 9
//! it also creates a storage with a password and an API user, whose token `cias rotate` replaces, and sets
//! the repository.

use anyhow::Result;
use cias_platform::Platform;

use crate::rack::Rack;

const NFS_STORAGE: &str = "[[storage]]\nname = 'far'\ntype = 'nfs'\nserver = '10.254.0.77'\n\
    export = '/first'\ncontent = ['backup']\n";

const PVE9_ENTRIES: &str = "[[storage]]\nname = 'vault'\ntype = 'pbs'\nserver = '10.254.0.77'\ndatastore = 'main'\n\
    [[site.secrets.storage]]\nname = 'vault'\npassword = 'correct horse'\n\
    [[api_user]]\nname = 'tf@pve'\nrole = 'Tf'\nprivileges = ['VM.Audit']\ntoken = 'ci'\n\
    [[site.secrets.api_user]]\nname = 'tf@pve'\ntoken_secret = '11111111-5a5a-4a5a-8a5a-5a5a5a5a5a5a'\n";

const APPLY: &str = "cias site apply /root/new.toml --yes";

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    let master = &rack.servers[0];
    let other = &rack.servers[1];
    let mut site = rack.site.clone();
    site["backup"]["storage"] = "far".into();
    site["backup"]["retention"] = "keep-last=3".into();
    other.write_file("/root/new.toml", 0o600, format!("{site}\n{NFS_STORAGE}"))?;
    other.run(APPLY)?;
    other.run("cd /etc/pve && grep 'export /first' storage.cfg && ! grep disable storage.cfg")?;
    other.run("cd /etc/pve && grep -E 'maxfiles 3|keep-last=3' /dev/null $(grep -ls 'storage far' vzdump.cron jobs.cfg)")?;

    master.run("pvesm set far -disable 1 && cias run && grep disable /etc/pve/storage.cfg")?;
    other.run("sed -i s,/first,/second, /root/new.toml")?;
    other.run_expecting(APPLY, 5, &["its export is /first", "pvesm remove far"])?;

    site["proxmox"]["repository"] = "test".into();
    other.write_file(
        "/root/new.toml",
        0o600,
        format!("{site}\n{NFS_STORAGE}{PVE9_ENTRIES}"),
    )?;
    if rack.platform == Platform::Pve3 {
        other.run(&format!(
            "{APPLY} 2>&1 | grep 'has no type pbs: use one of'"
        ))?;
        return Ok(());
    }

    // A file in the place of the passwords' directory makes `pvesm add` fail.
    master.run("touch /etc/pve/priv/storage")?;
    other.run_expecting(APPLY, 1, &["the storage vault is not as"])?;
    master.run("rm /etc/pve/priv/storage")?;

    other.run(APPLY)?;
    for server in [master, other] {
        server.run("grep -x 'correct horse' /etc/pve/priv/storage/vault.pw")?;
        server.run("grep '^tf@pve!ci 11111111-' /etc/pve/priv/token.cfg")?;
        server.run("grep -x 'acl:1:/:tf@pve:Tf:' /etc/pve/user.cfg")?;
        server.run("apt-get update --print-uris | grep /pve-test/")?;
        server.run("! grep -r -e 'correct horse' -e 11111111-5a5a /var/log")?;
    }
    rotation_replaces_the_token(rack)
}

fn rotation_replaces_the_token(rack: &Rack) -> Result<()> {
    let said = [
        "API tokens have new secrets",
        "not changed, although old media have them: site.root_password_hash, site.secrets.storage",
    ];
    rack.run_and_show(1, "cias rotate --yes", &said)?;
    let secret = rack.servers[1]
        .run("grep ^token_secret /root/site-rotated.toml | grep -oE '[0-9a-f-]{36}'")?;
    rack.wait_on_each(&format!(
        "grep -x 'tf@pve!ci {secret}' /etc/pve/priv/token.cfg && ! grep 11111111-5a5a /etc/pve/priv/token.cfg /etc/cias/site.toml && ! grep -r {secret} /var/log"
    ))
}
