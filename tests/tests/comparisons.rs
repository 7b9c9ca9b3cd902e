//! Conditions with `<`, `>` and `!=`: what they select in commands, searches and the live tail.

use bruit_tests::Options;

use crate::{cli_mesh::asked, copies::copying, history::said};

#[test]
fn a_date_drops_only_what_is_before_it_however_it_is_typed() {
    let mesh = copying(2, &Options::new());
    said(&mesh[0], &["channel", "create", "t/c"]);
    let days = Vec::from_iter((1..=12).map(|month| format!(r#"{{"day":"2026-{month:02}-01T10:00:00Z"}}"#)));
    mesh[0].http().post_ok("/mpub?topic=t", days.join("\n"));
    let skip = |date: &str, how| asked(&mesh[1], &["skip", "t/c", "--only", &format!("day < {date}"), how]);

    for date in
        ["2026-5-1", "2026-May-01", "2026-05-01T9:45", "2026/05/01", "'2026/05/01'", "2026-05-01T11:00+02:00"]
    {
        let counted = skip(date, "--dry-run");
        assert!(counted.stdout.starts_with("4 messages"), "{date}: {counted:?}");
    }
    assert!(skip("2026-31-05", "--yes").stderr.contains("a date such as 2026-05-01"));
    assert_eq!(skip("2026-5-1", "--yes").code, Some(0));
    mesh[0].wait_for("t", "c", "depth", 8);
}
