//! The command line: all commands, and the function that runs each.

use crate::block_on::block_on;
use crate::client::ClientArgs;
use crate::commands::{
    Run, analysis, app, apply, audit, backup, certificate, cluster, completion, config, context,
    dashboard, deploy, events, forward, freeze, image, job, login, node, notify, rebalance,
    reference, registry, rollout, route, run, secret, service, source, status, token, top, version,
    volume, why,
};
#[cfg(node)]
use crate::commands::{data_plane, doctor, down, install, machine, pause, supervise, traffic, up};
use crate::error::{EXIT_CODES, Error, Result};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, CommandFactory, FromArgMatches, Parser, Subcommand};
use std::ffi::OsString;

/// Run containers on a cluster of Linux servers and roll out new versions safely
#[derive(Parser, Debug)]
#[command(name = "warren", version, after_help = EXIT_CODES, max_term_width = 110,
    subcommand_required = true, arg_required_else_help = true)]
struct Cli {
    #[command(flatten)]
    client: ClientArgs,
    /// Also show internals, such as IDs, Raft state and every step of a rollout
    #[arg(long, global = true, help_heading = "Global options")]
    verbose: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    #[cfg(node)]
    Up(Box<up::Up>),
    #[cfg(node)]
    Down(down::Down),
    #[cfg(node)]
    Doctor(Box<doctor::Doctor>),
    #[cfg(node)]
    Install(Box<install::Install>),
    #[cfg(node)]
    Uninstall(install::Uninstall),
    Status(status::Status),
    Why(why::Why),
    Dashboard(dashboard::Dashboard),
    Top(top::Top),
    Deploy(Box<deploy::Deploy>),
    /// List, stop, roll back and delete apps
    #[command(subcommand)]
    App(app::App),
    /// Deploy apps from Git branches
    #[command(subcommand)]
    Source(Box<source::Source>),
    /// Store images in the cluster, and decide which ones may run
    #[command(subcommand)]
    Image(image::Image),
    /// Create, update, scale and inspect services
    #[command(subcommand, visible_alias = "svc")]
    Service(Box<service::Service>),
    /// Start, inspect and pause jobs
    #[command(subcommand)]
    Job(job::Job),
    Run(run::RunCommand),
    Forward(forward::Forward),
    /// Manage the logins with which nodes pull images
    #[command(subcommand)]
    Registry(registry::Registry),
    /// Follow, control and simulate rollouts
    #[command(subcommand)]
    Rollout(Box<rollout::Rollout>),
    /// Manage metrics shared between services
    #[command(subcommand)]
    Analysis(analysis::Analysis),
    /// List routes and explain how requests are routed
    #[command(subcommand)]
    Route(route::Route),
    /// Show and renew the certificates of routes
    #[command(subcommand)]
    Certificate(certificate::Certificate),
    /// Manage secrets for services
    #[command(subcommand)]
    Secret(secret::Secret),
    /// Manage configuration files for services
    #[command(subcommand)]
    Config(config::Config),
    /// List, snapshot, restore and move the volumes of services
    #[command(subcommand)]
    Volume(volume::Volume),
    /// Set up, run and check off-site backups
    #[command(subcommand)]
    Backup(backup::Backup),
    /// Get a message when there is a problem
    #[command(subcommand)]
    Notify(notify::Notify),
    /// Temporarily block rollouts
    #[command(subcommand)]
    Freeze(freeze::Freeze),
    /// Add machines, upgrade, back up and restore
    #[command(subcommand)]
    Cluster(cluster::Cluster),
    /// Manage access tokens
    #[command(subcommand)]
    Token(token::Token),
    Login(login::Login),
    /// Switch between clusters
    #[command(subcommand)]
    Context(context::Context),
    /// Add, list, drain, label, promote and remove nodes
    #[command(subcommand)]
    Node(node::Node),
    Rebalance(rebalance::Rebalance),
    /// Override this node's traffic weights in an emergency, when no manager is available
    #[command(subcommand)]
    #[cfg(node)]
    Traffic(traffic::Traffic),
    Events(events::Events),
    Audit(audit::Audit),
    Apply(apply::Apply),
    Completion(completion::Completion),
    Version(version::Version),
    #[cfg(node)]
    #[command(name = "__machine", hide = true)]
    Machine(Box<machine::Machine>),
    #[command(name = "__reference", hide = true)]
    Reference(reference::Reference),
    #[command(name = warren_node::SUPERVISE, hide = true)]
    #[cfg(node)]
    Supervise(supervise::Supervise),
    #[command(name = warren_drivers::runtime::docker::PAUSE_COMMAND, hide = true)]
    #[cfg(node)]
    Pause(pause::Pause),
    #[command(name = warren_node::DATA_PLANE, hide = true)]
    #[cfg(node)]
    DataPlane(data_plane::DataPlane),
}

/// The value names of flags for amounts.
const AMOUNTS: [&str; 6] = ["SIZE", "CORES", "TIME", "N", "RATIO", "PERCENT"];

/// The order of the commands in `warren --help`, under these headings.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Start", &["up", "status", "why", "top", "dashboard"]),
    (
        "Deploy",
        &[
            "deploy", "app", "source", "service", "apply", "job", "run", "rollout", "analysis",
            "freeze", "secret", "config", "volume", "backup", "image", "registry",
        ],
    ),
    ("Traffic", &["route", "certificate", "forward", "traffic"]),
    (
        "Operate",
        &[
            "cluster",
            "node",
            "notify",
            "rebalance",
            "events",
            "audit",
            "doctor",
            "install",
            "uninstall",
            "down",
        ],
    ),
    ("Connect", &["login", "context", "token"]),
    ("Other", &["completion", "version", "help"]),
];

/// Lists the commands in groups, which clap itself cannot do.
fn with_groups(command: clap::Command) -> clap::Command {
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template.push_str(&format!("\n{heading}:\n"));
        for name in names {
            let about = match command.find_subcommand(name).and_then(clap::Command::get_about) {
                Some(about) => about.to_string(),
                None if *name == "help" => "Print help for a command".to_owned(),
                // This build is only a client.
                None => continue,
            };
            template.push_str(&format!("  {name:<13}{about}\n"));
        }
    }
    command.help_template(template + "\nOptions:\n{options}{after-help}")
}

/// The parts of a command's help. Its examples come before its options.
const HELP: &str =
    "{before-help}{about-with-newline}\n{usage-heading} {usage}{after-help}\n\n{all-args}";

fn with_examples_first(command: clap::Command) -> clap::Command {
    command.mut_subcommands(|command| with_examples_first(command.help_template(HELP)))
}

/// The tree of all commands.
pub fn tree() -> clap::Command {
    let command = with_examples_first(with_groups(Cli::command()));
    let globals: Vec<Arg> =
        command.get_arguments().filter(|arg| arg.is_global_set()).cloned().collect();

    // `mut_subcommand` would move what it changes to the end.
    with_amounts(command.mut_subcommands(|noun| match noun.get_name() {
        "service" | "rollout" => noun.mut_subcommands(|verb| match verb.get_name() {
            "create" => with_short_help(verb, CREATE_FLAGS, &globals),
            "update" => with_short_help(verb.mut_args(without_default), UPDATE_FLAGS, &globals),
            "simulate" => verb.mut_args(without_default),
            _ => verb,
        }),
        _ => noun,
    }))
}

/// The flags in `service create -h`.
const CREATE_FLAGS: &[&str] = &["image", "replicas", "env", "publish", "mount", "route", "set"];
/// The flags in `service update -h`.
const UPDATE_FLAGS: &[&str] =
    &["dry-run", "image", "replicas", "env", "set", "strategy", "canary-steps", "detach"];

/// Limits `-h` to the flags in `shown`, so that it fits on a screen. `--help` still has all of
/// them.
fn with_short_help(command: clap::Command, shown: &[&str], globals: &[Arg]) -> clap::Command {
    // clap only adds the global flags later, and not to a command that has its own copies.
    command.args(globals).mut_args(|arg| {
        let is_hidden = arg.get_long().is_some_and(|name| !shown.contains(&name));
        arg.hide_short_help(is_hidden)
    })
}

/// Removes the default from the help of a flag, because `update` keeps the settings that are not
/// given.
fn without_default(arg: Arg) -> Arg {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    match help.split_once(" [default: ") {
        Some((what, _)) => arg.help(what.to_owned()),
        None => arg,
    }
}

/// Lets flags for amounts accept negative values. Their own parsers then explain what is wrong with
/// `-5M`.
fn with_amounts(command: clap::Command) -> clap::Command {
    let is_amount = |arg: &Arg| {
        let names = arg.get_value_names().unwrap_or_default();
        names.iter().any(|name| AMOUNTS.contains(&name.as_str()))
    };
    let command = command.mut_args(|arg| {
        let allows_hyphens = is_amount(&arg) && !arg.is_positional();
        if allows_hyphens { arg.allow_hyphen_values(true) } else { arg }
    });
    command.mut_subcommands(with_amounts)
}

/// Parses the command line and runs the command.
///
/// # Errors
/// The command line is wrong, or the command failed.
pub fn run() -> Result {
    completion::complete(tree);
    let Cli { client, verbose, command } = parse_args()?;
    crate::output::set_verbose(verbose);

    match command {
        // These start their own threads, because they run the node and its data plane.
        #[cfg(node)]
        Command::Up(command) => command.run(&client),
        #[cfg(node)]
        Command::Cluster(cluster::Cluster::Init(command)) => command.init(&client),
        #[cfg(node)]
        Command::Supervise(command) => command.run(),
        #[cfg(node)]
        Command::DataPlane(command) => command.run(),
        #[cfg(node)]
        Command::Install(command) => command.run(&client, tree()),
        Command::Reference(command) => command.run(tree()),
        #[cfg(node)]
        Command::Pause(command) => block_on(command.run()),
        #[cfg(node)]
        Command::Doctor(command) => block_on(command.run(&client)),
        #[cfg(node)]
        Command::Down(command) => block_on(command.run(&client)),
        #[cfg(node)]
        Command::Uninstall(command) => block_on(command.run(&client, tree())),
        #[cfg(node)]
        Command::Machine(command) => block_on(command.run(&client)),
        Command::Status(command) => block_on(command.run(&client)),
        Command::Why(command) => block_on(command.run(&client)),
        Command::Dashboard(command) => block_on(command.run(&client)),
        Command::Top(command) => block_on(command.run(&client)),
        Command::Service(command) => block_on(command.run(&client)),
        Command::Deploy(command) => block_on(command.run(&client)),
        Command::App(command) => block_on(command.run(&client)),
        Command::Image(command) => block_on(command.run(&client)),
        Command::Source(command) => block_on(command.run(&client)),
        Command::Job(command) => block_on(command.run(&client)),
        Command::Run(command) => block_on(command.run(&client)),
        Command::Forward(command) => block_on(command.run(&client)),
        Command::Registry(command) => block_on(command.run(&client)),
        Command::Rollout(command) => block_on(command.run(&client)),
        Command::Analysis(command) => block_on(command.run(&client)),
        Command::Route(command) => block_on(command.run(&client)),
        Command::Certificate(command) => block_on(command.run(&client)),
        Command::Secret(command) => block_on(command.run(&client)),
        Command::Config(command) => block_on(command.run(&client)),
        Command::Backup(command) => block_on(command.run(&client)),
        Command::Notify(command) => block_on(command.run(&client)),
        Command::Volume(command) => block_on(command.run(&client)),
        Command::Freeze(command) => block_on(command.run(&client)),
        Command::Cluster(command) => block_on(command.run(&client)),
        Command::Token(command) => block_on(command.run(&client)),
        Command::Login(command) => block_on(command.run(&client)),
        Command::Context(command) => block_on(command.run(&client)),
        Command::Node(command) => block_on(command.run(&client)),
        Command::Rebalance(command) => block_on(command.run(&client)),
        #[cfg(node)]
        Command::Traffic(command) => block_on(command.run(&client)),
        Command::Events(command) => block_on(command.run(&client)),
        Command::Audit(command) => block_on(command.run(&client)),
        Command::Apply(command) => block_on(command.run(&client)),
        Command::Completion(command) => block_on(command.run(&client)),
        Command::Version(command) => block_on(command.run(&client)),
    }
}

fn parse_args() -> Result<Cli> {
    let matches = tree().try_get_matches().or_else(|error| {
        let args: Vec<_> = std::env::args_os().collect();
        match (error.kind(), error.get(ContextKind::InvalidSubcommand)) {
            (ErrorKind::InvalidUtf8, _) => Err(invalid_utf8(&args)),
            (_, Some(ContextValue::String(wrong))) => {
                let Some(better) = misplaced(wrong, &args) else { without_guesses(error).exit() };
                Err(better)
            }
            _ => without_guesses(error).exit(),
        }
    })?;

    let read = |matches: &_| Cli::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
    let cli = read(&matches);
    Ok(match crate::short_names::expanding(tree, &matches, &cli.client) {
        Some(tree) => read(&tree.get_matches()),
        None => cli,
    })
}

/// Keeps only those of clap's suggestions that fix a typo or complete a word. It finds `--monitor`
/// similar to `--network`.
fn without_guesses(mut error: clap::Error) -> clap::Error {
    // clap's tip to write `-- --flag` would replace the arguments of a service's containers.
    let usage = error.get(ContextKind::Usage).map(ToString::to_string).unwrap_or_default();
    if error.kind() == ErrorKind::UnknownArgument && usage.contains("[-- <ARGS>") {
        let tip = "for a setting without a flag, use --set, as in --set update.profile=llm";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }

    for (typed_kind, suggested_kind) in [
        (ContextKind::InvalidArg, ContextKind::SuggestedArg),
        (ContextKind::InvalidSubcommand, ContextKind::SuggestedSubcommand),
    ] {
        let typed = error.get(typed_kind).map(ToString::to_string).unwrap_or_default();
        let typed = typed.trim_start_matches('-');
        let mut names = match error.remove(suggested_kind) {
            Some(ContextValue::String(name)) => vec![name],
            Some(ContextValue::Strings(names)) => names,
            _ => continue,
        };

        names.retain(|name| {
            let name = name.trim_start_matches('-');
            name.starts_with(typed)
                || crate::client::suggest(typed, std::iter::once(name)).is_some()
        });
        if !names.is_empty() {
            error.insert(suggested_kind, ContextValue::Strings(names));
        } else {
            // Drop the usage line too, because it repeats the suggestion.
            error.remove(ContextKind::Usage);
        }
    }
    error
}

/// The error for a misplaced subcommand, such as `logs` instead of `service logs`.
fn misplaced(unknown_verb: &str, args: &[OsString]) -> Option<Error> {
    // People who know other tools look for these verbs.
    let follows =
        |noun: &str| args.windows(2).any(|pair| pair[0] == noun && pair[1] == unknown_verb);
    let is_for_nodes = match unknown_verb {
        "up" | "down" | "doctor" | "install" | "uninstall" | "traffic" => {
            args.get(1).is_some_and(|word| word == unknown_verb)
        }
        "init" | "leave" | "restore" | "recover" => follows("cluster"),
        "config" => follows("node"),
        _ => false,
    };
    if is_for_nodes {
        let why = format!(
            "`{unknown_verb}` only works on a Linux server, and this build is only a client"
        );
        let hint =
            "run it there over SSH; to set a server up from here, run `warren node add USER@HOST`";
        return Some(Error::usage(why).hint(hint));
    }

    let synonym = match unknown_verb {
        "promote" | "demote" | "rm" if follows("cluster") => Some("see `warren node --help`"),
        "show" if follows("config") => Some("use `warren config inspect` or `warren node config`"),
        "restore" if follows("backup") => Some(
            "use `warren volume restore`, `warren node replace` for a lost server, or `warren node add --restore` for all",
        ),
        "port-forward" | "proxy" | "tunnel" => Some("use `warren forward`"),
        "apply" => Some("use `warren apply`, which takes every kind of manifest"),
        "abort" | "undo" => Some("use `warren service rollback`"),
        "versions" | "history" => Some("use `warren service history`"),
        "plan" => Some("to preview a change, add --dry-run to the command that makes it"),
        _ => None,
    };
    if let Some(hint) = synonym {
        return Some(Error::usage(format!("there is no command `{unknown_verb}`")).hint(hint));
    }

    let tree = tree();
    let nouns = tree.get_subcommands().filter(|noun| !noun.is_hide_set());
    let verbs = nouns.filter_map(|noun| Some((noun, noun.find_subcommand(unknown_verb)?)));
    // If several nouns have this verb, prefer `service`, which people mean most often.
    let (noun, verb) = verbs.min_by_key(|(noun, _)| noun.get_name() != "service")?;

    // Don't replace a noun that the user typed: `cluster backup` isn't `volume backup`. The
    // exception is `job`, because a job is a service.
    let mut earlier_args = args.iter().skip(1).take_while(|word| *word != unknown_verb);
    let typed_noun = earlier_args.find_map(|word| tree.find_subcommand(word));
    if typed_noun.is_some_and(|typed| typed.get_name() != "job" || noun.get_name() != "service") {
        return None;
    }

    let rest = args.iter().skip_while(|word| *word != unknown_verb).skip(1);
    let rest: String = rest.map(|word| format!(" {}", word.to_string_lossy())).collect();
    let suggestion = format!("warren {} {}{rest}", noun.get_name(), verb.get_name());
    Some(
        Error::usage(format!("there is no command `{unknown_verb}`"))
            .hint(format!("use `{suggestion}`")),
    )
}

/// The error for the first argument that is not UTF-8. It names the flag or the position.
fn invalid_utf8(args: &[OsString]) -> Error {
    let at = args.iter().position(|word| word.to_str().is_none()).unwrap_or_default();
    let shown = |at: usize| args.get(at).map(|word| word.to_string_lossy()).unwrap_or_default();
    let word = shown(at);
    let before = shown(at.saturating_sub(1));

    let is_flag = |word: &str| word.starts_with('-') && word != "--";
    let flag = match word.split_once('=').filter(|(flag, _)| is_flag(flag)) {
        Some((flag, _)) => flag.to_owned(),
        None if is_flag(&before) => before.into_owned(),
        None => format!("argument {at}"),
    };
    Error::usage(format!("{flag}: {word:?} is not UTF-8")).hint("write it in UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::parse::command_line;

    #[test]
    fn help_examples_parse() {
        fn check(command: &clap::Command, path: &str) {
            for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
                check(sub, &format!("{path} {}", sub.get_name()));
            }
            if command.has_subcommands() {
                return;
            }
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let examples: Vec<&str> = help.lines().skip(1).collect();
            let needs_one = command.get_positionals().next().is_some();
            assert!(examples.len() <= 3 && examples.len() >= usize::from(needs_one), "{path}");
            for example in examples {
                let words = command_line(example).unwrap();
                // The rest is for the shell.
                let own = words.iter().map(String::as_str).skip_while(|word| *word != "warren");
                let own: Vec<_> = own.take_while(|word| !["<", ">", ">>"].contains(word)).collect();
                assert!(own.join(" ").starts_with(path), "{path}: {example}");
                if let Err(error) = tree().try_get_matches_from(own) {
                    panic!("{example}: {error}");
                }
            }
        }
        check(&tree(), "warren");
    }

    #[test]
    fn clap_definition_is_valid() {
        tree().debug_assert();
    }

    #[test]
    fn the_help_lists_every_command_once() {
        let help = tree().render_long_help().to_string();
        let shown: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        let tree = tree();
        let visible = tree.get_subcommands().filter(|command| !command.is_hide_set());
        for name in visible.map(clap::Command::get_name).chain(["help"]) {
            assert_eq!(shown.iter().filter(|shown| **shown == name).count(), 1, "{name}");
            assert!(help.contains(&format!("\n  {name} ")), "{name}: {help}");
        }
        assert!(help.contains("--data-dir") && help.contains("Exit codes:"), "{help}");
    }

    #[test]
    fn every_command_and_flag_has_help_text() {
        fn check(command: &clap::Command, path: &str) {
            assert!(command.get_about().is_some(), "{path} has no words");
            for arg in command.get_arguments() {
                assert!(arg.get_help().is_some(), "{path}: {} has no words", arg.get_id());
            }
            for sub in command.get_subcommands() {
                check(sub, &format!("{path} {}", sub.get_name()));
            }
        }
        check(&tree(), "warren");
    }

    #[test]
    fn short_help_fits_on_a_screen() {
        for verb in ["create", "update"] {
            let parsed =
                tree().term_width(100).try_get_matches_from(["warren", "service", verb, "-h"]);
            let help = parsed.unwrap_err().to_string();
            assert!(help.lines().count() <= 40, "{help}");
            assert!(help.contains("--set") && help.contains("see more with '--help'"), "{help}");
        }
    }

    #[test]
    fn update_help_omits_create_defaults() {
        let help = |verb: &str| {
            let tree = tree();
            let service = tree.find_subcommand("service").unwrap();
            service.find_subcommand(verb).unwrap().clone().render_long_help().to_string()
        };
        assert!(help("create").contains("Number of tasks [default: 1]"));
        let update = help("update");
        assert!(update.contains("Number of tasks\n") && !update.contains("[default: rolling]"));
        assert_eq!(
            update.matches("[default: ").count(),
            3,
            "--output, --socket and --context: {update}"
        );
        for verb in ["create", "update"] {
            let help = help(verb);
            let flag = help.find("--skip-resolve").unwrap();
            assert!(flag < help.find("Tasks:").unwrap(), "{help}");
        }
    }

    #[test]
    fn negative_amount_is_rejected_by_its_value_parser() {
        for (flag, value) in [("--memory", "-5M"), ("--stop-timeout", "-5s"), ("--cpus", "-1")] {
            let words = ["warren", "service", "create", "web", "--image", "web:v1", flag, value];
            let error = tree().try_get_matches_from(words).unwrap_err().to_string();
            assert!(error.contains(flag) && error.contains(value), "{error}");
            assert!(!error.contains("tip:"), "{error}");
        }
    }

    #[test]
    fn non_utf8_argument_is_named_in_the_error() {
        use std::os::unix::ffi::OsStringExt;
        let told = |words: &[&[u8]]| {
            let words: Vec<_> =
                words.iter().map(|word| OsString::from_vec(word.to_vec())).collect();
            invalid_utf8(&words).message
        };
        assert_eq!(told(&[b"warren", b"--env", b"A=\xff"]), "--env: \"A=\u{fffd}\" is not UTF-8");
        assert!(told(&[b"warren", b"--env=A=\xff"]).starts_with("--env: "));
        assert!(told(&[b"warren", b"why", b"\xff"]).starts_with("argument 2: "));
    }

    #[test]
    fn subcommand_without_its_noun_gets_a_suggestion() {
        let right = |line: &str| {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            let error = tree().try_get_matches_from(&words).unwrap_err();
            let Some(ContextValue::String(wrong)) = error.get(ContextKind::InvalidSubcommand)
            else {
                panic!("{error}")
            };
            misplaced(wrong, &words).map(|error| error.hint)
        };
        for (line, hint) in [
            ("warren logs web -f", "use `warren service logs web -f`"),
            ("warren ps", "use `warren service ps`"),
            ("warren exec web -- env", "use `warren service exec web -- env`"),
            ("warren scale web 5", "use `warren service scale web 5`"),
            ("warren rm web", "use `warren service rm web`"),
            ("warren job rm dump", "use `warren service rm dump`"),
            ("warren ls", "use `warren service ls`"),
            ("warren remove web", "use `warren service rm web`"),
            ("warren drain n1", "use `warren node drain n1`"),
        ] {
            assert_eq!(right(line).as_deref(), Some(hint), "{line}");
        }
        assert_eq!(right("warren web"), None);
        assert_eq!(right("warren route rm web"), None);
        assert_eq!(right("warren volume backup data"), None);
    }

    #[test]
    fn only_typos_get_a_similar_flag() {
        let message = |flag| {
            let words = ["warren", "service", "create", "web", flag];
            without_guesses(tree().try_get_matches_from(words).unwrap_err()).to_string()
        };
        assert!(message("--replcas").contains("exists: '--replicas'"));
        assert!(!message("--network").contains("--monitor"));
        let unknown = message("--pids");
        assert!(unknown.contains("use --set") && !unknown.contains("-- --pids"), "{unknown}");
    }

    #[test]
    fn read_commands_support_machine_readable_output() {
        let reads = [
            &["status"][..],
            &["why"],
            &["events"],
            &["audit"],
            &["version"],
            &["service", "ls"],
            &["service", "ps"],
            &["service", "inspect"],
            &["service", "history"],
            &["service", "diff"],
            &["service", "canary", "status"],
            &["rollout", "ls"],
            &["rollout", "status"],
            &["rollout", "watch"],
            &["service", "update"],
            &["rollout", "simulate"],
            &["rollout", "timeline"],
            &["rollout", "profile", "ls"],
            &["rollout", "profile", "show"],
            &["analysis", "template", "ls"],
            &["analysis", "template", "show"],
            &["analysis", "template", "test"],
            &["freeze", "status"],
            &["node", "ls"],
            &["notify", "ls"],
            &["cluster", "backup"],
            &["node", "inspect"],
            &["route", "ls"],
            &["route", "test"],
            &["certificate", "ls"],
            &["secret", "ls"],
            &["secret", "inspect"],
            &["config", "ls"],
            &["config", "inspect"],
            &["node", "config"],
            &["volume", "ls"],
            &["volume", "inspect"],
            &["volume", "history"],
        ];
        for path in reads {
            let tree = tree();
            let command = path.iter().fold(&tree, |at, name| at.find_subcommand(name).unwrap());
            let has = command.get_arguments().any(|arg| arg.get_long() == Some("output"));
            assert!(has, "{path:?} has no --output");
        }
    }
}
