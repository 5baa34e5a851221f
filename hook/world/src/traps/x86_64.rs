//! Finds and moves instructions on x86-64. Decodes only what determines an instruction's length.

use super::{Effect, Site};

const JUMP: u8 = 0xE9;
const JUMP_BYTES: usize = 5;

/// Returns `int3` or `ud2`. No site is shorter.
#[cfg(target_arch = "x86_64")]
pub(super) fn encode(trap: super::Trap) -> &'static [u8] {
    match trap {
        super::Trap::Breakpoint => &[0xCC],
        super::Trap::Illegal => &[0x0F, 0x0B],
    }
}

/// Returns `None` unless the code is a sequence of whole, known instructions.
pub(super) fn find_sites(start: usize, code: &[u8]) -> Option<Vec<Site>> {
    let (mut sites, mut at) = (Vec::new(), 0);
    while at < code.len() {
        let (bytes, effect, relative_at) = decode(&code[at..])?;
        if let Some(effect) = effect {
            sites.push(Site { address: start + at, bytes, effect, relative_at });
        }
        at += bytes;
    }
    (at == code.len()).then_some(sites)
}

/// Returns the code for `slot`: the instruction, and a jump to its successor.
pub(super) fn relocate(site: &Site, code: &[u8], slot: usize) -> Option<Vec<u8>> {
    let shift = i32::try_from(site.address.wrapping_sub(slot) as isize).ok()?;
    let mut copy = code.to_vec();
    if let Some(at) = site.relative_at {
        let distance = copy[at..].first_chunk_mut()?;
        *distance = i32::from_le_bytes(*distance).checked_add(shift)?.to_le_bytes();
    }
    copy.push(JUMP);
    copy.extend(shift.checked_sub(JUMP_BYTES as i32)?.to_le_bytes());
    Some(copy)
}

/// Returns the length, the effect, and [`Site::relative_at`] of the first instruction.
fn decode(code: &[u8]) -> Option<(usize, Option<Effect>, Option<usize>)> {
    let byte = |at: usize| if at < code.len() { Some(code[at]) } else { None };
    let (mut at, mut effect) = (0, None);
    // The size of an immediate operand that is as wide as the operation.
    let (mut word, mut is_wide) = (4, false);
    loop {
        match byte(at)? {
            0xF0 => effect = Some(Effect::Atomic),
            0x66 => word = 2,
            0x48..=0x4F => (word, is_wide) = (4, true),
            0x26 | 0x2E | 0x36 | 0x3E | 0x40..=0x47 | 0x64 | 0x65 | 0x67 | 0xF2 | 0xF3 => {}
            _ => break,
        }
        at += 1;
    }
    // The opcode's map, after an escape, VEX or EVEX prefix.
    let (map, prefix_bytes) = match (code[at], byte(at + 1)) {
        (0x0F, Some(0x38)) => (2, 2),
        (0x0F, Some(0x3A)) => (3, 2),
        (0x0F, _) => (1, 1),
        (0xC5, _) => (1, 2),
        (0xC4, next) => (next? & 0x1F, 3),
        (0x62, next) => (next? & 0x07, 4),
        _ => (0, 0),
    };
    let opcode = byte(at + prefix_bytes)?;
    at += prefix_bytes + 1;
    let (has_modrm, immediate) = match (map, opcode) {
        (0, 0x00..=0x3F) => match opcode & 7 {
            0..=3 => (true, 0),
            4 => (false, 1),
            5 => (false, word),
            _ => return None,
        },
        (0, 0x50..=0x5F | 0x6C..=0x6F | 0x90..=0x99 | 0x9B..=0x9F | 0xA4..=0xA7 | 0xAA..=0xAF)
        | (0, 0xC3 | 0xC9 | 0xCB | 0xCC | 0xCF | 0xD7 | 0xEC..=0xEF | 0xF4 | 0xF5 | 0xF8..=0xFD)
        | (1, 0x05..=0x09 | 0x0B | 0x30..=0x37 | 0x77)
        | (1, 0xA0..=0xA2 | 0xA8..=0xAA | 0xC8..=0xCF) => (false, 0),
        (0, 0x6A | 0x70..=0x7F | 0xA8 | 0xB0..=0xB7 | 0xCD | 0xE0..=0xE7 | 0xEB) => (false, 1),
        (0, 0xC2 | 0xCA) => (false, 2),
        (0, 0xC8) => (false, 3),
        (0, 0xE8 | 0xE9) | (1, 0x80..=0x8F) => (false, 4),
        (0, 0xA0..=0xA3) => (false, 8),
        (0, 0xB8..=0xBF) if is_wide => (false, 8),
        (0, 0x68 | 0xA9 | 0xB8..=0xBF) => (false, word),
        (0, 0x69 | 0x81 | 0xC7) => (true, word),
        // `test` shares these opcodes with instructions that have no immediate operand.
        (0, 0xF6) if byte(at)? & 0x30 == 0 => (true, 1),
        (0, 0xF7) if byte(at)? & 0x30 == 0 => (true, word),
        (0, 0x6B | 0x80 | 0x83 | 0xC0 | 0xC1 | 0xC6)
        | (1, 0x70..=0x73 | 0xA4 | 0xAC | 0xBA | 0xC2 | 0xC4..=0xC6)
        | (3, _) => (true, 1),
        (0, 0x63 | 0x84..=0x8F | 0xD0..=0xD3 | 0xD8..=0xDF | 0xF6 | 0xF7 | 0xFE | 0xFF)
        | (1 | 2, _) => (true, 0),
        _ => return None,
    };
    match (map, opcode) {
        // `xchg` with memory needs no `lock` prefix.
        (0, 0x86 | 0x87) if byte(at)? < 0xC0 => effect = Some(Effect::Atomic),
        (0, 0x90) if code[0] == 0xF3 => effect = Some(Effect::Spin),
        (1, 0x05) => effect = Some(Effect::SystemCall),
        _ => {}
    }
    let mut relative_at = None;
    if has_modrm {
        let (mode, operand) = (byte(at)? >> 6, code[at] & 7);
        let has_sib = mode != 3 && operand == 4;
        at += 1 + has_sib as usize;
        at += match mode {
            0 if operand == 5 => {
                relative_at = Some(at);
                4
            }
            0 if has_sib && byte(at - 1)? & 7 == 5 => 4,
            1 => 1,
            2 => 4,
            _ => 0,
        };
    }
    Some((at + immediate, effect, relative_at))
}

#[cfg(target_arch = "x86_64")]
pub(super) struct Registers<'a>(pub(super) &'a mut libc::mcontext_t);

#[cfg(target_arch = "x86_64")]
impl Registers<'_> {
    /// A breakpoint leaves the register after itself.
    pub(super) fn address_of_trap(&self, signal: i32) -> usize {
        self.0.gregs[libc::REG_RIP as usize] as usize - usize::from(signal == libc::SIGTRAP)
    }

    pub(super) fn jump(&mut self, address: usize) {
        self.0.gregs[libc::REG_RIP as usize] = address as i64;
    }

    /// Returns the number and the arguments.
    pub(super) fn system_call(&self) -> (i64, [i64; 6]) {
        use libc::{REG_R8, REG_R9, REG_R10, REG_RAX, REG_RDI, REG_RDX, REG_RSI};
        let read = |register: i32| self.0.gregs[register as usize];
        (read(REG_RAX), [REG_RDI, REG_RSI, REG_RDX, REG_R10, REG_R8, REG_R9].map(read))
    }

    pub(super) fn set_result(&mut self, result: i64) {
        self.0.gregs[libc::REG_RAX as usize] = result;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operands_that_look_like_instructions_are_skipped() {
        // mov eax, 0x0fb10ff0; xchg eax, ecx; pause; lock add dword [rip + 16], 1; ret
        let code = b"\xB8\xF0\x0F\xB1\x0F\x87\xC8\xF3\x90\xF0\x83\x05\x10\0\0\0\x01\xC3";
        let sites = find_sites(1000, code).unwrap();
        let effects: Vec<_> = sites.iter().map(|site| (site.address, site.effect)).collect();
        assert_eq!(effects, [(1007, Effect::Spin), (1009, Effect::Atomic)]);
        let moved = relocate(&sites[1], &code[9..17], 1000).unwrap();
        assert_eq!(moved, b"\xF0\x83\x05\x19\0\0\0\x01\xE9\x04\0\0\0");
        assert_eq!(find_sites(1000, &code[..16]), None);
    }

    /// A wrong length would make the decoder miss the end of many functions.
    #[test]
    #[cfg(target_arch = "x86_64")]
    fn every_function_of_this_program_decodes() {
        let functions = super::super::Functions::of_executable().unwrap();
        assert!(functions.patchable().count() > 1000);
        for code in functions.patchable() {
            // SAFETY: the range is a function of the executable.
            let bytes = unsafe { core::slice::from_raw_parts(code.start as *const u8, code.len()) };
            assert!(find_sites(code.start, bytes).is_some(), "{bytes:02x?}");
        }
    }
}
