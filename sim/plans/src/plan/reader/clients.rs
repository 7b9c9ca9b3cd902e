//! Reads a plan's producers and consumers.

use std::time::Duration;

use bruit_settings::text;
use bruit_wire::{amqp, is_valid_name, mistake::line_at, parse_size};

use super::{BODIES_MAX, Reader, SQS_DELAY_MAX, Table, Value, number, share, switch};
use crate::{
    fault::{Target, time},
    plan::{
        self, Bindings, Consumer, ExchangeKind, Producer, Protocol, SQS_CHANNEL, bodies::BodyFile, is_fifo,
        keys::MessageKey, rate,
    },
};

/// With the ending of a queue, such a name still fits into that of a topic.
const EXCHANGE_MAX: usize = 40;

impl<'a> Reader<'a> {
    fn keys(&mut self, producer: &Table<'a>, protocol: Protocol) -> Vec<MessageKey> {
        let keys = self.table(producer.get("keys").copied(), "");
        let parse = |key: &str, values: &str| match producer.contains_key("file") && key.starts_with("json:")
        {
            true => Err("the lines of the file are published as they are".to_owned()),
            false => MessageKey::parse(key, values, protocol == Protocol::Http),
        };
        keys.keys().filter_map(|key| self.field(&keys, key, |values| parse(key, values))).collect()
    }

    pub(super) fn producer(&mut self, name: &str, value: &'a Value<'a>, topics: &Table<'a>) {
        let table = self.table(
            Some(value),
            "topic rate size file defer at protocol repeats via sidecar buffer keys batch",
        );
        let topic = table.get("topic").map_or("", |topic| self.text_of(topic)).to_owned();
        if !topics.contains_key(topic.as_str()) {
            self.complain(value, format!("{name} needs a topic that the plan has under [topics]"));
        }
        self.name(value, name, Target::Producers(Some(topic.clone())));
        let fastest = if self.plan.is_simulated() { 1e7 } else { 1e5 };
        let rate = |text: &str| rate::parse(text, fastest);
        let size = |text: &str| {
            parse_size(text)
                .ok()
                .filter(|size| *size <= 1 << 20)
                .ok_or_else(|| "write a size of up to 1MiB".to_owned())
        };
        let plan = self.path;
        let lines = |path: &str| {
            let text = text::read(&plan.with_file_name(path), BODIES_MAX)
                .map_err(|error| format!("cannot read {path}: {error}"))?;
            BodyFile::parse(path, &text)
        };
        let per_second = self.field(&table, "rate", rate).unwrap_or(100.0);
        let size = self.field(&table, "size", size).unwrap_or_default() as usize;
        let (file, bodies) = self.field(&table, "file", lines).unzip();
        let bodies = bodies.unwrap_or_default();
        let size = bodies.iter().map(String::len).sum::<usize>().checked_div(bodies.len()).unwrap_or(size);
        if self.plan.is_audited && !bodies.is_empty() {
            self.complain(
                value,
                "an audit tells messages apart by their bodies, so it takes no file".to_owned(),
            );
        }
        let longest = self.plan.config.limits.max_defer_timeout;
        let delay = |text: &str| match time(text)? {
            delay if delay > longest => Err("nodes refuse more than max_defer_timeout".to_owned()),
            delay => Ok(delay),
        };
        let defer = self.field(&table, "defer", delay).unwrap_or_default();
        let beside = self.place(&table);
        let protocol = self.protocol_of_producer(&table, &topic, defer);
        let repeats = self.field(&table, "repeats", share).unwrap_or_default();
        let others = self.plan.producers.clone();
        let entrance = |text: &str| match text {
            _ if protocol == Protocol::Sqs => Err("SQS sends to a queue: write another protocol".to_owned()),
            _ if !is_valid_name(text.as_bytes()) => Err(format!("{text:?} is not a valid name")),
            _ if topics.contains_key(text) || others.iter().any(|it| it.via == text && it.topic != topic) => {
                Err(format!(
                    "write a topic whose routes lead to {topic} alone, and that is not under [topics]"
                ))
            }
            _ => Ok(text.to_owned()),
        };
        let via = self.field(&table, "via", entrance).unwrap_or_else(|| topic.clone());
        let has_sidecar = self.field(&table, "sidecar", switch).unwrap_or(false);
        let buffer = self.field(&table, "buffer", plan::buffers::size);
        if buffer.is_some() {
            self.name(value, &format!("{name}.buffer"), Target::Buffer(name.to_owned()));
        }
        if protocol == Protocol::Amqp && (has_sidecar || buffer.is_some()) {
            self.complain(value, "sidecars do not speak AMQP: write another protocol".to_owned());
        }
        let keys = self.keys(&table, protocol);
        let batch = self.field(&table, "batch", number(1..=1000)).unwrap_or(1) as usize;
        self.plan.producers.push(Producer {
            batch,
            keys,
            has_sidecar,
            buffer,
            via,
            repeats,
            protocol,
            defer,
            beside,
            name: name.to_owned(),
            topic,
            per_second,
            size,
            bodies: bodies.into(),
            file,
            line: line_at(self.text, value.span().start),
        });
    }

    fn protocol_of_producer(&mut self, table: &Table<'a>, topic: &str, defer: Duration) -> Protocol {
        let [has_sqs, has_amqp] = [SQS_CHANNEL, amqp::CHANNEL]
            .map(|channel| self.plan.channels.contains(&format!("{topic}/{channel}")));
        let sqs_longest = if is_fifo(topic) { Duration::ZERO } else { SQS_DELAY_MAX };
        let protocol = |text: &str| match text {
            "nsq" => Ok(Protocol::Nsq),
            "http" => Ok(Protocol::Http),
            "sqs" if !has_sqs => Err(format!("{topic} needs the channel {SQS_CHANNEL} under [topics]")),
            "sqs" if defer > sqs_longest || defer.subsec_nanos() > 0 => {
                Err("SQS defers by whole seconds up to 15m, and not in a FIFO queue".to_owned())
            }
            "sqs" => Ok(Protocol::Sqs),
            "amqp" if !has_amqp => Err(format!("{topic} needs the channel {} under [topics]", amqp::CHANNEL)),
            "amqp" if !defer.is_zero() => Err("AMQP cannot defer a message".to_owned()),
            "amqp" => over_amqp(topic),
            _ => Err("write \"nsq\", \"http\", \"sqs\" or \"amqp\"".to_owned()),
        };
        self.field(table, "protocol", protocol).unwrap_or(Protocol::Nsq)
    }

    pub(super) fn bindings(&mut self, exchange: &str, value: &'a Value<'a>) {
        let table = self.table(Some(value), "type rate queues exclusive");
        if !self.plan.is_audited {
            self.complain(value, "only an audit judges bindings: add audit = true".to_owned());
        }
        let is_plain = is_valid_name(exchange.as_bytes()) && over_amqp(exchange).is_ok();
        if !is_plain || exchange.len() > EXCHANGE_MAX {
            let problem = format!(
                "queues are named after the exchange, so give that a topic's name of up to {EXCHANGE_MAX} characters"
            );
            self.complain(value, problem);
        }
        let bindings = Bindings {
            exchange: exchange.to_owned(),
            kind: self.field(&table, "type", ExchangeKind::parse).unwrap_or(ExchangeKind::Fanout),
            per_second: self.field(&table, "rate", |text| rate::parse(text, 100.0)).unwrap_or(4.0),
            queues: self.field(&table, "queues", number(0..=100)).unwrap_or(6),
            exclusive: self.field(&table, "exclusive", number(0..=100)).unwrap_or(3),
        };
        self.plan.bindings.push(bindings);
    }

    /// Whether the producer that was just read gets to a later message, only the run can tell.
    pub(super) fn check_first_message(&mut self, written: &Value<'_>) {
        let oversized = self.plan.producers.last().and_then(|producer| self.plan.first_oversized(producer));
        if let Some(first) = oversized.filter(|it| it.number == 0) {
            self.complain(written, first.problem);
        }
    }

    pub(super) fn consumer(&mut self, name: &str, value: &'a Value<'a>) {
        let table = self.table(
            Some(value),
            "channel broadcast count at takes ready reconnect replaced_after fails poison protocol down health sidecar",
        );
        let [channel, broadcast] =
            ["channel", "broadcast"].map(|key| table.get(key).map(|it| self.text_of(it)));
        let queue = match broadcast {
            Some(topic) => plan::broadcast::pattern(topic, name),
            None => channel.unwrap_or_default().to_owned(),
        };
        if broadcast.is_some() && channel.is_some() {
            self.complain(value, format!("{name} can have channel or broadcast, but not both"));
        } else if broadcast.is_none() && !self.plan.channels.contains(&queue) {
            self.complain(
                value,
                format!("{name} needs a channel that the plan has under [topics], as \"topic/channel\""),
            );
        } else if !queue.ends_with(&format!("/{name}")) {
            self.name(value, name, Target::Consumers(Some(queue.clone())));
        }
        let usual = Consumer::new(name, &queue);
        let protocol = |text: &str| match text {
            "nsq" => Ok(Protocol::Nsq),
            "http" => Ok(Protocol::Http),
            "push" => Ok(Protocol::Push),
            "sqs" => Ok(Protocol::Sqs),
            "amqp" => match queue.split_once('/') {
                Some((topic, amqp::CHANNEL)) => over_amqp(topic),
                _ => Err(format!(
                    "an AMQP queue is the channel {0} of its topic: write \"TOPIC/{0}\"",
                    amqp::CHANNEL
                )),
            },
            _ => Err("write \"nsq\", \"http\" to pull, \"push\", \"sqs\" or \"amqp\"".to_owned()),
        };
        let protocol = self.field(&table, "protocol", protocol).unwrap_or(usual.protocol);
        let sidecar = |text: &str| match switch(text)? {
            true if protocol != Protocol::Nsq => {
                Err("only consumers with the protocol \"nsq\" can have one in a plan".to_owned())
            }
            has_one => Ok(has_one),
        };
        let consumer = Consumer {
            protocol,
            has_sidecar: self.field(&table, "sidecar", sidecar).unwrap_or(false),
            count: self.field(&table, "count", number(1..=1000)).unwrap_or(usual.count),
            preferred: self.place(&table).unwrap_or_default(),
            takes: self.field(&table, "takes", time).unwrap_or_default(),
            ready: self.field(&table, "ready", number(1..=2500)).unwrap_or(usual.ready),
            reconnect: self.field(&table, "reconnect", time).unwrap_or(usual.reconnect),
            replaced_after: self.field(&table, "replaced_after", number(1..=u32::MAX.into())),
            fails: self.field(&table, "fails", share).unwrap_or(usual.fails),
            poison: self.field(&table, "poison", share).unwrap_or(usual.poison),
            has_health: self.field(&table, "health", switch).unwrap_or(usual.has_health),
            down: self.field(&table, "down", plan::Down::parse).unwrap_or(usual.down),
            is_broadcast: broadcast.is_some(),
            ..usual
        };
        if let Some(problem) = broadcast.and_then(|_| consumer.broadcast_problem(&self.plan)) {
            self.complain(value, format!("broadcast: {problem}"));
        }
        if consumer.replaced_after.is_some() && (protocol != Protocol::Nsq || consumer.ready > 1) {
            self.complain(value, "replaced_after needs the protocol \"nsq\", and ready = 1".to_owned());
        }
        self.plan.consumers.push(consumer);
    }

    /// The nodes that a client's key `at` names.
    fn place(&mut self, table: &Table<'a>) -> Option<Vec<usize>> {
        let names = self.names.clone();
        self.field(table, "at", |name| match names.get(name) {
            Some(Target::Nodes(nodes)) => Ok(nodes.clone()),
            _ => Err(format!("{name} is not a node or a zone")),
        })
    }
}

/// A plan's AMQP clients name a queue as its topic is named.
fn over_amqp(topic: &str) -> Result<Protocol, String> {
    match amqp::Kind::Queue.topic(amqp::DEFAULT_VHOST, topic) {
        same if same.as_str() == topic => Ok(Protocol::Amqp),
        other => Err(format!("the AMQP queue {topic} has the topic {other}: choose another name")),
    }
}

#[cfg(test)]
mod tests {
    use crate::plan::{Mode, Plan};

    #[test]
    fn what_amqp_cannot_do_is_named() {
        let parse = |more: &str| {
            let text = format!(
                "topics = {{ t.channels = ['amqp', 'c'], u = {{}}, 'amq.t'.channels = ['amqp'] }}\n{more}"
            );
            Plan::parse(&text, "plan".as_ref(), Mode::Test).map_err(|problems| problems.0.concat())
        };
        let good = "producers.p = { protocol = 'amqp', topic = 't', via = 'x' }\n\
                    consumers.w = { protocol = 'amqp', channel = 't/amqp' }\naudit = true\nbindings.e.type = 'topic'";
        assert_eq!(parse(good).unwrap().bindings.len(), 1);
        for (more, words) in [
            ("producers.p = { protocol = 'amqp', topic = 'u' }", "needs the channel amqp"),
            ("producers.p = { protocol = 'amqp', topic = 'amq.t' }", "another name"),
            ("producers.p = { protocol = 'amqp', topic = 't', defer = '1s' }", "cannot defer"),
            ("producers.p = { protocol = 'amqp', topic = 't', sidecar = true }", "do not speak AMQP"),
            ("consumers.w = { protocol = 'amqp', channel = 't/c' }", "TOPIC/amqp"),
            ("bindings.e = {}", "audit = true"),
            ("audit = true\nbindings.e.type = 'headers'", "fanout"),
            ("audit = true\nbindings.'a b' = {}", "a topic's name"),
        ] {
            assert!(parse(more).unwrap_err().contains(words), "{more}");
        }
    }
}
