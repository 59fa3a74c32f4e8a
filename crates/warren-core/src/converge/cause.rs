//! Why a run of a container ended, in words for its user.

/// Why a run of a container ended.
pub(super) struct Cause {
    pub(super) code: Option<i32>,
    pub(super) out_of_memory: bool,
    pub(super) failed: bool,
    pub(super) message: String,
}

pub(super) fn removed_cause() -> Cause {
    Cause {
        code: None,
        out_of_memory: false,
        failed: true,
        message: "its container was gone".to_owned(),
    }
}

pub(super) fn code_message(code: i32) -> String {
    match code {
        129..=192 => format!("killed by signal {}", code - 128),
        126 => "exit code 126: the command cannot be run".to_owned(),
        127 => "exit code 127: the command was not found".to_owned(),
        _ => format!("exit code {code}"),
    }
}
