//! The routes with one source, filed so that a message is tried only against those that it may take. Pure.
//!
//! An exchange may have thousands, which come and go one by one. Parts are shared, so a copy for one changed route is cheap.

use std::sync::Arc;

use bruit_wire::{SharedMap, nsq::Content};

use super::{Route, When, conditions, globs::Globs};
use crate::{Key, Only, amqp::Bindings};

#[derive(Debug, Default, Clone)]
pub(super) struct Junction {
    all: SharedMap<Arc<str>, Arc<Entry>>,
    always: List,
    otherwise: List,
    /// Those with conditions, by what the first one asks of each key.
    by_key: Vec<(Key, Globs<Arc<Entry>>)>,
    bindings: Bindings<Arc<Entry>>,
}

/// In the order of their names, so that it does not matter in which order a node has heard of them.
type List = Vec<Arc<Entry>>;

#[derive(Debug)]
struct Entry {
    /// The key of its policy.
    name: Arc<str>,
    route: Route,
    conditions: Vec<Only>,
}

impl Junction {
    /// Set the route whose policy has this key, or remove it with `None`.
    pub(super) fn set(&mut self, name: &str, route: Option<Route>) {
        let entry = route.map(|route| {
            let conditions = if let When::Only(text) = &route.when { conditions(text) } else { Vec::new() };
            Arc::new(Entry { name: name.into(), route, conditions })
        });
        let place = |list: &List| list.binary_search_by(|it| (*it.name).cmp(name));
        if let Some(before) = self.all.set(name.into(), entry.clone()) {
            self.edit_lists_of(&before, |list| _ = place(list).map(|at| list.remove(at)));
        }
        if let Some(entry) = entry {
            self.edit_lists_of(&entry, |list| {
                _ = place(list).map_err(|at| list.insert(at, Arc::clone(&entry)))
            });
        }
    }

    /// Change each list in which a route belongs.
    fn edit_lists_of(&mut self, entry: &Entry, change: impl Fn(&mut List)) {
        match &entry.route.when {
            When::Always => change(&mut self.always),
            When::Otherwise => change(&mut self.otherwise),
            When::Bound(binding) => self.bindings.edit(binding, change),
            When::Only(_) => {
                let Some(first) = entry.conditions.first() else { return };
                let at = self.by_key.iter().position(|(key, _)| *key == first.key).unwrap_or_else(|| {
                    self.by_key.push((first.key.clone(), Globs::default()));
                    self.by_key.len() - 1
                });
                for value in &first.values {
                    self.by_key[at].1.edit(value, first.are_patterns, &change);
                }
                self.by_key.retain(|(_, globs)| !globs.is_empty());
            }
        }
    }

    /// The source of its routes. `None` if it has none.
    pub(super) fn source(&self) -> Option<&str> {
        self.routes().next().map(|route| route.source.as_str())
    }

    pub(super) fn routes(&self) -> impl Iterator<Item = &Route> {
        self.all.values().map(|entry| &entry.route)
    }

    pub(super) fn always(&self) -> impl Iterator<Item = &Route> {
        self.always.iter().map(|entry| &entry.route)
    }

    pub(super) fn otherwise(&self) -> impl Iterator<Item = &Route> {
        self.otherwise.iter().map(|entry| &entry.route)
    }

    pub(super) fn has_conditions(&self) -> bool {
        self.all.len() > self.always.len() + self.otherwise.len()
    }

    /// Add the routes with conditions that a message meets.
    pub(super) fn add_fitting<'a>(&'a self, content: Content<'_>, taken: &mut Vec<&'a Route>) {
        if !self.bindings.is_empty() {
            taken.extend(self.bindings.fitting(content.headers).map(|entry| &entry.route));
        }
        for (key, entries) in &self.by_key {
            let Some(value) = key.read(content) else { continue };
            let fitting =
                entries.candidates(&value).filter(|it| it.conditions.iter().all(|it| it.fits(content)));
            taken.extend(fitting.map(|entry| &entry.route));
        }
    }
}
