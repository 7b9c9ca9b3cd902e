//! Which errors count as the same. Pure.
//!
//! Numbers are mostly ids and times, so they are left out. An HTTP status stays, and is told from an id by the words beside it.
//! In doubt, two groups are better than a redrive that takes too much.

use bruit_pull::headline;

/// After a word with one of these ends, any number of three digits is a status.
const NAMES: [&str; 3] = ["status", "code", "http"];
/// After these, one that servers use for errors is.
const HINTS: [&str; 13] = [
    "error",
    "exception",
    "failed",
    "response",
    "responded",
    "returned",
    "replied",
    "answered",
    "said",
    "received",
    "got",
    "with",
    "unexpected",
];
/// These may stand in between, as in "the status was 503".
const FILLERS: [&str; 5] = ["", "a", "is", "of", "was"];

/// What the errors of a group have in common: their [`headline`] without its numbers, except for HTTP statuses.
pub fn error_kind(text: &str) -> String {
    let line = headline(text);
    let (mut kind, mut rest) = (String::new(), line.as_str());
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let (words, digits) = rest.split_at(start);
        let (number, after) = digits.split_at(digits.bytes().take_while(u8::is_ascii_digit).count());
        kind += words;
        if is_status(&line[..line.len() - digits.len()], number, after) {
            kind += number;
        }
        rest = after;
    }
    kind + rest
}

fn is_status(before: &str, number: &str, after: &str) -> bool {
    let goes_on = after.trim_start_matches(['.', '-']).starts_with(char::is_alphanumeric);
    if number.len() != 3 || goes_on || before.ends_with(['.', '/']) {
        return false;
    }

    let before = before.to_lowercase();
    // Another number ends the search, except for the version in `HTTP/1.1`.
    let mut words = before.rsplit(|c: char| !c.is_alphanumeric());
    let word =
        words.find(|word| !FILLERS.contains(word) && !["0", "1", "2"].contains(word)).unwrap_or_default();
    if before.is_empty() || NAMES.iter().any(|name| word.ends_with(name)) {
        return true;
    }

    let is_usual = matches!(number.parse::<u16>(), Ok(400..=431 | 451 | 499..=511 | 520..=530));
    let is_set_off = [": ", "> ", "- ", "(", "["].iter().any(|mark| before.ends_with(mark));
    let has_phrase = after.strip_prefix(' ').is_some_and(|next| next.starts_with(char::is_uppercase));
    is_usual && (is_set_off || has_phrase || HINTS.iter().any(|hint| word.ends_with(hint)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tells_apart(form: &str) -> bool {
        error_kind(&form.replace('#', "404")) != error_kind(&form.replace('#', "503"))
    }

    #[test]
    fn statuses_count_and_other_numbers_do_not() {
        for form in [
            "# no luck",
            "AxiosError: Request failed with status code #",
            "HTTPError: # Client Error: for url: https://shop.example/7",
            "HTTPError: HTTP Error #: no",
            "HTTPStatusError: Server error '# No' for url",
            "ClientError: An error occurred (#) when calling",
            "HTTP/1.1 #",
            r#"{"statusCode":#}"#,
            "the status was #.",
            "GET /größe -> #",
        ] {
            assert!(tells_apart(form), "{form}");
        }
        for form in [
            "no order #",
            "Error: order # is gone",
            "GET /status/#",
            "error: #ms",
            "code #7",
            "status 500, 7 of #",
            "ü#",
        ] {
            assert!(!tells_apart(form), "{form}");
        }
    }
}
