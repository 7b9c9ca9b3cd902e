//! Which messages of an exchange a binding takes, and how that is written as a route. Pure.
//!
//! | value | binding |
//! |---|---|
//! | `bound` | any message |
//! | `bound key=paid` | this routing key |
//! | `bound hash=5eb1ded2f3b98c9d4ce5` | the routing key with this hash |
//! | `bound pattern=order.*.#` | routing keys with these words |
//! | `bound all a=1 b=2`, `bound any a=1 b=2` | these headers |
//!
//! 0.7.0 cannot read these values, and so ignores such a route.

use std::fmt;

use bruit_wire::{
    amqp::{ROUTING_KEY, hash},
    nsq::Headers,
};

use super::{
    POLICY_MAX,
    escape::{escaped, pair, read_pair},
};

/// The first word of the value.
pub(crate) const BOUND: &str = "bound";
/// Stands before the hash in a [`Binding::Key`] of which no more is known. No key of AMQP has this character.
const HASHED: char = '\0';

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Binding {
    /// Every message, as with a fanout exchange.
    Any,
    /// Those with this routing key. Read from a route that had no room for the key, it holds a NUL and the key's hash.
    Key(String),
    /// Those whose routing key has these words, with dots between them. `*` stands for one word, and `#` for any number.
    Pattern(String),
    /// Those with all of these headers, or with any. Values are compared as text, and names without case.
    Headers { needs_all: bool, pairs: Vec<(String, String)> },
}

impl Binding {
    pub fn fits(&self, headers: Headers<'_>) -> bool {
        match self {
            Self::Any => true,
            Self::Key(key) => match hash_in(key) {
                Some(wanted) => hash_of(routing_key(headers)).is_some_and(|it| it == wanted),
                None => key.as_bytes() == routing_key(headers),
            },
            Self::Pattern(pattern) => matches(pattern.as_bytes(), routing_key(headers)),
            Self::Headers { needs_all, pairs } => {
                let has = |(name, value): &(String, String)| headers.get(name) == Some(value.as_bytes());
                if *needs_all { pairs.iter().all(has) } else { pairs.iter().any(has) }
            }
        }
    }

    /// A binding that takes the same messages, and whose [value](Self::value) has at most `room` bytes.
    pub(crate) fn within(&self, room: usize) -> Result<Self, String> {
        let len = self.value().len();
        let hashed = |key| Ok(Self::Key(format!("{HASHED}{}", hash(key))));
        let what = match self {
            _ if len <= room => return Ok(self.clone()),
            Self::Key(key) => return hashed(key),
            Self::Pattern(key) if !words(key.as_bytes()).any(|it| it == b"*" || it == b"#") => {
                return hashed(key);
            }
            Self::Any | Self::Pattern(_) => "pattern",
            Self::Headers { .. } => "headers",
        };
        Err(format!(
            "the binding is {} bytes too long: with the names of its exchange and its target it has to fit into the {POLICY_MAX} \
             bytes of a policy. Shorten its {what}, or those names",
            len - room
        ))
    }

    /// Read what is [displayed](fmt::Display).
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        match words.next() {
            None => Some(Self::Any),
            Some(how @ ("all" | "any")) => Some(Self::Headers {
                needs_all: how == "all",
                pairs: words.map(read_pair).collect::<Option<_>>()?,
            }),
            Some(word) => match read_pair(word).filter(|_| words.next().is_none())? {
                (name, key) if name == "key" => Some(Self::Key(key)),
                (name, hash) if name == "hash" => Some(Self::Key(format!("{HASHED}{hash}"))),
                (name, pattern) if name == "pattern" => Some(Self::Pattern(pattern)),
                _ => None,
            },
        }
    }

    /// The value of its route.
    pub(crate) fn value(&self) -> String {
        if *self == Self::Any { BOUND.to_owned() } else { format!("{BOUND} {self}") }
    }
}

/// The value of its route behind the first word. Only letters, digits and harmless signs stand as they are.
impl fmt::Display for Binding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => Ok(()),
            Self::Key(key) => match hash_in(key) {
                Some(hash) => write!(f, "hash={}", escaped(hash)),
                None => write!(f, "key={}", escaped(key)),
            },
            Self::Pattern(pattern) => write!(f, "pattern={}", escaped(pattern)),
            Self::Headers { needs_all, pairs } => {
                f.write_str(if *needs_all { "all" } else { "any" })?;
                pairs.iter().try_for_each(|(name, value)| write!(f, " {}", pair(name, value)))
            }
        }
    }
}

pub(super) fn routing_key(headers: Headers<'_>) -> &[u8] {
    headers.get(ROUTING_KEY).unwrap_or_default()
}

/// The hash that stands in the place of a [`Binding::Key`], if one does.
pub(super) fn hash_in(key: &str) -> Option<&str> {
    key.strip_prefix(HASHED)
}

pub(super) fn hash_of(key: &[u8]) -> Option<String> {
    str::from_utf8(key).ok().map(hash)
}

/// An empty key has no words, but `a..b` has three.
pub(super) fn words(key: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    key.split(|byte| *byte == b'.').skip(usize::from(key.is_empty()))
}

/// After a mismatch only the last `#` takes one more word: whatever an earlier one could take, it can take too.
fn matches(pattern: &[u8], key: &[u8]) -> bool {
    let (mut wanted, mut given) = (words(pattern), words(key));
    let mut behind_last_any = None;
    loop {
        let next = wanted.next();
        if next == Some(b"#") {
            behind_last_any = Some((wanted.clone(), given.clone()));
            continue;
        }
        match (next, given.next()) {
            (None, None) => return true,
            (Some(next), Some(word)) if next == b"*" || next == word => {}
            _ => {
                let Some((pattern, key)) = &mut behind_last_any else { return false };
                if key.next().is_none() {
                    return false;
                }
                (wanted, given) = (pattern.clone(), key.clone());
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use bruit_wire::{
        TopicName,
        nsq::{Content, HeaderBlock},
    };
    use proptest::prelude::*;

    use super::*;
    use crate::{Policies, Route, When, tests::policy};

    pub(crate) fn block(headers: &[(&str, &str)]) -> HeaderBlock {
        let mut block = HeaderBlock::default();
        headers.iter().for_each(|(name, value)| block.add_unchecked(name, value.as_bytes()));
        block
    }

    pub(crate) fn keyed(key: &str) -> HeaderBlock {
        if key.is_empty() { block(&[]) } else { block(&[(ROUTING_KEY, key)]) }
    }

    pub(crate) fn bindings(text: &'static str) -> impl Strategy<Value = Binding> {
        let headers = (any::<bool>(), prop::collection::vec((text, text), 0..3));
        prop_oneof![
            Just(Binding::Any),
            text.prop_map(Binding::Key),
            text.prop_map(Binding::Pattern),
            headers.prop_map(|(needs_all, pairs)| Binding::Headers { needs_all, pairs }),
        ]
    }

    fn topic(name: &str) -> TopicName {
        TopicName::new(name).unwrap()
    }

    /// The targets of a batch with these routing keys, published to `source`.
    fn reached(policies: &Policies, source: &str, keys: &[&str]) -> Vec<String> {
        let (source, blocks) = (topic(source), Vec::from_iter(keys.iter().map(|key| keyed(key))));
        let messages = blocks.iter().map(|it| Content { headers: it.headers(), body: b"x" });
        let reached = policies.route(&source, messages).unwrap();
        Vec::from_iter(reached[1..].iter().map(|it| format!("{} {:?}", it.topic, it.messages)))
    }

    #[test]
    fn patterns_match_words_as_in_rabbitmq() {
        let keys = ["", "a", "a.b", "a.b.c", "a..c", "ab", "a.c", "A"];
        for (pattern, fitting) in [
            ("#", &keys[..]),
            ("*", &["a", "ab", "A"]),
            ("a.*", &["a.b", "a.c"]),
            ("a.*.c", &["a.b.c", "a..c"]),
            ("a*", &[]),
            ("", &[""]),
            ("a.#", &["a", "a.b", "a.b.c", "a..c", "a.c"]),
            ("a.#.c", &["a.b.c", "a..c", "a.c"]),
            ("#.#.b.#", &["a.b", "a.b.c"]),
        ] {
            let fits = |key: &&str| Binding::Pattern(pattern.to_owned()).fits(keyed(key).headers());
            assert_eq!(Vec::from_iter(keys.into_iter().filter(fits)), fitting, "{pattern}");
        }
    }

    #[test]
    fn headers_fit_all_or_any() {
        let fits = |pairs: &[(&str, &str)]| {
            let pairs =
                Vec::from_iter(pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
            let message = block(&[("n", "1"), ("From", "p")]);
            [true, false]
                .map(|needs_all| Binding::Headers { needs_all, pairs: pairs.clone() }.fits(message.headers()))
        };
        assert_eq!(fits(&[("N", "1"), ("from", "p")]), [true, true]);
        assert_eq!(fits(&[("n", "1"), ("From", "P")]), [false, true]);
        assert_eq!(fits(&[("absent", "")]), [false, false]);
        assert_eq!(fits(&[]), [true, false]);
    }

    #[test]
    fn otherwise_is_taken_only_if_no_binding_fits() {
        let bind = |binding: Binding, target| binding.route(&topic("x"), &topic(target), "").unwrap();
        let mut all = vec![policy("x route:rest otherwise"), bind(Binding::Key("a".into()), "q")];
        let policies = Policies::new(all.clone().into_iter());
        assert_eq!(reached(&policies, "x", &["a", "b", "a"]), ["q [0, 2]", "rest [1]"]);
        assert_eq!((policies.routes_from("x").count(), policies.routes_from("q").count()), (2, 0));

        all.push(bind(Binding::Any, "x"));
        assert_eq!(reached(&Policies::new(all.into_iter()), "x", &["b", "a"]), ["q [1]"]);
    }

    #[test]
    fn a_long_key_is_stored_as_its_hash_and_a_long_pattern_is_refused() {
        let (source, target, key) = ("x".repeat(64), "q".repeat(64), "k".repeat(255));
        let route = |binding: Binding| binding.route(&topic(&source), &topic(&target), "id");
        for binding in [Binding::Key(key.clone()), Binding::Pattern(key.clone())] {
            let stored = route(binding).unwrap();
            assert!(stored.pattern.len() + stored.key.len() + stored.value.len() <= POLICY_MAX);
            assert_eq!(stored.value, format!("bound hash={}", hash(&key)));
            assert_eq!(Route::of(&stored).unwrap().to_policy(), stored);
            let policies = Policies::new([stored].into_iter());
            assert_eq!(
                reached(&policies, &source, &[&key[1..], &key, &hash(&key)]),
                [format!("{target} [1]")]
            );
        }
        assert!(route(Binding::Pattern(format!("{key}.#"))).unwrap_err().contains("220 bytes"));
    }

    proptest! {
        #[test]
        fn a_binding_is_read_back_from_its_route(binding in bindings("(?s).{0,3}|[ %=&a.#]{0,3}"), identity: String) {
            let route = |identity| binding.route(&topic("x"), &topic("q"), identity).unwrap();
            let (stored, other) = (route(&identity), format!("{identity}."));
            let read = Route::of(&stored).unwrap();
            prop_assert_eq!(&read.when, &When::Bound(binding.clone()));
            prop_assert_eq!([&read.to_policy(), &stored.clone().typed().unwrap()], [&stored; 2]);
            prop_assert_ne!(route(&other).key, stored.key);
        }
    }
}
