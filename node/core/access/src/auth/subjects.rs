//! What an entry in the file of tokens allows, and entries that name the subject of a JWT in place of a token. Pure.
//!
//! In a subject, `*` stands for any characters but a colon. A placeholder such as `{namespace}` stands for a name, which then
//! takes its place in the entry's identity and patterns.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_wire::auth::{Authorization, ERRORS, EVENTS, Grant, Pattern, Scope};
use regex::Regex;
use serde::{Deserialize, Deserializer, de};

use super::placeholders::{
    Binding, NAME, contains_rival, delimited, fill, meets_neighbour, neighbours, placeholders, without_names,
};

const SUBJECT_MAX: usize = 512;

/// Why an authorization allows less than was written, and what to write. Refusals and the log quote these.
const LOOSE: &str = "A pattern in --auth-tokens-file would give one queue to two names, so it is narrowed: put ^ before \
                     each placeholder, and $ or a separator such as [._] behind it";
const RIVAL: &str = "A pattern in --auth-tokens-file is withheld, since this subject's name contains its separator, and a \
                     shorter name has the same queues: give the subject an entry without placeholders";
const NEIGHBOUR: &str = "A pattern in --auth-tokens-file is withheld, since another pattern of its entry gives the same \
                         queues to another name: give the subject an entry without placeholders";
const OWN_TOPICS: &str =
    "No placeholder in --auth-tokens-file gives bruit.events or bruit.errors: name them in an entry";

/// What the owner of a token may do, perhaps with placeholders.
#[derive(Debug)]
pub(super) struct Rights {
    pub(super) identity: String,
    pub(super) identity_url: String,
    pub(super) authorizations: Vec<Allowed>,
    pub(super) scopes: Vec<Scope>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Allowed {
    topic: Template,
    /// All channels, if none are named.
    channels: Option<Vec<Template>>,
    #[serde(deserialize_with = "known_permissions")]
    permissions: Vec<String>,
    /// Whether a placeholder has been [`delimited`].
    #[serde(skip)]
    was_loose: bool,
    /// The [`neighbours`] of its topic.
    #[serde(skip)]
    neighbours: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
enum Template {
    Fixed(Pattern),
    WithPlaceholders(String),
}

#[derive(Debug)]
pub(super) struct SubjectEntry {
    subject: Regex,
    ends: Ends,
    rights: Rights,
    /// What is said of each pattern that does not count as it is written.
    pub(super) warnings: Vec<String>,
}

/// What a subject has before the first part that varies, and after the last.
type Ends = (String, String);

/// The entries of a file, which may have one for each of thousands of subjects. Only those whose [`Ends`] fit are tried.
#[derive(Default)]
pub(super) struct Subjects {
    pub(super) entries: Vec<SubjectEntry>,
    /// The places in `entries`.
    by_ends: BTreeMap<Ends, Vec<usize>>,
    lengths: BTreeSet<(usize, usize)>,
}

type Authorize = fn(&Allowed, &[Binding<'_>]) -> Result<Authorization, String>;

/// Refuse a wrong permission while the parser still knows its line.
fn known_permissions<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    const KNOWN: &[&str] = &["publish", "subscribe", "manage"];
    let names = Vec::<String>::deserialize(from)?;
    match names.iter().find(|name| !KNOWN.contains(&name.as_str())) {
        Some(unknown) => Err(de::Error::unknown_variant(unknown, KNOWN)),
        None => Ok(names),
    }
}

impl TryFrom<String> for Template {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        // A placeholder is not valid in a regular expression, so no pattern has both meanings.
        let error = match Pattern::new(&text) {
            Ok(pattern) => return Ok(Self::Fixed(pattern)),
            Err(error) => error.to_string(),
        };
        let has_placeholders = placeholders(&text).next().is_some();
        if has_placeholders && (text.contains("${") || text.contains("{{")) {
            return Err("write a placeholder as {name}, without $ or further braces".to_owned());
        }
        if has_placeholders { Ok(Self::WithPlaceholders(text)) } else { Err(error) }
    }
}

impl Template {
    fn text(&self) -> Option<&str> {
        match self {
            Self::Fixed(_) => None,
            Self::WithPlaceholders(text) => Some(text),
        }
    }

    fn pattern(&self, bindings: &[Binding<'_>]) -> Result<Pattern, String> {
        let text = match self {
            Self::Fixed(pattern) => return Ok(pattern.clone()),
            Self::WithPlaceholders(text) => fill(text, bindings, regex::escape),
        };
        Pattern::new(&text).map_err(|error| match placeholders(&text).next() {
            Some(name) => format!("{{{name}}} is not in this entry's subject"),
            None => error.to_string(),
        })
    }
}

impl Allowed {
    /// The placeholders of the topic. They keep names apart whatever a channel's pattern says.
    fn topic_names(&self) -> Vec<String> {
        self.topic.text().into_iter().flat_map(placeholders).map(str::to_owned).collect()
    }

    /// Delimit its loose placeholders. Return each loose pattern, and what has become of it if anything has.
    fn delimit(&mut self) -> Vec<(String, Option<String>)> {
        let topic_names = self.topic_names();
        let channels = self.channels.iter_mut().flatten().map(|it| (it, &topic_names[..]));
        let mut changes = Vec::new();
        for (template, exempt) in [(&mut self.topic, &[][..])].into_iter().chain(channels) {
            let Template::WithPlaceholders(text) = template else { continue };
            let mut names = placeholders(text).filter(|name| !exempt.iter().any(|it| it == name));
            let tight = names.try_fold(text.clone(), |text, name| delimited(&text, name));
            drop(names);
            match tight {
                Some(tight) if tight == *text => {}
                Some(tight) => changes.push((std::mem::replace(text, tight.clone()), Some(tight))),
                None => changes.push((text.clone(), None)),
            }
        }
        self.was_loose = changes.iter().any(|(_, tight)| tight.is_some());
        changes
    }

    fn as_written(&self, bindings: &[Binding<'_>]) -> Result<Authorization, String> {
        self.with(self.topic.pattern(bindings)?, |channel| channel.pattern(bindings))
    }

    /// With this pattern for the topic, and those that `channel` makes.
    fn with(
        &self,
        topic: Pattern,
        channel: impl FnMut(&Template) -> Result<Pattern, String>,
    ) -> Result<Authorization, String> {
        let channels = match &self.channels {
            Some(channels) => channels.iter().map(channel).collect::<Result<_, _>>()?,
            None => vec![Pattern::new("").map_err(|error| error.to_string())?],
        };
        Authorization::named(topic, channels, &self.permissions)
            .map_err(|name| format!("{name:?} is no permission"))
    }

    /// Without what belongs to another name, or to the nodes.
    fn kept_apart(&self, bindings: &[Binding<'_>]) -> Result<Authorization, String> {
        let mut why = self.was_loose.then_some(LOOSE);
        let mut pattern = |template: &Template, exempt: &[String], neighbours: Option<&str>| {
            // First, since it limits the length of a name.
            let whole = template.pattern(bindings)?;
            let Some(text) = template.text() else { return Ok(whole) };
            let mut decisive = bindings.iter().filter(|(name, _)| {
                placeholders(text).any(|it| it == *name) && !exempt.iter().any(|it| it == name)
            });
            let Some(reason) = decisive.find_map(|&binding| match contains_rival(text, binding, bindings) {
                true => Some(RIVAL),
                false => {
                    neighbours.filter(|it| meets_neighbour(text, it, binding, bindings)).and(Some(NEIGHBOUR))
                }
            }) else {
                return Ok(whole);
            };
            why = Some(reason);
            Pattern::new(&without_names(text)).map_err(|error| error.to_string())
        };

        let (topic, topic_names) =
            (pattern(&self.topic, &[], self.neighbours.as_deref())?, self.topic_names());
        let is_by_name = |own: &&str| {
            let is_written = |text| Pattern::new(&without_names(text)).is_ok_and(|it| it.matches(own));
            topic.matches(own) && self.topic.text().is_some_and(|text| !is_written(text))
        };
        let without = Vec::from_iter([EVENTS, ERRORS].into_iter().filter(is_by_name));

        let authorization = self.with(topic, |channel| pattern(channel, &topic_names, None))?;
        Ok(match if without.is_empty() { why } else { Some(OWN_TOPICS) } {
            Some(why) => authorization.narrowed(without, why),
            None => authorization,
        })
    }
}

impl Rights {
    /// What a token without placeholders allows.
    pub(super) fn grant(&self) -> Result<Grant, String> {
        self.grant_by(&[], Allowed::as_written)
    }

    fn grant_by(&self, bindings: &[Binding<'_>], authorize: Authorize) -> Result<Grant, String> {
        let authorization = |allowed| authorize(allowed, bindings);
        Ok(Grant {
            identity: fill(&self.identity, bindings, str::to_owned),
            identity_url: fill(&self.identity_url, bindings, str::to_owned),
            ttl: Duration::MAX,
            authorizations: self.authorizations.iter().map(authorization).collect::<Result<_, _>>()?,
            scopes: self.scopes.clone(),
        })
    }
}

impl SubjectEntry {
    /// The entry, and a sample of its grants by which two files are compared.
    pub(super) fn new(subject: &str, mut rights: Rights) -> Result<(Self, Grant), String> {
        if !(1..=SUBJECT_MAX).contains(&subject.len()) {
            return Err(format!("a subject has from 1 to {SUBJECT_MAX} bytes"));
        }
        let names = Vec::from_iter(placeholders(subject));
        if let Some(name) = placeholders(&rights.identity).find(|name| !names.contains(name)) {
            return Err(format!("{{{name}}} is not in this entry's subject"));
        }
        if subject.starts_with('^') || subject.contains(":.*") || subject.matches('{').count() != names.len()
        {
            return Err("a subject is no regular expression: write * or {name} for what varies".to_owned());
        }

        let is_loose =
            |it: &Allowed| matches!(&it.topic, Template::WithPlaceholders(text) if text.starts_with('{'));
        if rights.authorizations.iter().any(is_loose) {
            return Err(
                "a topic that begins with a placeholder needs ^ before it, or it matches other teams' topics"
                    .to_owned(),
            );
        }

        let mut expression = regex::escape(subject).replace(r"\*", "[^:]*");
        for name in &names {
            expression = expression.replace(&format!(r"\{{{name}\}}"), &format!("(?<{name}>{NAME})"));
        }
        let matcher = Regex::new(&format!("^{expression}$"))
            .map_err(|_| "a subject can have each placeholder only once".to_owned())?;

        // The sample has the patterns as they are written, as in every release.
        let samples = Vec::from_iter(names.iter().map(|name| (*name, *name)));
        let mut sample = rights.grant_by(&samples, Allowed::as_written)?;
        sample.identity = format!("{subject} {}", rights.identity).trim_end().to_owned();

        let changes = rights.authorizations.iter_mut().flat_map(Allowed::delimit);
        let warning = |(loose, tight)| match tight {
            Some(tight) => format!("'{loose}' counts as '{tight}' for {subject}. {LOOSE}"),
            None => format!(
                "'{loose}' can give one queue to two names of {subject}: begin it with ^ and fixed text"
            ),
        };
        let warnings = changes.map(warning).collect();

        let topics =
            Vec::from_iter(rights.authorizations.iter().filter_map(|it| it.topic.text()).map(str::to_owned));
        for allowed in &mut rights.authorizations {
            allowed.neighbours =
                allowed.topic.text().and_then(|it| neighbours(it, topics.iter().map(String::as_str)));
        }
        Ok((Self { subject: matcher, ends: ends_of(subject), rights, warnings }, sample))
    }

    /// `None` for another subject, and for one whose names make a pattern too long.
    fn grant(&self, subject: &str) -> Option<Grant> {
        let found = self.subject.captures(subject)?;
        let names = self.subject.capture_names().flatten();
        let bindings = Vec::from_iter(names.filter_map(|name| Some((name, found.name(name)?.as_str()))));
        self.rights.grant_by(&bindings, Allowed::kept_apart).ok()
    }
}

fn ends_of(subject: &str) -> Ends {
    let head = subject.split(['*', '{']).next().unwrap_or_default();
    let tail = subject[head.len()..].rsplit(['*', '}']).next().unwrap_or_default();
    (head.to_owned(), tail.to_owned())
}

impl Subjects {
    pub(super) fn add(&mut self, entry: SubjectEntry) {
        let (head, tail) = &entry.ends;
        self.lengths.insert((head.len(), tail.len()));
        self.by_ends.entry(entry.ends.clone()).or_default().push(self.entries.len());
        self.entries.push(entry);
    }

    /// The entries that begin and end as a subject does, in the order of the file.
    fn candidates(&self, subject: &str) -> impl Iterator<Item = &SubjectEntry> {
        let lists = self.lengths.iter().filter_map(|&(head, tail)| {
            let (head, tail) = (subject.get(..head)?, subject.get(subject.len().checked_sub(tail)?..)?);
            self.by_ends.get(&(head.to_owned(), tail.to_owned()))
        });
        BTreeSet::from_iter(lists.flatten()).into_iter().map(|place| &self.entries[*place])
    }

    /// What all entries for a subject allow together. The first identity among them counts, or else the subject.
    pub(super) fn grant_of(&self, subject: &str) -> Option<Grant> {
        let mut grants = self.candidates(subject).filter_map(|entry| entry.grant(subject));
        let mut all = grants.next()?;
        for more in grants {
            if all.identity.is_empty() {
                (all.identity, all.identity_url) = (more.identity, more.identity_url);
            }
            all.authorizations.extend(more.authorizations);
            all.scopes.extend(more.scopes);
        }
        if all.identity.is_empty() {
            subject.clone_into(&mut all.identity);
        }
        Some(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(subject: &str, identity: &str, topic: &str) -> Result<SubjectEntry, String> {
        let allowed = Allowed {
            topic: topic.to_owned().try_into()?,
            channels: None,
            permissions: vec!["publish".into()],
            was_loose: false,
            neighbours: None,
        };
        let rights = Rights {
            identity: identity.into(),
            identity_url: String::new(),
            authorizations: vec![allowed],
            scopes: vec![],
        };
        Ok(SubjectEntry::new(subject, rights)?.0)
    }

    fn subjects(entries: impl IntoIterator<Item = Result<SubjectEntry, String>>) -> Subjects {
        let mut subjects = Subjects::default();
        entries.into_iter().for_each(|entry| subjects.add(entry.unwrap()));
        subjects
    }

    #[test]
    fn the_entries_of_other_subjects_are_not_tried() {
        let forms = ["sa:teamN:{name}", "sa:teamN:appN", "*:appN", "sa:{ns}:appN", "sa:teamN*N"];
        let written = (0..30).flat_map(|n| forms.map(|form| form.replace('N', &n.to_string())));
        let subjects = subjects(written.map(|subject| entry(&subject, "", "^x$")));

        // `sa:team1*1` begins like the subject, and ends otherwise.
        let tried = Vec::from_iter(subjects.candidates("sa:team17:app17").map(|it| it.ends.clone()));
        assert_eq!(tried, forms.map(|form| ends_of(&form.replace('N', "17"))));
        assert_eq!(subjects.candidates("é").count(), 0);
    }

    #[test]
    fn a_subject_gets_what_all_its_entries_allow() {
        let entries = subjects([entry("sa:shop:web", "", "^x{2}$"), entry("sa:{ns}:*", "{ns}", "^{ns}[._]")]);
        let allowed = |subject| {
            let grant = entries.grant_of(subject)?;
            let topics =
                ["xx", "shop.a", "shop-eu.a", "sh.p.a"].into_iter().filter(|it| grant.may_publish(it));
            Some(format!("{}: {}", grant.identity, Vec::from_iter(topics).join(" ")))
        };
        assert_eq!(allowed("sa:shop:web").unwrap(), "shop: xx shop.a");
        assert_eq!(allowed("sa:shop:web2").unwrap(), "shop: shop.a");
        assert_eq!(allowed("sa:shop-eu:web").unwrap(), "shop-eu: shop-eu.a");
        assert_eq!(allowed("sa:sh.p:web").unwrap(), "sh.p: ", "sh.p.a belongs to sh");
        for other in ["sa:.*:web", "sa::web", "sa:shop:a:b", "visa:shop:web", "sa:{ns}:web"] {
            assert_eq!(allowed(other), None, "{other}");
        }
        let nameless = subjects([entry("sa:shop:web", "", "^x{2}$")]);
        assert_eq!(nameless.grant_of("sa:shop:web").unwrap().identity, "sa:shop:web");
    }

    #[test]
    fn a_mistake_is_found_before_any_token_comes() {
        for (subject, identity, topic, expected) in [
            ("sa:{ns}", "", "^{namespace}", "{namespace} is not in"),
            ("sa:{ns}", "{team}", "^{ns}", "{team} is not in"),
            ("sa:{ns}", "", "^{ns}(", "not a usable regular expression"),
            ("sa:{ns}:{ns}", "", "", "only once"),
            ("sa:{ns", "", "", "write * or {name}"),
            ("sa:shop:.*", "", "", "write * or {name}"),
            ("sa:{ns}", "", "^${ns}", "without $"),
            ("sa:{ns}", "", "{ns}[._]", "needs ^"),
            ("", "", "", "from 1 to"),
        ] {
            let problem = entry(subject, identity, topic).unwrap_err();
            assert!(problem.contains(expected), "{subject}: {problem}");
        }
    }
}
