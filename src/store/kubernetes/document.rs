//! Parses a file of YAML or JSON as `kubectl` does, and keeps the line of each value for messages.

use std::collections::HashMap;

use serde_json::{Map, Value};
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::TScalarStyle;

use crate::store::net::budget::{Budget, TooLarge};

/// The deepest nesting.
const MAX_DEPTH: usize = 64;

/// The characters that can begin or end a value inside brackets (YAML 1.2, "Indicator Characters"). Quotes need one of them.
const INDICATORS: &[u8] = b",[]{}:?&*!#";

/// How many settings take the memory of a mapping without its values.
const MAPPING_WEIGHT: usize = 2;

/// Why a text cannot be used.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum YamlError {
    /// The line with this number is invalid. The parser's message may repeat a secret.
    Invalid(usize),
    TooLarge(TooLarge),
}

impl From<TooLarge> for YamlError {
    fn from(error: TooLarge) -> Self {
        Self::TooLarge(error)
    }
}

/// The first document of a file. Numbers are texts, since a kubeconfig has them only as names and arguments.
#[derive(Default)]
pub(super) struct Document {
    pub(super) root: Value,
    /// The lines of the values by their JSON pointers.
    lines: HashMap<String, usize>,
}

struct Reader<'a> {
    parser: Parser<std::str::Chars<'a>>,
    /// The values that have an anchor, each with the bytes that it takes.
    anchors: HashMap<usize, (Value, usize)>,
    budget: Budget,
    lines: HashMap<String, usize>,
}

impl Document {
    /// Parses a text.
    pub(super) fn parse(text: &str) -> Result<Self, YamlError> {
        // The parser keeps all tokens up to a closing bracket before it returns the first one.
        Budget::for_settings().spend_on_settings(text.bytes().filter(|byte| INDICATORS.contains(byte)).count(), 0)?;
        // The parser refuses tabs that indent JSON, or that follow a colon.
        let text =
            &if text.trim_start().starts_with('{') { text.replace('\t', " ") } else { text.replace(":\t", ": ") };
        let mut reader = Reader {
            parser: Parser::new_from_str(text),
            anchors: HashMap::new(),
            budget: Budget::for_settings(),
            lines: HashMap::new(),
        };
        loop {
            match reader.next()? {
                (Event::StreamStart | Event::DocumentStart, _) => {}
                (Event::StreamEnd, _) => return Ok(Self::default()),
                first => {
                    let root = reader.value(first, "")?;
                    // The parser finds some errors only after the value.
                    reader.next()?;
                    return Ok(Self { root, lines: reader.lines });
                }
            }
        }
    }

    /// Returns the line of the value at a JSON pointer, or that of the nearest value around it.
    pub(super) fn line(&self, mut pointer: &str) -> usize {
        loop {
            if let Some(line) = self.lines.get(pointer) {
                return *line;
            }
            let Some((outer, _)) = pointer.rsplit_once('/') else { return 1 };
            pointer = outer;
        }
    }
}

impl Reader<'_> {
    fn next(&mut self) -> Result<(Event, usize), YamlError> {
        let (event, marker) = self.parser.next_token().map_err(|error| YamlError::Invalid(error.marker().line()))?;
        Ok((event, marker.line()))
    }

    /// Reads the value that begins with this event.
    fn value(&mut self, (event, line): (Event, usize), pointer: &str) -> Result<Value, YamlError> {
        if pointer.matches('/').count() > MAX_DEPTH {
            return Err(YamlError::Invalid(line));
        }
        let before = self.budget.used();
        let length = if let Event::Scalar(text, ..) = &event { text.len() } else { 0 };
        // The pointer ends with the key of the value.
        self.budget.spend_on_settings(1, pointer.len() + length)?;
        self.lines.entry(pointer.into()).or_insert(line);
        let (value, anchor) = match event {
            Event::Alias(anchor) => {
                let (value, size) = self.anchors.get(&anchor).ok_or(YamlError::Invalid(line))?;
                self.budget.spend(*size)?;
                return Ok(value.clone());
            }
            Event::Scalar(text, TScalarStyle::Plain, anchor, None) => (plain(text), anchor),
            Event::Scalar(text, _, anchor, _) => (text.into(), anchor),
            Event::SequenceStart(anchor, _) => (self.sequence(pointer)?, anchor),
            Event::MappingStart(anchor, _) => (self.mapping(pointer)?, anchor),
            _ => return Err(YamlError::Invalid(line)),
        };
        if anchor > 0 {
            let size = self.budget.used() - before;
            self.budget.spend(size)?;
            self.anchors.insert(anchor, (value.clone(), size));
        }
        Ok(value)
    }

    fn sequence(&mut self, pointer: &str) -> Result<Value, YamlError> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok(items.into()),
                first => items.push(self.value(first, &format!("{pointer}/{}", items.len()))?),
            }
        }
    }

    /// Reads a mapping. For `kubectl` the last value of a key counts, also if that comes from a merge with `<<`.
    fn mapping(&mut self, pointer: &str) -> Result<Value, YamlError> {
        self.budget.spend_on_settings(MAPPING_WEIGHT, 0)?;
        let mut map = Map::new();
        loop {
            let (name, line) = match self.next()? {
                (Event::MappingEnd, _) => return Ok(map.into()),
                (Event::Scalar(name, ..), line) => (name, line),
                (_, line) => return Err(YamlError::Invalid(line)),
            };
            let inner = format!("{pointer}/{name}");
            self.lines.insert(inner.clone(), line);
            let first = self.next()?;
            match (name.as_str(), self.value(first, &inner)?) {
                ("<<", Value::Object(merged)) => map.extend(merged),
                // Of several mappings in one merge, the first one counts.
                ("<<", Value::Array(all)) => {
                    for merged in all.into_iter().rev() {
                        let Value::Object(merged) = merged else { return Err(YamlError::Invalid(line)) };
                        map.extend(merged);
                    }
                }
                ("<<", _) => return Err(YamlError::Invalid(line)),
                (_, value) => drop(map.insert(name, value)),
            }
        }
    }
}

/// Returns the value of a text without quotes.
fn plain(text: String) -> Value {
    match text.as_str() {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => true.into(),
        "false" | "False" | "FALSE" => false.into(),
        _ => text.into(),
    }
}
