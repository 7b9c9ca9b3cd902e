use bruit_plans::plan::Mode;

use super::*;
use crate::recipe::Recipe;

#[test]
fn every_seed_draws_a_valid_plan_in_which_no_message_stands_for_several() {
    for (seed, size) in (0..300).zip([Size::Full, Size::Short].into_iter().cycle()) {
        assert_eq!(Recipe::of(size).plan(seed).unwrap().disk_scale(), 1, "seed {seed}");
        let real = Mode::Real { nodes: 3, has_program: false };
        Recipe { hosts: Hosts::Real, ..Recipe::of(size) }.base(seed).plan(real).unwrap();
    }
}

#[test]
fn a_plan_with_another_binary_is_valid_and_takes_no_disk() {
    let binary = std::env::current_exe().unwrap();
    for seed in 0..100 {
        let draft = draw(seed, Size::Full, Hosts::Real, Some(&binary));
        let text = draft.to_string();
        draft.plan(Mode::Real { nodes: 3, has_program: false }).unwrap();
        assert!(text.contains("hosts.n1.binary") && !text.contains("when safe"), "{text}");
        assert!(!text.contains(".home"), "{text}");
    }
}

#[test]
fn forty_short_plans_have_every_kind_of_request_and_client() {
    let all = String::from_iter((1..=40).map(|seed| Recipe::of(Size::Short).base(seed).to_string()));
    let words = "\"n8\",losing,\"0ms clock,then publish,then redrive,then create,over nsq,over sqs,after 1h,.fifo,dedupe,.home,.repeats,.via,.fair,.priority,.concurrency,'.rate = \"2/s,readers,down = \"50";
    words.split(',').for_each(|word| assert!(all.contains(word), "{word}"));
}

#[test]
fn features_meet_on_one_topic() {
    let features =
        ["orders-later'.defer", "max-attempts", "orders'.keep", "'.order", "hold_copies", "\"accept\""];
    let has_all =
        |seed| features.iter().all(|feature| Recipe::of(Size::Full).base(seed).to_string().contains(feature));
    assert!((0..300).any(has_all));
}
