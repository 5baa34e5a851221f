//! Expresses the operations of `BITOP` that Redis 8.2 has added, with temporary keys.

use bytes::Bytes;

use crate::cli::Command;

/// The bits that are set in at least one of the sources so far.
const ANY: &[u8] = b"\0kvctl import any";
/// The bits that one source has in common with [`ANY`].
const BOTH: &[u8] = b"\0kvctl import both";
/// The bits that are set in at least two of the sources so far.
const MANY: &[u8] = b"\0kvctl import many";

/// `BITOP operation key source...`. Returns `None` if the cluster has the operation.
pub fn combine(operation: &str, key: &[u8], sources: &[Bytes]) -> Option<Vec<Command>> {
    let (first, others) = sources.split_first()?;
    let union_of_others = [&command!["BITOP", "OR", ANY], others].concat();
    let mut commands = match operation {
        // Set in the first source, and in another.
        "ANDOR" => vec![union_of_others, and(key, first, ANY)],
        // Set in the first source only.
        "DIFF" => vec![union_of_others, and(BOTH, first, ANY), xor(key, first, BOTH)],
        // Set in another source, but not in the first.
        "DIFF1" => vec![union_of_others, and(BOTH, first, ANY), xor(key, ANY, BOTH)],
        // Set in exactly one source.
        "ONE" => {
            let mut commands = Vec::new();
            for source in sources {
                commands.push(and(BOTH, ANY, source));
                commands.push(or(MANY, MANY, BOTH));
                commands.push(or(ANY, ANY, source));
            }
            commands.push(xor(key, ANY, MANY));
            commands
        }
        _ => return None,
    };
    commands.push(command!["DEL", ANY, BOTH, MANY]);
    Some(commands)
}

fn and(destination: &[u8], a: &[u8], b: &[u8]) -> Command {
    command!["BITOP", "AND", destination, a, b]
}

fn or(destination: &[u8], a: &[u8], b: &[u8]) -> Command {
    command!["BITOP", "OR", destination, a, b]
}

fn xor(destination: &[u8], a: &[u8], b: &[u8]) -> Command {
    command!["BITOP", "XOR", destination, a, b]
}
