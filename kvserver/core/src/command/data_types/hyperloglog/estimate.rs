//! Ertl's estimator of a HyperLogLog's cardinality (arXiv:1702.01284, algorithm 6), as in Redis.
//! `sigma` and `tau` have the paper's names.

use core::f64::consts::LOG2_E;

/// `value_bits` is the paper's q: a register is at most `value_bits + 1`.
pub fn estimate(registers: &[u8], value_bits: usize) -> u64 {
    // A damaged string can have any value of 6 bits.
    let mut histogram = [0_u32; 64];
    for value in registers {
        histogram[usize::from(*value)] += 1;
    }
    let histogram = histogram.map(f64::from);
    let all = registers.len() as f64;

    let of_full = all * tau(1.0 - histogram[value_bits + 1] / all);
    let of_used = histogram[1..=value_bits].iter().rfold(of_full, |sum, count| (sum + count) / 2.0);
    let of_empty = all * sigma(histogram[0] / all);
    (LOG2_E / 2.0 * all * all / (of_used + of_empty)).round() as u64
}

/// Adds terms until the sum no longer changes.
fn series(mut sum: f64, mut term: impl FnMut() -> f64) -> f64 {
    loop {
        let next = sum + term();
        if next == sum {
            return next;
        }
        sum = next;
    }
}

fn sigma(mut x: f64) -> f64 {
    let mut weight = 0.5;
    series(x, || {
        x *= x;
        weight *= 2.0;
        x * weight
    })
}

fn tau(mut x: f64) -> f64 {
    let mut weight = 1.0;
    let sum = series(1.0 - x, || {
        x = x.sqrt();
        weight /= 2.0;
        -(1.0 - x) * (1.0 - x) * weight
    });
    sum / 3.0
}
