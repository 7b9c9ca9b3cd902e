//! The parameters of all actions, as both protocols give them. Pure.
//!
//! Everything is optional here, so that the actions can answer with Amazon's errors.

use std::{fmt, marker::PhantomData, ops::RangeInclusive};

use serde::{
    Deserialize, Deserializer,
    de::{self, IgnoredAny, MapAccess, SeqAccess, Visitor},
};

use crate::error::{Error, Kind, Result, quoted};

/// Most entries of a batch.
pub(crate) const BATCH_MAX: usize = 10;
/// Most items that are kept of a list or a map. It is above every limit, so one with more is refused anyway.
const KEPT_MAX: usize = 128;
const ENTRY_ID_MAX: usize = 80;

/// The parameters of the actions on queues.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct QueueRequest {
    pub(crate) queue_url: Option<String>,
    pub(crate) queue_name: Option<String>,
    pub(crate) queue_name_prefix: Option<String>,
    pub(crate) max_results: Option<Number>,
    pub(crate) next_token: Option<String>,
    pub(crate) attributes: Map<String>,
    pub(crate) attribute_names: List<String>,
    /// CreateQueue spells it with a small letter.
    #[serde(alias = "tags")]
    pub(crate) tags: Map<String>,
    pub(crate) tag_keys: List<String>,
}

/// SendMessage, or an entry of its batch.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct SendRequest {
    pub(crate) queue_url: Option<String>,
    pub(crate) id: Option<String>,
    pub(crate) message_body: Option<String>,
    pub(crate) delay_seconds: Option<Number>,
    pub(crate) message_attributes: Map<AttributeValue>,
    pub(crate) message_system_attributes: Map<AttributeValue>,
    pub(crate) message_group_id: Option<String>,
    pub(crate) message_deduplication_id: Option<String>,
    /// From a buffer, for a message that has no room for the attribute [`TIME`](bruit_policy::Dedupe::TIME).
    pub(crate) bruit_time: Option<Number>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct AttributeValue {
    pub(crate) data_type: Option<String>,
    pub(crate) string_value: Option<String>,
    /// In base64.
    pub(crate) binary_value: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ReceiveRequest {
    pub(crate) queue_url: Option<String>,
    pub(crate) max_number_of_messages: Option<Number>,
    pub(crate) visibility_timeout: Option<Number>,
    pub(crate) wait_time_seconds: Option<Number>,
    pub(crate) message_attribute_names: List<String>,
    pub(crate) message_system_attribute_names: List<String>,
    /// The former name of those.
    pub(crate) attribute_names: List<String>,
    pub(crate) receive_request_attempt_id: Option<String>,
}

/// DeleteMessage or ChangeMessageVisibility, or an entry of their batches.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ReceiptRequest {
    pub(crate) queue_url: Option<String>,
    pub(crate) id: Option<String>,
    pub(crate) receipt_handle: Option<String>,
    pub(crate) visibility_timeout: Option<Number>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct BatchRequest<T> {
    pub(crate) queue_url: Option<String>,
    #[serde(default = "List::default")]
    pub(crate) entries: List<T>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct MoveRequest {
    pub(crate) source_arn: Option<String>,
    pub(crate) destination_arn: Option<String>,
    pub(crate) max_number_of_messages_per_second: Option<Number>,
    pub(crate) task_handle: Option<String>,
    pub(crate) max_results: Option<Number>,
}

/// The value of a required parameter.
pub(crate) fn required<'a>(value: &'a Option<String>, parameter: &str) -> Result<&'a str> {
    value.as_deref().filter(|value| !value.is_empty()).ok_or_else(|| Error::missing(parameter))
}

/// The value of an optional number, which has to be in `range`.
pub(crate) fn within(
    value: Option<Number>,
    parameter: &str,
    range: RangeInclusive<u64>,
) -> Result<Option<u64>> {
    let Some(Number(number)) = value else { return Ok(None) };
    let reason = || format!("Must be between {} and {}, if provided", range.start(), range.end());
    let valid = u64::try_from(number).ok().filter(|number| range.contains(number));
    valid.map(Some).ok_or_else(|| Error::invalid(parameter, number, reason()))
}

impl<T> BatchRequest<T> {
    /// The entries with their ids, if the batch as a whole is in order.
    pub(crate) fn checked(self, take_id: impl Fn(&mut T) -> Option<String>) -> Result<Vec<(String, T)>> {
        let List { items, count } = self.entries;
        if count == 0 {
            return Err(Kind::EmptyBatchRequest.because("There should be at least one entry in the request."));
        }
        if count > BATCH_MAX {
            let why =
                format!("Maximum number of entries per request are {BATCH_MAX}. You have sent {count}.");
            return Err(Kind::TooManyEntriesInBatchRequest.because(why));
        }

        let entries =
            Vec::from_iter(items.into_iter().map(|mut it| (take_id(&mut it).unwrap_or_default(), it)));
        for (place, (id, _)) in entries.iter().enumerate() {
            if !is_word(id, ENTRY_ID_MAX) {
                let why = format!(
                    "The Id of a batch entry has 1 to {ENTRY_ID_MAX} letters, digits, hyphens and underscores."
                );
                return Err(Kind::InvalidBatchEntryId.because(why));
            }
            if entries[..place].iter().any(|(earlier, _)| earlier == id) {
                return Err(Kind::BatchEntryIdsNotDistinct.because(format_args!("Id {id} repeated.")));
            }
        }
        Ok(entries)
    }
}

/// Whether a text has 1 to `longest` letters, digits, hyphens and underscores.
pub(crate) fn is_word(text: &str, longest: usize) -> bool {
    (1..=longest).contains(&text.len())
        && text.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c))
}

/// An integer, which may be written as a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Number(pub(crate) i64);

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        struct Integer;
        impl Visitor<'_> for Integer {
            type Value = Number;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an integer")
            }

            fn visit_i64<E>(self, number: i64) -> std::result::Result<Number, E> {
                Ok(Number(number))
            }

            fn visit_u64<E>(self, number: u64) -> std::result::Result<Number, E> {
                Ok(Number(number.try_into().unwrap_or(i64::MAX)))
            }

            fn visit_str<E: de::Error>(self, text: &str) -> std::result::Result<Number, E> {
                text.trim()
                    .parse()
                    .map(Number)
                    .map_err(|_| E::custom(format_args!("{:?} is no integer", quoted(text))))
            }
        }
        from.deserialize_any(Integer)
    }
}

/// A list that takes little memory, however many items a client sends. `null` is an empty one.
#[derive(Debug)]
pub(crate) struct List<T> {
    /// The first ones.
    pub(crate) items: Vec<T>,
    pub(crate) count: usize,
}

/// The same for a map.
#[derive(Debug)]
pub(crate) struct Map<V>(pub(crate) List<(String, V)>);

impl<T> List<T> {
    /// All items, unless there are more than `most`.
    pub(crate) fn at_most(self, most: usize, parameter: &str) -> Result<Vec<T>> {
        if self.count > most.min(KEPT_MAX) {
            let why = format!(
                "Number of {parameter} [{}] exceeds the allowed maximum [{}].",
                self.count,
                most.min(KEPT_MAX)
            );
            return Err(Kind::InvalidParameterValue.because(why));
        }
        Ok(self.items)
    }

    /// All items of a list for which Amazon names no limit.
    pub(crate) fn all(self, parameter: &str) -> Result<Vec<T>> {
        self.at_most(KEPT_MAX, parameter)
    }
}

impl<T> Default for List<T> {
    fn default() -> Self {
        Self { items: Vec::new(), count: 0 }
    }
}

impl<V> Default for Map<V> {
    fn default() -> Self {
        Self(List::default())
    }
}

struct Collecting<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Collecting<List<T>> {
    type Value = List<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_unit<E>(self) -> std::result::Result<List<T>, E> {
        Ok(List::default())
    }

    /// The query protocol writes an empty list like this.
    fn visit_str<E: de::Error>(self, text: &str) -> std::result::Result<List<T>, E> {
        text.is_empty()
            .then(List::default)
            .ok_or_else(|| E::invalid_type(de::Unexpected::Other("a string"), &self))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> std::result::Result<List<T>, A::Error> {
        let mut items = Vec::with_capacity(BATCH_MAX);
        while items.len() < KEPT_MAX {
            let Some(item) = from.next_element()? else { return Ok(List { count: items.len(), items }) };
            items.push(item);
        }
        let mut count = items.len();
        while from.next_element::<IgnoredAny>()?.is_some() {
            count += 1;
        }
        Ok(List { items, count })
    }
}

impl<'de, V: Deserialize<'de>> Visitor<'de> for Collecting<Map<V>> {
    type Value = Map<V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_unit<E>(self) -> std::result::Result<Map<V>, E> {
        Ok(Map::default())
    }

    /// PHP writes an empty map like this.
    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> std::result::Result<Map<V>, A::Error> {
        match from.next_element::<IgnoredAny>()? {
            None => Ok(Map::default()),
            Some(_) => Err(de::Error::invalid_type(de::Unexpected::Seq, &self)),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut from: A) -> std::result::Result<Map<V>, A::Error> {
        let mut items = Vec::new();
        while items.len() < KEPT_MAX {
            let Some(item) = from.next_entry()? else { return Ok(Map(List { count: items.len(), items })) };
            items.push(item);
        }
        let mut count = items.len();
        while from.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {
            count += 1;
        }
        Ok(Map(List { items, count }))
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for List<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        from.deserialize_any(Collecting::<Self>(PhantomData))
    }
}

impl<'de, V: Deserialize<'de>> Deserialize<'de> for Map<V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        from.deserialize_any(Collecting::<Self>(PhantomData))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_huge_batch_is_counted_and_not_kept() {
        let text = format!(r#"{{"Entries":[{}{{}}]}}"#, "{},".repeat(99_999));
        let batch: BatchRequest<SendRequest> = serde_json::from_str(&text).unwrap();
        assert_eq!(batch.entries.items.len(), KEPT_MAX);
        assert!(
            batch.checked(|entry| entry.id.take()).unwrap_err().message.ends_with("You have sent 100000.")
        );
    }

    #[test]
    fn numbers_may_be_strings_and_maps_may_be_null_or_an_empty_list() {
        let text = r#"{"DelaySeconds":"5","MessageAttributes":[],"MessageSystemAttributes":null,"Other":1}"#;
        assert_eq!(serde_json::from_str::<SendRequest>(text).unwrap().delay_seconds, Some(Number(5)));
        for wrong in [r#"{"DelaySeconds":1.5}"#, r#"{"DelaySeconds":"x"}"#, r#"{"MessageAttributes":[1]}"#] {
            assert!(serde_json::from_str::<SendRequest>(wrong).is_err(), "{wrong}");
        }
    }
}
