//! Reads and writes the bytecode of Lua 5.1, as the compiler in this process dumps it.

use bytes::{Buf, BufMut};

const HEADER_BYTES: usize = 12;

/// The parts of a compiled function that an insertion of instructions changes.
pub(crate) struct Prototype<'a> {
    pub registers: u8,
    pub code: Vec<u32>,
    /// The source line of each instruction.
    pub lines: Vec<u32>,
    pub constants: Vec<Constant<'a>>,
    /// The name of each local variable, and the range of instructions in which it exists.
    pub locals: Vec<(&'a [u8], [u32; 2])>,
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

/// Applies `change` to each function of a chunk.
pub(crate) fn rewrite(mut chunk: &[u8], change: Change) -> Option<Vec<u8>> {
    let mut out = chunk.split_off(..HEADER_BYTES)?.to_vec();
    rewrite_function(&mut chunk, change, &mut out)?;
    Some(out)
}

/// The compiler bounds the recursion at 200 levels.
fn rewrite_function(input: &mut &[u8], change: Change, out: &mut Vec<u8>) -> Option<()> {
    put_string(out, string(input)?);
    // First and last line, counts of upvalues and parameters, and whether it is variadic.
    out.extend_from_slice(input.split_off(..11)?);
    let registers = input.try_get_u8().ok()?;
    let (code, constants) = (list(input, word)?, list(input, constant)?);
    let mut children = Vec::new();
    let child_count = list(input, |input| rewrite_function(input, change, &mut children))?.len();
    let lines = list(input, word)?;
    let locals = list(input, |input| Some((string(input)?, [word(input)?, word(input)?])))?;
    let upvalues = list(input, string)?;

    let mut function = Prototype { registers, code, lines, constants, locals };
    change(&mut function)?;

    out.push(function.registers);
    put_list(out, function.code, Vec::put_u32_ne);
    put_list(out, function.constants, put_constant);
    out.put_u32_ne(child_count as u32);
    out.append(&mut children);
    put_list(out, function.lines, Vec::put_u32_ne);
    put_list(out, function.locals, |out, (name, range)| {
        put_string(out, name);
        range.into_iter().for_each(|position| out.put_u32_ne(position));
    });
    put_list(out, upvalues, put_string);
    Some(())
}

fn word(input: &mut &[u8]) -> Option<u32> {
    input.try_get_u32_ne().ok()
}

fn string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = input.try_get_uint_ne(size_of::<usize>()).ok()? as usize;
    input.split_off(..length)
}

fn constant<'a>(input: &mut &'a [u8]) -> Option<Constant<'a>> {
    match input.try_get_u8().ok()? {
        0 => Some(Constant::Nil),
        1 => input.try_get_u8().ok().map(Constant::Boolean),
        3 => input.try_get_f64_ne().ok().map(Constant::Number),
        _ => string(input).map(Constant::String),
    }
}

fn list<'a, T>(
    input: &mut &'a [u8],
    mut item: impl FnMut(&mut &'a [u8]) -> Option<T>,
) -> Option<Vec<T>> {
    (0..word(input)?).map(|_| item(input)).collect()
}

fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    out.extend(string.len().to_ne_bytes());
    out.extend_from_slice(string);
}

fn put_constant(out: &mut Vec<u8>, constant: Constant) {
    match constant {
        Constant::Nil => out.push(0),
        Constant::Boolean(truth) => out.extend([1, truth]),
        Constant::Number(number) => out.extend([3].into_iter().chain(number.to_ne_bytes())),
        Constant::String(string) => {
            out.push(4);
            put_string(out, string);
        }
    }
}

fn put_list<T>(out: &mut Vec<u8>, items: Vec<T>, put: impl Fn(&mut Vec<u8>, T)) {
    out.put_u32_ne(items.len() as u32);
    items.into_iter().for_each(|item| put(out, item));
}
