//! How an operator's tool talks to a node about keys over plain HTTP: sealed with the cluster's secret.
//!
//! ```text
//! GET  /mesh/keys  ->  {"challenge": hex, "cluster": name}
//! POST /mesh/keys  {"challenge": hex, "nonce": hex, "sealed": hex}  ->  {"sealed": hex}
//! ```
//!
//! The sealed content is JSON. HKDF derives a key for each direction of each conversation from a secret, the
//! cluster's name, the node's challenge and the tool's nonce, so each key seals one message. A challenge is valid
//! once, for a minute, and only at the node that issued it, so a recorded request cannot be replayed. The node
//! stores nothing when it issues a challenge: an HMAC in the challenge proves its origin.

use std::{collections::BTreeMap, time::Duration};

use bruit_env::Env;
use bruit_gossip::{Keyring, Secret, hex};
use ring::hmac;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::operation::{Operation, Report};

/// How long a challenge is valid.
const CHALLENGE_AGE: Duration = Duration::from_secs(60);
/// Maximum number of answered challenges remembered, so that none is answered twice. Only holders of a secret can
/// add to them. Beyond this number within a minute, requests are refused as busy.
const ANSWERED_MAX: usize = 1024;
/// Length of a challenge's time of issue and random bytes. The HMAC follows them.
const STAMP_LEN: usize = 16;
/// Hex characters of a nonce.
const NONCE_HEX: usize = 32;

/// A node's challenge to a tool, given out before any request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Offer {
    pub(crate) challenge: String,
    /// The cluster's name, from which keys derive.
    pub cluster: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct SealedRequest {
    challenge: String,
    nonce: String,
    sealed: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SealedAnswer {
    sealed: String,
}

/// Why a node refuses a request over HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The request is malformed.
    Malformed,
    /// The challenge is from another node, too old, or already answered.
    Stale,
    /// The request was sealed with a secret that this node does not hold.
    WrongSecret,
    /// The cluster has no secret.
    NoSecret,
    /// Too many requests within a minute.
    Busy,
    /// The node is shutting down.
    Exiting,
}

/// One request and its answer, under one secret.
pub struct Conversation {
    secret: Secret,
    cluster: String,
    challenge: String,
    nonce: String,
}

#[derive(Clone, Copy)]
enum Direction {
    Request,
    Answer,
}

impl Conversation {
    /// Begin a conversation at the tool's end. `nonce` must be random.
    pub fn new(offer: Offer, secret: Secret, nonce: [u8; NONCE_HEX / 2]) -> Self {
        Self { secret, cluster: offer.cluster, challenge: offer.challenge, nonce: hex::encode(&nonce) }
    }

    /// Build the body of the request.
    pub fn request(&self, operation: &Operation) -> serde_json::Result<Vec<u8>> {
        let sealed = self.seal(Direction::Request, serde_json::to_vec(operation)?);
        let (challenge, nonce) = (self.challenge.clone(), self.nonce.clone());
        serde_json::to_vec(&SealedRequest { challenge, nonce, sealed })
    }

    /// Open the report in the body of an answer. `None` if no holder of the secret sealed it for this request.
    pub fn report(&self, answer: &[u8]) -> Option<Report> {
        let answer: SealedAnswer = serde_json::from_slice(answer).ok()?;
        self.open(Direction::Answer, &answer.sealed)
    }

    /// Seal the answer.
    pub(super) fn answer(&self, report: &Report) -> serde_json::Result<SealedAnswer> {
        Ok(SealedAnswer { sealed: self.seal(Direction::Answer, serde_json::to_vec(report)?) })
    }

    fn seal(&self, direction: Direction, bytes: Vec<u8>) -> String {
        let sealed = self.secret.seal_once(&self.cluster, &self.purpose(direction), bytes);
        // Sealing fails for no length that fits into memory. If it did, nothing may be sent in the clear.
        sealed.map_or_else(String::new, |sealed| hex::encode(&sealed))
    }

    fn open<T: DeserializeOwned>(&self, direction: Direction, sealed: &str) -> Option<T> {
        let opened = self.secret.open_once(&self.cluster, &self.purpose(direction), hex::decode(sealed)?)?;
        serde_json::from_slice(&opened).ok()
    }

    fn purpose(&self, direction: Direction) -> String {
        let direction = match direction {
            Direction::Request => "request",
            Direction::Answer => "answer",
        };
        format!("keys over HTTP: {direction} {} {}", self.challenge, self.nonce)
    }
}

/// Issues a node's challenges and checks them.
pub(crate) struct Challenges {
    key: hmac::Key,
    /// Answered challenges, and when each expires.
    answered: BTreeMap<String, Duration>,
}

impl Challenges {
    /// Start with a random key.
    pub(crate) fn of(env: &Env) -> Self {
        Self::new(&env.random())
    }

    /// `seed` must be random.
    fn new(seed: &[u8; 32]) -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, seed), answered: BTreeMap::new() }
    }

    /// Issue a challenge, valid from `now` on a monotonic clock. `random` must be random.
    pub(super) fn offer(&self, now: Duration, random: [u8; 8]) -> String {
        let millis = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        let stamp = [millis.to_be_bytes(), random].concat();
        hex::encode(&stamp) + &hex::encode(hmac::sign(&self.key, &stamp).as_ref())
    }

    /// Open a request. Any held secret will do, as everywhere in the mesh.
    pub(super) fn open(
        &mut self,
        now: Duration,
        cluster: &str,
        keyring: &Keyring,
        request: &[u8],
    ) -> Result<(Operation, Conversation), Refusal> {
        let request: SealedRequest = serde_json::from_slice(request).map_err(|_| Refusal::Malformed)?;
        if request.nonce.len() != NONCE_HEX {
            return Err(Refusal::Malformed);
        }
        let expires = self.issued(&request.challenge).ok_or(Refusal::Stale)? + CHALLENGE_AGE;
        self.answered.retain(|_, expires| *expires > now);
        if expires <= now || self.answered.contains_key(&request.challenge) {
            return Err(Refusal::Stale);
        }
        let SealedRequest { challenge, nonce, sealed } = request;
        for (secret, _) in keyring.held() {
            let (secret, cluster) = (secret.clone(), cluster.to_owned());
            let (challenge, nonce) = (challenge.clone(), nonce.clone());
            let conversation = Conversation { secret, cluster, challenge, nonce };
            if let Some(operation) = conversation.open(Direction::Request, &sealed) {
                if self.answered.len() >= ANSWERED_MAX {
                    return Err(Refusal::Busy);
                }
                self.answered.insert(conversation.challenge.clone(), expires);
                return Ok((operation, conversation));
            }
        }
        Err(Refusal::WrongSecret)
    }

    /// When this node issued a challenge; `None` if it did not.
    fn issued(&self, challenge: &str) -> Option<Duration> {
        let bytes: Vec<u8> = hex::decode(challenge)?;
        let (stamp, code) = bytes.split_at_checked(STAMP_LEN)?;
        hmac::verify(&self.key, stamp, code).ok()?;
        Some(Duration::from_millis(u64::from_be_bytes(*stamp.first_chunk()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::from_secs(100);

    fn secret(number: u8) -> Secret {
        Secret::new([number; 32])
    }

    fn keyring() -> Keyring {
        let mut keyring = Keyring::new(secret(1));
        keyring.install(secret(2)).unwrap();
        keyring
    }

    fn talk(challenges: &Challenges, number: u8) -> Conversation {
        let offer = Offer { challenge: challenges.offer(START, [number; 8]), cluster: "c".to_owned() };
        Conversation::new(offer, secret(number), [7; 16])
    }

    fn install() -> Operation {
        Operation::Install { key: secret(3) }
    }

    #[test]
    fn whoever_knows_a_held_secret_is_understood_and_understands_the_answer() {
        let mut challenges = Challenges::new(&[9; 32]);
        for number in [1, 2] {
            let tool = talk(&challenges, number);
            let request = tool.request(&install()).unwrap();
            assert!(!String::from_utf8_lossy(&request).contains(&secret(3).reveal()));
            let (operation, node) = challenges.open(START, "c", &keyring(), &request).ok().unwrap();
            assert_eq!(operation, install());
            let report = Report { refused: None, nodes: Vec::new(), down: 3, absent: Vec::new() };
            let answer = serde_json::to_vec(&node.answer(&report).unwrap()).unwrap();
            assert_eq!(tool.report(&answer), Some(report));
            assert_eq!(talk(&challenges, 3).report(&answer), None);
            assert_eq!(tool.report(&request), None, "a request is no answer");
        }
    }

    #[test]
    fn nothing_counts_twice_or_late_or_elsewhere() {
        let mut challenges = Challenges::new(&[9; 32]);
        let open = |challenges: &mut Challenges, now, cluster, request: &[u8]| {
            challenges.open(now, cluster, &keyring(), request).map(|(operation, _)| operation)
        };
        let request = talk(&challenges, 1).request(&install()).unwrap();
        let late = START + CHALLENGE_AGE;
        assert_eq!(open(&mut challenges, late, "c", &request), Err(Refusal::Stale));
        assert_eq!(open(&mut challenges, START, "d", &request), Err(Refusal::WrongSecret));
        let stranger = talk(&challenges, 5).request(&install()).unwrap();
        assert_eq!(open(&mut challenges, START, "c", &stranger), Err(Refusal::WrongSecret));
        let mut another_node = Challenges::new(&[8; 32]);
        assert_eq!(open(&mut another_node, START, "c", &request), Err(Refusal::Stale));
        let soon = late - Duration::from_millis(1);
        assert_eq!(open(&mut challenges, soon, "c", &request), Ok(install()));
        assert_eq!(open(&mut challenges, soon, "c", &request), Err(Refusal::Stale), "a record played back");
        assert_eq!(challenges.answered.len(), 1);
        assert_eq!(open(&mut challenges, late, "c", &request), Err(Refusal::Stale));
        assert_eq!(challenges.answered.len(), 0, "those that have expired are forgotten");
    }

    #[test]
    fn no_character_of_a_request_can_be_changed() {
        let mut challenges = Challenges::new(&[9; 32]);
        let request = talk(&challenges, 1).request(&install()).unwrap();
        for place in 0..request.len() {
            let mut changed = request.clone();
            changed[place] = if changed[place] == b'0' { b'1' } else { b'0' };
            assert!(challenges.open(START, "c", &keyring(), &changed).is_err(), "{place}");
        }
        for bad in [&b""[..], b"{}", b"[]", &request[1..], br#"{"challenge":"","nonce":"","sealed":""}"#] {
            assert!(challenges.open(START, "c", &keyring(), bad).is_err());
        }
        assert!(challenges.open(START, "c", &keyring(), &request).is_ok());
    }

    #[test]
    fn what_was_answered_is_bounded() {
        let mut challenges = Challenges::new(&[9; 32]);
        for number in 0..=ANSWERED_MAX {
            let random = (number as u64).to_be_bytes();
            let offer = Offer { challenge: challenges.offer(START, random), cluster: "c".to_owned() };
            let request = Conversation::new(offer, secret(1), [0; 16]).request(&Operation::List).unwrap();
            let outcome = challenges.open(START, "c", &keyring(), &request).map(drop);
            assert_eq!(outcome, if number < ANSWERED_MAX { Ok(()) } else { Err(Refusal::Busy) });
        }
    }
}
