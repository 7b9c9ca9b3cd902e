//! Fills the placeholders of a pattern so that no queue belongs to two names. Pure.
//!
//! | pattern | names that would share a queue | remedy |
//! |---|---|---|
//! | `^{name}` | any two of which one begins with the other | the pattern is [`delimited`] for all |
//! | `^{name}[._]` | `shop` and `shop.js` | the longer name, which [`contains_rival`], gets nothing from it |
//! | `^{name}$` and `^{name}-dlq$` | `shop` and `shop-dlq` | the same, for the patterns that are [`neighbours`] |
//!
//! What a pattern matches whatever the name, as `news` in `^(news|{name})$`, is shared on purpose.

use bruit_wire::auth::overlap;

/// What a placeholder matches: only characters of topic names, so that a subject cannot bring an expression of its own.
pub(super) const NAME: &str = "[A-Za-z0-9._-]+";
/// An expression that matches nothing.
const NOTHING: &str = "(?:$.)";
/// A name that is nobody's.
const STRANGER: &str = "q0zq";
/// What follows a name that nothing else ends.
const END: &str = "(?:$|[._#])";
/// What stands between two [`neighbours`].
const BETWEEN: &str = ")|(?:";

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

fn put(text: &str, name: &str, expression: &str) -> String {
    text.replace(&format!("{{{name}}}"), expression)
}

fn put_all(text: &str, expression: &str) -> String {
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

/// Those `others` of an entry's patterns that are meant for other queues than `pattern`, as one expression.
///
/// Two patterns that overlap for any two names, as `^{name}\.` and `\.{name}$` do, share their queues on purpose.
pub(super) fn neighbours<'a>(pattern: &str, others: impl Iterator<Item = &'a str>) -> Option<String> {
    let (own, shared) = (put_all(pattern, "z"), without_names(pattern));
    let apart =
        others.filter(|other| *other != pattern && !overlap(&own, &put_all(other, STRANGER), &shared));
    apart.map(|other| format!("(?:{other})")).reduce(|all, other| format!("{all}|{other}"))
}

/// Whether another name would get some of the same queues from the pattern's [`neighbours`].
pub(super) fn meets_neighbour(
    pattern: &str,
    neighbours: &str,
    binding: Binding<'_>,
    bindings: &[Binding<'_>],
) -> bool {
    let own = fill(pattern, bindings, regex::escape);
    // As the name `shared` does with `^{name}\.` beside `^shared\.{name}$`.
    let has_everybodys =
        overlap(&own, &put_all(neighbours, STRANGER), &without_names(&format!("{pattern}|{neighbours}")));
    has_everybodys || part_overlaps(pattern, neighbours, binding, bindings)
}

/// Whether a part of what `name` stands for, up to or after a separator, would get some of the same queues.
pub(super) fn contains_rival(pattern: &str, binding: Binding<'_>, bindings: &[Binding<'_>]) -> bool {
    part_overlaps(pattern, pattern, binding, bindings)
}

/// The same, where that part fills the `rivals` pattern.
fn part_overlaps(pattern: &str, rivals: &str, (name, value): Binding<'_>, bindings: &[Binding<'_>]) -> bool {
    let own = fill(pattern, bindings, regex::escape);
    let shared = fill(&put(&format!("(?:{pattern})|{rivals}"), name, NOTHING), bindings, regex::escape);
    let with = |text, part| fill(&put(text, name, &regex::escape(part)), bindings, regex::escape);
    let open = Vec::from_iter(rivals.split(BETWEEN).map(|one| open_behind(one, name))).join(BETWEEN);

    value.match_indices(['.', '_', '-']).any(|(at, _)| {
        let (head, tail) = (&value[..at], &value[at + 1..]);
        let rivals = [(head, with(&open, head)), (tail, with(rivals, tail))];
        rivals.iter().any(|(part, rival)| !part.is_empty() && overlap(&own, rival, &shared))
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
    fn a_name_meets_a_neighbour_only_where_that_is_not_the_patterns_purpose() {
        for (pattern, other, value, expected) in [
            (r"^{n}$", r"^{n}-dlq$", "shop-dlq", true),
            (r"^{n}$", r"^{n}-dlq$", "shop-eu", false),
            (r"^{n}-dlq$", r"^{n}$", "shop", false),
            (r"^{n}\.", r"^shared\.{n}$", "shared", true),
            (r"^{n}\.", r"^shared\.{n}$", "shop", false),
            (r"^shared\.{n}$", r"^{n}\.", "shop", false),
            (r"^{n}\.", r"\.{n}$", "shop-eu", false),
            (r"^replies\.{m}\.{n}$", r"^{m}\.", "my-api", false),
            (r"^{n}\.", r"^(shop\.news|{n}-x)$", "shop", false),
        ] {
            let meets = |others: String| {
                meets_neighbour(pattern, &others, ("n", value), &[("n", value), ("m", "web")])
            };
            let neighbours = neighbours(pattern, [pattern, other].into_iter());
            assert_eq!(neighbours.is_some_and(meets), expected, "{pattern} {other} {value}");
        }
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
