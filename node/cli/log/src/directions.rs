//! Unicode's direction controls. With one of them, a name that a client has chosen reverses the rest of its line.

use std::borrow::Cow;

/// Embeddings, overrides and isolates. The marks, such as U+200F, reach no further than a Hebrew letter does.
const fn sets_direction(c: char) -> bool {
    matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Spell out direction controls, like `\u202e`. A JSON document keeps its meaning.
pub fn escape_directions(text: &str) -> Cow<'_, str> {
    if !text.contains(sets_direction) {
        return text.into();
    }

    let mut escaped = String::new();
    for c in text.chars() {
        if sets_direction(c) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            escaped.push(c);
        }
    }
    escaped.into()
}
