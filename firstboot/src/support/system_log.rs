//! Chooses the lines of the system's log for a bundle. cron, sudo and people's own programs log whole
//! command lines there, and no filter knows each way to give a password, such as `mysql -pSECRET`.

/// The beginnings of the names under which CIAS, Proxmox VE and the system beneath them log.
const KNOWN_PROGRAMS: &str = "cias mfs moosefs keepalived \
    pve proxmox pmxcfs spiceproxy qm qemu pct vz watchdog ceph \
    corosync cman dlm_controld fence rgmanager \
    kernel init systemd shutdown udev lvm dmeventd zed zfs zpool smartd ifup networking \
    ntpd chronyd sshd postfix";

/// A line's date and host name take at most four words, and its program follows.
const MAX_PROGRAM_POSITION: usize = 5;

/// Says for each line of a log, in their order, whether it goes into the bundle.
#[derive(Default)]
pub(super) struct SystemLogFilter {
    /// Whether the last program that was named is none of [`KNOWN_PROGRAMS`].
    is_foreign: bool,
}

impl SystemLogFilter {
    pub(super) fn keeps(&mut self, line: &[u8]) -> bool {
        // The journal indents the further lines of a message.
        let line = String::from_utf8_lossy(line);
        let mut words = line.split_whitespace().take(MAX_PROGRAM_POSITION);
        if !line.starts_with(' ')
            && let Some(program) = words.find(|word| word.ends_with(':'))
        {
            let program = program.to_lowercase();
            let mut known = KNOWN_PROGRAMS.split(' ');
            self.is_foreign = !known.any(|name| program.starts_with(name));
        }
        !self.is_foreign
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_of_known_programs_are_kept_in_each_format() {
        let mut filter = SystemLogFilter::default();
        for (line, wanted) in [
            ("Jan  5 22:10:41 pve1 kernel: [1.0] sda: lost", true),
            ("Jan  5 22:10:42 pve1 /USR/SBIN/CRON[9]: mysql -pX", false),
            ("Jan  5 22:10:43 pve1 Keepalived_vrrp[3]: MASTER", true),
            ("2027-01-05T22:10:44+00:00 pve1 sudo[7]: pct: X", false),
            ("                                   kernel: more", false),
            ("2027-01-05T22:10:45+00:00 pve1 pvedaemon[8]: a", true),
            ("                                   note: more", true),
        ] {
            assert_eq!(filter.keeps(line.as_bytes()), wanted, "{line}");
        }
    }
}
