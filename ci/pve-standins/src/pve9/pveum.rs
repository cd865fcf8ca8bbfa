//! A stand-in for `pveum` of Proxmox VE 9: it adds users, roles, permissions and tokens.
//!
//! The files and the refusals were compared with the real program, those of `user modify` only with
//! its source. Unlike it, this takes any
//! privilege and any role that begins with `PVE`, gives each permission a line of its own, and prints
//! a new token without a frame.

use anyhow::{Context, Result, bail, ensure};

use super::guests::random_uuid;
use super::options::Options;
use super::{lock, read_text};
use crate::args::Args;
use crate::etc_pve;
use crate::host::Host;
use crate::pvesm::schema::split_list;

const USER_CFG: &str = "/etc/pve/user.cfg";
const TOKEN_CFG: &str = "/etc/pve/priv/token.cfg";

/// The lines of one of the two files.
struct ConfigLines(Vec<String>);

impl ConfigLines {
    fn has(&self, start: &str) -> bool {
        self.0.iter().any(|line| line.starts_with(start))
    }

    /// Removes the line that begins with `start`, and adds one that goes on with `rest`.
    fn replace(&mut self, start: &str, rest: Option<&str>) {
        self.0.retain(|line| !line.starts_with(start));
        self.0.extend(rest.map(|rest| format!("{start}{rest}")));
    }
}

fn edit(
    host: &Host,
    file: &str,
    change: impl FnOnce(&mut ConfigLines) -> Result<()>,
) -> Result<()> {
    let lock = file.replace("/etc/pve/", "file-").replace(['.', '/'], "_");
    lock::with_lock(host, &lock, || {
        let mut lines = ConfigLines(read_text(host, file).lines().map(str::to_owned).collect());
        change(&mut lines)?;
        lines.0.push(String::new());
        etc_pve::write(&host.path(file), lines.0.join("\n").as_bytes())
    })
}

pub fn run(host: &Host, mut args: Args) -> Result<u8> {
    let mut next = || args.take_first().unwrap_or_default();
    let mut command = format!("{} {}", next(), next());
    if command == "user token" {
        command = format!("{command} {}", next());
    }
    let (usage, known) = match command.as_str() {
        "acl delete" => ("pveum acl delete <path> [OPTIONS]", "roles users"),
        "acl modify" => ("pveum acl modify <path> [OPTIONS]", "roles users"),
        "role add" => ("pveum role add <roleid> [OPTIONS]", "privs"),
        "role modify" => ("pveum role modify <roleid> [OPTIONS]", "privs"),
        "user add" => ("pveum user add <userid> [OPTIONS]", "comment"),
        "user modify" => ("pveum user modify <userid> [OPTIONS]", "email"),
        "user token add" => (
            "pveum user token add <userid> <tokenid> [OPTIONS] [FORMAT_OPTIONS]",
            "comment privsep?",
        ),
        "user token remove" => (
            "pveum user token remove <userid> <tokenid> [FORMAT_OPTIONS]",
            "",
        ),
        _ => bail!("ERROR: unknown command 'pveum {command}'"),
    };

    let options = Options::parse(usage, known, &args.remaining)?;
    edit(host, USER_CFG, |config| match command.split_once(' ') {
        Some(("acl", action)) => set_acl(config, action, &options).context("ACL update failed"),
        Some(("role", action)) => set_role(config, action, &options),
        Some((_, "add")) => add_user(config, &options),
        Some((_, "modify")) => set_mail(config, &options),
        _ => set_token(host, config, &command, &options),
    })?;
    Ok(0)
}

fn set_acl(config: &mut ConfigLines, action: &str, options: &Options) -> Result<()> {
    let [path, user, role] = ["path", "users", "roles"].map(|name| options.text(name));
    let is_built_in = role.starts_with("PVE") || ["Administrator", "NoAccess"].contains(&role);
    ensure!(
        is_built_in || config.has(&format!("role:{role}:")),
        "role '{role}' does not exist"
    );
    ensure!(
        config.has(&format!("user:{user}:")),
        "user '{user}' does not exist"
    );
    config.replace(
        &format!("acl:1:{path}:{user}:{role}:"),
        (action == "modify").then_some(""),
    );
    Ok(())
}

fn set_role(config: &mut ConfigLines, action: &str, options: &Options) -> Result<()> {
    let role = options.text("roleid");
    let start = format!("role:{role}:");
    if action == "modify" {
        ensure!(
            config.has(&start),
            "update role failed: role '{role}' does not exist"
        );
    } else if role.to_uppercase().starts_with("PVE") {
        let why = "cannot use role ID starting with the (case-insensitive) 'PVE' namespace";
        return Err(options.invalid("roleid", why));
    } else {
        ensure!(
            !config.has(&start),
            "create role failed: role '{role}' already exists"
        );
    }

    let mut privileges = split_list(options.text("privs"));
    privileges.sort();
    config.replace(&start, Some(&format!("{}:", privileges.join(","))));
    Ok(())
}

fn add_user(config: &mut ConfigLines, options: &Options) -> Result<()> {
    let user = options.text("userid");
    let start = format!("user:{user}:");
    ensure!(
        !config.has(&start),
        "create user failed: user '{user}' already exists"
    );
    config.replace(
        &start,
        Some(&format!("1:0::::{}::", options.text("comment"))),
    );
    Ok(())
}

fn set_mail(config: &mut ConfigLines, options: &Options) -> Result<()> {
    let (user, address) = (options.text("userid"), options.text("email"));
    if !address.is_empty() && address.split(['.', '@']).any(str::is_empty) {
        let why = "invalid format - value does not look like a valid email address";
        return Err(options.invalid("email", why));
    }
    let start = format!("user:{user}:");
    let line = config.0.iter_mut().find(|line| line.starts_with(&start));
    let line = line.with_context(|| format!("update user failed: no such user ('{user}')"))?;

    let mut fields: Vec<&str> = line.split(':').collect();
    fields.resize(fields.len().max(10), "");
    fields[6] = address;
    *line = fields.join(":");
    Ok(())
}

fn set_token(
    host: &Host,
    config: &mut ConfigLines,
    command: &str,
    options: &Options,
) -> Result<()> {
    let [user, token, comment] = ["userid", "tokenid", "comment"].map(|name| options.text(name));
    ensure!(
        config.has(&format!("user:{user}:")),
        "no such user ('{user}')"
    );
    let start = format!("token:{user}!{token}:");

    let secret = if command == "user token remove" {
        ensure!(
            config.has(&start),
            "no such token '{token}' for user '{user}'"
        );
        config.replace(&start, None);
        None
    } else if config.has(&start) {
        return Err(options.invalid("tokenid", "Token already exists."));
    } else {
        let privsep = options.get("privsep").unwrap_or("1");
        config.replace(&start, Some(&format!("0:{privsep}:{comment}:")));
        let secret = random_uuid()?;
        println!("full-tokenid {user}!{token}\nvalue {secret}");
        Some(secret)
    };
    edit(host, TOKEN_CFG, |secrets| {
        secrets.replace(&format!("{user}!{token} "), secret.as_deref());
        Ok(())
    })
}
