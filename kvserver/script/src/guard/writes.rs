//! The guards that report a write to what the top level of a library has made.
//!
//! `lua/calls.lua` keeps the tables that the top level makes, and the names of the variables that
//! its closures capture. Another variable of the same name causes a needless report.

use super::writer::{Added, NEW_INDEX, Writer};
use crate::bytecode::{Constant, Prototype};
use crate::instruction::opcode::*;
use crate::instruction::{Instruction, constant_index};

/// Emits what precedes the code of a function.
pub(super) fn prologue(writer: &mut Writer, function: &Prototype) {
    if let Some(register) = function.arg_register {
        keep_table(writer, register.into());
    }
}

pub(super) fn before<'a>(writer: &mut Writer<'a>, function: &Prototype<'a>, original: Instruction) {
    match original.opcode() {
        SETTABLE => {
            report_write(writer, original.a(), &[original.c()]);
            report_redirection(writer, function, original.b(), original.c());
        }
        SETUPVAL => {
            let name = writer.string_operand(function.upvalues[original.b() as usize]);
            report_write(writer, name, &[original.a()]);
        }
        CLOSURE if function.operand_words(original) > 0 => at_top_level(writer, |writer| {
            for name in function.upvalues_of_child(original) {
                let name = writer.string_operand(name);
                writer.call(Added::Keep, &[name]);
            }
        }),
        _ => {}
    }
}

pub(super) fn after(writer: &mut Writer, original: Instruction) {
    if original.opcode() == NEWTABLE {
        keep_table(writer, original.a());
    }
}

/// A table in a field `__newindex` receives the writes to others, so it counts as written.
fn report_redirection(writer: &mut Writer, function: &Prototype, key: u32, value: u32) {
    let constant = constant_index(key).and_then(|index| function.constants.get(index as usize));
    if matches!(constant, None | Some(Constant::String(NEW_INDEX))) {
        let field = writer.operand(Added::NewIndex);
        let is_other_field = writer.exit_unless(EQ, key, field);
        report_write(writer, value, &[]);
        writer.land([is_other_field]);
    }
}

fn keep_table(writer: &mut Writer, register: u32) {
    at_top_level(writer, |writer| writer.call(Added::Keep, &[register]));
}

/// Emits `if keep then body end`.
fn at_top_level<'a>(writer: &mut Writer<'a>, body: impl FnOnce(&mut Writer<'a>)) {
    writer.load_global(Added::Keep);
    let in_a_call = writer.exit_if_spare_is(false);
    body(writer);
    writer.land([in_a_call]);
}

/// Emits `if kept[target] then write(value) end`.
fn report_write(writer: &mut Writer, target: u32, value: &[u32]) {
    writer.load_global(Added::Kept);
    writer.emit(GETTABLE, writer.spare, writer.spare, target);
    let is_temporary = writer.exit_if_spare_is(false);
    writer.call(Added::Write, value);
    writer.land([is_temporary]);
}
