//! The text of an HTML error page. Pure. Proxies and frameworks answer with such pages, and all of them begin with the same line.

/// Elements whose content nobody reads.
const HIDDEN: [&str; 2] = ["style", "script"];
/// Tags that do not end a line.
const INLINE: [&str; 7] = ["a", "b", "i", "em", "strong", "span", "code"];
const ENTITIES: [(&str, &str); 8] = [
    ("&nbsp;", " "),
    ("&lt;", "<"),
    ("&gt;", ">"),
    ("&quot;", "\""),
    ("&#34;", "\""),
    ("&#39;", "'"),
    ("&#x27;", "'"),
    ("&amp;", "&"),
];

/// The lines of a page, beginning with its title. `None` if `body` is no page.
pub(crate) fn text(body: &str) -> Option<String> {
    let start = String::from_iter(body.trim_start().chars().take(16)).to_ascii_lowercase();
    if !start.starts_with("<!doctype html") && !start.starts_with("<html") {
        return None;
    }

    let (mut text, mut hidden) = (String::new(), None);
    for piece in body.split('<').skip(1) {
        let (tag, content) = piece.split_once('>').unwrap_or((piece, ""));
        let name = tag.split_whitespace().next().unwrap_or_default().to_ascii_lowercase();
        hidden = match hidden {
            Some(open) => Some(open).filter(|open| name.strip_prefix('/') != Some(*open)),
            None => HIDDEN.into_iter().find(|element| *element == name),
        };
        if hidden.is_none() {
            text.push(if INLINE.contains(&name.trim_start_matches('/')) { ' ' } else { '\n' });
            text.extend(content.chars().map(|c| if c == '\n' { ' ' } else { c }));
        }
    }
    let text = ENTITIES.into_iter().fold(text, |text, (entity, plain)| text.replace(entity, plain));

    let lines = text.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
    // Express gives every page the title "Error".
    let mut lines = Vec::from_iter(lines.filter(|line| !line.is_empty() && line != "Error"));
    lines.dedup();
    Some(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_begins_with_what_tells_it_from_others() {
        let nginx = "<html>\r\n<head><title>502 Bad Gateway</title></head>\r\n<body>\r\n\
            <center><h1>502 Bad Gateway</h1></center>\r\n<hr><center>nginx</center>\r\n</body>\r\n</html>";
        let express = "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n<title>Error</title>\n\
            </head>\n<body>\n<pre>TypeError: no &#39;id&#39;<br> &nbsp; &nbsp;at pay</pre>\n</body>";
        let styled =
            "<!doctype html><style>a > b {}</style><script>if (a < b) c()</script><p>No <b>such</b>\nuser<";
        for (page, expected) in [
            (nginx, Some("502 Bad Gateway\nnginx")),
            (express, Some("TypeError: no 'id'\nat pay")),
            (styled, Some("No such user")),
            ("<b>unknown</b> currency", None),
        ] {
            assert_eq!(text(page).as_deref(), expected);
        }
    }
}
