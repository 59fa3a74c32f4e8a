//! Checks a document against its shape.

use crate::shape::Shape;
use serde_json::{Map, Number, Value};
use std::ops::RangeInclusive;
use warren_core::spec::{FieldError, check_text};

/// Checks types, formats, ranges and keys. Shorthands must already be expanded.
pub(crate) fn check(shape: &Shape, value: &Value) -> Result<(), FieldError> {
    let refuse = |problem: String| Err(FieldError::new("", problem));
    match (shape.full(), value) {
        (Shape::Text(None), Value::String(_)) | (Shape::Boolean, Value::Bool(_)) => Ok(()),
        (Shape::Text(Some(format)), Value::String(text)) => {
            check_text(format, text).or_else(refuse)
        }
        (Shape::Integer(range), Value::Number(number)) => check_integer(range, number),
        (Shape::List(item_shape), Value::Array(items)) => {
            for (i, item) in items.iter().enumerate() {
                check(item_shape, item).map_err(|error| error.within(&format!("[{i}]")))?;
            }
            Ok(())
        }
        (Shape::Map(key_shape, value_shape), Value::Object(map)) => {
            for (key, value) in map {
                check(key_shape, &key.as_str().into())?;
                check(value_shape, value).map_err(|error| error.within(key))?;
            }
            Ok(())
        }
        (Shape::Object(_), Value::Object(object)) => check_object(shape, object),
        (_, Value::Null) => refuse("a value is missing".to_owned()),
        (_, _) => refuse("has the wrong type".to_owned()),
    }
}

/// Turns the numbers of a manifest into strings where its fields expect those. It's for documents
/// from other YAML parsers, which can't know that `requests: 50` is a quantity.
pub fn quote_numbers(manifest: &mut Value) {
    quote(Shape::service(), manifest);
}

fn quote(shape: &Shape, value: &mut Value) {
    match (shape.full(), &mut *value) {
        (Shape::Text(_), Value::Number(number)) => *value = number.to_string().into(),
        (Shape::List(item_shape), Value::Array(items)) => {
            for item in items {
                quote(item_shape, item);
            }
        }
        (Shape::Map(_, value_shape), Value::Object(map)) => {
            for value in map.values_mut() {
                quote(value_shape, value);
            }
        }
        (Shape::Object(_), Value::Object(map)) => {
            for (key, value) in map {
                if let Ok(field) = shape.field(key) {
                    quote(&field.shape, value);
                }
            }
        }
        (_, _) => {}
    }
}

fn check_integer(range: &RangeInclusive<u64>, number: &Number) -> Result<(), FieldError> {
    if number.as_u64().is_some_and(|number| range.contains(&number)) {
        return Ok(());
    }

    // If the number is too small, a maximum that only comes from the field's type isn't worth
    // mentioning.
    let min = *range.start();
    let max = *range.end();
    let is_too_small = number.as_u64().is_some_and(|number| number < min);
    let upper_bound = if is_too_small && max >= u64::from(u32::MAX) {
        "or more".to_owned()
    } else {
        format!("to {max}")
    };
    Err(FieldError::new("", format!("{number} is out of range: write {min} {upper_bound}")))
}

fn check_object(shape: &Shape, object: &Map<String, Value>) -> Result<(), FieldError> {
    for (key, value) in object {
        check(&shape.field(key)?.shape, value).map_err(|error| error.within(key))?;
    }

    let fields = shape.fields().iter();
    let mut required = fields.clone().filter(|field| field.is_required);
    if let Some(field) = required.find(|field| !object.contains_key(&field.name)) {
        return Err(FieldError::new(&field.name, format!("is missing. {}", field.description)));
    }

    let exclusive: Vec<_> =
        fields.filter(|field| field.is_exclusive).map(|field| field.name.as_str()).collect();
    let given = exclusive.iter().filter(|key| object.contains_key(**key)).count();
    if !exclusive.is_empty() && given != 1 {
        return Err(FieldError::new("", format!("write exactly one of {}", exclusive.join(", "))));
    }
    Ok(())
}
