//! The secret that all nodes of a cluster share.

use std::str::FromStr;

use crate::hex;

/// A cluster's secret: 32 random bytes, written as 64 lower-case hex characters. Never shown by `Debug`.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Secret(..)")]
pub struct Secret([u8; 32]);

impl Secret {
    /// Return the secret with these bytes, which should be random.
    #[must_use]
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Return the bytes of the secret.
    #[must_use]
    pub const fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Return the text to keep in a file. Anyone who reads it can join the cluster.
    #[must_use]
    pub fn reveal(&self) -> String {
        hex::encode(&self.0)
    }
}

/// The text is not a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cluster secret is 64 characters, each one of 0-9 or a-f; `bruit key generate` makes one")]
pub struct InvalidSecret;

impl FromStr for Secret {
    type Err = InvalidSecret;

    /// Read a secret, ignoring white space around it.
    fn from_str(text: &str) -> Result<Self, InvalidSecret> {
        hex::decode(text.trim()).map(Self).ok_or(InvalidSecret)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_has_one_spelling_and_hides_itself() {
        let secret = Secret::new(std::array::from_fn(|place| place as u8 * 7));
        assert_eq!(format!(" {}\n", secret.reveal()).parse(), Ok(secret.clone()));
        assert!(!format!("{secret:?}").contains("07"));
        let text = secret.reveal();
        for bad in ["", "secret", &text[1..], &text.to_uppercase(), &format!("{text}0"), &format!("{text}00")]
        {
            assert_eq!(bad.parse::<Secret>(), Err(InvalidSecret), "{bad}");
        }
    }
}
