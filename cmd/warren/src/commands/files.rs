//! The code that `warren secret` and `warren config` share.

use crate::client::{ClientArgs, change, request};
use crate::error::{Error, Result};
use crate::output::{self, OutputArgs};
use clap::Args;
use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};
use warren_core::objects::secret::{CONFIG_BYTES_MAX, SECRET_BYTES_MAX};
use warren_core::spec::FileKind;
use warren_wire::pki::SiteCertificate;
use warren_wire::v1;
use zeroize::Zeroizing;

/// Create a secret or config
#[derive(Args, Debug)]
pub struct Create {
    /// Name of the secret or config
    name: String,
    /// File with the content; `-` for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Label it (repeatable)
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = crate::flags::parse::pair)]
    label: Vec<(String, String)>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Add a new version
#[derive(Args, Debug)]
pub struct Update {
    /// Name of the secret or config
    name: String,
    /// File with the content; `-` for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

/// List secrets or configs
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    output: OutputArgs,
}

/// Delete a secret or config that no service uses
#[derive(Args, Debug)]
pub struct Rm {
    /// Name of the secret or config
    name: String,
}

impl Create {
    /// Runs the command.
    ///
    /// # Errors
    /// The name is taken, the content cannot be read or is too large, or the caller has no
    /// permission.
    pub async fn run(self, kind: FileKind, client: &ClientArgs) -> Result {
        let content = read(kind, &self.file)?;
        let client = client.connect().await?;
        let message = v1::CreateFileRequest {
            kind: number(kind),
            name: self.name,
            content: content.to_vec(),
            labels: self.label.into_iter().collect(),
        };
        let created = client.files().create_file(change(message)?).await?.into_inner();
        output::print(self.output.output, &created.file.unwrap_or_default(), |created| {
            format!("{kind} {} created, version {}\n", created.name, created.newest)
        })
    }
}

impl Update {
    /// Runs the command.
    ///
    /// # Errors
    /// The name does not exist, the content cannot be read or is too large, or the caller has no
    /// permission.
    pub async fn run(self, kind: FileKind, client: &ClientArgs) -> Result {
        let content = read(kind, &self.file)?;
        let client = client.connect().await?;
        let message = v1::UpdateFileRequest {
            kind: number(kind),
            name: self.name,
            content: content.to_vec(),
        };
        let updated = client.files().update_file(change(message)?).await?.into_inner();
        let updated = updated.file.unwrap_or_default();

        // Routes and metrics always use the newest version.
        for usage in
            updated.uses.iter().filter(|usage| usage.current && usage.version != updated.newest)
        {
            output::say(format_args!(
                "{} still uses version {}; to roll out the newest: warren service update {} --{kind}-rotate",
                usage.service, usage.version, usage.service
            ));
        }
        output::print(self.output.output, &updated, |updated| {
            format!("{kind} {} updated, version {}\n", updated.name, updated.newest)
        })
    }
}

impl Ls {
    /// Runs the command.
    ///
    /// # Errors
    /// Warren cannot be reached.
    pub async fn run(self, kind: FileKind, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let request = request(v1::ListFilesRequest { kind: number(kind), ..Default::default() });
        let files = client.files().list_all_files(request).await?.into_inner().files;
        output::print(self.output.output, &files, |files| {
            let rows = files.iter().map(|file| {
                let newest = file.versions.last().cloned().unwrap_or_default();
                let moment = output::moment(newest.created_unix_ms);
                let name = file.name.clone();
                let version = file.newest.to_string();
                vec![name, version, output::size(newest.bytes.into()), moment, services(file)]
            });
            output::table(&["NAME", "VERSION", "BYTES", "SINCE", "USED BY"], rows)
        })
    }
}

impl Rm {
    /// Runs the command.
    ///
    /// # Errors
    /// The name does not exist, a version of a service uses it, or the caller has no permission.
    pub async fn run(self, kind: FileKind, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let message = v1::DeleteFileRequest { kind: number(kind), name: self.name.clone() };
        client.files().delete_file(change(message)?).await?;
        output::say(format_args!("{kind} {} deleted, with all its versions", self.name));
        Ok(())
    }
}

/// Reads one secret or config. For a config, the response has the content of the given version, or
/// of the newest for 0.
///
/// # Errors
/// There is no such name or version.
pub async fn get(
    kind: FileKind,
    name: String,
    version: u32,
    client: &ClientArgs,
) -> Result<(v1::FileInfo, Vec<u8>)> {
    let client = client.connect().await?;
    let request = request(v1::GetFileRequest { kind: number(kind), name, version });
    let response = client.files().get_file(request).await?.into_inner();
    Ok((response.file.unwrap_or_default(), response.content))
}

/// The API's number for the kind of a file.
fn number(kind: FileKind) -> i32 {
    v1::FileKind::from(kind).into()
}

/// Describes a secret or config without its content.
pub fn page(kind: FileKind, file: &v1::FileInfo) -> String {
    let labels = file.labels.iter().map(|(key, value)| format!("{key}={value}"));
    let mut text = output::pairs(&[
        ("name", file.name.clone()),
        ("kind", kind.to_string()),
        ("newest", file.newest.to_string()),
        ("labels", labels.collect::<Vec<_>>().join(", ")),
    ]);

    let versions = file.versions.iter().map(|version| {
        let uses = file.uses.iter().filter(|usage| usage.version == version.number);
        let uses: Vec<_> = uses.map(used).collect();
        vec![
            version.number.to_string(),
            output::size(version.bytes.into()),
            output::moment(version.created_unix_ms),
            version.by.clone(),
            uses.join(", "),
        ]
    });
    text.push('\n');
    text.push_str(&output::table(&["VERSION", "BYTES", "CREATED", "BY", "USED BY"], versions));
    text
}

fn used(usage: &v1::FileUse) -> String {
    match (usage.service_version, usage.current) {
        (0, _) => format!("{} (queued)", usage.service),
        (service_version, true) => format!("{} v{service_version}", usage.service),
        (service_version, false) => format!("{} v{service_version} (kept)", usage.service),
    }
}

/// The services that use it.
fn services(file: &v1::FileInfo) -> String {
    let mut names: Vec<&str> = file.uses.iter().map(|usage| usage.service.as_str()).collect();
    names.dedup();
    names.join(", ")
}

/// Reads the content, up to the size limit.
fn read(kind: FileKind, path: &Path) -> Result<Zeroizing<Vec<u8>>> {
    let bytes_max = match kind {
        FileKind::Secret => SECRET_BYTES_MAX,
        FileKind::Config => CONFIG_BYTES_MAX,
    };
    if path == Path::new("-") && std::io::stdin().is_terminal() {
        let hint = format!("name a file, or pipe it in: `warren {kind} create NAME < FILE`");
        return Err(Error::usage(format!("the {kind} has no content")).hint(hint));
    }

    let shown = path.display();
    let read_error = |error: std::io::Error| Error::usage(format!("{shown}: {error}"));
    // Reserve all memory at once, because a growing vector leaves copies of the content behind.
    let mut content = Zeroizing::new(Vec::with_capacity(bytes_max + 1));
    // Read one byte more than is allowed, to detect content that is too large.
    let limit = bytes_max as u64 + 1;
    if path == Path::new("-") {
        std::io::stdin().lock().take(limit).read_to_end(&mut content).map_err(read_error)?;
    } else {
        let file = std::fs::File::open(path).map_err(read_error)?;
        file.take(limit).read_to_end(&mut content).map_err(read_error)?;
    }

    if content.len() > bytes_max {
        return Err(Error::usage(format!(
            "{shown}: it is larger than {bytes_max} bytes, the limit for a {kind}"
        )));
    }

    // It's only a warning, because a private CA may sign with its root.
    if SiteCertificate::parse(&content).is_ok_and(|certificate| certificate.lacks_intermediate) {
        output::say(format_args!(
            "warning: this certificate has no intermediate after it, so clients only accept it if they trust its \
             issuer directly; for a public site, use the full chain (fullchain.pem)"
        ));
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_is_read_in_full_or_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("content");
        std::fs::write(&path, b"a\0b\n").unwrap();
        assert_eq!(**read(FileKind::Secret, &path).unwrap(), *b"a\0b\n");
        std::fs::write(&path, vec![1; SECRET_BYTES_MAX + 1]).unwrap();
        let refused = read(FileKind::Secret, &path).unwrap_err();
        assert!(refused.to_string().contains("larger than 65536 bytes"), "{refused}");
        assert_eq!(read(FileKind::Config, &path).unwrap().len(), SECRET_BYTES_MAX + 1);
        let missing = read(FileKind::Secret, &dir.path().join("no")).unwrap_err();
        assert!(missing.to_string().contains("No such file"), "{missing}");
    }
}
