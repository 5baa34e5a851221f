//! Finds the registers that certainly hold a number before each instruction of a function.
//!
//! They need fewer guards, so the result is part of the dialect.

use crate::bytecode::{Constant, Prototype};
use crate::instruction::opcode::*;
use crate::instruction::{Instruction, constant_index};

/// A set of registers. Those from 64 on are never members.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Registers(u64);

impl Registers {
    fn one(register: u32) -> u64 {
        1_u64.checked_shl(register).unwrap_or(0)
    }

    /// Whether the operand B or C is a member or a constant number.
    pub fn has_number(self, operand: u32, constants: &[Constant]) -> bool {
        match constant_index(operand) {
            Some(index) => matches!(constants.get(index as usize), Some(Constant::Number(_))),
            None => self.0 & Self::one(operand) != 0,
        }
    }

    fn with(self, register: u32, is_member: bool) -> Self {
        let bit = Self::one(register);
        Self(if is_member { self.0 | bit } else { self.0 & !bit })
    }

    fn below(self, register: u32) -> Self {
        Self(self.0 & Self::one(register).wrapping_sub(1))
    }

    /// Returns the numbers after `instruction`, if `self` has those before it.
    fn after(self, instruction: Instruction, constants: &[Constant]) -> Self {
        let (a, b, c) = (instruction.a(), instruction.b(), instruction.c());
        let is_number = |operand| self.has_number(operand, constants);
        match instruction.opcode() {
            SETGLOBAL | SETUPVAL | SETTABLE | JMP | EQ | LT | LE | TEST | FORPREP | CLOSE => self,
            GETUPVAL | GETGLOBAL | GETTABLE | NEWTABLE | LOADBOOL | NOT | TESTSET | CLOSURE => {
                self.with(a, false)
            }
            MOVE | UNM => self.with(a, is_number(b)),
            LOADK => {
                let constant = constants.get(instruction.bx() as usize);
                self.with(a, matches!(constant, Some(Constant::Number(_))))
            }
            // With other operands, a metamethod may return anything.
            ADD | SUB | MUL | DIV | MOD | POW => self.with(a, is_number(b) && is_number(c)),
            // Only userdata can have `__len`.
            LEN => self.with(a, true),
            CONCAT => self.below(b).with(a, false),
            // The variable's scope ends with the loop.
            FORLOOP => self.with(a + 3, false),
            LOADNIL => (a..=b).fold(self, |numbers, register| numbers.with(register, false)),
            _ => self.below(a),
        }
    }
}

/// Returns a set for each word of the code: the greatest fixed point of a forward analysis.
pub(super) fn find(function: &Prototype) -> Vec<Registers> {
    let Prototype { code, constants, .. } = function;
    let shared = shared_registers(function);
    // `None` until a path has reached it. Each change removes a register, which bounds the work.
    let mut before = vec![None::<Registers>; code.len()];
    let mut pending = vec![(0, Registers::default())];
    while let Some((position, arriving)) = pending.pop() {
        let Some(known) = before.get_mut(position as usize) else { continue };
        let numbers = Registers(known.unwrap_or(arriving).0 & arriving.0 & !shared);
        if known.replace(numbers) == Some(numbers) {
            continue;
        }
        let instruction = code[position as usize];
        let after = numbers.after(instruction, constants);
        let next = position + 1 + function.operand_words(instruction);
        match (instruction.opcode(), instruction.jump_target(position)) {
            (FORLOOP, Some(body)) => {
                pending.extend([(next, after), (body, after.with(instruction.a() + 3, true))]);
            }
            (_, Some(target)) => pending.push((target, after)),
            (EQ | LT | LE | TEST | TESTSET | TFORLOOP, _) => {
                pending.extend([(next, after), (next + 1, after)]);
            }
            (LOADBOOL, _) if instruction.c() != 0 => pending.push((next + 1, after)),
            (RETURN, _) => {}
            _ => pending.push((next, after)),
        }
    }
    before.into_iter().map(Option::unwrap_or_default).collect()
}

/// Returns the registers that a closure captures, and that any call may therefore change.
fn shared_registers(function: &Prototype) -> u64 {
    let mut shared = 0;
    let mut rest = &function.code[..];
    while let Some(&instruction) = rest.split_off_first() {
        let count = function.operand_words(instruction) as usize;
        for word in rest.split_off(..count).unwrap_or_default() {
            if instruction.opcode() == CLOSURE && word.opcode() == MOVE {
                shared |= Registers::one(word.b());
            }
        }
    }
    shared
}
