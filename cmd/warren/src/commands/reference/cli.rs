//! The CLI reference page. Options shared by several commands are listed once.

use crate::error::EXIT_CODES;
use clap::builder::StyledStr;
use clap::{Arg, Command};
use std::fmt::Write as _;

/// The heading of the options that all commands have.
const EVERYWHERE: &str = "Global options";
/// The heading of shared options that have none in `--help`.
const COMMON: &str = "Common options";
/// How many commands must share an option for it to count as common.
const COMMON_MIN: usize = 5;

/// A command and its complete name, as in `warren service update`.
struct Entry<'a> {
    path: String,
    command: &'a Command,
}

/// Describes all commands of `tree`, with everything that their `--help` has.
pub fn page(mut tree: Command) -> String {
    tree.build();
    let mut entries = Vec::new();
    add(&tree, "warren", &mut entries);
    let shared = shared(&entries);

    let mut page = format!(
        "# Command line\n\nGenerated from the binary by `warren __reference cli`. Data goes to standard output, \
         messages to standard error. Each command explains itself with `--help`, and in short with `-h`.\n\n\
         ```text\n{EXIT_CODES}\n```\n\n## All commands\n"
    );
    write_index(&mut page, &entries);
    write_shared_options(&mut page, &shared);
    for entry in &entries {
        describe(&mut page, entry, &shared);
    }
    page
}

fn write_index(page: &mut String, entries: &[Entry<'_>]) {
    for Entry { path, .. } in entries {
        let (_, name) = path.split_once(' ').unwrap_or_default();
        // A verb is listed on its noun's line.
        let (before, name) = match name.split_once(' ') {
            Some((_, verb)) => (" · ", verb),
            None => ("\n- ", name),
        };
        let _ = write!(page, "{before}[{name}](#{})", anchor(path));
    }
}

fn write_shared_options(page: &mut String, shared: &[&Arg]) {
    page.push_str(
        "\n\n## Shared options\n\nDefaults are for new services. An update keeps the settings that you leave out.\n",
    );
    let mut headings = vec![EVERYWHERE, COMMON];
    for option in shared {
        if !headings.contains(&heading(option)) {
            headings.push(heading(option));
        }
    }
    for title in &headings {
        let _ = writeln!(page, "\n### {title}");
        table(page, shared.iter().copied().filter(|option| heading(option) == *title));
    }
}

/// Adds the subcommands of `command`, each before its own ones.
fn add<'a>(command: &'a Command, path: &str, entries: &mut Vec<Entry<'a>>) {
    let is_shown = |sub: &&Command| !sub.is_hide_set() && sub.get_name() != "help";
    for command in command.get_subcommands().filter(is_shown) {
        let path = format!("{path} {}", command.get_name());
        entries.push(Entry { path: path.clone(), command });
        add(command, &path, entries);
    }
}

/// The options of a command, without its arguments and `--help`.
fn options(command: &Command) -> impl Iterator<Item = &Arg> {
    let arguments = command.get_arguments().filter(|arg| !arg.is_positional());
    arguments.filter(|arg| !arg.is_hide_set() && arg.get_id().as_str() != "help")
}

/// The options that the page describes once, for all commands that have them.
fn shared<'a>(entries: &[Entry<'a>]) -> Vec<&'a Arg> {
    let mut shared: Vec<&Arg> = Vec::new();
    for option in entries.iter().flat_map(|entry| options(entry.command)) {
        let is_known = shared.iter().any(|known| is_same(known, option));
        if !is_known && is_shared(option, entries) {
            shared.push(option);
        }
    }
    shared
}

/// Whether all commands with this heading have the option. Without a heading, many commands must
/// have it.
fn is_shared(option: &Arg, entries: &[Entry<'_>]) -> bool {
    let count = |predicate: &dyn Fn(&Arg) -> bool| {
        entries.iter().filter(|entry| options(entry.command).any(predicate)).count()
    };
    let users = count(&|other| is_same(option, other));
    match option.get_help_heading() {
        None => users >= COMMON_MIN,
        Some(_) => users > 1 && users == count(&|other| heading(other) == heading(option)),
    }
}

/// Whether two commands have the same option. Only one of them may have a default.
fn is_same(one: &Arg, other: &Arg) -> bool {
    one.get_id() == other.get_id()
        && heading(one) == heading(other)
        && name(one) == name(other)
        && description(one) == description(other)
}

fn heading(option: &Arg) -> &str {
    option.get_help_heading().unwrap_or(COMMON)
}

/// The name of an option or argument, as in "`-r`, `--replicas <N>`".
fn name(arg: &Arg) -> String {
    match (arg.get_short(), arg.get_long()) {
        (Some(short), Some(_)) => format!("`-{short}`, `{arg}`"),
        _ => format!("`{arg}`"),
    }
}

fn help(arg: &Arg) -> String {
    arg.get_long_help().or_else(|| arg.get_help()).map(ToString::to_string).unwrap_or_default()
}

/// The help of an option up to its default.
fn description(arg: &Arg) -> String {
    let help = help(arg);
    match help.split_once(" [default: ") {
        Some((description, _)) => description.to_owned(),
        None => help,
    }
}

/// Describes one command. Names the shared options that it has.
fn describe(page: &mut String, entry: &Entry<'_>, shared: &[&Arg]) {
    let Entry { path, command } = entry;
    let text = |text: Option<&StyledStr>| text.map(ToString::to_string).unwrap_or_default();

    let mut lines = vec![format!("{}.", markdown(&text(command.get_about())))];
    for alias in command.get_visible_aliases() {
        lines.push(format!("Also: `{alias}`"));
    }
    if !command.has_subcommands() {
        let usage = (*command).clone().bin_name(path).render_usage().to_string();
        lines.push(format!("`{}`", usage.trim_start_matches("Usage: ")));
    }

    let examples = text(command.get_after_help());
    let examples = examples.lines().skip(1).map(|line| format!("`{}`", line.trim()));
    let examples = examples.collect::<Vec<_>>().join(" · ");
    if !examples.is_empty() {
        lines.push(format!("For example: {examples}"));
    }

    let is_shared_option = |option: &&Arg| shared.iter().any(|other| is_same(other, option));
    let mut links: Vec<String> = Vec::new();
    for option in options(command).filter(is_shared_option) {
        let link = match heading(option) {
            EVERYWHERE => continue,
            COMMON => name(option),
            title => format!("[{title}](#{})", anchor(title)),
        };
        if !links.contains(&link) {
            links.push(link);
        }
    }
    if !links.is_empty() {
        lines.push(format!("[Shared options](#shared-options): {}", links.join(" · ")));
    }

    let level = if path.matches(' ').count() == 1 { "##" } else { "###" };
    let _ = writeln!(page, "\n{level} `{path}`\n\n{}", lines.join("<br>"));
    if let Some((_, more)) = text(command.get_long_about()).split_once("\n\n") {
        let _ = writeln!(page, "\n{}", markdown(more));
    }

    let own_options = options(command).filter(|option| !is_shared_option(option));
    table(page, command.get_positionals().filter(|arg| !arg.is_hide_set()).chain(own_options));
}

fn table<'a>(page: &mut String, args: impl Iterator<Item = &'a Arg>) {
    let mut args = args.peekable();
    if args.peek().is_some() {
        page.push_str("\n| option | meaning |\n|---|---|\n");
    }
    for arg in args {
        let _ = writeln!(page, "| {} | {} |", cell(&name(arg)), cell(&markdown(&full_help(arg))));
    }
}

/// Escapes text for a table cell, where a pipe would start the next cell and a blank line would end
/// the table.
fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace("\n\n", "<br>")
}

/// The help of an option or argument, with its values, its default and its variable.
fn full_help(arg: &Arg) -> String {
    let mut text = help(arg);

    let values = arg.get_possible_values();
    let values: Vec<_> = values.iter().filter(|value| !value.is_hide_set()).collect();
    if values.iter().any(|value| value.get_help().is_some()) {
        for value in values {
            let help = value.get_help().map(ToString::to_string).unwrap_or_default();
            let _ = write!(text, "\n\n`{}`: {help}", value.get_name());
        }
    } else if !values.is_empty() && !arg.is_hide_possible_values_set() {
        let names: Vec<_> = values.iter().map(|value| value.get_name()).collect();
        let _ = write!(text, " [possible values: {}]", names.join(", "));
    }

    let has_default = arg.get_action().takes_values() && !arg.is_hide_default_value_set();
    if has_default {
        for default in arg.get_default_values() {
            let _ = write!(text, " [default: {}]", default.to_string_lossy());
        }
    }
    for alias in arg.get_visible_aliases().unwrap_or_default() {
        let _ = write!(text, " [alias: --{alias}]");
    }
    if !arg.is_hide_env_set()
        && let Some(variable) = arg.get_env()
    {
        let _ = write!(text, " [env: {}]", variable.to_string_lossy());
    }
    text
}

/// A help text as Markdown, in which `<` outside of code would begin a tag.
fn markdown(text: &str) -> String {
    let parts = text.split('`').enumerate();
    let parts = parts.map(|(i, part)| match i % 2 {
        0 => part.replace('<', "\\<"),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

/// The link to a heading.
fn anchor(heading: &str) -> String {
    let heading = heading.to_lowercase().replace(' ', "-");
    heading.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_option_is_on_the_page_and_shared_ones_once() {
        let mut tree = crate::cli::tree();
        let page = page(tree.clone());
        tree.build();
        let mut entries = Vec::new();
        add(&tree, "warren", &mut entries);
        for Entry { path, command } in &entries {
            assert!(page.contains(&format!("## `{path}`\n")), "{path}");
            for option in options(command) {
                let row = format!("| {} | ", cell(&name(option)));
                assert!(page.contains(&row), "{path}: {row}");
            }
        }
        for name in ["`--max-per-node <N>`", "`--dns-upstreams <ADDRESSES>`", "`--stale`"] {
            assert_eq!(page.matches(&format!("| {name} |")).count(), 1, "{name}");
        }
    }
}
