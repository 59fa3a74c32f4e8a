//! What a manifest may leave out or abbreviate.
//!
//! Most defaults are constants in the schema. The few that depend on other keys are in
//! [`contextual`]. [`fill`] and [`prune`] use the same ones, so each undoes the other.

use crate::shape::Shape;
use serde_json::{Map, Value, json};
use warren_core::spec::{
    FieldError, FileRef, IngressRoute, MetricCheck, MetricName, RestartPolicy, UpdateSettings,
    check_text, profile,
};
use warren_core::units::Span;

type Object = Map<String, Value>;

/// The sections `update`, `canary` and `analysis` of the profile that a document names. They
/// override the schema's defaults.
pub(crate) fn of_profile(document: &Value) -> Value {
    let name = document["update"]["profile"].as_str().and_then(|name| name.parse().ok());
    let Some(name) = name else { return json!({}) };
    let settings = UpdateSettings { profile: None, ..profile(name) };
    json!(warren_core::spec::RolloutSections::from(settings))
}

/// Inserts the default of each absent key.
pub(crate) fn fill(
    shape: &Shape,
    document: &mut Value,
    inherited: Option<&Value>,
) -> Result<(), FieldError> {
    walk("", shape, document, inherited, &|object, defaults| {
        for (key, default) in defaults {
            object.entry(key).or_insert(default);
        }
    })
}

/// Removes each key that has its default value from a complete document.
pub(crate) fn prune(shape: &Shape, document: &mut Value, inherited: Option<&Value>) {
    let pruned = walk("", shape, document, inherited, &|object, defaults| {
        let is_default = |key: &String, value: &Value| {
            // A section is empty once all of its own keys are pruned.
            defaults.get(key).is_some_and(|default| default == value || *value == json!({}))
        };
        // `approve: {min: 1}` says more than `approve: {}`.
        if object.len() > 1 || !object.contains_key("min") {
            object.retain(|key, value| !is_default(key, value));
        }
    });
    debug_assert!(pruned.is_ok(), "a complete document has all that defaults depend on");
}

/// Calls `visit` with each object below `value` and its defaults, innermost first. `key` is where
/// `value` sits.
fn walk(
    key: &str,
    shape: &Shape,
    value: &mut Value,
    inherited: Option<&Value>,
    visit: &dyn Fn(&mut Object, Object),
) -> Result<(), FieldError> {
    if let (Shape::List(shape), Some(items)) = (shape.full(), value.as_array_mut()) {
        for (i, item) in items.iter_mut().enumerate() {
            walk(key, shape, item, None, visit).map_err(|error| error.within(&format!("[{i}]")))?;
        }
        return Ok(());
    }

    let contextual_defaults = contextual(key, value)?;
    let Some(object) = value.as_object_mut() else { return Ok(()) };
    let mut defaults = Object::new();
    for field in shape.fields() {
        let name = &field.name;
        let default_override = contextual_defaults.get(name).or_else(|| inherited?.get(name));
        let default = default_override.or(field.default.as_ref());

        // Don't descend into a value that equals its default. It has nothing to fill in, and
        // pruning its items would make it differ from the default.
        if let Some(value) = object.get_mut(name)
            && Some(&*value) != default
        {
            walk(name, &field.shape, value, default_override, visit).map_err(|e| e.within(name))?;
        }
        if let Some(default) = default {
            defaults.insert(name.clone(), default.clone());
        }
    }

    visit(object, defaults);
    Ok(())
}

/// The defaults of the object at `key` that depend on where it is, or on its other keys.
fn contextual(key: &str, object: &Value) -> Result<Value, FieldError> {
    let defaults = match key {
        "" => object.get("schedule").map(|_| json!({ "mode": "job" })),
        "readiness" => Some(json!({ "retries": 1 })),
        "secrets" => parse_str(&object["name"])
            .map(|name| json!({ "target": FileRef::secret_target(&name) })),
        "restart" => parse_str::<Span>(&object["delay"]).map(
            |delay| json!({ "delay_max": Span(delay.0.max(RestartPolicy::default().delay_max)) }),
        ),
        "steps" => {
            object.get("weight").map(|_| json!({ "hold": Span(UpdateSettings::CANARY_WINDOW) }))
        }
        "metrics" => metric_defaults(object)?,
        _ => None,
    };
    Ok(defaults.unwrap_or_default())
}

/// A metric's default query and, for a built-in one, its source.
fn metric_defaults(metric: &Value) -> Result<Option<Value>, FieldError> {
    let Some(name) = parse_str::<MetricName>(&metric["name"]) else { return Ok(None) };
    let check = MetricCheck::of(name.clone(), parse_str(&metric["source"]));
    let query = check.map_err(|problem| FieldError::new("name", problem))?.query;

    Ok(Some(match MetricCheck::built_in(name) {
        Ok(built_in) => json!({ "query": query, "source": built_in.source }),
        Err(_) => json!({ "query": query }),
    }))
}

fn parse_str<T: std::str::FromStr>(value: &Value) -> Option<T> {
    value.as_str()?.parse().ok()
}

/// Replaces shorthands with what they stand for.
pub(crate) fn expand(document: &mut Value) -> Result<(), FieldError> {
    for (i, route) in items(document, "/routes").enumerate() {
        if let Some(parsed) = route.as_str().map(str::parse::<IngressRoute>) {
            *route = json!(parsed.map_err(|e| FieldError::new(format!("routes[{i}]"), e))?);
        }
    }

    if let Some(cron) = document.get_mut("schedule").filter(|schedule| schedule.is_string()) {
        *cron = json!({ "cron": cron.take() });
    }

    wrap_in_list(document.pointer_mut("/update/match"));
    for step in items(document, "/canary/steps") {
        expand_step(step);
    }
    Ok(())
}

fn expand_step(step: &mut Value) {
    if step.is_string() {
        *step = json!({ "weight": step.take() });
    }
    wrap_in_list(step.get_mut("match"));

    let Some(step) = step.as_object_mut() else { return };
    let Some(analyze) = step.get("analyze").and_then(Value::as_bool) else { return };
    if analyze {
        step.insert("analyze".to_owned(), json!({}));
    } else {
        step.shift_remove("analyze");
    }
}

/// A single rule is short for a list of one.
fn wrap_in_list(rules: Option<&mut Value>) {
    if let Some(rule) = rules
        && rule.is_object()
    {
        *rule = json!([rule.take()]);
    }
}

/// The opposite of [`expand`], where a shorthand is easier to read.
pub(crate) fn abbreviate(document: &mut Value) {
    for list in ["/publish", "/routes"] {
        let objects = items(document, list).filter_map(Value::as_object_mut).flatten();
        for (_, port) in objects.filter(|(key, _)| *key == "port" || *key == "to") {
            if let Some(number) = port.as_str().and_then(|port| port.parse::<u16>().ok()) {
                *port = number.into();
            }
        }
    }

    for analyze in items(document, "/canary/steps").filter_map(|step| step.get_mut("analyze")) {
        if *analyze == json!({}) {
            *analyze = true.into();
        }
    }

    if let Some(keys) = document.as_object_mut()
        && let Some(image) = keys.shift_remove("image")
    {
        keys.shift_insert(1, "image".to_owned(), image);
    }
}

/// Makes `canary.window` the hold time of those steps beside it that have none. Without steps
/// beside it, the window stays, and later applies to all steps that the service already has.
pub(crate) fn spread_window(document: &mut Value) -> Result<(), FieldError> {
    expand(document)?;
    if items(document, "/canary/steps").next().is_none() {
        return Ok(());
    }

    let canary = document.get_mut("canary").and_then(Value::as_object_mut);
    let Some(canary) = canary else { return Ok(()) };
    if canary.contains_key("weight") {
        let problem = "a canary has either a weight or steps: keep one of them";
        return Err(FieldError::new("canary.weight", problem));
    }

    let Some(Value::String(window)) = canary.shift_remove("window") else { return Ok(()) };
    check_text("Span", &window).map_err(|problem| FieldError::new("canary.window", problem))?;
    for step in items(document, "/canary/steps").filter_map(Value::as_object_mut) {
        if let Some(Value::Object(ramp)) = step.get_mut("ramp") {
            ramp.entry("every").or_insert(window.as_str().into());
        } else if step.contains_key("weight") {
            step.entry("hold").or_insert(window.as_str().into());
        }
    }
    Ok(())
}

fn items<'d>(document: &'d mut Value, pointer: &str) -> impl Iterator<Item = &'d mut Value> {
    document.pointer_mut(pointer).and_then(Value::as_array_mut).into_iter().flatten()
}
