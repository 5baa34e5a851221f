//! Pins where a script is stopped, without and with the safeguards of feature level 6.
//!
//! A failure here means that a stored log would replay differently, and that this build disagrees
//! with earlier ones in a rolling upgrade. Do not update the numbers of released rules: keep the
//! change, also that of a dependency, behind a new `Dialect` and a new feature level.

use squall_script::Limits;

use crate::Replica;

/// Expressions that together use every kind of guard and every library.
const WORK: [&str; 9] = [
    "{i, i .. 'a', i % 7, i ^ 0.5, 2 ^ 0.5, big < big, select('#', unpack(list))}",
    "{tostring({}), tonumber('12'), math.floor(math.random() * 9), bit.tohex(bit.bxor(i, 5))}",
    "{big:upper(), big:sub(9), big:rep(2), ('%5d %s'):format(i, big), big:byte(1, 40)}",
    "{big:find('^a-b'), (big:gsub('a', 'bc', 9)), big:gmatch('a')(), redis.sha1hex(big)}",
    "{table.concat(list, ','), table.sort(list), table.insert(list, 1, table.remove(list))}",
    "{cjson.decode(cjson.encode({a = list})), cmsgpack.unpack(cmsgpack.pack(list, big))}",
    "{struct.unpack('>I2s', struct.pack('>I2s', 7, big)), redis.call('echo', big, i)}",
    "{pcall(cjson.decode, '{'), coroutine.wrap(function() end)(), loadstring('return 1')}",
    "{[list] = next({[type] = i})}",
];

/// Returns for each piece of work how often a script repeats it before a limit stops the script.
fn rounds(has_safeguards: bool, limits: Limits, limit: &str) -> [usize; 9] {
    WORK.map(|work| {
        let mut replica = Replica::with_limits(limits);
        replica.host.has_safeguards = has_safeguards;
        let script = format!(
            "local big, list, kept = ('a'):rep(200), {{}}, {{}} for i = 1, 40 do list[i] = i end
             for i = 1, 1e9 do kept = {{kept, {work}}} redis.call('round') end"
        );
        replica.fails(&script, limit);
        replica.host.rolled_back.iter().filter(|call| call[0] == "round").count()
    })
}

#[test]
fn steps_of_released_rules_do_not_change() {
    let limits = Limits { steps_max: 3_000_000, ..Limits::DEFAULT };
    assert_eq!(
        [false, true].map(|safeguards| rounds(safeguards, limits, "script-steps-max")),
        [
            [4895, 7822, 2621, 1581, 350, 251, 3527, 370, 5279],
            [5667, 8603, 3020, 341, 1239, 251, 3488, 369, 9498]
        ]
    );
}

#[test]
fn memory_of_released_rules_does_not_change() {
    let limits = Limits { memory_bytes_max: 96 << 10, ..Limits::DEFAULT };
    assert_eq!(
        [false, true].map(|safeguards| rounds(safeguards, limits, "script-memory-max")),
        [[292, 217, 84, 416, 482, 36, 283, 165, 178], [299, 221, 81, 410, 491, 38, 290, 121, 246]]
    );
}
