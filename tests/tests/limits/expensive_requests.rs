//! HTTP requests that are expensive to answer.

use bruit_tests::Node;

#[test]
fn a_deep_body_is_searched_as_far_as_a_filter_may_go() {
    let (node, nested) = (Node::start(), |depth| "{\"a\":".repeat(depth) + "1" + &"}".repeat(depth));
    node.client().publish_all("t", &[nested(100), nested(10_000)]);
    let tail = |depth: usize| {
        node.http().get(&format!("/mesh/messages?topic=t&last=5&filter={}a%3D1", "a.".repeat(depth - 1)))
    };
    let refused = tail(101);
    assert!(refused.status == 400 && refused.text().contains("at most 100"), "{}", refused.text());
    assert_eq!(tail(100).json()["messages"].as_array().map(Vec::len), Some(1));
}
