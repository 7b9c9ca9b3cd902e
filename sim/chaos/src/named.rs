//! Finds the messages that the output of a check names: by a key, an id, a body, or a value in a body or header. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::id::short_id;

/// A value that more messages have names none of them.
const SHARED_MAX: usize = 4;

/// Each message that `output` names, by its position among `messages`, with that name. A message is given as all its names.
///
/// A number may be meant otherwise, so numbers count only if nothing else names a message.
pub(crate) fn find(
    output: &str,
    messages: impl Iterator<Item = BTreeSet<String>>,
) -> BTreeMap<usize, String> {
    let words = words(output);
    let mut bearers = BTreeMap::<String, Vec<usize>>::new();
    for (position, names) in messages.enumerate() {
        for name in names.into_iter().filter(|name| words.contains(name.as_str())) {
            bearers.entry(name).or_default().push(position);
        }
    }
    bearers.retain(|_, all| all.len() <= SHARED_MAX);
    if !bearers.keys().all(|name| is_count(name)) {
        bearers.retain(|name, _| !is_count(name));
    }
    bearers.iter().flat_map(|(name, all)| all.iter().map(|position| (*position, name.clone()))).collect()
}

/// The texts and numbers in a body of JSON, or else the body itself.
pub(crate) fn values(body: &str) -> Vec<String> {
    let Ok(json) = serde_json::from_str(body) else { return vec![body.trim().to_owned()] };
    let (mut values, mut open) = (Vec::new(), vec![json]);
    while let Some(value) = open.pop() {
        match value {
            Value::String(text) => values.push(text),
            Value::Number(number) => values.push(number.to_string()),
            Value::Array(items) => open.extend(items),
            Value::Object(fields) => open.extend(fields.into_values()),
            Value::Null | Value::Bool(_) => {}
        }
    }
    values
}

/// Whether a word could be a count. Ids may consist of digits too, but are longer.
fn is_count(word: &str) -> bool {
    word.len() < 10 && word.parse::<f64>().is_ok()
}

/// The words of an output, without those of stack traces and the numbers that plainly count something.
fn words(output: &str) -> BTreeSet<&str> {
    let (mut words, mut is_source) = (BTreeSet::new(), false);
    for line in output.lines().map(str::trim) {
        // Python prints the source below the place.
        let is_place = line.starts_with("File \"");
        let is_quoted = std::mem::replace(&mut is_source, is_place) && !line.contains("Error:");
        if is_place || is_quoted || line.starts_with("at ") {
            continue;
        }

        let all = line.split(|it: char| !it.is_alphanumeric() && !"-_.:@".contains(it));
        let all = Vec::from_iter(all.filter(|word| !word.is_empty()));
        for (place, word) in all.iter().enumerate() {
            let before = place.checked_sub(1).map_or(":", |place| all[place]);
            let after = all.get(place + 1).map_or("", |it| it.trim_end_matches(['.', ':']));
            let word = word.trim_matches(['.', ':']);
            let counts = before == "of"
                || ["of", "time", "times"].contains(&after)
                || (before.ends_with(':') && after.len() > 3 && after.ends_with('s'));
            if !(counts && is_count(word)) {
                words.extend([word, short_id(word)]);
                words.extend(word.split(':'));
            }
        }
    }
    words.remove("");
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_named_by_a_value_of_its_own_and_not_by_a_count() {
        let names = |number| {
            BTreeSet::from_iter(values(&format!(
                r#"{{"from":"shop","number":{number},"tags":["o-{number}"]}}"#
            )))
        };
        let trace = "File \"check.py\", line 9\n  assert n == 1\nAssertionError: order 11 was charged 2 times: 3 of 7";
        for (output, named) in [
            (trace, &[11][..]),
            ("2 of 20 orders of the shop are wrong: [4, 15].", &[4, 15]),
            ("2 orders are missing, such as 6", &[6]),
            ("o-5: expected 1, found 2", &[5]),
            ("the totals differ", &[]),
        ] {
            assert_eq!(Vec::from_iter(find(output, (0..30).map(names)).into_keys()), named, "{output}");
        }
    }
}
