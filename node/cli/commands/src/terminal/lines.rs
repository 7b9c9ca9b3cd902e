//! Printing a line. The standard library's macros panic if the reader has gone, as after `| head`, so clippy refuses them here.
//!
//! These are for remarks, whose loss changes nothing. A command's result goes through [`super::table::print`], which reports
//! a full disk.

/// Like `println!`.
macro_rules! say {
    ($($text:tt)*) => {
        drop(std::io::Write::write_fmt(&mut std::io::stdout(), format_args!("{}\n", format_args!($($text)*))))
    };
}

/// Like `eprintln!`.
macro_rules! remark {
    ($($text:tt)*) => {
        begin_remark!("{}\n", format_args!($($text)*))
    };
}

/// Like `eprint!`.
macro_rules! begin_remark {
    ($($text:tt)*) => {
        drop(std::io::Write::write_fmt(&mut std::io::stderr(), format_args!($($text)*)))
    };
}
