//! Paths in files. The tree must build anywhere, so it names no machine-specific directories or
//! package registries. Files named in the contributor docs must exist.

use warren_test::tree;

use super::refuse;

/// Docker resolves short image names against this registry. The driver has to know that, as does
/// anything that checks what a node reports about an image or which login it needs.
fn is_the_default_registry(file: &tree::File, place: &str) -> bool {
    let knows = [
        "crates/warren-drivers/src/",
        "crates/warren-manager/src/api/images.rs",
        "crates/warren-core/src/objects/registry.rs",
    ];
    // Debian's package of Docker has the same name.
    let is_package = [
        "test/helpers/setup",
        "test/suites/server/build-disk",
        "cmd/warren/packaging/debian/control",
        "cmd/warren/src/commands/node/add/packages.rs",
    ]
    .contains(&file.path.as_str());
    place == ["docker", ".io"].concat()
        && (is_package || knows.iter().any(|known| file.path.starts_with(known)))
}

#[test]
fn tree_has_no_machine_specific_paths() {
    // Split in two so that this file doesn't match itself.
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
        "a file names a directory of one machine or a registry",
        "use a relative path, a temporary directory, or a name under example.com",
        &offences,
    );
}

#[test]
fn contributor_docs_name_existing_files() {
    let root = tree::root();
    let is_path = |span: &&str| {
        let dirs = ["cmd/", "crates/", "docs/", "proto/", "test/"];
        dirs.iter().any(|dir| span.starts_with(dir)) && !span.contains('<')
    };
    let mut offences = Vec::new();
    for file in tree::files() {
        if !["CONTRIBUTING.md", "docs/ARCHITECTURE.md", "docs/STYLE.md"]
            .contains(&file.path.as_str())
        {
            continue;
        }
        // The steps of a release name the files that they create.
        let lines = file.text.lines().take_while(|line| *line != "## Cut a release");
        for (index, line) in lines.enumerate() {
            let paths = line.split('`').skip(1).step_by(2).filter(is_path);
            for path in paths.filter(|path| !root.join(path).exists()) {
                offences.push(file.at(index, &format!("there is no {path}")));
            }
        }
    }
    refuse("a document names a file that does not exist", "name the new path", &offences);
}
