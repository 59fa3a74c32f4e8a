//! Which images have written to a volume or a bind mount (ADR-054).

use crate::rollout::ResolvedImage;
use crate::spec::{Image, ServiceName, Template};
use crate::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of writers that a history keeps of each service. That's beyond the revisions and
/// releases that can be rolled back to.
const WRITERS_KEPT: usize = 24;
/// The same for all services together, whose names can change.
const WRITERS_MAX: usize = 256;
/// Enough for a year, and too few for a Git hash that happens to have no letter.
const VERSION_DIGITS_MAX: usize = 4;

/// The images that have changed some data, or may have, oldest first.
///
/// Warren can't read a version from an image, so "older" means "ran earlier in the same service".
/// Only an image that the service hasn't run is placed by the version in its tag. Unrelated images
/// may share data, and are never compared.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DataHistory {
    /// No writer occurs twice.
    writers: Vec<Writer>,
}

/// An image in a service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Writer {
    /// The name rather than the ID, because data outlives a service that's deleted and created
    /// again.
    service: ServiceName,
    image: ResolvedImage,
    /// Whether its writes still count. If not, the entry only remembers its place among the images.
    has_written: bool,
    /// When its writes last stopped counting. Only backups from before that can have them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    discounted: Option<WallTime>,
    /// Whether it has only run in a first deployment that wasn't accepted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_tentative: bool,
}

impl Writer {
    /// Notes that the data no longer needs this image.
    const fn discount(&mut self, now: WallTime) {
        if self.has_written {
            self.has_written = false;
            self.discounted = Some(now);
        }
    }

    /// Whether the data no longer needed this image at `time`, and hasn't since.
    fn was_discounted_before(&self, time: WallTime) -> bool {
        !self.has_written && self.discounted.is_some_and(|discounted| discounted < time)
    }
}

impl DataHistory {
    /// Whether nothing is known about the data.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.writers.is_empty()
    }

    /// The last image that `service` has written with, if that came after the image of `template`.
    pub(crate) fn newer_than(
        &self,
        service: &ServiceName,
        template: &Template,
    ) -> Option<&ResolvedImage> {
        let newer = self.successors(service, template).rfind(|writer| writer.has_written)?;
        Some(&newer.image)
    }

    /// The same for a backup that was `taken` then, or for data of an unknown age. Any later image
    /// may have written to that, unless the service had gone back from it by then.
    pub(crate) fn successor_of(
        &self,
        service: &ServiceName,
        template: &Template,
        taken: Option<WallTime>,
    ) -> Option<&ResolvedImage> {
        let may_have_written =
            |writer: &&Writer| taken.is_none_or(|taken| !writer.was_discounted_before(taken));
        Some(&self.successors(service, template).rfind(may_have_written)?.image)
    }

    /// Whether `service` has had the image of `template`, and not after that of `current`.
    pub(crate) fn precedes(
        &self,
        service: &ServiceName,
        template: &Template,
        current: &Template,
    ) -> bool {
        let position = self.position(service, template);
        position.is_some_and(|position| position < self.index_after(service, current))
    }

    /// The services that have used the data, with repetitions.
    pub(crate) fn services(&self) -> impl Iterator<Item = &ServiceName> {
        self.writers.iter().map(|writer| &writer.service)
    }

    /// The last image that each service has written with.
    pub(crate) fn last_writers(&self) -> BTreeMap<&ServiceName, &ResolvedImage> {
        let writers = self.writers.iter().filter(|writer| writer.has_written);
        writers.map(|writer| (&writer.service, &writer.image)).collect()
    }

    /// Whether any service has written with the image of `template`.
    pub(crate) fn has_image_of(&self, template: &Template) -> bool {
        self.writers.iter().any(|writer| writer.has_written && writer.image.is_image_of(template))
    }

    /// Records that `service` has written with the image of `template`. A known writer keeps its
    /// place.
    pub(crate) fn record(&mut self, service: &ServiceName, template: &Template) {
        self.record_as(service, template, false);
    }

    /// The same for a service without an accepted version.
    pub(crate) fn record_tentative(&mut self, service: &ServiceName, template: &Template) {
        self.record_as(service, template, true);
    }

    /// Forgets the failed attempts at a service's first version. Their order says nothing about
    /// their age: whoever tries `postgres:17` on the data of 16 goes on with 16, and upgrades
    /// later.
    pub(crate) fn forget_tentative(&mut self, service: &ServiceName) {
        self.writers.retain(|writer| !writer.is_tentative || writer.service != *service);
    }

    fn record_as(&mut self, service: &ServiceName, template: &Template, is_tentative: bool) {
        if let Some(position) = self.position(service, template) {
            self.writers[position].has_written = true;
            self.writers[position].is_tentative &= is_tentative;
            return;
        }

        let image = ResolvedImage::of(template);
        let writer = Writer {
            service: service.clone(),
            image,
            has_written: true,
            discounted: None,
            is_tentative,
        };
        self.insert(self.index_after(service, template), writer);
    }

    /// Discounts the successors of an image that can evidently use the data, or whose user says so.
    pub(crate) fn rewind_to(&mut self, service: &ServiceName, template: &Template, now: WallTime) {
        let next = self.index_after(service, template);
        for writer in &mut self.writers[next..] {
            if writer.service == *service {
                writer.discount(now);
            }
        }
    }

    /// Takes over who has written from the history of a restored `copy`. The order of the images
    /// stays known.
    pub(crate) fn restore(&mut self, copy: &Self, now: WallTime) {
        for writer in &mut self.writers {
            writer.discount(now);
        }

        for restored in &copy.writers {
            let is_same =
                |own: &&mut Writer| own.service == restored.service && own.image == restored.image;
            match self.writers.iter_mut().find(is_same) {
                Some(own) => own.has_written = restored.has_written,
                None => {
                    // The copy doesn't know whether this image has written again since.
                    let writer = Writer { discounted: Some(now), ..restored.clone() };
                    self.insert(self.writers.len(), writer);
                }
            }
        }
    }

    fn insert(&mut self, index: usize, writer: Writer) {
        let service = writer.service.clone();
        self.writers.insert(index, writer);

        let is_same_service = |known: &Writer| known.service == service;
        if self.writers.iter().filter(|known| is_same_service(known)).count() > WRITERS_KEPT
            && let Some(oldest) = self.writers.iter().position(is_same_service)
        {
            self.writers.remove(oldest);
        }
        let surplus = self.writers.len().saturating_sub(WRITERS_MAX);
        self.writers.drain(..surplus);
    }

    /// The images that `service` has had after that of `template`.
    fn successors<'h>(
        &'h self,
        service: &ServiceName,
        template: &Template,
    ) -> impl DoubleEndedIterator<Item = &'h Writer> {
        let next = self.index_after(service, template);
        self.writers[next..].iter().filter(move |writer| writer.service == *service)
    }

    /// Where the successors of an image begin. With a tag such as `latest`, which names no version,
    /// an unknown image is the newest.
    fn index_after(&self, service: &ServiceName, template: &Template) -> usize {
        if let Some(position) = self.position(service, template) {
            return position + 1;
        }

        // Tags such as `postgres:16` are rebuilt every few weeks, so an image follows the last one
        // with its tag.
        let name = template.image.as_str().rsplit('/').next().unwrap_or_default();
        let names_version =
            name.split_once(':').is_some_and(|(_, tag)| tag.contains(|c: char| c.is_ascii_digit()));
        let has_same_tag =
            |writer: &Writer| writer.service == *service && writer.image.image == template.image;
        if names_version && let Some(position) = self.writers.iter().rposition(has_same_tag) {
            return position + 1;
        }

        self.first_higher_version(service, &template.image).unwrap_or(self.writers.len())
    }

    /// Where the latest writers of `service` begin whose tags all have a higher version than that
    /// of `image`.
    fn first_higher_version(&self, service: &ServiceName, image: &Image) -> Option<usize> {
        let version = TagVersion::of(image)?;

        // Skip failed first attempts, whose tag may only have been a typo.
        let mut first = None;
        for (index, writer) in self.writers.iter().enumerate().rev() {
            if writer.service != *service || writer.is_tentative {
                continue;
            }
            if !TagVersion::of(&writer.image.image).is_some_and(|other| version.is_below(&other)) {
                break;
            }
            first = Some(index);
        }
        first
    }

    fn position(&self, service: &ServiceName, template: &Template) -> Option<usize> {
        self.writers
            .iter()
            .position(|writer| writer.service == *service && writer.image.is_image_of(template))
    }
}

/// The version in a tag such as `postgres:16.4-alpine` or `web:v2`.
struct TagVersion<'i> {
    repository: &'i str,
    numbers: Vec<u32>,
}

impl<'i> TagVersion<'i> {
    /// `None` unless the tag starts with a dotted number.
    fn of(image: &'i Image) -> Option<Self> {
        let name = image.as_str().split('@').next()?;
        let (repository, tag) = name.rsplit_once(':')?;
        let version = tag.strip_prefix('v').unwrap_or(tag).split('-').next()?;

        let mut numbers = Vec::new();
        for part in version.split('.') {
            if part.len() > VERSION_DIGITS_MAX {
                return None;
            }
            numbers.push(part.parse().ok()?);
        }
        Some(Self { repository, numbers })
    }

    /// Only the numbers that both have count, because `16` follows the newest `16.x`.
    fn is_below(&self, other: &Self) -> bool {
        let shared = self.numbers.len().min(other.numbers.len());
        let is_same_scheme =
            self.repository == other.repository && self.is_date() == other.is_date();
        is_same_scheme && self.numbers[..shared] < other.numbers[..shared]
    }

    /// Whether it starts with a year. Some projects have gone from `2021.12` to `1.0`.
    fn is_date(&self) -> bool {
        self.numbers.first().is_some_and(|first| (2000..2100).contains(first))
    }
}

impl ResolvedImage {
    /// The image that the tasks of `template` run.
    pub(crate) fn of(template: &Template) -> Self {
        Self { image: template.image.clone(), pinned: template.pinned.clone() }
    }

    /// Compares as [`Template::has_image_of`] does.
    fn is_image_of(&self, template: &Template) -> bool {
        self.pinned == template.pinned && (self.pinned.is_some() || self.image == template.image)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::PinnedImage;

    fn db() -> ServiceName {
        "db".parse().unwrap()
    }

    fn template(tag: &str, build: usize) -> Template {
        let pinned = PinnedImage::parse(&format!("sha256:{build:064}"));
        Template { pinned, ..Template::new(Image::parse(tag).unwrap()) }
    }

    fn history(writers: &[(&str, usize)]) -> DataHistory {
        let mut history = DataHistory::default();
        for (tag, build) in writers {
            history.record(&db(), &template(tag, *build));
        }
        history
    }

    #[test]
    fn rebuilt_image_of_an_old_tag_is_still_older() {
        let history = history(&[("pg:16", 1), ("pg:17", 2)]);
        assert!(history.newer_than(&db(), &template("pg:16", 3)).is_some());
        assert!(history.newer_than(&db(), &template("pg:17", 3)).is_none());
    }

    #[test]
    fn rebuilt_image_of_an_old_tag_stays_older_after_it_has_run() {
        let history = history(&[("pg:16", 1), ("pg:17", 2), ("pg:16", 3)]);
        assert!(history.newer_than(&db(), &template("pg:16", 3)).is_some());
        assert!(history.newer_than(&db(), &template("pg:17", 2)).is_none());
    }

    #[test]
    fn unknown_image_is_older_if_its_tag_has_a_lower_version() {
        let cases = [
            ("pg:17", "pg:16", true),
            ("pg:17.2-alpine", "pg:17.1", true),
            ("reg:5000/app:v1.10.0", "reg:5000/app:v1.9.3", true),
            ("app:2027.01", "app:2026.12", true),
            ("pg:16", "pg:17", false),
            ("app:2021.12", "app:1.0", false),
            ("pg:17.2", "pg:17", false),
            ("mysql:8", "mariadb:5", false),
            ("app:9876543", "app:1234567", false),
            ("app:9a", "app:1b", false),
            ("app:latest", "app:1", false),
        ];
        for (running, next, is_older) in cases {
            let history = history(&[(running, 1)]);
            let newer = history.newer_than(&db(), &template(next, 2));
            assert_eq!(newer.is_some(), is_older, "{next} after {running}");
        }
    }

    #[test]
    fn lower_version_stays_older_although_it_ran_later() {
        let mut history = history(&[("pg:17", 1)]);
        history.rewind_to(&db(), &template("pg:16", 2), WallTime(0));
        history.record(&db(), &template("pg:16", 2));
        assert!(history.newer_than(&db(), &template("pg:17", 1)).is_none());

        history.record(&db(), &template("pg:17", 1));
        assert!(history.newer_than(&db(), &template("pg:16", 2)).is_some());
    }

    #[test]
    fn snapshot_does_not_vouch_for_backups_from_before_its_restore() {
        let old = template("pg:16", 1);
        let mut snapshot = history(&[("pg:16", 1), ("pg:17", 2)]);
        snapshot.rewind_to(&db(), &old, WallTime(10));

        let mut recreated = DataHistory::default();
        recreated.restore(&snapshot, WallTime(30));
        assert!(recreated.successor_of(&db(), &old, Some(WallTime(20))).is_some());
        assert!(recreated.successor_of(&db(), &old, Some(WallTime(40))).is_none());
    }

    #[test]
    fn return_to_latest_is_an_upgrade() {
        let history = history(&[("reg:5000/app", 1), ("reg:5000/app:1.4", 2)]);
        assert!(history.newer_than(&db(), &template("reg:5000/app", 3)).is_none());
    }

    #[test]
    fn failed_first_attempt_does_not_count_as_older() {
        let mut history = DataHistory::default();
        history.record_tentative(&db(), &template("pg:17", 2));
        history.record(&db(), &template("pg:16", 1));
        history.forget_tentative(&db());
        assert!(history.newer_than(&db(), &template("pg:17", 2)).is_none());
    }

    #[test]
    fn new_image_of_the_current_tag_is_not_older() {
        let history = history(&[("pg:latest", 1), ("pg:latest", 2)]);
        assert!(history.newer_than(&db(), &template("pg:latest", 3)).is_none());
        assert!(history.newer_than(&db(), &template("pg:latest", 1)).is_some());
    }

    #[test]
    fn busy_service_does_not_evict_the_writers_of_another() {
        let mut history = history(&[("pg:16", 1), ("pg:17", 2)]);
        for build in 10..1_000 {
            history.record(&"web".parse().unwrap(), &template("web:latest", build));
        }

        assert!(history.newer_than(&db(), &template("pg:16", 1)).is_some());
        assert_eq!(history.writers.len(), 2 + WRITERS_KEPT);
    }
}
