//! Merges files, and services that extend others. Both sides are in long form.

use crate::keys::Kind;
use crate::node::{Node, Tag, Value};
use std::collections::BTreeMap;

/// Merges `overlay` into `base`. Tags stay on the result, because after `extends` they still apply
/// to earlier files.
pub(crate) fn merge(base: &mut Node, overlay: Node, kind: Kind) {
    if let Kind::Short(_, long) = kind {
        return merge(base, overlay, *long);
    }

    let replaces_base = overlay.tag != Tag::Merge
        || base.tag == Tag::Reset
        || matches!(kind, Kind::Command)
        || switches_driver(base, &overlay, kind);
    if replaces_base {
        *base = overlay;
        return;
    }

    match (&mut base.value, overlay.value) {
        (_, Value::Null) => {}
        (Value::Map(map), Value::Map(more)) => {
            for (name, node) in more {
                // In a mapping such as `environment`, a new entry replaces the old one even if it
                // is null.
                if !matches!(kind, Kind::Mapping)
                    && let Some(old) = map.get_mut(&name)
                {
                    merge(old, node, kind.of(&name));
                } else {
                    map.insert(name, node);
                }
            }
        }
        (Value::List(items), Value::List(more)) => {
            items.extend(more);
            if let Kind::ListOf(_, identity) = kind {
                *items = unique(std::mem::take(items), identity);
            }
        }
        (_, value) => *base = Node { value, ..overlay },
    }
}

/// Whether `over` names another driver than the one that `base` has options for. The options of one
/// logging driver mean nothing to another.
fn switches_driver(base: &Node, over: &Node, kind: Kind) -> bool {
    let Some(old) = base.str_at("driver") else { return false };
    let Some(new) = over.str_at("driver") else { return false };
    matches!(kind, Kind::Record(_)) && base.get("options").is_some() && old != new
}

impl Kind {
    /// The type of the value of a key in a map of this type.
    fn of(self, name: &str) -> Self {
        if let Self::Record(keys) = self {
            return keys.iter().find(|key| key.name == name).map_or(Self::Any, |key| key.kind);
        }
        if let Self::MapOf(item) = self { *item } else { Self::Any }
    }
}

/// Lets each item replace an earlier one that has the same values at the keys `identity`, or
/// without keys an equal one. An item with none of these keys is identified by its `source`, if it
/// has one.
pub(crate) fn unique(items: Vec<Node>, identity: &[&str]) -> Vec<Node> {
    let mut kept: Vec<Node> = Vec::new();
    let mut positions = BTreeMap::new();
    for item in items {
        let Some(id) = item_id(&item, identity) else {
            kept.push(item);
            continue;
        };

        let position = *positions.entry(id).or_insert(kept.len());
        if position == kept.len() {
            kept.push(item);
        } else {
            kept[position] = item;
        }
    }
    kept
}

/// What makes two items of a list the same.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum ItemId {
    /// The whole item, as JSON.
    Whole(String),
    /// Its values at the identifying keys, as JSON.
    Keys(Vec<Option<String>>),
    Source(String),
}

/// `None` for an item that nothing identifies, and that therefore never replaces another.
fn item_id(item: &Node, identity: &[&str]) -> Option<ItemId> {
    let json = |node: &Node| node.to_json().to_string();
    if identity.is_empty() {
        return Some(ItemId::Whole(json(item)));
    }

    let values: Vec<_> = identity.iter().map(|key| item.get(key).map(json)).collect();
    if values.iter().any(Option::is_some) {
        return Some(ItemId::Keys(values));
    }
    item.str_at("source").map(|source| ItemId::Source(source.to_owned()))
}

/// Removes what `!reset` has marked, once nothing more is merged.
pub(crate) fn remove_resets(node: &mut Node) {
    if let Value::Map(map) = &mut node.value {
        map.retain(|_, node| node.tag != Tag::Reset);
    } else if let Value::List(items) = &mut node.value {
        items.retain(|node| node.tag != Tag::Reset);
    }
    for child in node.children_mut() {
        remove_resets(child);
    }
}
