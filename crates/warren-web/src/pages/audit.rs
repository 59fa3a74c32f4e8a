//! The audit log page.

use super::newest::{Cache, Newest};
use super::search;
use crate::api::{Api, read};
use crate::failure::Failure;
use crate::live;
use crate::markup::moment;
use crate::page::{Page, Part, Signal, View};
use crate::visit::{Fields, Visit};
use axum::Extension;
use axum::response::Response;
use maud::{Html, html};
use warren_wire::v1;

/// The API's page size.
const PAGE: u64 = 1_000;
/// The field with the name of a person, or of what was changed.
const NAME: &str = "name";
/// The field that hides what Warren does by itself.
const PEOPLE: &str = "people";
/// The name under which Warren itself makes changes.
const WARREN: &str = "warren";

#[derive(Default)]
struct Audit {
    cache: Cache<v1::AuditEntry>,
}

/// The entries that a visitor wants to see.
#[derive(Clone, Copy, Debug)]
struct Filter<'a> {
    /// Who has made a change, or what was changed. Empty for everything.
    name: &'a str,
    /// Whether to hide what Warren does by itself.
    only_people: bool,
}

/// Shows the page.
pub(super) async fn show(Extension(visit): Extension<Visit>) -> Response {
    live::respond(visit, Audit::default()).await
}

impl Page for Audit {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let filter = Filter::of(&visit.fields);
        let newest = fetch_new(visit.api(), filter, self.cache.take()).await?;
        let list = table(&newest);
        self.cache.store(newest);

        let fixed = html! {
            (search::field(visit, NAME, "Person or target"))
            (toggle_link(filter))
        };
        Ok(View { title: "Audit log".to_owned(), fixed, parts: vec![Part::new("entries", list)] })
    }

    fn signals(&self) -> Vec<Signal> {
        vec![Signal::Events]
    }
}

impl<'a> Filter<'a> {
    fn of(fields: &'a Fields) -> Self {
        Self { name: fields.get(NAME), only_people: !fields.get(PEOPLE).is_empty() }
    }

    fn matches(self, entry: &v1::AuditEntry) -> bool {
        let is_named = self.name.is_empty() || entry.by == self.name || entry.target == self.name;
        is_named && !(self.only_people && entry.by == WARREN)
    }
}

/// Fetches the entries added since the last load. The first load reads the latest page, and scans
/// the whole retained log only if too few of those match.
async fn fetch_new(
    api: &Api,
    filter: Filter<'_>,
    newest: Newest<v1::AuditEntry>,
) -> Result<Newest<v1::AuditEntry>, Failure> {
    let count = list(api, u64::MAX).await?.count;
    // A cluster restored from a backup has fewer entries than before.
    if newest.position.is_some_and(|last| last <= count) {
        return add(api, filter, newest, count).await;
    }

    let start = count.saturating_sub(PAGE);
    let latest = add(api, filter, Newest::after(start), count).await?;
    if start == 0 || latest.is_full() {
        return Ok(latest);
    }
    add(api, filter, Newest::after(0), count).await
}

/// Adds the matching entries up to number `last`.
async fn add(
    api: &Api,
    filter: Filter<'_>,
    mut newest: Newest<v1::AuditEntry>,
    last: u64,
) -> Result<Newest<v1::AuditEntry>, Failure> {
    while let Some(position) = newest.position.filter(|position| *position < last) {
        let entries = list(api, position + 1).await?.entries;
        let read = entries.last().map_or(last, |entry| entry.number);
        newest.position = Some(read.max(position + 1));
        for entry in entries {
            if filter.matches(&entry) {
                newest.add(entry);
            }
        }
    }
    Ok(newest)
}

async fn list(api: &Api, from: u64) -> Result<v1::ListAuditResponse, Failure> {
    let request = read(v1::ListAuditRequest { from, limit: 0 });
    Ok(api.clusters().list_audit(request).await?.into_inner())
}

/// The link that hides what Warren does by itself, or shows it again.
fn toggle_link(filter: Filter<'_>) -> Html {
    html! {
        @if filter.only_people {
            p { "Warren's own changes are hidden. " a href="audit" { "Show everything" } }
        } @else if filter.name.is_empty() {
            p { a href={ "audit?" (PEOPLE) "=only" } { "Hide Warren's own changes" } }
        }
    }
}

fn table(newest: &Newest<v1::AuditEntry>) -> Html {
    html! {
        @if newest.is_empty() {
            p { "There are no such changes." }
        } @else {
            table {
                thead { tr { th { "Time" } th { "Who" } th { "Change" } th { "Details" } } }
                tbody {
                    @for entry in newest.iter() {
                        tr {
                            td { (moment(entry.at_unix_ms)) }
                            td { (entry.by) small { (entry.from) } }
                            td { (entry.action) " " strong { (entry.target) } }
                            td {
                                @if !entry.refused.is_empty() {
                                    strong { "Refused: " } (entry.refused)
                                }
                                small { (entry.detail) }
                            }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sessions::Visitor;
    use crate::sessions::tests::visitor;
    use crate::tests::fake_cluster;
    use crate::visit::tests::visit_of;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;
    use warren_wire::request::Message;

    fn entry(number: u64) -> v1::AuditEntry {
        let (by, target) = if number == 7 { ("ann", "web") } else { (WARREN, "api") };
        v1::AuditEntry {
            number,
            by: by.into(),
            action: "service update".into(),
            target: target.into(),
            detail: format!("entry {number}."),
            ..Default::default()
        }
    }

    /// A visit to a cluster with `count` entries. Only the seventh is by a person. Entry 8 was
    /// deleted.
    fn visit(query: &str, count: &Arc<AtomicU64>) -> Visit {
        let count = Arc::clone(count);
        let api = fake_cluster::api(move |_, request| {
            let asked = v1::ListAuditRequest::decode(request).unwrap();
            let count = count.load(Ordering::Relaxed);
            let kept = (asked.from.max(1)..=count).filter(|number| *number != 8).map(entry);
            let entries = kept.take(1_000).collect();
            Ok(vec![v1::ListAuditResponse { entries, count }.encode_to_vec()])
        });
        let ann = Visitor { api, ..visitor(&["view"], Duration::from_secs(60)) };
        Visit { fields: Fields::parse(query.as_bytes()), ..visit_of(ann, "audit") }
    }

    async fn shown(page: &Audit, visit: &Visit) -> String {
        let view = page.load(visit).await.unwrap();
        view.parts.into_iter().map(|part| part.body.into_string()).collect()
    }

    #[tokio::test]
    async fn the_newest_changes_come_first_and_new_ones_are_added() {
        let count = Arc::new(AtomicU64::new(3_000));
        let (page, visit) = (Audit::default(), visit("", &count));
        let text = shown(&page, &visit).await;
        assert!(text.contains("entry 3000.") && text.contains("entry 2801."), "{text}");
        assert!(!text.contains("entry 2800."), "{text}");
        count.store(3_001, Ordering::Relaxed);
        let text = shown(&page, &visit).await;
        assert!(text.contains("entry 3001.") && !text.contains("entry 2801."), "{text}");
        count.store(9, Ordering::Relaxed);
        let text = shown(&page, &visit).await;
        assert_eq!(text.matches("entry ").count(), 8, "after a restore: {text}");
    }

    #[tokio::test]
    async fn filter_finds_old_entries() {
        let count = Arc::new(AtomicU64::new(3_000));
        for query in ["name=ann", "name=web", "people=only"] {
            let text = shown(&Audit::default(), &visit(query, &count)).await;
            assert_eq!(text.matches("entry ").count(), 1, "{query}: {text}");
            assert!(text.contains("entry 7."), "{query}: {text}");
        }
        let nobody = shown(&Audit::default(), &visit("name=bob", &count)).await;
        assert!(nobody.contains("There are no such changes."), "{nobody}");
    }

    #[test]
    fn a_refused_change_says_why() {
        let mut newest = Newest::default();
        newest.add(v1::AuditEntry { refused: "v2 is frozen".into(), ..entry(1) });
        let text = table(&newest).into_string();
        assert!(text.contains("<strong>Refused: </strong>v2 is frozen"), "{text}");
    }
}
