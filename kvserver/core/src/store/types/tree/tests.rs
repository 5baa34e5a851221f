//! Compares the tree with a vector.

use super::*;

/// Checks the invariants, and returns the depth.
fn check(node: &Node) -> usize {
    assert_eq!(node.head, head(node.first()));
    assert!(node.len > 0 && node.has_exact_totals());
    let Content::Inner(children) = &node.content else { return 0 };
    let depths: Vec<_> = children.iter().map(check).collect();
    assert!(depths.len() <= CHILDREN_MAX && depths.iter().all(|depth| *depth == depths[0]));
    depths[0] + 1
}

fn entry(random: &mut fastrand::Rng) -> Vec<u8> {
    let bytes = if random.u8(..50) == 0 { random.usize(..3000) } else { random.usize(..14) };
    (0..bytes).map(|_| random.u8(..2)).collect()
}

#[test]
fn random_edits_match_a_vector_and_leave_clones_unchanged() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut tree = Tree::default();
    let mut model = Vec::<Vec<u8>>::new();
    let mut depth = 0;
    for round in 0..80 {
        let old_tree = tree.clone();
        let old_model = model.clone();
        for _ in 0..500 {
            let rank = [0, model.len(), random.usize(..=model.len())][random.usize(..3)];
            let entry = entry(&mut random);
            match random.u8(..10) {
                0 | 1 => {
                    let count = random.usize(..if round % 20 == 19 { 700 } else { 3 });
                    tree.remove(rank..rank + count);
                    model.drain(rank..(rank + count).min(model.len()));
                }
                2 if rank < model.len() => {
                    tree.replace(rank, &[&entry]);
                    model[rank] = entry;
                }
                _ => {
                    tree.insert(rank, &[&entry]);
                    model.insert(rank, entry);
                }
            }
            assert_eq!(tree.get(rank), model.get(rank).map(Vec::as_slice));
        }
        depth = depth.max(tree.root.as_ref().map_or(0, check));
        if round % 7 == 0 {
            let mut encoded = Vec::new();
            tree.encode(&mut |bytes| encoded.extend_from_slice(bytes));
            tree = Tree::decode(&mut &encoded[..]).unwrap();
        }
        assert!(tree.iter().eq(&model) && old_tree.iter().eq(&old_model));
        let ranks = model.len() / 3..model.len() / 2;
        assert!(tree.range(ranks.clone(), Direction::Reverse).eq(model[ranks].iter().rev()));
    }
    assert!(depth >= 2);
}

#[test]
fn a_search_finds_the_rank_that_a_sorted_vector_has() {
    let mut random = fastrand::Rng::with_seed(2);
    let mut tree = Tree::default();
    let mut model = Vec::new();
    for _ in 0..10_000 {
        let entry = entry(&mut random);
        let rank = model.partition_point(|other| *other < entry);
        assert_eq!(tree.seek(&entry), (rank, model.get(rank).map(Vec::as_slice)));
        tree.insert_sorted(&entry);
        model.insert(rank, entry);
    }
}

#[test]
fn a_write_to_a_shared_million_copies_one_path() {
    fn unshared(node: &Node) -> usize {
        match &node.content {
            Content::Leaf(leaf) => leaf.is_unique().into(),
            Content::Inner(children) if children.is_unique() => {
                1 + children.iter().map(unshared).sum::<usize>()
            }
            Content::Inner(_) => 0,
        }
    }
    let mut encoded = Vec::new();
    codec::put_bytes(&mut encoded, &b"\x01a".repeat(1_000_000));
    let mut tree = Tree::decode(&mut &encoded[..]).unwrap();
    let _view = tree.clone();
    tree.replace(500_000, &[b"b"]);
    assert_eq!(unshared(tree.root.as_ref().unwrap()), 4);
}
