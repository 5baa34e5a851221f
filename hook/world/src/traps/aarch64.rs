//! Finds and moves instructions on aarch64. None of them depends on its own address.

use super::{Effect, Site};

const BRANCH: u32 = 0x1400_0000;
const BRANCH_BYTES_MAX: isize = 1 << 27;

/// Returns `brk #0` or `udf #0`.
#[cfg(target_arch = "aarch64")]
pub(super) fn encode(trap: super::Trap) -> [u8; 4] {
    match trap {
        super::Trap::Breakpoint => 0xD420_0000_u32.to_le_bytes(),
        super::Trap::Illegal => [0; 4],
    }
}

/// Returns `None` unless the code is a sequence of whole instructions.
pub(super) fn find_sites(start: usize, code: &[u8]) -> Option<Vec<Site>> {
    let mut sites = Vec::new();
    for (word, address) in code.chunks(4).zip((start..).step_by(4)) {
        let effect = effect_of(u32::from_le_bytes(word.try_into().ok()?));
        sites.extend(effect.map(|effect| Site { address, bytes: 4, effect, relative_at: None }));
    }
    Some(sites)
}

fn effect_of(word: u32) -> Option<Effect> {
    match word {
        // `isb`, `yield`
        0xD503_3FDF | 0xD503_203F => Some(Effect::Spin),
        // `svc #0`
        0xD400_0001 => Some(Effect::SystemCall),
        // `cas`
        _ if word & 0x3FA0_7C00 == 0x08A0_7C00 => Some(Effect::Atomic),
        // From `ldadd` to `swp`. Plain loads follow them.
        _ if word & 0x3F20_0C00 == 0x3820_0000 && word & 0xF000 <= 0x8000 => Some(Effect::Atomic),
        // `ldxr` and `ldaxr`, which begin an atomic operation before ARMv8.1.
        _ if word & 0x3FFF_7C00 == 0x085F_7C00 => Some(Effect::Atomic),
        _ => None,
    }
}

/// Returns the code for `slot`: the instruction, and a jump to its successor.
pub(super) fn relocate(site: &Site, code: &[u8], slot: usize) -> Option<Vec<u8>> {
    let distance = site.address.wrapping_sub(slot) as isize;
    let branch = BRANCH | ((distance >> 2) as u32 & 0x03FF_FFFF);
    (distance.abs() < BRANCH_BYTES_MAX).then(|| [code, &branch.to_le_bytes()].concat())
}

/// Makes the processor see changed instructions.
#[cfg(target_arch = "aarch64")]
pub(super) fn flush(code: core::ops::Range<usize>) {
    unsafe extern "C" {
        fn __clear_cache(start: usize, end: usize);
    }
    // SAFETY: it changes no memory.
    unsafe { __clear_cache(code.start, code.end) };
}

#[cfg(target_arch = "aarch64")]
pub(super) struct Registers<'a>(pub(super) &'a mut libc::mcontext_t);

#[cfg(target_arch = "aarch64")]
impl Registers<'_> {
    pub(super) fn address_of_trap(&self, _signal: i32) -> usize {
        self.0.pc as usize
    }

    pub(super) fn jump(&mut self, address: usize) {
        self.0.pc = address as u64;
    }

    /// Returns the number and the arguments.
    pub(super) fn system_call(&self) -> (i64, [i64; 6]) {
        (self.0.regs[8] as i64, core::array::from_fn(|index| self.0.regs[index] as i64))
    }

    pub(super) fn set_result(&mut self, result: i64) {
        self.0.regs[0] = result as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn atomic_operations_are_found_and_loads_are_not() {
        // casa, swpl, ldaddal, ldaxr; ldapr, ldar, stlxr, ldr
        let words = [
            0x88E0_7C41,
            0xB860_8020,
            0xF8E0_0020,
            0x885F_FC40,
            0xB8BF_C020,
            0x88DF_FC20,
            0x8811_FC41,
            0xB862_6820,
        ];
        let code = words.map(u32::to_le_bytes).concat();
        let sites = find_sites(4096, &code).unwrap();
        assert!(sites.iter().map(|site| site.address).eq([4096, 4100, 4104, 4108]));
        // b .-4096
        assert_eq!(
            relocate(&sites[0], &code[..4], 8192).unwrap()[4..],
            0x17FF_FC00_u32.to_le_bytes()
        );
        assert_eq!(relocate(&sites[0], &code[..4], 1 << 28), None);
    }
}
