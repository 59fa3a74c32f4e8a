//! Environment files, in the format of Docker Compose: `export`, quotes, values with several lines,
//! comments and variables.

use std::collections::BTreeMap;

/// The maximum size of the file, and of all its values after expansion: a few lines of `A=$A$A`
/// would otherwise fill the memory (a "billion laughs" attack). A service's environment has at most
/// 128 KiB.
pub const BYTES_MAX: usize = 1024 * 1024;

/// Finds the value of a variable that the file does not set.
type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Given the name of a variable without a value, fails or lets it be empty.
type Unset<'a> = &'a dyn Fn(&str) -> Result<(), String>;

/// The maximum nesting of `${A:-${B:-…}}`.
const DEPTH_MAX: usize = 32;

/// Reads the variables of an environment file, in their order. `lookup` knows the variables of the
/// caller. A line with only a name takes the caller's value, and sets nothing if there is none.
///
/// # Errors
/// What is wrong in the first line that is not valid, with its number.
pub fn parse(text: &str, lookup: Lookup<'_>) -> Result<Vec<(String, String)>, String> {
    parse_with(text, lookup, &|name| {
        Err(format!(
            "${name} is not set: set it, write ${{{name}:-default}}, or write $$ for a dollar"
        ))
    })
}

/// Like [`parse`], but `unset` decides about variables that have neither a value nor a default.
///
/// # Errors
/// As for [`parse`].
pub fn parse_with(
    text: &str,
    lookup: Lookup<'_>,
    unset: Unset<'_>,
) -> Result<Vec<(String, String)>, String> {
    let mut variables: Vec<(String, String)> = Vec::new();
    // The index in `variables` of each name's last value.
    let mut last_index = BTreeMap::<&str, usize>::new();
    let mut budget = BYTES_MAX;

    // Editors on Windows put a byte order mark in front, which would become part of the first name.
    let mut lines = (1..).zip(text.trim_start_matches('\u{feff}').lines());
    while let Some((number, line)) = lines.next() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let at_line = |why: String| format!("line {number}: {why}");
        let line = line.strip_prefix("export ").unwrap_or(line);
        // Compose also takes `KEY: value`.
        let Some((key, value)) = line.split_once(['=', ':']) else {
            // A bare `NAME` takes its value from `lookup`, and is skipped if it has none.
            let name = without_comment(line);
            if name.is_empty() || !name.chars().all(is_name_char) {
                return Err(at_line("expected KEY=VALUE".to_owned()));
            }
            if let Some(value) = lookup(name) {
                budget = budget.checked_sub(value.len()).ok_or_else(|| at_line(too_large()))?;
                variables.push((name.to_owned(), value));
            }
            continue;
        };

        let key = key.trim();
        if key.is_empty() || key.contains(char::is_whitespace) {
            return Err(at_line(format!("`{key}` is not the name of a variable")));
        }

        let lookup_or_earlier = |name: &str| {
            let earlier = last_index.get(name).and_then(|index| variables.get(*index));
            lookup(name).or_else(|| earlier.map(|(_, value)| value.clone()))
        };
        let scope = Scope { lookup: &lookup_or_earlier, unset, budget, depth: 0 };
        let value = parse_value(value.trim_start(), &mut lines, scope).map_err(at_line)?;

        budget = budget.checked_sub(value.len()).ok_or_else(|| at_line(too_large()))?;
        last_index.insert(key, variables.len());
        variables.push((key.to_owned(), value));
    }
    Ok(variables)
}

/// Parses the value that starts with `text`. A quoted one may continue in the following `lines`.
fn parse_value<'t>(
    text: &'t str,
    lines: &mut impl Iterator<Item = (u32, &'t str)>,
    scope: Scope<'_>,
) -> Result<String, String> {
    if let Some(rest) = text.strip_prefix('\'') {
        Ok(quoted(rest, '\'', lines)?.replace("\\'", "'"))
    } else if let Some(rest) = text.strip_prefix('"') {
        expand(&quoted(rest, '"', lines)?, Backslash::Escapes, scope)
    } else {
        expand(without_comment(text), Backslash::Literal, scope)
    }
}

/// Whether `letter` is valid in a variable name.
fn is_name_char(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

/// A value without quotes ends before a `#` that follows a space. As in Compose, one that starts
/// with `#` is no comment.
fn without_comment(value: &str) -> &str {
    let starts_comment = |(at, _): &(usize, &str)| value[..*at].ends_with([' ', '\t']);
    value.match_indices('#').find(starts_comment).map_or(value, |(at, _)| &value[..at]).trim()
}

/// Reads up to the closing quote, which may be in a later line. `line` begins after the opening
/// one.
fn quoted<'t>(
    mut line: &'t str,
    quote: char,
    lines: &mut impl Iterator<Item = (u32, &'t str)>,
) -> Result<String, String> {
    let mut value = String::new();
    loop {
        if let Some(end) = closing_quote(line, quote) {
            let after = line[end + 1..].trim();
            if !after.is_empty() && !after.starts_with('#') {
                return Err(format!("`{after}` follows the closing quote"));
            }
            value.push_str(&line[..end]);
            return Ok(value);
        }

        value.push_str(line);
        value.push('\n');
        let Some((_, next)) = lines.next() else {
            return Err(format!("the quote {quote} is not closed"));
        };
        line = next;
    }
}

/// The offset of the first `quote` that isn't escaped with a backslash.
fn closing_quote(line: &str, quote: char) -> Option<usize> {
    let mut is_escaped = false;
    for (offset, letter) in line.char_indices() {
        if letter == quote && !is_escaped {
            return Some(offset);
        }
        is_escaped = letter == '\\' && !is_escaped;
    }
    None
}

fn too_large() -> String {
    format!(
        "the values expand to more than {BYTES_MAX} bytes: check for variables that repeat each other"
    )
}

/// Replaces the variables in a value of a compose file: `$NAME`, `${NAME}`, and the shell's
/// operators `-`, `+` and `?`, each with or without a colon. `$$` is a dollar.
///
/// # Errors
/// The syntax is invalid, a required variable is missing, `unset` fails, or the result exceeds
/// [`BYTES_MAX`].
pub fn interpolate(text: &str, lookup: Lookup<'_>, unset: Unset<'_>) -> Result<String, String> {
    expand(text, Backslash::Literal, Scope { lookup, unset, budget: BYTES_MAX, depth: 0 })
}

#[derive(Clone, Copy)]
struct Scope<'a> {
    lookup: Lookup<'a>,
    unset: Unset<'a>,
    /// The maximum size of the result, in bytes.
    budget: usize,
    depth: usize,
}

/// What a backslash in a value means.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Backslash {
    Literal,
    /// It starts an escape sequence, as it does in double quotes.
    Escapes,
}

/// Replaces variables and escape sequences.
fn expand(raw: &str, backslash: Backslash, scope: Scope<'_>) -> Result<String, String> {
    let mut value = String::new();
    let mut rest = raw.chars();
    while let Some(letter) = rest.next() {
        match letter {
            '\\' if backslash == Backslash::Escapes => match rest.next() {
                Some('n') => value.push('\n'),
                Some('r') => value.push('\r'),
                Some('t') => value.push('\t'),
                Some(same @ ('"' | '\\' | '$')) => value.push(same),
                Some(other) => value.extend(['\\', other]),
                None => value.push('\\'),
            },
            '$' => {
                let (text, after) = variable(rest.as_str(), scope)?;
                value.push_str(&text);
                if value.len() > scope.budget {
                    return Err(too_large());
                }
                rest = after.chars();
            }
            other => value.push(other),
        }
    }
    Ok(value)
}

/// The value of the variable whose name follows a `$`, and the text after it.
fn variable<'t>(text: &'t str, scope: Scope<'_>) -> Result<(String, &'t str), String> {
    if let Some(after) = text.strip_prefix('$') {
        return Ok(("$".to_owned(), after));
    }
    let (expression, after) = match text.strip_prefix('{') {
        Some(expression) => braced(expression).ok_or("`${` without `}`")?,
        None if !text.starts_with(|first: char| is_name_char(first) && !first.is_ascii_digit()) => {
            return Ok(("$".to_owned(), text));
        }
        None => split_name(text),
    };

    let (name, operation) = split_name(expression);
    let invalid = || format!("`${{{expression:.80}}}`: write ${{NAME}} or ${{NAME:-default}}");
    if name.is_empty() || scope.depth == DEPTH_MAX {
        return Err(invalid());
    }

    // With a colon, an empty value counts as none.
    let current_value =
        (scope.lookup)(name).filter(|value| !value.is_empty() || !operation.starts_with(':'));
    let mut rest = operation.strip_prefix(':').unwrap_or(operation).chars();
    let operator = rest.next();
    let operand =
        || expand(rest.as_str(), Backslash::Literal, Scope { depth: scope.depth + 1, ..scope });

    // As in a shell: `${NAME-default}`, `${NAME+replacement}` and `${NAME?error}`.
    let value = match (operator, current_value) {
        (None, _) if !operation.is_empty() => return Err(invalid()),
        (None | Some('-' | '?'), Some(value)) => value,
        (None, None) => {
            (scope.unset)(name)?;
            String::new()
        }
        (Some('-'), None) | (Some('+'), Some(_)) => operand()?,
        (Some('+'), None) => String::new(),
        (Some('?'), None) => return Err(format!("${name} is required: {}", operand()?)),
        (Some(_), _) => return Err(invalid()),
    };
    Ok((value, after))
}

/// Splits `text` after the variable name that it starts with.
fn split_name(text: &str) -> (&str, &str) {
    text.split_at(text.find(|letter| !is_name_char(letter)).unwrap_or(text.len()))
}

/// Splits the text after `${` at the matching brace. If the braces don't balance, it's the last
/// one.
fn braced(text: &str) -> Option<(&str, &str)> {
    let mut depth = 1;
    for (offset, letter) in text.char_indices() {
        match letter {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Some((&text[..offset], &text[offset + 1..]));
        }
    }
    text.rsplit_once('}')
}

#[cfg(test)]
mod tests {
    use super::parse;

    fn read(text: &str) -> Result<Vec<(String, String)>, String> {
        parse(text, &|name| (name == "HOME").then(|| "/root".to_owned()))
    }

    #[test]
    fn parses_files_written_for_other_tools() {
        let text = concat!(
            "\u{feff}export A=1\n# second\nHOME # of the caller\nNO\n\n",
            "B = x=y\nC=two words # a comment\nD=a#b\nE='$A \\n' # literal\n",
            "F=\"a\\tb \\\"q\\\" ${HOME}\"\nG=\"-----BEGIN\nKEY-----\"\nH=$A/${NO:-none}/${NO-}$$5 $\nI=\n",
            "J=#fff\nK= # nothing\nL=${NO-a:-b}\nM='Let\\'s go'\n",
        );
        let wanted = [
            ("A", "1"),
            ("HOME", "/root"),
            ("B", "x=y"),
            ("C", "two words"),
            ("D", "a#b"),
            ("E", "$A \\n"),
            ("F", "a\tb \"q\" /root"),
            ("G", "-----BEGIN\nKEY-----"),
            ("H", "1/none/$5 $"),
            ("I", ""),
            ("J", "#fff"),
            ("K", "# nothing"),
            ("L", "a:-b"),
            ("M", "Let's go"),
        ];
        assert_eq!(read(text).unwrap(), wanted.map(|(key, value)| (key.into(), value.into())));
    }

    #[test]
    fn errors_name_the_line() {
        for (text, why) in [
            ("A=1\noops!\n", "line 2: expected KEY=VALUE"),
            ("\nA B=1", "line 2: `A B` is not the name of a variable"),
            ("A='x\ny\n", "line 1: the quote ' is not closed"),
            ("A=\"x\"y", "line 1: `y` follows the closing quote"),
            ("A=${NO:-${NONE}}", "line 1: $NONE is not set"),
            ("A=$NO", "line 1: $NO is not set"),
            ("A=${NO:?why}", "line 1: $NO is required: why"),
        ] {
            assert!(read(text).unwrap_err().starts_with(why), "{text}: {:?}", read(text));
        }
    }

    #[test]
    fn expansion_is_bounded() {
        let doubling = format!("A=xy\n{}", "A=$A$A\n".repeat(64));
        assert!(
            read(&doubling).unwrap_err().starts_with("line 20: the values expand to more than")
        );
        let one_line = format!("A={}\nB={}", "x".repeat(500_000), "$A".repeat(200_000));
        assert!(read(&one_line).unwrap_err().starts_with("line 2: the values expand"));
    }

    #[test]
    fn fuzz_env_file() {
        warren_fuzz::check("env_file", |input| {
            let Ok(Ok(variables)) = str::from_utf8(input).map(read) else { return false };
            let bytes: usize = variables.iter().map(|(_, value)| value.len()).sum();
            assert!(
                bytes <= super::BYTES_MAX + 4 * input.len(),
                "{} bytes expand to {bytes}",
                input.len()
            );
            for (_, value) in variables.into_iter().filter(|(_, value)| value.len() < 4096) {
                let escaped = [("\\", "\\\\"), ("\"", "\\\""), ("$", "\\$"), ("\r", "\\r")]
                    .iter()
                    .fold(value.clone(), |text, (plain, escape)| text.replace(plain, escape));
                assert_eq!(read(&format!("A=\"{escaped}\"")), Ok(vec![("A".to_owned(), value)]));
            }
            true
        });
    }
}
