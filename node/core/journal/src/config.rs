//! Settings of the journal.

use std::time::Duration;

use bruit_wire::TopicName;

/// What an acknowledged message survives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Durability {
    /// In memory only. For `#ephemeral` topics, and no others.
    Memory,
    /// `OK` once the operating system has the bytes: survives a crash of the process, not a power cut.
    Os,
    /// `OK` once the bytes are synced to disk. The default.
    Fsync,
}

/// The durability of the topics whose names match a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DurabilityRule {
    /// A topic name in which `*` stands for any run of characters.
    pub pattern: String,
    /// The durability of these topics.
    pub durability: Durability,
}

/// Settings of the journal.
#[derive(Debug, Clone)]
pub struct JournalConfig {
    /// The durability of topics that no rule matches.
    pub durability: Durability,
    /// The first rule that matches a topic decides.
    pub rules: Vec<DurabilityRule>,
    /// Size that segment files grow to, bytes; a multiple of 4096. A larger record gets a segment of its own size.
    pub segment_size: u64,
    /// Memory for the most recent messages of all topics, bytes. Older ones are read from the journal.
    pub cache_bytes: usize,
    /// Publishes are refused while the file system has less free space than this, bytes.
    pub min_free_bytes: u64,
    /// Longest time a FIN waits to be written together with others. A crash in the meantime redelivers the
    /// message.
    pub finish_delay: Duration,
}

impl Default for JournalConfig {
    fn default() -> Self {
        Self {
            durability: Durability::Fsync,
            rules: Vec::new(),
            segment_size: 64 * 1024 * 1024,
            cache_bytes: 16 * 1024 * 1024,
            min_free_bytes: 256 * 1024 * 1024,
            finish_delay: Duration::from_millis(10),
        }
    }
}

impl JournalConfig {
    /// The durability of `topic`: memory if it is ephemeral, else that of the first matching rule, else the
    /// node's.
    #[must_use]
    pub fn durability_of(&self, topic: &TopicName) -> Durability {
        if topic.is_ephemeral() {
            return Durability::Memory;
        }
        let rule = self.rules.iter().find(|rule| matches(&rule.pattern, topic.as_str()));
        rule.map_or(self.durability, |rule| rule.durability)
    }
}

/// Whether `name` matches `pattern`, in which `*` stands for any run of characters.
#[must_use]
pub fn matches(pattern: &str, name: &str) -> bool {
    let mut parts = pattern.split('*');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = name.strip_prefix(first) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    for part in parts {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_run_of_characters() {
        for (pattern, name, expected) in [
            ("a", "a", true),
            ("a", "ab", false),
            ("a*", "ab", true),
            ("*", "", true),
            ("*b", "ab", true),
            ("a*c*e", "abcde", true),
            ("a*c*e", "abde", false),
            ("ab*ba", "aba", false),
        ] {
            assert_eq!(matches(pattern, name), expected, "{pattern} {name}");
        }
    }
}
