//! The text of an application's error: what is kept of it, and which line says what has happened. Pure.

use bruit_wire::human::cut;

/// Longest text that is kept, and longest headline, in bytes.
const TEXT_MAX: usize = 500;
const LINE_MAX: usize = 200;
/// Stands for the middle of a long text. It is indented like the frames of a traceback.
const GAP: &str = "\n  ...\n";
const TRACEBACK: &str = "Traceback (most recent call last):";

/// Both ends of a text, without control characters other than line breaks. Many languages name the cause last.
pub(crate) fn shortened(text: &str) -> String {
    let spaced = text.trim().chars().map(|c| if c == '\t' { ' ' } else { c });
    let mut text: String = spaced.filter(|c| *c == '\n' || !c.is_control()).collect();
    // A long message must not push the name of its exception out.
    if let Some(start) = exception_at(&text) {
        cut(&mut text, TEXT_MAX.max(start + LINE_MAX));
    }
    if text.len() <= TEXT_MAX {
        return text;
    }

    let room = TEXT_MAX - LINE_MAX - GAP.len();
    let end = (text.len() - room..).find_map(|start| text.get(start..)).unwrap_or_default();
    let end = end.split_once('\n').map_or(end, |(_, whole_lines)| whole_lines).to_owned();
    cut(&mut text, LINE_MAX);
    text + GAP + &end
}

/// The first line of a text, or the exception of a Python traceback.
pub fn headline(text: &str) -> String {
    let first_line = |text: &str| text.lines().next().unwrap_or_default().trim().to_owned();
    let mut line = match exception_at(text).zip(text.split_once(TRACEBACK)) {
        // Push writes the HTTP status in front.
        Some((start, (status, _))) => format!("{status}{}", first_line(&text[start..])),
        None => first_line(text),
    };
    cut(&mut line, LINE_MAX);
    line
}

/// Where the exception of a Python traceback begins: at the first line after the last frame that is not indented.
fn exception_at(text: &str) -> Option<usize> {
    text.lines().next().filter(|first| first.ends_with(TRACEBACK))?;
    let last_frame = text.rfind("\n  File \"").max(text.rfind(GAP))?;
    let mut starts = text[last_frame..].match_indices('\n').map(|(at, _)| last_frame + at + 1);
    starts.find(|start| text[*start..].starts_with(|c: char| !c.is_whitespace()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FRAME: &str = "  File \"/srv/shop/billing.py\", line 27, in handle\n    return render(order)\n";

    #[test]
    fn a_traceback_of_any_length_is_named_by_its_last_exception() {
        for frames in 1..20 {
            let one = format!("{TRACEBACK}\n{}", FRAME.repeat(frames));
            let chained = format!("{one}OSError\n\nDuring handling, another exception occurred:\n\n{one}");
            for (start, details) in [&one, &chained].into_iter().flat_map(|it| [(it, 0), (it, 3), (it, 100)])
            {
                let text = format!("{start}ValueError: 2 fields\n{}", "name\n  is missing\n".repeat(details));
                assert_eq!(headline(&shortened(&text)), "ValueError: 2 fields", "{text}");
            }
        }
        assert_eq!(headline(&format!("500 {TRACEBACK}\n{FRAME}KeyError: 'a'")), "500 KeyError: 'a'");
    }

    #[test]
    fn another_text_keeps_both_ends_and_is_named_by_its_first_line() {
        let kept = shortened(&format!(
            "TypeError: no vat\n{}Caused by: timeout",
            "    at bill (a.js:1)\n".repeat(99)
        ));
        assert!(kept.ends_with("\nCaused by: timeout"), "{kept}");
        assert_eq!(headline(&kept), "TypeError: no vat");
    }

    proptest! {
        #[test]
        fn any_text_ends_within_the_limits(text in "(Traceback \\(most recent call last\\):\n  File \")?[a€ \n]{0,600}") {
            prop_assert!(shortened(&text).len() <= TEXT_MAX && headline(&text).len() <= LINE_MAX);
        }
    }
}
