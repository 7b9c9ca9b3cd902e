//! Validates the parameters of bruit's own endpoints.
//!
//! A request that changes something is refused for an unknown one, or a misspelt dry run would be a real one. A request that
//! only reads goes on without it, since programs add their own, such as `_=1700000000` against caches.
//!
//! NSQ's endpoints ignore what they do not know, as NSQ does, and have no table. Those that change queues make an exception
//! for bruit's own words, with which a client expects less to happen.

use bruit_fetch::escaped;
use bruit_http::query::{Query, decode, pairs, unescape};
use strsim::damerau_levenshtein;

/// Parameters that each of these endpoints knows. `nodes` keeps a request to one node. NSQ's clients ask for JSON everywhere.
const COMMON: [Parameter; 2] = [one_of("nodes", &["here", "all"]), one_of("format", &["json"])];

/// What asks for a dry run.
pub(super) const DRY: [&str; 3] = ["dry", "dry_run", "dry-run"];
/// What selects messages.
pub(super) const SELECTING: [&str; 6] = ["from", "to", "id", "contains", "only", "state"];
/// Most ignored parameters that an answer names, and most characters of each.
const NAMED_MAX: (usize, usize) = (8, 64);

/// What decides how strictly a request is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    /// A client that changes something.
    Changes,
    /// A client that only reads.
    Reads,
    /// Another node. It forwards its clients' parameters, and may know newer ones.
    Peer,
}

/// A query that may be served.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Checked {
    /// What replaces it: with `1` or `0` for each yes or no, as handlers and nodes of any version understand them, and without
    /// what is ignored. `None` if it can stay as it is.
    pub(super) query: Option<String>,
    /// Tells the client what was ignored.
    pub(super) hint: Option<String>,
}

/// A parameter, and what may be written there.
#[derive(Debug, Clone, Copy)]
pub(super) struct Parameter {
    pub(super) name: &'static str,
    value: Value,
}

#[derive(Debug, Clone, Copy)]
enum Value {
    Text,
    /// Texts with commas between them. Many libraries repeat the parameter instead.
    List,
    /// Yes or no.
    Flag,
    /// Whole; empty if it does not matter.
    Number,
    /// A number that a reading request can do without.
    Optional,
    OneOf(&'static [&'static str]),
}

pub(super) const fn text(name: &'static str) -> Parameter {
    Parameter { name, value: Value::Text }
}

pub(super) const fn list(name: &'static str) -> Parameter {
    Parameter { name, value: Value::List }
}

pub(super) const fn flag(name: &'static str) -> Parameter {
    Parameter { name, value: Value::Flag }
}

pub(super) const fn number(name: &'static str) -> Parameter {
    Parameter { name, value: Value::Number }
}

pub(super) const fn optional_number(name: &'static str) -> Parameter {
    Parameter { name, value: Value::Optional }
}

const fn one_of(name: &'static str, words: &'static [&'static str]) -> Parameter {
    Parameter { name, value: Value::OneOf(words) }
}

/// Check the query of a request.
///
/// # Errors
/// A sentence about the first thing that is wrong.
pub(super) fn check(known: &[Parameter], raw: &str, caller: Caller) -> Result<Checked, String> {
    if is_plain(known, raw) {
        return Ok(Checked::default());
    }
    let mut seen: Vec<&str> = Vec::new();
    let (mut read, mut ignored) = (Vec::<(&str, String)>::new(), Vec::new());
    let mut is_changed = false;
    for (escaped_name, escaped_value) in pairs(raw) {
        // A handler that reads the query refuses the whole of it.
        let (Some(name), Some(value)) = (unescape(escaped_name), unescape(escaped_value)) else {
            return Ok(Checked::default());
        };
        let parameter = known.iter().chain(&COMMON).find(|parameter| parameter.name == name);
        // NSQ's rules refuse a query with a semicolon, but not every library escapes it in a text.
        let escaped_value = escaped_value.replace(';', "%3B");
        is_changed |= value.contains(';');
        let is_list = parameter.is_some_and(|parameter| matches!(parameter.value, Value::List));
        if let Some((_, earlier)) = read.iter_mut().find(|(known, _)| is_list && *known == escaped_name) {
            (*earlier, is_changed) = (format!("{earlier},{escaped_value}"), true);
            continue;
        }
        let understood = match parameter {
            None => Err(unknown(&name, known)),
            Some(parameter) if seen.contains(&parameter.name) && caller != Caller::Peer => {
                Err(format!("{name} is given twice, and only the first would count"))
            }
            Some(parameter) => {
                seen.push(parameter.name);
                parameter.read(&value)
            }
        };
        let understood = match (understood, caller, parameter.map(|parameter| parameter.value)) {
            (Ok(understood), ..) => understood,
            (Err(wrong), Caller::Changes, _)
            | (Err(wrong), Caller::Reads, Some(Value::Number))
            | (Err(wrong), Caller::Peer, Some(Value::Flag)) => return Err(wrong),
            (Err(_), Caller::Peer, _) => None,
            (Err(_), Caller::Reads, _) => {
                ignored.push(format!("{escaped_name}={escaped_value}"));
                continue;
            }
        };
        is_changed |= understood.is_some();
        read.push((escaped_name, understood.map_or(escaped_value, escaped)));
    }
    let joined = || read.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&");
    let hint = (!ignored.is_empty()).then(|| hint(&ignored, known));
    Ok(Checked { query: (is_changed || hint.is_some()).then(joined), hint })
}

/// Whether a query has only `known` parameters, each once and as handlers read it. Nearly all do, and this allocates nothing.
fn is_plain(known: &[Parameter], raw: &str) -> bool {
    let mut seen = [false; 16];
    let mut is_first = |index: usize| seen.get_mut(index).is_some_and(|seen| !std::mem::replace(seen, true));
    !raw.contains(';')
        && pairs(raw).all(|(name, value)| {
            let index =
                known.iter().position(|parameter| parameter.name == name).filter(|index| is_first(*index));
            index
                .zip(decode(value))
                .is_some_and(|(index, value)| matches!(known[index].read(&value), Ok(None)))
        })
}

/// Check that a request to one of NSQ's endpoints has none of the `words`, unless they ask for what happens anyway.
///
/// # Errors
/// A sentence about the first one.
pub(super) fn check_absent(words: &[&str], raw: &str) -> Result<(), String> {
    for (name, value) in pairs(raw).filter_map(|(name, value)| unescape(name).zip(unescape(value))) {
        let is_dry = DRY.contains(&name.as_str());
        let is_idle = if is_dry { says_no(&value) } else { is_default(&name, &value) };
        if words.contains(&name.as_str()) && !is_idle {
            let lacks = if is_dry { "has no dry run" } else { "cannot select messages" };
            return Err(format!(
                "this endpoint {lacks}: leave {name} out, or use /messages/finish to count or drop some messages"
            ));
        }
    }
    Ok(())
}

/// Whether a parameter asks for what happens without it.
fn is_default(name: &str, value: &str) -> bool {
    [("to", "now"), ("from", "first"), ("from", "0"), ("nodes", "all")].contains(&(name, value))
}

fn says_no(value: &str) -> bool {
    ["false", "0", "f", "no", "n", "off"].contains(&value.to_ascii_lowercase().as_str())
}

pub(super) const BODY_IGNORED: &str = "the body was ignored: parameters belong in the URL";

/// Check the body of a change, which is not read. Return a hint that says so.
///
/// # Errors
/// As a JSON object or a form, it gives one of the `names`, and the `query` does not say the same. Its client expects something
/// else to happen.
pub(super) fn check_stray_body(body: &[u8], names: &[&str], query: &Query) -> Result<Option<String>, String> {
    let body = String::from_utf8_lossy(body.trim_ascii());
    // Some clients cannot send an empty body.
    if ["", "{}", "null"].contains(&&*body) {
        return Ok(None);
    }
    let given: Vec<(String, String)> = match serde_json::from_str::<serde_json::Map<_, _>>(&body) {
        Ok(object) => {
            let text =
                |value: &serde_json::Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            object
                .iter()
                .filter(|(_, value)| !value.is_null())
                .map(|(name, value)| (name.clone(), text(value)))
                .collect()
        }
        Err(_) => pairs(&body).filter_map(|(name, value)| unescape(name).zip(unescape(value))).collect(),
    };
    let is_meant =
        |name: &str| name == "nodes" || DRY.contains(&name) || (names.contains(&name) && name != "by");
    let is_in_query =
        |name: &str, value: &str| query.is(name, value) || (value == "true" && query.flag(name, false));
    let is_idle = |name: &str, value: &str| value.is_empty() || says_no(value) || is_default(name, value);
    let lost = given
        .iter()
        .find(|(name, value)| is_meant(name) && !is_idle(name, value) && !is_in_query(name, value));
    match lost {
        Some((name, _)) => Err(format!(
            "{name} is in the body, which is not read here: write parameters into the URL. Nothing was done"
        )),
        None => Ok(Some(BODY_IGNORED.to_owned())),
    }
}

fn hint(ignored: &[String], known: &[Parameter]) -> String {
    let shown = |pair: &String| pair.chars().take(NAMED_MAX.1).collect::<String>();
    let named: Vec<String> = ignored.iter().take(NAMED_MAX.0).map(shown).collect();
    let more = if ignored.len() > named.len() { " and more" } else { "" };
    let names: Vec<&str> = known.iter().chain(&COMMON).map(|parameter| parameter.name).collect();
    format!("ignored: {}{more} (known: {})", named.join(", "), names.join(", "))
}

impl Parameter {
    /// Its type in a JSON schema.
    pub(super) const fn json_type(self) -> &'static str {
        match self.value {
            Value::Text | Value::List | Value::OneOf(_) => "string",
            Value::Flag => "boolean",
            Value::Number | Value::Optional => "integer",
        }
    }

    /// Check a value. Return what to put in its place, if handlers would not understand it.
    fn read(self, value: &str) -> Result<Option<&'static str>, String> {
        let name = self.name;
        match self.value {
            Value::Text | Value::List => Ok(None),
            Value::Flag if ["true", "1", "false", "0"].contains(&value) => Ok(None),
            Value::Flag => match value.trim().to_ascii_lowercase().as_str() {
                "true" | "1" | "t" | "yes" | "y" | "on" => Ok(Some("1")),
                "false" | "0" | "f" | "no" | "n" | "off" => Ok(Some("0")),
                _ => Err(format!("{name}={value} is neither yes nor no: write {name}=true or {name}=false")),
            },
            Value::Number | Value::Optional if value.is_empty() || value.parse::<u64>().is_ok() => Ok(None),
            Value::Number | Value::Optional => Err(format!("{name}={value} is not a number")),
            Value::OneOf(words) if words.contains(&value) => Ok(None),
            Value::OneOf(words) => {
                let known = words.join(&format!(" or {name}="));
                Err(format!("{name}={value} is not known here: write {name}={known}"))
            }
        }
    }
}

fn unknown(name: &str, known: &[Parameter]) -> String {
    let names: Vec<&str> = known.iter().map(|parameter| parameter.name).collect();
    if names.is_empty() {
        return format!("there is no parameter {name:?} here, nor any other");
    }
    let nearest = names.iter().map(|known| (damerau_levenshtein(known, &name.to_lowercase()), *known)).min();
    let is_meant =
        |known: &str, distance| distance <= known.len() / 2 || (known.len() > 1 && name.starts_with(known));
    let meant = nearest.filter(|(distance, known)| is_meant(known, *distance));
    let meant = meant.map(|(_, known)| format!("; did you mean {known}?")).unwrap_or_default();
    format!("there is no parameter {name:?} here{meant} (known: {})", names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: [Parameter; 5] = [text("topic"), text("id"), text("contains"), number("n"), flag("dry")];

    fn checked(raw: &str) -> Result<Option<String>, String> {
        check(&KNOWN, raw, Caller::Changes).map(|checked| checked.query)
    }

    #[test]
    fn yes_and_no_are_understood_or_refused() {
        for plain in
            ["dry=true", "dry=0", "topic=t&dry=1&id=a%20b", "", "nodes=here&format=json", "n=&n2=%zz"]
        {
            assert_eq!(checked(plain), Ok(None), "{plain}");
        }
        for yes in ["True", "TRUE", "yes", "On", "t", "Y", "%20true+"] {
            assert_eq!(
                checked(&format!("topic=a%26b&dry={yes}")),
                Ok(Some("topic=a%26b&dry=1".to_owned())),
                "{yes}"
            );
        }
        assert_eq!(checked("dry=False&topic"), Ok(Some("dry=0&topic=".to_owned())));
        for wrong in ["dry=", "dry", "dry=maybe", "dry=2", "dry=None"] {
            assert!(checked(wrong).unwrap_err().ends_with("write dry=true or dry=false"), "{wrong}");
            assert!(check(&KNOWN, wrong, Caller::Peer).is_err(), "another node cannot mean it either");
        }
    }

    #[test]
    fn what_is_unknown_is_named_with_what_was_probably_meant() {
        for (raw, meant) in [
            ("contain=x", "contains"),
            ("ids=x", "id"),
            ("dry_run=true", "dry"),
            ("topic=t&Topic=u", "topic"),
        ] {
            let refused = checked(raw).unwrap_err();
            assert!(refused.contains(&format!("did you mean {meant}?")), "{refused}");
            assert!(refused.ends_with("(known: topic, id, contains, n, dry)"), "{refused}");
            assert_eq!(
                check(&KNOWN, raw, Caller::Peer),
                Ok(Checked::default()),
                "another node may know more"
            );
        }
        assert!(!checked("whatever=1").unwrap_err().contains("did you mean"));
        assert!(check(&[], "x=1", Caller::Changes).unwrap_err().ends_with("nor any other"));
    }

    #[test]
    fn other_values_are_checked_as_well() {
        for (raw, says) in [
            ("n=x", "n=x is not a number"),
            ("n=-1", "is not a number"),
            ("id=a&id=b", "id is given twice"),
            ("nodes=Here", "write nodes=here or nodes=all"),
            ("format=xml", "write format=json"),
        ] {
            assert!(checked(raw).unwrap_err().contains(says), "{raw}");
            assert_eq!(
                check(&KNOWN, raw, Caller::Peer),
                Ok(Checked::default()),
                "nodes hand on what clients write: {raw}"
            );
        }
    }

    #[test]
    fn a_reader_is_told_what_was_ignored() {
        let read = |raw: &str| check(&KNOWN, raw, Caller::Reads);
        for surplus in ["_=17", "topic=u", "format=text", "nodes=Here", "dry=maybe"] {
            let Checked { query, hint } = read(&format!("topic=t&{surplus}&n=1")).unwrap();
            assert_eq!(query.as_deref(), Some("topic=t&n=1"));
            assert!(hint.unwrap().starts_with(&format!("ignored: {surplus} (known: topic, ")), "{surplus}");
        }
        assert_eq!(read("topic=t"), Ok(Checked::default()));
        assert!(read("n=x").is_err());
        assert!(read(&format!("{}&", "x".repeat(500)).repeat(100)).unwrap().hint.unwrap().len() < 1000);
    }
}
