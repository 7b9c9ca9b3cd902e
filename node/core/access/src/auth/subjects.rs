//! What an entry in the file of tokens allows, and entries that name the subject of a JWT in place of a token. Pure.
//!
//! In a subject, `*` stands for any characters but a colon. A placeholder such as `{namespace}` stands for a name, which then
//! takes its place in the entry's identity and patterns.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_wire::auth::{Authorization, ERRORS, EVENTS, Grant, Pattern, Scope, overlap};
use regex::Regex;
use serde::{Deserialize, Deserializer, de};

use super::{
    anchors::unanchored,
    neighbours::{Neighbours, Origin},
    placeholders::{
        Binding, NAME, NOTHING, STRANGER, contains_rival, delimited, fill, placeholders, put_all,
        without_names,
    },
};

const SUBJECT_MAX: usize = 512;

/// Why an authorization allows less than was written, and what to write. Refusals and the log quote these.
const LOOSE: &str = "A pattern in --auth-tokens-file would give one queue to two names, so it is narrowed: put ^ before \
                     each placeholder, and $ or a separator such as [._] behind it";
const RIVAL: &str = "A pattern in --auth-tokens-file is withheld, since this subject's name contains its separator, and a \
                     shorter name has the same queues: give the subject an entry without placeholders";
const NEIGHBOUR: &str = "A pattern in --auth-tokens-file is withheld, since another pattern of that file gives the same \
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
}

#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
enum Template {
    /// With the text that was written.
    Fixed(Pattern, String),
    WithPlaceholders(String),
}

/// What is wrong in an entry, and what to write.
#[derive(Debug)]
pub(super) struct Fault {
    pub(super) place: Place,
    pub(super) problem: String,
}

/// A whole entry, or a part of its authorization with this index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    Entry,
    Topic(usize),
    Channels(usize),
}

impl From<String> for Fault {
    fn from(problem: String) -> Self {
        Self { place: Place::Entry, problem }
    }
}

#[derive(Debug)]
pub(super) struct SubjectEntry {
    line: usize,
    /// The subject as it is written.
    written: String,
    subject: Regex,
    ends: Ends,
    rights: Rights,
    /// What is said of each pattern that does not count as it is written.
    warnings: Vec<String>,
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
    topics: Neighbours,
    channels: Neighbours,
}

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
            Ok(pattern) => return Ok(Self::Fixed(pattern, text)),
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
    fn written(&self) -> &str {
        let (Self::Fixed(_, text) | Self::WithPlaceholders(text)) = self;
        text
    }

    /// Its text, if it has placeholders.
    fn text(&self) -> Option<&str> {
        match self {
            Self::Fixed(..) => None,
            Self::WithPlaceholders(text) => Some(text),
        }
    }

    fn pattern(&self, bindings: &[Binding<'_>]) -> Result<Pattern, String> {
        let text = match self {
            Self::Fixed(pattern, _) => return Ok(pattern.clone()),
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

    /// The patterns of its channels in which a placeholder has to keep names apart, since the topic's does not.
    fn named_channels(&self) -> impl Iterator<Item = &str> {
        let topic_names = self.topic_names();
        let channels = self.channels.iter().flatten().filter_map(Template::text);
        channels.filter(move |text| placeholders(text).any(|name| !topic_names.iter().any(|it| it == name)))
    }

    /// Delimit the loose placeholders of the authorization at `index`. Return each loose pattern with what has become of it, or
    /// else why nothing can.
    fn delimit(&mut self, index: usize) -> Vec<Result<(String, String), Fault>> {
        let topic_names = self.topic_names();
        let channels =
            self.channels.iter_mut().flatten().map(|it| (it, &topic_names[..], Place::Channels(index)));
        let mut changes = Vec::new();
        for (template, exempt, place) in
            [(&mut self.topic, &[][..], Place::Topic(index))].into_iter().chain(channels)
        {
            let Template::WithPlaceholders(text) = template else { continue };
            let mut names = placeholders(text).filter(|name| !exempt.iter().any(|it| it == name));
            let tight = names.try_fold(text.clone(), |text, name| delimited(&text, name));
            drop(names);
            match tight {
                Some(tight) if tight == *text => {}
                Some(tight) => changes.push(Ok((std::mem::replace(text, tight.clone()), tight))),
                None => {
                    let problem = format!(
                        "'{text}' would give one queue to two names: say where the name begins, with ^ and fixed text, or as in \
                         '^[^.]+\\.{{name}}\\.'"
                    );
                    changes.push(Err(Fault { place, problem }));
                }
            }
        }
        self.was_loose = !changes.is_empty();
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

    /// Without what belongs to another name of the `file`, or to the nodes.
    fn kept_apart(
        &self,
        bindings: &[Binding<'_>],
        entry: &SubjectEntry,
        file: &Subjects,
    ) -> Result<Authorization, String> {
        let mut why = self.was_loose.then_some(LOOSE);
        // `topics` is given for a channel, whose neighbours count only in the same topics.
        let mut pattern = |template: &Template, exempt: &[String], topics: Option<&str>| {
            // First, since it limits the length of a name.
            let whole = template.pattern(bindings)?;
            let Some(text) = template.text() else { return Ok(whole) };
            let mut decisive = bindings.iter().filter(|(name, _)| {
                placeholders(text).any(|it| it == *name) && !exempt.iter().any(|it| it == name)
            });
            let neighbours = if topics.is_some() { &file.channels } else { &file.topics };
            let Some(reason) = decisive.find_map(|&(name, value)| {
                if contains_rival(text, (name, value), bindings) {
                    return Some(RIVAL);
                }
                let counts = |origin: &Origin| {
                    entry.fixed_name(name, &origin.subject).as_deref() != Some(value)
                        && topics.is_none_or(|topics| overlap(topics, &origin.topics, NOTHING))
                };
                neighbours.take_away(text, (name, value), bindings, counts).then_some(NEIGHBOUR)
            }) else {
                return Ok(whole);
            };
            why = Some(reason);
            Pattern::new(&without_names(text)).map_err(|error| error.to_string())
        };

        let (topic, topic_names) = (pattern(&self.topic, &[], None)?, self.topic_names());
        let is_by_name = |own: &&str| {
            let is_written = |text| Pattern::new(&without_names(text)).is_ok_and(|it| it.matches(own));
            topic.matches(own) && self.topic.text().is_some_and(|text| !is_written(text))
        };
        let without = Vec::from_iter([EVENTS, ERRORS].into_iter().filter(is_by_name));

        let topics = fill(self.topic.written(), bindings, regex::escape);
        let authorization = self.with(topic, |channel| pattern(channel, &topic_names, Some(&topics)))?;
        Ok(match if without.is_empty() { why } else { Some(OWN_TOPICS) } {
            Some(why) => authorization.narrowed(without, why),
            None => authorization,
        })
    }
}

impl Rights {
    /// The topics that do not say where they begin.
    pub(super) fn unanchored_topics(&self) -> Vec<Fault> {
        let fault = |(index, allowed): (usize, &Allowed)| {
            Some(Fault { place: Place::Topic(index), problem: unanchored(allowed.topic.written())? })
        };
        self.authorizations.iter().enumerate().filter_map(fault).collect()
    }

    /// What a token without placeholders allows.
    pub(super) fn grant(&self) -> Result<Grant, String> {
        self.grant_by(&[], Allowed::as_written)
    }

    fn grant_by(
        &self,
        bindings: &[Binding<'_>],
        authorize: impl Fn(&Allowed, &[Binding<'_>]) -> Result<Authorization, String>,
    ) -> Result<Grant, String> {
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
    /// The entry in this `line`, and a sample of its grants by which two files are compared.
    pub(super) fn new(line: usize, subject: &str, mut rights: Rights) -> Result<(Self, Grant), Vec<Fault>> {
        let (matcher, sample) = Self::read(subject, &rights).map_err(|problem| vec![problem.into()])?;
        let (mut warnings, mut faults) = (Vec::new(), Vec::new());
        for change in rights.authorizations.iter_mut().enumerate().flat_map(|(index, it)| it.delimit(index)) {
            match change {
                Ok((loose, tight)) => {
                    warnings.push(format!("'{loose}' counts as '{tight}' for {subject}. {LOOSE}"))
                }
                Err(fault) => faults.push(fault),
            }
        }
        if !faults.is_empty() {
            return Err(faults);
        }
        let (written, ends) = (subject.to_owned(), ends_of(subject));
        Ok((Self { line, written, subject: matcher, ends, rights, warnings }, sample))
    }

    /// The expression for a subject, and the sample.
    fn read(subject: &str, rights: &Rights) -> Result<(Regex, Grant), String> {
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

        let mut expression = regex::escape(subject).replace(r"\*", "[^:]*");
        for name in &names {
            expression = expression.replace(&format!(r"\{{{name}\}}"), &format!("(?<{name}>{NAME})"));
        }
        let matcher = Regex::new(&format!("^{expression}$"))
            .map_err(|_| "a subject can have each placeholder only once".to_owned())?;

        // The sample has the patterns as they are written.
        let samples = Vec::from_iter(names.iter().map(|name| (*name, *name)));
        let mut sample = rights.grant_by(&samples, Allowed::as_written)?;
        sample.identity = format!("{subject} {}", rights.identity).trim_end().to_owned();
        Ok((matcher, sample))
    }

    /// What the placeholder `name` stands for in all subjects of an `other` entry, if that is always the same.
    ///
    /// Beside `sa:{namespace}:*`, an entry for `sa:shop:{account}` only divides what belongs to `shop`, and takes nothing from it.
    fn fixed_name(&self, name: &str, other: &str) -> Option<String> {
        let example = put_all(other, STRANGER).replace('*', STRANGER);
        let value = self.subject.captures(&example)?.name(name)?.as_str();
        (!value.contains(STRANGER)).then(|| value.to_owned())
    }

    /// `None` for another subject, and for one whose names make a pattern too long.
    fn grant(&self, subject: &str, file: &Subjects) -> Option<Grant> {
        let found = self.subject.captures(subject)?;
        let names = self.subject.capture_names().flatten();
        let bindings = Vec::from_iter(names.filter_map(|name| Some((name, found.name(name)?.as_str()))));
        self.rights.grant_by(&bindings, |allowed, bindings| allowed.kept_apart(bindings, self, file)).ok()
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
        for allowed in &entry.rights.authorizations {
            let topics = put_all(allowed.topic.written(), NAME);
            let origin = Origin { line: entry.line, subject: entry.written.clone(), topics };
            allowed.named_channels().for_each(|channel| self.channels.add(channel, origin.clone()));
            if let Some(topic) = allowed.topic.text() {
                self.topics.add(topic, origin);
            }
        }
        self.entries.push(entry);
    }

    /// What is said of each pattern that does not count as it is written, or not for every name.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for entry in &self.entries {
            warnings.extend(entry.warnings.iter().cloned());
            for topic in entry.rights.authorizations.iter().filter_map(|it| it.topic.text()) {
                let is_of_others = |origin: &Origin| {
                    (origin.line, &origin.subject) != (entry.line, &entry.written)
                        && placeholders(topic).any(|name| entry.fixed_name(name, &origin.subject).is_none())
                };
                warnings.extend(self.topics.within(topic, is_of_others).map(|(inner, origin)| {
                    format!(
                        "'{topic}' in the entry of line {} gives nothing to a name whose topics would include those of '{inner}' in \
                         that of line {}: if that name is in use, give its subject an entry without placeholders",
                        entry.line, origin.line
                    )
                }));
            }
        }
        warnings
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
        let mut grants = self.candidates(subject).filter_map(|entry| entry.grant(subject, self));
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
        };
        let rights = Rights {
            identity: identity.into(),
            identity_url: String::new(),
            authorizations: vec![allowed],
            scopes: vec![],
        };
        SubjectEntry::new(1, subject, rights)
            .map(|(entry, _)| entry)
            .map_err(|faults| faults[0].problem.clone())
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
    fn entries_take_nothing_from_a_name_but_the_queues_of_other_names() {
        let file = subjects([
            entry("sa:{ns}:*", "", "^{ns}[._]"),
            entry("sa:shop:{account}", "", r"^shop\.{account}$"),
            entry("sa:audit:worker", "", r"^shop\.orders$"),
            entry("repo:{name}", "", r"^ci\.{name}$"),
            entry("zone:{name}", "", r"^zone\.[^.]+\.{name}\."),
        ]);
        for (subject, topic, expected) in [
            ("sa:shop:web", "shop.orders", true),
            ("sa:audit:worker", "shop.orders", true),
            ("repo:shop", "ci.shop", true),
            ("repo:ci-tools", "ci.ci-tools", true),
            ("sa:ci:web", "ci.shop", false),
            ("zone:shop", "zone.eu.shop.bank.x", true),
            ("zone:bank", "zone.eu.shop.bank.x", false),
        ] {
            assert_eq!(file.grant_of(subject).unwrap().may_publish(topic), expected, "{subject} {topic}");
        }
        let warnings = file.warnings();
        assert!(warnings.len() == 1 && warnings[0].contains(r"those of '^ci\.{name}$'"), "{warnings:?}");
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
            ("sa:{ns}", "", r".*\.{ns}\.", "one queue to two names"),
            ("", "", "", "from 1 to"),
        ] {
            let problem = entry(subject, identity, topic).unwrap_err();
            assert!(problem.contains(expected), "{subject}: {problem}");
        }
    }
}
