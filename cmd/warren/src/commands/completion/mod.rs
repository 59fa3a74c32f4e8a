//! `warren completion`, and the dynamic completions that a shell requests on Tab.

mod names;

use crate::client::ClientArgs;
use crate::commands::Run;
use crate::error::Result;
use crate::output;
use clap::Args;
use clap_complete::CompleteEnv;
use clap_complete::env::{Bash, EnvCompleter, Fish, Zsh};

/// The variable with which the script of a shell calls `warren` for completions.
const VARIABLE: &str = "WARREN_COMPLETE";

/// The end of the script for zsh. If the script is installed, zsh loads it at the first Tab and
/// expects completions.
const ZSH_FIRST_TAB: &str =
    "if [ \"$funcstack[1]\" = _warren ]; then _clap_dynamic_completer_warren; fi\n";

/// Print a shell completion script
///
/// It completes commands, flags, and names from the cluster, such as services, tasks and nodes. For
/// bash, add `source <(warren completion bash)` to ~/.bashrc.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren completion fish > ~/.config/fish/completions/warren.fish"
))]
pub struct Completion {
    /// Shell to print the script for
    #[arg(value_parser = ["bash", "zsh", "fish"])]
    shell: String,
}

impl Run for Completion {
    async fn run(self, _: &ClientArgs) -> Result {
        let (shell, end): (&dyn EnvCompleter, &str) = match self.shell.as_str() {
            "zsh" => (&Zsh, ZSH_FIRST_TAB),
            "fish" => (&Fish, ""),
            _ => (&Bash, ""),
        };
        let mut script = Vec::new();
        shell.write_registration(VARIABLE, "warren", "warren", "warren", &mut script)?;
        script.extend(end.bytes());
        output::raw(script)
    }
}

/// Prints completions and exits if a shell asks for them.
pub fn complete(tree: fn() -> clap::Command) {
    CompleteEnv::with_factory(|| names::offered(tree())).var(VARIABLE).complete();
}
