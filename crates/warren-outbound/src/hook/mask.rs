//! Redacts secrets in server responses. Some servers echo a request's headers when they reject it.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use std::cmp::Reverse;

/// The replacement for a redacted secret.
const MASK: &str = "***";

/// Redacts `secret` in `text`. This also catches the token after `Bearer` or `Basic`, the password
/// inside it, and each of these in base64 or URL encoding.
pub(super) fn redact(text: &str, secret: &str) -> String {
    let token = secret.split_once(' ').map_or(secret, |(_, token)| token.trim());
    let decoded = STANDARD.decode(token).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let login = decoded.as_deref().filter(|login| login.contains(':')).unwrap_or_default();
    let password = login.split_once(':').map_or("", |(_, password)| password);

    let plain = [secret, token, login, password];
    let mut forms: Vec<String> = plain.into_iter().flat_map(encodings).collect();
    forms.retain(|form| !form.is_empty());
    // Longest first, since a short form can be a substring of a longer one.
    forms.sort_by_key(|form| Reverse(form.len()));
    forms.iter().fold(text.to_owned(), |text, form| text.replace(form.as_str(), MASK))
}

fn encodings(plain: &str) -> [String; 5] {
    let form: String = form_urlencoded::byte_serialize(plain.as_bytes()).collect();
    [
        plain.to_owned(),
        // Form encoding uses `+` for a space; the rest of a URL uses `%20`.
        form.replace('+', "%20"),
        form,
        STANDARD_NO_PAD.encode(plain),
        URL_SAFE_NO_PAD.encode(plain),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_found_in_parts_and_in_other_encodings() {
        let bearer = "Bearer hunter2/+";
        for (text, shown) in [
            ("no tenant for Bearer hunter2/+", "no tenant for ***"),
            ("token hunter2/+ has expired", "token *** has expired"),
            ("/login?token=hunter2%2F%2B&x=1", "/login?token=***&x=1"),
            ("Bearer+hunter2%2F%2B, Bearer%20hunter2%2F%2B", "***, ***"),
            ("aHVudGVyMi8r", "***"),
            ("not found", "not found"),
        ] {
            assert_eq!(redact(text, bearer), shown);
        }
        let basic = "Basic bWlyYTpodW50ZXIy";
        assert_eq!(redact("mira:hunter2, hunter2, bWlyYTpodW50ZXIy", basic), "***, ***, ***");
        assert_eq!(redact("no secret, nothing to hide", ""), "no secret, nothing to hide");
    }
}
