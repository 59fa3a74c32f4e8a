//! Builds a tree from YAML events, with anchors, merge keys and the scalar types of Go's YAML
//! library.

use crate::node::{Map, Node, Position, Problem, Tag, Value};
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, Tag as YamlTag};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum nesting of a document, which bounds the recursion of everything that walks it.
const DEPTH_MAX: usize = 64;
/// The approximate memory of a node apart from its text, in bytes.
const NODE_BYTES: usize = 100;

/// The parser's anchor ID for a node without an anchor.
const NO_ANCHOR: usize = 0;

const TOO_LARGE: &str = "the project is too large once its aliases are expanded: check for aliases that repeat each other";

/// A node with its size, once aliases are expanded.
#[derive(Clone)]
struct Measured {
    node: Node,
    bytes: usize,
    /// The number of levels below it.
    height: usize,
}

/// A list or a map whose end hasn't been read yet.
struct Open {
    measured: Measured,
    anchor: usize,
    /// The keys and values of a map alternate.
    children: Vec<Node>,
}

/// Assembles documents from the parser's events.
struct TreeBuilder<'a> {
    /// How many more bytes the project may take.
    budget: &'a mut usize,
    documents: Vec<Node>,
    /// The collections around the next node, outermost first.
    open: Vec<Open>,
    anchors: BTreeMap<usize, Measured>,
}

/// Parses all documents of a file. Their size is subtracted from `budget`, which stops a "billion
/// laughs" attack.
pub(crate) fn parse(file: &Arc<str>, text: &str, budget: &mut usize) -> Result<Vec<Node>, Problem> {
    let position =
        |line, column: usize| Position { file: Arc::clone(file), line, column: column + 1 };

    let mut builder =
        TreeBuilder { budget, documents: Vec::new(), open: Vec::new(), anchors: BTreeMap::new() };
    for event in Parser::new_from_str(text.trim_start_matches('\u{feff}')) {
        let (event, span) = event.map_err(|error| {
            position(error.marker().line(), error.marker().col()).problem("", error.info())
        })?;
        builder.handle(event, &position(span.start.line(), span.start.col()))?;
    }
    Ok(builder.documents)
}

impl TreeBuilder<'_> {
    fn handle(&mut self, event: Event<'_>, at: &Position) -> Result<(), Problem> {
        let new_node = |value, tag: Option<&YamlTag>| Node {
            value,
            at: at.clone(),
            tag: tag_of(tag),
            is_private: false,
        };

        match event {
            Event::SequenceStart { anchor_id: anchor, tag, .. } => {
                self.start_collection(new_node(Value::List(Vec::new()), tag.as_deref()), anchor);
            }
            Event::MappingStart { anchor_id: anchor, tag, .. } => {
                self.start_collection(new_node(Value::Map(Map::new()), tag.as_deref()), anchor);
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.end_collection(at)?,
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                let is_text = tag.as_ref().is_some_and(|tag| tag.suffix() == "str");
                let is_typed = matches!(style, ScalarStyle::Plain { .. }) && !is_text;
                let value = if is_typed { scalar(&text) } else { (*text).into() };

                let node = new_node(value, tag.as_deref());
                let bytes = NODE_BYTES + text.len();
                self.add_node(Measured { node, bytes, height: 0 }, anchor, bytes, at)?;
            }
            Event::Alias { anchor_id: anchor, .. } => {
                let Some(copy) = self.anchors.get(&anchor).cloned() else {
                    return Err(at.problem("", "an alias can't contain itself"));
                };
                let cost = copy.bytes;
                self.add_node(copy, NO_ANCHOR, cost, at)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn start_collection(&mut self, node: Node, anchor: usize) {
        let measured = Measured { node, bytes: NODE_BYTES, height: 0 };
        self.open.push(Open { measured, anchor, children: Vec::new() });
    }

    fn end_collection(&mut self, at: &Position) -> Result<(), Problem> {
        let Some(Open { mut measured, anchor, children }) = self.open.pop() else { return Ok(()) };
        measured.node = fill_collection(measured.node, children)?;
        // The children were charged when they were added.
        self.add_node(measured, anchor, NODE_BYTES, at)
    }

    /// Adds a complete node to its parent, or as a document, and charges `cost` bytes for it.
    fn add_node(
        &mut self,
        measured: Measured,
        anchor: usize,
        cost: usize,
        at: &Position,
    ) -> Result<(), Problem> {
        // An anchor keeps a second copy of the whole node.
        let cost = if anchor == NO_ANCHOR { cost } else { cost + measured.bytes };
        *self.budget = self.budget.checked_sub(cost).ok_or_else(|| at.problem("", TOO_LARGE))?;
        if self.open.len() + measured.height > DEPTH_MAX {
            return Err(at.problem("", format!("is nested more than {DEPTH_MAX} levels deep")));
        }

        if anchor != NO_ANCHOR {
            self.anchors.insert(anchor, measured.clone());
        }
        match self.open.last_mut() {
            Some(parent) => {
                parent.measured.bytes += measured.bytes;
                parent.measured.height = parent.measured.height.max(measured.height + 1);
                parent.children.push(measured.node);
            }
            None => self.documents.push(measured.node),
        }
        Ok(())
    }
}

fn tag_of(tag: Option<&YamlTag>) -> Tag {
    match tag.map(YamlTag::suffix) {
        Some("reset") => Tag::Reset,
        Some("override") => Tag::Override,
        Some(_) | None => Tag::Merge,
    }
}

/// Fills a list or a map. A map's own keys win over those from `<<`, and among these the first
/// wins.
fn fill_collection(mut node: Node, children: Vec<Node>) -> Result<Node, Problem> {
    let Value::Map(map) = &mut node.value else {
        return Ok(Node { value: Value::List(children), ..node });
    };

    let mut children = children.into_iter();
    let mut inherited = Vec::new();
    while let Some(key) = children.next()
        && let Some(value) = children.next()
    {
        let name = key.text().ok_or_else(|| key.at.problem("", "a key must be a string"))?;
        if name == "<<" {
            inherited.extend(if let Value::List(maps) = value.value { maps } else { vec![value] });
        } else if let Some(first) = map.insert(name.clone(), Node { at: key.at.clone(), ..value }) {
            return Err(key.at.problem(
                &name,
                format!("is already in line {}: remove one of them", first.at.line),
            ));
        }
    }

    for other in inherited {
        let Value::Map(other) = other.value else {
            return Err(other.at.problem("<<", "only merges maps"));
        };
        for (key, value) in other {
            map.entry(key).or_insert(value);
        }
    }
    Ok(node)
}

/// The type of an unquoted scalar. As in YAML 1.1, a leading zero means octal, but `yes` and `no`
/// are strings.
fn scalar(text: &str) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Value::Null,
        "true" | "True" | "TRUE" => return true.into(),
        "false" | "False" | "FALSE" => return false.into(),
        _ if !text.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) => {
            return text.into();
        }
        _ => {}
    }

    let number = text.replace('_', "");
    if let Some(integer) = parse_integer(&number) {
        return Value::Int(integer);
    }
    match number.parse::<f64>() {
        Ok(float) if float.is_finite() => Value::Float(float),
        Ok(_) | Err(_) => text.into(),
    }
}

fn parse_integer(text: &str) -> Option<i64> {
    let (sign, digits) = if text.starts_with(['+', '-']) { text.split_at(1) } else { ("", text) };
    let prefixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)];
    prefixes.into_iter().find_map(|(prefix, radix)| {
        let digits =
            digits.strip_prefix(prefix).filter(|rest| rest.starts_with(char::is_alphanumeric))?;
        i64::from_str_radix(&format!("{sign}{digits}"), radix).ok()
    })
}
