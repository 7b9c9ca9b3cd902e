//! Settings from a TOML file, such as nsqd's own.

use std::path::Path;

use bruit_wire::mistake::{Mistake, line_at};
use strsim::levenshtein;
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::{
    Given, Origin, Texts, policies, push,
    table::{SETTINGS, Setting, Shape},
};

/// The settings in a file.
#[derive(Debug, Default)]
pub(super) struct File {
    pub(super) texts: Texts,
    /// The beginning of a sentence for each unknown key.
    pub(super) unknown: Vec<String>,
    /// A sentence for each duration without a unit, which is in milliseconds.
    pub(super) bare: Vec<String>,
}

/// Read the settings in `content`, the content of the file at `path`.
///
/// # Errors
/// All invalid values, or the TOML error.
pub(super) fn parse(path: &Path, content: &str) -> Result<File, Vec<String>> {
    let place = |line: usize| format!("{}:{line}", path.display());
    let table = DeTable::parse(content).map_err(|error| {
        vec![format!("{}:{}", path.display(), Mistake::not_toml(content, error.span(), error.message()))]
    })?;
    let (mut file, mut problems) = (File::default(), Vec::new());
    let mut entries: Vec<_> = table.get_ref().iter().collect();
    entries.sort_by_key(|(key, _)| key.span().start);
    for (key, value) in entries {
        let line = line_at(content, key.span().start);
        let name: &str = key.get_ref();
        let Some(setting) = SETTINGS.iter().find(|setting| setting.key() == name) else {
            file.unknown.push(format!("{}: {name} is not a setting{}", place(line), suggestion(name)));
            continue;
        };
        if setting.shape == Shape::Hidden {
            let hint = "does not belong in this file: put it in one of its own and name that with";
            problems.push(format!("{}: {name} {hint} {name}_file", place(line)));
            continue;
        }
        if let (DeValue::Table(table), "push") = (value.get_ref(), setting.name) {
            let mut text = String::new();
            for (queue, value) in table {
                let at = place(line_at(content, queue.span().start));
                match push::of_entry(queue.get_ref(), value.get_ref()) {
                    Ok(entry) => text.push_str(&entry),
                    Err(problem) => problems.push(format!("{at}: {} in [push] {problem}", queue.get_ref())),
                }
            }
            let origin = Origin::File { path: path.to_owned(), line };
            file.texts.insert(setting.name, Given { text, origin });
            continue;
        }
        match text(setting, value) {
            Ok(text) => {
                if let Some(number) = bare(setting, &text) {
                    file.bare.push(format!(
                        "{}: {name} = {number} is in milliseconds, as in nsqd's file: write \"{number}ms\", or \"{number}s\" \
                         if you mean seconds",
                        place(line)
                    ));
                }
                // nsqd takes a bare number as milliseconds, in its file though not in its flags.
                let text = if bare(setting, &text).is_some() { text + "ms" } else { text };
                let origin = Origin::File { path: path.to_owned(), line };
                file.texts.insert(setting.name, Given { text, origin });
            }
            Err(problem) => problems.push(format!("{}: {name} {problem}", place(line))),
        }
    }
    if problems.is_empty() { Ok(file) } else { Err(problems) }
}

/// The value in the form that a flag takes.
fn text(setting: &Setting, value: &Spanned<DeValue<'_>>) -> Result<String, String> {
    if let (DeValue::Table(table), "policy") = (value.get_ref(), setting.name) {
        return policies::of_table(table);
    }
    let DeValue::Array(values) = value.get_ref() else { return scalar(value.get_ref()) };
    if setting.shape != Shape::Many {
        return Err("takes one value, not a list".to_owned());
    }
    let texts: Result<Vec<String>, String> = values.iter().map(|value| scalar(value.get_ref())).collect();
    Ok(texts?.join(","))
}

fn scalar(value: &DeValue<'_>) -> Result<String, String> {
    Ok(match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => {
            let number = i64::from_str_radix(number.as_str(), number.radix());
            number.map_err(|_| "is larger than this machine can count".to_owned())?.to_string()
        }
        DeValue::Float(number) => number.as_str().to_owned(),
        DeValue::Boolean(switch) => switch.to_string(),
        DeValue::Array(_) | DeValue::Table(_) | DeValue::Datetime(_) => {
            return Err(format!("cannot be of type {}", value.type_str()));
        }
    })
}

/// The number that a duration is without a unit.
fn bare(setting: &Setting, text: &str) -> Option<u64> {
    text.parse().ok().filter(|number| setting.shape == Shape::Duration && *number > 0)
}

/// Suggest the key that was probably meant.
fn suggestion(name: &str) -> String {
    let dashes = name.replace('_', "-");
    let meant = SETTINGS.iter().find(|setting| setting.name == dashes).map(Setting::key).or_else(|| {
        let distances = SETTINGS.iter().map(|setting| (levenshtein(&setting.key(), name), setting));
        let (near, setting) = distances.min_by_key(|(distance, _)| *distance)?;
        (near <= 3).then(|| setting.key())
    });
    meant.map_or_else(String::new, |key| format!(" (did you mean {key}?)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(content: &str) -> Vec<(&'static str, String)> {
        let file = parse(Path::new("f"), content).unwrap();
        file.texts.into_iter().map(|(name, given)| (name, given.text)).collect()
    }

    fn refusal(content: &str) -> Vec<String> {
        parse(Path::new("f"), content).unwrap_err()
    }

    fn unknown(content: &str) -> Vec<String> {
        parse(Path::new("f"), content).unwrap().unknown
    }

    #[test]
    fn a_file_of_nsqd_is_read_as_it_is() {
        let content = r#"
            ## enable verbose logging
            verbose = false
            ## unique identifier (int) for this worker
            id = 5
            tcp_address = "0.0.0.0:4150"
            nsqlookupd_tcp_addresses = [
                "127.0.0.1:4160",
                "127.0.0.1:4161"
            ]
            max_msg_size = 1_024_768
            sync_timeout = "2s"
            msg_timeout = 60000
            max_msg_timeout = "900000"
            e2e_processing_latency_percentiles = [ 1.0, 0.99 ]
        "#;
        let expected = [
            ("e2e-processing-latency-percentile", "1.0,0.99"),
            ("lookupd-tcp-address", "127.0.0.1:4160,127.0.0.1:4161"),
            ("max-msg-size", "1024768"),
            ("max-msg-timeout", "900000ms"),
            ("msg-timeout", "60000ms"),
            ("node-id", "5"),
            ("sync-timeout", "2s"),
            ("tcp-address", "0.0.0.0:4150"),
            ("verbose", "false"),
        ];
        assert_eq!(texts(content), expected.map(|(name, text)| (name, text.to_owned())));
    }

    #[test]
    fn policies_are_a_table_of_tables() {
        let content = "[policies]\n\"orders/*\" = { max-attempts = 5, expire = \"10m dead\" }\norders = { keep = \"7d\" }";
        let expected = "orders: keep=7d,orders/*: expire=10m dead,orders/*: max-attempts=5";
        assert_eq!(texts(content), [("policy", expected.to_owned())]);
        assert!(refusal("[policies]\norders = 5")[0].contains("needs a table"));
        assert!(refusal("[policies]\norders = { keep = true }")[0].contains("boolean"));
    }

    #[test]
    fn an_unknown_key_is_named_with_its_line_and_what_was_probably_meant() {
        assert_eq!(
            unknown("tcp_adress = \":1\"\n\ntcp-address = \":2\"\nqwertyuiop = 1"),
            [
                "f:1: tcp_adress is not a setting (did you mean tcp_address?)",
                "f:3: tcp-address is not a setting (did you mean tcp_address?)",
                "f:4: qwertyuiop is not a setting",
            ]
        );
        assert_eq!(unknown("[limits]\nmax_rdy_count = 1"), ["f:1: limits is not a setting"]);
        assert_eq!(
            refusal("cluster_secret = \"abc\""),
            ["f:1: cluster_secret does not belong in this file: put it in one of its own and name that \
              with cluster_secret_file"]
        );
        assert_eq!(unknown("node_id = 1"), ["f:1: node_id is not a setting (did you mean id?)"]);
    }

    #[test]
    fn values_of_the_wrong_kind_are_errors() {
        assert_eq!(refusal("max_rdy_count = [1]"), ["f:1: max_rdy_count takes one value, not a list"]);
        assert_eq!(refusal("max_rdy_count = {a=1}"), ["f:1: max_rdy_count cannot be of type table"]);
        assert_eq!(refusal("topic_durability = [[1]]"), ["f:1: topic_durability cannot be of type array"]);
        assert_eq!(refusal("id = 99999999999999999999"), ["f:1: id is larger than this machine can count"]);
    }

    #[test]
    fn a_duration_without_a_unit_is_in_milliseconds_and_named() {
        let bare = |content| parse(Path::new("f"), content).unwrap().bare;
        assert_eq!(
            bare("log_level = \"warn\"\nmsg_timeout = 60"),
            [
                "f:2: msg_timeout = 60 is in milliseconds, as in nsqd's file: write \"60ms\", or \"60s\" if you mean seconds"
            ]
        );
        assert!(bare("msg_timeout = \"60s\"\nmax_rdy_count = 5\nfinish_delay = 0").is_empty());
    }

    #[test]
    fn typographic_characters_are_named() {
        for (content, expected) in [
            (
                "a = 1\nlog_level = “warn”",
                "f:2: this is not TOML: '“' should be a straight quotation mark (\")",
            ),
            ("log_level = ’warn’", "f:1: this is not TOML: '’' should be a straight quotation mark (')"),
            ("log_level\u{a0}= \"warn\"", "f:1: this is not TOML: '\\u{a0}' should be a space"),
        ] {
            assert_eq!(refusal(content), [expected]);
        }
    }

    #[test]
    fn what_is_no_toml_says_where() {
        let problems = refusal("max_rdy_count = 1\nmax_rdy_count 2\n");
        assert!(problems[0].starts_with("f:2: this is not TOML: "), "{problems:?}");
    }
}
