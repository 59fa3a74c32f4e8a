//! Generates the API page: every service, message and enum of the public proto files, with their
//! comments.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    FileDescriptorSet, ServiceDescriptorProto,
};

use super::Page;

/// Files for the communication between and within nodes. Clients must not rely on them.
const INTERNAL: [&str; 3] = [
    "warren/internal/v1/session.proto",
    "warren/internal/v1/raft.proto",
    "warren/internal/v1/data_plane.proto",
];

/// The section about access tokens and limits.
const ACCESS: &str = "
## Log in, and stay within the limits

Clients connect with TLS to port 7400 of a manager. Its certificate is signed by the cluster's own CA and is valid for \
the name `manager.warren.internal`, not for its address, so a client needs the CA certificate and that server name. \
After `warren login`, `warren context export DIRECTORY` writes both, along with an address and your token. The \
[guide](../guides/api.md) uses that directory with Python and grpcurl. \
The server supports reflection.

These metadata matter:

| metadata | meaning |
|---|---|
| `authorization: Bearer WRA-1-…` | the access token, which `warren token create` prints |
| `warren-stale` | read without a leader; the answer says how old it may be (`warren-age-ms`) |

A call above a limit fails with `RESOURCE_EXHAUSTED`, and the message names the limit. One person, program or address \
may make 500 calls a second, with bursts of 1,000 (`calls_per_second` in the settings of managers). At the same time, \
these can be 128 calls, 64 watches, 32 `service logs`, 16 `service exec` and 16 changes of services. A request has 4 \
MiB at most, and 256 connections can come from one address. After 10 invalid tokens, an address may try another one \
every 6 seconds. \
Root on a manager has no limits.
";

/// The section about errors.
const ERRORS: &str = "
## Handle errors

Besides its code and message, an error has the standard details of `google.rpc.Status`. Errors of the transport, such \
as a message that's too large, have none.

| detail | content |
|---|---|
| `ErrorInfo` | The domain is `warren`. The reason is a cause such as `NAME_TAKEN` or `FROZEN`, or else the name of \
the code. The metadata `hint`, if present, says what to do next. |
| `BadRequest` | the path of the invalid field in the request, such as `spec.resources.memory` |
| `RetryInfo` | how long to wait after a rate limit |
| `ResourceInfo` | the service that `ValidateServices` refuses |
";

/// The section about repeated requests.
const REPEATED: &str = "
## Repeat a request safely

If a connection breaks, or a manager fails, a client cannot know whether its change was made. Give each request that \
changes something an id, and repeat the request with the same id until you get an answer. The cluster carries it out \
once. `warren` does this for every command.

- Send the id as metadata `warren-request-id`: a random UUID, or 128 random bits as 32 hexadecimal digits. Create a \
new id for each change.
- Repeat the request after `UNAVAILABLE`, `UNKNOWN`, `DEADLINE_EXCEEDED`, `CANCELLED`, or a broken connection. Any \
manager will do.
- A repeated request gets the result of the first one: the same error, or the same ids, generation and version. Other \
fields show the present state. A token is shown only once: if that answer is lost, create another token.
- An id that was used for another request, or by another caller, is refused with `INVALID_ARGUMENT`.
- The cluster remembers the last 1,024 requests of each caller for 10 minutes. The time stands still while there is no \
leader.
- `Rebalance` can be repeated without an id. `Exec`, `Backup` and `RotateCa` ignore it.

`UNAVAILABLE` from a manager means that nothing was changed. Many gRPC libraries also report it for a connection that \
broke after the request was sent; then the change may have been made.
";

/// Field numbers of the descriptor, which locate the comments.
mod part {
    pub(super) const MESSAGE: i32 = 4;
    pub(super) const ENUM: i32 = 5;
    pub(super) const SERVICE: i32 = 6;
    /// A field of a message, a method of a service or a value of an enum.
    pub(super) const MEMBER: i32 = 2;
    pub(super) const NESTED_MESSAGE: i32 = 3;
    pub(super) const NESTED_ENUM: i32 = 4;
}

/// The comments by the location of the element that they describe.
type Comments = BTreeMap<Vec<i32>, String>;

/// The generated page.
///
/// # Errors
/// The descriptors in the wire crate cannot be read.
pub(super) fn page() -> anyhow::Result<Page> {
    let set = FileDescriptorSet::decode(warren_wire::v1::FILE_DESCRIPTOR_SET)?;
    let mut text = String::from(
        "# API\n\nWritten by `make fix` from `proto/warren/v1`; do not edit.\n\n\
         Every call is gRPC on the node's port, and on its Unix socket for its administrator. The server answers \
         reflection and the standard health service. A call that is not there yet answers `UNIMPLEMENTED` and says \
         why.\n",
    );
    text.push_str(ACCESS);
    text.push_str(ERRORS);
    text.push_str(REPEATED);
    for file in set.file.iter().filter(|file| file.package() == "warren.v1") {
        if !INTERNAL.contains(&file.name()) {
            write_file(&mut text, file);
        }
    }
    Ok(Page { path: "docs/reference/api.md", text })
}

fn comments(file: &FileDescriptorProto) -> Comments {
    let locations = file.source_code_info.iter().flat_map(|info| &info.location);
    locations
        .filter_map(|at| Some((at.path.clone(), at.leading_comments.as_ref()?)))
        .map(|(path, comment)| {
            (path, comment.lines().map(str::trim).collect::<Vec<_>>().join(" ").trim().to_owned())
        })
        .collect()
}

fn write_file(text: &mut String, file: &FileDescriptorProto) {
    let said = comments(file);
    let title = file.name().rsplit('/').next().unwrap_or_default();
    let _ = writeln!(text, "\n## `{title}`");
    for (index, service) in indexed(&file.service) {
        write_service(text, service, &said, &[part::SERVICE, index]);
    }
    for (index, message) in indexed(&file.message_type) {
        write_message(text, message, "", &said, &[part::MESSAGE, index]);
    }
    for (index, kind) in indexed(&file.enum_type) {
        write_enum(text, kind, "", &said, &[part::ENUM, index]);
    }
}

fn indexed<T>(items: &[T]) -> impl Iterator<Item = (i32, &T)> {
    (0..).zip(items)
}

fn write_service(
    text: &mut String,
    service: &ServiceDescriptorProto,
    said: &Comments,
    path: &[i32],
) {
    heading(text, "service", service.name(), said, path);
    text.push_str("| call | takes | gives | |\n|---|---|---|---|\n");
    for (index, method) in indexed(&service.method) {
        let stream = |on: bool| if on { "stream of " } else { "" };
        let _ = writeln!(
            text,
            "| `{}` | {}`{}` | {}`{}` | {} |",
            method.name(),
            stream(method.client_streaming()),
            short(method.input_type()),
            stream(method.server_streaming()),
            short(method.output_type()),
            comment(said, path, index),
        );
    }
}

fn write_message(
    text: &mut String,
    message: &DescriptorProto,
    within: &str,
    said: &Comments,
    path: &[i32],
) {
    let name = format!("{within}{}", message.name());
    heading(text, "message", &name, said, path);
    if message.field.is_empty() {
        text.push_str("No fields.\n");
    } else {
        text.push_str("| | field | type | |\n|---|---|---|---|\n");
    }
    for (index, field) in indexed(&message.field) {
        let kind = field_type(field, message);
        let why = comment(said, path, index);
        let _ = writeln!(text, "| {} | `{}` | {kind} | {why} |", field.number(), field.name());
    }
    let within = format!("{name}.");
    for (index, nested) in indexed(&message.nested_type) {
        if !nested.options.as_ref().is_some_and(|options| options.map_entry()) {
            let path = [path, &[part::NESTED_MESSAGE, index]].concat();
            write_message(text, nested, &within, said, &path);
        }
    }
    for (index, nested) in indexed(&message.enum_type) {
        let path = [path, &[part::NESTED_ENUM, index]].concat();
        write_enum(text, nested, &within, said, &path);
    }
}

fn write_enum(
    text: &mut String,
    kind: &EnumDescriptorProto,
    within: &str,
    said: &Comments,
    path: &[i32],
) {
    heading(text, "enum", &format!("{within}{}", kind.name()), said, path);
    text.push_str("| | value | |\n|---|---|---|\n");
    for (index, value) in indexed(&kind.value) {
        let why = comment(said, path, index);
        let _ = writeln!(text, "| {} | `{}` | {why} |", value.number(), value.name());
    }
}

fn heading(text: &mut String, kind: &str, name: &str, said: &Comments, path: &[i32]) {
    let _ = writeln!(text, "\n### {kind} `{name}`\n");
    if let Some(comment) = said.get(path) {
        let _ = writeln!(text, "{comment}\n");
    }
}

fn comment(said: &Comments, path: &[i32], index: i32) -> String {
    let path = [path, &[part::MEMBER, index]].concat();
    // A `|` would end the table cell.
    said.get(&path).map(|comment| comment.replace('|', "\\|")).unwrap_or_default()
}

fn field_type(field: &FieldDescriptorProto, message: &DescriptorProto) -> String {
    let scalar = format!("{:?}", field.r#type()).to_lowercase();
    let name = match field.r#type() {
        Type::Message | Type::Enum | Type::Group => short(field.type_name()),
        _ => &scalar,
    };
    let entry = message.nested_type.iter().find(|nested| {
        field.type_name().ends_with(&format!(".{}.{}", message.name(), nested.name()))
            && nested.options.as_ref().is_some_and(|options| options.map_entry())
    });
    if let Some([key, value]) = entry.map(|entry| entry.field.as_slice()) {
        return format!("map of {} to {}", field_type(key, message), field_type(value, message));
    }
    match field.label() {
        Label::Repeated => format!("list of `{name}`"),
        _ if field.proto3_optional() => format!("`{name}`, optional"),
        _ if field.oneof_index.is_some() => format!("`{name}`, one of these"),
        _ => format!("`{name}`"),
    }
}

fn short(name: &str) -> &str {
    name.trim_start_matches('.').trim_start_matches("warren.v1.")
}
