//! Runs a target under libFuzzer, as `test/suites/fuzz/run` asks through the environment.
//!
//! The test harness owns `main`, so this uses libFuzzer's library entry point:
//! <https://llvm.org/docs/LibFuzzer.html#using-libfuzzer-as-a-library>

#![expect(unsafe_code, reason = "libFuzzer has a C interface")]

use std::cell::Cell;
use std::ffi::{CString, c_char, c_int};
use std::fs;
use std::path::Path;
use std::ptr::NonNull;

use libfuzzer_sys as _;

type Target<'t> = &'t mut dyn FnMut(&[u8]);

unsafe extern "C" {
    fn LLVMFuzzerRunDriver(
        argc: *mut c_int,
        argv: *mut *mut *mut c_char,
        callback: extern "C" fn(*const u8, usize) -> c_int,
    ) -> c_int;
}

thread_local! {
    /// Points to a [`Target`]. libFuzzer's callback has no argument for it.
    static TARGET: Cell<Option<NonNull<()>>> = const { Cell::new(None) };
}

/// Carries out the command in `WARREN_FUZZ`, and returns whether there was one:
///
/// - `unpack DIRECTORY` writes the corpus as one file per input, the form that libFuzzer reads.
/// - `pack DIRECTORY` replaces the corpus with those files.
/// - Anything else is libFuzzer's command line, including the program name.
pub(crate) fn run(corpus: &Path, inputs: &[Vec<u8>], target: Target<'_>) -> bool {
    let Ok(command) = std::env::var("WARREN_FUZZ") else { return false };
    match command.split_once(' ') {
        Some(("unpack", directory)) => {
            for (index, input) in inputs.iter().enumerate() {
                fs::write(format!("{directory}/seed-{index}"), input).expect(directory);
            }
        }
        Some(("pack", directory)) => {
            let files = fs::read_dir(directory).expect(directory).flatten();
            let inputs = files.map(|file| fs::read(file.path()).expect(directory));
            let mut lines: Vec<_> =
                inputs.map(|input| format!("{}\n", input.escape_ascii())).collect();
            lines.sort();
            fs::write(corpus, lines.concat()).expect("the corpus is writable");
        }
        _ => fuzz(&command, target),
    }
    true
}

fn fuzz(command: &str, mut target: Target<'_>) {
    let words = command.split(' ').map(|word| CString::new(word).expect("no NUL").into_raw());
    let words = words.collect::<Vec<_>>().leak();
    let mut argc = c_int::try_from(words.len()).expect("a short command line");
    TARGET.set(Some(NonNull::from(&mut target).cast()));
    // SAFETY: there are `argc` C strings, and they are never freed.
    let status = unsafe { LLVMFuzzerRunDriver(&mut argc, &mut words.as_mut_ptr(), test_one_input) };
    TARGET.set(None);
    assert_eq!(status, 0, "libFuzzer failed");
}

/// A panic can't unwind out of this function, so it aborts the process, and libFuzzer saves the
/// input.
extern "C" fn test_one_input(data: *const u8, length: usize) -> c_int {
    let target = TARGET.get().expect("libFuzzer calls back on the thread that started it");
    // SAFETY: `fuzz` keeps the target alive and otherwise unused while `TARGET` is set, and
    // libFuzzer passes a non-null buffer of `length` bytes.
    unsafe { target.cast::<Target<'_>>().as_mut()(std::slice::from_raw_parts(data, length)) };
    0
}
