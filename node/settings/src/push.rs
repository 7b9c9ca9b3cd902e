//! Where a node posts messages: `orders/billing=http://127.0.0.1:8080/orders` as a flag, and a table in the file.

use bruit_access::http_client::Url;
use bruit_node::PushTarget;
use bruit_wire::{ChannelName, is_valid_name};
use toml::de::DeValue;

use super::form::Form;

/// Requests at a time, by default and at most.
const CONCURRENCY: usize = 16;
const CONCURRENCY_MAX: usize = 1_000;

/// Ends each entry that comes from a table. No flag, variable or URL can contain it, so nobody has to guess which commas
/// belong to a URL.
const ENTRY_END: char = '\0';

const EXAMPLE: &str = "orders/billing=http://127.0.0.1:8080/orders";

/// `TOPIC/CHANNEL=URL`, optionally followed by ` concurrency=N`, separated by commas.
pub(super) struct PushTargets;

impl Form<Vec<PushTarget>> for PushTargets {
    fn parse(&self, text: &str) -> Result<Vec<PushTarget>, String> {
        let mut targets: Vec<PushTarget> = Vec::new();
        for (index, entry) in entries(text).iter().enumerate() {
            let target = target(entry).map_err(|problem| format!("entry {} {problem}", index + 1))?;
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
    if text.ends_with(ENTRY_END) {
        return text.split_terminator(ENTRY_END).map(str::to_owned).collect();
    }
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

/// One entry of the table `[push]`, as a part of the setting's text: `"orders/billing" = { url = "http://…", concurrency = 4 }`.
pub(super) fn of_entry(queue: &str, value: &DeValue<'_>) -> Result<String, String> {
    if !queue.contains('/') || queue.contains('=') {
        return Err(
            "should be \"TOPIC/CHANNEL\". If it is a setting, move it above the first table".to_owned()
        );
    }
    let wrong = || {
        "needs a URL, or a table such as { url = \"http://127.0.0.1:8080/\", concurrency = 16 }".to_owned()
    };
    let mut url = value.as_str();
    let mut option = String::new();
    for (key, value) in value.as_table().into_iter().flatten() {
        match (&**key.get_ref(), value.get_ref()) {
            ("url", DeValue::String(text)) => url = Some(text),
            ("concurrency", DeValue::Integer(number)) => option = format!(" concurrency={}", number.as_str()),
            _ => return Err(wrong()),
        }
    }
    let entry = format!("{queue}={}{option}", url.ok_or_else(wrong)?);
    target(&entry)?;
    Ok(format!("{entry}{ENTRY_END}"))
}

#[cfg(test)]
mod tests {
    use crate::{Config, Settings};

    fn read(content: &str) -> Result<Settings, String> {
        Settings::from_files(Config::default(), &[("f", content)]).map_err(|error| error.to_string())
    }

    #[test]
    fn no_refusal_repeats_a_url() {
        let flags = [
            "--push=a/b=http://u:SECRET@a/,c/d=b/SECRET",
            "--auth-http-address=http://u:SECRET@a/,htp://u:SECRET@b/",
            "--notification-http-endpoint=hooks.example/SECRET",
        ];
        let errors = flags.map(|flag| crate::tests::resolve(&[flag], &[]).unwrap_err());
        assert!(errors[0].starts_with("--push: entry 2 has no valid URL"), "{errors:?}");
        assert!(!errors.concat().contains("SECRET"), "{errors:?}");

        let error = read("[push]\n'a/b' = 'http://u:SECRET@a/'\n'c/d' = 'b/SECRET'").unwrap_err();
        assert!(error.starts_with("f:3: c/d") && !error.contains("SECRET"), "{error}");
    }

    #[test]
    fn a_setting_below_the_table_is_refused_with_its_line() {
        let error = read("[push]\n'alerts/mail' = 'http://a/'\n\nhttp_auth = 'all'").unwrap_err();
        assert!(error.starts_with("f:4: http_auth in [push]") && error.contains("move it above"), "{error}");
    }

    #[test]
    fn a_url_in_the_table_may_look_like_several_entries() {
        let targets =
            read("[push]\n'a/b' = 'http://a/?tags=a,b/c=d'\n'e/f' = 'http://e/'").unwrap().config.push;
        assert_eq!(Vec::from_iter(targets.iter().map(|it| it.url.target())), ["/?tags=a,b/c=d", "/"]);
    }
}
