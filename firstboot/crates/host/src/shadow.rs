//! Root's password hash in the text of `/etc/shadow`.

pub const SHADOW_FILE: &str = "/etc/shadow";

/// The hash, after a `!` if the password is locked.
pub fn root_hash(shadow: &str) -> Option<&str> {
    let fields = shadow.lines().find_map(|line| line.strip_prefix("root:"))?;
    fields.split(':').next()
}

/// `shadow` with root's hash replaced; every other field and line stays. `None` if it has no root.
pub fn with_root_hash(shadow: &str, hash: &str) -> Option<String> {
    let old = format!("\nroot:{}", root_hash(shadow)?);
    let changed = format!("\n{shadow}").replacen(&old, &format!("\nroot:{hash}"), 1);
    Some(changed[1..].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_roots_hash_changes() {
        for (before, after) in [("", "root2:*:1::::::\n"), ("chroot:*:1::::::\n", "")] {
            let shadow = |hash| format!("{before}root:{hash}:16139:0:99999:7:::\n{after}");
            assert_eq!(root_hash(&shadow("*")), Some("*"));
            for old in ["*", ""] {
                let changed = with_root_hash(&shadow(old), "$6$s$h");
                assert_eq!(changed, Some(shadow("$6$s$h")));
            }
        }
        assert_eq!(with_root_hash("daemon:*:1::::::\n", "x"), None);
    }
}
