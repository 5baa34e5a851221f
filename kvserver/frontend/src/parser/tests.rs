//! Tests the parser with whole inputs, and with every way to split them.

use proptest::prelude::*;

use super::*;

const SMALL: Limits = Limits { key_bytes_max: 8, value_bytes_max: 16, request_bytes_max: 400 };

/// Feeds `pieces` one after another and collects all requests and the error, if any.
fn parse_pieces<'a>(
    limits: Limits,
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> (Vec<Request>, Option<ProtocolError>) {
    let mut parser = RequestParser::new(limits);
    let mut requests = Vec::new();
    for piece in pieces {
        parser.feed(piece);
        loop {
            match parser.next_request() {
                Ok(Some(request)) => requests.push(request),
                Ok(None) => break,
                Err(error) => return (requests, Some(error)),
            }
        }
    }
    (requests, None)
}

fn command(words: &[&str]) -> Request {
    Request::Command(words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect())
}

fn check(input: &[u8], expected: &[Request]) {
    assert_eq!(parse_pieces(SMALL, [input]), (expected.to_vec(), None), "in one piece");
    assert_eq!(parse_pieces(SMALL, input.chunks(1)), (expected.to_vec(), None), "byte by byte");
}

fn check_error(input: &[u8], expected: &str) {
    for (requests, error) in [parse_pieces(SMALL, [input]), parse_pieces(SMALL, input.chunks(1))] {
        assert_eq!(requests, [], "{input:?}");
        assert_eq!(error.map(|error| error.to_string()).as_deref(), Some(expected));
    }
}

#[test]
fn arrays_of_bulk_strings() {
    check(b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n", &[command(&["GET", "a"])]);
    check(b"*1\r\n$0\r\n\r\n", &[command(&[""])]);
    check(b"*1\r\n$4\r\n\r\n\r\n\r\n", &[command(&["\r\n\r\n"])]);
    check(b"*0\r\n*-1\r\n*1\r\n$4\r\nPING\r\n", &[command(&["PING"])]);
    check(
        b"*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nQUIT\r\nECHO x\r\n",
        &[command(&["PING"]), command(&["QUIT"]), command(&["ECHO", "x"])],
    );
    check(b"*2\r\n$3\r\nGET\r\n$1\r\n", &[]);
}

#[test]
fn inline_commands_and_their_quotes() {
    check(b"PING\r\n", &[command(&["PING"])]);
    check(b"  set\ta   b \n", &[command(&["set", "a", "b"])]);
    check(b"\r\n   \r\nPING\n", &[command(&["PING"])]);
    check(br#"set "a b" 'c "d"'"#, &[]);
    check(b"set \"a b\" 'c \"d\"'\n", &[command(&["set", "a b", "c \"d\""])]);
    check(b"echo \"\\x41\\n\\\"\\q\\x4\" '\\'\\n'\n", &[command(&["echo", "A\n\"qx4", "'\\n"])]);
    check(b"echo \"\"\n", &[command(&["echo", ""])]);
    for line in ["echo \"a\n", "echo 'a\n", "echo \"a\"b\n", "echo 'a'b\n", "echo \"a\\\n"] {
        check_error(line.as_bytes(), "Protocol error: unbalanced quotes in request");
    }
}

#[test]
fn protocol_errors_have_the_texts_of_redis() {
    for length in
        ["-1", "536870913", "10737418240", "99999999999999999999", "1x", "", "+1", "01", " 1"]
    {
        let input = format!("*1\r\n${length}\r\n");
        check_error(input.as_bytes(), "Protocol error: invalid bulk length");
    }
    for count in ["2147483648", "9223372036854775808", "x", "", "+1"] {
        check_error(format!("*{count}\r\n").as_bytes(), "Protocol error: invalid multibulk length");
    }
    check_error(b"*1\r\n:3\r\n", "Protocol error: expected '$', got ':'");
    check_error(&[b'a'; LINE_BYTES_MAX + 1], "Protocol error: too big inline request");
    check_error(&[b'*'; LINE_BYTES_MAX + 1], "Protocol error: too big mbulk count string");
    let count = [b"*1\r\n$".as_slice(), &[b'1'; LINE_BYTES_MAX]].concat();
    check_error(&count, "Protocol error: too big bulk count string");
}

#[test]
fn an_unauthenticated_client_gets_little_through() {
    let error = |input: &[u8]| {
        let mut parser = RequestParser::new(Limits::DEFAULT);
        parser.set_authenticated(false);
        parser.feed(input);
        parser.next_request().unwrap_err()
    };
    assert_eq!(error(b"*11\r\n"), ProtocolError::UnauthenticatedMultibulkLength);
    assert_eq!(error(b"*2\r\n$16385\r\n"), ProtocolError::UnauthenticatedBulkLength);
}

#[test]
fn a_request_over_a_limit_is_skipped_and_the_next_one_parsed() {
    let refused = |name: &'static str, argument, bytes| {
        Request::Refused(Refusal { name: Bytes::from(name), argument, bytes })
    };
    check(
        b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$17\r\n01234567890123456\r\nPING\r\n",
        &[refused("SET", Some(2), 17), command(&["PING"])],
    );
    check(
        b"*3\r\n$17\r\n01234567890123456\r\n$1\r\na\r\n$1\r\nb\r\nPING\r\n",
        &[refused("", Some(0), 17), command(&["PING"])],
    );
    let many = format!("*7\r\n{}PING\r\n", "$2\r\nab\r\n".repeat(7));
    check(many.as_bytes(), &[refused("ab", None, 7 * 66), command(&["PING"])]);
}

#[test]
fn a_huge_announced_length_allocates_nothing() {
    let mut parser = RequestParser::new(Limits { value_bytes_max: 1 << 29, ..Limits::DEFAULT });
    parser.feed(b"*1048576\r\n$536870912\r\nabc");
    assert_eq!(parser.next_request(), Ok(None));
    assert!(parser.buffer.capacity() < 1024, "{}", parser.buffer.capacity());
}

#[test]
fn reading_adapts_to_the_input_and_gives_memory_back() {
    let input = [b"*1\r\n$3000000\r\n".as_slice(), &vec![b'x'; 3_000_000], b"\r\n"].concat();
    let mut source = &input[..];
    let mut parser = RequestParser::new(Limits::DEFAULT);
    let mut reads = 0;
    let request = loop {
        reads += 1;
        assert_ne!(parser.read_from(&mut source).unwrap(), 0);
        if let Some(request) = parser.next_request().unwrap() {
            break request;
        }
    };
    assert!(matches!(request, Request::Command(words) if words[0].len() == 3_000_000));
    assert!(reads < 30, "{reads}");
    assert_eq!(parser.read_from(&mut source).unwrap(), 0);
    assert!(parser.buffer.capacity() <= 2 * READ_BYTES_MAX, "{}", parser.buffer.capacity());
}

#[test]
fn integers_are_canonical() {
    for (text, number) in [
        ("0", 0),
        ("-1", -1),
        ("10", 10),
        ("9223372036854775807", i64::MAX),
        ("-9223372036854775808", i64::MIN),
    ] {
        assert_eq!(parse_integer(text.as_bytes()), Some(number));
    }
    for text in
        ["", "-", "-0", "00", "01", "+1", " 1", "1 ", "1.0", "a", "9223372036854775808", "0x1"]
    {
        assert_eq!(parse_integer(text.as_bytes()), None, "{text:?}");
    }
}

/// Generates almost valid requests.
fn nearly_requests() -> impl Strategy<Value = Vec<u8>> {
    let word = prop_oneof![
        prop::sample::select(vec![
            "*1\r\n", "*2\r\n", "*-1\r\n", "$3\r\n", "$0\r\n", "$20\r\n", "\r\n", "\n", "\"", "'",
            "\\x4"
        ])
        .prop_map(|word| word.as_bytes().to_vec()),
        prop::collection::vec(any::<u8>(), 0..24),
        prop::collection::vec("[a-z]{0,20}", 1..5).prop_map(|words| {
            let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
            for word in &words {
                bytes.extend(format!("${}\r\n{word}\r\n", word.len()).bytes());
            }
            bytes
        }),
    ];
    prop::collection::vec(word, 0..12).prop_map(|words| words.concat())
}

proptest! {
    #[test]
    fn any_split_gives_the_same_requests(
        input in nearly_requests(),
        cuts in prop::collection::vec(0.0..1.0, 0..6),
    ) {
        let whole = parse_pieces(SMALL, [&input[..]]);
        let mut cuts: Vec<usize> =
            cuts.iter().map(|cut: &f64| (cut * input.len() as f64) as usize).collect();
        cuts.extend([0, input.len()]);
        cuts.sort_unstable();
        let pieces = cuts.windows(2).map(|cut| &input[cut[0]..cut[1]]);
        prop_assert_eq!(&parse_pieces(SMALL, pieces), &whole);
        prop_assert_eq!(&parse_pieces(SMALL, input.chunks(1)), &whole);
    }
}
