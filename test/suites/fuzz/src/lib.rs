//! Fuzz targets that are also ordinary unit tests, so they can reach private parsers and can't go
//! stale.
//!
//! A target is a test named `fuzz_NAME` that calls [`check`]. Under `make test` it replays
//! `test/suites/fuzz/corpus/NAME.txt`. `make fuzz` builds the same test with coverage
//! instrumentation and hands it to libFuzzer.
//!
//! A corpus has one input per line, escaped like a Rust byte string, which keeps it in one
//! reviewable file.

#[cfg(feature = "libfuzzer")]
mod libfuzzer;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

/// Calls `target` with every input in the corpus `name`, or with libFuzzer's inputs under
/// `make fuzz`. A target reports a bug by panicking, and returns whether the parser accepted the
/// input.
///
/// # Panics
/// If `target` does, if the corpus is missing or malformed, or if the parser accepts none of it.
pub fn check(name: &str, mut target: impl FnMut(&[u8]) -> bool) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("corpus/{name}.txt"));
    let corpus = std::fs::read_to_string(&path).expect("the target has a corpus");
    let parse = |line| unescape(line).unwrap_or_else(|| panic!("bad escape in {line}"));
    let inputs: Vec<Vec<u8>> = corpus.lines().map(parse).collect();

    #[cfg(feature = "libfuzzer")]
    if libfuzzer::run(&path, &inputs, &mut |input| _ = target(input)) {
        return;
    }
    let mut accepted = false;
    for (line, input) in (1..).zip(&inputs) {
        accepted |= catch_unwind(AssertUnwindSafe(|| target(input)))
            .unwrap_or_else(|_| panic!("{}:{line}: {}", path.display(), input.escape_ascii()));
    }
    assert!(accepted, "no input in {} reaches the target's assertions", path.display());
}

/// The inverse of `<[u8]>::escape_ascii`.
fn unescape(line: &str) -> Option<Vec<u8>> {
    let (mut input, mut bytes) = (Vec::new(), line.bytes());
    while let Some(byte) = bytes.next() {
        if byte != b'\\' {
            input.push(byte);
            continue;
        }
        input.push(match bytes.next()? {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'x' => {
                let digits = [bytes.next()?, bytes.next()?];
                u8::from_str_radix(str::from_utf8(&digits).ok()?, 16).ok()?
            }
            quoted @ (b'\\' | b'\'' | b'"') => quoted,
            _ => return None,
        });
    }
    Some(input)
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_byte_survives_the_corpus_format() {
        let bytes: Vec<u8> = (0..=u8::MAX).collect();
        assert_eq!(super::unescape(&bytes.escape_ascii().to_string()), Some(bytes));
    }
}
