//! What the text of a pattern says about the beginning and the end of its names. Pure.

use bruit_wire::auth::Pattern;

use super::placeholders::put_all;

/// Why a topic's pattern is refused, if it does not say where in a name it begins.
///
/// As in nsqd, a pattern matches anywhere in a name. Whoever writes `orders` means one topic, and would grant
/// `hr.orders.private` too. So would the second half of `^invoices$|orders`.
pub(super) fn unanchored(pattern: &str) -> Option<String> {
    let says_where = |part: &&str| {
        part.starts_with('^')
            || part.starts_with(".*")
            || Pattern::new(&put_all(part, "x")).is_ok_and(|it| it.is_anchored())
    };
    let whole = match &alternatives(pattern)[..] {
        all if all.iter().all(says_where) => return None,
        [""] => return Some("the topic's pattern is empty: write '.*' for all topics".to_owned()),
        [one] => (*one).to_owned(),
        _ => format!("({pattern})"),
    };
    Some(format!(
        "the topic '{pattern}' matches anywhere in a name: write '^{}$' for whole names, '^{whole}' for their beginning, or \
         '.*{whole}' to keep it as it is",
        whole.trim_end_matches('$')
    ))
}

/// The parts of a pattern between the bars that are in no group or class.
fn alternatives(pattern: &str) -> Vec<&str> {
    let (mut parts, mut start) = (Vec::new(), 0);
    let (mut groups, mut classes) = (0_usize, 0_usize);
    let mut characters = pattern.char_indices().peekable();
    while let Some((at, character)) = characters.next() {
        match character {
            '\\' => drop(characters.next()),
            '[' => {
                classes += 1;
                // The first character of a class stands for itself, even a closing bracket.
                characters.next_if(|(_, next)| *next == '^');
                characters.next_if(|(_, next)| *next == ']');
            }
            ']' => classes = classes.saturating_sub(1),
            _ if classes > 0 => {}
            '(' => groups += 1,
            ')' => groups = groups.saturating_sub(1),
            '|' if groups == 0 => {
                parts.push(&pattern[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&pattern[start..]);
    parts
}

/// A text with which all names of a pattern begin, and one with which they end. Either is empty in doubt.
///
/// They tell most patterns apart without an automaton, of which a file with thousands of entries would need too many.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FixedEnds {
    head: String,
    tail: String,
}

impl FixedEnds {
    pub(super) fn of(pattern: &str) -> Self {
        let has_flags = pattern.matches("(?").count() > pattern.matches("(?:").count();
        if has_flags || alternatives(pattern).len() > 1 {
            return Self::default();
        }
        let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';

        let mut rest = pattern.strip_prefix('^').unwrap_or_default().chars();
        let mut head = String::from_iter(std::iter::from_fn(|| match rest.next()? {
            '\\' => rest.next().filter(|escaped| matches!(escaped, '.' | '-')),
            other => Some(other).filter(|it| is_plain(*it)),
        }));
        // What follows may make the last character optional.
        head.pop();

        let body = pattern.strip_suffix('$').unwrap_or_default();
        let before = body.trim_end_matches(is_plain);
        let tail = if before.ends_with('\\') { "" } else { &body[before.len()..] };
        Self { head, tail: tail.to_owned() }
    }

    /// Whether a name can have these ends and the `other` ones.
    pub(super) fn fit(&self, other: &Self) -> bool {
        (self.head.starts_with(&other.head) || other.head.starts_with(&self.head))
            && (self.tail.ends_with(&other.tail) || other.tail.ends_with(&self.tail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_alternative_has_to_say_where_it_begins() {
        for said in [
            "^orders$",
            ".*",
            ".*orders",
            "^a$|^b$",
            "^(a|b)$",
            "(^a$|^b$)",
            "(?i)^a",
            "^[|]",
            r"^a\|b",
            "(^{n}$)",
        ] {
            assert_eq!(unanchored(said), None, "{said}");
        }
        for (loose, remedy) in [
            ("orders", "'^orders$' for whole names, '^orders' for their beginning, or '.*orders' to keep"),
            ("orders$", "'^orders$' for whole"),
            ("^a$|b", "'^(^a$|b)$'"),
            ("^[](]|b", "matches anywhere"),
            ("^a|", "matches anywhere"),
            ("(^a|b)", "matches anywhere"),
            ("{ns}[._]", "'^{ns}[._]' for their beginning"),
            ("", "write '.*'"),
        ] {
            assert!(unanchored(loose).unwrap().contains(remedy), "{loose}");
        }
    }

    #[test]
    fn only_what_every_name_has_is_a_fixed_end() {
        for (pattern, head, tail) in [
            (r"^team7\.{n}-dlq$", "team7", "-dlq"),
            (r"^shops?\.", "shop", ""),
            (r"^{n}\.jobs$", "", "jobs"),
            (r"^ab$|^cd$", "", ""),
            (r"^(?i)ab$", "", ""),
            (r".*a\d$", "", ""),
            (r"^ab.cd", "a", ""),
        ] {
            assert_eq!(
                FixedEnds::of(pattern),
                FixedEnds { head: head.into(), tail: tail.into() },
                "{pattern}"
            );
        }
    }
}
