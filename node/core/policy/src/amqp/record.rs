//! Named texts of any length, kept in carried policies. Pure.
//!
//! A record is written as `a=1&b=2`. If that is too long for a policy, it goes on under `KEY-2`, `KEY-3` and so on, and each part
//! begins with `~` and a checksum of the whole. Parts spread one by one, so a reader may see some of one write and some of another.

use std::collections::BTreeMap;

use bruit_wire::amqp::hash;

use super::{
    POLICY_MAX,
    escape::{pair, read_pair},
};
use crate::{Policies, Policy, Value};

/// The value for a record without fields, since a policy cannot be empty.
const EMPTY: &str = "&";
const CHECKSUM_DIGITS: usize = 8;
/// Bytes that each part leaves for who sets it. That may be somebody else, with `bruit import`.
const AUTHOR_ROOM: usize = 40;
/// A part has room for so many bytes even under an absurd key, so that splitting ends.
const PART_MIN: usize = 4;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Record(pub BTreeMap<String, String>);

impl Record {
    /// The policies that hold it. Further parts of an earlier, longer record do no harm if they stay.
    pub fn policies(&self, pattern: &str, key: &str) -> Vec<Policy> {
        let fields = Vec::from_iter(self.0.iter().map(|(name, value)| pair(name, value)));
        let text = if fields.is_empty() { EMPTY.to_owned() } else { fields.join("&") };
        let room = |key: &str| POLICY_MAX.saturating_sub(AUTHOR_ROOM + pattern.len() + key.len());
        let policy = |key, value| Policy { pattern: pattern.to_owned(), key, value };
        if text.len() <= room(key) {
            return vec![policy(key.to_owned(), text)];
        }

        let (mark, mut rest, mut parts) = (mark_of(&text), text.as_str(), Vec::new());
        while !rest.is_empty() {
            let key = key_of_part(key, parts.len() + 1);
            let len = room(&key).saturating_sub(mark.len()).max(PART_MIN);
            let (piece, later) = rest.split_at(rest.floor_char_boundary(len));
            parts.push(policy(key, format!("{mark}{piece}")));
            rest = later;
        }
        parts
    }

    /// Read a record, given the value of each policy with its pattern. `None` while parts are missing, or from different writes.
    pub fn read<'a>(key: &str, value_of: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let first = value_of(key)?;
        if !first.starts_with('~') {
            return Self::parse(first);
        }
        let mark = first.split_inclusive(':').next()?;
        let pieces = (1..).map_while(|number| value_of(&key_of_part(key, number))?.strip_prefix(mark));
        let text = String::from_iter(pieces);
        Self::parse(&text).filter(|_| mark_of(&text) == mark)
    }

    pub(super) fn among(named: &[(Policy, Value)], pattern: &str, key: &str) -> Option<Self> {
        Self::read(key, |key| {
            named.iter().find(|(it, _)| it.key == key && it.pattern == pattern).map(|(it, _)| &*it.value)
        })
    }

    fn parse(text: &str) -> Option<Self> {
        text.split('&').filter(|it| !it.is_empty()).map(read_pair).collect::<Option<_>>().map(Self)
    }
}

fn key_of_part(key: &str, number: usize) -> String {
    if number == 1 { key.to_owned() } else { format!("{key}-{number}") }
}

/// What each part of a text begins with.
fn mark_of(text: &str) -> String {
    format!("~{:.CHECKSUM_DIGITS$}:", hash(text))
}

impl Policies {
    /// The record under exactly this pattern. One with a `*` has none.
    pub fn amqp_record(&self, pattern: &str, key: &str) -> Option<Record> {
        let named = self.index.naming(pattern.split('/').next().filter(|_| !pattern.contains('*'))?);
        Record::among(named, pattern, key)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        amqp::{EXCHANGE, NAME, QUEUE, VHOST},
        tests::policy,
    };

    fn named(name: &str) -> Record {
        Record([(NAME.to_owned(), name.to_owned())].into())
    }

    #[test]
    fn queues_and_exchanges_have_their_names() {
        let mut in_shop = named("logs");
        in_shop.0.insert(VHOST.to_owned(), "shop".to_owned());
        let all = [named("w 1@höst").policies("q/amqp", QUEUE), in_shop.policies("x", EXCHANGE)].concat();
        assert_eq!(all[0].value, "name=w%201@höst");
        let policies = Policies::new(all.into_iter().chain([policy("*/amqp amqp-queue name=any")]));
        assert_eq!(policies.amqp_name("q").unwrap(), "w 1@höst");
        assert_eq!(policies.amqp_name("x").unwrap(), "logs (vhost shop)");
        assert_eq!((policies.amqp_name("other"), policies.amqp_record("*/amqp", QUEUE)), (None, None));
        assert!(policy("x/amqp amqp-exchange-2 a=b").check().is_err());
        assert!(policy("q amqp-queue a=b").check().is_err());
    }

    #[test]
    fn a_record_is_read_only_with_all_parts_of_one_write() {
        let records =
            ["a".repeat(600), "b".repeat(600), "c".repeat(300), "d".to_owned()].map(|it| named(&it));
        let [old, new, shorter, short] = records.each_ref().map(|it| it.policies("q/amqp", QUEUE));
        let read =
            |parts: &[&[Policy]]| Policies::new(parts.concat().into_iter()).amqp_record("q/amqp", QUEUE);
        for at in 1..old.len() {
            assert_eq!([read(&[&new[..at]]), read(&[&new[at..]])], [None, None]);
            assert_eq!(read(&[&new[..at], &old[at..]]), None);
        }
        assert_eq!(read(&[&shorter, &old[shorter.len()..]]).as_ref(), Some(&records[2]));
        assert_eq!(read(&[&short, &old[1..]]).as_ref(), Some(&records[3]));
    }

    proptest! {
        #[test]
        fn any_record_fits_and_is_read_back(
            fields in prop::collection::btree_map("(?s).{0,5}", "(?s).{0,255}|[ a~%&=:ü]{0,255}", 0..4),
            topic in "t{1,64}",
        ) {
            let record = Record(fields);
            let parts = record.policies(&topic, EXCHANGE);
            for part in &parts {
                prop_assert!(part.pattern.len() + part.key.len() + part.value.len() + AUTHOR_ROOM <= POLICY_MAX);
                prop_assert!(!part.value.contains(char::is_whitespace));
                prop_assert_eq!(&part.clone().typed().unwrap(), part);
            }
            prop_assert_eq!(Policies::new(parts.into_iter()).amqp_record(&topic, EXCHANGE), Some(record));
        }
    }
}
