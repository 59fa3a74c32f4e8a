//! Generates the guides' sample output that a real cluster wouldn't repeat, from fixed API
//! responses.

/// Checks the lines that follow the one starting with `anchor` in a guide, up to the next command
/// or the end of the code block. The anchor is a command, or a comment above the block.
/// `UPDATE_EXPECT=1` writes `output` there.
pub fn sample(guide: &str, anchor: &str, output: &str) {
    let path = format!("{}/../../docs/guides/{guide}", env!("CARGO_MANIFEST_DIR"));
    // Several tests may update one guide at once.
    let lock = std::fs::File::open(&path).unwrap();
    lock.lock().unwrap();
    let page = std::io::read_to_string(&lock).unwrap();
    let mut lines: Vec<_> = page.lines().collect();
    let at = lines.iter().position(|line| line.starts_with(anchor)).expect(anchor);
    let start = at + 1 + usize::from(lines[at + 1] == "```text");
    let length = lines[start..].iter().position(|line| line.starts_with(['$', '#', '`'])).unwrap();
    let old: Vec<_> = lines.splice(start..start + length, output.lines()).collect();
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, lines.join("\n") + "\n").unwrap();
    } else {
        assert_eq!(old.join("\n"), output.trim_end(), "update {guide} with UPDATE_EXPECT=1");
    }
}

/// The line of `output` that starts with `key`, marked as an excerpt.
pub fn excerpt(output: &str, key: &str) -> String {
    format!("…\n{}", output.lines().find(|line| line.starts_with(key)).expect(key))
}

#[test]
#[cfg(target_os = "linux")]
fn core_dumps_are_disabled() {
    super::disable_core_dumps();
    assert_eq!(nix::sys::prctl::get_dumpable(), Ok(false));
}
