use super::*;

fn filled(design: Design, items: u64) -> Bloom {
    let mut filter = Bloom::create(design, u64::MAX).unwrap();
    for item in 0..items {
        filter.add(format!("item:{item}").as_bytes(), u64::MAX).unwrap();
    }
    filter
}

fn encoded(filter: &Bloom) -> Vec<u8> {
    let mut bytes = Vec::new();
    filter.encode(&mut |piece| bytes.extend_from_slice(piece));
    bytes
}

/// `--nocapture` shows the rates.
#[test]
fn error_rate_is_as_requested() {
    const ITEMS: u64 = 20_000;
    const TRIALS: usize = 300_000;
    for (error_rate, capacity, scales) in
        [(0.01, ITEMS, false), (0.001, ITEMS, false), (0.01, 1000, true), (0.001, 1000, true)]
    {
        let filter = filled(Design { capacity, error_rate, expansion: 2, scales }, ITEMS);
        assert!((0..ITEMS).all(|item| filter.contains(format!("item:{item}").as_bytes())));
        let is_found = |item: &usize| filter.contains(format!("other:{item}").as_bytes());
        let errors = (0..TRIALS).filter(is_found).count() as f64;
        println!("{error_rate}, {} layers: {}", filter.len(), errors / TRIALS as f64);
        // Three standard deviations.
        let expected = error_rate * TRIALS as f64;
        assert!(errors < expected + 3.0 * expected.sqrt(), "{error_rate}, {capacity}: {errors}");
    }
}

#[test]
fn clone_and_encoding_keep_their_bits() {
    let design = Design { capacity: 60_000, error_rate: 0.01, expansion: 2, scales: true };
    let mut filter = filled(design, 1000);
    let (earlier, bytes) = (filter.clone(), encoded(&filter));
    assert_eq!(filter.add(b"later", u64::MAX), Ok(true));
    assert!(!earlier.contains(b"later"));
    assert_eq!(encoded(&earlier), bytes);
    assert_eq!(encoded(&Bloom::decode(&mut &bytes[..], 0).unwrap()), bytes);
}

#[test]
fn filter_grows_only_as_far_as_a_snapshot_can_load_it() {
    let design = Design { capacity: 1, error_rate: 0.01, expansion: 2, scales: true };
    let mut header = filled(design, 1).header;
    header.layers = vec![header.layers[0]; FilterHeader::LAYERS_MAX];
    assert_eq!(Bloom::of_header(header).add(b"more", u64::MAX), Err(Refusal::Impossible));
}

#[test]
fn refused_layer_changes_nothing() {
    let design = Design { capacity: 2, error_rate: 0.01, expansion: 1000, scales: true };
    let mut filter = filled(design, 2);
    let before = encoded(&filter);
    assert_eq!(filter.add(b"third", 1000), Err(Refusal::TooLarge { bytes: 3128 }));
    assert_eq!(encoded(&filter), before);
    assert_eq!(
        filled(Design { scales: false, ..design }, 2).add(b"third", 1000),
        Err(Refusal::Full)
    );
}
