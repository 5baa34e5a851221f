//! Checks that the Markdown pages refer only to files, headings and tests that exist.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Folders with generated or downloaded files.
const GENERATED: [&str; 4] = [".git", "target", "node_modules", "squall-data"];

fn root() -> &'static Path {
    env!("CARGO_MANIFEST_DIR").as_ref()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn pages(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in folder.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && !GENERATED.iter().any(|name| path.ends_with(name)) {
            found.extend(pages(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    found
}

/// Returns the lines outside code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// Returns the targets of links and images within the repository.
fn targets(text: &str) -> Vec<String> {
    // A code span may continue on the next line.
    let prose = prose(text).collect::<Vec<_>>().join(" ");
    let prose: String = prose.split('`').step_by(2).collect();
    let mut targets = Vec::new();
    for (open, close) in [("](", ')'), ("src=\"", '"'), ("href=\"", '"')] {
        let found = prose.split(open).skip(1).filter_map(|rest| rest.split([close, ' ']).next());
        targets.extend(found.filter(|target| !target.contains(':')).map(String::from));
    }
    targets
}

/// Returns the anchors that GitHub derives from the headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(text).filter(|line| line.starts_with('#')) {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let name = title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "");
        let mut candidates =
            (0..).map(|n| if n == 0 { name.clone() } else { format!("{name}-{n}") });
        anchors.insert(candidates.find(|anchor| !anchors.contains(anchor)).unwrap());
    }
    anchors
}

/// Returns the file that a link on `page` leads to, or why the link is dead.
fn resolve(page: &Path, target: &str) -> Result<PathBuf, String> {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { page.into() } else { page.with_file_name(file) };
    let path = path.canonicalize().map_err(|error| error.to_string())?;
    if !path.starts_with(root().canonicalize().unwrap()) {
        return Err("outside the repository".into());
    }
    let is_page = path.extension().is_some_and(|extension| extension == "md");
    if is_page && !anchor.is_empty() && !anchors(&read(&path)).contains(anchor) {
        return Err("no such heading".into());
    }
    Ok(path)
}

#[test]
fn relative_links_and_anchors_resolve() {
    let (mut faults, mut count) = (Vec::new(), 0);
    for page in pages(root()) {
        for target in targets(&read(&page)) {
            let cause = resolve(&page, &target).err();
            faults.extend(cause.map(|cause| format!("{}: {target}: {cause}", page.display())));
            count += 1;
        }
    }
    assert!(count > 200, "only {count} links were found");
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn index_lists_every_page() {
    let index = root().join("docs/README.md");
    let listed = Vec::from_iter(targets(&read(&index)).iter().flat_map(|to| resolve(&index, to)));
    let mut unlisted = pages(&root().join("docs"));
    unlisted.retain(|page| *page != index && !listed.contains(&page.canonicalize().unwrap()));
    assert!(unlisted.is_empty(), "docs/README.md lacks {unlisted:?}");
}

/// The page cites a test as a link whose text is the function and whose target is its file.
#[test]
fn guarantees_cite_existing_tests() {
    let page = root().join("docs/guarantees.md");
    let (text, mut count) = (read(&page), 0);
    for link in text.split("[`").skip(1).filter_map(|rest| rest.split(')').next()) {
        if let Some((name, file)) = link.split_once("`](").filter(|_| link.ends_with(".rs")) {
            let source = read(&page.with_file_name(file));
            assert!(source.contains(&format!("fn {name}()")), "{file} has no test {name}");
            count += 1;
        }
    }
    assert!(count > 20, "only {count} tests are cited");
}

#[test]
fn dead_links_are_noticed() {
    let text = "# A `b`, c\n[![x](a.png)](b.md#c) `[y](z)` [w](https://w)\n```\n# d\n```\n# A b c";
    assert_eq!(targets(text), ["a.png", "b.md#c"]);
    assert_eq!(Vec::from_iter(anchors(text)), ["a-b-c", "a-b-c-1"]);
    let page = root().join("ARCHITECTURE.md");
    assert!(resolve(&page, "#the-life-of-a-set").is_ok());
    for dead in ["#absent", "docs/absent.md", "README.md#absent", ".."] {
        assert!(resolve(&page, dead).is_err(), "{dead}");
    }
}
