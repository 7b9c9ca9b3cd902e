//! Entries with placeholders give no queue to two names, wherever in the file they stand.

use bruit_tests::{
    Options,
    jwt::{ISSUER, SigningKey, key_set},
    teams::ask,
    wait,
};
use serde_json::json;

const NAMESPACES: &str = r"
{ subject = 'sa:{namespace}:*', authorizations = [{ topic = '^{namespace}[._]', permissions = ['subscribe'] }] },";
const OTHERS: &str = r"
{ subject = 'sa:{namespace}:*', authorizations = [{ topic = '^replies\.{namespace}$', permissions = ['subscribe'] }] },
{ subject = 'repo:{name}', authorizations = [{ topic = '^ci\.{name}$', permissions = ['subscribe'] }] },
{ subject = 'sa:billing:worker', authorizations = [{ topic = '^shop\.orders$', permissions = ['subscribe'] }] },
{ subject = 'sa:replies:own', authorizations = [{ topic = '^replies_', permissions = ['subscribe'] }] },
{ subject = 'sa:{namespace}:*', authorizations = [{ topic = '^news$', channels = ['^{namespace}$'], permissions = ['subscribe'] }] },
{ subject = 'repo:{name}', authorizations = [{ topic = '^news$', channels = ['^ci-{name}$'], permissions = ['subscribe'] }] },
{ subject = 'repo:{name}', authorizations = [{ topic = '^builds$', channels = ['^qa-{name}$'], permissions = ['subscribe'] }] },";

#[test]
fn a_second_entry_gives_no_queue_to_a_second_name() {
    let (folder, key) = (tempfile::tempdir().unwrap(), SigningKey::new("1"));
    let write = |flag: &str, content: String| {
        let (draft, path) = (folder.path().join("draft"), folder.path().join(flag));
        std::fs::write(&draft, content).and_then(|()| std::fs::rename(draft, &path)).unwrap();
        format!("--{flag}={}", path.display())
    };
    let node = Options::new()
        .arg(write("auth-tokens-file", format!("tokens = [{NAMESPACES}]")))
        .arg(write("auth-jwt-keys", key_set(&[&key])))
        .arg(format!("--auth-jwt-issuer={ISSUER}"))
        .arg("--http-auth=all")
        .start();
    let token = |subject: &str| key.token(&json!({ "sub": subject }));
    let pull = |token: &str, topic: &str, channel: &str| {
        ask(node.http(), token, &format!("POST /pull?topic={topic}&channel={channel}&wait=0"), "", "")
    };

    // A token that the node remembers loses the pattern when the file gains its neighbour.
    let known = token("sa:replies:web");
    assert_eq!(pull(&known, "replies.shop", "c").status, 200);
    write("auth-tokens-file", format!("tokens = [{NAMESPACES}{OTHERS}]"));
    wait::until("the file is read again", || pull(&token("sa:shop:web"), "replies.shop", "c").status == 200);
    let refused = pull(&known, "replies.shop", "c");
    let hint = refused.header("x-bruit-hint").unwrap_or_default();
    assert!(refused.status == 403 && hint.contains("an entry without placeholders"), "{refused:?}");

    for (subject, topic, channel, expected) in [
        ("repo:shop", "ci.shop", "c", 200),
        ("repo:ci-tools", "ci.ci-tools", "c", 200),
        ("sa:ci:web", "ci.shop", "c", 403),
        ("sa:shop:web", "shop.orders", "c", 200),
        ("sa:billing:worker", "shop.orders", "c", 200),
        ("sa:replies:own", "replies_jobs", "c", 200),
        ("repo:shop", "news", "ci-shop", 200),
        ("sa:ci-shop:web", "news", "ci-shop", 403),
        // The neighbour of this channel is in another topic.
        ("sa:qa-shop:web", "news", "qa-shop", 200),
    ] {
        assert_eq!(pull(&token(subject), topic, channel).status, expected, "{subject} {topic}/{channel}");
    }
}
