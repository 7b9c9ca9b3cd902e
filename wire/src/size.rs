//! Sizes in bytes, as people write them.

use crate::quantity::Quantity;

/// The units in bytes, longest first, each with its names. `10M` is what it is to systemd, Docker and Java.
const UNITS: [(u64, &[&str]); 9] = [
    (1 << 40, &["TiB", "Ti", "T"]),
    (1_000_000_000_000, &["TB"]),
    (1 << 30, &["GiB", "Gi", "G"]),
    (1_000_000_000, &["GB"]),
    (1 << 20, &["MiB", "Mi", "M"]),
    (1_000_000, &["MB"]),
    (1 << 10, &["KiB", "Ki", "K"]),
    (1_000, &["KB"]),
    (1, &["B", "byte", "bytes", ""]),
];

/// Why a text is not a size. The message completes a sentence that begins with the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSize {
    /// The text is not a number and a unit.
    #[error("is not a size: write bytes, or a number and KiB, MiB or GiB, as in 64MiB")]
    Malformed,
    /// The size does not fit into 64 bits.
    #[error("is larger than this machine can count")]
    TooLarge,
}

/// Read a size such as `65536`, `64KiB`, `50GB` or `1.5 GiB`, in bytes.
///
/// # Errors
/// The text is not a size, or the size is too large.
pub fn parse_size(text: &str) -> Result<u64, InvalidSize> {
    let (quantity, rest) = Quantity::take(text).ok_or(InvalidSize::Malformed)?;
    let is_named = |names: &[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(quantity.unit()));
    let unit = UNITS.iter().find(|(_, names)| is_named(names));
    let (scale, _) = unit.filter(|_| rest.is_empty()).ok_or(InvalidSize::Malformed)?;
    // Bytes have no fractions, and in some locales 1.000 means a thousand.
    if *scale == 1 && quantity.is_fractional() {
        return Err(InvalidSize::Malformed);
    }
    quantity.times(*scale).ok_or(InvalidSize::TooLarge)
}

/// Write a size so that [`parse_size`] reads it back.
#[must_use]
pub fn show_size(bytes: u64) -> String {
    // People write the unit that gives the smallest number: 2GB is 1953125KiB, too.
    let whole = |scale: &u64| *scale > 1 && bytes != 0 && bytes.is_multiple_of(*scale);
    let unit = UNITS.iter().find(|(scale, _)| whole(scale));
    unit.map_or_else(
        || bytes.to_string(),
        |(scale, names)| format!("{}{}", bytes / scale, names.first().unwrap_or(&"")),
    )
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select};

    use super::*;

    #[test]
    fn sizes_take_units_of_two_and_of_ten() {
        for (text, expected) in [
            ("0", 0),
            ("4096", 4096),
            ("64KiB", 65_536),
            ("64 mib", 64 << 20),
            ("1MB", 1_000_000),
            ("50GB", 50_000_000_000),
            ("2tb", 2_000_000_000_000),
            ("10M", 10 << 20),
            ("8Gi", 8 << 30),
            ("1.5GiB", 3 << 29),
            ("7B", 7),
            (" 512 bytes ", 512),
        ] {
            assert_eq!(parse_size(text), Ok(expected), "{text}");
            assert_eq!(parse_size(&show_size(expected)), Ok(expected), "{text} shown and read again");
        }
        for text in ["64MiB", "250MiB", "2GB", "1MB", "1000KiB", "1000001", "0"] {
            assert_eq!(show_size(parse_size(text).unwrap()), text);
        }
    }

    #[test]
    fn the_rest_is_refused_with_what_to_write() {
        for text in [
            "",
            "MiB",
            "-1",
            "1XB",
            "1.000",
            "1.5B",
            "1,5GB",
            "1,000,000",
            "1.000.000",
            "1 000",
            "1GiB 5MiB",
            "5d",
        ] {
            assert_eq!(parse_size(text), Err(InvalidSize::Malformed), "{text}");
        }
        for text in ["99999999TiB", "18446744073709551615KB", "99999999999999999999"] {
            assert_eq!(parse_size(text), Err(InvalidSize::TooLarge), "{text}");
        }
    }

    proptest! {
        #[test]
        fn what_was_typed_is_what_is_understood(
            number in 0_u64..1_000_000,
            (scale, names) in select(&UNITS[..]),
            name in any::<prop::sample::Index>(),
            lower in any::<bool>(),
            space in select(&["", " ", "\u{a0}"][..]),
        ) {
            let unit = name.get(names);
            let unit = if lower { unit.to_lowercase() } else { (*unit).to_owned() };
            prop_assert_eq!(parse_size(&format!("{number}{space}{unit}")), Ok(number * scale));
            prop_assert_eq!(parse_size(&show_size(number * scale)), Ok(number * scale));
            if scale > 1 {
                let half = format!("{number}.5{space}{unit}");
                prop_assert_eq!(parse_size(&half), Ok(number * scale + scale / 2), "{}", half);
            }
        }

        #[test]
        fn no_text_causes_a_panic(text in "[0-9.]{0,22}\\PC{0,6}") {
            let _ = parse_size(&text);
        }
    }
}
