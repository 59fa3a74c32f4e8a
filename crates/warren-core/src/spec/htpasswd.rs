//! The `htpasswd` format, in which a secret holds the users of a route with basic authentication.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The accepted bcrypt costs. The highest takes about a second, which anyone can make a node spend.
const COSTS: RangeInclusive<u32> = 4..=14;

/// Parses lines of `USER:HASH` into the bcrypt hash of each user. Empty lines and comments are
/// ignored.
///
/// # Errors
/// The first invalid line, without its content, which may be a password. Or there is no user.
pub fn parse(content: &[u8]) -> Result<BTreeMap<String, String>, String> {
    let text = String::from_utf8_lossy(content);
    let lines = text.lines().map(str::trim).zip(1..);

    let mut users = BTreeMap::new();
    for (line, number) in lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
        let (user, hash) = line.split_once(':').unwrap_or_default();
        if !cost(hash).is_some_and(|cost| COSTS.contains(&cost)) {
            return Err(format!(
                "line {number} is not USER:HASH with a bcrypt cost of at most 14: use `htpasswd -nB USER`"
            ));
        }
        users.insert(user.to_owned(), hash.to_owned());
    }

    if users.is_empty() {
        Err("it lists no user: use `htpasswd -nB USER`".to_owned())
    } else {
        Ok(users)
    }
}

fn cost(hash: &str) -> Option<u32> {
    let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || b"./".contains(&byte);
    match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "2a" | "2b" | "2y", cost, rest] if rest.len() == 53 && rest.bytes().all(is_digit) => {
            cost.parse().ok()
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bcrypt_of_bounded_cost_is_accepted() {
        let line = |cost: &str| format!("# staff\r\n\nann:$2y${cost}${}\r\n", "a".repeat(53));
        assert_eq!(parse(line("05").as_bytes()).unwrap().into_keys().collect::<Vec<_>>(), ["ann"]);
        for text in [&line("31"), "ann:hunter2", "ann:$apr1$x$hunter2", "hunter2", ""] {
            let error = parse(text.as_bytes()).unwrap_err();
            assert!(error.contains("htpasswd -nB") && !error.contains("hunter2"), "{error}");
        }
    }
}
