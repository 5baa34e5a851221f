//! Lengths and checksums, which can be joined without their bytes.

/// CRC-32C's polynomial. In this representation the highest bit is the coefficient of x^0.
const POLYNOMIAL: u32 = 0x82F6_3B78;

/// Element `n` is the factor by which 2^n further bytes multiply a checksum: x^(8 * 2^n).
const SHIFTS: [u32; usize::BITS as usize] = {
    let mut shifts = [1 << (31 - 8); usize::BITS as usize];
    let mut n = 1;
    while n < shifts.len() {
        shifts[n] = multiply(shifts[n - 1], shifts[n - 1]);
        n += 1;
    }
    shifts
};

/// Multiplies two polynomials modulo [`POLYNOMIAL`].
const fn multiply(mut first: u32, mut second: u32) -> u32 {
    let mut product = 0;
    while first != 0 {
        product ^= second * (first >> 31);
        first <<= 1;
        second = (second >> 1) ^ (POLYNOMIAL * (second & 1));
    }
    product
}

/// The length and the CRC-32C of some bytes, such as a value's encoding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Digest {
    pub length: usize,
    pub checksum: u32,
}

impl Digest {
    pub fn add(&mut self, bytes: &[u8]) {
        self.length += bytes.len();
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
    }

    /// As [`Self::add`], for the bytes that have the digest `next`. The crate's `crc32c_combine`
    /// builds its tables in each call, and takes longer than a read of the bytes.
    pub fn join(&mut self, next: Digest) {
        let bits = (0..usize::BITS - next.length.leading_zeros())
            .filter(|bit| next.length >> bit & 1 == 1);
        let shifted = bits.map(|bit| SHIFTS[bit as usize]).fold(self.checksum, multiply);
        *self = Digest { length: self.length + next.length, checksum: shifted ^ next.checksum };
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn joined_digests_equal_the_digest_of_all_bytes() {
        let bytes = Vec::from_iter((0..70_000_u32).map(|n| (n * 7 % 251) as u8));
        let of = |bytes: &[u8]| Digest { length: bytes.len(), checksum: crc32c::crc32c(bytes) };
        for cut in [0, 1, 4465, 65_904, 69_999, 70_000] {
            let mut digest = of(&bytes[..cut]);
            digest.join(of(&bytes[cut..]));
            assert_eq!(digest, of(&bytes), "{cut}");
        }
    }
}
