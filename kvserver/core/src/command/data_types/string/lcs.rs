//! `LCS`: the longest common subsequence of two strings.

use crate::command::prelude::*;

/// Redis's bound, `proto-max-bulk-len`.
const TABLE_BYTES_MAX: usize = 512 << 20;

#[derive(Default)]
struct LcsOptions {
    /// `LEN`
    replies_length: bool,
    /// `IDX`
    replies_matches: bool,
    with_match_length: bool,
    match_length_min: usize,
}

impl LcsOptions {
    fn parse(args: &[Bytes]) -> Parsed<Self> {
        let mut lcs = Self::default();
        let mut options = Options(args);
        while let Some(option) = options.keyword() {
            match &*option {
                "LEN" => lcs.replies_length = true,
                "IDX" => lcs.replies_matches = true,
                "WITHMATCHLEN" => lcs.with_match_length = true,
                "MINMATCHLEN" => lcs.match_length_min = options.integer()?.max(0) as usize,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        ensure!(
            !(lcs.replies_length && lcs.replies_matches),
            "ERR If you want both the length and indexes, please just use IDX."
        );
        Ok(lcs)
    }

    /// Describes each run of bytes that are adjacent in both strings.
    fn matches(&self, common: &[CommonByte]) -> Frame {
        let runs = common.chunk_by(|later, earlier| {
            later.in_first == earlier.in_first + 1 && later.in_second == earlier.in_second + 1
        });
        Frame::array(runs.filter(|run| run.len() >= self.match_length_min).map(|run| {
            let range = |last: usize| array![last + 1 - run.len(), last];
            let first = range(run[0].in_first);
            let second = range(run[0].in_second);
            if self.with_match_length {
                array![first, second, run.len()]
            } else {
                array![first, second]
            }
        }))
    }
}

/// `LCS key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]`
pub fn lcs(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let not_a_string = |_| Frame::error("ERR The specified keys must contain string values");
        let first = db.bytes(&args[1]).map_err(not_a_string)?;
        let second = db.bytes(&args[2]).map_err(not_a_string)?;
        let options = LcsOptions::parse(&args[3..])?;
        let table_bytes = (first.len() + 1) * (second.len() + 1) * size_of::<u32>();
        ensure!(
            table_bytes <= TABLE_BYTES_MAX,
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"
        );
        let common = offload_if(table_bytes >= LONG_BYTES, || common_subsequence(first, second));
        Ok(if options.replies_length {
            common.len().into()
        } else if options.replies_matches {
            Frame::fields([("matches", options.matches(&common)), ("len", common.len().into())])
        } else {
            Vec::from_iter(common.iter().rev().map(|byte| first[byte.in_first])).into()
        })
    })
}

/// The offsets of a byte of the subsequence.
struct CommonByte {
    in_first: usize,
    in_second: usize,
}

/// Returns the bytes from last to first. Among several subsequences it picks the one of Redis.
fn common_subsequence(first: &[u8], second: &[u8]) -> Vec<CommonByte> {
    // `lengths[row * width + column]` is the result's length for `first[..row]` and
    // `second[..column]`.
    let width = second.len() + 1;
    let mut lengths = vec![0_u32; (first.len() + 1) * width];
    for (row, left) in first.iter().enumerate() {
        for (column, right) in second.iter().enumerate() {
            let at = row * width + column;
            lengths[at + width + 1] = if left == right {
                lengths[at] + 1
            } else {
                lengths[at + 1].max(lengths[at + width])
            };
        }
    }

    let mut common = Vec::new();
    let mut row = first.len();
    let mut column = second.len();
    while row > 0 && column > 0 {
        let at = row * width + column;
        if first[row - 1] == second[column - 1] {
            row -= 1;
            column -= 1;
            common.push(CommonByte { in_first: row, in_second: column });
        } else if lengths[at - width] > lengths[at - 1] {
            row -= 1;
        } else {
            column -= 1;
        }
    }
    common
}
