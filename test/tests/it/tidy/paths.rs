//! Paths in files. The tree builds anywhere, so it names no machine's folders and no package registry. The documents
//! for contributors name files that exist.

use warren_test::tree;

use super::refuse;

/// A short image name means an image of this one registry: a rule of Docker's that its driver has to know, and whoever
/// checks what a node says about an image.
fn is_the_default_registry(file: &tree::File, place: &str) -> bool {
    let knows = ["crates/warren-drivers/src/", "crates/warren-manager/src/images.rs"];
    // Debian's package of Docker has the same name.
    let is_package = file.path == "test/setup";
    place == ["docker", ".io"].concat()
        && (is_package || knows.iter().any(|known| file.path.starts_with(known)))
}

#[test]
fn the_tree_names_no_machine() {
    // Spelt in halves, so that this file does not find itself.
    let places = [
        ["/wo", "rk/"],
        ["/ro", "ot/"],
        ["/ho", "me/"],
        ["crates", ".io"],
        ["docker", ".io"],
        ["gh", "cr.io"],
        ["qu", "ay.io"],
    ];
    let places = places.map(|half| half.concat());
    let mut offences = Vec::new();
    // Cargo itself writes the index it used into the lock file.
    for file in tree::files().iter().filter(|file| file.path != "Cargo.lock") {
        for (index, line) in file.text.lines().enumerate() {
            let place = places.iter().find(|place| line.contains(place.as_str()));
            if let Some(place) = place
                && !is_the_default_registry(file, place)
            {
                offences.push(file.at(index, &format!("names {place}")));
            }
        }
    }
    refuse(
        "a file names a folder of one machine or a registry",
        "use a relative path, a temporary folder, or a name under example.com",
        &offences,
    );
}

#[test]
fn contributors_are_sent_to_files_that_exist() {
    let root = tree::root();
    let is_path = |span: &&str| {
        let folders = ["cmd/", "crates/", "docs/", "proto/", "test/"];
        folders.iter().any(|folder| span.starts_with(folder)) && !span.contains('<')
    };
    let mut offences = Vec::new();
    for file in tree::files() {
        if !["docs/ARCHITECTURE.md", "docs/STYLE.md"].contains(&file.path.as_str()) {
            continue;
        }
        for (index, line) in file.text.lines().enumerate() {
            let paths = line.split('`').skip(1).step_by(2).filter(is_path);
            for path in paths.filter(|path| !root.join(path).exists()) {
                offences.push(file.at(index, &format!("there is no {path}")));
            }
        }
    }
    refuse("a document names a file that does not exist", "name the new path", &offences);
}
