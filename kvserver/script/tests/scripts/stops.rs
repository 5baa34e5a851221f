//! A stopped run leaves the warm interpreter in place, and nothing in it that a later run can see.

use squall_resp::Frame;
use squall_script::Limits;

use crate::Replica;
use crate::log_lines::LogLines;

const FEW_STEPS: Limits = Limits { steps_max: 100_000, ..Limits::DEFAULT };

/// Changes all that a run can change.
const DISTURBANCE: &str = "cjson.encode_number_precision(2) math.randomseed(5) redis.setresp(3)
    local _ = tostring({}) .. tostring(type) .. 'debt'
    local function spin() while 1 do end end";

/// The host ends the steps at `slow`, as the store does when a read turns out to write.
const ENDINGS: [&str; 7] = [
    "redis.call('slow')",
    "pcall(redis.pcall, 'slow')",
    "spin()",
    "xpcall(error, spin)",
    "coroutine.wrap(spin)()",
    "table.sort({1, 2}, spin)",
    "local t = {[{}] = 1} spin()",
];

/// Shows serial numbers, settings, and the moments at which the hook and the debt are charged.
const PROBE: &str = "local seen = {tostring({}), math.random(1e9), cjson.encode(math.pi), true}
    for i = 1, 300 do seen[#seen + 1] = os.clock() .. '' end
    return seen";

fn load(replica: &mut Replica, name: &str, top_level: &str, body: &str) {
    let library = format!(
        "#!lua name={name}\n{top_level} redis.register_function('{name}', function() {body} end)"
    );
    assert_eq!(replica.execute(&["FUNCTION", "LOAD", "REPLACE", &library]), name.into());
}

#[track_caller]
fn stop(replica: &mut Replica, command: &[&str]) {
    replica.run.limits = FEW_STEPS;
    replica.execute(command);
    assert!(replica.engine.ran_out_of_steps(), "{command:?}");
    replica.run.limits = Limits::DEFAULT;
}

#[test]
fn stop_keeps_the_results_of_top_levels() {
    let mut replica = Replica::new();
    load(&mut replica, "f", "redis.log(redis.LOG_WARNING, 'top level')", "redis.call('slow')");
    let lines = LogLines::start();
    for ending in ENDINGS {
        stop(&mut replica, &["FCALL", "f", "0"]);
        stop(&mut replica, &["EVAL", &format!("{DISTURBANCE} {ending}"), "0"]);
    }
    assert_eq!(lines.count(), 1);
}

#[test]
fn run_after_a_stop_equals_that_of_a_new_engine() {
    for has_safeguards in [false, true] {
        let probe = if has_safeguards { PROBE.into() } else { PROBE.replace("os.clock()", "i") };
        let mut replica = Replica::new();
        replica.host.has_safeguards = has_safeguards;
        load(&mut replica, "probe", "", &probe);
        for command in [["EVAL", &probe, "0"], ["FCALL", "probe", "0"]] {
            replica.engine = Default::default();
            let expected = replica.execute(&command);
            assert!(!expected.is_error(), "{expected:?}");
            for ending in ENDINGS {
                let work = format!("{DISTURBANCE} {ending}");
                load(&mut replica, "f", "", &work);
                for stopped in [&["EVAL", &work, "1", "key", "argument"][..], &["FCALL", "f", "0"]]
                {
                    stop(&mut replica, stopped);
                    assert_eq!(replica.execute(&command), expected, "{stopped:?}: {ending}");
                }
            }
        }
    }
}

#[test]
fn write_before_a_stop_does_not_reach_the_next_call() {
    let mut replica = Replica::new();
    load(&mut replica, "f", "local n = 0", "n = n + 1 for i = 1, 2e5 do end return n");
    stop(&mut replica, &["FCALL", "f", "0"]);
    assert_eq!(replica.execute(&["FCALL", "f", "0"]), Frame::Integer(1));
}

#[test]
fn run_after_a_stopped_top_level_equals_that_of_a_new_engine() {
    let script = format!("loadstring('for i = 1, 99 do local t = {{}} end')() {PROBE}");
    let mut replica = Replica::with_limits(FEW_STEPS);
    let library = "#!lua name=l\nlocal t = {} while 1 do end";
    assert!(replica.execute(&["FUNCTION", "LOAD", library]).is_error());
    replica.run.limits = Limits::DEFAULT;
    assert_eq!(replica.eval(&script), Replica::new().eval(&script));
}
