//! Finds the messages that the output of a check names: by a key, an id, a body, or a value in a body or header. Pure.
//!
//! An id such as `o-17` or a UUID speaks for itself. A short number or a plain word may be a count or prose, so it is only ever
//! a guess, and only where the output presents it as a name: in a list, or after the name of its field or topic.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::id::short_id;

/// A value that more messages have names none of them.
const SHARED_MAX: usize = 4;

/// What a check may call a message.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) value: String,
    /// The field or header that has it, or else `body` or `id`.
    pub(crate) field: String,
}

/// The output of a check, without its stack traces.
#[derive(Default)]
struct Output<'a> {
    /// Each word, and those that stand before it.
    words: BTreeMap<&'a str, BTreeSet<&'a str>>,
    /// The items of lists such as `[7, 'a']`.
    listed: BTreeSet<&'a str>,
}

/// Each message that `output` names, by its position among `messages`, with that name. A message is given as its topic and all
/// its names. There are guesses only if nothing else names a message.
pub(crate) fn find<'a>(
    output: &str,
    messages: impl Iterator<Item = (&'a str, Vec<Name>)>,
) -> BTreeMap<usize, Name> {
    let output = Output::read(output);
    let mut bearers = BTreeMap::<String, BTreeMap<usize, Name>>::new();
    for (position, (topic, names)) in messages.enumerate() {
        for name in names.into_iter().filter(|name| output.has(name, topic)) {
            bearers.entry(name.value.clone()).or_default().insert(position, name);
        }
    }
    bearers.retain(|_, all| all.len() <= SHARED_MAX);

    let mut named = Vec::from_iter(bearers.into_values().flatten());
    if !named.iter().all(|(_, name)| name.is_guess()) {
        named.retain(|(_, name)| !name.is_guess());
    }
    named.into_iter().collect()
}

impl Name {
    pub(crate) fn new(field: &str, value: &str) -> Self {
        Self { value: value.to_owned(), field: field.to_owned() }
    }

    /// The texts and numbers in a body of JSON, or else the body itself.
    pub(crate) fn all_in(body: &str) -> Vec<Self> {
        let Ok(json) = serde_json::from_str(body) else { return vec![Self::new("body", body.trim())] };
        let (mut names, mut open) = (Vec::new(), vec![("body".to_owned(), json)]);
        while let Some((field, value)) = open.pop() {
            match value {
                Value::String(value) => names.push(Self { value, field }),
                Value::Number(number) => names.push(Self { value: number.to_string(), field }),
                Value::Array(items) => open.extend(items.into_iter().map(|item| (field.clone(), item))),
                Value::Object(fields) => open.extend(fields),
                Value::Null | Value::Bool(_) => {}
            }
        }
        names
    }

    /// Whether it could be a count or a word of prose. Ids may consist of digits too, but are longer.
    pub(crate) fn is_guess(&self) -> bool {
        let is_count = self.value.len() < 10 && self.value.parse::<f64>().is_ok();
        is_count || !self.value.contains(|it: char| it.is_ascii_digit() || it == '@')
    }
}

impl<'a> Output<'a> {
    fn read(text: &'a str) -> Self {
        let (mut output, mut is_source) = (Self::default(), false);
        for line in text.lines().map(str::trim) {
            // Python prints the source below the place.
            let is_place = line.starts_with("File \"");
            let is_quoted = std::mem::replace(&mut is_source, is_place) && !line.contains("Error:");
            if !(is_place || is_quoted || line.starts_with("at ")) {
                output.add_words(line);
                output.add_lists(line);
            }
        }
        output
    }

    fn add_words(&mut self, line: &'a str) {
        let words = line.split(|it: char| !it.is_alphanumeric() && !"-_.:@".contains(it));
        let mut before = "";
        for word in words.map(|it| it.trim_matches(['.', ':'])).filter(|it| !it.is_empty()) {
            for form in [word, short_id(word)] {
                self.words.entry(form).or_default().insert(before);
            }
            for part in word.split(':') {
                self.words.entry(part).or_default().insert(std::mem::replace(&mut before, part));
            }
        }
    }

    /// Rows such as `[(7, 2)]` or `[[7, 2]]` have counts beside their ids.
    fn add_lists(&mut self, line: &'a str) {
        let lists = line.split('[').skip(1).filter_map(|rest| Some(rest.split_once(']')?.0));
        for list in lists.filter(|list| !list.contains('(') && !line.contains("[[")) {
            let items = list.split(',').map(|item| item.trim_matches([' ', '\'', '"']));
            self.listed.extend(items.filter(|item| !item.is_empty()));
        }
    }

    fn has(&self, name: &Name, topic: &str) -> bool {
        // `order 7` may be one of the topic `orders`, and `orders: 7` is a count.
        let labels = [name.field.as_str(), topic.strip_suffix('s').unwrap_or(topic)];
        let is_label = |word: &&str| labels.iter().any(|label| label.eq_ignore_ascii_case(word));
        let value = name.value.as_str();
        self.listed.contains(value)
            || self.words.get(value).is_some_and(|before| !name.is_guess() || before.iter().any(is_label))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_names_its_message_a_count_names_none_and_a_number_is_a_guess() {
        let message = |number| {
            let state = if number == 20 { "missing" } else { "new" };
            let body = format!(r#"{{"state":"{state}","number":{number},"tags":["o-{number}"]}}"#);
            ("orders", Name::all_in(&body))
        };
        let trace = "File \"check.py\", line 9\n  assert n == 1\nAssertionError: order 11 was charged 2 times: 3 of 7";
        for (output, named) in [
            ("o-5: expected 1, found 2 in [3]", "5"),
            (trace, "11?"),
            ("28 rows, 4 items are missing: [7, 18].", "7? 18?"),
            ("28 rows, 4 items are missing: [38, 61]", ""),
            (r#"{"number": 6, "charges": 2} number=8 number:9"#, "6? 8? 9?"),
            ("orders: 12, charged twice: 3", ""),
            ("[(7, 2, 1)]\n[[8, 2], [9, 3]]", ""),
            ("state missing, state new", "20?"),
        ] {
            let found = find(output, (0..30).map(message)).into_iter();
            let found = found.map(|(at, name)| format!("{at}{}", if name.is_guess() { "?" } else { "" }));
            assert_eq!(Vec::from_iter(found).join(" "), named, "{output}");
        }
    }
}
