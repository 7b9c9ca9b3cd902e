//! Keeps a sidecar's token, authorities and certificate in step with their files. What does not work never replaces what does.

use std::sync::Arc;

use bruit_client::nodes::Nodes;
use bruit_env::{Env, Reload, WatchedFiles};
use bruit_layers::certificates::{FlagFile, TlsError, certificates, check_validity, client_config};
use bruit_sidecar::Sidecar;

use crate::client::Access;

pub(super) struct Credentials<'a> {
    access: &'a Access,
    env: &'a Env,
    nodes: &'a Nodes,
    token: Arc<WatchedFiles>,
    tls: Arc<WatchedFiles>,
    has_tls_files: bool,
}

impl<'a> Credentials<'a> {
    /// Begin to watch the files, and hand what they have now to `nodes`.
    pub(super) async fn load(access: &'a Access, env: &'a Env, nodes: &'a Nodes) -> Result<Self, TlsError> {
        let token = WatchedFiles::open(env, Vec::from_iter(access.token_file.clone())).await.into();
        // It may have changed since the command line was read.
        if let Some(Ok(token)) = access.reread_token() {
            nodes.set_token(token);
        }

        let own = access.trust.shown.iter().flat_map(|(certificate, key)| [certificate, key]);
        let paths = Vec::from_iter(own.chain(&access.trust.authorities).map(|file| file.path.clone()));
        let has_tls_files = !paths.is_empty();
        let tls = WatchedFiles::open(env, paths).await.into();
        if has_tls_files {
            nodes.dialer().set_tls(client_config(&access.trust, env).await?);
        }
        Ok(Self { access, env, nodes, token, tls, has_tls_files })
    }

    pub(super) fn report_to(&self, sidecar: &Sidecar) {
        sidecar.report_files("token", Arc::clone(&self.token));
        sidecar.report_files("tls", Arc::clone(&self.tls));
    }

    /// Load the files when they change, and when `asked`. Never returns.
    pub(super) async fn follow(&self, asked: &Reload) {
        // A token from a variable or a pipe cannot be read again.
        let has_token_file = self.access.token_file.as_ref().is_some_and(|path| path.is_file());
        let never = Reload::default();
        let [token, tls] = [has_token_file, self.has_tls_files].map(|has| if has { asked } else { &never });
        tokio::join!(biased; self.follow_token(token), self.follow_tls(tls));
    }

    async fn follow_token(&self, asked: &Reload) {
        let load = || async {
            self.new_token().await.map_err(|why| format!("the token before stays in use: {why:#}"))
        };
        let apply = |token| {
            self.nodes.set_token(token);
            tracing::info!("read the token again");
        };
        self.token.follow(asked, load, apply).await;
    }

    /// The token in the file, once the nodes know it. Kubernetes updates each pod's Secrets in its own time.
    async fn new_token(&self) -> anyhow::Result<Option<String>> {
        let token = self.access.reread_token().transpose()?.flatten();
        if let Some(token) = &token
            && let Some(node) = self.nodes.node_without_token(token).await
        {
            anyhow::bail!("the node at {} does not know the one in --token-file yet", node.server());
        }
        Ok(token)
    }

    async fn follow_tls(&self, asked: &Reload) {
        let load = || async {
            let rejected = |why| format!("the TLS files before stay in use: {why}");
            self.check_dates().await.map_err(rejected)?;
            client_config(&self.access.trust, self.env).await.map_err(rejected)
        };
        let apply = |config| {
            self.nodes.dialer().set_tls(config);
            tracing::info!("read the TLS files again: new connections use them");
        };
        self.tls.follow(asked, load, apply).await;
    }

    async fn check_dates(&self) -> Result<(), TlsError> {
        let (env, trust) = (self.env, &self.access.trust);
        if let Some((FlagFile { flag, path }, _)) = &trust.shown {
            check_validity(env, flag, path, &certificates(env, flag, path).await?)?;
        }
        let Some(FlagFile { flag, path }) = &trust.authorities else { return Ok(()) };
        // A bundle may keep expired authorities beside a valid one.
        let authorities = certificates(env, flag, path).await?;
        authorities
            .chunks(1)
            .map(|one| check_validity(env, flag, path, one))
            .reduce(Result::or)
            .unwrap_or(Ok(()))
    }
}
