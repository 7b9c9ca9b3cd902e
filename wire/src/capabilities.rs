//! What a node can do, for features that need more than one node.
//!
//! A node announces its capabilities in a note of the catalogue. Code asks for a capability, and never for a version: only
//! [`Capabilities::of_release`] knows what versions mean.

/// Something that not every release can do. The values are bit positions on the wire, and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Capability {
    /// It keeps the headers of messages, also in copies.
    Headers = 0,
    /// It speaks SQS's API, and answers what other nodes ask for that.
    Sqs = 1,
    /// As a replica, it takes a stream for each owner, and leaves an owner to the node that serves it already.
    Lanes = 2,
    /// It has findings that stay until a user dismisses them.
    Dismissals = 3,
    /// It decides removals and beginnings once, as positions, and answers the barrier.
    Positions = 4,
    /// It tells its time, and whether it has the mesh's policies, on a stream for that purpose.
    Clock = 5,
    /// It tells which channels it consumes, opens links when it is invited, and invites others.
    Invitations = 6,
    /// It follows the policy `home`: it forwards publishes to the home of their topic, and can be one.
    Homes = 7,
    /// It follows the policies `rate` and `concurrency`, and can divide them among the nodes.
    Throttles = 8,
    /// It follows the policies `priority` and `fair`.
    Sorting = 9,
    /// It follows routes, and the policies `store` and `dead-to`.
    Routes = 10,
    /// It selects messages by conditions, finds them, and cancels scheduled ones.
    Search = 11,
    /// It tells which keys have unfinished messages of earlier homes, and holds later messages back during a replay.
    Clearances = 12,
    /// It never takes a moved dead letter for a repeat under the policy `dedupe`.
    MovedLetters = 13,
    /// It selects messages by `!=`, `<` and `>`.
    Comparisons = 14,
    /// It follows the default policies that applications declare.
    Defaults = 15,
    /// It makes delayed messages due on request, and tells the errors of retries.
    Promotion = 16,
    /// It follows the policy `quota`.
    Quotas = 17,
    /// It searches for a comparison and for its text in one pass.
    Alternatives = 18,
    /// It promotes retries without the scheduled messages, and counts the two apart.
    RetryPromotion = 19,
    /// As a replica, it reads its copies back when their server retires.
    ReadBack = 20,
    /// It tells the others how long ago it has changed a policy, and goes by what they tell it.
    Ages = 22,
    /// It takes the reports of buffering sidecars, and shares them with other nodes.
    Buffers = 23,
    /// It saves its catalogue when a retiring node asks for that.
    Saving = 24,
    /// It knows that a node has the durable channels of its topics, and needs no list of them.
    ImpliedChannels = 27,
    /// It follows the policies `unused` and `unclaimed`, and tells when its channels were last used.
    UnusedChannels = 30,
    /// As a server, it responds to a replica that stops, and then does not count on it.
    Stops = 31,
    /// It gives topics with `order` or `dedupe` a home, and votes on homes.
    ImpliedHomes = 33,
    /// It looks for the messages that a node has left behind as it stopped.
    LeftBehind = 34,
}

/// A set of capabilities. It may contain some that this version does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capabilities(u64);

impl Capabilities {
    /// What 0.1.0 can do.
    pub const NONE: Self = Self(0);
    /// What 0.2.0 can do. It writes a note, but lists nothing there.
    pub const OF_0_2: Self = Self::NONE
        .with(Capability::Headers)
        .with(Capability::Sqs)
        .with(Capability::Lanes)
        .with(Capability::Dismissals);
    /// What every release can do that announces its capabilities.
    const OF_0_3: Self = Self::OF_0_2
        .with(Capability::Positions)
        .with(Capability::Clock)
        .with(Capability::Invitations)
        .with(Capability::Homes)
        .with(Capability::Throttles)
        .with(Capability::Sorting)
        .with(Capability::Routes)
        .with(Capability::Search);
    /// What this node announces. New capabilities are added here, and not above.
    pub const OWN: Self = Self::OF_0_3
        .with(Capability::Clearances)
        .with(Capability::MovedLetters)
        .with(Capability::Comparisons)
        .with(Capability::Defaults)
        .with(Capability::Promotion)
        .with(Capability::Quotas)
        .with(Capability::Alternatives)
        .with(Capability::RetryPromotion)
        .with(Capability::ReadBack)
        .with(Capability::Ages)
        .with(Capability::Buffers)
        .with(Capability::ImpliedChannels)
        .with(Capability::UnusedChannels)
        .with(Capability::Stops)
        .with(Capability::ImpliedHomes)
        .with(Capability::LeftBehind)
        .with(Capability::Saving);

    /// What a node without a note can do at least. Its release may write none, or the note is still on its way.
    #[must_use]
    pub fn of_release(version: &str) -> Self {
        if version.starts_with("0.1.") {
            Self::NONE
        } else if version.starts_with("0.2.") {
            Self::OF_0_2
        } else if ["0.0.", "0.3.", "0.4.", "0.5."].iter().any(|release| version.starts_with(release)) {
            Self::OF_0_3
        } else {
            Self::OF_0_3.with(Capability::ImpliedChannels).with(Capability::UnusedChannels)
        }
    }

    /// Whether the set contains `capability`.
    #[must_use]
    pub const fn has(self, capability: Capability) -> bool {
        self.0 & (1 << capability as u8) != 0
    }

    const fn with(self, capability: Capability) -> Self {
        Self(self.0 | (1 << capability as u8))
    }

    #[must_use]
    pub const fn from_bytes(bytes: [u8; 8]) -> Self {
        Self(u64::from_le_bytes(bytes))
    }

    #[must_use]
    pub const fn to_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }
}
