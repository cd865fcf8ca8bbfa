//! A node that was off, and a server from older media, get the cluster's site file, with its keys
//! and its password. The administrator's own key, and changes to a storage and a backup job, outlast
//! that.

use anyhow::Result;
use toml_edit::value;

use crate::rack::Rack;

const NEW_MAIL: &str = "new@example.com";

/// Logs in with the added key alone. Do not retry it: sshd blocks an address that keeps failing.
const LOG_IN_WITH_NEW_KEY: &str = "ssh -F /dev/null -i /root/new-key -o IdentitiesOnly=yes -o BatchMode=yes \
    -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null";

const ADD_OWN_KEY: &str = "ssh-keygen -q -t ecdsa -N '' -C by-hand -f /root/own-key && cat /root/own-key.pub >>/etc/pve/priv/authorized_keys";

/// Takes the backups away from `a_mfs`, on either platform.
const MOVE_BACKUPS: &str = "pvesm set a_mfs -content images,iso && cd /etc/pve && for file in $(grep -ls a_mfs vzdump.cron jobs.cfg); do \
    sed s/a_mfs/mfs-backup/ $file >/root/jobs && cat /root/jobs >$file; done";

const BACKUPS_ARE_MOVED: &str = "cd /etc/pve && grep -qs mfs-backup vzdump.cron jobs.cfg && ! grep -qs a_mfs vzdump.cron jobs.cfg \
    && ! sed -n '/a_mfs/,/^$/p' storage.cfg | grep 'content.*backup'";

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    rack.servers[0].run(MOVE_BACKUPS)?;
    let old_key = std::fs::read_to_string(rack.authorize_site_key()?.key.with_extension("pub"))?;
    rack.servers[0].run(ADD_OWN_KEY)?;
    let new_hash = rack.servers[0].run("openssl passwd -6 another")?;
    let has_new_logins = format!(
        "grep -F 'root:{new_hash}:' /etc/shadow && grep by-hand /root/.ssh/authorized_keys && ! grep -F '{}' /root/.ssh/authorized_keys",
        old_key.trim()
    );

    apply_without_third_node(rack, &new_hash)?;
    rack.servers[0].run(&has_new_logins)?;
    rack.servers[1].run(&has_new_logins)?;
    rack.servers[0].run(&format!("{LOG_IN_WITH_NEW_KEY} 10.254.1.1 true"))?;

    let has_new_site = format!("grep -F {NEW_MAIL} /etc/cias/site.toml");
    rack.servers[2].power_on()?;
    rack.wait_on(2, &has_new_site)?;
    rack.wait_until_joined(3)?;
    rack.servers[0].run(&format!("{LOG_IN_WITH_NEW_KEY} 10.254.1.2 true"))?;

    rack.servers[2].run(&has_new_logins)?;

    // The installer would have put the key of the media there.
    let newcomer = rack.add_server()?;
    newcomer.write_file("/root/.ssh/authorized_keys", 0o600, &old_key)?;
    newcomer.power_on()?;
    rack.wait_on(3, &format!("{has_new_site} && cias run"))?;
    rack.servers[3].run("cmp -n 16M /dev/xvdb /dev/zero")?;
    rack.servers[3].run(BACKUPS_ARE_MOVED)?;
    rack.servers[3].run(&has_new_logins)?;
    rack.wait_on(0, "[ $(cias doctor --patient | grep 'can log in as root' | tee /dev/stderr | sed 's/.*by-hand.*/ours/') = ours ]")?;

    rack.servers[3].run(&format!(
        "sed -i s/{NEW_MAIL}/own@example.com/ /etc/cias/site.toml"
    ))?;
    rack.wait_on(
        0,
        "cias doctor --patient | grep 'pve-rack-a-1-3: its site file differs.* in site.mail:'",
    )
}

fn apply_without_third_node(rack: &Rack, password_hash: &str) -> Result<()> {
    let mut site = rack.site.clone();
    site["site"]["mail"] = value(NEW_MAIL);
    let key = rack.servers[0]
        .run("ssh-keygen -q -t ecdsa -b 521 -N '' -f /root/new-key && cat /root/new-key.pub")?;
    site["site"]["ssh_keys"] = value(toml_edit::Array::from_iter([key.trim()]));
    site["site"]["root_password_hash"] = value(password_hash);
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
