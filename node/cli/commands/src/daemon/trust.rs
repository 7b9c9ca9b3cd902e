//! `--trust` of the servers that are no nodes. As at a node, a flag beats the variable, which beats a file.

use bruit_wire::trust::Trusted;

use crate::{settings::SettingsError, text::plain};

pub(super) const VARIABLE: &str = "BRUIT_TRUST";

/// Read the first list that is not empty.
pub(super) fn of(flags: &[String], in_file: &[String]) -> Result<Option<Trusted>, SettingsError> {
    let variable = std::env::var_os(VARIABLE).unwrap_or_default().to_string_lossy().into_owned();
    let join = |texts: &[String]| Vec::from_iter(texts.iter().map(|text| plain(text))).join(",");
    let places = [("--trust", join(flags)), (VARIABLE, join(&[variable])), ("trust", join(in_file))];

    let Some((name, list)) = places.into_iter().find(|(_, list)| !list.is_empty()) else { return Ok(None) };
    list.parse().map(Some).map_err(|why| SettingsError(vec![format!("{name}: {list:?} {why}")]))
}
