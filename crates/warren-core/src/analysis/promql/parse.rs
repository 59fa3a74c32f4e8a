//! A recursive descent parser for queries.

use super::ast::{Matcher, Node, Operation, Reading, Selector, Total, Wanted};
use crate::analysis::checks::series::is_built_in;
use crate::analysis::promql::exposition::{split_name, unquote};
use crate::spec::compile_pattern;

/// The maximum number of metrics, numbers, functions and parentheses in one query. This also bounds the nesting depth,
/// and so the stack.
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
            node = Node::Pair(Box::new(node), operation, Box::new(self.product()?));
        }
        Ok(node)
    }

    fn product(&mut self) -> Result<Node, String> {
        let mut node = self.part()?;
        while let Some(operation) = self.operation(PRODUCTS) {
            node = Node::Pair(Box::new(node), operation, Box::new(self.part()?));
        }
        Ok(node)
    }

    /// A number, a metric, a function, or something in parentheses.
    fn part(&mut self) -> Result<Node, String> {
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
        let name = self.word()?;
        if !self.eat("(") {
            return Ok(Node::Series(self.selector(name)?, Reading::Average));
        }
        let node = match name {
            "rate" => self.counter(Reading::Rate)?,
            "increase" => self.counter(Reading::Increase)?,
            "deriv" => self.counter(Reading::Slope)?,
            "sum" => Node::Total(Total::Sum, Box::new(self.sum()?)),
            "avg" => Node::Total(Total::Average, Box::new(self.sum()?)),
            "max" => Node::Total(Total::Max, Box::new(self.sum()?)),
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

    fn counter(&mut self, reading: Reading) -> Result<Node, String> {
        let name = self.word()?;
        Ok(Node::Series(self.selector(name)?, reading))
    }

    fn quantile(&mut self) -> Result<Node, String> {
        let quantile = self.number().filter(|number| *number > 0.0 && *number < 1.0);
        let quantile = quantile.ok_or("write a quantile between 0 and 1, as in 0.95")?;
        self.expect(",")?;
        if let Node::Series(selector, reading) = self.part()?
            && selector.name.ends_with("_bucket")
        {
            return Ok(Node::Quantile(quantile, selector, reading));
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
        let label = self.word()?.to_owned();
        let sign = ["=~", "!~", "!=", "="].into_iter().find(|sign| self.eat(sign));
        let sign = sign.ok_or_else(|| self.unexpected())?;
        let (text, rest) = unquote(self.rest.trim_start()).ok_or_else(|| self.unexpected())?;
        self.rest = rest;
        let value = if sign.ends_with('~') {
            Wanted::Pattern(compile_pattern(&text)?)
        } else {
            Wanted::Text(text)
        };
        Ok(Matcher { label, value, is_negated: sign.starts_with('!') })
    }

    fn number(&mut self) -> Option<f64> {
        let rest = self.rest.trim_start();
        let is_part = |c: char| c.is_ascii_alphanumeric() || c == '.';
        let end = rest.find(|c: char| !is_part(c)).unwrap_or(rest.len());
        let is_number = rest.starts_with(|c: char| c.is_ascii_digit());
        let number = rest[..end].parse().ok().filter(|_| is_number)?;
        self.rest = &rest[end..];
        Some(number)
    }

    /// The name of a metric, a label or a function.
    fn word(&mut self) -> Result<&'a str, String> {
        let (word, rest) = split_name(self.rest.trim_start()).ok_or_else(|| self.unexpected())?;
        self.rest = rest;
        Ok(word)
    }

    fn operation(&mut self, known: [(&str, Operation); 2]) -> Option<Operation> {
        known.into_iter().find(|(sign, _)| self.eat(sign)).map(|(_, operation)| operation)
    }

    /// Consumes `sign` if it comes next.
    fn eat(&mut self, sign: &str) -> bool {
        let rest = self.rest.trim_start().strip_prefix(sign);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn expect(&mut self, sign: &str) -> Result<(), String> {
        if self.eat(sign) { Ok(()) } else { Err(self.unexpected()) }
    }

    /// The error message for unexpected input.
    fn unexpected(&self) -> String {
        let rest = self.rest.trim_start();
        let quoted: String = rest.chars().take(QUOTED_CHARS_MAX).collect();
        let word = split_name(rest).map(|(word, _)| word);
        if rest.is_empty() {
            "the query is incomplete".to_owned()
        } else if rest.starts_with('[') {
            "remove ranges such as [5m]: the window of the metric replaces them".to_owned()
        } else if matches!(word, Some("by" | "without")) {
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
