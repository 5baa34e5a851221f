use alloc::string::String;
use alloc::vec::Vec;

use proptest::prelude::*;

use super::value::sequence::Sequence;
use super::*;

fn text_of(value: &Value) -> String {
    String::from_utf8(Printer::compact(value.node(), &mut Work::unlimited()).unwrap()).unwrap()
}

fn reprinted(text: &str) -> String {
    text_of(&parse(text, None).unwrap())
}

#[test]
fn members_keep_their_order_and_numbers_their_kind() {
    let text = r#"{"z":1,"a":1.0,"m":[-0.0,1e16,1e-7,18446744073709551615,-9223372036854775808]}"#;
    assert_eq!(reprinted(text), text);
    assert_eq!(reprinted(r#"{"a":1,"b":2,"a":3}"#), r#"{"a":3,"b":2}"#);
    assert_eq!(reprinted(r#""\u00e9\/\u0001\n\"""#), r#""é/\u0001\n\"""#);
}

#[test]
fn nesting_ends_at_the_limit() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    let work = &mut Work::unlimited();
    assert_eq!(parse(&nested(DEPTH_MAX), None).unwrap().node().depth(work), Ok(DEPTH_MAX));
    assert!(parse(&nested(DEPTH_MAX + 1), None).is_err());
}

#[test]
fn precisions_keep_the_number_that_redis_shows() {
    let rounded = |text, precision| parse(text, Some(precision)).map(|it| text_of(&it)).ok();
    let text = "[0.1,3.14159265,2049,6e-8]";
    assert_eq!(rounded(text, Precision::F16).unwrap(), "[0.1,3.14,2048.0,6e-8]");
    assert_eq!(rounded(text, Precision::F32).unwrap(), "[0.1,3.1415927,2049.0,6e-8]");
    assert_eq!(rounded("[65519]", Precision::F16).unwrap(), "[65504.0]");
    assert_eq!(rounded("[65520]", Precision::F16), None);
}

proptest! {
    #[test]
    fn floats_survive_their_text(bits in any::<u64>()) {
        let number = f64::from_bits(bits);
        prop_assume!(number.is_finite());
        let value = Value::from(Node::Number(Number::Float(number)));
        let parsed = parse(&text_of(&value), None).unwrap();
        prop_assert!(matches!(parsed.node(), Node::Number(Number::Float(it)) if it == number));
    }

    #[test]
    fn sequence_equals_a_vector(changes in prop::collection::vec((0..10, any::<u16>()), 0..4000)) {
        let (mut sequence, mut model) = (Sequence::default(), Vec::new());
        let mut earlier = (sequence.clone(), model.clone());
        let growing = changes.len() / 2;
        for (number, (kind, at)) in changes.into_iter().enumerate() {
            if model.is_empty() || (kind == 0) != (number < growing) {
                let rank = if kind < 5 { usize::from(at) % (model.len() + 1) } else { model.len() };
                sequence.insert(rank, number);
                model.insert(rank, number);
            } else {
                let rank = usize::from(at) % model.len();
                prop_assert_eq!(sequence.remove(rank), model.remove(rank));
            }
            if number == growing {
                earlier = (sequence.clone(), model.clone());
            }
        }
        for (sequence, model) in [(sequence, model), earlier] {
            prop_assert_eq!(Vec::from_iter(sequence.iter().copied()), model);
        }
    }

    /// A replica that has loaded a snapshot must count the same memory as one that has not.
    #[test]
    fn changed_object_equals_its_parsed_text(
        changes in prop::collection::vec((0..60_u8, prop::option::of(0..40_usize)), 0..300)
    ) {
        let mut root = parse(r#"{"outer":[{}]}"#, None).unwrap();
        let mut model = Vec::<(String, String)>::new();
        for (number, length) in changes {
            let name = format!("n{number}");
            let step = Step::Name(name.as_bytes());
            let text = length.map(|length| format!("\"{}\"", "x".repeat(length)));
            let change = |members: &mut Container| match text.as_ref().map(|it| parse(it, None)) {
                Some(new) if members.get(step).is_some() => {
                    members.edit(step, |old| *old = new.unwrap());
                }
                Some(new) => members.push(name.as_bytes(), new.unwrap()),
                None => _ = members.remove(step),
            };
            root.edit_at(&[Step::Name(b"outer"), Step::Index(0)], |it| it.edit(change));
            match (model.iter().position(|(own, _)| *own == name), text) {
                (Some(at), Some(text)) => model[at].1 = text,
                (None, Some(text)) => model.push((name, text)),
                (Some(at), None) => _ = model.remove(at),
                (None, None) => {}
            }
        }
        let members = Vec::from_iter(model.iter().map(|(name, text)| format!("\"{name}\":{text}")));
        let text = format!(r#"{{"outer":[{{{}}}]}}"#, members.join(","));
        prop_assert_eq!(text_of(&root), text.as_str());
        prop_assert_eq!(root.size(), parse(&text, None).unwrap().size());
    }
}
