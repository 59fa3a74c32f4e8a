//! Reads what the smoke test needs from an HTML page.

use html5gum::{DefaultEmitter, Token, Tokenizer};
use std::collections::BTreeSet;
use url::Url;

/// The maximum number of scripts, and of style sheets, that are loaded.
const ASSETS_MAX: usize = 10;
/// The maximum number of each that are remembered until it's known which of them are the site's
/// own.
const LINKS_MAX: usize = 200;
/// The link relations with which a page gives its site's public address. The second is WordPress's.
const PUBLIC_ADDRESS_RELS: [&str; 2] = ["canonical", "https://api.w.org/"];
/// Longer links are ignored. Each one is copied for every link that's resolved against it.
const URL_BYTES_MAX: usize = 2048;

/// The parts of a page that matter here. Only files of its own site are listed.
#[derive(Default)]
pub(super) struct Document {
    pub(super) title: Option<String>,
    pub(super) has_password_field: bool,
    pub(super) scripts: Vec<Url>,
    pub(super) styles: Vec<Url>,
}

pub(super) fn parse(page: &Url, html: &[u8]) -> Document {
    // Tokenize inline scripts as text, or markup in their strings would count.
    let mut emitter = DefaultEmitter::default();
    emitter.naively_switch_states(true);

    let mut document = Document::default();
    let mut base = page.clone();
    let mut own_origins = vec![page.origin()];
    let mut is_in_title = false;
    for token in Tokenizer::new_with_emitter(html, emitter) {
        if is_in_title && let Ok(Token::String(text)) = &token {
            document.title = Some(String::from_utf8_lossy(text.trim_ascii()).into_owned());
        }
        is_in_title = false;

        let Ok(Token::StartTag(tag)) = token else { continue };
        let attribute = |name: &str| std::str::from_utf8(tag.attributes.get(name.as_bytes())?).ok();
        let link = |name: &str| {
            let fits =
                |link: &&str| !link.is_empty() && base.as_str().len() + link.len() <= URL_BYTES_MAX;
            base.join(attribute(name).filter(fits)?).ok()
        };

        match tag.name.as_slice() {
            // Take only the first title. Later ones belong to inline SVG images.
            b"title" => is_in_title = document.title.is_none(),
            b"input" => document.has_password_field |= attribute("type") == Some("password"),
            b"base" => base = link("href").unwrap_or_else(|| page.clone()),
            b"script" => add(&mut document.scripts, link("src")),
            b"link" if attribute("rel") == Some("stylesheet") => {
                add(&mut document.styles, link("href"))
            }
            b"link" if attribute("rel").is_some_and(|rel| PUBLIC_ADDRESS_RELS.contains(&rel)) => {
                if let Some(link) = link("href") {
                    own_origins.push(link.origin());
                }
                // Bound the list, with room for the page's origin and one per relation.
                own_origins.truncate(1 + PUBLIC_ADDRESS_RELS.len());
            }
            _ => {}
        }
    }

    // Keep only the site's own assets. That includes those at its public address, which many sites
    // link to whichever hostname the request had.
    for links in [&mut document.scripts, &mut document.styles] {
        let mut seen = BTreeSet::new();
        links.retain(|link| own_origins.contains(&link.origin()) && seen.insert(link.clone()));
        links.truncate(ASSETS_MAX);
    }
    document
}

fn add(list: &mut Vec<Url>, link: Option<Url>) {
    if let Some(link) = link
        && list.len() < LINKS_MAX
    {
        list.push(link);
    }
}
