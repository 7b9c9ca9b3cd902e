//! The clause `with`, which says exactly how a fault goes. It is for bruit's own simulation, and not in the manual. Pure.
//!
//! Simulated hosts carry it out. Real ones do the fault without it, and their report says so.
//!
//! | fault | with |
//! |---|---|
//! | `kill`, `power-off` | `operation=17`, or `recoveries=3,40` |
//! | `damage` | `bits=2`, or an [aim](super::aim) |
//! | `destroy` | `lone_oks=excused`, which only changes how losses are counted, on real hosts too |
//! | `replace` | `stranded=excused`, likewise |
//! | `fail-disk` | one of `syncs`, `writes` and `reads`, as `once`, `always` or `30/1000` |
//! | `fill-disk` | `room=4096` |
//! | `slow-disk` | `transfers=10ms` |
//! | `partition` | `only=quic` |
//! | `delay all` | any of `lost=50/1000 doubled=5/1000 damaged=5/1000 longest=1300` |

use std::time::Duration;

use bruit_wire::show_duration;

use super::{Kind, time};

/// The longest datagram on an Ethernet, without the headers of UDP and IP.
const DATAGRAM_MAX: u64 = 1472;

pub(super) const LONE_OKS_EXCUSED: &str = "lone_oks=excused";
pub(super) const STRANDED_EXCUSED: &str = "stranded=excused";

/// How exactly a fault goes. As text it is the whole clause, with a space before it.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Detail {
    /// As the manual has it.
    #[display("")]
    Plain,
    /// The process ends in the middle of this disk operation from now, counted from 1.
    #[display(" with operation={_0}")]
    Operation(u64),
    /// It ends now, and each of the next ones at one of these disk operations of its recovery.
    #[display(" with recoveries={}", Vec::from_iter(_0.iter().map(u64::to_string)).join(","))]
    Recoveries(Vec<u64>),
    /// The process is killed, and this many bits flip anywhere in its files.
    #[display(" with bits={_0}")]
    Bits(u64),
    #[display(" with {}={_1}", ACCESSES.iter().find(|it| it.1 == *_0).map_or("", |it| it.0))]
    Failing(Access, Rate),
    /// This many bytes still fit on the disk.
    #[display(" with room={_0}")]
    Room(u64),
    /// Reads and writes take up to this long, and the fault's `by` is the longest that a sync takes.
    #[display(" with transfers={}", show_duration(*_0))]
    Transfers(Duration),
    /// Gossip and TCP still pass.
    #[display(" with only=quic")]
    QuicOnly,
    /// What happens to a thousand datagrams, and the length above which all are lost.
    #[display(" with lost={lost}/1000 doubled={doubled}/1000 damaged={damaged}/1000 longest={longest}")]
    Datagrams { lost: u64, doubled: u64, damaged: u64, longest: u64 },
}

/// What a disk is asked to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Sync,
    Write,
    Read,
}

/// How often it fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum Rate {
    /// The next time, whenever that is.
    #[display("once")]
    Once,
    #[display("always")]
    Always,
    #[display("{_0}/1000")]
    PerMille(u64),
}

const ACCESSES: [(&str, Access); 3] =
    [("syncs", Access::Sync), ("writes", Access::Write), ("reads", Access::Read)];

impl Detail {
    /// Read the words after `with`. `None` if this `kind` of fault has no such detail.
    pub(super) fn parse(kind: Kind, text: &str) -> Option<Self> {
        if kind == Kind::Delay {
            return datagrams(text);
        }
        let (key, value) = text.split_once('=')?;
        let count = |text: &str| text.parse().ok().filter(|count| (1..=1_000_000).contains(count));
        Some(match (kind, key) {
            (Kind::Kill | Kind::PowerOff, "operation") => Self::Operation(count(value)?),
            (Kind::Kill | Kind::PowerOff, "recoveries") => {
                Self::Recoveries(value.split(',').map(count).collect::<Option<_>>()?)
            }
            (Kind::Damage, "bits") => Self::Bits(count(value)?),
            (Kind::FailDisk, _) => {
                let (_, access) = ACCESSES.into_iter().find(|(name, _)| *name == key)?;
                Self::Failing(access, rate(value)?)
            }
            (Kind::FillDisk, "room") => Self::Room(value.parse::<u32>().ok()?.into()),
            (Kind::SlowDisk, "transfers") => Self::Transfers(time(value).ok()?),
            (Kind::Partition, "only") if value == "quic" => Self::QuicOnly,
            _ => return None,
        })
    }
}

fn rate(text: &str) -> Option<Rate> {
    match text {
        "once" => Some(Rate::Once),
        "always" => Some(Rate::Always),
        _ => per_mille(text).map(Rate::PerMille),
    }
}

fn per_mille(text: &str) -> Option<u64> {
    text.strip_suffix("/1000")?.parse().ok().filter(|times| *times <= 1000)
}

fn datagrams(text: &str) -> Option<Detail> {
    let (mut lost, mut doubled, mut damaged, mut longest) = (0, 0, 0, DATAGRAM_MAX);
    for word in text.split(' ') {
        match word.split_once('=')? {
            ("lost", share) => lost = per_mille(share)?,
            ("doubled", share) => doubled = per_mille(share)?,
            ("damaged", share) => damaged = per_mille(share)?,
            ("longest", bytes) => longest = bytes.parse::<u16>().ok()?.into(),
            _ => return None,
        }
    }
    Some(Detail::Datagrams { lost, doubled, damaged, longest })
}

#[cfg(test)]
mod tests {
    use crate::fault::Fault;

    fn read(line: &str) -> Result<Fault, String> {
        Fault::among(&["a", "b", "c"].map(str::to_owned), line)
    }

    #[test]
    fn each_detail_is_shown_as_it_was_written() {
        for line in [
            "1s kill a for 30ms with operation=17",
            "1s power-off a for 30ms with recoveries=3,40",
            "1s destroy a for 1s with lone_oks=excused",
            "1s replace a,b at a new address with stranded=excused",
            "1s damage b with bits=2",
            "1s damage b with flipped=finished",
            "1s damage b when safe with unreadable=control crash",
            "1s fail-disk a for 0s with syncs=once",
            "1s fail-disk a for 1s with writes=always",
            "1s fail-disk a for 1s with reads=200/1000",
            "1s fill-disk a for 1s with room=0",
            "1s slow-disk a by 500ms for 1s with transfers=10ms",
            "1s partition a,c from b for 1s with only=quic",
            "1s delay all for 1s with lost=250/1000 doubled=0/1000 damaged=7/1000 longest=1300",
        ] {
            assert_eq!(read(line).unwrap().line(), line);
        }
    }

    #[test]
    fn a_detail_that_does_not_fit_its_fault_is_refused() {
        for line in [
            "restart a with operation=1",
            "kill a with operation=0",
            "kill a with recoveries=1,",
            "kill a with",
            "kill a with lone_oks=excused",
            "replace a with lone_oks=excused",
            "destroy a with stranded=excused",
            "kill a with flipped=index",
            "damage a with torn=index",
            "fail-disk a with syncs=1001/1000",
            "fail-disk a with seeks=once",
            "partition a with only=tcp",
            "delay all with lost=5/1000 late=1",
        ] {
            assert!(read(line).unwrap_err().contains("does not take \"with"), "{line}");
        }
        assert!(read("kill a,d").unwrap_err().contains("is called d"));
    }
}
