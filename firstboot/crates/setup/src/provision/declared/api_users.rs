//! Plans the calls of `pveum` for one `[[api_user]]`.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use cias_host::hex;
use cias_host::system::Sysroot;
use cias_platform::access::{self, AccessConfig, token_id};
use cias_platform::pmxcfs::cias::DECLARED_API_USERS;
use cias_site::Site;
use cias_site::region::keyed_hash;
use serde::{Deserialize, Serialize};

use super::{AppliedEntry, EntryAction, EntryPlan, secret_checksum};

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct AppliedApiUser {
    role: String,
    privileges: BTreeSet<String>,
    token: String,
    secret_checksum: String,
}

impl AppliedEntry for AppliedApiUser {
    const STEP_NAME: &'static str = "create the API users";
    const RECORD: &'static str = DECLARED_API_USERS;
    const NOUN: &'static str = "API user";

    fn names(site: &Site) -> Vec<String> {
        site.api_user.iter().map(|it| it.name.clone()).collect()
    }

    fn plan(
        root: &Sysroot,
        site: &Site,
        name: &str,
        old: Option<&Self>,
    ) -> Result<EntryPlan<Self>> {
        plan_user(&AccessConfig::read(root)?, site, name, old)
    }
}

/// The secret that `cias rotate` gives the token of `user`: a UUID of version 4, as Proxmox VE makes
/// them. It follows from the new site key, so each node, and a repeated rotation, gets the same one.
pub fn rotated_token_secret(site_key: &str, user: &str) -> Result<String> {
    let hex = hex::encode(keyed_hash(site_key, "cias API token", user.as_bytes())?);
    let [first, second, third, fourth, last] =
        [0..8, 8..12, 12..15, 15..18, 18..30].map(|digits| &hex[digits]);
    Ok(format!("{first}-{second}-4{third}-8{fourth}-{last}"))
}

fn plan_user(
    found: &AccessConfig,
    site: &Site,
    name: &str,
    old: Option<&AppliedApiUser>,
) -> Result<EntryPlan<AppliedApiUser>> {
    let entry = site.api_user.iter().find(|it| it.name == name);

    // A token that has left the site file is revoked, unless the administrator has made it again.
    let mut actions = Vec::new();
    if let Some(old) = old
        && entry.is_none_or(|entry| entry.token != old.token)
        && let Some(token) = found.tokens.get(&token_id(name, &old.token))
        && secret_checksum(site, &token.secret)? == old.secret_checksum
    {
        actions.push(EntryAction::run(access::remove_token(name, &old.token)));
    }
    let Some(entry) = entry else {
        actions.push(EntryAction::Record(None));
        return Ok(Ok(actions));
    };

    let secret = site.secrets.api_user.get(name);
    let secret = secret.with_context(|| format!("the site has no secret for {name}"))?;
    let new = AppliedApiUser {
        role: entry.role.clone(),
        privileges: entry.privileges.clone(),
        token: entry.token.clone(),
        secret_checksum: secret_checksum(site, secret)?,
    };

    // A rotation does not ask for a token back that the administrator has deleted or made again.
    let mut old = old.cloned();
    if let Some(old) = &mut old
        && *secret == rotated_token_secret(&site.secrets.key, name)?
        && !has_recorded_token(found, site, name, old)?
    {
        old.secret_checksum.clone_from(&new.secret_checksum);
    }

    Ok(UserPlanner {
        found,
        name,
        secret,
        old: old.as_ref(),
        new,
        actions,
    }
    .plan())
}

fn has_recorded_token(
    found: &AccessConfig,
    site: &Site,
    name: &str,
    old: &AppliedApiUser,
) -> Result<bool> {
    let Some(token) = found.tokens.get(&token_id(name, &old.token)) else {
        return Ok(false);
    };
    Ok(token.is_ours || secret_checksum(site, &token.secret)? == old.secret_checksum)
}

struct UserPlanner<'a> {
    found: &'a AccessConfig,
    name: &'a str,
    secret: &'a str,
    old: Option<&'a AppliedApiUser>,
    new: AppliedApiUser,
    actions: Vec<EntryAction<AppliedApiUser>>,
}

impl UserPlanner<'_> {
    fn plan(mut self) -> EntryPlan<AppliedApiUser> {
        if self.old == Some(&self.new) {
            return Ok(Vec::new());
        }
        self.plan_role()?;

        // A user may have been deleted because its secret has leaked, so it returns only with another.
        let exists = self.found.users.contains(self.name);
        if !exists && self.has_new_secret() {
            // Without its record, an interrupted creation is finished like the first one.
            self.old = None;
            self.actions.push(EntryAction::Record(None));
            self.actions
                .push(EntryAction::run(access::add_user(self.name)));
        }
        if exists || self.has_new_secret() {
            self.plan_grant();
            self.plan_token()?;
        }
        self.actions.push(EntryAction::Record(Some(self.new)));
        Ok(self.actions)
    }

    fn has_new_secret(&self) -> bool {
        self.old
            .is_none_or(|old| old.secret_checksum != self.new.secret_checksum)
    }

    fn plan_role(&mut self) -> Result<(), String> {
        let AppliedApiUser {
            role, privileges, ..
        } = &self.new;
        let before = self
            .old
            .filter(|old| old.role == *role)
            .map(|old| &old.privileges);
        let command = match (self.found.roles.get(role), before) {
            _ if privileges.is_empty() => return Ok(()),
            (None, _) => access::add_role(role, privileges),
            (Some(found), _) if found == privileges || before == Some(privileges) => return Ok(()),
            (Some(found), Some(before)) => {
                let added = privileges - before;
                let removed = before - privileges;
                access::set_privileges(role, &(&(found | &added) - &removed))
            }
            (Some(_), None) => {
                return Err(format!(
                    "the role {role} exists with other privileges; list those in the site file, or choose another name"
                ));
            }
        };
        self.actions.push(EntryAction::run(command));
        Ok(())
    }

    fn plan_grant(&mut self) {
        let role = &self.new.role;
        let before = self.old.map(|old| &old.role);
        if before == Some(role) {
            return;
        }
        if !self.found.has_role(self.name, role) {
            self.actions
                .push(EntryAction::run(access::grant_role(self.name, role)));
        }
        if let Some(before) = before.filter(|before| self.found.has_role(self.name, before)) {
            self.actions
                .push(EntryAction::run(access::revoke_role(self.name, before)));
        }
    }

    fn plan_token(&mut self) -> Result<(), String> {
        let token = &self.new.token;
        let is_recorded = self.old.is_some_and(|old| old.token == *token);
        if is_recorded && !self.has_new_secret() {
            return Ok(());
        }

        let id = token_id(self.name, token);
        match self.found.tokens.get(&id) {
            None => self
                .actions
                .push(EntryAction::run(access::add_token(self.name, token))),
            Some(found) if found.secret == self.secret => return Ok(()),
            Some(found) if found.is_ours || is_recorded => {}
            Some(_) => {
                return Err(format!(
                    "the token {id} exists with another secret; give the site's token another name"
                ));
            }
        }
        let secret = self.secret.to_owned();
        self.actions
            .push(EntryAction::SetTokenSecret { id, secret });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use cias_site::testing::example_with;

    use super::*;
    use crate::provision::declared::summary;

    const ENTRY: &str = "[[api_user]]\nname = 'tf@pve'\nrole = 'Tf'\nprivileges = ['VM.Audit']\ntoken = 'ci'\n\
                         [[site.secrets.api_user]]\nname = 'tf@pve'\n\
                         token_secret = '11111111-5a5a-4a5a-8a5a-5a5a5a5a5a5a'\n";
    const SECRETS: &str = "tf@pve!ci 11111111-5a5a-4a5a-8a5a-5a5a5a5a5a5a\n";

    /// The administrator has added a privilege, and cleared the comments.
    const EDITED: &str = "user:tf@pve:1:0::::::\ntoken:tf@pve!ci:0:0::\n\nrole:Tf:SDN.Use,VM.Audit:\n\n\
                          acl:1:/:bob@pve,tf@pve:Tf:\n";

    /// The plan for `new` in a cluster to which [`ENTRY`] was applied.
    fn plan_change(users: &str, secrets: &str, new: &str) -> String {
        let first = plan_user(
            &AccessConfig::default(),
            &example_with(ENTRY),
            "tf@pve",
            None,
        );
        let Some(EntryAction::Record(old)) = first.unwrap().unwrap().pop() else {
            panic!("the record is not written last");
        };
        let found = AccessConfig::parse(users, secrets);
        summary(plan_user(&found, &example_with(new), "tf@pve", old.as_ref()).unwrap())
    }

    #[test]
    fn only_what_changes_in_the_site_file_is_set() {
        for (from, to, wanted) in [
            ("", "", ""),
            (
                "VM.Audit",
                "VM.Clone",
                "execute `pveum role modify Tf --privs SDN.Use,VM.Clone`; record",
            ),
            (
                "1111",
                "2222",
                "set the secret of the token tf@pve!ci; record",
            ),
            (
                "'Tf'\n",
                "'PVEAdmin'\n#",
                "execute `pveum acl modify / --users tf@pve --roles PVEAdmin`; \
                 execute `pveum acl delete / --users tf@pve --roles Tf`; record",
            ),
            (
                ENTRY,
                "",
                "execute `pveum user token remove tf@pve ci`; record",
            ),
        ] {
            assert_eq!(
                plan_change(EDITED, SECRETS, &ENTRY.replace(from, to)),
                wanted
            );
        }
        assert_eq!(plan_change(EDITED, "tf@pve!ci made-again\n", ""), "record");
    }

    #[test]
    fn a_deleted_user_returns_only_with_a_new_secret() {
        let plan = |from, to| plan_change("role:Tf:VM.Audit:", "", &ENTRY.replace(from, to));
        assert_eq!(plan("'ci'", "'cd'"), "record");
        let again = plan("1111", "2222");
        for part in ["user add", "acl modify", "token add", "set the secret"] {
            assert!(again.contains(part), "{again}");
        }
    }

    #[test]
    fn a_rotation_replaces_only_a_token_that_is_still_the_sites() {
        let secret = rotated_token_secret(&example_with(ENTRY).secrets.key, "tf@pve").unwrap();
        let rotated = ENTRY.replace("11111111-5a5a-4a5a-8a5a-5a5a5a5a5a5a", &secret);
        let without_token = EDITED.replace("token:tf@pve!ci:0:0::", "");
        for (users, secrets, wanted) in [
            (
                EDITED,
                SECRETS,
                "set the secret of the token tf@pve!ci; record",
            ),
            (EDITED, "tf@pve!ci made-again\n", ""),
            (&without_token, "", ""),
            ("role:Tf:VM.Audit:", "", ""),
        ] {
            assert_eq!(plan_change(users, secrets, &rotated), wanted, "{users}");
        }
    }

    #[test]
    fn an_administrators_role_or_token_of_the_same_name_stays() {
        for (users, wanted) in [
            (EDITED.to_owned(), "the role Tf exists"),
            (EDITED.replace("SDN.Use,", ""), "the token tf@pve!ci exists"),
        ] {
            let found = AccessConfig::parse(&users, "tf@pve!ci theirs\n");
            let plan = summary(plan_user(&found, &example_with(ENTRY), "tf@pve", None).unwrap());
            assert!(plan.starts_with(wanted), "{plan}");
        }
    }
}
