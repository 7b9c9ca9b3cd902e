//! Which modules of a crate import which others, read from its sources.

use std::collections::{BTreeMap, BTreeSet};

use super::tree;

/// A module as its path from the crate's root; the root itself is empty.
pub type Module = Vec<String>;

/// A crate's modules, each with the code that is compiled into the product.
#[derive(Debug)]
pub struct Modules(BTreeMap<Module, String>);

impl Modules {
    /// Read the crate whose sources are in `folder`, following its `mod` lines.
    pub fn of(folder: &str) -> Self {
        let mut modules = Self(BTreeMap::new());
        modules.add(folder, Vec::new(), "lib.rs");
        modules
    }

    fn add(&mut self, folder: &str, module: Module, file: &str) {
        let code: String = tree::code(&tree::text(&format!("{folder}/{file}")))
            .into_iter()
            .map(|(_, line)| line + "\n")
            .collect();
        let names = code.lines().filter_map(|line| line.split("mod ").nth(1)?.strip_suffix(';'));
        for name in names {
            let child: Module = module.iter().cloned().chain([name.to_owned()]).collect();
            let path = child.join("/");
            let file = [format!("{path}.rs"), format!("{path}/mod.rs")];
            let file = file.into_iter().find(|file| tree::root().join(folder).join(file).is_file());
            self.add(folder, child, &file.unwrap_or_else(|| panic!("no file for {folder}/{path}")));
        }
        self.0.insert(module, code);
    }

    /// Every pair of a module and another module that its code names.
    pub fn imports(&self) -> BTreeSet<(Module, Module)> {
        let named = self.0.iter().flat_map(|(module, code)| {
            let named = paths(code).into_iter().map(|path| self.resolve(module, &path));
            named.map(|named| (module.clone(), named))
        });
        named.filter(|(module, named)| module != named).collect()
    }

    /// The module that a path beginning with `crate`, `self` or `super` leads to.
    fn resolve(&self, module: &Module, path: &[&str]) -> Module {
        let mut at = if path.first() == Some(&"crate") { Vec::new() } else { module.clone() };
        for &name in path {
            match name {
                "crate" | "self" => {}
                "super" => drop(at.pop()),
                name => {
                    at.push(name.to_owned());
                    if !self.0.contains_key(&at) {
                        at.pop();
                        return at;
                    }
                }
            }
        }
        at
    }
}

/// Imports that form a cycle between sibling modules. A module and its descendants may import each other.
pub fn circles(imports: &BTreeSet<(Module, Module)>) -> Vec<String> {
    let mut arrows = BTreeSet::new();
    for (from, to) in imports {
        let shared = from.iter().zip(to).take_while(|(one, other)| one == other).count();
        if shared < from.len() && shared < to.len() {
            arrows.insert((from[..=shared].to_vec(), to[..=shared].to_vec()));
        }
    }
    // An import is in no cycle if nothing imports its source, or if its target imports nothing.
    loop {
        let all = arrows.clone();
        arrows.retain(|(from, to)| {
            all.iter().any(|(_, named)| named == from) && all.iter().any(|(naming, _)| naming == to)
        });
        if arrows.len() == all.len() {
            return arrows
                .iter()
                .map(|(from, to)| format!("{} -> {}", from.join("::"), to.join("::")))
                .collect();
        }
    }
}

/// Imports that go against `layers`: all top modules of a crate, from the bottom up. The root is above them, with all that it
/// re-exports.
pub fn upwards(imports: &BTreeSet<(Module, Module)>, layers: &[&str]) -> Vec<String> {
    let height = |module: &Module| {
        let Some(top) = module.first() else { return layers.len() };
        layers.iter().position(|layer| layer == top).unwrap_or_else(|| panic!("{top} is in no layer"))
    };
    let name = |module: &Module| if module.is_empty() { "crate".to_owned() } else { module.join("::") };
    let found = imports.iter().filter(|(from, to)| height(from) < height(to));
    found.map(|(from, to)| format!("{} -> {}", name(from), name(to))).collect()
}

/// The paths in `code` that begin with `crate`, `self` or `super`, one for each name in braces.
fn paths(code: &str) -> Vec<Vec<&str>> {
    let words = words(code);
    let mut found = Vec::new();
    let mut at = 0;
    while at < words.len() {
        let begins = matches!(words[at], "crate" | "self" | "super") && words.get(at + 1) == Some(&"::");
        if begins { at = follow(&words, at, &mut Vec::new(), &mut found) } else { at += 1 }
    }
    found
}

/// Follow a path from `at`, and return the position after it.
fn follow<'a>(
    words: &[&'a str],
    mut at: usize,
    path: &mut Vec<&'a str>,
    found: &mut Vec<Vec<&'a str>>,
) -> usize {
    if words.get(at) == Some(&"{") {
        at += 1;
        while words.get(at).is_some_and(|word| *word != "}") {
            at = match words[at] {
                "," => at + 1,
                // Skip an alias.
                "as" => at + 2,
                _ => follow(words, at, path, found),
            };
        }
        return at + 1;
    }
    let Some(word) = words.get(at) else { return at };
    path.push(word);
    let is_name = |word: &&&str| **word == "{" || word.starts_with(|c: char| c.is_alphabetic() || c == '_');
    if words.get(at + 1) == Some(&"::") && words.get(at + 2).filter(is_name).is_some() {
        at = follow(words, at + 2, path, found);
    } else {
        found.push(path.clone());
        at += 1;
    }
    path.pop();
    at
}

/// Split code into names, `::`, and single other characters, without whitespace.
fn words(code: &str) -> Vec<&str> {
    let mut words = Vec::new();
    let mut rest = code.trim_start();
    while let Some(first) = rest.chars().next() {
        let is_name = |c: char| c.is_alphanumeric() || c == '_';
        let len = match first {
            _ if is_name(first) => rest.find(|c| !is_name(c)).unwrap_or(rest.len()),
            _ if rest.starts_with("::") => 2,
            _ => first.len_utf8(),
        };
        let (word, behind) = rest.split_at(len);
        words.push(word);
        rest = behind.trim_start();
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn module(name: &str) -> Module {
        name.split("::").map(str::to_owned).collect()
    }

    #[test]
    fn every_name_of_a_path_is_found() {
        let code = "use super::{a::{self, B}, c::d as e};\nlet x = crate::f::<u8>(self.g, crate::h::i());";
        let found: Vec<String> = paths(code).iter().map(|path| path.join("::")).collect();
        assert_eq!(found, ["super::a::self", "super::a::B", "super::c::d", "crate::f", "crate::h::i"]);
    }

    #[test]
    fn an_import_from_above_is_found_however_it_is_written() {
        let found = |code: &str| {
            let sources = [("low", ""), ("low::inner", code), ("high", "use crate::low::inner::A;")];
            let modules = Modules(sources.map(|(name, code)| (module(name), code.to_owned())).into());
            upwards(&modules.imports(), &["low", "high"])
        };
        assert_eq!(found("use super::B;"), [""; 0]);
        for code in ["use crate::high::B;", "use super::{super::high, B};", "super::super::high::b();"] {
            assert_eq!(found(code), ["low::inner -> high"], "{code}");
        }
        for code in ["use crate::Exported;", "use super::super::*;"] {
            assert_eq!(found(code), ["low::inner -> crate"], "{code}");
        }
    }

    #[test]
    fn a_circle_is_found_between_neighbours_only() {
        let import = |from, to| (module(from), module(to));
        let straight = [import("a", "b"), import("a", "b::c"), import("b::c", "b"), import("b::d", "b::c")];
        assert_eq!(circles(&straight.clone().into()), [""; 0]);
        let back = straight.into_iter().chain([import("b::c::e", "a")]).collect();
        assert_eq!(circles(&back), ["a -> b", "b -> a"]);
    }
}
