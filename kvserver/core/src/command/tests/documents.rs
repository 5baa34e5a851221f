//! The limits of JSON documents and Bloom filters. Their replies are in the transcripts.

use super::{Client, show};
use crate::store::types::json::DEPTH_MAX;

fn nested(depth: usize) -> String {
    "[".repeat(depth) + &"]".repeat(depth)
}

fn with_document(text: &str) -> Client {
    let mut client = Client::new();
    assert_eq!(show(&client.run(&format!("JSON.SET k $ '{text}'"))), "OK");
    client
}

/// Runs a command that must fail with this text, and leave the key `k` as it was.
#[track_caller]
fn assert_refused(client: &mut Client, line: &str, text: &str) {
    let before = client.run("DUMP k");
    let reply = show(&client.run(line));
    assert!(reply.starts_with('-') && reply.contains(text), "{reply}");
    assert_eq!(client.run("DUMP k"), before);
}

/// Returns the steps for which a script would be charged.
fn work_of(client: &mut Client, line: &str) -> usize {
    client.machine.store().work.take();
    assert!(!client.run(line).is_error(), "{line}");
    client.machine.store().work.take()
}

#[test]
fn no_command_nests_a_document_beyond_the_limit() {
    let client = &mut with_document(r#"{"a":[[]],"o":{}}"#);
    let (too_deep, fits) = (nested(DEPTH_MAX - 1), nested(DEPTH_MAX - 2));
    for start in
        ["SET k $.a[0]", "SET k $.o.new", "MERGE k $.o.new", "ARRAPPEND k a", "ARRINSERT k a 0"]
    {
        assert_refused(client, &format!("JSON.{start} {too_deep}"), "recursion limit");
        assert!(!client.run(&format!("JSON.{start} {fits}")).is_error(), "{start}");
    }
    assert_refused(client, &format!("JSON.SET k $ {}", nested(1_000_000)), "recursion limit");
    assert_refused(client, "JSON.RESP k", "48 levels");
}

/// A connection's fiber decodes cold values, parses paths and writes exports.
#[test]
fn deepest_document_fits_the_stack_of_a_fiber() {
    let padding = "x".repeat(600);
    let text = r#"{"a":"#.repeat(DEPTH_MAX) + &format!("\"{padding}\"") + &"}".repeat(DEPTH_MAX);
    let client = with_document(&text);
    let use_it = || {
        client.machine.export_view().dump_at(0, b"k", 0).unwrap().unwrap();
        let record = client.machine.store().get(b"k", 0).unwrap().to_travelling();
        let mut store = crate::store::Store::at_level(0, squall_api::features::LEVEL);
        store.set_travelling(b"k", &record, crate::store::Event::NEW).unwrap();
    };
    let thread = std::thread::Builder::new().stack_size(squall_fiber::STACK_BYTES_DEFAULT * 3 / 4);
    std::thread::scope(|scope| thread.spawn_scoped(scope, use_it).unwrap().join().unwrap());
}

#[test]
fn no_command_grows_a_value_beyond_the_limit() {
    let client = &mut with_document(r#"{"l":[[],[],[]],"s":["","",""]}"#);
    client.value_bytes_max = 1000;
    let long = format!("'\"{}\"'", "x".repeat(400));
    for start in ["SET k $.s[*]", "MSET k $.s[*]", "STRAPPEND k $.s[*]", "ARRAPPEND k $.l[*]"] {
        assert_refused(client, &format!("JSON.{start} {long}"), "value_bytes_max");
    }
    client.run("DEL k");
    assert_refused(client, "BF.RESERVE k 0.01 1000", "value_bytes_max");
    assert_eq!(show(&client.run("BF.INSERT k CAPACITY 1 EXPANSION 999 ITEMS a")), "[1]");
    assert_refused(client, "BF.ADD k b", "value_bytes_max");
}

#[test]
fn paths_of_more_than_linear_work_are_refused() {
    let client = &mut with_document(&nested(100));
    let squares = format!("${}", "[0,0]".repeat(60));
    for line in [
        "JSON.GET k $..*..*..*..*..*..*".to_owned(),
        format!("JSON.GET k {squares}"),
        format!("JSON.DEL k {squares}"),
        "JSON.CLEAR k $..[?($..[?($..[?($..*)])])]".to_owned(),
    ] {
        assert_refused(client, &line, "too much work");
    }
    let client = &mut with_document(r#"["a"]"#);
    assert_refused(client, r#"JSON.GET k '$[?(@=~"(a{999}){999}")]'"#, "too complex");
    assert_refused(client, &format!("JSON.GET k $[?{}", "(".repeat(10_000)), "32 levels");
}

#[test]
fn short_command_cannot_multiply_its_work_or_its_value() {
    let items = |item: &str, count| format!("[{}]", vec![item; count].join(","));
    let client = &mut with_document(&items("[]", 1000));
    let large = items("null", 20_000);
    for line in [
        format!("JSON.SET k $[*] {large}"),
        format!("JSON.MERGE k $[*] {large}"),
        format!("JSON.ARRAPPEND k $[*] {large}"),
        format!("JSON.MSET{}", " k $[*] []".repeat(1000)),
        format!("JSON.MGET{} $..x", " k".repeat(1000)),
    ] {
        assert_refused(client, &line, "too much work");
    }
    let client = &mut with_document(&format!(r#"{{"{}":{large}}}"#, "n".repeat(1 << 20)));
    assert_refused(client, "JSON.TOGGLE k $.*[*]", "too much work");
    let groups = format!("(?:{}){{0,99}}", "((((((((((.))))))))))".repeat(90));
    let client = &mut with_document(r#"["a"]"#);
    assert_refused(client, &format!(r#"JSON.DEL k '$[?(@=~"{groups}")]'"#), "too complex");
}

/// Stored entries replay with these counts. If the update of a crate changes one, keep its earlier
/// version, or add a feature level. The transcripts keep the errors of the parser.
#[test]
fn work_of_a_regular_expression_never_changes() {
    let client = &mut with_document(r#"["Éa 1"]"#);
    let work = [r"\\w+", r"(?i)\\p{L}{2}", r"a|b|cd", r"\\d\\s"]
        .map(|pattern| work_of(client, &format!(r#"JSON.GET k '$[?(@=~"{pattern}")]'"#)));
    assert_eq!(work, [7599, 20856, 1448, 1934]);
}

#[test]
fn work_on_one_member_does_not_grow_with_the_document() {
    let [small, large] = [100, 20_000].map(|members| {
        let members = Vec::from_iter((0..members).map(|number| format!(r#""m{number}":[0]"#)));
        let client = &mut with_document(&format!("{{{}}}", members.join(",")));
        let lines =
            ["GET k m7", "SET k $.new 1", "ARRAPPEND k m7 1", "MERGE k $ '{\"m8\":1}'", "DEL k m7"];
        (
            lines.map(|line| work_of(client, &format!("JSON.{line}"))),
            work_of(client, "JSON.GET k $..x"),
        )
    });
    assert_eq!(small.0, large.0);
    assert!(small.0.iter().all(|work| *work > 0) && large.1 > 100 * small.1, "{small:?} {large:?}");
}
