//! Damaged input for the tests of parsers.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// The number of inputs for each parser, unless `DLOCK_TEST_INPUTS` names another one for a longer search.
const INPUTS: u64 = 2000;

/// Bytes that have a meaning for one of the parsers, and bytes that are rare in text.
const SPECIAL: &[u8] = b"\0\t\n\r \"#$%&'*+,-./09:;<=>?@[\\]{|}~\x7f\x80\xc3\xff";

/// Random numbers from a seed that is not zero (xorshift, Marsaglia 2003).
struct Random(u64);

impl Random {
    /// Returns a number below `limit`, which must not be zero.
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 >> 16).unwrap_or_default() % limit
    }

    fn range(&mut self, length: usize) -> std::ops::Range<usize> {
        let start = self.below(length + 1);
        start..start + self.below((length - start).min(16) + 1)
    }

    /// Makes one change to `bytes`.
    fn damage(&mut self, bytes: &mut Vec<u8>, samples: &[&[u8]]) {
        let range = self.range(bytes.len());
        match self.below(6) {
            0 => drop(bytes.drain(range)),
            1 => {
                let part = bytes[range.clone()].repeat(1 + self.below(40));
                bytes.splice(range.end..range.end, part);
            }
            2 => {
                let special = SPECIAL[self.below(SPECIAL.len())];
                bytes.splice(range.start..range.start, [special]);
            }
            3 => {
                let other = samples[self.below(samples.len())];
                let part = other[self.range(other.len())].to_vec();
                bytes.splice(range, part);
            }
            4 => {
                let number =
                    ["0", "-1", "4294967296", "18446744073709551615", "99999999999999999999999"][self.below(5)];
                bytes.splice(range, number.bytes());
            }
            _ => {
                if let Some(byte) = bytes.get_mut(range.start) {
                    *byte ^= 1 << self.below(8);
                }
            }
        }
    }
}

/// Calls `parse` with the samples and with damaged copies of them. If it panics, the test shows the input.
#[expect(clippy::print_stderr, reason = "the input is needed to repeat the failure")]
pub(crate) fn check(samples: &[&[u8]], mut parse: impl FnMut(&[u8])) {
    let inputs = std::env::var("DLOCK_TEST_INPUTS").ok().and_then(|inputs| inputs.parse().ok()).unwrap_or(INPUTS);
    let mut random = Random(0x9e37_79b9_7f4a_7c15 ^ harness::seed());
    let damaged = (0..inputs).map(|_| {
        let mut bytes = samples[random.below(samples.len())].to_vec();
        (0..=random.below(4)).for_each(|_| random.damage(&mut bytes, samples));
        bytes
    });
    for input in samples.iter().map(|sample| sample.to_vec()).chain(damaged) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| parse(&input))) {
            eprintln!("the parser fails with this input: b\"{}\"", input.escape_ascii());
            resume_unwind(panic);
        }
    }
}

/// Like [`check`], for a parser of text.
pub(crate) fn check_text(samples: &[&str], mut parse: impl FnMut(&str)) {
    let samples: Vec<&[u8]> = samples.iter().map(|sample| sample.as_bytes()).collect();
    check(&samples, |input| parse(&String::from_utf8_lossy(input)));
}
