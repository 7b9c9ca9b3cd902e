//! What a client declares: flags and arguments, and the policies that they become. Pure.
//!
//! An argument on which RabbitMQ would act is followed or refused. One that RabbitMQ does not know is ignored, as there, and so
//! are its hints on placement and storage.

use std::collections::{BTreeMap, BTreeSet};

use amq_protocol::{
    protocol::{exchange, queue},
    types::{AMQPValue, FieldTable},
};
use bruit_policy::{
    AMQP_DEAD_LETTERS, HOME, LEASE_MAX, Policies, Policy, UNUSED,
    amqp::{self, Binding, Record},
};
use bruit_pull::AMQP_MARGIN;
use bruit_wire::{
    TopicName,
    amqp::{CHANNEL, DEFAULT_VHOST, PRIORITY, is_exclusive},
};

use crate::{
    codec::{
        Code, Exception, Result,
        message::{COPIED_VALUE_MAX, TTL_MAX, integer, is_copied, scalar_text},
    },
    name::Name,
};

const DURABLE: &str = "durable";
const AUTO_DELETE: &str = "auto_delete";
const INTERNAL: &str = "internal";
const TYPE: &str = "type";
const ALTERNATE: &str = "alternate-exchange";
const TTL: &str = "x-message-ttl";
const EXPIRES: &str = "x-expires";
const MAX_LENGTH: &str = "x-max-length";
const OVERFLOW: &str = "x-overflow";
const MAX_PRIORITY: &str = "x-max-priority";
const DELIVERY_LIMIT: &str = "x-delivery-limit";
const CONSUMER_TIMEOUT: &str = "x-consumer-timeout";
const DEAD_EXCHANGE: &str = "x-dead-letter-exchange";
const DEAD_KEY: &str = "x-dead-letter-routing-key";
const QUEUE_TYPE: &str = "x-queue-type";
/// A field of a queue's record that no client sends: its topic was made for it, and so may go with it.
const OWN_TOPIC: &str = "own-topic";

/// The keys of a queue's policies, beside the carried ones.
const QUEUE_KEYS: [&str; 6] = ["expire", UNUSED, "max-depth", "priority", "max-attempts", "lease"];
/// The shortest time of the policy `unused`, in ms.
const EXPIRES_MIN: u64 = 1000;
const TIMEOUT_MAX: u64 = LEASE_MAX - AMQP_MARGIN as u64;

/// The flags that are set and the arguments that count, as text. Two declarations agree if these are equal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Settings(BTreeMap<String, String>);

/// Where a queue's dead letters go.
pub(crate) struct DeadLetterTarget {
    pub(crate) exchange: String,
    pub(crate) routing_key: Option<String>,
}

/// A declaration as the catalogue has it.
pub(crate) struct Declared {
    pub(crate) settings: Settings,
    pub(crate) name: String,
    pub(crate) vhost: String,
    pub(crate) owns_topic: bool,
}

fn refused(name: &str, why: impl std::fmt::Display) -> Exception {
    Code::PreconditionFailed.because(format!("invalid arg '{name}': {why}"))
}

fn unsupported(name: &str, instead: &str) -> Exception {
    Code::PreconditionFailed.because(format!("{name} is not supported: {instead}"))
}

fn number(name: &str, value: &AMQPValue, range: std::ops::RangeInclusive<u64>) -> Result<u64> {
    let number = integer(value).and_then(|it| u64::try_from(it).ok()).filter(|it| range.contains(it));
    number.ok_or_else(|| {
        refused(name, format!("write a whole number from {} to {}", range.start(), range.end()))
    })
}

fn string<'a>(name: &str, value: &'a AMQPValue) -> Result<&'a str> {
    let text = value.as_long_string().and_then(|it| str::from_utf8(it.as_bytes()).ok());
    let text = text.filter(|it| it.len() <= usize::from(u8::MAX) && !it.contains('\0'));
    text.ok_or_else(|| refused(name, "write a string of at most 255 bytes"))
}

/// Some clients send an argument without a value in place of none.
fn given(arguments: &FieldTable) -> impl Iterator<Item = (&str, &AMQPValue)> {
    arguments
        .inner()
        .iter()
        .map(|(name, value)| (name.as_str(), value))
        .filter(|(_, it)| **it != AMQPValue::Void)
}

/// A queue's argument as it is compared and stored. `None` if it changes nothing.
fn queue_argument(name: &str, value: &AMQPValue) -> Result<Option<String>> {
    let text = match name {
        TTL | MAX_LENGTH if integer(value) == Some(0) => {
            return Err(unsupported(&format!("{name} of 0"), "write at least 1"));
        }
        TTL | EXPIRES => number(name, value, 1..=TTL_MAX)?.to_string(),
        MAX_LENGTH => number(name, value, 1..=i64::MAX as u64)?.to_string(),
        MAX_PRIORITY if integer(value) == Some(0) => return Ok(None),
        MAX_PRIORITY => number(name, value, 1..=u8::MAX.into())?.to_string(),
        DELIVERY_LIMIT if integer(value).is_some_and(|it| it < 0) => return Ok(None),
        DELIVERY_LIMIT => number(name, value, 0..=u64::from(u16::MAX) - 1)?.to_string(),
        CONSUMER_TIMEOUT => number(name, value, 1..=TIMEOUT_MAX)?.to_string(),
        DEAD_EXCHANGE | DEAD_KEY => string(name, value)?.to_owned(),
        OVERFLOW | QUEUE_TYPE => match (name, string(name, value)?) {
            (OVERFLOW, "drop-head") | (QUEUE_TYPE, "classic") => return Ok(None),
            (OVERFLOW, text @ "reject-publish") | (QUEUE_TYPE, text @ "quorum") => text.to_owned(),
            (OVERFLOW, other) => {
                return Err(unsupported(&format!("{name} {other}"), "write drop-head or reject-publish"));
            }
            (_, other) => {
                return Err(unsupported(
                    &format!("{name} {other}"),
                    "write classic or quorum, or see bruit help streams",
                ));
            }
        },
        "x-single-active-consumer" if *value == AMQPValue::Boolean(false) => return Ok(None),
        "x-single-active-consumer" => return Err(unsupported(name, "give the queue the policy order=all")),
        "x-max-length-bytes" => return Err(unsupported(name, "use x-max-length, or the policy quota")),
        "x-max-age" | "x-stream-max-segment-size-bytes" | "x-stream-filter-size-bytes" => {
            return Err(unsupported(name, "it is for streams, see the policy keep"));
        }
        _ => return Ok(None),
    };
    Ok(Some(text))
}

/// A consumer's own timeout in ms, if its arguments have one.
pub(crate) fn consumer_timeout(arguments: &FieldTable) -> Result<Option<u32>> {
    let mut timeout = None;
    for (name, value) in given(arguments) {
        match name {
            CONSUMER_TIMEOUT => timeout = Some(number(name, value, 1..=TIMEOUT_MAX)? as u32),
            "x-priority" if integer(value) == Some(0) => {}
            "x-priority" => {
                return Err(unsupported(
                    name,
                    "a node serves its own consumers first, and all of them in turn",
                ));
            }
            _ if name.starts_with("x-stream-") => return Err(unsupported(name, "there are no streams")),
            _ => {}
        }
    }
    Ok(timeout)
}

impl Settings {
    fn with_flags<const N: usize>(flags: [(&str, bool); N]) -> Self {
        Self(
            flags
                .into_iter()
                .filter(|(_, is_set)| *is_set)
                .map(|(name, _)| (name.to_owned(), "true".to_owned()))
                .collect(),
        )
    }

    pub(crate) fn of_queue(declare: &queue::Declare) -> Result<Self> {
        // An exclusive queue ends with its connection, whatever it says.
        let flags = [(DURABLE, declare.durable && !declare.exclusive), (AUTO_DELETE, declare.auto_delete)];
        let mut settings = Self::with_flags(flags);
        for (name, value) in given(&declare.arguments) {
            settings.0.extend(queue_argument(name, value)?.map(|text| (name.to_owned(), text)));
        }
        match settings.has(DEAD_KEY) && !settings.has(DEAD_EXCHANGE) {
            true => Err(refused(DEAD_KEY, format!("it needs {DEAD_EXCHANGE}"))),
            false => Ok(settings),
        }
    }

    /// Those of a channel that has come about in another way.
    pub(crate) fn of_plain_queue() -> Self {
        Self::with_flags([(DURABLE, true)])
    }

    pub(crate) fn of_reply_queue() -> Self {
        Self::with_flags([(AUTO_DELETE, true)])
    }

    pub(crate) fn of_exchange(declare: &exchange::Declare) -> Result<Self> {
        let kind = declare.kind.as_str();
        if !["direct", "fanout", "topic", "headers"].contains(&kind) {
            return Err(unsupported(
                &format!("the exchange type '{kind}'"),
                "use direct, fanout, topic or headers",
            ));
        }
        let flags =
            [(DURABLE, declare.durable), (AUTO_DELETE, declare.auto_delete), (INTERNAL, declare.internal)];
        let mut settings = Self::with_flags(flags);
        settings.0.insert(TYPE.to_owned(), kind.to_owned());
        if let Some((name, value)) = given(&declare.arguments).find(|(name, _)| *name == ALTERNATE) {
            match string(name, value)? {
                "" => {
                    return Err(unsupported(
                        "the default exchange as alternate-exchange",
                        "name another one",
                    ));
                }
                alternate => settings.0.insert(name.to_owned(), alternate.to_owned()),
            };
        }
        Ok(settings)
    }

    /// Those of an exchange that every virtual host has.
    pub(crate) fn of_built_in(name: &str) -> Option<Self> {
        let kind = match name {
            "" | "amq.direct" => "direct",
            "amq.fanout" => "fanout",
            "amq.topic" => "topic",
            "amq.headers" | "amq.match" => "headers",
            _ => return None,
        };
        let mut settings = Self::with_flags([(DURABLE, true)]);
        settings.0.insert(TYPE.to_owned(), kind.to_owned());
        Some(settings)
    }

    fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.text(name)?.parse().ok()
    }

    pub(crate) fn is_auto_delete(&self) -> bool {
        self.has(AUTO_DELETE)
    }

    pub(crate) fn is_internal(&self) -> bool {
        self.has(INTERNAL)
    }

    pub(crate) fn alternate(&self) -> Option<&str> {
        self.text(ALTERNATE)
    }

    /// After how many ms without a use the queue goes.
    pub(crate) fn expires(&self) -> Option<u64> {
        self.number(EXPIRES)
    }

    /// Whether deliveries say how many there were before.
    pub(crate) fn counts_deliveries(&self) -> bool {
        self.has(QUEUE_TYPE) || self.has(DELIVERY_LIMIT)
    }

    /// Whether the queue or its messages can go without a consumer.
    pub(crate) fn has_limits(&self) -> bool {
        [TTL, EXPIRES, MAX_LENGTH, DELIVERY_LIMIT].into_iter().any(|name| self.has(name))
    }

    /// Whether the queue changes how its topic takes publishes, and so concerns that one's other channels.
    pub(crate) fn needs_home(&self) -> bool {
        self.has(MAX_LENGTH) || self.has(MAX_PRIORITY)
    }

    pub(crate) fn dead_letters(&self) -> Option<DeadLetterTarget> {
        let (exchange, routing_key) =
            (self.text(DEAD_EXCHANGE)?.to_owned(), self.text(DEAD_KEY).map(str::to_owned));
        Some(DeadLetterTarget { exchange, routing_key })
    }

    /// Fail unless a second declaration agrees with these.
    pub(crate) fn check_same(&self, second: &Self, name: &Name) -> Result {
        let names = BTreeSet::from_iter(self.0.keys().chain(second.0.keys()));
        let Some(other) = names.into_iter().find(|it| self.text(it) != second.text(it)) else {
            return Ok(());
        };
        let absent =
            if [DURABLE, AUTO_DELETE, INTERNAL].contains(&other.as_str()) { "'false'" } else { "none" };
        let [received, current] =
            [second, self].map(|it| it.text(other).map_or(absent.to_owned(), |it| format!("'{it}'")));
        let why =
            format!("inequivalent arg '{other}' for {name}: received {received} but current is {current}");
        Err(Code::PreconditionFailed.because(why))
    }

    fn record(&self, name: &Name, owns_topic: bool) -> Record {
        let mut fields = self.0.clone();
        fields.insert(amqp::NAME.to_owned(), name.text.clone());
        fields.extend(
            (&*name.vhost != DEFAULT_VHOST).then(|| (amqp::VHOST.to_owned(), name.vhost.to_string())),
        );
        fields.extend(owns_topic.then(|| (OWN_TOPIC.to_owned(), "true".to_owned())));
        Record(fields)
    }

    pub(crate) fn exchange_policies(&self, name: &Name) -> Vec<Policy> {
        self.record(name, false).policies(name.topic.as_str(), amqp::EXCHANGE)
    }

    /// All policies of the queue in a topic.
    pub(crate) fn queue_policies(&self, name: &Name, topic: &TopicName, owns_topic: bool) -> Vec<Policy> {
        let pattern = format!("{topic}/{CHANNEL}");
        let target = self.dead_letters();
        let then = if target.is_some() { "dead" } else { "drop" };
        let overflow = if self.has(OVERFLOW) { "refuse" } else { then };
        let is_shared = !is_exclusive(topic.as_str());
        let values = [
            self.number(TTL).map(|ms| format!("{ms}ms {then}")),
            self.expires().filter(|_| is_shared).map(|ms| format!("{}ms", ms.max(EXPIRES_MIN))),
            self.number(MAX_LENGTH).map(|most| format!("{most} {overflow}")),
            self.number(MAX_PRIORITY).map(|_| format!("by header:{PRIORITY}")),
            self.number(DELIVERY_LIMIT).map(|limit| format!("{} {then}", limit + 1)),
            self.number(CONSUMER_TIMEOUT).map(|ms| format!("{ms}ms")),
        ];
        let policy = |(key, value): (&str, Option<String>)| {
            Some(Policy { pattern: pattern.clone(), key: key.to_owned(), value: value? })
        };
        let mut policies = Vec::from_iter(QUEUE_KEYS.into_iter().zip(values).filter_map(policy));

        policies.extend(self.record(name, owns_topic).policies(&pattern, amqp::QUEUE));
        if let Some(DeadLetterTarget { exchange, routing_key }) = target {
            let fields = [("exchange", Some(exchange)), ("key", routing_key)];
            let fields = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
            policies.extend(Record(fields.collect()).policies(&pattern, AMQP_DEAD_LETTERS));
        }
        if self.needs_home() && is_shared {
            policies.push(Policy {
                pattern: topic.to_string(),
                key: HOME.to_owned(),
                value: "one".to_owned(),
            });
        }
        policies
    }

    /// What a binding to this exchange asks of messages, and the text that tells it from all others between the same two names.
    pub(crate) fn binding(&self, key: &str, arguments: &FieldTable) -> Result<(Binding, String)> {
        let binding = match self.text(TYPE) {
            Some("fanout") => Binding::Any,
            Some("topic") => Binding::Pattern(key.to_owned()),
            Some("headers") => headers_binding(arguments)?,
            _ => Binding::Key(key.to_owned()),
        };
        // Only a value can have the NUL that stands between the parts.
        let shown = |value| scalar_text(value).map(|it| it.escape_ascii().to_string());
        let fields =
            Vec::from_iter(arguments.inner().iter().map(|(name, value)| (name.as_str(), shown(value))));
        let parts = fields.iter().flat_map(|(name, value)| [*name, value.as_deref().unwrap_or_default()]);
        Ok((binding, Vec::from_iter([key].into_iter().chain(parts)).join("\0")))
    }
}

fn headers_binding(arguments: &FieldTable) -> Result<Binding> {
    const MATCH: &str = "x-match";
    let how = arguments.inner().get(MATCH).map_or(Ok("all"), |it| string(MATCH, it))?;
    let (needs_all, with_x) = match how {
        "all" | "any" => (how == "all", false),
        "all-with-x" | "any-with-x" => (how == "all-with-x", true),
        _ => return Err(refused(MATCH, "write all, any, all-with-x or any-with-x")),
    };
    let fields = arguments.inner().iter().map(|(name, value)| (name.as_str(), value));
    let compared = fields.filter(|(name, _)| *name != MATCH && (with_x || !name.starts_with("x-")));
    let pair = |(name, value): (&str, &AMQPValue)| {
        let text = scalar_text(value)
            .filter(|it| is_copied(name) && it.len() <= COPIED_VALUE_MAX)
            .and_then(|it| String::from_utf8(it.into_owned()).ok());
        let what = || format!("a binding by the header '{name}'");
        let instead =
            || format!("use a name as in HTTP, and a number or a string of at most {COPIED_VALUE_MAX} bytes");
        Ok((name.to_owned(), text.ok_or_else(|| unsupported(&what(), &instead()))?))
    };
    Ok(Binding::Headers { needs_all, pairs: compared.map(pair).collect::<Result<_>>()? })
}

impl Declared {
    pub(crate) fn queue(policies: &Policies, topic: &TopicName) -> Option<Self> {
        policies.amqp_record(&format!("{topic}/{CHANNEL}"), amqp::QUEUE).map(Self::of)
    }

    pub(crate) fn exchange(policies: &Policies, topic: &TopicName) -> Option<Self> {
        policies.amqp_record(topic.as_str(), amqp::EXCHANGE).map(Self::of)
    }

    fn of(Record(mut fields): Record) -> Self {
        let name = fields.remove(amqp::NAME).unwrap_or_default();
        let vhost = fields.remove(amqp::VHOST).unwrap_or_else(|| DEFAULT_VHOST.to_owned());
        let owns_topic = fields.remove(OWN_TOPIC).is_some();
        Self { settings: Settings(fields), name, vhost, owns_topic }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::frames::{table, text};

    fn settings<const N: usize>(arguments: [(&str, AMQPValue); N]) -> Result<Settings> {
        Settings::of_queue(&queue::Declare {
            durable: true,
            arguments: table(arguments),
            ..Default::default()
        })
    }

    #[test]
    fn a_declaration_becomes_valid_policies_and_is_read_back_from_them() {
        let long = "ü".repeat(127);
        let numbers = [TTL, EXPIRES, MAX_LENGTH, MAX_PRIORITY, DELIVERY_LIMIT, CONSUMER_TIMEOUT];
        let mut all = settings(numbers.map(|name| (name, AMQPValue::LongInt(5)))).unwrap();
        all.0.extend(settings([(DEAD_EXCHANGE, text(&long)), (DEAD_KEY, text(&long))]).unwrap().0);
        let name = Name::queue(&long.as_str().into(), &long);

        let policies = all.queue_policies(&name, &name.topic, true);
        policies.iter().for_each(|policy| policy.check().unwrap());
        let policies = Policies::new(policies.into_iter());
        let declared = Declared::queue(&policies, &name.topic).unwrap();
        assert_eq!(
            (declared.settings, declared.name, declared.vhost, declared.owns_topic),
            (all, long.clone(), long, true)
        );
        assert_eq!(policies.max_attempts(name.topic.as_str(), CHANNEL).attempts, 6);
    }

    #[test]
    fn declarations_agree_whatever_width_their_numbers_have_and_whatever_changes_nothing() {
        let name = Name::queue(&"/".into(), "q");
        let first = settings([(TTL, AMQPValue::ShortInt(5))]).unwrap();
        let same =
            [(TTL, AMQPValue::LongLongInt(5)), (QUEUE_TYPE, text("classic")), ("x-queue-mode", text("lazy"))];
        assert_eq!(first.check_same(&settings(same).unwrap(), &name), Ok(()));
        let error = first.check_same(&settings([]).unwrap(), &name).unwrap_err();
        assert_eq!(
            error.why,
            "inequivalent arg 'x-message-ttl' for queue 'q': received none but current is '5'"
        );
    }

    #[test]
    fn what_is_not_done_is_refused_by_its_name() {
        for (name, value) in [
            ("x-single-active-consumer", AMQPValue::Boolean(true)),
            ("x-max-length-bytes", AMQPValue::LongInt(5)),
            (OVERFLOW, text("reject-publish-dlx")),
            (QUEUE_TYPE, text("stream")),
            (TTL, AMQPValue::LongInt(0)),
            (TTL, text("5")),
            (DEAD_KEY, text("k")),
        ] {
            assert!(settings([(name, value)]).unwrap_err().why.contains(name), "{name}");
        }
    }

    fn headers_identity<const N: usize>(fields: [(&str, &str); N]) -> Result<String> {
        let arguments = table(fields.map(|(name, value)| (name, text(value))));
        Ok(Settings::of_built_in("amq.headers").unwrap().binding("", &arguments)?.1)
    }

    #[test]
    fn a_binding_cannot_take_the_place_of_another() {
        assert_ne!(headers_identity([("a", "1\0b\x002")]), headers_identity([("a", "1"), ("b", "2")]));
    }

    #[test]
    fn a_binding_by_a_value_that_is_too_long_to_be_compared_is_refused() {
        assert!(headers_identity([("a", &"x".repeat(COPIED_VALUE_MAX))]).is_ok());
        assert!(headers_identity([("a", &"x".repeat(COPIED_VALUE_MAX + 1))]).is_err());
    }
}
