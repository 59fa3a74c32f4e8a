//! A recursive descent parser for queries.

use super::ast::{Aggregation, LabelValue, Matcher, Node, Operation, RangeFunction, Selector};
use crate::analysis::checks::series::is_built_in;
use crate::analysis::promql::exposition::{split_name, unquote};
use crate::spec::compile_pattern;

/// The maximum number of metrics, numbers, functions and parentheses in one query. This also bounds
/// the nesting depth, and so the stack.
const PARTS_MAX: usize = 50;
/// How much of an invalid query an error message quotes.
const QUOTED_CHARS_MAX: usize = 30;

const SUMS: [(&str, Operation); 2] = [("+", |a, b| a + b), ("-", |a, b| a - b)];
const PRODUCTS: [(&str, Operation); 2] = [("*", |a, b| a * b), ("/", |a, b| a / b)];

/// Parses a whole query.
pub(super) fn parse(query: &str) -> Result<Node, String> {
    let mut parser = Parser { rest: query, parts: 0 };
    let node = parser.sum()?;
    if parser.rest.trim_start().is_empty() { Ok(node) } else { Err(parser.unexpected()) }
}

struct Parser<'a> {
    /// The remaining input.
    rest: &'a str,
    /// The parts so far.
    parts: usize,
}

impl<'a> Parser<'a> {
    fn sum(&mut self) -> Result<Node, String> {
        let mut node = self.product()?;
        while let Some(operation) = self.operation(SUMS) {
            node = Node::Binary(Box::new(node), operation, Box::new(self.product()?));
        }
        Ok(node)
    }

    fn product(&mut self) -> Result<Node, String> {
        let mut node = self.primary()?;
        while let Some(operation) = self.operation(PRODUCTS) {
            node = Node::Binary(Box::new(node), operation, Box::new(self.primary()?));
        }
        Ok(node)
    }

    /// A number, a metric, a function, or something in parentheses.
    fn primary(&mut self) -> Result<Node, String> {
        self.parts += 1;
        if self.parts > PARTS_MAX {
            return Err(format!("the query has more than {PARTS_MAX} parts"));
        }

        if self.eat("(") {
            let inner = self.sum()?;
            self.expect(")")?;
            return Ok(inner);
        }
        if let Some(number) = self.number() {
            return Ok(Node::Number(number));
        }

        let name = self.identifier()?;
        if !self.eat("(") {
            return Ok(Node::Series(self.selector(name)?, RangeFunction::Average));
        }

        let node = match name {
            "rate" => self.range_function(RangeFunction::Rate)?,
            "increase" => self.range_function(RangeFunction::Increase)?,
            "deriv" => self.range_function(RangeFunction::Slope)?,
            "sum" => Node::Aggregation(Aggregation::Sum, Box::new(self.sum()?)),
            "avg" => Node::Aggregation(Aggregation::Average, Box::new(self.sum()?)),
            "max" => Node::Aggregation(Aggregation::Max, Box::new(self.sum()?)),
            "histogram_quantile" => self.quantile()?,
            _ => {
                return Err(format!(
                    "there is no function {name}: write rate, increase, deriv, sum, avg, max or histogram_quantile"
                ));
            }
        };
        self.expect(")")?;
        Ok(node)
    }

    fn range_function(&mut self, function: RangeFunction) -> Result<Node, String> {
        let name = self.identifier()?;
        Ok(Node::Series(self.selector(name)?, function))
    }

    fn quantile(&mut self) -> Result<Node, String> {
        let quantile = self.number().filter(|number| *number > 0.0 && *number < 1.0);
        let quantile = quantile.ok_or("write a quantile between 0 and 1, as in 0.95")?;
        self.expect(",")?;

        if let Node::Series(selector, function) = self.primary()?
            && selector.name.ends_with("_bucket")
        {
            return Ok(Node::Quantile(quantile, selector, function));
        }

        let why = "histogram_quantile takes the buckets of a histogram and adds them up itself: write it as in \
                   histogram_quantile(0.95, rate(latency_seconds_bucket))";
        Err(why.to_owned())
    }

    /// A metric with its label matchers. The name has been parsed already.
    fn selector(&mut self, name: &str) -> Result<Selector, String> {
        if is_built_in(name) {
            return Err(format!(
                "Warren measures {name} itself: take it from the source container or gpu"
            ));
        }

        let mut matchers = Vec::new();
        if self.eat("{") {
            while !self.eat("}") {
                matchers.push(self.matcher()?);
                if !self.eat(",") {
                    self.expect("}")?;
                    break;
                }
            }
        }
        Ok(Selector { name: name.to_owned(), matchers })
    }

    fn matcher(&mut self) -> Result<Matcher, String> {
        let label = self.identifier()?.to_owned();
        let token = ["=~", "!~", "!=", "="].into_iter().find(|token| self.eat(token));
        let token = token.ok_or_else(|| self.unexpected())?;

        let (text, rest) = unquote(self.rest.trim_start()).ok_or_else(|| self.unexpected())?;
        self.rest = rest;
        let value = if token.ends_with('~') {
            LabelValue::Pattern(compile_pattern(&text)?)
        } else {
            LabelValue::Text(text)
        };
        Ok(Matcher { label, value, is_negated: token.starts_with('!') })
    }

    fn number(&mut self) -> Option<f64> {
        let rest = self.rest.trim_start();
        if !rest.starts_with(|c: char| c.is_ascii_digit()) {
            return None;
        }

        let is_part = |c: char| c.is_ascii_alphanumeric() || c == '.';
        let end = rest.find(|c: char| !is_part(c)).unwrap_or(rest.len());
        let number = rest[..end].parse().ok()?;
        self.rest = &rest[end..];
        Some(number)
    }

    /// The name of a metric, a label or a function.
    fn identifier(&mut self) -> Result<&'a str, String> {
        let (identifier, rest) =
            split_name(self.rest.trim_start()).ok_or_else(|| self.unexpected())?;
        self.rest = rest;
        Ok(identifier)
    }

    fn operation(&mut self, known: [(&str, Operation); 2]) -> Option<Operation> {
        for (token, operation) in known {
            if self.eat(token) {
                return Some(operation);
            }
        }
        None
    }

    /// Consumes `token` if it comes next.
    fn eat(&mut self, token: &str) -> bool {
        let Some(rest) = self.rest.trim_start().strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }

    fn expect(&mut self, token: &str) -> Result<(), String> {
        if self.eat(token) { Ok(()) } else { Err(self.unexpected()) }
    }

    /// The error message for unexpected input.
    fn unexpected(&self) -> String {
        let rest = self.rest.trim_start();
        let quoted: String = rest.chars().take(QUOTED_CHARS_MAX).collect();
        let identifier = split_name(rest).map(|(identifier, _)| identifier);
        if rest.is_empty() {
            "the query is incomplete".to_owned()
        } else if rest.starts_with('[') {
            "remove ranges such as [5m]: the window of the metric replaces them".to_owned()
        } else if matches!(identifier, Some("by" | "without")) {
            "remove by and without: functions combine all series".to_owned()
        } else {
            format!("{quoted:?} is unexpected: write a query as in sum(rate(jobs_total))")
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::analysis::checks::Expression;
    use proptest::prelude::*;

    // req: A16
    #[test]
    fn queries_are_parsed_or_rejected_with_a_hint() {
        for (query, names) in [
            ("queue_depth", "queue_depth"),
            (
                "sum(rate(jobs_total{result=\"ok\", queue!~'a|b',})) / sum(rate(jobs_total))",
                "jobs_total",
            ),
            ("histogram_quantile(0.95, rate(ttft_seconds_bucket))", "ttft_seconds_bucket"),
            ("1 - (avg(cache:hits) + 2.5) * 1e3", "cache:hits"),
        ] {
            let expression = Expression::parse(query).unwrap();
            assert_eq!(expression.names().into_iter().collect::<Vec<_>>(), [names], "{query}");
        }
        for (query, why) in [
            ("", "the query is incomplete"),
            ("5", "write the name of a metric"),
            ("sum(rate(jobs_total)", "the query is incomplete"),
            ("rate(jobs_total[5m])", "remove ranges"),
            ("sum by (queue) (jobs)", "remove by"),
            ("min(jobs)", "no function min: write rate, "),
            ("jobs total", "\"total\" is unexpected"),
            ("rate(sum(jobs_total))", "is unexpected"),
            ("jobs{queue}", "is unexpected"),
            ("jobs{queue=~\"(\"}", "not a regular expression"),
            ("histogram_quantile(95, rate(ttft_bucket))", "between 0 and 1"),
            ("histogram_quantile(0.95, rate(ttft_seconds))", "takes the buckets"),
            ("histogram_quantile(0.95, sum(rate(ttft_bucket)))", "adds them up itself"),
            ("sum(memory)", "Warren measures memory itself"),
        ] {
            let refused = Expression::parse(query).unwrap_err();
            assert!(refused.contains(why), "{query}: {refused}");
        }
    }

    #[test]
    fn deep_query_does_not_overflow_the_stack() {
        for query in ["(".repeat(2_000), "1+".repeat(1_000), "sum(".repeat(500)] {
            assert!(Expression::parse(&query).unwrap_err().contains("more than 50 parts"));
        }
    }

    proptest! {
        #[test]
        fn any_text_is_parsed_or_rejected(
            query in "(sum|rate|histogram_quantile|a_bucket|0[.]9|[(){}=~!,\"*/+ -]|.){0,40}",
        ) {
            let _ = Expression::parse(&query);
        }
    }
}
