//! Tests a value against the condition of a filter.
//!
//! A term may stand for any number of values. A comparison holds if it does for any pair of them,
//! and `!=` holds if `==` does not.

use core::cmp::Ordering;

use super::select::Search;
use super::{Condition, Operator, Term};
use crate::command::prelude::*;
use crate::store::types::json::{Node, Number, Shape, Work};

/// When two numbers are equal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Numbers {
    /// `1` equals `1.0`.
    ByValue,
    ByKindAndValue,
}

impl<'a> Search<'a, '_> {
    pub(super) fn holds(&mut self, condition: &'a Condition, node: Node<'a>) -> Parsed<bool> {
        self.work.spend(1)?;
        match condition {
            Condition::Any(parts) => any(parts, |part| self.holds(part, node)),
            Condition::All(parts) => Ok(!any(parts, |part| Ok(!self.holds(part, node)?))?),
            Condition::Exists(term) => Ok(!self.values(term, node)?.is_empty()),
            Condition::Compare(left, operator, right) => {
                let (left, right) = (self.values(left, node)?, self.values(right, node)?);
                let mut has_partner =
                    |left| any(&right, |right| self.compare(left, *operator, *right));
                Ok(any(&left, |left| has_partner(*left))? != (*operator == Operator::Unequal))
            }
        }
    }

    fn values(&mut self, term: &'a Term, node: Node<'a>) -> Parsed<Vec<Node<'a>>> {
        match term {
            Term::Relative(path) => self.nodes(path, node),
            Term::Absolute(path) => self.nodes(path, self.root),
            Term::String(text) => Ok(vec![Node::String(text)]),
            Term::Constant(constant) => Ok(vec![*constant]),
        }
    }

    /// Tests `!=` as `==`.
    fn compare(&mut self, left: Node<'a>, operator: Operator, right: Node<'a>) -> Parsed<bool> {
        self.work.spend(1)?;
        let is_wanted = match (operator, left, right) {
            (Operator::Equal | Operator::Unequal, ..) => {
                return are_equal(left, right, Numbers::ByValue, self.work);
            }
            (Operator::Matches, Node::String(text), Node::String(pattern)) => {
                return self.patterns.is_match(pattern, text, self.work);
            }
            (Operator::Matches, ..) => return Ok(false),
            (Operator::Less, ..) => Ordering::is_lt,
            (Operator::LessOrEqual, ..) => Ordering::is_le,
            (Operator::GreaterOrEqual, ..) => Ordering::is_ge,
            (Operator::Greater, ..) => Ordering::is_gt,
        };
        Ok(order(left, right, self.work)?.is_some_and(is_wanted))
    }
}

fn any<T>(
    items: impl IntoIterator<Item = T>,
    mut test: impl FnMut(T) -> Parsed<bool>,
) -> Parsed<bool> {
    for item in items {
        if test(item)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Only scalars of one type have an order.
fn order(left: Node, right: Node, work: &mut Work) -> Parsed<Option<Ordering>> {
    Ok(match (left, right) {
        (Node::Null, Node::Null) => Some(Ordering::Equal),
        (Node::Boolean(left), Node::Boolean(right)) => Some(left.cmp(&right)),
        (Node::Number(left), Node::Number(right)) => left.compare(right),
        (Node::String(left), Node::String(right)) => {
            work.spend_on_bytes(left.len().min(right.len()))?;
            Some(left.cmp(right))
        }
        _ => None,
    })
}

/// Compares two values with all that is within them. The order of members does not matter.
pub fn are_equal(left: Node, right: Node, numbers: Numbers, work: &mut Work) -> Parsed<bool> {
    work.spend(1)?;
    let is_integer = |node| matches!(node, Node::Number(Number::Integer(_)));
    let Some((left, right)) = left.items().zip(right.items()) else {
        let has_same_kind = numbers == Numbers::ByValue || is_integer(left) == is_integer(right);
        return Ok(has_same_kind && order(left, right, work)? == Some(Ordering::Equal));
    };
    if (left.shape(), left.len()) != (right.shape(), right.len()) {
        return Ok(false);
    }
    let mut in_order = right.iter();
    let differs = any(left.iter(), |(step, own)| {
        let other = match left.shape() {
            Shape::Array => in_order.next().map(|(_, other)| other),
            Shape::Object => {
                work.spend_on_bytes(step.name().len())?;
                right.get(step)
            }
        };
        other.map_or(Ok(true), |other| Ok(!are_equal(own, other, numbers, work)?))
    })?;
    Ok(!differs)
}
