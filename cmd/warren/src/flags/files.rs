//! Flags for secrets and configs.

use crate::error::{Error, Result};
use clap::Args;
use warren_core::spec::{FileKind, FileMode, FileName, FileRef, FileVersion, Template};

/// Secrets and configs that tasks get as files.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Secrets and configs")]
pub struct FileFlags {
    /// Mount a secret as a file (repeatable); by default its newest version, at /run/secrets/NAME.
    /// With env=, it is also a variable
    #[arg(long, value_name = "NAME[@VERSION][:PATH][,env=VARIABLE][,mode=0444][,uid=N][,gid=N]", value_parser = secret)]
    secret: Vec<FileRef>,
    /// Mount a config as a file (repeatable); by default its newest version
    #[arg(long, value_name = "NAME[@VERSION]:PATH[,mode=0444][,uid=N][,gid=N]", value_parser = config)]
    config: Vec<FileRef>,
}

/// Secrets and configs that an update removes or moves to their newest version.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Secrets and configs")]
pub struct FileChangeFlags {
    /// Remove a secret from the service
    #[arg(long, value_name = "NAME")]
    secret_rm: Vec<FileName>,
    /// Remove a config from the service
    #[arg(long, value_name = "NAME")]
    config_rm: Vec<FileName>,
    /// Switch to the newest version of each secret
    #[arg(long)]
    secret_rotate: bool,
    /// Switch to the newest version of each config
    #[arg(long)]
    config_rotate: bool,
}

impl FileFlags {
    /// Adds the given files. A new file replaces an existing one with the same path.
    pub fn apply_to(&self, template: &mut Template) {
        let given = [&self.secret[..], &self.config].concat();
        super::upsert(&mut template.files, &given, |file| &file.target);
    }
}

impl FileChangeFlags {
    /// Removes the named files, and clears the versions of those to rotate.
    ///
    /// # Errors
    /// The service does not have a named file.
    pub fn change(&self, template: &mut Template) -> Result {
        let lists = [
            (FileKind::Secret, &self.secret_rm, self.secret_rotate),
            (FileKind::Config, &self.config_rm, self.config_rotate),
        ];

        let files = &mut template.files;
        for (kind, names, rotate) in lists {
            for name in names {
                let old_count = files.len();
                files.retain(|file| file.kind != kind || file.name != *name);
                if files.len() == old_count {
                    return Err(missing(format!("--{kind}-rm: the service has no {kind} {name}")));
                }
            }

            if rotate {
                if !files.iter().any(|file| file.kind == kind) {
                    return Err(missing(format!("--{kind}-rotate: the service has no {kind}")));
                }
                for file in files.iter_mut().filter(|file| file.kind == kind) {
                    file.version = None;
                }
            }
        }
        Ok(())
    }
}

fn missing(why: String) -> Error {
    Error::usage(why).hint("warren service inspect shows what it has")
}

fn secret(text: &str) -> Result<FileRef, String> {
    reference(FileKind::Secret, text)
}

fn config(text: &str) -> Result<FileRef, String> {
    reference(FileKind::Config, text)
}

/// Parses `NAME[@VERSION][:PATH][,env=VARIABLE][,mode=0444][,uid=N][,gid=N]`. Only a secret has a
/// default path.
fn reference(kind: FileKind, text: &str) -> Result<FileRef, String> {
    let mut parts = text.split(',');
    let first = parts.next().unwrap_or_default();
    let (name, target) = first.split_once(':').unwrap_or((first, ""));

    let (name, version) = match name.split_once('@') {
        None => (name, None),
        Some((name, version)) => {
            let number = version.parse().ok().filter(|number| *number > 0).map(FileVersion);
            let refuse = || format!("{version:?} is not a version: write 1 or more");
            (name, Some(number.ok_or_else(refuse)?))
        }
    };
    let name = FileName::parse(name).map_err(|error| error.to_string())?;

    let target = match (target, kind) {
        ("", FileKind::Secret) => FileRef::secret_target(&name),
        ("", FileKind::Config) => {
            return Err(format!(
                "{text:?} names no path: write NAME:PATH, as in app:/etc/app.toml"
            ));
        }
        (target, _) => target.to_owned(),
    };

    let mode = FileRef::MODE;
    let mut file = FileRef {
        archive: false,
        kind,
        name,
        version,
        target,
        mode,
        uid: None,
        gid: None,
        env: None,
    };

    for part in parts {
        let parse_id = |text: &str| {
            text.parse().map_err(|_| format!("{part:?}: write a number, as in uid=1000"))
        };
        match part.split_once('=') {
            Some(("mode", text)) => file.mode = text.parse::<FileMode>()?.0,
            Some(("uid", text)) => file.uid = Some(parse_id(text)?),
            Some(("gid", text)) => file.gid = Some(parse_id(text)?),
            Some(("env", name)) => file.env = Some(name.to_owned()),
            _ => return Err(format!("{part:?} is not valid: write env, mode, uid or gid")),
        }
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_reference_parses_each_part() {
        assert_eq!(secret("db").unwrap().target, "/run/secrets/db");
        let full = secret("db@3:/etc/db.key,mode=0400,uid=1000,gid=0").unwrap();
        assert_eq!((full.name.as_str(), full.version), ("db", Some(FileVersion(3))));
        assert_eq!((full.target.as_str(), full.mode), ("/etc/db.key", 0o400));
        assert_eq!((full.uid, full.gid), (Some(1000), Some(0)));
        assert_eq!(config("app:/etc/app.toml").unwrap().version, None);
        for (wrong, says) in [
            ("", "not a name"),
            ("a b", "not a name"),
            ("db@0", "not a version"),
            ("db@new", "not a version"),
            ("db,mode=0888", "octal"),
            ("db,mode=7777", "octal"),
            ("db,uid=root", "number"),
            ("db,what=1", "mode, uid or gid"),
        ] {
            let refused = secret(wrong).unwrap_err();
            assert!(refused.contains(says), "{wrong}: {refused}");
        }
        assert!(config("app").unwrap_err().contains("names no path"));
    }

    #[test]
    fn same_path_replaces_and_rotation_clears_the_version() {
        let mut template = Template::new("web:v1".parse().unwrap());
        let flags = FileFlags { secret: vec![secret("db@1").unwrap()], config: Vec::new() };
        flags.apply_to(&mut template);
        let flags = FileFlags { secret: vec![secret("db@2").unwrap()], config: Vec::new() };
        flags.apply_to(&mut template);
        assert_eq!((template.files.len(), template.files[0].version), (1, Some(FileVersion(2))));
        let rotate = FileChangeFlags { secret_rotate: true, ..FileChangeFlags::default() };
        rotate.change(&mut template).unwrap();
        assert_eq!(template.files[0].version, None);
        let gone = FileChangeFlags {
            secret_rm: vec!["db".parse().unwrap()],
            ..FileChangeFlags::default()
        };
        gone.change(&mut template).unwrap();
        assert!(template.files.is_empty());
        for flags in [gone, rotate] {
            let refused = flags.change(&mut template).unwrap_err();
            assert!(refused.to_string().contains("the service has no secret"), "{refused}");
        }
    }
}
