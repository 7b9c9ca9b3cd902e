//! What a dead letter remembers of where it has died: the headers `x-death`, `x-first-death-*` and `x-last-death-*`.

use amq_protocol::{
    protocol::basic::AMQPProperties,
    types::{AMQPValue, FieldTable},
};
use bruit_policy::moves::AMQP_IS_DEAD;
use bruit_wire::nsq::{HeaderBlock, Headers};

use super::{
    frames::{table, text},
    message::{Delivered, integer, scalar_text},
};

const X_DEATH: &str = "x-death";
/// Most entries of a history. There is one for each queue and reason.
const ENTRIES_MAX: usize = 100;

pub const REJECTED: &str = "rejected";

/// One death of a message.
pub struct Death<'a> {
    pub queue: &'a str,
    pub reason: &'a str,
    /// In seconds since 1970.
    pub time: u64,
    /// Where it goes. Without a key, it keeps its own.
    pub exchange: &'a str,
    pub routing_key: Option<&'a str>,
}

/// A message as it leaves the queue in which it has died.
pub struct DeadLetter {
    pub routing_key: String,
    pub headers: HeaderBlock,
    /// The queues in which it has died since it was last rejected. To go there again would close a circle that nothing ends.
    pub circle: Vec<String>,
    /// Whether it has gone round one already.
    pub has_circled: bool,
}

impl Death<'_> {
    /// Add this death to a stored message.
    pub fn of(&self, stored: Headers<'_>) -> DeadLetter {
        let mut message = Delivered::of(stored, self.queue);
        let mut history = if stored.get(AMQP_IS_DEAD).is_some() { history(&message) } else { Vec::new() };
        let has_circled = self.reason != REJECTED && circle(&history).iter().any(|it| it == self.queue);
        let summary = |names: [&'static str; 3]| {
            names.into_iter().zip([self.queue, self.reason, &message.exchange].map(text))
        };
        let mut fields =
            Vec::from_iter(summary(["x-last-death-queue", "x-last-death-reason", "x-last-death-exchange"]));
        if history.is_empty() {
            fields.extend(summary(["x-first-death-queue", "x-first-death-reason", "x-first-death-exchange"]));
        }

        let is_same =
            |it: &FieldTable| field(it, "queue") == self.queue && field(it, "reason") == self.reason;
        let earlier = history.iter().position(is_same).map(|place| history.remove(place));
        let count = earlier.and_then(|it| integer(it.inner().get("count")?)).unwrap_or(0);
        history.insert(0, self.entry(&message, count.saturating_add(1)));
        history.truncate(ENTRIES_MAX);
        let circle = circle(&history);
        let entries = Vec::from_iter(history.into_iter().map(AMQPValue::FieldTable));
        fields.push((X_DEATH, AMQPValue::FieldArray(entries.into())));

        message.set_headers(fields);
        message.change(without_expiration);
        message.exchange = self.exchange.into();
        message.routing_key = self.routing_key.map_or(message.routing_key, Into::into);
        let mut headers = message.to_headers();
        headers.add_unchecked(AMQP_IS_DEAD, b"1");
        DeadLetter { routing_key: message.routing_key.into_owned(), headers, circle, has_circled }
    }

    fn entry(&self, message: &Delivered<'_>, count: i64) -> FieldTable {
        let expiration = message.properties.expiration().as_ref();
        let fields = [
            ("count", AMQPValue::LongLongInt(count)),
            ("exchange", text(&message.exchange)),
            ("queue", text(self.queue)),
            ("reason", text(self.reason)),
            ("routing-keys", AMQPValue::FieldArray(vec![text(&message.routing_key)].into())),
            ("time", AMQPValue::Timestamp(self.time)),
        ];
        table(fields.into_iter().chain(expiration.map(|it| ("original-expiration", text(it.as_str())))))
    }
}

/// The entries of `x-death`, the latest first.
fn history(message: &Delivered<'_>) -> Vec<FieldTable> {
    let entries = message.properties.headers().as_ref().and_then(|it| it.inner().get(X_DEATH)?.as_array());
    entries.iter().flat_map(|it| it.as_slice()).filter_map(AMQPValue::as_field_table).cloned().collect()
}

fn circle(history: &[FieldTable]) -> Vec<String> {
    history.iter().take_while(|it| field(it, "reason") != REJECTED).map(|it| field(it, "queue")).collect()
}

fn field(entry: &FieldTable, name: &str) -> String {
    let value = entry.inner().get(name).and_then(scalar_text).unwrap_or_default();
    String::from_utf8_lossy(&value).into_owned()
}

/// It would expire again in its next queue. The library can only set properties.
fn without_expiration(old: AMQPProperties) -> AMQPProperties {
    macro_rules! copy {
        ($($get:ident $set:ident),*) => {{
            let mut new = AMQPProperties::default();
            $(if let Some(value) = old.$get().to_owned() { new = new.$set(value); })*
            new
        }};
    }
    copy!(
        content_type with_content_type, content_encoding with_content_encoding, headers with_headers,
        delivery_mode with_delivery_mode, priority with_priority, correlation_id with_correlation_id,
        reply_to with_reply_to, message_id with_message_id, timestamp with_timestamp, kind with_type,
        user_id with_user_id, app_id with_app_id, cluster_id with_cluster_id
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn died(headers: &HeaderBlock, queue: &str, reason: &str) -> DeadLetter {
        Death { queue, reason, time: 1, exchange: "x", routing_key: None }.of(headers.headers())
    }

    fn through(deaths: &[(&str, &str)]) -> DeadLetter {
        let first = died(&HeaderBlock::default(), deaths[0].0, deaths[0].1);
        deaths[1..].iter().fold(first, |letter, (queue, reason)| died(&letter.headers, queue, reason))
    }

    #[test]
    fn a_rejection_breaks_a_circle() {
        let retried =
            through(&[("work", REJECTED), ("wait", "expired"), ("work", REJECTED), ("wait", "expired")]);
        assert_eq!((retried.circle, retried.has_circled), (vec!["wait".to_owned()], false));
        let counts = history(&Delivered::of(retried.headers.headers(), ""));
        assert_eq!(Vec::from_iter(counts.iter().map(|it| field(it, "count"))), ["2", "2"]);

        let endless = through(&[("a", "expired"), ("b", "maxlen"), ("a", "expired")]);
        assert_eq!((endless.circle, endless.has_circled), (vec!["a".to_owned(), "b".to_owned()], true));
    }

    #[test]
    fn a_letter_that_a_client_publishes_again_begins_a_new_history() {
        let letter = through(&[("wait", "expired")]);
        let published = Delivered::of(letter.headers.headers(), "").to_headers();
        assert!(!died(&published, "wait", "expired").has_circled);
        assert!(died(&letter.headers, "wait", "expired").has_circled);
    }
}
