//! Parsers for flag values: `KEY=VALUE`, `8080/udp`, `type=bind,source=…`, durations, command
//! lines.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;
use warren_core::spec::{LabelKey, Mount, MountKind, Port, PortName, Probe, Protocol, VolumeName};
use warren_core::units::{Bytes, Span};

/// Parses one of an enum's variants, and lists them in the help.
pub fn word<T>() -> impl TypedValueParser<Value = T>
where
    T: strum::VariantNames + FromStr<Err = String> + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(T::VARIANTS.iter().copied()).try_map(|word| word.parse::<T>())
}

/// The names in a list of named values.
#[cfg(node)]
pub fn names<T>(list: &[(&'static str, T)]) -> Vec<&'static str> {
    list.iter().map(|(name, _)| *name).collect()
}

/// Parses `10s`, `1m30s`, `250ms`, `0`.
///
/// # Errors
/// The value is invalid. The message says what to write instead.
pub fn duration(text: &str) -> Result<Duration, String> {
    text.parse().map(|Span(span)| span)
}

/// Parses a duration. A bare number, as in `300`, means seconds.
///
/// # Errors
/// The value is invalid. The message says what to write instead.
pub fn span(text: &str) -> Result<Duration, String> {
    let is_bare = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_bare { duration(&format!("{text}s")) } else { duration(text) }
}

/// Parses `KEY=VALUE`. The value may be empty or contain `=`.
///
/// # Errors
/// The value is invalid. The message says what to write instead.
pub fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        Some(_) => Err(format!("{text:?} has no key: write KEY=VALUE, as in LOG=debug")),
        None => Err(format!("{text:?} has no value: write KEY=VALUE, as in LOG=debug")),
    }
}

/// Parses `KEY=VALUE`, where the key is that of a label.
///
/// # Errors
/// The value is invalid. The message says what to write instead.
pub fn label(text: &str) -> Result<(LabelKey, String), String> {
    let (key, value) = pair(text)?;
    Ok((LabelKey::parse(&key).map_err(|e| e.to_string())?, value))
}

/// Parses a port number from 1 to 65535.
///
/// # Errors
/// The value is invalid. The message says what to write instead.
pub fn port_number(text: &str) -> Result<u16, String> {
    if let Some((first, last)) = text.split_once('-')
        && [first, last].iter().all(|end| end.parse::<u16>().is_ok())
    {
        return Err("port ranges are not supported yet: name each port".to_owned());
    }
    text.parse()
        .ok()
        .filter(|port| *port != 0)
        .ok_or_else(|| format!("{text:?} is not a port: write a number from 1 to 65535"))
}

/// Parses `[NAME=]CONTAINER[/PROTOCOL]`.
///
/// # Errors
/// The value is invalid. The message says what to write instead.
pub fn port(text: &str) -> Result<Port, String> {
    let (name, rest) = match text.split_once('=') {
        Some((name, rest)) => (Some(PortName::parse(name).map_err(|e| e.to_string())?), rest),
        None => (None, text),
    };
    let (number, protocol) = match rest.split_once('/') {
        Some((number, protocol)) => (number, protocol.parse()?),
        None => (rest, Protocol::Tcp),
    };
    if number.contains(':') {
        return Err(format!("{text:?} is more than a port of the tasks: write --publish {rest}"));
    }
    Ok(Port { name, container: port_number(number)?, protocol, host: None })
}

/// Parses `type=bind|volume|tmpfs,source=…,target=…[,readonly][,per-task][,size=…]`.
///
/// # Errors
/// The value is invalid. The message says what to write instead.
pub fn mount(text: &str) -> Result<Mount, String> {
    let mut kind = "volume";
    let mut source = None;
    let mut target = None;
    let mut size = None;
    let mut read_only = false;
    let mut per_task = false;

    for part in text.split(',') {
        match part.split_once('=').unwrap_or((part, "true")) {
            ("type", value) => kind = value,
            ("source" | "src", value) => source = Some(value.to_owned()),
            ("target" | "dst" | "destination", value) => target = Some(value.to_owned()),
            ("size", value) => size = Some(value.parse::<Bytes>().map_err(|e| e.to_string())?),
            ("readonly" | "ro", "true") => read_only = true,
            ("readonly" | "ro", "false") => read_only = false,
            ("per-task", "true") => per_task = true,
            ("per-task", "false") => per_task = false,
            (other, _) => {
                return Err(format!(
                    "{other:?} is not a part of a mount: write type, source, target, readonly, per-task, size"
                ));
            }
        }
    }

    let target = target.ok_or("target is missing: write target=/path/in/the/container")?;
    let kind = match (mount_kind(kind, source, size)?, per_task) {
        (MountKind::Volume(name), true) => MountKind::VolumePerTask(name),
        (_, true) => return Err("per-task is for type=volume only".into()),
        (kind, false) => kind,
    };
    Ok(Mount { read_only, ..Mount::new(kind, target) })
}

fn mount_kind(
    kind: &str,
    source: Option<String>,
    size: Option<Bytes>,
) -> Result<MountKind, String> {
    match (kind, source, size) {
        ("bind", Some(source), None) => Ok(MountKind::Bind(source)),
        ("bind", None, _) => Err("source is missing: write source=/path/on/the/node".into()),
        ("volume", Some(name), None) => {
            Ok(MountKind::Volume(VolumeName::parse(&name).map_err(|e| e.to_string())?))
        }
        ("volume", None, _) => Err("source is missing: write source=VOLUME".into()),
        ("tmpfs", None, size) => Ok(MountKind::Tmpfs { size, options: Vec::new() }),
        ("tmpfs", Some(_), _) => Err("a tmpfs has no source: leave it out".into()),
        ("bind" | "volume", _, Some(_)) => Err("size is for type=tmpfs only".into()),
        (other, _, _) => {
            Err(format!("{other:?} is not a type of mount: write bind, volume or tmpfs"))
        }
    }
}

/// Parses `PORT[/PATH]` for an HTTP check.
///
/// # Errors
/// The value is invalid. The message says what to write instead.
pub fn http_probe(text: &str) -> Result<Probe, String> {
    let (port, path) = text.split_once('/').unwrap_or((text, ""));
    Ok(Probe::Http { port: port_number(port)?, path: format!("/{path}"), headers: BTreeMap::new() })
}

/// Parses the port of a TCP check.
///
/// # Errors
/// The value is invalid. The message says what to write instead.
pub fn tcp_probe(text: &str) -> Result<Probe, String> {
    port_number(text).map(|port| Probe::Tcp { port })
}

/// Parses the command of a check.
///
/// # Errors
/// The value is invalid. The message says what to write instead.
pub fn exec_probe(text: &str) -> Result<Probe, String> {
    command_line(text).map(|command| Probe::Exec { command })
}

/// Parses `PORT[/SERVICE]` for a gRPC check.
///
/// # Errors
/// The value is invalid. The message says what to write instead.
pub fn grpc_probe(text: &str) -> Result<Probe, String> {
    let (port, service) = text.split_once('/').unwrap_or((text, ""));
    Ok(Probe::Grpc { port: port_number(port)?, service: service.to_owned() })
}

/// Splits a command line into words as a POSIX shell does, but without expanding variables or
/// globs.
///
/// # Errors
/// A quote is not closed, or the command is empty.
pub fn command_line(text: &str) -> Result<Vec<String>, String> {
    // A Dockerfile's exec form. `[ -f x ]` is a command, though.
    let after_bracket = text.trim_start().strip_prefix('[');
    if after_bracket.is_some_and(|rest| rest.trim_start().starts_with(['"', '\''])) {
        let form = r#"write it as in ["sh", "-c", "sleep 9"], with double quotes, or as in sh -c 'sleep 9'"#;
        return serde_json::from_str(text).map_err(|error| format!("{error}: {form}"));
    }

    let words =
        shlex::split(text).ok_or("a quote is not closed, or nothing follows a backslash")?;
    if words.is_empty() { Err("the command is empty".into()) } else { Ok(words) }
}

/// The text of a file of at most `bytes_max` bytes. This counts what it reads, because pipes and
/// devices have no size.
///
/// # Errors
/// The file can't be read, is too large, or isn't UTF-8.
pub fn file(path: &Path, bytes_max: usize) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(bytes_max as u64 + 1).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? > bytes_max {
        return Err(format!("the file is larger than {bytes_max} bytes"));
    }
    String::from_utf8(bytes).map_err(|_| "the file is not UTF-8".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(duration("1m30s"), Ok(Duration::from_secs(90)));
        assert_eq!(duration("0"), Ok(Duration::ZERO));
        for wrong in ["", "10", "-1s", "10 parsecs", "100us", "99999years"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn on_disconnect_is_keep_or_stop_after() {
        use warren_core::spec::OnDisconnect;
        let on_disconnect = str::parse::<OnDisconnect>;
        assert_eq!(on_disconnect("keep"), Ok(OnDisconnect::Keep));
        let stop = OnDisconnect::StopAfter(Duration::from_secs(90));
        assert_eq!(on_disconnect("stop-after=1m 30s"), Ok(stop));
        for wrong in ["", "stop", "stop-after", "stop-after=", "stop-after=-1s", "30s"] {
            assert!(on_disconnect(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn update_durations_may_be_bare_seconds() {
        for (text, ms) in [("300", 300_000), ("5m", 300_000), ("0", 0), ("250ms", 250)] {
            assert_eq!(span(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for wrong in ["", "-1", "5 parsecs", "9999999999999999999"] {
            assert!(span(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn ports_parse_with_optional_name_and_protocol() {
        let named = port("http=8080/udp").unwrap();
        assert_eq!(named.name.unwrap().as_str(), "http");
        assert_eq!((named.container, named.protocol), (8080, Protocol::Udp));
        assert_eq!(port("8080").unwrap().protocol, Protocol::Tcp);
        for wrong in ["", "0", "65536", "-1", "http=", "HTTP=80", "80/sctp", "a:80"] {
            assert!(port(wrong).is_err(), "{wrong}");
        }
        assert!(port("8080:80/udp").unwrap_err().ends_with("write --publish 8080:80/udp"));
        assert!(port("http=8000-8010").unwrap_err().contains("ranges are not supported"));
    }

    #[test]
    fn mount_errors_name_the_missing_option() {
        let bind = mount("type=bind,source=/srv,target=/data,readonly").unwrap();
        assert_eq!(bind.kind, MountKind::Bind("/srv".into()));
        assert!(bind.read_only);
        let volume = mount("src=data,dst=/data").unwrap();
        assert_eq!(volume.kind, MountKind::Volume("data".parse().unwrap()));
        let own = mount("source=data,target=/data,per-task").unwrap();
        assert_eq!(own.kind, MountKind::VolumePerTask("data".parse().unwrap()));
        let tmpfs = mount("type=tmpfs,target=/tmp,size=16m").unwrap();
        assert_eq!(
            tmpfs.kind,
            MountKind::Tmpfs { size: Some(Bytes::from_mib(16)), options: Vec::new() }
        );
        for (wrong, says) in [
            ("type=bind,source=/srv", "target"),
            ("type=bind,target=/x", "source"),
            ("type=nfs,source=a,target=/x", "bind, volume or tmpfs"),
            ("type=tmpfs,source=a,target=/x", "leave it out"),
            ("source=a,target=/x,size=1Mi", "tmpfs only"),
            ("type=bind,source=/a,target=/x,per-task", "type=volume only"),
            ("source=a,target=/x,colour=red", "colour"),
        ] {
            assert!(mount(wrong).unwrap_err().contains(says), "{wrong}");
        }
    }

    #[test]
    fn command_splitting_respects_quotes() {
        let words = command_line(r#"sh -c 'echo "a b"' x\ y "q \" '" ''"#).unwrap();
        assert_eq!(words, ["sh", "-c", r#"echo "a b""#, "x y", "q \" '", ""]);
        assert_eq!(command_line(r#"["sh", "-c", "sleep 9"]"#).unwrap(), ["sh", "-c", "sleep 9"]);
        assert_eq!(command_line("[ -f x ]").unwrap(), ["[", "-f", "x", "]"]);
        assert!(command_line("['sh']").unwrap_err().contains("double quotes"));
        assert!(command_line("sh 'x").is_err());
        assert!(command_line("  ").is_err());
        assert!(command_line("x \\").is_err());
    }

    #[test]
    fn invalid_duration_and_pair_errors_explain_the_problem() {
        assert!(duration("9999d").unwrap_err().contains("is too long"));
        assert!(duration("soon").unwrap_err().contains("is not a duration"));
        assert!(pair("=x").unwrap_err().contains("has no key"));
        assert!(pair("x").unwrap_err().contains("has no value"));
    }

    #[test]
    fn endless_file_is_rejected() {
        let error = file(Path::new("/dev/zero"), 10).unwrap_err();
        assert_eq!(error, "the file is larger than 10 bytes");
    }
}
