//! Emits the instructions of which guards consist. It has no rules about where they belong.

use crate::bytecode::Constant;
use crate::instruction::opcode::*;
use crate::instruction::{ALL_VALUES, Instruction, constant_index, constant_operand};
use crate::native::NAN;

/// Reading a string up to this length costs no steps.
pub(crate) const SHORT_BYTES: usize = 128;
pub(super) const NEW_INDEX: &[u8] = b"__newindex\0";
/// Up to it, an integer and its sum with any 32-bit integer are exact.
const EXACT_MAX: f64 = (1_u64 << 52) as f64;

/// A constant that guards use, such as the name of a guard function. It indexes [`ADDED`].
#[derive(Clone, Copy)]
pub(super) enum Added {
    Nan,
    Compare,
    Concat,
    Values,
    Key,
    Modulo,
    Power,
    // The first dialect lacks the rest.
    Get,
    Set,
    Type,
    Keep,
    Kept,
    Write,
    NewIndex,
    NumberType,
    StringType,
    One,
    ShortBytes,
    ExactMin,
    ExactMax,
}

/// Follows the original constants of every function.
pub(super) const ADDED: [Constant; 20] = [
    Constant::Number(NAN),
    Constant::String(b"#compare\0"),
    Constant::String(b"#concat\0"),
    Constant::String(b"#values\0"),
    Constant::String(b"#key\0"),
    Constant::String(b"#modulo\0"),
    Constant::String(b"#power\0"),
    Constant::String(b"#get\0"),
    Constant::String(b"#set\0"),
    Constant::String(b"#type\0"),
    Constant::String(b"#keep\0"),
    Constant::String(b"#kept\0"),
    Constant::String(b"#write\0"),
    Constant::String(NEW_INDEX),
    Constant::String(b"number\0"),
    Constant::String(b"string\0"),
    Constant::Number(1.0),
    Constant::Number(SHORT_BYTES as f64),
    Constant::Number(-EXACT_MAX),
    Constant::Number(EXACT_MAX),
];

/// A forward jump that has no target yet.
#[must_use]
pub(super) struct Exit(usize);

pub(super) struct Writer<'a> {
    pub code: Vec<Instruction>,
    /// The first of the registers that the original code does not use.
    pub spare: u32,
    /// The number of original constants.
    first_added: u32,
    /// The constants that follow those.
    pub added: Vec<Constant<'a>>,
}

impl<'a> Writer<'a> {
    pub fn new(registers: u8, constant_count: usize, added: &[Constant<'a>]) -> Self {
        let first_added = constant_count as u32;
        Self { code: Vec::new(), spare: registers.into(), first_added, added: added.into() }
    }

    pub fn emit(&mut self, opcode: u32, a: u32, b: u32, c: u32) {
        self.code.push(Instruction::abc(opcode, a, b, c));
    }

    /// Emits `if register ~= register then register = NAN end`.
    pub fn replace_nan(&mut self, register: u32) {
        let is_number = self.exit_if(EQ, register, register);
        self.code.push(Instruction::abx(LOADK, register, self.index_of(Added::Nan)));
        self.land([is_number]);
    }

    /// Emits `if spare then target = source else original end`.
    pub fn move_or_run(&mut self, target: u32, source: u32, original: Instruction) {
        let declined = self.exit_if_spare_is(false);
        self.emit(MOVE, target, source, 0);
        let done = self.exit();
        self.land([declined]);
        self.code.push(original);
        self.land([done]);
    }

    pub fn exit(&mut self) -> Exit {
        self.code.push(Instruction::skip(0));
        Exit(self.code.len() - 1)
    }

    /// `comparison` is `EQ`, `LT` or `LE`.
    pub fn exit_if(&mut self, comparison: u32, left: u32, right: u32) -> Exit {
        self.emit(comparison, 1, left, right);
        self.exit()
    }

    pub fn exit_unless(&mut self, comparison: u32, left: u32, right: u32) -> Exit {
        self.emit(comparison, 0, left, right);
        self.exit()
    }

    pub fn exit_if_spare_is(&mut self, truth: bool) -> Exit {
        self.emit(TEST, self.spare, 0, truth.into());
        self.exit()
    }

    /// Jumps unless the operand has the type of this name.
    pub fn exit_unless_type(&mut self, operand: u32, name: Added) -> Exit {
        self.call(Added::Type, &[operand]);
        let name = self.operand(name);
        self.exit_unless(EQ, self.spare, name)
    }

    /// Makes the next instruction the target of these jumps.
    pub fn land(&mut self, exits: impl IntoIterator<Item = Exit>) {
        for Exit(position) in exits {
            self.code[position] = Instruction::skip((self.code.len() - position - 1) as u32);
        }
    }

    /// Emits `spare = global`.
    pub fn load_global(&mut self, name: Added) {
        self.code.push(Instruction::abx(GETGLOBAL, self.spare, self.index_of(name)));
    }

    /// Returns a constant as an operand B or C. It may occupy the second spare register.
    pub fn operand(&mut self, constant: Added) -> u32 {
        self.operand_at(self.index_of(constant))
    }

    /// The same for a new string, which has a final NUL.
    pub fn string_operand(&mut self, text: &'a [u8]) -> u32 {
        self.added.push(Constant::String(text));
        self.operand_at(self.first_added + self.added.len() as u32 - 1)
    }

    fn operand_at(&mut self, index: u32) -> u32 {
        constant_operand(index).unwrap_or_else(|| {
            self.code.push(Instruction::abx(LOADK, self.spare + 1, index));
            self.spare + 1
        })
    }

    /// Emits `spare = guard(operands)`.
    pub fn call(&mut self, guard: Added, operands: &[u32]) {
        self.call_with_results(guard, operands, 1);
    }

    /// Emits a call that leaves its results in the first spare registers.
    pub fn call_with_results(&mut self, guard: Added, operands: &[u32], results: u32) {
        self.load_global(guard);
        for (register, &operand) in (self.spare + 1..).zip(operands) {
            self.code.push(match constant_index(operand) {
                Some(index) => Instruction::abx(LOADK, register, index),
                None => Instruction::abc(MOVE, register, operand, 0),
            });
        }
        self.emit(CALL, self.spare, operands.len() as u32 + 1, results + 1);
    }

    /// Emits `guard(...)`, without results.
    pub fn call_with_varargs(&mut self, guard: Added) {
        self.load_global(guard);
        self.emit(VARARG, self.spare + 1, ALL_VALUES, 0);
        self.emit(CALL, self.spare, ALL_VALUES, 1);
    }

    fn index_of(&self, constant: Added) -> u32 {
        self.first_added + constant as u32
    }
}
