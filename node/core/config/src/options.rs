//! The place for new settings.

use std::{path::PathBuf, time::Duration};

use bruit_access::auth::AuthOptions;

/// The settings of a node beside its [`Config`](crate::Config). Begin with [`Options::default`], and assign to its fields.
#[derive(Debug, Clone)]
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
    /// The issuers of the JWTs that the node verifies itself. All have the same keys.
    pub auth_jwt_issuers: Vec<String>,
    /// The audience that those tokens need, if it is not `bruit`.
    pub auth_jwt_audience: Option<String>,
    /// The file or URL of the issuers' keys. Without one, the first issuer is asked where they are.
    pub auth_jwt_keys: Option<String>,
    /// The CAs to trust when fetching keys, in place of the system's.
    pub auth_jwt_ca_file: Option<PathBuf>,
    /// The file with the token to show when fetching keys.
    pub auth_jwt_token_file: Option<PathBuf>,
    /// Whether an NSQ subscription ends once an authorisation server no longer allows it.
    pub auth_recheck_subscriptions: bool,
    /// How long the other nodes wait for this one once it is gone. It is cut to whole seconds, and to six days.
    pub forget_after: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            new_id_when_moved: false,
            keep_routed: false,
            copies_within_region: false,
            auth_jwt_issuers: Vec::new(),
            auth_jwt_audience: None,
            auth_jwt_keys: None,
            auth_jwt_ca_file: None,
            auth_jwt_token_file: None,
            auth_recheck_subscriptions: false,
            forget_after: bruit_gossip::REMEMBERED,
        }
    }
}

impl Options {
    /// Those of authorisation. Only a node that runs has a `data_path`.
    #[must_use]
    pub fn auth(&self, data_path: Option<PathBuf>) -> AuthOptions {
        AuthOptions {
            issuers: self.auth_jwt_issuers.clone(),
            audience: self.auth_jwt_audience.clone().unwrap_or_else(|| "bruit".to_owned()),
            keys: self.auth_jwt_keys.clone(),
            ca_file: self.auth_jwt_ca_file.clone(),
            token_file: self.auth_jwt_token_file.clone(),
            data_path,
            rechecks_subscriptions: self.auth_recheck_subscriptions,
        }
    }
}
