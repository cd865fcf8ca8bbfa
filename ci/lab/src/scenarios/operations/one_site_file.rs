//! A node that was off, and a server from older media, get the cluster's site file. The
//! administrator's changes to a storage and a backup job outlast that.

use anyhow::{Context, Result};
use toml_edit::value;

use crate::rack::Rack;

const NEW_MAIL: &str = "new@example.com";

/// Logs in with the added key alone. Do not retry it: sshd blocks an address that keeps failing.
const LOG_IN_WITH_NEW_KEY: &str = "ssh -F /dev/null -i /root/new-key -o IdentitiesOnly=yes -o BatchMode=yes \
    -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null";

/// Takes the backups away from `a_mfs`, on either platform.
const MOVE_BACKUPS: &str = "pvesm set a_mfs -content images,iso && cd /etc/pve && for file in $(grep -ls a_mfs vzdump.cron jobs.cfg); do \
    sed s/a_mfs/mfs-backup/ $file >/root/jobs && cat /root/jobs >$file; done";

const BACKUPS_ARE_MOVED: &str = "cd /etc/pve && grep -qs mfs-backup vzdump.cron jobs.cfg && ! grep -qs a_mfs vzdump.cron jobs.cfg \
    && ! sed -n '/a_mfs/,/^$/p' storage.cfg | grep 'content.*backup'";

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    rack.servers[0].run(MOVE_BACKUPS)?;
    apply_without_third_node(rack)?;
    rack.servers[0].run(&format!("{LOG_IN_WITH_NEW_KEY} 10.254.1.1 true"))?;

    let has_new_site = format!("grep -F {NEW_MAIL} /etc/cias/site.toml");
    rack.servers[2].power_on()?;
    rack.wait_on(2, &has_new_site)?;
    rack.wait_until_joined(3)?;
    rack.servers[0].run(&format!("{LOG_IN_WITH_NEW_KEY} 10.254.1.2 true"))?;

    rack.add_server()?.power_on()?;
    rack.wait_on(3, &format!("{has_new_site} && cias run"))?;
    rack.servers[3].run("cmp -n 16M /dev/xvdb /dev/zero")?;
    rack.servers[3].run(BACKUPS_ARE_MOVED)?;

    rack.servers[3].run(&format!(
        "sed -i s/{NEW_MAIL}/own@example.com/ /etc/cias/site.toml"
    ))?;
    rack.wait_on(
        0,
        "cias doctor --patient | grep 'pve-rack-a-1-3: its site file differs.* in site.mail:'",
    )
}

fn apply_without_third_node(rack: &Rack) -> Result<()> {
    let mut site = rack.site.clone();
    site["site"]["mail"] = value(NEW_MAIL);
    let key = rack.servers[0]
        .run("ssh-keygen -q -t ecdsa -b 521 -N '' -f /root/new-key && cat /root/new-key.pub")?;
    let keys = site["site"]["ssh_keys"]
        .as_array_mut()
        .context("the lab's site has no keys")?;
    keys.push(key.trim());
    site["disks"]["enable"] = value(false);
    rack.servers[0].write_file("/root/new.toml", 0o600, site.to_string())?;
    site["network"]["witness"] = value("10.254.0.77");
    rack.servers[0].write_file("/root/witness.toml", 0o600, site.to_string())?;

    rack.sync_disks()?;
    rack.cut_power(&[2])?;
    rack.wait_on(
        0,
        "cias site apply /root/witness.toml --dry-run 2>&1 | grep 'only on all nodes together'",
    )?;
    rack.run_and_show(
        0,
        "cias site apply /root/new.toml --yes",
        &["all 2 reachable nodes", "takes the file when it returns"],
    )?;
    Ok(())
}
