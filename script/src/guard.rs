//! Guards the instructions of a user's code whose cost or result no library can control.
//!
//! | instruction | problem | guard |
//! |---|---|---|
//! | `..`, `<`, `<=`, `...` | takes time in proportion to its operands | charges steps |
//! | `^`, `%` | C's `pow` and fused multiply-add differ between hosts | computes the result |
//! | arithmetic | the sign of a new NaN differs between x86 and ARM | replaces NaN |
//! | `t[k] = v` | a key that hashes by address disturbs `t` | depends on the dialect |
//! | `t[k]` | `t` may have a surrogate instead of `k` | only for object keys: looks for it |
//! | tail call | drops the line that errors of `return redis.call()` name | makes a plain call |
//!
//! The guard functions are in `lua/`. They are globals whose names are not identifiers. Each
//! inserted instruction costs a step, so the output is part of the [`Dialect`].

use crate::bytecode::{Constant, Prototype};
use crate::dialect::Dialect;
use crate::instruction::opcode::*;
use crate::instruction::{ALL_VALUES, BX_MAX, Instruction, constant_index};
use crate::native::NAN;

/// Lua's `MAXSTACK`.
const REGISTERS_MAX: u8 = 250;

/// A constant that guards use: NaN, or the name of a guard function. It indexes [`ADDED`].
#[derive(Clone, Copy)]
enum Added {
    Nan,
    Compare,
    Concat,
    Values,
    Key,
    Modulo,
    Power,
    // The rest exists only in `Dialect::ObjectKeys`.
    Get,
    Set,
}

/// Follows the original constants of every function.
const ADDED: [Constant; 9] = [
    Constant::Number(NAN),
    Constant::String(b"#compare\0"),
    Constant::String(b"#concat\0"),
    Constant::String(b"#values\0"),
    Constant::String(b"#key\0"),
    Constant::String(b"#modulo\0"),
    Constant::String(b"#power\0"),
    Constant::String(b"#get\0"),
    Constant::String(b"#set\0"),
];

/// A jump whose offset is still that of the original code.
struct Jump {
    new_position: u32,
    old_target: u32,
}

/// Returns `None` if the function then exceeds one of Lua's limits.
pub(crate) fn insert_guards(function: &mut Prototype, dialect: Dialect) -> Option<()> {
    rewrite_code(function, dialect)?;

    // A call needs a register for the guard and one for each argument. Only `#set` has three.
    if dialect == Dialect::ObjectKeys {
        function.registers += 4;
        function.constants.extend(ADDED);
    } else {
        function.registers += 3;
        function.constants.extend(&ADDED[..Added::Get as usize]);
    }
    let fits = function.registers <= REGISTERS_MAX && function.constants.len() <= BX_MAX as usize;
    fits.then_some(())
}

/// Inserts the instructions, and corrects everything that refers to a position in the code.
fn rewrite_code(function: &mut Prototype, dialect: Dialect) -> Option<()> {
    let mut writer = Writer {
        code: Vec::new(),
        has_object_keys: dialect == Dialect::ObjectKeys,
        spare: function.registers.into(),
        constants: &function.constants,
    };
    // By old position. The last item is for the end of the code.
    let mut new_positions = Vec::new();
    let mut lines = Vec::new();
    let mut jumps = Vec::new();
    let mut is_extra_word = false;
    for (old_position, (&word, &line)) in (0..).zip(function.code.iter().zip(&function.lines)) {
        let new_position = writer.code.len() as u32;
        new_positions.push(new_position);
        if is_extra_word {
            writer.code.push(word);
            is_extra_word = false;
        } else {
            if let Some(old_target) = word.jump_target(old_position) {
                jumps.push(Jump { new_position, old_target });
            }
            writer.emit_guarded(word);
            is_extra_word = word.has_extra_word();
        }
        lines.resize(writer.code.len(), line);
    }
    new_positions.push(writer.code.len() as u32);
    function.code = writer.code;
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

struct Writer<'a> {
    code: Vec<Instruction>,
    has_object_keys: bool,
    /// The first of the registers that the original code does not use.
    spare: u32,
    /// The original constants.
    constants: &'a [Constant<'a>],
}

impl Writer<'_> {
    /// Emits `original` with its guard, if it needs one.
    fn emit_guarded(&mut self, original: Instruction) {
        let a = original.a();
        let b = original.b();
        let c = original.c();
        let spare = self.spare;
        match original.opcode() {
            ADD | SUB | MUL | DIV => {
                self.code.push(original);
                self.replace_nan(a);
            }
            opcode @ (MOD | POW) => {
                // The original runs only if the guard declines: for metamethods and errors.
                self.call(if opcode == MOD { Added::Modulo } else { Added::Power }, &[b, c]);
                self.move_or_run(a, spare, original);
                self.replace_nan(a);
            }
            CONCAT => {
                self.code.push(original);
                self.call(Added::Concat, &[a]);
            }
            // The compiler follows a tail call with a return of all values.
            TAILCALL => self.code.push(Instruction::abc(CALL, a, b, ALL_VALUES)),
            LT | LE if !self.is_number(b) && !self.is_number(c) => {
                // Either length bounds the work. The larger operand is the constant, if one is.
                self.call(Added::Compare, &[b.max(c)]);
                self.code.push(original);
            }
            // A key that is a constant is never an object.
            GETTABLE if is_register(c) && self.has_object_keys => {
                self.call_with_results(Added::Get, &[b, c], 2);
                self.move_or_run(a, spare + 1, original);
            }
            SETTABLE if is_register(b) && self.has_object_keys => {
                self.call(Added::Set, &[a, b, c]);
                self.skip_if_true(spare, 1);
                self.code.push(original);
            }
            SETTABLE if is_register(b) => {
                self.call(Added::Key, &[a, b]);
                self.code.push(original);
            }
            VARARG if b == ALL_VALUES => {
                self.call_with_varargs(Added::Values);
                self.code.push(original);
            }
            _ => self.code.push(original),
        }
    }

    /// Emits `if register ~= register then register = NAN end`.
    fn replace_nan(&mut self, register: u32) {
        self.code.push(Instruction::abc(EQ, 1, register, register));
        self.code.push(Instruction::skip(1));
        self.code.push(Instruction::abx(LOADK, register, self.index_of(Added::Nan)));
    }

    /// Emits `if spare then target = source else original end`.
    fn move_or_run(&mut self, target: u32, source: u32, original: Instruction) {
        self.skip_if_false(self.spare, 2);
        self.code.push(Instruction::abc(MOVE, target, source, 0));
        self.code.push(Instruction::skip(1));
        self.code.push(original);
    }

    fn skip_if_false(&mut self, register: u32, count: u32) {
        self.code.extend([Instruction::abc(TEST, register, 0, 0), Instruction::skip(count)]);
    }

    fn skip_if_true(&mut self, register: u32, count: u32) {
        self.code.extend([Instruction::abc(TEST, register, 0, 1), Instruction::skip(count)]);
    }

    /// Emits `spare = guard(operands)`.
    fn call(&mut self, guard: Added, operands: &[u32]) {
        self.call_with_results(guard, operands, 1);
    }

    /// Emits a call that leaves its results in the first spare registers.
    fn call_with_results(&mut self, guard: Added, operands: &[u32], results: u32) {
        self.code.push(Instruction::abx(GETGLOBAL, self.spare, self.index_of(guard)));
        for (register, &operand) in (self.spare + 1..).zip(operands) {
            self.code.push(match constant_index(operand) {
                Some(index) => Instruction::abx(LOADK, register, index),
                None => Instruction::abc(MOVE, register, operand, 0),
            });
        }
        self.code.push(Instruction::abc(CALL, self.spare, operands.len() as u32 + 1, results + 1));
    }

    /// Emits `guard(...)`, without results.
    fn call_with_varargs(&mut self, guard: Added) {
        self.code.push(Instruction::abx(GETGLOBAL, self.spare, self.index_of(guard)));
        self.code.push(Instruction::abc(VARARG, self.spare + 1, ALL_VALUES, 0));
        self.code.push(Instruction::abc(CALL, self.spare, ALL_VALUES, 1));
    }

    fn index_of(&self, constant: Added) -> u32 {
        self.constants.len() as u32 + constant as u32
    }

    /// Whether the operand is a constant number.
    fn is_number(&self, operand: u32) -> bool {
        let constant = constant_index(operand).and_then(|index| self.constants.get(index as usize));
        matches!(constant, Some(Constant::Number(_)))
    }
}

fn is_register(operand: u32) -> bool {
    constant_index(operand).is_none()
}
