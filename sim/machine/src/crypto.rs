//! rustls's cryptography with randomness from the seed, which makes the handshake the same to the byte in each
//! run.
//!
//! Anyone can compute these keys. This is for the simulation only.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::{
    Error, NamedGroup, PeerMisbehaved,
    crypto::{
        ActiveKeyExchange, CryptoProvider, GetRandomFailed, SecureRandom, SharedSecret, SupportedKxGroup,
    },
};
use x25519_dalek::{PublicKey, StaticSecret};

use crate::dice::Dice;

/// Return the cryptography of one process, which draws from `dice`.
///
/// rustls wants `'static` sources of randomness, so each process leaks a few hundred bytes.
pub fn provider(dice: Dice) -> Arc<CryptoProvider> {
    let chance: &'static Chance = Box::leak(Box::new(Chance(Mutex::new(dice))));
    Arc::new(CryptoProvider { kx_groups: vec![chance], secure_random: chance, ..bruit_env::real::crypto() })
}

/// A source of random bytes and of key pairs.
#[derive(Debug)]
struct Chance(Mutex<Dice>);

impl SecureRandom for Chance {
    fn fill(&self, buf: &mut [u8]) -> Result<(), GetRandomFailed> {
        self.0.lock().fill(buf);
        Ok(())
    }
}

impl SupportedKxGroup for Chance {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let mut bytes = [0; 32];
        self.fill(&mut bytes)?;
        let secret = StaticSecret::from(bytes);
        let public = PublicKey::from(&secret);
        Ok(Box::new(Exchange { secret, public }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}

struct Exchange {
    secret: StaticSecret,
    public: PublicKey,
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, peer_pub_key: &[u8]) -> Result<SharedSecret, Error> {
        let invalid = || Error::from(PeerMisbehaved::InvalidKeyShare);
        let theirs: [u8; 32] = peer_pub_key.try_into().map_err(|_| invalid())?;
        let shared = self.secret.diffie_hellman(&PublicKey::from(theirs));
        if !shared.was_contributory() {
            return Err(invalid());
        }
        Ok(SharedSecret::from(&shared.as_bytes()[..]))
    }

    fn pub_key(&self) -> &[u8] {
        self.public.as_bytes()
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}
