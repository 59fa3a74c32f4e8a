//! The JSON Schema of the spec, and a form of it that is easier to walk.

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema};
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use std::sync::LazyLock;
use warren_core::spec::{AnalysisTemplate, FieldError, Manifest};

/// The type of a value in a document.
#[derive(Clone, Debug)]
pub enum Shape {
    /// A string, with the name of its format if [`warren_core::spec::check_text`] can validate it.
    Text(Option<String>),
    /// A whole number.
    Integer(RangeInclusive<u64>),
    /// `true` or `false`.
    Boolean,
    /// A list of items.
    List(Box<Shape>),
    /// A map whose keys users choose, such as `env`: the shapes of its keys and of its values.
    Map(Box<Shape>, Box<Shape>),
    /// A map with fixed keys.
    Object(Vec<Field>),
    /// A value, and the shorthand that YAML accepts for it.
    Either(Box<Shape>, Box<Shape>),
}

/// A key of an object.
#[derive(Clone, Debug)]
pub struct Field {
    /// The key.
    pub name: String,
    /// The type of its value.
    pub shape: Shape,
    /// Its documentation, in Markdown.
    pub description: String,
    /// The value of an absent key, unless that depends on other keys.
    pub default: Option<Value>,
    /// Whether the key must be present.
    pub is_required: bool,
    /// Whether it's one of several keys of which the object has exactly one, like the probes of a
    /// health check.
    pub is_exclusive: bool,
}

/// The JSON Schema of a service manifest, for editors.
#[must_use]
pub fn json_schema() -> Value {
    // YAML has no need for quotes around `0.5` or `true`, and manifests keep such values as text.
    let mut allow_scalars = RecursiveTransform(|schema: &mut Schema| {
        if has_type(schema.as_value(), "string") && schema.get("enum").is_none() {
            schema.insert("type".into(), json!(["string", "number", "boolean"]));
            schema.remove("format");
        }
    });
    let mut schema = schema_of::<Manifest>();
    schemars::transform::Transform::transform(&mut allow_scalars, &mut schema);
    schema.insert("additionalProperties".into(), false.into());
    schema.to_value()
}

fn schema_of<T: JsonSchema>() -> Schema {
    let settings = SchemaSettings::default().with(|settings| settings.inline_subschemas = true);
    settings.into_generator().into_root_schema_for::<T>()
}

impl Shape {
    /// The shape of a service manifest.
    #[must_use]
    pub fn service() -> &'static Self {
        static SHAPE: LazyLock<Shape> =
            LazyLock::new(|| Shape::of(schema_of::<Manifest>().as_value()));
        &SHAPE
    }

    /// The shape of an analysis template.
    #[must_use]
    pub fn analysis_template() -> &'static Self {
        static SHAPE: LazyLock<Shape> =
            LazyLock::new(|| Shape::of(schema_of::<AnalysisTemplate>().as_value()));
        &SHAPE
    }

    /// The shape without its shorthand.
    #[must_use]
    pub fn full(&self) -> &Self {
        if let Self::Either(full, _) = self { full } else { self }
    }

    /// The keys of an object. Empty for other shapes.
    #[must_use]
    pub fn fields(&self) -> &[Field] {
        if let Self::Object(fields) = self.full() { fields } else { &[] }
    }

    /// Looks up a key of an object. The error suggests the key that was probably meant.
    pub(crate) fn field(&self, key: &str) -> Result<&Field, FieldError> {
        let fields = self.fields();
        if let Some(field) = fields.iter().find(|field| field.name == key) {
            return Ok(field);
        }

        let key: String = key.chars().take(80).collect();
        let names = fields.iter().map(|field| field.name.as_str());
        let closest = names.clone().min_by_key(|name| strsim::damerau_levenshtein(name, &key));
        let closest = closest.filter(|name| strsim::damerau_levenshtein(name, &key) <= 2);
        let parent =
            fields.iter().find(|field| field.shape.fields().iter().any(|inner| inner.name == key));

        let advice = match (misplaced(&key), closest, parent) {
            (Some(advice), ..) => advice.to_owned(),
            (_, Some(name), _) => format!("did you mean {name}?"),
            (.., Some(parent)) => format!("did you mean {}.{key}?", parent.name),
            _ if fields.is_empty() => "this value has no keys".to_owned(),
            _ => format!("write one of {}", names.collect::<Vec<_>>().join(", ")),
        };
        Err(FieldError::new("", format!("unknown key {key:?}: {advice}")))
    }

    fn of(schema: &Value) -> Self {
        let boxed = |schema| Box::new(Self::of(schema));
        let alternatives =
            items(&schema["anyOf"]).filter(|alternative| alternative["type"] != "null");
        match alternatives.collect::<Vec<_>>()[..] {
            [only] => return Self::of(only),
            [full, short] => return Self::Either(boxed(full), boxed(short)),
            _ => {}
        }

        if has_type(schema, "integer") {
            let bound = |key: &str, default| schema[key].as_u64().unwrap_or(default);
            Self::Integer(bound("minimum", 0)..=bound("maximum", u32::MAX.into()))
        } else if has_type(schema, "boolean") {
            Self::Boolean
        } else if has_type(schema, "array") {
            Self::List(boxed(&schema["items"]))
        } else if schema["additionalProperties"].is_object() {
            Self::Map(boxed(&schema["propertyNames"]), boxed(&schema["additionalProperties"]))
        } else if has_type(schema, "object") {
            // The fields of `oneOf` variants exclude each other; the object's own fields don't.
            let exclusive = items(&schema["oneOf"]).flat_map(|variant| fields(variant, true));
            Self::Object(exclusive.chain(fields(schema, false)).collect())
        } else {
            Self::Text(schema["format"].as_str().map(str::to_owned))
        }
    }
}

fn fields(object: &Value, is_exclusive: bool) -> impl Iterator<Item = Field> {
    object["properties"].as_object().into_iter().flatten().map(move |(name, schema)| {
        // schemars puts the comment of an enum variant on the object around its one key.
        let documented = if is_exclusive { object } else { schema };
        Field {
            name: name.clone(),
            shape: Shape::of(schema),
            description: documented["description"].as_str().unwrap_or_default().replace('\n', " "),
            default: schema.get("default").filter(|default| !default.is_null()).cloned(),
            is_required: !is_exclusive && items(&object["required"]).any(|key| key == name),
            is_exclusive,
        }
    })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn has_type(schema: &Value, name: &str) -> bool {
    schema["type"] == name || items(&schema["type"]).any(|one| one == name)
}

/// Where a key belongs that other tools have in another place.
fn misplaced(key: &str) -> Option<&'static str> {
    Some(match key {
        "mirror" => "write it below update, as in `update: {mirror: 10%}`",
        "sticky" => "write it below update, as in `update: {sticky: cookie}`",
        "match" => {
            "write it below update or in a step, as in `match: {header: {x-canary: \"true\"}}`"
        }
        "route" => "write `routes` for hostnames, or `match` for requests that get the new version",
        _ => return None,
    })
}
