//! Understands policies as people write them, and writes them as every released version reads them. Pure.

use bruit_wire::{parse_duration, parse_size};

use super::{Only, Policy, SIZES, TIMES, scaled, span};

/// Quotation marks that may end what another one of their line has begun.
const QUOTES: [&str; 3] = ["\"“”„‟", "'‘’‚‛", "«»"];

impl Policy {
    /// The same policy in the words of the first release, if these can say it.
    ///
    /// # Errors
    /// Something is wrong with the policy. The error says what to write.
    pub fn written(mut self) -> Result<Self, String> {
        let value = self.value.trim();
        self.value = match self.key.as_str() {
            "only" => only(value)?,
            "expire" | "max-depth" | "max-attempts" => match value.rsplit_once(' ') {
                Some((limit, then))
                    if then.starts_with(char::is_alphabetic) && scaled(then, &TIMES).is_none() =>
                {
                    match ["drop", "dead", "refuse"].contains(&then) {
                        true => format!("{} {then}", time(limit.trim())),
                        false => time(value),
                    }
                }
                _ => time(value),
            },
            "start" => {
                value.strip_prefix('-').map_or_else(|| value.to_owned(), |ago| format!("-{}", time(ago)))
            }
            "dedupe" => match value.split_once(" by ") {
                Some((within, key)) => format!("{} by {}", time(within.trim()), key.trim()),
                None => value.to_owned(),
            },
            "keep" => {
                let parts: Vec<String> = value.split_whitespace().map(|part| size(&time(part))).collect();
                parts.join(" ")
            }
            _ => value.to_owned(),
        };
        self.check()?;
        Ok(self)
    }
}

/// A length of time with one unit. What is none stays as it is.
fn time(text: &str) -> String {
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

fn in_units(number: u64, units: &[(&str, u64)]) -> String {
    let unit = units.iter().rev().find(|(_, scale)| number.is_multiple_of(*scale));
    unit.map_or_else(|| number.to_string(), |(name, scale)| format!("{}{name}", number / scale))
}

/// Understand `json:/country = de,at` with other signs, quotes and brackets.
///
/// What the first release took for a part of a value may be one. So it stays among the values wherever that makes sense.
fn only(text: &str) -> Result<String, String> {
    if text.starts_with("where ") && Only::parse(text).is_some() {
        return Ok(text.to_owned());
    }
    let (key, text) = sides(text.strip_prefix("where ").unwrap_or(text))?;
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
    loop {
        rest = rest.trim_start();
        if let Some((value, behind)) = quoted(rest) {
            add(value);
            let whole = rest[..rest.len() - behind.len()].trim_end();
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
    }
    if inner.is_some_and(|inner| !inner.contains(',') && (!is_json || quoted(inner).is_none())) {
        add(text);
    }
    let is_plain = |value: &String| !value.is_empty() && !value.contains(',') && value.trim() == value;
    if values.iter().all(is_plain) {
        return Ok(format!("{key} = {}", values.join(",")));
    }
    // The first release refuses this, and so delivers all messages: it would look for the parts between the commas.
    let values: Vec<String> =
        values.iter().map(|value| serde_json::Value::from(value.as_str()).to_string()).collect();
    Ok(format!("where {key} = {}", values.join(", ")))
}

/// What stands before and behind the sign.
fn sides(text: &str) -> Result<(&str, &str), String> {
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
        Some((at, sign)) => Ok((text[..at].trim(), text[at + sign.len()..].trim())),
        None => Err("only needs a key and values, such as \"json:/country = de,at\"".to_owned()),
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
    use super::*;

    fn written(key: &str, value: &str) -> Result<String, String> {
        let pattern = if key == "keep" || key == "dedupe" { "t" } else { "t/c" };
        let policy = Policy { pattern: pattern.into(), key: key.into(), value: value.into() };
        policy.written().map(|policy| policy.value)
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
            ("country = de", "json:/country = de,at"),
        ] {
            let error = written("only", typed).unwrap_err();
            assert!(error.contains(says), "{typed}: {error}");
        }
    }

    #[test]
    fn times_and_sizes_have_one_unit_that_every_version_knows() {
        for (key, typed, means) in [
            ("expire", "1h30m", "90m"),
            ("expire", "1h30m dead", "90m dead"),
            ("expire", "10m", "10m"),
            ("expire", "48h drop", "48h drop"),
            ("keep", "7d 50GB", "7d 48828125KiB"),
            ("keep", "1d12h", "36h"),
            ("start", "-1h30m", "-90m"),
            ("start", "first", "first"),
            ("dedupe", "1m30s by json:/id", "90s by json:/id"),
            ("max-depth", "100000  drop", "100000 drop"),
            ("max-attempts", " 5 ", "5"),
        ] {
            assert_eq!(written(key, typed).as_deref(), Ok(means), "{key}={typed}");
        }
        for (key, wrong) in
            [("keep", "7"), ("expire", "60"), ("expire", "0s"), ("max-depth", "5"), ("start", "1h")]
        {
            assert!(written(key, wrong).is_err(), "{key}={wrong}");
        }
    }
}
