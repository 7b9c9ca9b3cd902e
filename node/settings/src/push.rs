//! Where a node posts messages: `orders/billing=http://127.0.0.1:8080/orders` as a flag, and a table in the file.

mod declaration;

use bruit_config::{Config, PushDeclaration, PushTarget};
use bruit_fetch::Url;
use bruit_wire::{ChannelName, is_valid_name};
use toml::de::DeValue;

/// Requests at a time, by default and at most.
const CONCURRENCY: usize = 16;
const CONCURRENCY_MAX: usize = 1_000;

/// Ends each entry that comes from a table. No flag, variable or URL can contain it, so nobody has to guess which commas
/// belong to a URL.
const ENTRY_END: char = '\0';

const EXAMPLE: &str = "orders/billing=http://127.0.0.1:8080/orders";

/// Parse the entries of `--push`: `TOPIC/CHANNEL=URL`, separated by commas. Each may be followed by ` concurrency=N`,
/// ` health=URL`, ` content-type=TYPE` and policies.
///
/// # Errors
/// What is wrong with which entry. It quotes no URL.
pub fn parse_pushes(text: &str) -> Result<Vec<PushTarget>, String> {
    let mut targets: Vec<PushTarget> = Vec::new();
    for (index, entry) in entries(&declaration::with_values_as_words(text)).iter().enumerate() {
        let target = parse_entry(entry).map_err(|problem| format!("entry {} {problem}", index + 1))?;
        if targets.iter().any(|known| (&known.topic, &known.channel) == (&target.topic, &target.channel)) {
            return Err(format!(
                "names {}/{} twice: give each application a channel of its own",
                target.topic, target.channel
            ));
        }
        targets.push(target);
    }
    Ok(targets)
}

pub(super) fn apply(config: &mut Config, text: &str) -> Result<(), String> {
    config.push = parse_pushes(text)?;
    Ok(())
}

pub(super) fn show(config: &Config) -> String {
    // Whoever hides the secrets of a setting takes what follows a comma for another value.
    let shown = |url: &Url| url.for_its_author().replace(',', "%2C");
    let show = |target: &PushTarget| {
        let PushTarget { topic, channel, url, concurrency, health, content_type, declaration } = target;
        let health = health.as_ref().map(|url| format!(" health={}", shown(url))).unwrap_or_default();
        let content_type = content_type.as_ref().map(|it| format!(" content-type={it}")).unwrap_or_default();
        let policies =
            if declaration.policies.is_empty() { String::new() } else { declaration::show(declaration) };
        format!("{topic}/{channel}={} concurrency={concurrency}{health}{content_type}{policies}", shown(url))
    };
    Vec::from_iter(config.push.iter().map(show)).join(",")
}

fn entries(text: &str) -> Vec<String> {
    if text.ends_with(ENTRY_END) {
        return text.split_terminator(ENTRY_END).map(str::to_owned).collect();
    }
    let mut entries: Vec<String> = Vec::new();
    for part in text.split(',') {
        let head = part.split(" health=").next().unwrap_or_default();
        match entries.last_mut() {
            // A URL may contain commas.
            Some(last)
                if !head.split_once('=').is_some_and(|(queue, _)| queue.contains('/'))
                    && !head.contains("://") =>
            {
                *last = format!("{last},{part}");
            }
            _ => entries.push(part.to_owned()),
        }
    }
    entries.retain(|entry| !entry.trim().is_empty());
    entries
}

fn parse_entry(entry: &str) -> Result<PushTarget, String> {
    let parts =
        entry.split_once('=').and_then(|(queue, rest)| Some((queue.trim().split_once('/')?, rest.trim())));
    let ((topic, channel), rest) =
        parts.ok_or_else(|| format!("should be TOPIC/CHANNEL=URL, as in {EXAMPLE}"))?;
    if !is_valid_name(topic.replace('*', "x").as_bytes()) {
        return Err(format!("has no valid topic: write a name, with * for any characters, as in {EXAMPLE}"));
    }
    let channel = ChannelName::new(channel).map_err(|why| format!("needs one channel, without *: {why}"))?;
    let mut words = rest.split_whitespace();
    let url = Url::parse(words.next().unwrap_or_default())
        .ok_or_else(|| format!("has no valid URL: begin it with http:// or https://, as in {EXAMPLE}"))?;
    let (topic, concurrency) = (topic.to_owned(), CONCURRENCY);
    let declaration = PushDeclaration::default();
    let mut target =
        PushTarget { topic, channel, url, concurrency, health: None, content_type: None, declaration };
    words.try_for_each(|option| set_option(&mut target, option))?;
    Ok(target)
}

fn set_option(target: &mut PushTarget, option: &str) -> Result<(), String> {
    match option.split_once('=') {
        Some(("concurrency", number)) => {
            let number = number.parse().ok().filter(|number| (1..=CONCURRENCY_MAX).contains(number));
            target.concurrency =
                number.ok_or_else(|| format!("needs a concurrency from 1 to {CONCURRENCY_MAX}"))?;
        }
        Some(("health", place)) => {
            let url = target.url.with_path(place).or_else(|| Url::parse(place));
            target.health = Some(url.ok_or("needs a URL for health, or a path such as /ready")?);
        }
        Some(("content-type", name)) => {
            if !name.contains('/') || !name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',') {
                return Err("needs a content-type such as application/json".to_owned());
            }
            target.content_type = Some(name.to_owned());
        }
        Some((key, value)) if declaration::has_key(key) => declaration::set(target, key, value)?,
        _ => {
            return Err(format!(
                "has {}, but may have only concurrency=N, health=URL and content-type=TYPE behind its URL, and KEY=VALUE or \
                 KEY=\"A VALUE\" for {}",
                describe_unknown(option, !target.declaration.policies.is_empty()),
                declaration::keys()
            ));
        }
    }
    Ok(())
}

/// Name a word that is no option, unless it may be a part of a URL, and so a secret.
fn describe_unknown(word: &str, follows_policy: bool) -> String {
    let is_plain =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    match word.split_once('=') {
        Some((key, _)) if !key.is_empty() && is_plain(key) => format!("the unknown key {key}"),
        None if follows_policy && is_plain(word) => format!("the word {word} outside of quotes"),
        _ => "a stray word".to_owned(),
    }
}

/// One entry of the table `[push]`, as a part of the setting's text: `"orders/billing" = { url = "http://…", concurrency = 4 }`.
pub(super) fn of_entry(queue: &str, value: &DeValue<'_>) -> Result<String, String> {
    if !queue.contains('/') || queue.contains('=') {
        return Err(
            "should be \"TOPIC/CHANNEL\". If it is a setting, move it above the first table".to_owned()
        );
    }
    let wrong = || {
        format!(
            "needs a URL, or a table such as {{ url = \"http://127.0.0.1:8080/\", concurrency = 16 }}. Its other keys are \
             health, content-type, {}",
            declaration::keys()
        )
    };
    let mut url = value.as_str();
    let mut options = String::new();
    for (key, value) in value.as_table().into_iter().flatten() {
        match (&**key.get_ref(), value.get_ref()) {
            ("url", DeValue::String(text)) => url = Some(text),
            ("concurrency", DeValue::Integer(number)) => {
                options += &format!(" concurrency={}", number.as_str())
            }
            ("health", DeValue::String(place)) => options += &format!(" health={place}"),
            ("content-type" | "content_type", DeValue::String(name)) => {
                options += &format!(" content-type={}", name.replace("; ", ";"));
            }
            (key, value) => {
                let key = key.replace('_', "-");
                let value = match value {
                    _ if !declaration::has_key(&key) => return Err(wrong()),
                    DeValue::String(text) => text.to_string(),
                    DeValue::Integer(number) => number.to_string(),
                    DeValue::Boolean(switch) => switch.to_string(),
                    _ => return Err(format!("needs a text or a whole number for {key}")),
                };
                options += &format!(" {key}={}", declaration::as_word(&value));
            }
        }
    }
    let entry = format!("{queue}={}{options}", url.ok_or_else(wrong)?);
    parse_entry(&entry)?;
    Ok(format!("{entry}{ENTRY_END}"))
}

#[cfg(test)]
mod tests {
    use super::parse_pushes;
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
    fn options_follow_the_url_in_any_order() {
        let flag = "--push=a/b=http://a/?x=1,2 health=http://b/up content-type=text/plain,c/d=http://u:p@c/x health=/up";
        let flagged = crate::tests::resolve(&[flag], &[]).unwrap().config.push;
        let health =
            Vec::from_iter(flagged.iter().filter_map(|it| Some(it.health.as_ref()?.for_its_author())));
        assert_eq!(health, ["http://b/up", "http://***@c/up"]);
        assert_eq!(flagged[0].content_type.as_deref(), Some("text/plain"));

        let table =
            "[push]\n'a/b' = { url = 'http://a/', health = '/up', content-type = 'text/csv; charset=utf-8' }";
        let target = read(table).unwrap().config.push.remove(0);
        assert_eq!(target.health.unwrap().target(), "/up");
        assert_eq!(target.content_type.unwrap(), "text/csv;charset=utf-8");
    }

    #[test]
    fn a_policy_may_look_like_options_and_entries_in_a_flag_a_table_and_what_is_shown() {
        let only = r#"json:/k = a"b\c,e/f=http://e/ health=/ü"#;
        let flag = format!(
            "a/b=http://a/?x=1,2 only={only:?} concurrency=4 channel-concurrency=9 rate= force=true,c/d=http://c/"
        );
        let targets = parse_pushes(&flag).unwrap();
        assert_eq!(Vec::from_iter(targets.iter().map(|it| it.concurrency)), [4, 16]);
        let declared = &targets[0].declaration;
        assert!(targets[1].declaration.policies.is_empty());
        let policies = Vec::from_iter(declared.policies.iter().map(|(key, value)| (*key, value.as_str())));
        assert_eq!(policies, [("concurrency", "9"), ("only", only), ("rate", "")]);
        assert!(declared.is_forced);

        let table = format!(
            "[push.'a/b']\nurl = 'http://a/'\nonly = '{only}'\nchannel_concurrency = 9\nrate = ''\nforce = true"
        );
        let Settings { config, .. } = Settings::from_files(Config::default(), &[("f", &table)]).unwrap();
        assert_eq!(&config.push[0].declaration, declared);
        let shown = super::show(&config);
        assert_eq!(&parse_pushes(&shown).unwrap()[0].declaration, declared);
    }

    #[test]
    fn quotes_mean_nothing_outside_of_policies() {
        let text = r#"a/b=http://a/only="x,c/d=http://c/ content-type=text/csv;charset="utf-8""#;
        let targets = parse_pushes(text).unwrap();
        assert_eq!(targets[1].content_type.as_deref(), Some(r#"text/csv;charset="utf-8""#));
    }

    #[test]
    fn what_no_node_would_declare_is_refused() {
        for (queue, options, why) in [
            ("a*/b", "max-attempts=many", "has an invalid max-attempts"),
            ("a/b", "backoff=1s 10m", "KEY=\"A VALUE\""),
            ("a/b", "backoff='1s 10m'", "double quotes"),
            ("a/b", "lease=\"1s,c/d=http://u:SECRET@c/ lease=\"1s\"", "double quotes"),
            ("a/b", "keep=1h", "a topic's policy"),
            ("a/b", "backoff=1s 10m", "the word 10m outside of quotes"),
            ("a/b", "max_attempts=5", "the unknown key max_attempts"),
            ("a/b", "max-attemps=SECRET", "the unknown key max-attemps"),
            ("a/b", "SECRET", "a stray word"),
            ("a/b", "lease=1s http://u:SECRET@c/?a=b", "a stray word"),
            ("a/b", "dead-to=x", "may have only"),
            ("a/b", "force=yes", "true or false"),
            ("a/b", "order=all fair=\"by header:t\"", "only one of"),
            ("a/b#ephemeral", "lease=1s", "#ephemeral"),
        ] {
            let error = parse_pushes(&format!("{queue}=http://a/ {options}")).unwrap_err();
            assert!(error.contains(why) && !error.contains("SECRET"), "{options}: {error}");
        }
    }

    #[test]
    fn a_url_in_the_table_may_look_like_several_entries() {
        let targets =
            read("[push]\n'a/b' = 'http://a/?tags=a,b/c=d'\n'e/f' = 'http://e/'").unwrap().config.push;
        assert_eq!(Vec::from_iter(targets.iter().map(|it| it.url.target())), ["/?tags=a,b/c=d", "/"]);
    }
}
