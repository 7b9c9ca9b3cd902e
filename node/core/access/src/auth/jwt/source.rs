//! Where an issuer's keys come from: a file, a URL, or the URL that the issuer names.

use std::path::{Path, PathBuf};

use bruit_env::Env;
use bruit_fetch::{Bounds, HttpClient, Url};
use bruit_layers::certificates::{FlagFile, Trust};
use bytes::Bytes;
use http::{Request, StatusCode, header::AUTHORIZATION};
use ring::digest;
use serde::Deserialize;
use tokio::time::timeout;

use crate::auth::{AuthConfig, AuthError, AuthOptions, tokens::read};

/// Largest response of an issuer, in bytes.
const RESPONSE_MAX: usize = 256 * 1024;
/// The file in the data directory: the SHA-256 of a URL, and then the keys that came from there.
const SAVED: &str = "issuer-keys";

#[derive(Debug)]
pub enum KeyLocation {
    File(PathBuf),
    Url(Url),
    /// The issuer's description of itself, as OIDC defines it.
    Discovery(Url),
}

pub(super) struct KeySource {
    env: Env,
    location: KeyLocation,
    options: AuthOptions,
    bounds: Bounds,
}

#[derive(Deserialize)]
struct Discovered {
    issuer: String,
    jwks_uri: String,
}

impl KeyLocation {
    /// # Errors
    /// What is wrong with the settings.
    pub fn of(options: &AuthOptions) -> Result<Self, &'static str> {
        match &options.keys {
            Some(path) if !path.contains("://") => Ok(Self::File(path.into())),
            Some(url) => {
                Url::parse(url).map(Self::Url).ok_or("--auth-jwt-keys is neither a file nor an HTTP URL")
            }
            None => {
                let issuer = options.issuers.first().map_or("", |issuer| issuer.trim_end_matches('/'));
                let url = Url::parse(&format!("{issuer}/.well-known/openid-configuration"));
                url.map(Self::Discovery)
                    .ok_or("--auth-jwt-issuer is not a URL: say where its keys are with --auth-jwt-keys")
            }
        }
    }

    pub const fn url(&self) -> Option<&Url> {
        match self {
            Self::File(_) => None,
            Self::Url(url) | Self::Discovery(url) => Some(url),
        }
    }
}

impl KeySource {
    /// Check the settings and the files that they name. Nothing is fetched: a node starts while its issuer is down.
    pub(super) async fn open(
        config: &AuthConfig,
        options: &AuthOptions,
        env: &Env,
    ) -> Result<Self, AuthError> {
        let location = KeyLocation::of(options)
            .map_err(|problem| AuthError::Tokens { path: PathBuf::new(), problem: problem.to_owned() })?;
        let bounds = Bounds {
            connect: config.connect_timeout,
            answer: config.request_timeout,
            body_max: RESPONSE_MAX,
        };
        let source = Self { env: env.clone(), location, options: options.clone(), bounds };

        if source.location.url().is_some_and(|url| url.server().secure) {
            source.client().read_trust().await?;
        }
        source.own_token().await.map_err(|problem| AuthError::Tokens { path: PathBuf::new(), problem })?;
        Ok(source)
    }

    pub(super) fn file(&self) -> Option<&Path> {
        match &self.location {
            KeyLocation::File(path) => Some(path),
            _ => None,
        }
    }

    /// The key set as it is written.
    pub(super) async fn fetch(&self) -> Result<Bytes, String> {
        match &self.location {
            KeyLocation::File(path) => read(&*self.env.disk, path).await.map_err(|error| error.to_string()),
            KeyLocation::Url(url) => self.get(&self.client(), url).await,
            KeyLocation::Discovery(url) => {
                let client = self.client();
                self.get(&client, &self.discover(&client, url).await?).await
            }
        }
    }

    async fn discover(&self, client: &HttpClient, url: &Url) -> Result<Url, String> {
        let Discovered { issuer, jwks_uri } = serde_json::from_slice(&self.get(client, url).await?)
            .map_err(|error| format!("{url} has no OpenID configuration ({error}): see --auth-jwt-keys"))?;
        if !self.options.issuers.contains(&issuer) {
            return Err(format!(
                "the issuer calls itself {issuer:.200?}: give exactly that, down to any final slash, as --auth-jwt-issuer"
            ));
        }
        let keys = Url::parse(&jwks_uri).filter(|keys| keys.server().secure || !url.server().secure);
        keys.ok_or_else(|| format!("{url} names no HTTPS URL for its keys: see --auth-jwt-keys"))
    }

    /// A new one for each fetch, so that it has the current CA file.
    fn client(&self) -> HttpClient {
        let authorities =
            self.options.ca_file.clone().map(|path| FlagFile { flag: "auth-jwt-ca-file", path });
        HttpClient::new(&self.env, Trust { authorities, ..Trust::default() })
    }

    pub(super) async fn own_token(&self) -> Result<Option<Bytes>, String> {
        let Some(path) = &self.options.token_file else { return Ok(None) };
        let token = read(&*self.env.disk, path).await;
        token
            .map(Some)
            .map_err(|error| format!("cannot read --auth-jwt-token-file {}: {error}", path.display()))
    }

    async fn get(&self, client: &HttpClient, url: &Url) -> Result<Bytes, String> {
        let mut request = Request::builder().uri(url.target());
        if let Some(token) = self.own_token().await? {
            request = request.header(AUTHORIZATION, [b"Bearer ", token.trim_ascii()].concat());
        }
        let request =
            request.body(Bytes::new()).map_err(|error| format!("cannot build the request: {error}"))?;

        let response =
            timeout(self.bounds.answer, Box::pin(client.fetch(url.server(), request, self.bounds)))
                .await
                .map_err(|_| format!("{url}: no response in time (see --http-client-request-timeout)"))?
                .map_err(|error| format!("{url}: {error}"))?;
        match response.status() {
            StatusCode::OK => Ok(response.into_body()),
            status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
                Err(format!("{url} responded with {status}: see --auth-jwt-token-file"))
            }
            status => Err(format!("{url} responded with {status}")),
        }
    }

    /// What an earlier start has fetched from the same URL.
    pub(super) async fn saved(&self) -> Option<Bytes> {
        let (directory, origin) = self.saved_at()?;
        let content = self.env.disk.read_small(directory, SAVED, 2 * RESPONSE_MAX).await.ok()??;
        content.strip_prefix(origin.as_ref()).map(|keys| content.slice_ref(keys))
    }

    pub(super) async fn save(&self, keys: &[u8]) -> std::io::Result<()> {
        let Some((directory, origin)) = self.saved_at() else { return Ok(()) };
        self.env.disk.replace_small(directory, SAVED, &[origin.as_ref(), keys].concat()).await
    }

    fn saved_at(&self) -> Option<(&Path, digest::Digest)> {
        let origin = digest::digest(&digest::SHA256, self.location.url()?.for_its_author().as_bytes());
        Some((self.options.data_path.as_deref()?, origin))
    }
}
