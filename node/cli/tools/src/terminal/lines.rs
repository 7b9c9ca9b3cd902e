//! Printing a line. The standard library's macros panic if the reader has gone, as after `| head`, so clippy refuses them here.
//!
//! These are for remarks, whose loss changes nothing. A command's result goes through [`super::table::print`], which reports
//! a full disk.

use std::{fmt, io::Write};

use bruit_log::escape_directions;

use super::advice::pastable;

/// Write a remark, which may quote what others have chosen, or suggest a command.
pub fn write(output: &mut dyn Write, text: fmt::Arguments<'_>) {
    drop(output.write_all(escape_directions(&pastable(&text.to_string())).as_bytes()));
}

/// Like `println!`.
#[macro_export]
macro_rules! say {
    ($($text:tt)*) => {
        $crate::terminal::lines::write(&mut std::io::stdout(), format_args!("{}\n", format_args!($($text)*)))
    };
}

/// Like `eprintln!`.
#[macro_export]
macro_rules! remark {
    ($($text:tt)*) => {
        $crate::begin_remark!("{}\n", format_args!($($text)*))
    };
}

/// Like `eprint!`.
#[macro_export]
macro_rules! begin_remark {
    ($($text:tt)*) => {
        $crate::terminal::lines::write(&mut std::io::stderr(), format_args!($($text)*))
    };
}
