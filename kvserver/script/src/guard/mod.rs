//! Guards the instructions of a user's code whose cost or result no library can control.
//!
//! | instruction | problem | guard |
//! |---|---|---|
//! | `..`, `<`, `<=`, `...` | takes time in proportion to its operands | charges steps |
//! | `^`, `%` | C's `pow` and fused multiply-add differ between hosts | computes the result |
//! | arithmetic | the sign of a new NaN differs between x86 and ARM | replaces NaN |
//! | `t[k] = v` | a key that hashes by address disturbs `t` | depends on the dialect |
//! | `t[k]` | `t` may have a surrogate instead of `k` | only for object keys: looks for it |
//! | a write in a library | later calls must not see it | reports it |
//! | tail call | drops the line that errors of `return redis.call()` name | makes a plain call |
//!
//! The guard functions are in `lua/`. They are globals whose names are not identifiers. Each
//! inserted instruction costs a step, so the output is part of the [`Dialect`]. A dialect with
//! shortcuts calls a guard function only if a test of the operands shows the need.

mod numbers;
mod writer;
mod writes;

use self::numbers::Registers;
pub(crate) use self::writer::SHORT_BYTES;
use self::writer::{ADDED, Added, Writer};
use crate::bytecode::{Constant, Prototype};
use crate::dialect::Dialect;
use crate::instruction::opcode::*;
use crate::instruction::{ALL_VALUES, BX_MAX, Instruction, constant_index};

/// Lua's `MAXSTACK`.
const REGISTERS_MAX: u8 = 250;

/// Whether the code can reach the tables and variables of a library, and needs `writes.rs`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writes {
    Unreported,
    Reported,
}

/// A jump whose offset is still that of the original code.
struct Jump {
    new_position: u32,
    old_target: u32,
}

/// Returns `None` if the function then exceeds one of Lua's limits.
pub(crate) fn insert_guards(
    function: &mut Prototype,
    dialect: Dialect,
    writes: Writes,
) -> Option<()> {
    // Only this dialect keeps the result of a top level.
    rewrite_code(function, dialect, writes == Writes::Reported && dialect == Dialect::PlainKeys)?;

    // A call needs a register for the guard and one for each argument. Only `#set` has three.
    function.registers += if dialect == Dialect::ObjectKeys { 4 } else { 3 };
    let fits = function.registers <= REGISTERS_MAX && function.constants.len() <= BX_MAX as usize;
    fits.then_some(())
}

/// Inserts the instructions, and corrects everything that refers to a position in the code.
fn rewrite_code(function: &mut Prototype, dialect: Dialect, reports_writes: bool) -> Option<()> {
    let (added, numbers) = match dialect.has_shortcuts() {
        true => (&ADDED[..], numbers::find(function)),
        false => (&ADDED[..Added::Get as usize], Vec::new()),
    };
    let mut writer = Writer::new(function.registers, function.constants.len(), added);
    if reports_writes {
        writes::prologue(&mut writer, function);
    }
    // By old position. The last item is for the end of the code.
    let mut new_positions = Vec::new();
    let mut lines = Vec::new();
    let mut jumps = Vec::new();
    let mut operand_words = 0;
    for (old_position, (&word, &line)) in (0..).zip(function.code.iter().zip(&function.lines)) {
        let new_position = writer.code.len() as u32;
        new_positions.push(new_position);
        if operand_words > 0 {
            writer.code.push(word);
            operand_words -= 1;
        } else {
            if let Some(old_target) = word.jump_target(old_position) {
                jumps.push(Jump { new_position, old_target });
            }
            if reports_writes {
                writes::before(&mut writer, function, word);
            }
            let numbers = numbers.get(old_position as usize).copied().unwrap_or_default();
            Site { original: word, dialect, numbers, constants: &function.constants }
                .emit(&mut writer);
            if reports_writes {
                writes::after(&mut writer, word);
            }
            operand_words = function.operand_words(word);
        }
        lines.resize(writer.code.len(), line);
    }
    new_positions.push(writer.code.len() as u32);
    function.code = writer.code;
    function.constants.extend(writer.added);
    function.lines = lines;

    let moved = |old_position: u32| new_positions.get(old_position as usize).copied();
    for Jump { new_position, old_target } in jumps {
        let jump = &mut function.code[new_position as usize];
        *jump = jump.with_jump_target(new_position, moved(old_target)?)?;
    }
    for local in &mut function.locals {
        local.scope = moved(local.scope.start)?..moved(local.scope.end)?;
    }
    Some(())
}

/// An instruction, with what is known about its operands.
struct Site<'a> {
    original: Instruction,
    dialect: Dialect,
    numbers: Registers,
    /// The original constants.
    constants: &'a [Constant<'a>],
}

impl Site<'_> {
    /// Emits the instruction with its guard, if it needs one.
    fn emit(&self, writer: &mut Writer) {
        let original = self.original;
        let (a, b, c) = (original.a(), original.b(), original.c());
        let has_object_keys = self.dialect == Dialect::ObjectKeys;
        match original.opcode() {
            ADD | SUB | MUL | DIV => {
                writer.code.push(original);
                if !self.makes_no_nan() {
                    writer.replace_nan(a);
                }
            }
            MOD if self.dialect.has_shortcuts() => self.modulo(writer),
            MOD => self.compute_with(Added::Modulo, writer),
            POW => self.compute_with(Added::Power, writer),
            CONCAT => {
                writer.code.push(original);
                writer.call(Added::Concat, &[a]);
            }
            // The compiler follows a tail call with a return of all values.
            TAILCALL => writer.emit(CALL, a, b, ALL_VALUES),
            LT | LE if !self.is_number(b) && !self.is_number(c) => {
                // Either length bounds the work. The larger operand is the constant, if one is.
                self.charge_comparison(b.max(c), writer);
                writer.code.push(original);
            }
            GETTABLE if has_object_keys && self.may_be_object(c) => {
                writer.call_with_results(Added::Get, &[b, c], 2);
                writer.move_or_run(a, writer.spare + 1, original);
            }
            SETTABLE if has_object_keys && self.may_be_object(b) => {
                writer.call(Added::Set, &[a, b, c]);
                let is_assigned = writer.exit_if_spare_is(true);
                writer.code.push(original);
                writer.land([is_assigned]);
            }
            SETTABLE if self.may_be_object(b) => {
                self.check_key(writer);
                writer.code.push(original);
            }
            VARARG if b == ALL_VALUES => {
                writer.call_with_varargs(Added::Values);
                writer.code.push(original);
            }
            _ => writer.code.push(original),
        }
    }

    /// The original runs only if the guard declines: for metamethods and errors.
    fn compute_with(&self, guard: Added, writer: &mut Writer) {
        let original = self.original;
        writer.call(guard, &[original.b(), original.c()]);
        writer.move_or_run(original.a(), writer.spare, original);
        writer.replace_nan(original.a());
    }

    /// Computes the remainder of numbers in place, in ways that a fused multiply-add cannot change.
    fn modulo(&self, writer: &mut Writer) {
        let (dividend, divisor) = (self.original.b(), self.original.c());
        let spare = writer.spare;
        let mut unusual = Vec::new();
        for operand in [dividend, divisor].into_iter().filter(|&operand| !self.is_number(operand)) {
            unusual.push(writer.exit_unless_type(operand, Added::NumberType));
        }
        if self.is_positive_integer(divisor) {
            // In this range the product in `a - floor(a / b) * b` is exact.
            let min = writer.operand(Added::ExactMin);
            unusual.push(writer.exit_unless(LT, min, dividend));
            let max = writer.operand(Added::ExactMax);
            unusual.push(writer.exit_unless(LT, dividend, max));
            writer.code.push(self.original);
        } else {
            // For a finite quotient, `q - q % 1` is `floor(q)`.
            writer.emit(DIV, spare, dividend, divisor);
            let one = writer.operand(Added::One);
            writer.emit(MOD, spare + 1, spare, one);
            writer.emit(SUB, spare, spare, spare + 1);
            writer.emit(MUL, spare, spare, divisor);
            writer.emit(SUB, spare, dividend, spare);
            unusual.push(writer.exit_unless(EQ, spare, spare));
            writer.emit(MOVE, self.original.a(), spare, 0);
        }
        let done = writer.exit();
        writer.land(unusual);
        self.compute_with(Added::Modulo, writer);
        writer.land([done]);
    }

    fn charge_comparison(&self, operand: u32, writer: &mut Writer) {
        let mut is_cheap = Vec::new();
        if self.dialect.has_shortcuts() {
            match self.constant(operand) {
                Some(Constant::String(text)) if text.len() > SHORT_BYTES => {}
                Some(_) => return,
                None => {
                    is_cheap.push(writer.exit_unless_type(operand, Added::StringType));
                    writer.emit(LEN, writer.spare, operand, 0);
                    let short = writer.operand(Added::ShortBytes);
                    is_cheap.push(writer.exit_if(LE, writer.spare, short));
                }
            }
        }
        writer.call(Added::Compare, &[operand]);
        writer.land(is_cheap);
    }

    fn check_key(&self, writer: &mut Writer) {
        let (table, key) = (self.original.a(), self.original.b());
        let mut is_plain = Vec::new();
        if self.dialect.has_shortcuts() {
            writer.call(Added::Type, &[key]);
            for name in [Added::StringType, Added::NumberType] {
                let name = writer.operand(name);
                is_plain.push(writer.exit_if(EQ, writer.spare, name));
            }
        }
        writer.call(Added::Key, &[table, key]);
        writer.land(is_plain);
    }

    fn constant(&self, operand: u32) -> Option<Constant<'_>> {
        self.constants.get(constant_index(operand)? as usize).copied()
    }

    fn constant_number(&self, operand: u32) -> Option<f64> {
        let Constant::Number(number) = self.constant(operand)? else { return None };
        Some(number)
    }

    fn is_number(&self, operand: u32) -> bool {
        self.numbers.has_number(operand, self.constants)
    }

    /// Whether it combines a number with a constant that is neither 0 nor infinite. All processors
    /// pass on a NaN that exists.
    fn makes_no_nan(&self) -> bool {
        let operands = [self.original.b(), self.original.c()];
        let is_ordinary = |operand| self.constant_number(operand).is_some_and(f64::is_normal);
        self.dialect.has_shortcuts()
            && operands.into_iter().all(|operand| self.is_number(operand))
            && operands.into_iter().any(is_ordinary)
    }

    /// Whether the operand is a constant integer above 0, of at most 32 bits.
    fn is_positive_integer(&self, operand: u32) -> bool {
        let number = self.constant_number(operand);
        number.is_some_and(|number| number >= 1.0 && f64::from(number as u32) == number)
    }

    /// A constant is never a table, function or coroutine.
    fn may_be_object(&self, operand: u32) -> bool {
        self.constant(operand).is_none() && !self.is_number(operand)
    }
}
