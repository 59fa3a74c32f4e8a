//! The search field above a list. It also works without JavaScript: the browser opens the same page
//! with a query.

use crate::visit::Visit;
use maud::{Html, html};

/// A search field that filters the page. `name` is its query parameter.
pub(super) fn field(visit: &Visit, name: &str, label: &str) -> Html {
    html! {
        form.search role="search" action=(visit.here) {
            label for=(name) { (label) }
            input #(name) type="search" name=(name) value=(visit.fields.get(name));
            button type="submit" { "Show" }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::visit::Fields;
    use crate::visit::tests::visit;

    #[test]
    fn the_field_keeps_what_was_typed() {
        let fields = Fields::parse(b"service=%22web");
        let text = field(&Visit { fields, ..visit("events", &["view"]) }, "service", "Service");
        let text = text.into_string();
        assert!(text.contains(r#"action="events""#), "{text}");
        assert!(text.contains(r#"name="service" value="&quot;web""#), "{text}");
    }
}
