//! Understands policies as people write them, and writes them in the form that nodes store and compare. Pure.

use bruit_wire::{parse_duration, parse_size};

use super::{
    Kind, Only, Policy, Route, SIZES, TIMES, When, doubts, is_route, keyed::EITHER, plain_key, scaled, span,
};

/// Quotation marks that may end what another one of their line has begun.
const QUOTES: [&str; 3] = ["\"“”„‟", "'‘’‚‛", "«»"];

/// The two sides of `only`.
struct Comparison<'a> {
    key: &'a str,
    values: Vec<String>,
    /// Why it was probably meant otherwise.
    doubt: Option<String>,
}

impl Policy {
    /// As [`written`](Self::written), for what somebody has just typed and can correct.
    ///
    /// # Errors
    /// Something is wrong with the policy, or [doubtful](Self::doubt). The error says what to write.
    pub fn typed(self) -> Result<Self, String> {
        self.doubt().map_or_else(|| self.written(), Err)
    }

    /// Why the value, as it was typed, was probably meant otherwise than it is read, and what to write.
    pub fn doubt(&self) -> Option<String> {
        let value = self.value.trim();
        match plain_key(&self.key) {
            "only" if is_exact(value) => None,
            "only" if patterns(value).is_some() => doubts::of_patterns(value),
            "only" => comparison(value).ok()?.doubt,
            key if is_route(key) => When::Only(value.strip_prefix("only ")?.to_owned()).doubt(),
            "keep" => doubts::of_keep(value),
            "priority" => doubts::of_direction(value).or_else(|| doubts::of_key("priority", value)),
            key @ ("order" | "fair") => doubts::of_key(key, value),
            "dedupe" => doubts::of_dedupe(value),
            _ => None,
        }
    }

    /// The same policy in its stored form.
    ///
    /// # Errors
    /// Something is wrong with the policy. The error says what to write.
    pub fn written(mut self) -> Result<Self, String> {
        let value = self.value.trim();
        self.value = match plain_key(&self.key) {
            "only" => match only(value) {
                Ok(text) if Only::parse_filter(&text).is_some() => text,
                wrong => doubts::of_unstorable(value).map_or(wrong, Err)?,
            },
            key if is_route(key) => Route::of(&self)?.to_policy().value,
            key => Kind::named(key).map_or_else(|| value.to_owned(), |kind| (kind.write)(value)),
        };
        self.check()?;
        Ok(self)
    }
}

pub(super) fn unchanged(value: &str) -> String {
    value.to_owned()
}

/// A time or a count, and perhaps what happens beyond it.
pub(super) fn limit(value: &str) -> String {
    match value.rsplit_once(' ') {
        Some((limit, then @ ("drop" | "dead" | "refuse"))) => format!("{} {then}", time(limit.trim())),
        _ => time(value),
    }
}

pub(super) fn range(value: &str) -> String {
    Vec::from_iter(ends(value).iter().map(|end| time(end))).join(" ")
}

pub(super) fn one_size(value: &str) -> String {
    size(&quantities(value).join(" "))
}

pub(super) fn times_or_sizes(value: &str) -> String {
    Vec::from_iter(quantities(value).iter().map(|part| size(&time(part)))).join(" ")
}

pub(super) fn time_ago(value: &str) -> String {
    value.strip_prefix('-').map_or_else(|| value.to_owned(), |ago| format!("-{}", time(ago)))
}

pub(super) fn time_and_key(value: &str) -> String {
    match value.split_once(" by ") {
        Some((within, key)) => format!("{} by {}", time(within.trim()), key.trim()),
        None => value.to_owned(),
    }
}

/// The words of `text`, with each unit joined to its number.
fn quantities(text: &str) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match parts.last_mut() {
            Some(number)
                if number.ends_with(|c: char| c.is_ascii_digit())
                    && word.starts_with(char::is_alphabetic) =>
            {
                number.push_str(word);
            }
            _ => parts.push(word.to_owned()),
        }
    }
    parts
}

/// The two ends of `1s 10m`, `1s..10m` or `1s-10m`.
fn ends(text: &str) -> Vec<String> {
    let ends = ["..", " to ", ",", "-"].iter().find_map(|between| text.split_once(between));
    match ends.filter(|(first, _)| !first.is_empty()) {
        Some((first, last)) => [quantities(first), quantities(last)].concat(),
        None => quantities(text),
    }
}

/// A length of time with one unit. What is none stays as it is.
pub(super) fn time(text: &str) -> String {
    match parse_duration(text) {
        Ok(time) if span(text).is_none() && !time.is_zero() => {
            in_units(u64::try_from(time.as_millis()).unwrap_or(u64::MAX), &TIMES)
        }
        _ => text.to_owned(),
    }
}

/// The same for a size. A number alone could be anything.
fn size(text: &str) -> String {
    let has_unit = text.ends_with(char::is_alphabetic);
    match parse_size(text) {
        Ok(bytes) if has_unit && span(text).is_none() && scaled(text, &SIZES).is_none() => {
            in_units(bytes, &SIZES)
        }
        _ => text.to_owned(),
    }
}

pub(super) fn in_units(number: u64, units: &[(&str, u64)]) -> String {
    let unit = units.iter().rev().find(|(_, scale)| number.is_multiple_of(*scale));
    unit.map_or_else(|| number.to_string(), |(name, scale)| format!("{}{name}", number / scale))
}

/// Whether this is a form that nodes write, and needs no understanding: with every value as a JSON text, or with alternatives.
fn is_exact(text: &str) -> bool {
    (text.starts_with("where ") || text.starts_with(EITHER)) && Only::parse_filter(text).is_some()
}

fn only(text: &str) -> Result<String, String> {
    if is_exact(text) {
        return Ok(text.to_owned());
    }
    if let Some((key, patterns)) = patterns(text) {
        return Ok(format!("{key} ~ {}", patterns.join(",")));
    }
    let Comparison { key, values, doubt } = comparison(text)?;
    let is_plain = |value: &String| !value.is_empty() && !value.contains(',') && value.trim() == value;
    let plain = format!("{key} = {}", values.join(","));
    // What was in quotation marks must not be doubted when it is exported and imported.
    let needs_quotes = doubt.is_none() && comparison(&plain).is_ok_and(|again| again.doubt.is_some());
    if values.iter().all(is_plain) && !needs_quotes {
        return Ok(plain);
    }
    // The plain form would split these values at commas, or trim them.
    let values: Vec<String> =
        values.iter().map(|value| serde_json::Value::from(value.as_str()).to_string()).collect();
    Ok(format!("where {key} = {}", values.join(", ")))
}

/// The key and the patterns of `header:ce-type ~ order.*`. A text with `=` is a comparison.
fn patterns(text: &str) -> Option<(&str, Vec<&str>)> {
    let (key, patterns) = text.split_once(" ~ ").filter(|_| !text.contains('='))?;
    let patterns = patterns.split(',').map(str::trim).map(|it| quoted(it).map_or(it, |(inner, _)| inner));
    Some((key.trim(), patterns.collect()))
}

/// Understand `json:/country = de,at` with other signs, quotes and brackets.
///
/// Such a mark may be part of a value, and a filter that misses a value drops messages. So the text with the mark stays among
/// the values wherever that makes sense.
fn comparison(text: &str) -> Result<Comparison<'_>, String> {
    let (key, text, is_spaced) = sides(text.strip_prefix("where ").unwrap_or(text))?;
    let mut doubt = doubts::of_comparison(key, text, is_spaced);
    let is_json = key.starts_with("json:");
    let mut values: Vec<String> = Vec::new();
    let mut add = |value: &str| {
        if !values.iter().any(|known| known == value) {
            values.push(value.to_owned());
        }
    };
    let inner = [('[', ']'), ('(', ')')].iter().find_map(|(begin, end)| {
        text.strip_prefix(*begin).and_then(|text| text.strip_suffix(*end)).map(str::trim)
    });
    let mut rest = inner.unwrap_or(text);
    let mut is_first = true;
    loop {
        rest = rest.trim_start();
        if let Some((value, behind)) = quoted(rest) {
            add(value);
            let whole = rest[..rest.len() - behind.len()].trim_end();
            // `"de" or "at"` begins and ends like one value.
            if whole.chars().next().is_some_and(|mark| value.contains(mark)) {
                doubt = doubt.or_else(|| doubts::of_value(whole));
            }
            if !is_json && !value.contains(',') {
                add(whole);
            }
            rest = behind;
        } else {
            if is_json && rest.starts_with(['"', '“', '„']) {
                return Err(format!(
                    "only has a quotation mark without another one behind the value: {rest}"
                ));
            }
            let (value, behind) = rest.split_at(rest.find(',').unwrap_or(rest.len()));
            let value = value.trim_end();
            if value.is_empty() {
                return Err("only has a value that is empty: write \"\" if you mean an empty text".to_owned());
            }
            let further = || doubts::of_further_value(value).filter(|_| !is_first);
            doubt = doubt.or_else(further).or_else(|| doubts::of_value(value));
            let is_word = |part: &str| {
                !part.is_empty() && part.chars().all(|c| c.is_alphanumeric() || "_-".contains(c))
            };
            let parts: Vec<&str> = value.split([';', '|']).map(str::trim).collect();
            if parts.len() > 1 && parts.iter().all(|part| is_word(part)) {
                parts.into_iter().for_each(&mut add);
            }
            add(value);
            rest = behind;
        }
        match rest.strip_prefix(',') {
            Some(behind) => rest = behind,
            None => break,
        }
        is_first = false;
    }
    if inner.is_some_and(|inner| !inner.contains(',') && (!is_json || quoted(inner).is_none())) {
        add(text);
    }
    Ok(Comparison { key, values, doubt })
}

/// What stands before and behind the sign, and whether the sign has spaces around it.
fn sides(text: &str) -> Result<(&str, &str, bool), String> {
    let spaced = [" = ", " == ", " != "].iter().filter_map(|sign| text.find(sign).map(|at| (at, *sign)));
    let found = spaced.min().or_else(|| {
        let at = text.find('=')?;
        match (text[..at].ends_with('!'), text[at..].starts_with("==")) {
            (true, _) => Some((at - 1, "!=")),
            (_, true) => Some((at, "==")),
            _ => Some((at, "=")),
        }
    });
    match found {
        Some((_, sign)) if sign.trim() == "!=" => Err(
            "only cannot leave values out: write all that the channel is to get, such as \"json:/country = de,at\"".to_owned(),
        ),
        Some((at, sign)) => Ok((text[..at].trim(), text[at + sign.len()..].trim(), sign.starts_with(' '))),
        None => Err("only needs a key and values, such as \"json:/country = de,at\", or patterns, such as \"header:type ~ order.*\"".to_owned()),
    }
}

/// The text between quotation marks at the start, and what follows: the end, or a comma.
fn quoted(text: &str) -> Option<(&str, &str)> {
    let first = text.chars().next()?;
    let marks = QUOTES.iter().find(|marks| marks.contains(first))?;
    let inner = &text[first.len_utf8()..];
    inner.char_indices().filter(|(_, c)| marks.contains(*c)).find_map(|(at, mark)| {
        let behind = inner[at + mark.len_utf8()..].trim_start();
        (behind.is_empty() || behind.starts_with(',')).then(|| (&inner[..at], behind))
    })
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select};

    use super::*;

    fn policy(key: &str, value: &str) -> Policy {
        let pattern = if key == "keep" || key == "dedupe" { "t" } else { "t/c" };
        Policy { pattern: pattern.into(), key: key.into(), value: value.into() }
    }

    fn written(key: &str, value: &str) -> Result<String, String> {
        policy(key, value).typed().map(|policy| policy.value)
    }

    #[test]
    fn what_a_channel_gets_may_be_written_in_many_ways() {
        for (typed, means) in [
            ("json:/country = de,at", "json:/country = de,at"),
            ("json:/country=de, at", "json:/country = de,at"),
            ("json:/country = \"de\"", "json:/country = de"),
            ("json:/country = “de”, „at“", "json:/country = de,at"),
            ("json:/country == 'de'", "json:/country = de"),
            ("json:/country==de", "json:/country = de"),
            ("json:/country = [de,at]", "json:/country = de,at"),
            ("json:/country = [\"de\", \"at\"]", "json:/country = de,at"),
            ("json:/country = de;at", "json:/country = de,at,de;at"),
            ("json:/type = text/html;charset=utf-8", "json:/type = text/html;charset=utf-8"),
            ("json:/tag = [urgent]", "json:/tag = urgent,[urgent]"),
            ("json:/city = L’Aquila", "json:/city = L’Aquila"),
            ("json:/sign = =", "json:/sign = ="),
            ("body = \"de\"", "body = de,\"de\""),
            ("body = {\"a\":1}", "body = {\"a\":1}"),
            ("upto:| = eu", "upto:| = eu"),
            ("upto:>=eu", "upto:> = eu"),
            ("json:/age = >65", "json:/age = >65"),
            ("json:/image=<none>", "json:/image = <none>"),
            ("json:/country = Trinidad and Tobago", "json:/country = Trinidad and Tobago"),
            ("json:/country = TRINIDAD AND TOBAGO", "json:/country = TRINIDAD AND TOBAGO"),
            (
                "json:/id = {6b29fc40-ca47-1067-b31d-00dd010662da}",
                "json:/id = {6b29fc40-ca47-1067-b31d-00dd010662da}",
            ),
            ("json:/kind = 'yes or no'", "where json:/kind = \"yes or no\""),
            ("json:/age = \">= 65\"", "where json:/age = \">= 65\""),
            ("json:/city = \"Paris, France\",Rome", "where json:/city = \"Paris, France\", \"Rome\""),
            ("json:/city = \"\"", "where json:/city = \"\""),
        ] {
            assert_eq!(written("only", typed).as_deref(), Ok(means), "{typed}");
            assert_eq!(written("only", means).as_deref(), Ok(means), "{means} is written as it was");
        }
        for (typed, says) in [
            ("json:/country != de", "all that the channel is to get"),
            ("json:/country!=de", "all that the channel is to get"),
            ("json:/country = \"de", "quotation mark"),
            ("json:/country = de,,at", "empty"),
            ("json:/country = ", "empty"),
            ("json:/country", "json:/country = de,at"),
            ("to.country = de", "write json:/to/country = de"),
            ("json:/items > 3", "cannot compare with >"),
        ] {
            let error = written("only", typed).unwrap_err();
            assert!(error.contains(says), "{typed}: {error}");
        }
    }

    #[test]
    fn times_and_sizes_are_stored_with_one_unit() {
        for (key, typed, means) in [
            ("expire", "1h30m", "90m"),
            ("expire", "1h30m dead", "90m dead"),
            ("expire", "10m", "10m"),
            ("expire", "48h drop", "48h drop"),
            ("keep", "7d 50GB", "7d 48828125KiB"),
            ("keep", "1d12h", "36h"),
            ("keep", "3 days 50 GiB", "3d 50GiB"),
            ("keep", "500M", "500MiB"),
            ("keep", "7d 6M", "7d 6MiB"),
            ("keep", "500m", "500m"),
            ("start", "-1h30m", "-90m"),
            ("start", "first", "first"),
            ("dedupe", "1m30s by json:/id", "90s by json:/id"),
            ("max-depth", "100000  drop", "100000 drop"),
            ("max-attempts", " 5 ", "5"),
        ] {
            assert_eq!(written(key, typed).as_deref(), Ok(means), "{key}={typed}");
        }
        for (key, wrong) in [
            ("keep", "7"),
            ("keep", "6M"),
            ("keep", "6 M"),
            ("expire", "60"),
            ("expire", "0s"),
            ("max-depth", "5"),
            ("start", "1h"),
        ] {
            assert!(written(key, wrong).is_err(), "{key}={wrong}");
        }
    }

    #[test]
    fn what_is_doubted_when_typed_is_still_read_where_it_is_stored() {
        for (key, typed, stored) in [
            ("only", "json:/amount >= 500", "json:/amount > = 500"),
            ("only", "json:/amount === 900", "json:/amount = = 900"),
            ("only", "json:/country = de or at", "json:/country = de or at"),
            ("only", "json:/country = {de}", "json:/country = {de}"),
            ("only", "json:/a = b, json:/c = d", "json:/a = b,json:/c = d"),
            ("order", "by json:/a, json:/b", "by json:/a, json:/b"),
        ] {
            assert!(written(key, typed).is_err() && written(key, stored).is_err(), "{typed}");
            assert_eq!(policy(key, typed).written().unwrap().value, stored);
            assert_eq!(policy(key, stored).check(), Ok(()));
        }
        assert_eq!(policy("keep", "6M").written().unwrap().value, "6MiB");
    }

    const KEYS: [&str; 3] = ["json:/a", "json:/a/b", "body"];
    const SPACES: [&str; 2] = ["", " "];

    proptest! {
        #[test]
        fn comparisons_of_other_languages_are_refused(
            key in select(&KEYS[..]),
            sign in select(&[">=", "<=", "=>", "=<", "===", "!==", "!=", "=~", "~=", "^=", "*=", ">", "<>", " in ", " like "][..]),
            (before, behind) in (select(&SPACES[..]), select(&SPACES[..])),
            value in "[a-z]{1,5}|[0-9]{1,4}",
        ) {
            let typed = format!("{key}{before}{sign}{behind}{value}");
            prop_assert!(written("only", &typed).is_err(), "{}", typed);
        }

        #[test]
        fn lists_and_conditions_of_other_languages_are_refused(
            key in select(&KEYS[..]),
            joint in select(&[" or ", " OR ", " and ", " AND ", " || ", "||", " && "][..]),
            quote in select(&["", "'", "\""][..]),
            again in select(&["", "json:/c = ", "json:/c > "][..]),
            (one, other) in ("[a-z]{1,3}", "[a-z0-9]{1,3}"),
        ) {
            let typed = format!("{key} = {quote}{one}{quote}{joint}{again}{quote}{other}{quote}");
            prop_assert!(written("only", &typed).is_err(), "{}", typed);
        }

        #[test]
        fn any_text_in_quotation_marks_is_meant_and_survives_an_export(value in "([a-z{}<>=~|&,]| | or | AND ){1,8}") {
            let stored = written("only", &format!("json:/a = \"{value}\"")).unwrap();
            let body = format!("{{\"a\":\"{value}\"}}");
            prop_assert!(policy("only", &stored).only().unwrap().fits(body.as_bytes()), "{}", stored);
            let again = written("only", &stored).unwrap();
            prop_assert!(policy("only", &again).only().unwrap().fits(body.as_bytes()), "{}", again);
        }

        #[test]
        fn no_beginning_of_a_value_is_taken_for_the_whole(
            (key, value) in select(&[
                ("keep", "7d"), ("keep", "50 GB"), ("expire", "1h30m"), ("expire", "10m dead"), ("start", "-1h"),
                ("max-depth", "5 drop"), ("max-attempts", "5"), ("copies", "2"), ("durability", "os"), ("order", "all"),
            ][..]),
            tail in " ?([xyz]{1,3}|[;,#/+]|or 5|[0-9]x)",
        ) {
            let typed = format!("{value}{tail}");
            prop_assert!(written(key, &typed).is_err(), "{}={}", key, typed);
        }
    }
}
