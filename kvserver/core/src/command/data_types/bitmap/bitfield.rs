//! `BITFIELD` and `BITFIELD_RO`: a list of operations on integers within a string.

use super::field::Field;
use crate::command::data_types::collection::TOO_LARGE;
use crate::command::prelude::*;

/// What happens to a value that does not fit its field.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

impl Overflow {
    fn parse(argument: &[u8]) -> Parsed<Self> {
        one_of(argument, [("WRAP", Self::Wrap), ("SAT", Self::Saturate), ("FAIL", Self::Fail)])
            .map_err(|_| Frame::error("ERR Invalid OVERFLOW type specified"))
    }

    fn fit(self, field: Field, value: i128) -> Option<i128> {
        let values = field.values();
        match self {
            Self::Wrap => Some(field.wrap(value)),
            Self::Saturate => Some(value.clamp(values.start, values.end - 1)),
            Self::Fail => values.contains(&value).then_some(value),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Get,
    Set(i64),
    IncrementBy(i64),
}

struct Operation {
    field: Field,
    action: Action,
    overflow: Overflow,
}

fn parse_operations(args: &[Bytes]) -> Parsed<Vec<Operation>> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    let mut options = Options(args);
    while let Some(option) = options.keyword() {
        match &*option {
            "GET" => {
                let [field_type, offset] = options.array()?;
                let field = Field::parse(field_type, offset)?;
                operations.push(Operation { field, action: Action::Get, overflow });
            }
            name @ ("SET" | "INCRBY") => {
                let [field_type, offset, operand] = options.array()?;
                let field = Field::parse(field_type, offset)?;
                let operand = integer(operand)?;
                let action =
                    if name == "SET" { Action::Set(operand) } else { Action::IncrementBy(operand) };
                operations.push(Operation { field, action, overflow });
            }
            "OVERFLOW" => overflow = Overflow::parse(options.value()?)?,
            _ => return Err(SYNTAX_ERROR),
        }
    }
    Ok(operations)
}

/// `BITFIELD_RO key [GET type offset ...]`
pub fn bitfield_ro(args: &[Bytes]) -> Parsed<impl Query> {
    let operations = parse_operations(&args[2..])?;
    ensure!(
        operations.iter().all(|operation| operation.action == Action::Get),
        "ERR BITFIELD_RO only supports the GET subcommand"
    );
    Ok(move |db: Reader| {
        let string = db.bytes(&args[1])?;
        Ok(Frame::array(operations.iter().map(|operation| operation.field.get(string) as i64)))
    })
}

/// `BITFIELD key [GET type offset|SET type offset value|INCRBY type offset step|OVERFLOW mode ...]`
pub fn bitfield(args: &[Bytes]) -> Parsed<impl Update> {
    let key = &args[1];
    let operations = parse_operations(&args[2..])?;
    Ok(move |db: &mut Writer| {
        // All checks come before the first change.
        db.read().string(key)?;
        // Each operation looks up the key, and enters the change log with a copy of it.
        ensure!(!db.read().is_excessive(key.len() * operations.len()), TOO_LARGE);
        for write in operations.iter().filter(|operation| operation.action != Action::Get) {
            db.check_length(write.field.bytes().end)?;
        }

        let mut replies = Vec::new();
        let mut is_changed = false;
        for Operation { field, action, overflow } in operations {
            let old = field.get(db.read().bytes(key)?);
            let exact = match action {
                Action::Get => {
                    replies.push(Some(old as i64));
                    continue;
                }
                Action::Set(value) if field.is_signed => value.into(),
                // As in Redis, a negative value is too large for an unsigned field.
                Action::Set(value) => (value as u64).into(),
                Action::IncrementBy(step) => old + i128::from(step),
            };
            let new = overflow.fit(field, exact);
            // An operation that fails still extends the string.
            is_changed |= field.set(db, key, new.unwrap_or(old), Event::silent("setbit"))?;
            let reply = if let Action::Set(_) = action { new.map(|_| old) } else { new };
            replies.push(reply.map(|value| value as i64));
        }
        if is_changed {
            db.store.notify(key, Event::string("setbit"));
        }
        Ok(Frame::array(replies))
    })
}
