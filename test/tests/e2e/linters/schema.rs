//! The manifest's JSON Schema, checked with the validator and the YAML parser that Python tools
//! use.

use std::process::Command;

use warren_test::tree;

const VALIDATE: &str = r#"
import glob, json, jsonschema, yaml
schema = json.load(open("docs/reference/manifest.schema.json"))
jsonschema.Draft202012Validator.check_schema(schema)
validator = jsonschema.Draft202012Validator(schema)
# Editors read YAML 1.2, in which `on` is a string.
for first in "oOyYnN":
    yaml.SafeLoader.yaml_implicit_resolvers.pop(first, None)
examples = glob.glob("docs/examples/*.yaml")
assert len(examples) >= 10, examples
for example in examples:
    validator.validate(yaml.safe_load(open(example)))
for keys in ["replicaz: 3", "resources: {memroy: 1Gi}", "update: {strategy: magic}", "ports: [{name: http}]"]:
    assert not validator.is_valid(yaml.safe_load("name: web\nimage: x\n" + keys)), keys
"#;

// req: A42
#[test]
fn schema_accepts_every_example_and_refuses_mistakes() {
    let mut python = Command::new("/usr/bin/python3");
    let output = python.args(["-c", VALIDATE]).current_dir(tree::root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
