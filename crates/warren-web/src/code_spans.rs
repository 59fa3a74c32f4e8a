//! Turns the backticks in the cluster's messages, which are written for terminals, into `<code>`.
//!
//! It works on finished markup, so that no page can forget it. That's safe because maud escapes `<`
//! and `>` in all text and attributes: each one that's left delimits a tag.

/// How the opening tags of elements begin whose text is quoted, or can't have markup. None nests in
/// itself.
const VERBATIM: [&str; 7] = ["pre", "code", "title", "select", "textarea", "svg", "ol class=\"log"];

pub(crate) fn convert(html: &str) -> String {
    let mut converted = String::with_capacity(html.len());
    let mut verbatim_element = None;
    for piece in html.split_inclusive('>') {
        let (text, tag) = piece.split_at(piece.find('<').unwrap_or(piece.len()));
        let inside_tag = tag.trim_matches(['<', '>']);

        if verbatim_element.is_some() {
            converted += text;
            if inside_tag.strip_prefix('/') == verbatim_element {
                verbatim_element = None;
            }
        } else {
            converted += &convert_text(text);
            if VERBATIM.iter().any(|start| inside_tag.starts_with(start)) {
                verbatim_element = inside_tag.split(' ').next();
            }
        }
        converted += tag;
    }
    converted
}

fn convert_text(mut text: &str) -> String {
    let mut converted = String::new();
    while let Some((before, rest)) = text.split_once('`')
        && let Some((code, after)) = rest.split_once('`')
    {
        converted += &format!("{before}<code>{code}</code>");
        text = after;
    }
    converted + text
}

#[cfg(test)]
mod tests {
    use super::*;
    use maud::html;

    #[test]
    fn messages_are_converted_but_logs_and_attributes_are_not() {
        let quoted = html! { ol.log { li { span { "a" } "`b`" } } pre { "`c`" } p title="`d>`" {} };
        let page = html! { (quoted) p { "see `why <web>`, or `" } };
        let expected =
            format!("{}<p>see <code>why &lt;web&gt;</code>, or `</p>", quoted.into_string());
        assert_eq!(convert(&page.into_string()), expected);
    }
}
