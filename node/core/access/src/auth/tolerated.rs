//! The clients that were let in only because of `--trust`, although there are tokens. Pure.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use serde::{Deserialize, Serialize};

/// Most callers that a node lists.
const CALLERS_MAX: usize = 1000;
/// Most bytes of each text about a caller.
const TEXT_MAX: usize = 200;

/// The protocol that a client has used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Via {
    Tcp,
    Http,
}

/// Who would have been refused, with which request, and why.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Caller {
    pub ip: IpAddr,
    pub via: Via,
    /// The name that the client gave for its host.
    pub host: String,
    pub user_agent: String,
    /// The owner of its token, if it showed a known one.
    pub identity: String,
    /// Such as `SUB orders billing` or `POST /pub`.
    pub request: String,
    pub why: String,
}

/// A caller, and how often it came.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Visits {
    #[serde(flatten)]
    pub caller: Caller,
    /// Connections over TCP, requests over HTTP.
    pub count: u64,
    /// Connections that are still open.
    pub connected: usize,
    /// How long ago it was last there, ms; 0 while it is connected.
    pub ago_ms: u64,
}

/// All that a node knows of them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Tolerated {
    pub clients: Vec<Visits>,
    /// How long ago a caller was last there for which the list had no room, ms.
    pub unlisted_ago_ms: Option<u64>,
}

/// Held by a connection for as long as it would be refused.
#[derive(Debug, Clone, Default)]
pub struct Presence(Arc<()>);

#[derive(Debug, Default)]
struct Entry {
    count: u64,
    last_ms: u64,
    presence: Presence,
    /// Whether it was connected at the last look. If so, it may have stayed until now.
    was_connected: bool,
}

/// The callers of one node. Times are milliseconds on any clock that only rises.
#[derive(Debug, Default)]
pub(super) struct List {
    callers: BTreeMap<Caller, Entry>,
    /// Stands for all that found no room.
    unlisted: Entry,
    pub(super) total: u64,
}

impl Entry {
    fn connected(&self) -> usize {
        Arc::strong_count(&self.presence.0) - 1
    }

    fn look(&mut self, now_ms: u64) {
        let is_connected = self.connected() > 0;
        if std::mem::replace(&mut self.was_connected, is_connected) || is_connected {
            self.last_ms = now_ms;
        }
    }
}

impl List {
    pub(super) fn note(&mut self, mut caller: Caller, now_ms: u64) -> Presence {
        let Caller { host, user_agent, identity, request, why, .. } = &mut caller;
        for text in [host, user_agent, identity, request, why] {
            let end = (0..=TEXT_MAX.min(text.len())).rfind(|end| text.is_char_boundary(*end));
            *text = text[..end.unwrap_or(0)].to_owned();
        }
        self.total += 1;
        let has_room = self.callers.len() < CALLERS_MAX || self.callers.contains_key(&caller);
        let entry = if has_room { self.callers.entry(caller).or_default() } else { &mut self.unlisted };
        (entry.count, entry.last_ms) = (entry.count + 1, now_ms);
        entry.presence.clone()
    }

    /// Note who is connected. If the list is full, the half that has been away for longest makes room.
    pub(super) fn tend(&mut self, now_ms: u64) {
        self.callers.values_mut().chain([&mut self.unlisted]).for_each(|entry| entry.look(now_ms));
        if self.callers.len() < CALLERS_MAX {
            return;
        }
        let mut times: Vec<u64> = self.callers.values().map(|entry| entry.last_ms).collect();
        times.sort_unstable();
        let middle = times[times.len() / 2];
        self.callers.retain(|_, entry| entry.last_ms > middle || entry.connected() > 0);
        self.unlisted.count += 1;
        self.unlisted.last_ms = self.unlisted.last_ms.max(middle);
    }

    pub(super) fn report(&mut self, now_ms: u64) -> Tolerated {
        self.tend(now_ms);
        let ago = |entry: &Entry| now_ms.saturating_sub(entry.last_ms);
        let clients = self.callers.iter().map(|(caller, entry)| Visits {
            caller: caller.clone(),
            count: entry.count,
            connected: entry.connected(),
            ago_ms: ago(entry),
        });
        let unlisted_ago_ms = (self.unlisted.count > 0).then(|| ago(&self.unlisted));
        Tolerated { clients: clients.collect(), unlisted_ago_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(user_agent: String) -> Caller {
        let [host, identity, request, why] = Default::default();
        Caller { ip: [10, 0, 0, 1].into(), via: Via::Tcp, host, user_agent, identity, request, why }
    }

    #[test]
    fn a_caller_is_there_for_as_long_as_it_is_connected() {
        let mut list = List::default();
        let presence = list.note(caller("€".repeat(1000)), 0);
        let seen = |list: &mut List, now| list.report(now).clients.pop().unwrap();
        let first = seen(&mut list, 5000);
        assert_eq!((first.connected, first.ago_ms, first.caller.user_agent.len()), (1, 0, 198));
        drop(presence);
        list.tend(6000);
        let last = seen(&mut list, 9000);
        assert_eq!((last.connected, last.ago_ms), (0, 3000));
    }

    #[test]
    fn a_full_list_says_so_and_makes_room_but_keeps_those_who_are_connected() {
        let mut list = List::default();
        let _stays = list.note(caller("stays".to_owned()), 0);
        (1..=2000).for_each(|now| drop(list.note(caller(now.to_string()), now)));
        assert_eq!(list.callers.len(), CALLERS_MAX);
        assert_eq!(list.report(2010).unlisted_ago_ms, Some(10));
        drop(list.note(caller("new".to_owned()), 2020));
        let agents = Vec::from_iter(list.report(2030).clients.into_iter().map(|it| it.caller.user_agent));
        assert!(["stays", "new"].iter().all(|agent| agents.iter().any(|listed| listed == agent)));
    }
}
