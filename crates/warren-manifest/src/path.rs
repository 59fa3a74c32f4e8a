//! Paths into a document, such as `resources.memory`, `env.LOG` or `routes[0].tls`.

use crate::shape::Shape;
use serde_json::{Map, Value, json};
use warren_core::spec::FieldError;

/// A path that exists in the shape of a service manifest.
pub(crate) struct Path {
    /// Each segment, with the shape of the value that contains it.
    segments: Vec<(&'static Shape, Segment)>,
    /// The shape of the value at the path.
    pub(crate) shape: &'static Shape,
}

enum Segment {
    Key(String),
    Index(usize),
}

impl Path {
    /// Parses a path. In a map such as `labels`, the whole rest of the path is the key, because
    /// keys may contain dots.
    pub(crate) fn parse(text: &str) -> Result<Self, FieldError> {
        let mut segments = Vec::new();
        let mut shape = Shape::service();
        let mut rest = text;
        loop {
            let parent = text[..text.len() - rest.len()].trim_end_matches('.');
            let (segment, child_shape, after) = match shape.full() {
                Shape::Map(_, value) => (Segment::Key(rest.to_owned()), &**value, ""),
                Shape::List(item) => {
                    let bracketed = rest.strip_prefix('[').and_then(|rest| rest.split_once(']'));
                    let parsed =
                        bracketed.and_then(|(index, after)| Some((index.parse().ok()?, after)));
                    let problem = format!("is a list: pick an item, as in {parent}[0]");
                    let (index, after) = parsed.ok_or_else(|| FieldError::new(parent, problem))?;
                    (Segment::Index(index), &**item, after)
                }
                _ => {
                    let (key, after) = rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len()));
                    let field = shape.field(key).map_err(|error| error.within(parent))?;
                    (Segment::Key(key.to_owned()), &field.shape, after)
                }
            };

            segments.push((shape, segment));
            shape = child_shape;
            if after.is_empty() {
                return Ok(Self { segments, shape });
            }
            rest = after.strip_prefix('.').unwrap_or(after);
        }
    }

    /// Whether the path ends at a key that users choose, as in `env.LOG`.
    pub(crate) fn is_map_entry(&self) -> bool {
        self.segments.last().is_some_and(|(parent, _)| matches!(parent.full(), Shape::Map(..)))
    }

    /// The value at this path.
    pub(crate) fn get<'d>(&self, document: &'d Value) -> Option<&'d Value> {
        self.segments.iter().try_fold(document, |value, (_, segment)| match segment {
            Segment::Key(key) => value.get(key),
            Segment::Index(index) => value.get(index),
        })
    }

    /// Sets the value at this path, creating the objects above it, or removes the value.
    ///
    /// # Errors
    /// A list on the way is too short.
    pub(crate) fn put(&self, document: &mut Value, new: Option<Value>) -> Result<(), String> {
        if new.is_none() && self.get(document).is_none() {
            return Ok(());
        }

        let mut value = document;
        for (depth, (parent, segment)) in self.segments.iter().enumerate() {
            let removes = new.is_none() && depth + 1 == self.segments.len();
            value = match (segment, value) {
                (Segment::Key(key), Value::Object(object)) if removes => {
                    object.shift_remove(key);
                    return Ok(());
                }
                (Segment::Key(key), Value::Object(object)) => {
                    remove_alternative(parent, object, key);
                    object.entry(key).or_insert_with(|| json!({}))
                }
                (Segment::Index(index), Value::Array(items)) if removes => {
                    // Can't panic, because `get` found the item above.
                    items.remove(*index);
                    return Ok(());
                }
                (Segment::Index(index), Value::Array(items)) if *index < items.len() => {
                    &mut items[*index]
                }
                (_, _) => return Err("the list has no such item: set the whole list".to_owned()),
            };
        }

        *value = new.unwrap_or_default();
        Ok(())
    }
}

/// If `key` is one of several mutually exclusive keys, removes the one that it replaces, as a TCP
/// probe replaces an HTTP probe.
fn remove_alternative(shape: &Shape, object: &mut Map<String, Value>, key: &str) {
    let exclusive = shape.fields().iter().filter(|field| field.is_exclusive);
    if !exclusive.clone().any(|field| field.name == key) {
        return;
    }

    let mut others = exclusive.filter(|field| field.name != key);
    if let Some(replaced) = others.find(|field| object.contains_key(&field.name)) {
        object.shift_remove(&replaced.name);
    }
}
