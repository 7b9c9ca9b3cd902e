//! How safe an owner's messages are, by the latest comparisons. Reports, drains and releases all read it here.

use bruit_gossip::NodeId;

use crate::{Control, ReleaseState, Share, Stream, StreamId};

/// What the full replicas of one owner have. Those that stop or are being drained are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Safety {
    /// How many of them lack no unfinished message.
    pub complete: usize,
    /// How many should. Where there are too few nodes, those that there are have to do.
    pub wanted: usize,
    /// Whether one of them has all history. `None` until each has taken what it will, by a comparison that is up to date.
    pub has_history: Option<bool>,
    /// The most messages of history that one of them lacks.
    pub history_lacking: u64,
    /// Whether another node that has copies has yet to be merged with this one.
    pub has_rivals: bool,
}

impl Safety {
    /// Whether the unfinished messages would survive this node's disk.
    pub const fn has_backlog(&self) -> bool {
        self.complete > 0 && self.complete >= self.wanted
    }

    /// Whether the history would too: every replica has taken what it will, and at least one has all of it.
    pub fn has_everything(&self) -> bool {
        self.has_backlog() && self.has_history == Some(true)
    }

    /// Whether a replica may still take history. Events are waited for only that long.
    pub const fn is_sending_history(&self) -> bool {
        self.complete > 0 && self.has_history.is_none()
    }
}

impl Control {
    /// Whether this node knows all that a replica knows, and has fetched nothing from another one since.
    pub(crate) fn is_heard(&self, stream: &Stream) -> bool {
        stream.heard().zip(self.lanes.get(&stream.owner)).is_some_and(|(heard, lane)| heard >= lane.fetched)
    }

    /// How many unfinished messages a replica lacks. `None` if that is not known, so it may be all.
    pub(crate) fn lacking(&self, stream: &Stream) -> Option<u64> {
        stream.comparison.filter(|_| self.is_heard(stream)).map(|comparison| comparison.backlog)
    }

    /// Whether a replica has all history. `None` until it has taken what it will, by a comparison that is up to date.
    pub(crate) fn has_history(&self, stream: &Stream) -> Option<bool> {
        let reviewed = self.lanes.get(&stream.owner)?.reviewed;
        let comparison =
            stream.comparison.filter(|it| it.is_final && it.round >= reviewed && self.is_heard(stream));
        comparison.map(|comparison| comparison.history == 0)
    }

    /// Whether a replica has all unfinished messages of its share, and has been sent the history.
    ///
    /// That is not known until all others are heard. After a restore, they may have messages that this node has yet to fetch.
    pub fn is_complete(&self, stream: &Stream) -> bool {
        stream.share != Share::Progress
            && self.streams_of(stream.owner).all(|(_, other)| other.heard().is_some())
            && self.lacking(stream) == Some(0)
            && stream.comparison.is_some_and(|comparison| comparison.is_final)
    }

    fn full_streams(&self, owner: NodeId) -> impl Iterator<Item = (StreamId, &Stream)> {
        self.streams_of(owner)
            .filter(move |(_, it)| it.share == Share::Full && it.standing != ReleaseState::Released)
    }

    /// How many other nodes lack none of an owner's unfinished messages.
    pub fn complete_replicas(&self, owner: NodeId) -> usize {
        self.full_streams(owner).filter(|(_, stream)| self.lacking(stream) == Some(0)).count()
    }

    /// How many of an owner's unfinished messages are on fewer nodes than wanted. `None` if all may be.
    pub fn at_risk(&self, owner: NodeId) -> Option<u64> {
        self.short_of_extra(owner, 0)
    }

    /// The same, as an upper bound, for the topics of which a policy wants so many `extra` copies.
    pub fn short_of_extra(&self, owner: NodeId, extra: usize) -> Option<u64> {
        self.short_of(owner, extra, |_, stream| self.lacking(stream))
    }

    /// [`Self::at_risk`] for this node's own messages. A late replica whose bytes advance lacks only what it did before, and the
    /// `unconfirmed` messages of its stream. But only a new comparison can show that it lacks none.
    pub fn own_at_risk(&self, unconfirmed: impl Fn(StreamId) -> Option<u64>) -> Option<u64> {
        let me = self.facts.me;
        self.short_of(me, 0, |id, stream| {
            self.lacking(stream).or_else(|| {
                let is_silent = stream.pace.is_late && !stream.pace.is_advancing;
                let before = stream.last_lacked.filter(|_| !is_silent && self.is_heard(stream))?;
                Some((before + unconfirmed(id)?).max(1))
            })
        })
    }

    fn short_of(
        &self,
        owner: NodeId,
        extra: usize,
        lacks: impl Fn(StreamId, &Stream) -> Option<u64>,
    ) -> Option<u64> {
        let carries = |it: &Stream| it.share <= Share::Extra(extra) && it.standing != ReleaseState::Released;
        let streams = self.streams_of(owner).filter(|(_, stream)| carries(stream));
        let mut lacking: Vec<u64> = streams.filter_map(|(id, it)| lacks(id, it)).collect();
        lacking.sort_unstable();
        // Two replicas may lack different messages.
        lacking.get(..self.wishes.others + extra).map(|best| best.iter().sum())
    }

    /// What is safe of an owner that this node serves, which may be itself. `None` for other owners.
    pub fn safety(&self, owner: NodeId) -> Option<Safety> {
        self.lanes.get(&owner)?;
        let streams: Vec<(StreamId, &Stream)> =
            self.full_streams(owner).filter(|(_, stream)| self.stays(stream.peer.id)).collect();
        let histories: Option<Vec<bool>> =
            streams.iter().map(|(_, stream)| self.has_history(stream)).collect();
        let comparisons = streams.iter().filter_map(|(_, stream)| stream.comparison);
        Some(Safety {
            complete: streams.iter().filter(|(_, stream)| self.lacking(stream) == Some(0)).count(),
            wanted: self
                .wanted(owner)
                .min(self.facts.keepers().filter(|node| self.could_keep(owner, node)).count()),
            has_history: histories.map(|histories| histories.contains(&true)),
            history_lacking: comparisons.map(|comparison| comparison.history).max().unwrap_or(0),
            has_rivals: self.facts.announcers(owner).next().is_some(),
        })
    }
}
