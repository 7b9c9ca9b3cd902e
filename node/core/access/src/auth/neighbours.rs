//! Keeps two patterns with placeholders from giving one queue to two names, wherever in the file they stand. Pure.
//!
//! Nobody knows which names an issuer will bring. So when a subject comes, each of its patterns is compared with all the others,
//! its *neighbours*. If one of those could give a queue of this name to another, one of the two names has to lose its pattern:
//!
//! | pattern | neighbour | who loses the pattern |
//! |---|---|---|
//! | `^{name}\.` | `^replies\.{name}$` | `replies`, which would have everybody's |
//! | `^{name}$` | `^{name}-dlq$` | `shop-dlq`, which contains the other name |
//! | `^{name}$` | `^ci{name}$` | `cishop`, the longer name |
//! | `^jobs-{name}$` | `^{name}\.` | `shop.js`, whose dot makes it a topic of `jobs-shop` |
//!
//! The same name in two kinds of subject is one owner. Patterns without placeholders are no neighbours: they share on purpose.

use std::collections::BTreeMap;

use bruit_wire::auth::overlap;

use super::{
    anchors::FixedEnds,
    placeholders::{Binding, NAME, STRANGER, fill, part_overlaps, placeholders, put, put_all, without_names},
};

/// The patterns with placeholders of a whole file: those of its topics, or those of its channels.
#[derive(Default)]
pub(super) struct Neighbours(BTreeMap<String, Neighbour>);

struct Neighbour {
    ends: FixedEnds,
    origins: Vec<Origin>,
}

/// An authorization in which a pattern stands.
#[derive(Clone)]
pub(super) struct Origin {
    /// The line and the subject of its entry.
    pub(super) line: usize,
    pub(super) subject: String,
    /// An expression for its topics, with any names.
    pub(super) topics: String,
}

impl Neighbours {
    pub(super) fn add(&mut self, pattern: &str, origin: Origin) {
        let new = || Neighbour { ends: FixedEnds::of(pattern), origins: Vec::new() };
        self.0.entry(pattern.to_owned()).or_insert_with(new).origins.push(origin);
    }

    /// Whether the name in `binding` loses `pattern` to a neighbour whose origin `counts`.
    pub(super) fn take_away(
        &self,
        pattern: &str,
        binding: Binding<'_>,
        bindings: &[Binding<'_>],
        counts: impl Fn(&Origin) -> bool,
    ) -> bool {
        let ends = FixedEnds::of(&fill(pattern, bindings, regex::escape));
        near(self.0.iter(), pattern, &ends)
            .any(|(pair, origins)| pair.is_lost(binding, bindings) && origins.iter().any(&counts))
    }

    /// A neighbour all of whose queues some name would get from `pattern`, and an origin of it that `counts`.
    pub(super) fn within<'a>(
        &'a self,
        pattern: &'a str,
        counts: impl Fn(&Origin) -> bool,
    ) -> Option<(&'a str, &'a Origin)> {
        // Such a neighbour begins as the pattern does. Each entry asks this at each reading of the file, so no others are visited.
        let start = pattern.split('{').next().unwrap_or_default();
        let alike = self.0.range(start.to_owned()..).take_while(|(other, _)| other.starts_with(start));
        near(alike, pattern, &FixedEnds::of(pattern)).find_map(|(pair, origins)| {
            let origin = origins.iter().find(|origin| counts(origin))?;
            (pair.encloses(pair.own, pair.other) && !pair.shares_on_purpose()).then_some((pair.other, origin))
        })
    }
}

/// Those of `all` that are not the `own` pattern, and may have a name with these `ends`.
fn near<'a>(
    all: impl Iterator<Item = (&'a String, &'a Neighbour)>,
    own: &'a str,
    ends: &FixedEnds,
) -> impl Iterator<Item = (Pair<'a>, &'a [Origin])> {
    all.filter(move |(other, it)| it.ends.fit(ends) && *other != own).map(move |(other, it)| {
        (Pair { own, other, shared: without_names(&format!("(?:{own})|(?:{other})")) }, &it.origins[..])
    })
}

/// A subject's pattern, and one of its neighbours.
struct Pair<'a> {
    own: &'a str,
    other: &'a str,
    /// What either matches whatever the name.
    shared: String,
}

impl Pair<'_> {
    fn is_lost(&self, binding: Binding<'_>, bindings: &[Binding<'_>]) -> bool {
        let queues = fill(self.own, bindings, regex::escape);
        let meets = |name| overlap(&queues, &put_all(self.other, name), &self.shared);
        meets(NAME)
            && !self.shares_on_purpose()
            && (meets(STRANGER)
                || self.contains_other_name(binding, bindings)
                || self.yields_to_simpler_name(&queues, binding, bindings))
    }

    /// Whether they overlap for any two names, as `^{name}\.` and `.*\.{name}$` do.
    fn shares_on_purpose(&self) -> bool {
        overlap(&put_all(self.own, "z"), &put_all(self.other, STRANGER), &self.shared)
    }

    /// Whether one name would get from `outer` the queues of `inner`, whatever name fills that.
    fn encloses(&self, outer: &str, inner: &str) -> bool {
        // No placeholder matches `#`, so that name cannot be made of the one in `inner`.
        overlap(&put_all(outer, NAME), &put_all(inner, "#"), &self.shared)
    }

    /// Whether a part of the name would get some of its queues from the neighbour.
    fn contains_other_name(&self, (name, value): Binding<'_>, bindings: &[Binding<'_>]) -> bool {
        // Another entry has its own words for its placeholders, and the part may fill any of them.
        let is_foreign = |it: &&str| bindings.iter().all(|(own, _)| own != it);
        let mut places = placeholders(self.other).filter(|it| *it == name || is_foreign(it));
        places.any(|place| {
            let counts = |part: &str| {
                let is_own = place != name && bindings.iter().any(|(_, own)| *own == part);
                // `ci` itself loses `^{name}\.` beside `^ci\.{name}$`, and so takes nothing from `ci-tools`.
                let of_part = put_all(&put(self.other, place, &regex::escape(part)), STRANGER);
                !is_own && !overlap(&of_part, &put_all(self.own, STRANGER), &self.shared)
            };
            let rival = put(self.other, place, &format!("{{{name}}}"));
            part_overlaps(self.own, &rival, (name, value), bindings, counts)
        })
    }

    /// Whether the neighbour gives some of these `queues` to a name that goes first.
    ///
    /// Names without a dot or underscore go first, and then the shorter ones. So no namespace loses a pattern to a name that
    /// Kubernetes would not allow.
    fn yields_to_simpler_name(
        &self,
        queues: &str,
        (_, value): Binding<'_>,
        bindings: &[Binding<'_>],
    ) -> bool {
        let simpler = match value.contains(['.', '_']) {
            true => format!("(?:[A-Za-z0-9-]+|[A-Za-z0-9._-]{{1,{}}})", value.len()),
            false => format!("[A-Za-z0-9-]{{1,{}}}", value.len()),
        };
        // What the neighbour gives to one of the subject's own names is no loss.
        let mut harmless = self.shared.clone();
        for place in placeholders(self.other) {
            for (_, own) in bindings {
                let of_own = put_all(&put(self.other, place, &regex::escape(own)), NAME);
                harmless.push_str(&format!("|(?:{of_own})"));
            }
        }
        overlap(queues, &put_all(self.other, &simpler), &harmless) && !self.encloses(self.other, self.own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(patterns: impl IntoIterator<Item = impl AsRef<str>>) -> Neighbours {
        let mut neighbours = Neighbours::default();
        for pattern in patterns {
            neighbours
                .add(pattern.as_ref(), Origin { line: 1, subject: String::new(), topics: String::new() });
        }
        neighbours
    }

    #[test]
    fn a_name_loses_a_pattern_only_where_the_overlap_is_not_its_purpose() {
        for (pattern, other, value, expected) in [
            (r"^{n}$", r"^{n}-dlq$", "shop-dlq", true),
            (r"^{n}$", r"^{n}-dlq$", "shop-eu", false),
            (r"^{n}-dlq$", r"^{n}$", "shop", false),
            (r"^{n}-dlq$", r"^{n}$", "my_shop", false),
            (r"^{n}\.", r"^shared\.{n}$", "shared", true),
            (r"^{n}\.", r"^shared\.{n}$", "shop", false),
            (r"^shared\.{n}$", r"^{n}\.", "shop", false),
            (r"^shared\.{n}$", r"^{n}\.", "shared-tools", false),
            (r"^shared\.{n}$", r"^{n}\.", "warehouse", false),
            (r"^{n}\.", r".*\.{n}$", "shop-eu", false),
            (r"^replies\.{m}\.{n}$", r"^{m}\.", "my-api", false),
            (r"^{n}\.", r"^(shop\.news|{n}-x)$", "shop", false),
            (r"^{n}$", r"^ci{n}$", "cishop", true),
            (r"^ci{n}$", r"^{n}$", "shop", false),
            (r"^{n}$", r"^a-{n}-b$", "a-shop-b", true),
            (r"^jobs-{n}$", r"^{n}\.", "shop.js", true),
            (r"^{n}\.", r"^jobs-{n}$", "jobs-shop", false),
            // Another entry has other words for its placeholders.
            (r"^{n}[._]", r"^ci\.{repo}$", "ci", true),
            (r"^{n}[._]", r"^{repo}[._]", "shop-eu", false),
            (r"^{n}\.builds$", r"^{team}[._]", "shop.js", true),
            (r"^{n}\.builds$", r"^{team}[._]", "shop-js", false),
            (r"^{m}\.{n}$", r"^{team}[._]", "web-api", false),
            (r"^{n}[._]", r"^{owner}\.{repo}$", "shop-eu", false),
        ] {
            let bindings = [("n", value), ("m", "web")];
            let is_lost = of([pattern, other]).take_away(pattern, bindings[0], &bindings, |_| true);
            assert_eq!(is_lost, expected, "{pattern} {other} {value}");
        }
    }

    #[test]
    fn the_patterns_of_other_teams_are_not_tried() {
        let neighbours = of((0..1000).flat_map(|n| [format!(r"^t{n}\.{{n}}$"), format!(r"^{{n}}\.q{n}$")]));
        let ends = FixedEnds::of(r"^t700\.web$");
        let tried = near(neighbours.0.iter(), r"^t700\.{n}$", &ends);
        assert_eq!(Vec::from_iter(tried.map(|(pair, _)| pair.other)), [r"^t70\.{n}$", r"^t7\.{n}$"]);
    }
}
