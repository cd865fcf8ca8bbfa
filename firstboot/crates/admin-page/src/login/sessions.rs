//! The sessions of logged-in administrators. They are only in memory, so a restart ends them all.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_host::{hex, random};
use serde::Serialize;

use super::accounts::Account;
use crate::visit::PostedFields;

/// A session ends after this long, however busy it is.
const SESSION_LIFETIME: Duration = Duration::from_hours(12);

/// A further login ends the session that has been idle longest.
const MAX_SESSIONS: usize = 256;

/// A form that was sent without a valid session, to be shown again after the login.
#[derive(Clone)]
pub(crate) struct Draft {
    /// The form's path and query.
    pub(crate) target: String,
    pub(crate) fields: PostedFields,
}

/// A message at the top of the next page.
#[derive(Clone, Serialize)]
pub(crate) struct Notice {
    /// `ok` or `warning`.
    pub(crate) level: &'static str,
    pub(crate) text: String,
}

#[derive(Clone)]
pub(crate) struct Session {
    /// The cookie's value.
    pub(crate) id: String,
    /// The value that each form of this session carries.
    pub(crate) csrf_token: String,
    pub(crate) account: Account,
    /// Browsers send a cookie to every port of a host, so it is valid only from this address.
    client: Ipv4Addr,
    started: Duration,
    last_used: Duration,
    notice: Option<Notice>,
    draft: Option<Draft>,
}

impl Session {
    /// Compares in constant time.
    pub(crate) fn has_csrf_token(&self, token: &str) -> bool {
        let mut difference = 0;
        for (own, given) in self.csrf_token.bytes().zip(token.bytes()) {
            difference |= own ^ given;
        }
        difference == 0 && token.len() == self.csrf_token.len()
    }
}

pub(crate) struct SessionStore {
    idle_timeout: Duration,
    sessions: HashMap<String, Session>,
}

impl SessionStore {
    pub(crate) fn new(idle_timeout: Duration) -> Self {
        Self {
            idle_timeout,
            sessions: HashMap::new(),
        }
    }

    /// Starts a session, and returns its id.
    pub(crate) fn start(
        &mut self,
        account: Account,
        client: Ipv4Addr,
        draft: Option<Draft>,
        now: Duration,
    ) -> Result<String> {
        if self.sessions.len() >= MAX_SESSIONS
            && let Some(idlest) = self.sessions.values().min_by_key(|old| old.last_used)
        {
            let id = idlest.id.clone();
            self.end(&id);
        }

        let id = random_token()?;
        let session = Session {
            id: id.clone(),
            csrf_token: random_token()?,
            account,
            client,
            started: now,
            last_used: now,
            notice: None,
            draft,
        };
        self.sessions.insert(id.clone(), session);
        Ok(id)
    }

    /// Returns the session `id` and restarts its idle timeout, unless it has expired.
    pub(crate) fn resume(&mut self, id: &str, client: Ipv4Addr, now: Duration) -> Option<Session> {
        self.sessions.retain(|_, session| {
            now.saturating_sub(session.last_used) < self.idle_timeout
                && now.saturating_sub(session.started) < SESSION_LIFETIME
        });

        let session = self.sessions.get_mut(id)?;
        if session.client != client {
            return None;
        }
        session.last_used = now;
        Some(session.clone())
    }

    pub(crate) fn end(&mut self, id: &str) {
        self.sessions.remove(id);
    }

    pub(crate) fn set_notice(&mut self, id: &str, notice: Notice) {
        if let Some(session) = self.sessions.get_mut(id) {
            session.notice = Some(notice);
        }
    }

    pub(crate) fn take_notice(&mut self, id: &str) -> Option<Notice> {
        self.sessions.get_mut(id)?.notice.take()
    }

    /// Takes the session's draft, if it belongs to the form at `target`.
    pub(crate) fn take_draft(&mut self, id: &str, target: &str) -> Option<Draft> {
        let session = self.sessions.get_mut(id)?;
        session.draft.take_if(|draft| draft.target == target)
    }
}

fn random_token() -> Result<String> {
    Ok(hex::encode(random::bytes::<32>()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

    fn start_at(store: &mut SessionStore, now: Duration) -> String {
        let account = Account::find_in("cias-admin:x:1:a", "a:$y$a:::::::", "a", 0).unwrap();
        store.start(account, CLIENT, None, now).unwrap()
    }

    #[test]
    fn a_busy_session_outlasts_the_idle_timeout_but_not_its_lifetime() {
        let mut store = SessionStore::new(Duration::from_mins(30));
        let busy = start_at(&mut store, Duration::ZERO);
        let idle = start_at(&mut store, Duration::ZERO);
        let mut is_valid = |id: &str, minutes| {
            store
                .resume(id, CLIENT, Duration::from_mins(minutes))
                .is_some()
        };

        assert!(is_valid(&busy, 20));
        assert!(!is_valid(&idle, 30));
        for minutes in (40..720).step_by(20) {
            assert!(is_valid(&busy, minutes), "{minutes}");
        }
        assert!(!is_valid(&busy, 720));
    }

    #[test]
    fn too_many_sessions_end_the_idlest() {
        let mut store = SessionStore::new(Duration::from_mins(30));
        let now = Duration::from_secs(1);
        let first = start_at(&mut store, Duration::ZERO);

        for _ in 0..MAX_SESSIONS {
            start_at(&mut store, now);
        }

        assert!(store.resume(&first, CLIENT, now).is_none());
        assert_eq!(store.sessions.len(), MAX_SESSIONS);
    }
}
