//! The bytes of a link never change, and no others make a decoder panic.

use proptest::prelude::*;

use super::*;

const ASKS: [Ask; 10] = [
    Ask::Credit { serial: 7, limit: 0x0102_0304_0506_0708, timeout: 60_000 },
    Ask::Finish { first: 9, count: 3 },
    Ask::Requeue { sequence: 10, delay: 1_500 },
    Ask::Touch { sequence: 11, timeout: 60_000 },
    Ask::GiveBack { sequence: 12, how: GiveBack::TimedOut },
    Ask::GiveBack { sequence: 13, how: GiveBack::Unseen },
    Ask::Detach { sequence: 14, left: 60_000 },
    Ask::Confirm { serial: 15 },
    Ask::Age(258),
    Ask::Goodbye,
];
const TELLS: [Tell; 10] = [
    Tell::Opened { tag: 0xabcd },
    Tell::Absent,
    Tell::Messages { count: 2, len: 70 },
    Tell::State { serial: 7, limit: 100, waiting: 5, served: true },
    Tell::Closing,
    Tell::Confirmed { serial: 15 },
    Tell::Unanswered { sequence: 16, attempts: 2 },
    Tell::WhatAge,
    Tell::FinishesMayWait(true),
    Tell::FinishesMayWait(false),
];

fn open() -> Open {
    let text = str::to_owned;
    let (topic, channel) = (text("orders"), text("mail#ephemeral"));
    Open { generation: 3, topic, channel, host: text("a"), region: text(""), zone: text("z1") }
}

#[test]
fn golden_bytes() {
    let asks: Vec<u8> = ASKS.iter().fold(Vec::new(), |mut out, ask| {
        ask.put(&mut out);
        out
    });
    let golden = b"\x01\x07\0\0\0\x08\x07\x06\x05\x04\x03\x02\x01\x60\xea\0\0\
        \x02\x09\0\0\0\0\0\0\0\x03\0\0\0\
        \x03\x0a\0\0\0\0\0\0\0\xdc\x05\0\0\0\0\0\0\
        \x04\x0b\0\0\0\0\0\0\0\x60\xea\0\0\
        \x05\x0c\0\0\0\0\0\0\0\x02\
        \x05\x0d\0\0\0\0\0\0\0\0\
        \x80\x0c\0\x0e\0\0\0\0\0\0\0\x60\xea\0\0\
        \x81\x04\0\x0f\0\0\0\
        \x84\x08\0\x02\x01\0\0\0\0\0\0\x85\0\0";
    assert_eq!(asks, golden);
    let tells: Vec<u8> = TELLS.iter().fold(Vec::new(), |mut out, tell| {
        tell.put(&mut out);
        out
    });
    let golden = b"\x01\xcd\xab\x02\x03\x02\0\0\0\x46\0\0\0\
        \x04\x07\0\0\0\x64\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x01\
        \x80\0\0\x81\x04\0\x0f\0\0\0\
        \x84\x0a\0\x10\0\0\0\0\0\0\0\x02\0\x85\0\0\x87\x01\0\x01\x87\x01\0\0";
    assert_eq!(tells, golden);
    assert_eq!(open().to_bytes(), b"\x03\0\0\0\0\0\0\0\x06orders\x0email#ephemeral\x01a\0\x02z1");
}

#[test]
fn what_was_put_is_read_and_no_prefix_of_it() {
    for ask in ASKS {
        let mut bytes = Vec::new();
        ask.put(&mut bytes);
        assert_eq!(Ask::decode(&bytes), Ok(Some((ask, bytes.len()))));
        (0..bytes.len()).for_each(|cut| assert_eq!(Ask::decode(&bytes[..cut]), Ok(None)));
    }
    for tell in TELLS {
        let mut bytes = Vec::new();
        tell.put(&mut bytes);
        assert_eq!(Tell::decode(&bytes), Ok(Some((tell, bytes.len()))));
        (0..bytes.len()).for_each(|cut| assert_eq!(Tell::decode(&bytes[..cut]), Ok(None)));
    }
    let bytes = open().to_bytes();
    assert_eq!(Open::parse(&bytes), Ok(open()));
    (0..bytes.len()).for_each(|cut| assert_eq!(Open::parse(&bytes[..cut]), Err(InvalidRelay)));
}

#[test]
fn what_newer_nodes_say_is_stepped_over() {
    assert_eq!(Open::parse(&[&open().to_bytes()[..], b"more"].concat()), Ok(open()));
    let later = b"\x80\x03\0abc\x02";
    assert_eq!(Ask::decode(later), Ok(Some((Ask::Later, 6))));
    assert_eq!(Tell::decode(later), Ok(Some((Tell::Later, 6))));
    assert_eq!(Tell::decode(&later[6..]), Ok(Some((Tell::Absent, 1))));
    for cut in 0..6 {
        assert_eq!((Ask::decode(&later[..cut]), Tell::decode(&later[..cut])), (Ok(None), Ok(None)));
    }
    assert_eq!((Ask::decode(&[127]), Tell::decode(&[127])), (Err(InvalidRelay), Err(InvalidRelay)));
}

#[test]
fn what_would_cost_too_much_is_refused_before_it_does() {
    let put = |ask: Ask| {
        let mut bytes = Vec::new();
        ask.put(&mut bytes);
        Ask::decode(&bytes)
    };
    assert_eq!(put(Ask::Finish { first: 0, count: FINISH_MAX + 1 }), Err(InvalidRelay));
    assert_eq!(put(Ask::Finish { first: u64::MAX, count: 1 }), Err(InvalidRelay));
    let mut bytes = Vec::new();
    Tell::Messages { count: 1, len: MESSAGES_MAX + 1 }.put(&mut bytes);
    assert_eq!(Tell::decode(&bytes), Err(InvalidRelay));
    let long = Open { host: "é".repeat(200), ..open() };
    assert_eq!(Open::parse(&long.to_bytes()).map(|open| open.host), Ok("é".repeat(127)));
    assert!(long.to_bytes().len() <= OPEN_MAX);
}

proptest! {
    #[test]
    fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
        if let Ok(Some((ask, taken))) = Ask::decode(&bytes)
            && ask != Ask::Later
        {
            let mut again = Vec::new();
            ask.put(&mut again);
            prop_assert_eq!(&again, &bytes[..taken]);
        }
        if let Ok(Some((tell, taken))) = Tell::decode(&bytes)
            && tell != Tell::Later
        {
            let mut again = Vec::new();
            tell.put(&mut again);
            prop_assert_eq!(&again, &bytes[..taken]);
        }
        if let Ok(open) = Open::parse(&bytes) {
            prop_assert!(bytes.starts_with(&open.to_bytes()));
        }
    }
}
