//! Why a job has failed, and what is to become of its message.

use std::{error::Error, fmt, iter::successors, time::Duration};

use bruit_fetch::escaped;
use bruit_wire::human::cut;

/// Most characters of an error to send. They go into the URL.
const ERROR_MAX: usize = 1000;
/// The bytes that a node keeps of an error, and those of its first line by which it groups.
const KEPT: usize = 500;
const HEADLINE: usize = 200;
/// Most causes to follow. They may form a ring.
const CAUSES_MAX: usize = 32;

/// Why a job has failed. `?` converts any error or text into one that is retried. See [`with_causes`] for its sources.
#[derive(Debug)]
pub struct Failure {
    text: String,
    then: Then,
}

#[derive(Debug, Clone, Copy)]
enum Then {
    BackOff,
    Reject,
    Retry(Duration),
    Postpone(Duration),
}

impl Failure {
    /// Make the message a dead letter at once, because no retry can help.
    pub fn reject(why: impl fmt::Display) -> Self {
        Self { then: Then::Reject, ..why.into() }
    }

    /// Retry after this time, in place of the channel's backoff. That uses an attempt.
    ///
    /// Beyond the nodes' `--max-schedule` it is an ordinary failure, whose error says so.
    pub fn retry_after(delay: Duration, why: impl fmt::Display) -> Self {
        Self { then: Then::Retry(delay), ..why.into() }
    }

    /// Retry after this time without using an attempt, as for a rate limit. A restart of the node ends the wait.
    ///
    /// Beyond the nodes' `--max-req-timeout` it is an ordinary failure, whose error says so.
    pub fn postpone(delay: Duration, why: impl fmt::Display) -> Self {
        Self { then: Then::Postpone(delay), ..why.into() }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) const fn is_rejection(&self) -> bool {
        matches!(self.then, Then::Reject)
    }

    /// The parameters of `/nack`.
    pub(crate) fn query(&self) -> String {
        let then = match self.then {
            Then::BackOff => "backoff=true".to_owned(),
            Then::Reject => "dead=true&backoff=true".to_owned(),
            Then::Retry(delay) => format!("delay={}ms", delay.as_millis()),
            Then::Postpone(delay) => format!("unseen=true&delay={}ms", delay.as_millis()),
        };
        format!("{then}&error={}", escaped(&self.text))
    }

    /// What to send instead after a `refusal`, if this has a delay.
    pub(crate) fn without_delay(&self, refusal: &crate::Error) -> Option<Self> {
        let (Then::Retry(delay) | Then::Postpone(delay)) = self.then else { return None };
        Some(format!("a delay of {delay:?} was refused: {}\n{refusal}", self.text).into())
    }
}

impl<E: fmt::Display> From<E> for Failure {
    fn from(error: E) -> Self {
        Self { text: format!("{error:#}").chars().take(ERROR_MAX).collect(), then: Then::BackOff }
    }
}

/// The text of an error with its [sources](Error::source), which most errors do not print. The root cause is on the first line, by
/// which dead letters are grouped.
///
/// ```
/// # use bruit_client::{Failure, Job, with_causes};
/// # fn charge(job: &Job) -> std::io::Result<()> { Ok(()) }
/// async fn bill(job: Job) -> Result<(), Failure> {
///     charge(&job).map_err(with_causes)?;
///     Ok(())
/// }
/// ```
#[must_use]
pub fn with_causes<'a>(error: impl Into<Box<dyn Error + 'a>>) -> String {
    let error = error.into();
    let outer = error.to_string();
    let sources = successors(error.source(), |&cause| cause.source());
    let causes = Vec::from_iter(sources.take(CAUSES_MAX).map(ToString::to_string));
    let Some((root, between)) = causes.split_last() else { return outer };

    // Some errors print their source themselves.
    let outer = outer.strip_suffix(root.as_str()).unwrap_or(&outer).trim_end_matches([':', ' ']);
    let mut text = outer.replace('\n', " ");
    cut(&mut text, HEADLINE.saturating_sub(root.len() + ": ".len()).max(HEADLINE / 3));
    if !text.is_empty() {
        text += ": ";
    }
    text += root;
    text.extend(between.iter().map(|cause| format!("\n  through: {cause}")));
    cut(&mut text, KEPT);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Chain(String, Option<Box<Self>>);

    impl fmt::Display for Chain {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(&self.0)
        }
    }

    impl Error for Chain {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            Some(self.1.as_deref()?)
        }
    }

    fn told(texts: &[&str]) -> String {
        let chain = texts.iter().rfold(None, |cause, text| Some(Box::new(Chain((*text).to_owned(), cause))));
        with_causes(*chain.unwrap())
    }

    #[test]
    fn the_root_cause_is_in_the_headline_once() {
        assert_eq!(told(&["alone"]), "alone");
        assert_eq!(told(&["no bill: refused", "refused"]), "no bill: refused");
        assert_eq!(told(&["no bill", "no request", "refused"]), "no bill: refused\n  through: no request");

        let long = "€\n".repeat(300);
        let text = told(&[&long, &long, "refused"]);
        let headline = text.lines().next().unwrap();
        assert!(
            text.len() <= KEPT && headline.len() <= HEADLINE && headline.ends_with(": refused"),
            "{text}"
        );
    }
}
