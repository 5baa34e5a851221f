//! Compiles a user's code, and guards the instructions whose cost or result no library can control.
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
//! The guard functions are in `lua/`. They are globals whose names are not identifiers.

use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Result};

use crate::bytecode::{self, Constant, Prototype};
use crate::dialect::Dialect;
use crate::native::{Context, NAN};
use crate::numerals;

/// Bounds the compiler's memory, and keeps the lexer's 32-bit counters from overflowing.
const SOURCE_BYTES_MAX: usize = 16 << 20;

const MOVE: u32 = 0;
const LOADK: u32 = 1;
const GETGLOBAL: u32 = 5;
const GETTABLE: u32 = 6;
const SETTABLE: u32 = 9;
const ADD: u32 = 12;
const MOD: u32 = 16;
const POW: u32 = 17;
const CONCAT: u32 = 21;
const JMP: u32 = 22;
const EQ: u32 = 23;
const LT: u32 = 24;
const LE: u32 = 25;
const TEST: u32 = 26;
const CALL: u32 = 28;
const TAILCALL: u32 = 29;
const FORLOOP: u32 = 31;
const FORPREP: u32 = 32;
const SETLIST: u32 = 34;
const VARARG: u32 = 37;

/// An operand from this value on names a constant instead of a register.
const FIRST_CONSTANT: u32 = 256;
const WIDE_MAX: u32 = (1 << 18) - 1;
const JUMP_BIAS: u32 = WIDE_MAX / 2;
const REGISTERS_MAX: u8 = 250;

/// An index into [`ADDED`].
enum Added {
    Nan,
    Compare,
    Concat,
    Values,
    Key,
    Modulo,
    Power,
    Get,
    Set,
}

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

/// Returns the function, or the message of a syntax error.
pub(crate) fn compile(
    Context { lua, shared }: Context,
    text: &[u8],
    name: &str,
) -> Result<std::result::Result<Function, String>> {
    let too_large = || Error::SyntaxError {
        message: "script is too large or too complex".into(),
        incomplete_input: false,
    };
    let compile = || {
        if text.len() > SOURCE_BYTES_MAX {
            return Err(too_large());
        }
        let parse =
            |text: &[u8]| lua.load(text).set_name(name).set_mode(ChunkMode::Text).into_function();
        let plain = parse(text)?;
        let hidden =
            if shared.dialect == Dialect::First { None } else { numerals::hide(lua, text)? };
        let plain = hidden.as_deref().map_or(Ok(plain), parse)?;
        let guarded = bytecode::rewrite(&plain.dump(false), &|function| {
            if hidden.is_some() {
                function.constants.iter_mut().for_each(numerals::reveal);
            }
            guard_function(function, shared.dialect)
        });
        lua.load(guarded.ok_or_else(too_large)?)
            .set_name(name)
            .set_mode(ChunkMode::Binary)
            .set_environment(shared.environment.clone())
            .into_function()
    };
    match compile() {
        Err(Error::SyntaxError { message, .. }) => Ok(Err(message)),
        result => result.map(Ok),
    }
}

fn guard_function(function: &mut Prototype, dialect: Dialect) -> Option<()> {
    let has_object_keys = dialect == Dialect::ObjectKeys;
    let mut writer = Writer {
        has_object_keys,
        code: Vec::new(),
        spare: function.registers.into(),
        constants: &function.constants,
    };
    let (mut new_positions, mut lines, mut jumps) = (Vec::new(), Vec::new(), Vec::new());
    let mut is_data = false;
    for (position, (&word, &line)) in (0..).zip(function.code.iter().zip(&function.lines)) {
        new_positions.push(writer.code.len() as u32);
        if std::mem::take(&mut is_data) {
            writer.code.push(word);
        } else {
            match fields(word) {
                [JMP | FORLOOP | FORPREP, ..] => {
                    jumps.push((writer.code.len(), position + 1 + (word >> 14) - JUMP_BIAS))
                }
                [SETLIST, _, _, 0] => is_data = true,
                _ => {}
            }
            writer.guard(word);
        }
        lines.resize(writer.code.len(), line);
    }
    let mut code = writer.code;
    new_positions.push(code.len() as u32);
    for (position, target) in jumps {
        let offset =
            (new_positions.get(target as usize)? + JUMP_BIAS).checked_sub(position as u32 + 1);
        let [operation, a, ..] = fields(code[position]);
        code[position] = wide(operation, a, offset.filter(|&offset| offset <= WIDE_MAX)?);
    }
    for position in function.locals.iter_mut().flat_map(|(_, range)| range) {
        *position = *new_positions.get(*position as usize)?;
    }
    (function.code, function.lines) = (code, lines);
    let (registers, added) =
        if has_object_keys { (4, ADDED.len()) } else { (3, Added::Get as usize) };
    function.registers += registers;
    function.constants.extend(&ADDED[..added]);
    (function.registers <= REGISTERS_MAX && function.constants.len() <= WIDE_MAX as usize)
        .then_some(())
}

struct Writer<'a> {
    code: Vec<u32>,
    has_object_keys: bool,
    /// The first of the registers that the original code does not use.
    spare: u32,
    constants: &'a [Constant<'a>],
}

impl Writer<'_> {
    fn guard(&mut self, word: u32) {
        let spare = self.spare;
        match fields(word) {
            [operation @ ADD..=POW, a, b, c] => {
                if operation >= MOD {
                    // The original runs only if the guard declines: for metamethods and errors.
                    self.call(if operation == MOD { Added::Modulo } else { Added::Power }, &[b, c]);
                    self.code.extend([
                        narrow(TEST, spare, 0, 0),
                        skip(2),
                        narrow(MOVE, a, spare, 0),
                        skip(1),
                    ]);
                }
                self.code.extend([
                    word,
                    narrow(EQ, 1, a, a),
                    skip(1),
                    self.load(LOADK, a, Added::Nan),
                ]);
                return;
            }
            [CONCAT, a, ..] => {
                self.code.push(word);
                return self.call(Added::Concat, &[a]);
            }
            [TAILCALL, a, b, _] => return self.code.push(narrow(CALL, a, b, 0)),
            [LT | LE, _, b, c] if !self.is_number(b) && !self.is_number(c) => {
                self.call(Added::Compare, &[b.max(c)])
            }
            [GETTABLE, a, b, c @ ..FIRST_CONSTANT] if self.has_object_keys => {
                self.call_for(2, Added::Get, &[b, c]);
                self.code.extend([
                    narrow(TEST, spare, 0, 0),
                    skip(2),
                    narrow(MOVE, a, spare + 1, 0),
                    skip(1),
                ]);
            }
            [SETTABLE, a, b @ ..FIRST_CONSTANT, c] if self.has_object_keys => {
                self.call(Added::Set, &[a, b, c]);
                self.code.extend([narrow(TEST, spare, 0, 1), skip(1)]);
            }
            [SETTABLE, a, b @ ..FIRST_CONSTANT, _] => self.call(Added::Key, &[a, b]),
            [VARARG, _, 0, _] => self.code.extend([
                self.load(GETGLOBAL, spare, Added::Values),
                narrow(VARARG, spare + 1, 0, 0),
                narrow(CALL, spare, 0, 1),
            ]),
            _ => {}
        }
        self.code.push(word);
    }

    /// Leaves the guard's result in the first spare register.
    fn call(&mut self, guard: Added, operands: &[u32]) {
        self.call_for(1, guard, operands);
    }

    fn call_for(&mut self, results: u32, guard: Added, operands: &[u32]) {
        self.code.push(self.load(GETGLOBAL, self.spare, guard));
        for (register, &operand) in (self.spare + 1..).zip(operands) {
            self.code.push(match operand.checked_sub(FIRST_CONSTANT) {
                Some(constant) => wide(LOADK, register, constant),
                None => narrow(MOVE, register, operand, 0),
            });
        }
        self.code.push(narrow(CALL, self.spare, operands.len() as u32 + 1, results + 1));
    }

    fn load(&self, operation: u32, register: u32, constant: Added) -> u32 {
        wide(operation, register, self.constants.len() as u32 + constant as u32)
    }

    fn is_number(&self, operand: u32) -> bool {
        let constant =
            operand.checked_sub(FIRST_CONSTANT).and_then(|at| self.constants.get(at as usize));
        matches!(constant, Some(Constant::Number(_)))
    }
}

fn skip(instructions: u32) -> u32 {
    wide(JMP, 0, JUMP_BIAS + instructions)
}

fn fields(word: u32) -> [u32; 4] {
    [word & 63, word >> 6 & 255, word >> 23, word >> 14 & 511]
}

const fn narrow(operation: u32, a: u32, b: u32, c: u32) -> u32 {
    wide(operation, a, b << 9 | c)
}

const fn wide(operation: u32, a: u32, bx: u32) -> u32 {
    operation | a << 6 | bx << 14
}
