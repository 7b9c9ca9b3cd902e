//! A queue's attributes, and the policies that hold them. Pure.
//!
//! Only what differs from the value in force is written. So a policy for `*/sqs` applies to each queue without a value of its own.

use std::{fmt, ops::RangeInclusive};

use bruit_delivery::dead_letters::dead_letter_channel;
use bruit_gossip::POLICY_MAX;
use bruit_policy::{Policies, Policy};
use serde::Deserialize;

use crate::{
    error::{Error, Kind, Result, quoted},
    name::{ACCOUNT, QueueName},
    requests::Number,
};

const OPTIONS: &str = "sqs-options";
/// Has the [`Echoed`] attributes if they do not fit beside the options.
const ECHOED: &str = "sqs-echoed";
/// The name of the dead-letter queue.
pub(crate) const REDRIVE: &str = "sqs-redrive";

/// Amazon's ranges, in seconds and bytes.
pub(crate) const VISIBILITY: RangeInclusive<u64> = 0..=43_200;
pub(crate) const DELAY: RangeInclusive<u64> = 0..=900;
pub(crate) const WAIT: RangeInclusive<u64> = 0..=20;
const RETENTION: RangeInclusive<u64> = 60..=1_209_600;
pub(crate) const MESSAGE_MAX: usize = 1 << 20;
const MESSAGE_SIZE: RangeInclusive<u64> = 1024..=MESSAGE_MAX as u64;
const RECEIVES: RangeInclusive<i64> = 1..=1000;
const USUAL_RECEIVES: i64 = 10;
/// Longest beginning of an ARN that is kept.
const ARN_START_MAX: usize = 64;
const USUAL_VISIBILITY_MS: u32 = 30_000;
pub(crate) const USUAL_RETENTION: u64 = 4 * 86_400;

/// What only SQS knows of a queue. Sends and receives need no more than this and the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) delay: u64,
    pub(crate) wait: u64,
    pub(crate) max_size: u64,
    /// A visibility timeout of 0. As a `lease`, that would also reach workers that pull or are pushed to.
    stays_visible: bool,
    pub(crate) dedupes_by_content: bool,
    pub(crate) dedupes_per_group: bool,
    /// Only reported: no throughput is limited.
    limits_per_group: bool,
}

/// Attributes that have no effect here. Terraform waits until it reads what it has set, so they are kept beside the [`Options`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Echoed {
    /// The RedriveAllowPolicy `allowAll`, which holds for every queue anyway.
    allows_all: bool,
    key_reuse: Option<u64>,
    /// The ARN of the dead-letter queue without its name, if that has another account than the node's own.
    arn_start: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) options: Options,
    echoed: Echoed,
    lease_ms: u32,
    /// In seconds. `None` if messages never expire.
    pub(crate) retention: Option<u64>,
    pub(crate) redrive: Option<Redrive>,
    /// What `max-attempts` amounts to without that. It is shown as a RedrivePolicy too, or kombu would delete what it rejects.
    implied: Option<Redrive>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Redrive {
    pub(crate) target: QueueName,
    pub(crate) max_receives: u16,
}

impl Options {
    pub(crate) fn of(policies: &Policies, name: &QueueName) -> Self {
        Self::parse(policies.text(name.topic(), name.channel(), OPTIONS).unwrap_or_default())
    }

    /// Those under which no send is refused that some queue would take.
    pub(crate) fn most_lenient() -> Self {
        Self { dedupes_by_content: true, ..Self::parse("") }
    }

    fn parse(text: &str) -> Self {
        let value = |key| word(text, key);
        let number = |key, range: RangeInclusive<u64>| {
            value(key)?.parse().ok().filter(|number| range.contains(number))
        };
        Self {
            delay: number("delay", DELAY).unwrap_or(0),
            wait: number("wait", WAIT).unwrap_or(0),
            max_size: number("max-size", MESSAGE_SIZE).unwrap_or(*MESSAGE_SIZE.end()),
            stays_visible: value("visibility") == Some("0"),
            dedupes_by_content: value("dedupe") == Some("content"),
            dedupes_per_group: value("scope") == Some("group"),
            limits_per_group: value("limit") == Some("group"),
        }
    }

    /// The queue's visibility timeout, in ms.
    pub(crate) fn visibility_ms(&self, policies: &Policies, name: &QueueName) -> u32 {
        if self.stays_visible { 0 } else { lease_ms(policies, name) }
    }
}

/// The value of `key` in a text such as `delay=0 wait=20`.
fn word<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.split(' ').find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
}

impl Echoed {
    fn of(text: &str) -> Self {
        Self {
            allows_all: word(text, "redrive-allow").is_some(),
            key_reuse: word(text, "key-reuse").and_then(|seconds| seconds.parse().ok()),
            arn_start: word(text, "redrive-arn").map(str::to_owned),
        }
    }
}

/// The words that follow those of the [`Options`].
impl fmt::Display for Echoed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = [
            self.allows_all.then(|| "redrive-allow=all".to_owned()),
            self.key_reuse.map(|seconds| format!("key-reuse={seconds}")),
            self.arn_start.as_ref().map(|start| format!("redrive-arn={start}")),
        ];
        words.iter().flatten().try_for_each(|word| write!(f, " {word}"))
    }
}

fn lease_ms(policies: &Policies, name: &QueueName) -> u32 {
    policies.lease(name.topic(), name.channel()).unwrap_or(USUAL_VISIBILITY_MS)
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "delay={} wait={}", self.delay, self.wait)?;
        if self.max_size != *MESSAGE_SIZE.end() {
            write!(f, " max-size={}", self.max_size)?;
        }
        let words = [
            (self.stays_visible, " visibility=0"),
            (self.dedupes_by_content, " dedupe=content"),
            (self.dedupes_per_group, " scope=group"),
            (self.limits_per_group, " limit=group"),
        ];
        words.iter().filter(|(is_set, _)| *is_set).try_for_each(|(_, word)| f.write_str(word))
    }
}

impl Redrive {
    pub(crate) fn of(policies: &Policies, topic: &str, channel: &str) -> Option<Self> {
        let target = QueueName::parse(policies.text(topic, channel, REDRIVE)?)?;
        Some(Self { target, max_receives: policies.max_attempts(topic, channel).attempts })
    }

    /// Where the dead letters of a queue are that has `max-attempts` and no RedrivePolicy.
    fn implied(policies: &Policies, name: &QueueName) -> Option<Self> {
        let (topic, channel) = (name.topic(), name.channel());
        let max = policies.max_attempts(topic, channel);
        if max.attempts == 0 || max.drop || Self::of(policies, topic, channel).is_some() {
            return None;
        }
        let dead = dead_letter_channel(&name.queue.topic, &name.queue.channel)?;
        let target = match policies.dead_to(topic, channel) {
            Some(target) => target.to_string(),
            None => format!("{}/{dead}", name.name),
        };
        Some(Self { target: QueueName::parse(&target)?, max_receives: max.attempts })
    }

    /// Also return how the ARN begins, unless it has the account of all queues here.
    fn parse(text: &str) -> Result<(Self, Option<String>)> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Written {
            dead_letter_target_arn: String,
            max_receive_count: Option<Number>,
        }
        let invalid = |reason: &str| Error::invalid("RedrivePolicy", text, reason);
        let written: Written = serde_json::from_str(text)
            .map_err(|_| invalid("Write a JSON object with deadLetterTargetArn and maxReceiveCount"))?;
        let Number(count) = written.max_receive_count.unwrap_or(Number(USUAL_RECEIVES));
        if !RECEIVES.contains(&count) {
            return Err(invalid("maxReceiveCount must be between 1 and 1000"));
        }
        let target = QueueName::of_arn(&written.dead_letter_target_arn);
        let target = target.ok_or_else(|| invalid("deadLetterTargetArn is no ARN of a queue"))?;
        let start = written.dead_letter_target_arn.rsplit_once(':').map(|(start, _)| start).filter(|start| {
            start.len() <= ARN_START_MAX
                && !start.ends_with(ACCOUNT)
                && start.bytes().all(|byte| byte.is_ascii_graphic())
        });
        Ok((Self { target, max_receives: count as u16 }, start.map(str::to_owned)))
    }
}

impl Settings {
    pub(crate) fn of(policies: &Policies, name: &QueueName) -> Self {
        let (topic, channel) = (name.topic(), name.channel());
        let text = |key| policies.text(topic, channel, key).unwrap_or_default();
        Self {
            options: Options::of(policies, name),
            echoed: Echoed::of(&format!("{} {}", text(OPTIONS), text(ECHOED))),
            lease_ms: lease_ms(policies, name),
            retention: policies.bounds(topic, channel).expire.map(|(age_ms, _)| age_ms / 1000),
            redrive: Redrive::of(policies, topic, channel),
            implied: Redrive::implied(policies, name),
        }
    }

    /// The attributes that GetQueueAttributes takes from here.
    pub(crate) fn attributes(&self, name: &QueueName, region: &str) -> Vec<(&'static str, String)> {
        let options = &self.options;
        let mut all = vec![
            (
                "VisibilityTimeout",
                if options.stays_visible { 0 } else { self.lease_ms.div_ceil(1000) }.to_string(),
            ),
            ("MessageRetentionPeriod", self.retention.unwrap_or(*RETENTION.end()).to_string()),
            ("DelaySeconds", options.delay.to_string()),
            ("ReceiveMessageWaitTimeSeconds", options.wait.to_string()),
            ("MaximumMessageSize", options.max_size.to_string()),
            ("SqsManagedSseEnabled", false.to_string()),
            ("QueueArn", name.arn(region)),
        ];
        if let Some(Redrive { target, max_receives }) = self.redrive.as_ref().or(self.implied.as_ref()) {
            let arn = self
                .echoed
                .arn_start
                .as_ref()
                .map_or_else(|| target.arn(region), |start| format!("{start}:{target}"));
            let policy = serde_json::json!({ "deadLetterTargetArn": arn, "maxReceiveCount": max_receives });
            all.push(("RedrivePolicy", policy.to_string()));
        }
        all.extend(self.echoed.allows_all.then(|| ("RedriveAllowPolicy", allow_all().to_string())));
        all.extend(
            self.echoed.key_reuse.map(|seconds| ("KmsDataKeyReusePeriodSeconds", seconds.to_string())),
        );
        if name.is_fifo() {
            all.extend([
                ("FifoQueue", true.to_string()),
                ("ContentBasedDeduplication", options.dedupes_by_content.to_string()),
                (
                    "DeduplicationScope",
                    if options.dedupes_per_group { "messageGroup" } else { "queue" }.to_owned(),
                ),
                (
                    "FifoThroughputLimit",
                    if options.limits_per_group { "perMessageGroupId" } else { "perQueue" }.to_owned(),
                ),
            ]);
        }
        all
    }

    /// These settings without what has no effect. A queue that 0.3.0 or earlier has stored may lack that.
    pub(crate) fn in_effect(&self) -> Self {
        Self { echoed: Echoed::default(), ..self.clone() }
    }

    /// These settings with the attributes that a client gives.
    pub(crate) fn with(&self, name: &QueueName, attributes: &[(String, String)]) -> Result<Self> {
        let mut settings = self.clone();
        attributes.iter().try_for_each(|(attribute, value)| settings.set(name, attribute, value))?;
        Ok(settings)
    }

    fn set(&mut self, name: &QueueName, attribute: &str, value: &str) -> Result<()> {
        let invalid = |write: String| {
            Kind::InvalidAttributeValue
                .because(format_args!("Invalid value for the parameter {attribute}. Write {write}."))
        };
        let number = |range: RangeInclusive<u64>| {
            let number = value.parse().ok().filter(|number| range.contains(number));
            number.ok_or_else(|| invalid(format!("{} to {}", range.start(), range.end())))
        };
        let is_second =
            |first: &str, second: &str| match [first, second].map(|word| value.eq_ignore_ascii_case(word)) {
                [false, false] => Err(invalid(format!("{first} or {second}"))),
                [_, is_second] => Ok(is_second),
            };

        let (options, is_fifo) = (&mut self.options, name.is_fifo());
        match attribute {
            "VisibilityTimeout" => match number(VISIBILITY)? {
                0 => options.stays_visible = true,
                seconds => (options.stays_visible, self.lease_ms) = (false, seconds as u32 * 1000),
            },
            "MessageRetentionPeriod" => self.retention = Some(number(RETENTION)?),
            "DelaySeconds" => options.delay = number(DELAY)?,
            "ReceiveMessageWaitTimeSeconds" => options.wait = number(WAIT)?,
            "MaximumMessageSize" => options.max_size = number(MESSAGE_SIZE)?,
            "RedrivePolicy" => {
                let (redrive, arn_start) =
                    (!value.is_empty()).then(|| Redrive::parse(value)).transpose()?.unzip();
                // Tools write back what they have read, and `.dead` is no target that could be set.
                let is_own = |it: &Redrive| it.target.topic() == name.topic();
                if redrive != self.implied || !redrive.as_ref().is_some_and(is_own) {
                    (self.redrive, self.echoed.arn_start) = (redrive, arn_start.flatten());
                }
            }
            "FifoQueue" if is_second("false", "true")? && !is_fifo => {
                return Err(Error::invalid("QueueName", name, "The name of a FIFO queue ends in .fifo"));
            }
            "FifoQueue" if is_second("false", "true")? => {}
            "ContentBasedDeduplication" if is_fifo => {
                options.dedupes_by_content = is_second("false", "true")?
            }
            "DeduplicationScope" if is_fifo => {
                options.dedupes_per_group = is_second("queue", "messageGroup")?
            }
            "FifoThroughputLimit" if is_fifo => {
                options.limits_per_group = is_second("perQueue", "perMessageGroupId")?
            }
            "SqsManagedSseEnabled" => {
                if is_second("false", "true")? {
                    let why =
                        "SqsManagedSseEnabled is not offered: set it to false, and encrypt the disk instead.";
                    return Err(Kind::UnsupportedOperation.because(why));
                }
            }
            // Tools send it unasked, and without a key it means nothing.
            "KmsDataKeyReusePeriodSeconds" => self.echoed.key_reuse = value.parse().ok(),
            "RedriveAllowPolicy"
                if value.is_empty() || serde_json::from_str(value).ok() == Some(allow_all()) =>
            {
                self.echoed.allows_all = !value.is_empty();
            }
            "KmsMasterKeyId" | "Policy" if value.is_empty() => {}
            "KmsMasterKeyId" => {
                return Err(
                    Kind::UnsupportedOperation.because("KMS is not offered: encrypt the disk instead.")
                );
            }
            "Policy" | "RedriveAllowPolicy" => return Err(no_permissions(attribute)),
            _ => return Err(unknown_attribute(attribute)),
        }
        Ok(())
    }

    /// The values of [`OPTIONS`] and [`ECHOED`]. The first has all if that fits into one policy.
    fn texts(&self, name: &QueueName) -> (String, Option<String>) {
        let all = format!("{}{}", self.options, self.echoed);
        if name.queue.to_string().len() + OPTIONS.len() + all.len() <= POLICY_MAX {
            return (all, None);
        }
        (self.options.to_string(), Some(self.echoed.to_string().trim_start().to_owned()))
    }

    /// The policies that lead from the settings `before` to these. An empty value unsets one.
    pub(crate) fn policies(&self, before: &Self, name: &QueueName) -> Vec<Policy> {
        let mut changes = Vec::new();
        if self.options != before.options || self.echoed != before.echoed {
            let (options, overflow) = self.texts(name);
            changes.push((OPTIONS, options));
            if overflow.is_some() || before.texts(name).1.is_some() {
                changes.push((ECHOED, overflow.unwrap_or_default()));
            }
        }
        if self.lease_ms != before.lease_ms {
            changes.push(("lease", span((self.lease_ms / 1000).into())));
        }
        if self.retention != before.retention {
            changes.push(("expire", self.retention.map(span).unwrap_or_default()));
        }
        if self.redrive != before.redrive {
            let (target, count) =
                self.redrive.as_ref().map(|it| (it.target.to_string(), it.max_receives.to_string())).unzip();
            changes
                .extend([(REDRIVE, target.unwrap_or_default()), ("max-attempts", count.unwrap_or_default())]);
        }
        changes.into_iter().map(|(key, value)| channel_policy(name, key, value)).collect()
    }
}

fn allow_all() -> serde_json::Value {
    serde_json::json!({ "redrivePermission": "allowAll" })
}

pub(crate) fn channel_policy(name: &QueueName, key: &str, value: String) -> Policy {
    Policy { pattern: name.queue.to_string(), key: key.to_owned(), value }
}

pub(crate) fn unknown_attribute(attribute: &str) -> Error {
    Kind::InvalidAttributeName.because(format_args!("Unknown Attribute {}.", quoted(attribute)))
}

pub(crate) fn no_permissions(what: &str) -> Error {
    Kind::UnsupportedOperation
        .because(format_args!("{what} is not offered: use tokens with access keys (bruit help sqs)."))
}

/// Seconds, in the largest unit that they fill.
fn span(seconds: u64) -> String {
    let units = [(86_400, 'd'), (3600, 'h'), (60, 'm')];
    let (size, unit) = units.into_iter().find(|(size, _)| seconds.is_multiple_of(*size)).unwrap_or((1, 's'));
    format!("{}{unit}", seconds / size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_attributes_fit_beside_the_longest_name() {
        let name = QueueName::new(&format!("{}.fifo", "q".repeat(59))).unwrap();
        let none = Settings::of(&Policies::new([].into_iter()), &name);
        let given = [
            ("ContentBasedDeduplication", "true"),
            ("DeduplicationScope", "messageGroup"),
            ("FifoThroughputLimit", "perMessageGroupId"),
            ("MaximumMessageSize", "262144"),
            ("KmsDataKeyReusePeriodSeconds", "300"),
            ("RedriveAllowPolicy", r#"{"redrivePermission":"allowAll"}"#),
            ("RedrivePolicy", r#"{"deadLetterTargetArn":"arn:aws:sqs:eu-central-1:123456789012:dead.fifo"}"#),
        ];
        let all = none.with(&name, &given.map(|(key, value)| (key.to_owned(), value.to_owned()))).unwrap();
        let written = all.policies(&none, &name);
        assert!(written.iter().all(|it| it.pattern.len() + it.key.len() + it.value.len() <= POLICY_MAX));
        assert_eq!(Settings::of(&Policies::new(written.into_iter()), &name), all);
        assert!(none.policies(&all, &name).contains(&channel_policy(&name, ECHOED, String::new())));
    }

    #[test]
    fn only_what_differs_is_written_and_it_reads_back_the_same() {
        let name = QueueName::new("q.fifo").unwrap();
        let general = Policy { pattern: "*/sqs".into(), key: "lease".into(), value: "5m".into() };
        let before = Settings::of(&Policies::new([general.clone()].into_iter()), &name);
        let given = [
            ("VisibilityTimeout", "300"),
            ("MessageRetentionPeriod", "86400"),
            ("MaximumMessageSize", "1024"),
            ("DeduplicationScope", "messageGroup"),
            ("RedrivePolicy", r#"{"deadLetterTargetArn":"arn:aws:sqs:x:1:dead.fifo","maxReceiveCount":"3"}"#),
        ];
        let after =
            before.with(&name, &given.map(|(key, value)| (key.to_owned(), value.to_owned()))).unwrap();
        let written = after.policies(&before, &name);
        assert_eq!(
            Vec::from_iter(written.iter().map(|it| format!("{}={}", it.key, it.value))),
            [
                "sqs-options=delay=0 wait=0 max-size=1024 scope=group redrive-arn=arn:aws:sqs:x:1",
                "expire=1d",
                "sqs-redrive=dead.fifo",
                "max-attempts=3"
            ]
        );
        assert_eq!(Settings::of(&Policies::new(written.into_iter().chain([general])), &name), after);
    }
}
