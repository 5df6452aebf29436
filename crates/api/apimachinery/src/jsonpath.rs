//! Paths into objects as CustomResourceDefinitions spell them: `.status.conditions[?(@.type=="Ready")].status`.
//!
//! The dialect is that of kubectl and client-go, without templates. A path without a match is no error. A search keeps
//! at most `FOUND_MAX` values at a time, which limits its work.

use serde_json::Value;

const FOUND_MAX: usize = 1_000;
/// Deepest nesting of filters in a path.
const DEPTH_MAX: usize = 8;

/// A parsed path.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonPath {
    steps: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Member(String),
    /// All members or items: `*`
    All,
    /// The value itself and all values in it: `..`
    Inside,
    /// Items `start..end` in steps; negative numbers count from the end.
    Slice {
        start: Option<i64>,
        end: Option<i64>,
        step: i64,
    },
    Union(Vec<Step>),
    /// Items that match the filter
    Filter(Box<Filter>),
}

#[derive(Clone, Debug, PartialEq)]
struct Filter {
    left: Operand,
    test: Option<(Comparison, Operand)>,
}

#[derive(Clone, Debug, PartialEq)]
enum Operand {
    /// A path that begins at the item
    Path(Vec<Step>),
    Literal(Value),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} at character {at} of {path:?}")]
pub struct PathError {
    path: String,
    at: usize,
    what: &'static str,
}

impl JsonPath {
    pub fn parse(path: &str) -> Result<JsonPath, PathError> {
        let mut reader = Reader { text: path.chars().collect(), at: 0, depth: 0 };
        let steps = reader.whole();
        match steps {
            Ok(steps) => Ok(JsonPath { steps }),
            Err(what) => Err(PathError { path: path.to_owned(), at: reader.at + 1, what }),
        }
    }

    /// The first value that matches the path.
    pub fn first<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        follow(&self.steps, value).first().copied()
    }
}

fn follow<'v>(steps: &[Step], value: &'v Value) -> Vec<&'v Value> {
    let mut found = vec![value];
    for step in steps {
        found = found.into_iter().flat_map(|value| take(step, value)).take(FOUND_MAX).collect();
    }
    found
}

fn take<'v>(step: &Step, value: &'v Value) -> Vec<&'v Value> {
    match (step, value) {
        (Step::Member(name), Value::Object(members)) => members.get(name).into_iter().collect(),
        (Step::All, Value::Object(members)) => members.values().take(FOUND_MAX).collect(),
        (Step::All, Value::Array(items)) => items.iter().take(FOUND_MAX).collect(),
        (Step::Inside, value) => {
            let mut found = Vec::new();
            inside(value, &mut found);
            found
        }
        (Step::Slice { start, end, step }, Value::Array(items)) => slice(items, *start, *end, *step),
        (Step::Union(steps), value) => steps.iter().flat_map(|step| take(step, value)).collect(),
        (Step::Filter(filter), Value::Array(items)) => {
            items.iter().filter(|item| filter.holds(item)).take(FOUND_MAX).collect()
        }
        _ => Vec::new(),
    }
}

fn inside<'v>(value: &'v Value, found: &mut Vec<&'v Value>) {
    if found.len() >= FOUND_MAX {
        return;
    }
    found.push(value);
    match value {
        Value::Object(members) => members.values().for_each(|value| inside(value, found)),
        Value::Array(items) => items.iter().for_each(|value| inside(value, found)),
        _ => {}
    }
}

fn slice(items: &[Value], start: Option<i64>, end: Option<i64>, step: i64) -> Vec<&Value> {
    let length = i64::try_from(items.len()).unwrap_or(i64::MAX);
    let place = |given: i64| if given < 0 { given.saturating_add(length) } else { given }.clamp(0, length);
    let (start, end) = (place(start.unwrap_or(0)), end.map_or(length, place));
    let step = usize::try_from(step.max(1)).unwrap_or(1);
    let range = usize::try_from(start).unwrap_or(0)..usize::try_from(end).unwrap_or(0);
    items.get(range).into_iter().flatten().step_by(step).take(FOUND_MAX).collect()
}

impl Filter {
    fn holds(&self, item: &Value) -> bool {
        let left = self.left.value(item);
        let Some((comparison, right)) = &self.test else { return left.is_some() };
        let (Some(left), Some(right)) = (left, right.value(item)) else { return false };
        let order = match (left, right) {
            (Value::Number(a), Value::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()),
            (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
            (a, b) if a == b => Some(std::cmp::Ordering::Equal),
            _ => None,
        };
        match comparison {
            Comparison::Equal => order.is_some_and(std::cmp::Ordering::is_eq),
            Comparison::NotEqual => !order.is_some_and(std::cmp::Ordering::is_eq),
            Comparison::Less => order.is_some_and(std::cmp::Ordering::is_lt),
            Comparison::LessOrEqual => order.is_some_and(std::cmp::Ordering::is_le),
            Comparison::Greater => order.is_some_and(std::cmp::Ordering::is_gt),
            Comparison::GreaterOrEqual => order.is_some_and(std::cmp::Ordering::is_ge),
        }
    }
}

impl Operand {
    fn value<'v>(&'v self, item: &'v Value) -> Option<&'v Value> {
        match self {
            Operand::Path(steps) => follow(steps, item).first().copied(),
            Operand::Literal(value) => Some(value),
        }
    }
}

struct Reader {
    text: Vec<char>,
    at: usize,
    depth: usize,
}

type Read<T> = Result<T, &'static str>;

impl Reader {
    fn peek(&self) -> Option<char> {
        self.text.get(self.at).copied()
    }

    fn skip(&mut self, expected: char) -> bool {
        let found = self.peek() == Some(expected);
        self.at += usize::from(found);
        found
    }

    fn expect(&mut self, expected: char, what: &'static str) -> Read<()> {
        if self.skip(expected) { Ok(()) } else { Err(what) }
    }

    fn blanks(&mut self) {
        while self.peek().is_some_and(char::is_whitespace) {
            self.at += 1;
        }
    }

    fn whole(&mut self) -> Read<Vec<Step>> {
        self.skip('$');
        let steps = self.steps()?;
        match self.peek() {
            None if !steps.is_empty() => Ok(steps),
            None => Err("a path is missing"),
            Some(_) => Err("a dot or a bracket is missing"),
        }
    }

    fn steps(&mut self) -> Read<Vec<Step>> {
        let mut steps = Vec::new();
        loop {
            if self.skip('.') {
                if self.skip('.') {
                    steps.push(Step::Inside);
                }
                if self.peek() == Some('[') {
                    continue;
                }
                steps.push(if self.skip('*') { Step::All } else { Step::Member(self.name()?) });
            } else if self.skip('[') {
                steps.push(self.bracket()?);
            } else {
                return Ok(steps);
            }
        }
    }

    /// The name of a member. A backslash escapes the next character.
    fn name(&mut self) -> Read<String> {
        let mut name = String::new();
        while let Some(c) = self.peek() {
            match c {
                '\\' => {
                    self.at += 1;
                    name.push(self.peek().ok_or("the path ends with a backslash")?);
                }
                '.' | ',' | '[' | ']' | '$' | '@' | '{' | '}' | '(' | ')' | '=' | '!' | '<' | '>' => break,
                c if c.is_whitespace() => break,
                c => name.push(c),
            }
            self.at += 1;
        }
        if name.is_empty() { Err("a name is missing") } else { Ok(name) }
    }

    /// Parses the part after an opening bracket.
    fn bracket(&mut self) -> Read<Step> {
        if self.skip('?') {
            return self.filter();
        }
        let mut choices = Vec::new();
        loop {
            self.blanks();
            choices.push(match self.peek() {
                Some('*') => {
                    self.at += 1;
                    Step::All
                }
                Some(quote @ ('\'' | '"')) => Step::Member(self.quoted(quote)?),
                _ => self.slice()?,
            });
            self.blanks();
            if !self.skip(',') {
                break;
            }
        }
        self.expect(']', "a closing bracket is missing")?;
        match choices.pop() {
            Some(only) if choices.is_empty() => Ok(only),
            last => Ok(Step::Union(choices.into_iter().chain(last).collect())),
        }
    }

    /// `2`, `-1`, `1:3`, `::2`
    fn slice(&mut self) -> Read<Step> {
        let start = self.number()?;
        if !self.skip(':') {
            let index = start.ok_or("an index, a slice or a name in quotes is missing")?;
            // The item after the last one is the end of the list.
            let end = if index == -1 { None } else { Some(index.saturating_add(1)) };
            return Ok(Step::Slice { start: Some(index), end, step: 1 });
        }
        let end = self.number()?;
        let step = if self.skip(':') { self.number()?.unwrap_or(1) } else { 1 };
        if step < 1 {
            Err("the step of a slice must be positive")
        } else {
            Ok(Step::Slice { start, end, step })
        }
    }

    fn number(&mut self) -> Read<Option<i64>> {
        let from = self.at;
        self.skip('-');
        while self.peek().is_some_and(|c| c.is_ascii_digit()) {
            self.at += 1;
        }
        if self.at == from {
            return Ok(None);
        }
        let digits: String = self.text[from..self.at].iter().collect();
        digits.parse().map(Some).map_err(|_| "this is no number")
    }

    fn quoted(&mut self, quote: char) -> Read<String> {
        self.at += 1;
        let mut text = String::new();
        loop {
            let c = self.peek().ok_or("a closing quote is missing")?;
            self.at += 1;
            match c {
                '\\' => {
                    text.push(self.peek().ok_or("a closing quote is missing")?);
                    self.at += 1;
                }
                c if c == quote => return Ok(text),
                c => text.push(c),
            }
        }
    }

    /// `(@.type=="Ready")]`
    fn filter(&mut self) -> Read<Step> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err("filters are nested too deeply");
        }
        self.expect('(', "a filter needs parentheses")?;
        let left = self.operand()?;
        self.blanks();
        let comparison = self.comparison();
        let test = match comparison {
            Some(comparison) => Some((comparison, self.operand()?)),
            None => None,
        };
        self.blanks();
        self.expect(')', "a closing parenthesis is missing")?;
        self.expect(']', "a closing bracket is missing")?;
        self.depth -= 1;
        Ok(Step::Filter(Box::new(Filter { left, test })))
    }

    fn comparison(&mut self) -> Option<Comparison> {
        const ALL: [(&str, Comparison); 6] = [
            ("==", Comparison::Equal),
            ("!=", Comparison::NotEqual),
            ("<=", Comparison::LessOrEqual),
            (">=", Comparison::GreaterOrEqual),
            ("<", Comparison::Less),
            (">", Comparison::Greater),
        ];
        let rest = self.text.get(self.at..)?;
        let starts = |sign: &&(&str, Comparison)| {
            sign.0.chars().zip(rest).filter(|(a, b)| a == *b).count() == sign.0.len()
        };
        let (sign, comparison) = ALL.iter().find(starts)?;
        self.at += sign.len();
        Some(*comparison)
    }

    fn operand(&mut self) -> Read<Operand> {
        self.blanks();
        match self.peek() {
            Some('@') => {
                self.at += 1;
                Ok(Operand::Path(self.steps()?))
            }
            Some('.' | '[') => Ok(Operand::Path(self.steps()?)),
            Some(quote @ ('\'' | '"')) => Ok(Operand::Literal(Value::from(self.quoted(quote)?))),
            _ => {
                let from = self.at;
                while self.peek().is_some_and(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '+' | '.')) {
                    self.at += 1;
                }
                let word: String = self.text[from..self.at].iter().collect();
                match serde_json::from_str(&word) {
                    Ok(value @ (Value::Number(_) | Value::Bool(_))) => Ok(Operand::Literal(value)),
                    _ => Err("a path, a number or a text in quotes is missing"),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_path_finds_the_first_value_it_leads_to() {
        let object = json!({
            "spec": {"size": 3, "ports": [{"port": 80}, {"port": 443, "name": "tls"}], "a.b/c": "dotted"},
            "status": {"conditions": [
                {"type": "Synced", "status": "False", "weight": 1}, {"type": "Ready", "status": "True", "weight": 5},
            ]},
        });
        for (path, expected) in [
            (".spec.size", json!(3)),
            ("$.spec.size", json!(3)),
            (".spec['size']", json!(3)),
            (r".spec.a\.b/c", json!("dotted")),
            (".spec['a.b/c']", json!("dotted")),
            (".spec.ports[1].port", json!(443)),
            (".spec.ports[-1].name", json!("tls")),
            (".spec.ports[-2].port", json!(80)),
            (".spec.ports[1:].port", json!(443)),
            (".spec.ports[*].name", json!("tls")),
            (".spec.*.port", json!(null)),
            ("..name", json!("tls")),
            (".status.conditions[?(@.type==\"Ready\")].status", json!("True")),
            (".status.conditions[?(@.type == 'Ready')].status", json!("True")),
            (".status.conditions[?(@.type!='Ready')].status", json!("False")),
            (".status.conditions[?(@.weight>=5)].type", json!("Ready")),
            (".spec.ports[?(@.name)].port", json!(443)),
            (".spec['nothing','size']", json!(3)),
            (".spec.ports[7].port", json!(null)),
            (".spec.size.deeper", json!(null)),
        ] {
            let parsed = JsonPath::parse(path).unwrap_or_else(|error| panic!("{error}"));
            assert_eq!(parsed.first(&object).cloned().unwrap_or_default(), expected, "{path}");
        }
    }

    #[test]
    fn what_is_no_path_is_refused_with_its_place() {
        for (path, expected) in [
            ("", "a path is missing at character 1 of \"\""),
            ("spec", "a dot or a bracket is missing at character 1 of \"spec\""),
            (".spec.", "a name is missing at character 7 of \".spec.\""),
            (".a[1", "a closing bracket is missing at character 5 of \".a[1\""),
            (".a[::0]", "the step of a slice must be positive at character 7 of \".a[::0]\""),
            (".a['b", "a closing quote is missing at character 6 of \".a['b\""),
            (".a[?@.b]", "a filter needs parentheses at character 5 of \".a[?@.b]\""),
            (
                ".a[?(@.b==)]",
                "a path, a number or a text in quotes is missing at character 11 of \".a[?(@.b==)]\"",
            ),
        ] {
            assert_eq!(JsonPath::parse(path).unwrap_err().to_string(), expected);
        }
        let nested = ".a[?(@.b".repeat(50);
        assert!(JsonPath::parse(&nested).is_err());
    }
}
