//! How a Rust file is laid out: its first line, its length, its width, and the length of its
//! functions.

use warren_test::tree;

use super::refuse;

const FILE_LINES_MAX: usize = 500;
const FUNCTION_LINES_MAX: usize = 70;
const COLUMNS_MAX: usize = 100;
/// rustfmt doesn't format tables in comments, or the code inside the property test macros.
const UNFORMATTED_COLUMNS_MAX: usize = 120;

#[test]
fn every_file_has_a_module_comment() {
    let offences: Vec<String> = tree::rust_files()
        .into_iter()
        .filter(|file| !file.text.starts_with("//! "))
        .map(|file| file.path)
        .collect();
    refuse("a file does not say what it is", "begin it with a `//!` line", &offences);
}

#[test]
fn files_fit_the_length_limit() {
    let offences: Vec<String> = tree::rust_files()
        .iter()
        .filter(|file| !file.is_test() || file.path.starts_with("test/"))
        .map(|file| (lines_of_code(file), file))
        .filter(|(lines, _)| *lines > FILE_LINES_MAX)
        .map(|(lines, file)| format!("{}: {lines} lines of code before its tests", file.path))
        .collect();
    refuse("a file is longer than 500 lines", "split it by subject, not by size", &offences);
}

/// Comments and blank lines don't count, or the limit would reward leaving them out.
fn lines_of_code(file: &tree::File) -> usize {
    let lines = file.text.lines().take(file.lines_before_tests()).map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with("//")).count()
}

#[test]
fn comments_and_blank_lines_are_not_code() {
    let text = "//! A file.\n\nfn one() {\n    // Why.\n    two(); // Why.\n}\n".to_owned();
    assert_eq!(lines_of_code(&tree::File { path: "one.rs".to_owned(), text }), 3);
}

#[test]
fn lines_fit_the_width_limit() {
    let mut offences = Vec::new();
    for file in tree::rust_files() {
        let (code, before_tests) = (tree::code_only(&file.text), file.lines_before_tests());
        for (index, (line, code)) in file.text.lines().zip(code.lines()).enumerate() {
            let (columns, code_columns) = (line.chars().count(), code.trim_end().chars().count());
            let is_test = file.is_test() || index >= before_tests;
            let is_comment = line.trim_start().starts_with("//");
            let is_table = is_comment && (line.contains(" | ") || line.trim().contains("  "));

            let is_wide = if is_comment && !is_table {
                columns > COLUMNS_MAX
            } else {
                let is_code_wide = code_columns > COLUMNS_MAX && !is_test;
                // Long strings may stay on one line so that they can be grepped.
                (columns > UNFORMATTED_COLUMNS_MAX || is_code_wide) && !line.contains('"')
            };
            if is_wide {
                offences.push(file.at(index, &format!("{columns} columns")));
            }
        }
    }
    refuse("a line is too wide", "code and comments end at column 100", &offences);
}

/// (first line, name, lines of code) of every function with a body.
fn functions(code: &str) -> Vec<(usize, String, usize)> {
    let lines: Vec<&str> = code.lines().collect();
    let mut found = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        let Some(name) = function_name(line) else { continue };
        let (mut depth, mut open, mut count) = (0_usize, false, 0);
        'body: for line in &lines[index..] {
            count += usize::from(!line.trim().is_empty());
            for byte in line.bytes() {
                match byte {
                    // A declaration, or a macro that gets its body as an argument.
                    b';' | b')' if !open && depth == 0 => break 'body,
                    b'[' | b'(' if !open => depth += 1,
                    b']' | b')' if !open => depth -= 1,
                    b'{' => {
                        open = true;
                        depth += 1;
                    }
                    b'}' if open => {
                        depth -= 1;
                        if depth == 0 {
                            found.push((index, name.to_owned(), count));
                            break 'body;
                        }
                    }
                    _ => {}
                }
            }
        }
    }
    found
}

fn function_name(line: &str) -> Option<&str> {
    let at = line.find("fn ")?;
    let head = line[..at].trim();
    let qualifiers = ["pub", "pub(crate)", "pub(super)", "async", "const"];
    let is_item = head.split(' ').all(|word| word.is_empty() || qualifiers.contains(&word));
    is_item.then(|| line[at + 3..].split(['(', '<']).next().unwrap_or_default())
}

#[test]
fn functions_fit_the_length_limit() {
    let mut offences = Vec::new();
    // A test may be one long table of cases.
    for file in tree::rust_files().iter().filter(|file| !file.is_test()) {
        for (index, name, lines) in functions(&tree::code_only(&file.text)) {
            if lines > FUNCTION_LINES_MAX {
                offences.push(file.at(index, &format!("fn {name} has {lines} lines of code")));
            }
        }
    }
    refuse(
        "a function is longer than 70 lines",
        "keep the branches, move straight work out",
        &offences,
    );
}

#[test]
fn functions_are_counted_from_head_to_brace() {
    let code = "trait T {\n    fn none(&self, a: [u8; 2]);\n}\npub async fn two(\n    a: u8,\n) {\n\n    if a { b }\n}\n";
    assert_eq!(functions(code), [(3, "two".to_owned(), 5)]);
}
