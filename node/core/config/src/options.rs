//! The place for new settings.

/// The settings that a node has gained since 0.4.0.
///
/// Programs build [`Config`](crate::Config) and its parts field by field, so those cannot get new ones. This type can: begin
/// with [`Options::default`], and assign to its fields.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Options {
    /// Whether the node takes a new id when its data directory was last used at another host name, address or path. That is
    /// for copies of a machine image. A node that is really moved has to keep its id.
    pub new_id_when_moved: bool,
    /// Whether topics with `store=off` always keep their latest messages, and not only while a member is missing. That is for
    /// routes that are added at a node which has yet to join.
    pub keep_routed: bool,
    /// Whether the node sends copies only to nodes of its own region, even if that leaves messages on one disk.
    pub copies_within_region: bool,
}
