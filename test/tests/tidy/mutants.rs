//! Each mutant in `test/suites/mutants/list` still applies: the text that it replaces occurs
//! exactly once in its file.

use warren_test::tree;

use super::refuse;

#[test]
fn every_mutant_applies() {
    let root = tree::root();
    let list = std::fs::read_to_string(root.join("test/suites/mutants/list")).unwrap();
    let mut offences = Vec::new();
    for mutant in list.split("\n== ").skip(1) {
        let (name, rest) = mutant.split_once(": ").unwrap();
        let mut parts = rest.splitn(3, '\n');
        let (_, file, change) = (parts.next(), parts.next().unwrap(), parts.next().unwrap());
        let (_, change) = change.split_once("<<<<\n").unwrap();
        let (before, _) = change.split_once("\n----\n").unwrap();
        let text = std::fs::read_to_string(root.join(file)).unwrap_or_default();
        let count = text.matches(before).count();
        if count != 1 {
            offences.push(format!("{name}: {file} has it {count} times"));
        }
    }
    refuse(
        "a mutant does not fit the code",
        "write it again in test/suites/mutants/list",
        &offences,
    );
}
