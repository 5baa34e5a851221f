//! The instructions of Lua 5.1, with the names of its `lopcodes.h`.
//!
//! From the lowest bit: 6 bits of opcode, 8 of operand A, then either 9 of C and 9 of B, or 18 of
//! Bx. A jump has its offset in Bx, with a bias.

/// The opcodes that `guard/` looks for or emits.
pub(crate) mod opcode {
    pub const MOVE: u32 = 0;
    pub const LOADK: u32 = 1;
    pub const LOADBOOL: u32 = 2;
    pub const LOADNIL: u32 = 3;
    pub const GETUPVAL: u32 = 4;
    pub const GETGLOBAL: u32 = 5;
    pub const GETTABLE: u32 = 6;
    pub const SETGLOBAL: u32 = 7;
    pub const SETUPVAL: u32 = 8;
    pub const SETTABLE: u32 = 9;
    pub const NEWTABLE: u32 = 10;
    pub const ADD: u32 = 12;
    pub const SUB: u32 = 13;
    pub const MUL: u32 = 14;
    pub const DIV: u32 = 15;
    pub const MOD: u32 = 16;
    pub const POW: u32 = 17;
    pub const UNM: u32 = 18;
    pub const NOT: u32 = 19;
    pub const LEN: u32 = 20;
    pub const CONCAT: u32 = 21;
    pub const JMP: u32 = 22;
    pub const EQ: u32 = 23;
    pub const LT: u32 = 24;
    pub const LE: u32 = 25;
    pub const TEST: u32 = 26;
    pub const TESTSET: u32 = 27;
    pub const CALL: u32 = 28;
    pub const TAILCALL: u32 = 29;
    pub const RETURN: u32 = 30;
    pub const FORLOOP: u32 = 31;
    pub const FORPREP: u32 = 32;
    pub const TFORLOOP: u32 = 33;
    pub const SETLIST: u32 = 34;
    pub const CLOSE: u32 = 35;
    pub const CLOSURE: u32 = 36;
    pub const VARARG: u32 = 37;
}

/// As a count of arguments or results: all values up to the top of the stack. Other counts are
/// encoded as one more than their value.
pub(crate) const ALL_VALUES: u32 = 0;
pub(crate) const BX_MAX: u32 = (1 << 18) - 1;

const A_SHIFT: u32 = 6;
const C_SHIFT: u32 = 14;
const B_SHIFT: u32 = 23;
const BX_SHIFT: u32 = C_SHIFT;
const JUMP_BIAS: u32 = BX_MAX / 2;
/// From this value on, the operand B or C names a constant instead of a register.
const FIRST_CONSTANT: u32 = 256;

/// Returns the index of the constant that the operand B or C names, or `None` for a register.
pub(crate) fn constant_index(operand: u32) -> Option<u32> {
    operand.checked_sub(FIRST_CONSTANT)
}

/// Returns the operand B or C that names a constant, or `None` if its index is too high for that.
pub(crate) fn constant_operand(index: u32) -> Option<u32> {
    (index < FIRST_CONSTANT).then_some(FIRST_CONSTANT + index)
}

/// One word of a function's code.
#[derive(Clone, Copy)]
pub(crate) struct Instruction(pub u32);

impl Instruction {
    pub fn abc(opcode: u32, a: u32, b: u32, c: u32) -> Self {
        Self(opcode | a << A_SHIFT | b << B_SHIFT | c << C_SHIFT)
    }

    pub fn abx(opcode: u32, a: u32, bx: u32) -> Self {
        Self(opcode | a << A_SHIFT | bx << BX_SHIFT)
    }

    /// Makes a jump over the next `count` instructions.
    pub fn skip(count: u32) -> Self {
        Self::abx(opcode::JMP, 0, JUMP_BIAS + count)
    }

    pub fn opcode(self) -> u32 {
        self.0 & 0x3f
    }

    pub fn a(self) -> u32 {
        self.0 >> A_SHIFT & 0xff
    }

    pub fn b(self) -> u32 {
        self.0 >> B_SHIFT
    }

    pub fn c(self) -> u32 {
        self.0 >> C_SHIFT & 0x1ff
    }

    pub fn bx(self) -> u32 {
        self.0 >> BX_SHIFT
    }

    /// Returns where this instruction jumps from `position`, if it is a jump.
    pub fn jump_target(self, position: u32) -> Option<u32> {
        match self.opcode() {
            opcode::JMP | opcode::FORLOOP | opcode::FORPREP => {
                Some(position + 1 + self.bx() - JUMP_BIAS)
            }
            _ => None,
        }
    }

    /// Returns this jump as one from `position` to `target`, or `None` if that is too far.
    pub fn with_jump_target(self, position: u32, target: u32) -> Option<Self> {
        let bx = (target + JUMP_BIAS).checked_sub(position + 1)?;
        (bx <= BX_MAX).then(|| Self::abx(self.opcode(), self.a(), bx))
    }
}
