//! Users, roles and API tokens of Proxmox VE 9: `user.cfg`, and the calls of `pveum` that change it
//! (docs/dev/facts-pve-9.md 6.4).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use cias_host::runner::Command;
use cias_host::system::Sysroot;

use crate::{Platform, pmxcfs};

const USER_CFG: &str = "/etc/pve/user.cfg";
const TOKEN_CFG: &str = "/etc/pve/priv/token.cfg";

/// The comment of the users and tokens that CIAS creates.
const OUR_COMMENT: &str = "from site.toml";

/// Who may do what. It has no `Debug`, because it holds the tokens' secrets.
#[derive(Default)]
pub struct AccessConfig {
    pub users: BTreeSet<String>,
    /// The privileges of each role that is not built in.
    pub roles: BTreeMap<String, BTreeSet<String>>,
    /// By [`token_id`].
    pub tokens: BTreeMap<String, ApiToken>,
    /// Each user with a role that it has on the whole cluster.
    grants: BTreeSet<(String, String)>,
}

pub struct ApiToken {
    pub is_ours: bool,
    /// Empty if the token has none.
    pub secret: String,
}

impl AccessConfig {
    pub fn read(root: &Sysroot) -> Result<Self> {
        let users = pmxcfs::read_or_empty(root, USER_CFG)?;
        Ok(Self::parse(
            &users,
            &pmxcfs::read_or_empty(root, TOKEN_CFG)?,
        ))
    }

    pub fn parse(user_cfg: &str, token_cfg: &str) -> Self {
        let secrets: BTreeMap<&str, &str> = token_cfg
            .lines()
            .filter_map(|line| line.split_once(' '))
            .collect();

        let mut config = Self::default();
        for line in user_cfg.lines() {
            match line.split(':').map(str::trim).collect::<Vec<_>>()[..] {
                ["user", name, ..] => {
                    config.users.insert(name.to_owned());
                }
                ["role", name, privileges, ..] => {
                    config
                        .roles
                        .insert(name.to_owned(), items(privileges).collect());
                }
                ["token", id, _, _, comment, ..] => {
                    let token = ApiToken {
                        is_ours: comment == OUR_COMMENT,
                        secret: secrets.get(id).copied().unwrap_or_default().to_owned(),
                    };
                    config.tokens.insert(id.to_owned(), token);
                }
                ["acl", "1", "/", users, roles, ..] => {
                    for user in items(users) {
                        config
                            .grants
                            .extend(items(roles).map(|role| (user.clone(), role)));
                    }
                }
                _ => {}
            }
        }
        config
    }

    pub fn has_role(&self, user: &str, role: &str) -> bool {
        self.grants.contains(&(user.to_owned(), role.to_owned()))
    }
}

fn items(list: &str) -> impl Iterator<Item = String> {
    list.split(',')
        .filter(|item| !item.is_empty())
        .map(str::to_owned)
}

pub fn token_id(user: &str, token: &str) -> String {
    format!("{user}!{token}")
}

fn pveum(args: &[&str]) -> Command {
    Command::new("pveum").args(args.iter().copied())
}

fn joined(privileges: &BTreeSet<String>) -> String {
    privileges.iter().cloned().collect::<Vec<_>>().join(",")
}

pub fn add_role(role: &str, privileges: &BTreeSet<String>) -> Command {
    pveum(&["role", "add", role, "--privs", &joined(privileges)])
}

pub fn set_privileges(role: &str, privileges: &BTreeSet<String>) -> Command {
    pveum(&["role", "modify", role, "--privs", &joined(privileges)])
}

/// The user has no password, so only its tokens can log in.
pub fn add_user(user: &str) -> Command {
    pveum(&["user", "add", user, "--comment", OUR_COMMENT])
}

/// Gives root, and so Proxmox's own notifications, the mail address `new`. `None` unless root has the
/// address `old` on Proxmox VE 9.
pub fn replace_root_mail(root: &Sysroot, old: &str, new: &str) -> Result<Option<Command>> {
    if old == new || Platform::of(root) != Platform::Pve9 {
        return Ok(None);
    }
    let users = pmxcfs::read_or_empty(root, USER_CFG)?;
    let fields = users
        .lines()
        .find_map(|it| it.strip_prefix("user:root@pam:"));
    let has_old = fields.and_then(|it| it.split(':').nth(4)) == Some(old);
    Ok(has_old.then(|| pveum(&["user", "modify", "root@pam", "--email", new])))
}

pub fn grant_role(user: &str, role: &str) -> Command {
    pveum(&["acl", "modify", "/", "--users", user, "--roles", role])
}

pub fn revoke_role(user: &str, role: &str) -> Command {
    pveum(&["acl", "delete", "/", "--users", user, "--roles", role])
}

/// The token has its user's permissions, and a random secret.
pub fn add_token(user: &str, token: &str) -> Command {
    pveum(&["user", "token", "add", user, token]).args(["--privsep", "0", "--comment", OUR_COMMENT])
}

pub fn remove_token(user: &str, token: &str) -> Command {
    pveum(&["user", "token", "remove", user, token])
}

/// Replaces the secret of a token. `pveum` has no option for that, so this edits its file under its
/// lock.
pub fn set_token_secret(root: &Sysroot, id: &str, secret: &str) -> Result<()> {
    pmxcfs::with_lock(root, "file-priv_token_cfg", || {
        let exists = AccessConfig::read(root)?.tokens.contains_key(id);
        ensure!(exists, "{USER_CFG} has no token {id}");

        let old = pmxcfs::read_or_empty(root, TOKEN_CFG)?;
        let new_line = format!("{id} {secret}\n");
        let others = old
            .lines()
            .filter(|line| line.split(' ').next() != Some(id));
        let lines: Vec<&str> = others.chain([new_line.as_str()]).collect();
        pmxcfs::write_text(root, TOKEN_CFG, &lines.join("\n"))
    })
}
