//! Where a node posts messages: `orders/billing=http://127.0.0.1:8080/orders` as a flag, and a table in the file.

use bruit_access::http_client::Url;
use bruit_node::PushTarget;
use bruit_wire::{ChannelName, is_valid_name};
use toml::de::{DeTable, DeValue};

use super::form::Form;

/// Requests at a time, by default and at most.
const CONCURRENCY: usize = 16;
const CONCURRENCY_MAX: usize = 1_000;

const EXAMPLE: &str = "orders/billing=http://127.0.0.1:8080/orders";

/// `TOPIC/CHANNEL=URL`, optionally followed by ` concurrency=N`, separated by commas.
pub(super) struct PushTargets;

impl Form<Vec<PushTarget>> for PushTargets {
    fn parse(&self, text: &str) -> Result<Vec<PushTarget>, String> {
        let mut targets: Vec<PushTarget> = Vec::new();
        for entry in entries(text) {
            let target = target(&entry)?;
            if targets.iter().any(|known| (&known.topic, &known.channel) == (&target.topic, &target.channel))
            {
                return Err(format!(
                    "names {}/{} twice: give each application a channel of its own",
                    target.topic, target.channel
                ));
            }
            targets.push(target);
        }
        Ok(targets)
    }

    fn show(&self, targets: &Vec<PushTarget>) -> String {
        let show = |PushTarget { topic, channel, url, concurrency }: &PushTarget| {
            // Whoever hides the secrets of a setting takes what follows a comma for another value.
            format!(
                "{topic}/{channel}={} concurrency={concurrency}",
                url.for_its_author().replace(',', "%2C")
            )
        };
        Vec::from_iter(targets.iter().map(show)).join(",")
    }
}

fn entries(text: &str) -> Vec<String> {
    let mut entries: Vec<String> = Vec::new();
    for part in text.split(',') {
        match entries.last_mut() {
            // A URL may contain commas.
            Some(last)
                if !part.split_once('=').is_some_and(|(queue, _)| queue.contains('/'))
                    && !part.contains("://") =>
            {
                *last = format!("{last},{part}");
            }
            _ => entries.push(part.to_owned()),
        }
    }
    entries.retain(|entry| !entry.trim().is_empty());
    entries
}

fn target(entry: &str) -> Result<PushTarget, String> {
    let parts =
        entry.split_once('=').and_then(|(queue, rest)| Some((queue.trim().split_once('/')?, rest.trim())));
    let ((topic, channel), rest) =
        parts.ok_or_else(|| format!("should be TOPIC/CHANNEL=URL, as in {EXAMPLE}"))?;
    if !is_valid_name(topic.replace('*', "x").as_bytes()) {
        return Err(format!("has no valid topic: write a name, with * for any characters, as in {EXAMPLE}"));
    }
    let channel = ChannelName::new(channel).map_err(|why| format!("needs one channel, without *: {why}"))?;
    let (url, option) = rest.split_once(' ').unwrap_or((rest, ""));
    let url = Url::parse(url)
        .ok_or_else(|| format!("has no valid URL: begin it with http:// or https://, as in {EXAMPLE}"))?;
    let concurrency = match option.trim() {
        "" => Some(CONCURRENCY),
        option => option.strip_prefix("concurrency=").and_then(|number| number.parse().ok()),
    };
    let concurrency = concurrency.filter(|number| (1..=CONCURRENCY_MAX).contains(number));
    let concurrency = concurrency
        .ok_or_else(|| format!("may have only concurrency=N behind its URL, from 1 to {CONCURRENCY_MAX}"))?;
    Ok(PushTarget { topic: topic.to_owned(), channel, url, concurrency })
}

/// The table `[push]` of a file in the form that a flag takes: `"orders/billing" = { url = "http://…", concurrency = 4 }`.
pub(super) fn of_table(table: &DeTable<'_>) -> Result<String, String> {
    let mut entries = Vec::new();
    for (queue, value) in table {
        let queue = queue.get_ref();
        let wrong = || {
            format!(
                "needs a URL for {queue}, or a table such as {{ url = \"http://127.0.0.1:8080/\", concurrency = 16 }}"
            )
        };
        let (mut url, mut option) = (value.get_ref().as_str(), String::new());
        for (key, value) in value.get_ref().as_table().into_iter().flatten() {
            match (&**key.get_ref(), value.get_ref()) {
                ("url", DeValue::String(text)) => url = Some(text),
                ("concurrency", DeValue::Integer(number)) => {
                    option = format!(" concurrency={}", number.as_str())
                }
                _ => return Err(wrong()),
            }
        }
        entries.push(format!("{queue}={}{option}", url.ok_or_else(wrong)?));
    }
    Ok(entries.join(","))
}
