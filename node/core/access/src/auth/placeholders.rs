//! Fills the placeholders of a pattern so that no queue belongs to two names. Pure.
//!
//! | pattern | names that would share a queue | remedy |
//! |---|---|---|
//! | `^{name}` | any two of which one begins with the other | the pattern is [`delimited`] for all |
//! | `^{name}[._]` | `shop` and `shop.js` | the longer name, which [`contains_rival`], gets nothing from it |
//! | `^{name}$` and `^{name}-dlq$` | `shop` and `shop-dlq` | the same, for patterns that are [neighbours](super::neighbours) |
//! | `\.{name}\.` | `shop` and `bank`, in `eu.shop.bank.x` | the file is refused |
//!
//! What a pattern matches whatever the name, as `news` in `^(news|{name})$`, is shared on purpose.

use bruit_wire::auth::overlap;

/// What a placeholder matches: only characters of topic names, so that a subject cannot bring an expression of its own.
pub(super) const NAME: &str = "[A-Za-z0-9._-]+";
/// An expression that matches nothing.
pub(super) const NOTHING: &str = "(?:$.)";
/// A name that is nobody's.
pub(super) const STRANGER: &str = "q0zq";
/// What follows a name that nothing else ends.
const END: &str = "(?:$|[._#])";

/// A placeholder's name, and what it stands for.
pub(super) type Binding<'a> = (&'a str, &'a str);

/// The names of the placeholders in a text. Repetitions such as `{2}` are none.
pub(super) fn placeholders(text: &str) -> impl Iterator<Item = &str> {
    let is_name = |name: &&str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphabetic() || c == '_');
    text.split('{').skip(1).filter_map(|rest| Some(rest.split_once('}')?.0)).filter(is_name)
}

pub(super) fn fill(text: &str, bindings: &[Binding<'_>], write: fn(&str) -> String) -> String {
    bindings.iter().fold(text.to_owned(), |text, (name, value)| put(&text, name, &write(value)))
}

pub(super) fn put(text: &str, name: &str, expression: &str) -> String {
    text.replace(&format!("{{{name}}}"), expression)
}

pub(super) fn put_all(text: &str, expression: &str) -> String {
    placeholders(text).fold(text.to_owned(), |text, name| put(&text, name, expression))
}

/// The part of a pattern that no name decides.
pub(super) fn without_names(pattern: &str) -> String {
    put_all(pattern, NOTHING)
}

/// The pattern with a beginning and an end for the placeholder `name`, as far as it lacks them. `None` if it would then match nothing.
pub(super) fn delimited(pattern: &str, name: &str) -> Option<String> {
    let is_loose = |pattern: &String| {
        let with = |value| put_all(&put(pattern, name, value), "x");
        ["z", "qq"].into_iter().any(|other| overlap(&with("q"), &with(other), &with(NOTHING)))
    };
    let between = |before, after| put(pattern, name, &format!("{before}{{{name}}}{after}"));
    let least = [between("", ""), between("", END), between("^", "")].into_iter().find(|it| !is_loose(it));
    let can_match = |pattern: &String| overlap(&put_all(pattern, "x"), "", NOTHING);
    Some(least.unwrap_or_else(|| between("^", END))).filter(can_match)
}

/// Whether a part of what `name` stands for, up to or after a separator, would get some of the same queues.
pub(super) fn contains_rival(pattern: &str, binding: Binding<'_>, bindings: &[Binding<'_>]) -> bool {
    part_overlaps(pattern, pattern, binding, bindings, |_| true)
}

/// The same, where that part fills the `rival` pattern and `counts`. Placeholders that are not bound stand for a stranger's name.
pub(super) fn part_overlaps(
    pattern: &str,
    rival: &str,
    (name, value): Binding<'_>,
    bindings: &[Binding<'_>],
    counts: impl Fn(&str) -> bool,
) -> bool {
    let filled = |text: &str| put_all(&fill(text, bindings, regex::escape), STRANGER);
    let (own, shared) = (filled(pattern), filled(&put(&format!("(?:{pattern})|(?:{rival})"), name, NOTHING)));
    let open = open_behind(rival, name);

    value.match_indices(['.', '_', '-']).any(|(at, _)| {
        [(&value[..at], &*open), (&value[at + 1..], rival)].into_iter().any(|(part, rival)| {
            !part.is_empty()
                && overlap(&own, &filled(&put(rival, name, &regex::escape(part))), &shared)
                && counts(part)
        })
    })
}

/// The pattern with any name for the placeholders behind `name`, since the rest of a long name may become the beginning of those.
fn open_behind(pattern: &str, name: &str) -> String {
    let placeholder = format!("{{{name}}}");
    let Some((before, behind)) = pattern.split_once(&placeholder) else { return pattern.to_owned() };
    let behind = Vec::from_iter(behind.split(&placeholder).map(|part| put_all(part, NAME)));
    format!("{before}{placeholder}{}", behind.join(&placeholder))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loose_placeholder_is_delimited() {
        for tight in [r"^{n}[._]", r"^{n}$", r"^{n}(\..*)?$", r"^(news|{n}\..*)$", r"\.{n}$", r"^{m}\.{n}$"] {
            assert_eq!(delimited(tight, "n").unwrap(), tight);
        }
        assert_eq!(delimited("^{n}.*", "n").unwrap(), format!("^{{n}}{END}.*"));
        assert_eq!(delimited("{n}$", "n").unwrap(), "^{n}$");
        assert_eq!(delimited("{n}", "n").unwrap(), format!("^{{n}}{END}"));
        assert_eq!([r"\.{n}\.", r"^.*\.{n}\..*$"].map(|it| delimited(it, "n")), [None, None]);
    }

    #[test]
    fn a_name_has_a_rival_only_if_it_contains_the_patterns_separator() {
        for (pattern, value, expected) in [
            (r"^{n}[._]", "shop.js", true),
            (r"^{n}[._]", "shop-eu", false),
            (r"^{n}[._]", "shop", false),
            (r"^{n}$", "shop.js", false),
            (r"^{n}\b", "shop-eu", true),
            (r"^{n}-jobs$", "shop-eu", false),
            (r"^{n}-", "shop-eu", true),
            (r"-{n}$", "shop-eu", true),
            (r"^{n}-{m}$", "shop-eu", true),
            (r"^{m}-{n}$", "shop-eu", false),
            (r"^{n}\.{m}$", "shop-eu", false),
            (r"^{m}\.{n}\.", "my-api", false),
            (r"^{m}[._]{n}[._]", "my_api", true),
        ] {
            let bindings = [("n", value), ("m", "web")];
            assert_eq!(contains_rival(pattern, bindings[0], &bindings), expected, "{pattern} {value}");
        }
    }
}
