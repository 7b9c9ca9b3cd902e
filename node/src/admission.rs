//! Builds the node's [`Gate`], and closes it while a member requires tokens that this node lacks.
//!
//! Any node reaches the messages of all, so one without tokens would be a way around the others'. It learns of them by gossip. It
//! may restart while they are away, with their messages on its disk, so it keeps their names in a file:
//!
//! ```text
//! trust=unset                      0.7.0 or earlier has used this directory, open to other hosts, and nobody has set --trust since
//! tokens=0011223344556677 web-1    a member that requires tokens
//! ```
//!
//! A directory that was used before and lacks the file comes from such a release.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use bruit_access::gate::{Credentials, Gate, Server};
use bruit_cluster::{MeshError, MeshHandle, ask::NodeName, has_had_no_peer, keys};
use bruit_config::Config;
use bruit_env::{Env, exit::Exiting};
use bruit_gossip::NodeId;

use crate::data::{DataDirectory, DataError};

const FILE: &str = "admission";
const FILE_MAX: usize = 1 << 20;
const TRUST_UNSET: &str = "trust=unset";

/// What the file says.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Saved {
    is_trust_unset: bool,
    /// The members that require tokens, with their hosts.
    guarded: BTreeMap<NodeId, String>,
}

impl Saved {
    fn parse(text: &str) -> Self {
        let member = |line: &str| {
            let (id, host) = line.strip_prefix("tokens=")?.split_once(' ')?;
            Some((id.parse().ok()?, host.to_owned()))
        };
        Self {
            is_trust_unset: text.lines().any(|line| line == TRUST_UNSET),
            guarded: text.lines().filter_map(member).collect(),
        }
    }

    fn text(&self) -> String {
        let unset = self.is_trust_unset.then(|| format!("{TRUST_UNSET}\n"));
        unset
            .into_iter()
            .chain(self.guarded.iter().map(|(id, host)| format!("tokens={id} {host}\n")))
            .collect()
    }
}

/// Keeps a node's gate up to date.
pub(crate) struct Gatekeeper {
    pub(crate) gate: Arc<Gate>,
    /// What an operator has to set before a rollout may go on, each as the rest of a sentence about this node.
    pub(crate) unprepared: Vec<String>,
    state: Saved,
    /// `None` if there is no file.
    on_disk: Option<Saved>,
    env: Env,
    dir: PathBuf,
}

impl Gatekeeper {
    /// Read the file, and write it if it is missing. That has to be before the journal exists, which makes a directory a used one.
    ///
    /// # Errors
    /// The file cannot be read.
    pub(crate) async fn open(config: &Config, env: &Env, data: &DataDirectory) -> Result<Self, DataError> {
        let dir = config.data_path.clone();
        let bytes = env.disk.salvage_small(&dir, FILE, FILE_MAX).await;
        let bytes = bytes.map_err(|error| DataError::Unusable { path: dir.join(FILE), error })?;
        let on_disk = bytes.map(|bytes| Saved::parse(&String::from_utf8_lossy(&bytes)));

        let gate = Arc::new(Gate::new(Server::Node, config.auth.trust.clone(), config.credentials()));
        let is_upgraded = data.previous_generation.is_some();
        let mut state = on_disk.clone().unwrap_or(Saved { is_trust_unset: is_upgraded, ..Saved::default() });
        state.is_trust_unset &= config.refuses_other_hosts_by_default();
        if gate.gives_way() {
            gate.close_for(state.guarded.values().next().cloned());
        } else {
            state.guarded.clear();
        }

        let mut keeper = Self { gate, unprepared: Vec::new(), state, on_disk, env: env.clone(), dir };
        if keeper.state.is_trust_unset {
            keeper.note_unprepared(
                "was open to other hosts before its upgrade, and now refuses them. Name them in --trust, or write --trust localhost \
                 if there are none",
            );
        } else if config.refuses_other_hosts_by_default() {
            tracing::info!(
                "only programs on this host are served. --trust lets others in: bruit help security"
            );
        }
        keeper.save().await;
        Ok(keeper)
    }

    /// Turn the mesh off if it has no secret, and the node keeps some local users out. Each of them could join it.
    ///
    /// # Errors
    /// The node has tokens, and is to join others.
    pub(crate) async fn guard_gossip(&mut self, config: &mut Config) -> Result<(), MeshError> {
        if !config.has_gossip_to_guard() || keys::are_saved(&self.env, &self.dir).await {
            return Ok(());
        }
        if config.mesh.has_seeds() && self.gate.credentials() == Credentials::Tokens {
            return Err(MeshError::TokensWithoutSecret);
        }

        if config.mesh.has_seeds() || !has_had_no_peer(&self.env, &self.dir).await {
            self.note_unprepared(
                "stays out of its mesh: without a secret, any user of its host could join and read everything. Give all nodes \
                 --cluster-secret-file, or write --gossip-address= if it is to run alone",
            );
        }
        config.mesh.gossip_address = None;
        config.mesh.join.clear();
        config.mesh.seed_sources.clear();
        Ok(())
    }

    fn note_unprepared(&mut self, says: &str) {
        tracing::warn!("this node {says}. Until then, /health/safe fails");
        self.unprepared.push(says.to_owned());
    }

    /// Go by what the mesh has said so far, and by what it says until the node exits.
    pub(crate) fn follow(mut self, mesh: MeshHandle, exiting: &Exiting) {
        if !self.gate.gives_way() {
            return;
        }
        let mut shown = mesh.views_shown();
        self.review(&mesh);
        self.env.clone().spawn_until(exiting, async move {
            loop {
                self.save().await;
                mesh.view_after(shown).await;
                shown = mesh.views_shown();
                self.review(&mesh);
            }
        });
    }

    /// A member counts until it says otherwise or is forgotten. Its silence says nothing.
    fn review(&mut self, mesh: &MeshHandle) {
        let before = std::mem::take(&mut self.state.guarded);
        let unheard_of = if before.is_empty() { Vec::new() } else { mesh.members().unheard_of() };
        let view = mesh.view();
        for member in view.members() {
            let id = member.peer.id;
            let host = match (view.storage(id), view.admission(id)) {
                (None, _) => before.get(&id).cloned(),
                (Some(_), admission) => {
                    admission.filter(|it| it.requires_tokens()).map(|_| NodeName::of(member).host)
                }
            };
            self.state.guarded.extend(host.map(|host| (id, host)));
        }
        let remembered =
            unheard_of.iter().filter_map(|(peer, _)| Some((peer.id, before.get(&peer.id)?.clone())));
        self.state.guarded.extend(remembered);
        if self.state.guarded == before {
            return;
        }

        self.gate.close_for(self.state.guarded.values().next().cloned());
        mesh.status().announce_admission(self.gate.admission());
        match self.gate.why_closed() {
            Some(why) if before.is_empty() => tracing::warn!("this node {why}"),
            Some(_) => {}
            None => tracing::info!("no member requires tokens any more: this node serves its own host again"),
        }
    }

    /// A full disk must not keep a node from running. The next change of the mesh tries again.
    async fn save(&mut self) {
        if self.on_disk.as_ref() == Some(&self.state) {
            return;
        }
        match self.env.disk.replace_small(&self.dir, FILE, self.state.text().as_bytes()).await {
            Ok(()) => self.on_disk = Some(self.state.clone()),
            Err(error) => tracing::debug!("cannot write {}: {error}", self.dir.join(FILE).display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_read_as_it_was_written_and_unknown_lines_are_skipped() {
        let saved = Saved { is_trust_unset: true, guarded: [(NodeId::new(0x11), "web 1".to_owned())].into() };
        assert_eq!(saved.text(), "trust=unset\ntokens=0000000000000011 web 1\n");
        assert_eq!(Saved::parse(&format!("later=1\n{}", saved.text())), saved);
        assert_eq!(Saved::parse(&Saved::default().text()), Saved::default());
    }
}
