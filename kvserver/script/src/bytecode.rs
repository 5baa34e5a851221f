//! Reads and writes the bytecode of Lua 5.1, as the compiler in this process dumps it.
//!
//! The format is that of Lua's `ldump.c`, in native byte order. `compiler.rs` is the only caller.

use std::ops::Range;

use bytes::{Buf, BufMut};

use crate::instruction::{Instruction, opcode};

const HEADER_BYTES: usize = 12;
/// A function's first and last line, counts of upvalues and parameters, and whether it is variadic.
const SIGNATURE_BYTES: usize = 4 + 4 + 1 + 1 + 1;
/// `VARARG_NEEDSARG`, in the last byte of the signature.
const NEEDS_ARG: u8 = 4;

// The types of constants, as in `lua.h`.
const NIL: u8 = 0;
const BOOLEAN: u8 = 1;
const NUMBER: u8 = 3;
const STRING: u8 = 4;

/// The parts of a compiled function that an insertion of instructions changes.
pub(crate) struct Prototype<'a> {
    pub registers: u8,
    pub code: Vec<Instruction>,
    /// The source line of each instruction.
    pub lines: Vec<u32>,
    pub constants: Vec<Constant<'a>>,
    pub locals: Vec<Local<'a>>,
    /// The names of its upvalues, each with a final NUL.
    pub upvalues: Vec<&'a [u8]>,
    /// The same for each function that it defines.
    pub upvalues_of_children: Vec<Vec<&'a [u8]>>,
    /// The register in which Lua passes it the table `arg`.
    pub arg_register: Option<u8>,
}

impl<'a> Prototype<'a> {
    /// Counts the words after `instruction` that are its operands, and not instructions.
    pub fn operand_words(&self, instruction: Instruction) -> u32 {
        match instruction.opcode() {
            opcode::SETLIST if instruction.c() == 0 => 1,
            opcode::CLOSURE => self.upvalues_of_child(instruction).len() as u32,
            _ => 0,
        }
    }

    /// Returns the names of the upvalues of the function that a `CLOSURE` makes.
    pub fn upvalues_of_child(&self, closure: Instruction) -> &[&'a [u8]] {
        self.upvalues_of_children.get(closure.bx() as usize).map_or(&[], Vec::as_slice)
    }
}

/// A local variable, as error messages name it.
pub(crate) struct Local<'a> {
    name: &'a [u8],
    /// The positions of the instructions in which it exists.
    pub scope: Range<u32>,
}

#[derive(Clone, Copy)]
pub(crate) enum Constant<'a> {
    Nil,
    Boolean(u8),
    Number(f64),
    /// With a final NUL.
    String(&'a [u8]),
}

type Change<'a> = &'a dyn Fn(&mut Prototype) -> Option<()>;

/// Applies `change` to each function of a chunk. Returns `None` as soon as `change` does.
pub(crate) fn rewrite(mut chunk: &[u8], change: Change) -> Option<Vec<u8>> {
    let mut out = chunk.split_off(..HEADER_BYTES)?.to_vec();
    rewrite_function(&mut chunk, change, &mut out)?;
    Some(out)
}

/// Returns the names of the function's upvalues. The compiler bounds the recursion at 200 levels.
fn rewrite_function<'a>(
    input: &mut &'a [u8],
    change: Change,
    out: &mut Vec<u8>,
) -> Option<Vec<&'a [u8]>> {
    let chunk_name = take_string(input)?;
    let signature = input.split_off(..SIGNATURE_BYTES)?;
    let registers = input.try_get_u8().ok()?;
    let code = take_list(input, |input| take_word(input).map(Instruction))?;
    let constants = take_list(input, take_constant)?;
    let child_count = take_word(input)?;
    let mut children = Vec::new();
    let mut upvalues_of_children = Vec::new();
    for _ in 0..child_count {
        upvalues_of_children.push(rewrite_function(input, change, &mut children)?);
    }
    let lines = take_list(input, take_word)?;
    let locals = take_list(input, take_local)?;
    let upvalues = take_list(input, take_string)?;
    let &[parameters, variadic] = signature.last_chunk()?;
    let arg_register = (variadic & NEEDS_ARG != 0).then_some(parameters);

    let mut function = Prototype {
        registers,
        code,
        lines,
        constants,
        locals,
        upvalues,
        upvalues_of_children,
        arg_register,
    };
    change(&mut function)?;

    put_string(out, chunk_name);
    out.extend_from_slice(signature);
    out.push(function.registers);
    put_list(out, function.code, |out, instruction| out.put_u32_ne(instruction.0));
    put_list(out, function.constants, put_constant);
    out.put_u32_ne(child_count);
    out.append(&mut children);
    put_list(out, function.lines, Vec::put_u32_ne);
    put_list(out, function.locals, put_local);
    put_list(out, function.upvalues.clone(), put_string);
    Some(function.upvalues)
}

fn take_word(input: &mut &[u8]) -> Option<u32> {
    input.try_get_u32_ne().ok()
}

fn take_string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = input.try_get_uint_ne(size_of::<usize>()).ok()? as usize;
    input.split_off(..length)
}

fn take_constant<'a>(input: &mut &'a [u8]) -> Option<Constant<'a>> {
    match input.try_get_u8().ok()? {
        NIL => Some(Constant::Nil),
        BOOLEAN => input.try_get_u8().ok().map(Constant::Boolean),
        NUMBER => input.try_get_f64_ne().ok().map(Constant::Number),
        STRING => take_string(input).map(Constant::String),
        _ => None,
    }
}

fn take_local<'a>(input: &mut &'a [u8]) -> Option<Local<'a>> {
    let name = take_string(input)?;
    let start = take_word(input)?;
    let end = take_word(input)?;
    Some(Local { name, scope: start..end })
}

fn take_list<'a, T>(
    input: &mut &'a [u8],
    take_item: impl Fn(&mut &'a [u8]) -> Option<T>,
) -> Option<Vec<T>> {
    let mut items = Vec::new();
    for _ in 0..take_word(input)? {
        items.push(take_item(input)?);
    }
    Some(items)
}

fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    out.extend(string.len().to_ne_bytes());
    out.extend_from_slice(string);
}

fn put_constant(out: &mut Vec<u8>, constant: Constant) {
    match constant {
        Constant::Nil => out.push(NIL),
        Constant::Boolean(truth) => out.extend([BOOLEAN, truth]),
        Constant::Number(number) => {
            out.push(NUMBER);
            out.put_f64_ne(number);
        }
        Constant::String(string) => {
            out.push(STRING);
            put_string(out, string);
        }
    }
}

fn put_local(out: &mut Vec<u8>, local: Local) {
    put_string(out, local.name);
    out.put_u32_ne(local.scope.start);
    out.put_u32_ne(local.scope.end);
}

fn put_list<T>(out: &mut Vec<u8>, items: Vec<T>, put_item: impl Fn(&mut Vec<u8>, T)) {
    out.put_u32_ne(items.len() as u32);
    for item in items {
        put_item(out, item);
    }
}
