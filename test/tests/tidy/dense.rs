//! Idioms that save a line and cost the reader a second look. Clippy has no lints for them.

use warren_test::tree;

use super::refuse;

const IDIOMS: [&str; 4] = ["|it|", ".filter(|_|", ".for_each(", ".try_for_each("];

#[test]
fn product_has_no_dense_idiom() {
    let mut offences = Vec::new();
    for file in tree::rust_files() {
        let is_product = file.path.contains("/src/") && !file.path.starts_with("test/");
        if !is_product || file.is_test() || file.path.contains("/contract") {
            continue;
        }

        let code = tree::code_only(&file.text);
        for (index, line) in code.lines().enumerate().take(file.lines_before_tests()) {
            // `let (Some(a), Some(b)) = (a, b) else` is fine: it's one condition.
            let pattern =
                line.trim_start().strip_prefix("let (").and_then(|rest| rest.split_once(") = ("));
            let is_parallel_let = pattern.is_some_and(|(names, _)| !names.contains('('));
            if is_parallel_let || IDIOMS.iter().any(|idiom| line.contains(idiom)) {
                offences.push(file.at(index, line.trim()));
            }
        }
    }
    refuse("a line is too dense", "see \"Inside a function\" in docs/STYLE.md", &offences);
}
