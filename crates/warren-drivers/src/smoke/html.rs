//! Finds the scripts and style sheets of a page.

use html5gum::{DefaultEmitter, Token, Tokenizer};
use url::Url;

/// The maximum number of scripts, and of style sheets, that are loaded.
const ASSETS_MAX: usize = 10;
/// Longer links are ignored. Each one is copied for every link that's resolved against it.
const URL_BYTES_MAX: usize = 2048;

/// The files that a page loads from its own origin.
#[derive(Default)]
pub(super) struct Assets {
    pub(super) scripts: Vec<Url>,
    pub(super) styles: Vec<Url>,
}

pub(super) fn assets(page: &Url, html: &[u8]) -> Assets {
    // Otherwise, markup in the strings of an inline script would count.
    let mut emitter = DefaultEmitter::default();
    emitter.naively_switch_states(true);

    let mut assets = Assets::default();
    let mut base = page.clone();
    for token in Tokenizer::new_with_emitter(html, emitter) {
        let Ok(Token::StartTag(tag)) = token else { continue };
        let attribute = |name: &str| std::str::from_utf8(tag.attributes.get(name.as_bytes())?).ok();
        let link = |name: &str| {
            let fits =
                |link: &&str| !link.is_empty() && base.as_str().len() + link.len() <= URL_BYTES_MAX;
            base.join(attribute(name).filter(fits)?).ok()
        };

        match tag.name.as_slice() {
            b"base" => base = link("href").unwrap_or_else(|| page.clone()),
            b"script" => add(&mut assets.scripts, link("src"), page),
            b"link" if attribute("rel") == Some("stylesheet") => {
                add(&mut assets.styles, link("href"), page)
            }
            _ => {}
        }
    }
    assets
}

fn add(list: &mut Vec<Url>, link: Option<Url>, page: &Url) {
    let Some(link) = link else { return };
    if link.origin() == page.origin() && list.len() < ASSETS_MAX && !list.contains(&link) {
        list.push(link);
    }
}
