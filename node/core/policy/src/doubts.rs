//! Values that can be read, but hardly as they were meant: with the operators of another language, or with a unit that
//! stands for two things. Pure.
//!
//! Only what somebody types is refused for that. A policy that is stored already holds as it always did.

use super::{
    comparison::{Comparison, pointer},
    date::Date,
    deduplication,
    key::Key,
};

/// What comparisons are made of.
const OPERATORS: &str = "<>=!~^*";
/// Most months that somebody writes as `M`.
const MONTHS_MAX: f64 = 24.0;

/// What is doubtful about the two sides of `only`. `is_spaced` says that its sign has spaces around it.
pub(super) fn of_comparison(key: &str, values: &str, is_spaced: bool) -> Option<String> {
    let is_operator = |word: &str| !word.is_empty() && word.chars().all(|c| OPERATORS.contains(c));
    // Any text may end a key of this kind.
    let is_delimiter = key.starts_with("upto:");
    let mut words = key.strip_prefix("upto:").unwrap_or(key).split_whitespace().skip(1);
    // In `json:/a=1, header:b = 2`, all before the last sign is taken for the key.
    let has_two = key
        .rsplit_once(',')
        .is_some_and(|(first, last)| first.contains('=') && Key::parse(last.trim()).is_some());
    let before = words.any(|word| is_operator(word) || word.starts_with("json:/"))
        || has_two
        || (!is_spaced && !is_delimiter && key.ends_with(|c| OPERATORS.contains(c)));
    let is_tag = values.starts_with('<') && values.ends_with('>');
    let behind = values.split_once(' ').is_some_and(|(first, _)| is_operator(first))
        || (!is_spaced && !is_tag && !is_operator(values) && values.starts_with(['<', '>', '=', '~']));
    if before || behind {
        return Some(
            "only compares one key: list the values, such as \"json:/country = de,at\", or patterns without =, such as \
             \"json:/type ~ order.*\". Put a value in quotation marks if it begins with such a sign"
                .to_owned(),
        );
    }
    let braced = values.trim_start_matches('$').strip_prefix('{').and_then(|inner| inner.strip_suffix('}'));
    let is_guid = |inner: &str| inner.len() == 36 && inner.chars().all(|c| c.is_ascii_hexdigit() || c == '-');
    braced
        .filter(|inner| !inner.is_empty() && !inner.contains(':') && !is_guid(inner))
        .map(|_| literal(values))
}

/// What is doubtful about `KEY ~ PATTERNS`: a regular expression, or SQL's `%`, would match nothing.
pub(super) fn of_patterns(text: &str) -> Option<String> {
    let (_, patterns) = text.split_once(" ~ ")?;
    if let Some(doubt) = patterns.split(',').skip(1).find_map(of_further_value) {
        return Some(doubt);
    }
    let is_foreign = patterns.contains(['^', '$', '\\', '|', '[', '(', '%', '?']) || patterns.contains(".+");
    is_foreign.then(|| {
        format!(
            "only takes no regular expression such as {patterns}: write * for any characters and commas between patterns, \
             such as \"header:type ~ order.*,invoice.*\""
        )
    })
}

/// What is doubtful about one value of `only`.
pub(super) fn of_value(value: &str) -> Option<String> {
    let joins = |joint: &str| {
        let parts: Vec<&str> = value.split(joint).map(str::trim).collect();
        let is_code = |part: &&str| {
            part.contains(['=', '<', '>']) || part.starts_with(['"', '\'']) || part.ends_with(['"', '\''])
        };
        let are_words = parts.iter().all(|part| !part.is_empty() && !part.contains(' '));
        // `Trinidad and Tobago` is one value, in capitals too.
        let is_prose = match joint {
            " and " => parts.iter().any(|part| part.len() > 3),
            " AND " => parts.iter().any(|part| part.len() > 3) && !value.contains(char::is_lowercase),
            _ => false,
        };
        parts.len() > 1 && (parts.iter().any(is_code) || (are_words && !is_prose))
    };
    let is_document = value.starts_with('{');
    let joints = [" or ", " OR ", " and ", " AND ", "||", "&&"];
    let is_condition = value.starts_with("json:/") && value.contains('=');
    (is_condition || (!is_document && joints.into_iter().any(joins))).then(|| literal(value))
}

/// What is doubtful about a value or pattern behind a comma. As one more value, a second condition would be dropped.
pub(super) fn of_further_value(value: &str) -> Option<String> {
    let (key, _) = value.split_once(['=', '~', '<', '>'])?;
    Key::parse(key.trim_end_matches('!').trim())?;
    Some(format!(
        "a comma separates the values of one key, so only would look for the very text {}: put it in quotation marks if you \
         mean that text. Commands and routes take several conditions with && between them",
        value.trim()
    ))
}

fn literal(value: &str) -> String {
    format!(
        "only would look for the very text {value}: put commas between values, such as \"json:/country = de,at\", or put it in \
         quotation marks if you mean that text"
    )
}

fn has_several_keys(value: &str) -> bool {
    value.matches("json:/").count() > 1
}

/// What is doubtful about the `value` of a `policy` that ends with the key of messages.
pub(super) fn of_key(policy: &str, value: &str) -> Option<String> {
    has_several_keys(value).then(|| format!("{value:?} names several keys: {policy} looks at only one"))
}

/// What is doubtful about the value of `dedupe`.
pub(super) fn of_dedupe(value: &str) -> Option<String> {
    deduplication::parts(value).into_iter().any(has_several_keys).then(|| {
        format!(
            "{value:?} names several keys: give each a window of its own, as in \"both 1h by json:/a && 1h by json:/b\". A \
             repeat then has all of them in common with an earlier message"
        )
    })
}

/// What is doubtful about the value of `priority`.
pub(super) fn of_direction(value: &str) -> Option<String> {
    let (key, word) = value.rsplit_once(' ')?;
    ["asc", "desc"]
        .iter()
        .any(|it| it.eq_ignore_ascii_case(word))
        .then(|| format!("the highest priority always comes first: write {key:?}"))
}

/// What is doubtful about the value of `keep`, which takes times and sizes.
pub(super) fn of_keep(value: &str) -> Option<String> {
    let number = value.strip_suffix('M')?.trim_end();
    let months = number.parse::<f64>().ok().filter(|months| *months > 0.0 && *months <= MONTHS_MAX)?;
    Some(format!("keep={value} could be months or a size: write {}d or {number}MiB", months * 30.0))
}

/// What to write for a condition that commands take, and that cannot be stored.
pub(super) fn of_unstorable(text: &str) -> Option<String> {
    let typed = Comparison::parse(text)?;
    if typed.is_storable() {
        return typed.is_field.then(|| {
            format!(
                "a policy or route has to say where its key is: write {typed} for a field, or header:NAME"
            )
        });
    }
    Some(format!(
        "a policy or route cannot compare with {}: write all that the channel is to get, such as \"json:/country = de,at\", or have \
         the publisher set a header",
        typed.sign
    ))
}

/// What to write for a condition that is valid, and probably matches nothing.
pub(super) fn hint(key: &Key, values: &[String], are_patterns: bool) -> Option<String> {
    let is_json = key.is_json();
    let of_value = |value: &String| match value.as_str() {
        "True" | "TRUE" | "False" | "FALSE" if is_json => {
            Some(format!("for a boolean, write {}", value.to_lowercase()))
        }
        "null" | "None" if is_json => {
            Some(format!("a field that is null counts as absent, so only the text {value} matches"))
        }
        _ if are_patterns && value.ends_with(".>") => {
            Some("in a pattern, write * for any characters".to_owned())
        }
        _ if are_patterns && value.contains(" or ") => Some("write commas between patterns".to_owned()),
        _ => {
            let date = Date::parse(value).filter(|date| date.has_day() && date.padded != *value)?;
            Some(format!("only the very text {value} matches, and not {}", date.padded))
        }
    };
    hint_on_key(key).or_else(|| values.iter().find_map(of_value))
}

pub(super) fn hint_on_key(key: &Key) -> Option<String> {
    let Key::Json(names) = key else { return None };
    let typed = Some(names.join("/")).filter(|it| it.contains(['.', '[']))?;
    Some(format!("for a nested field, write {}", pointer(&typed)?))
}
