//! Warnings go to standard error only if the program has no logger.

use squall_fiber::Builder;

struct Silent;

impl log::Log for Silent {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        false
    }
    fn log(&self, _: &log::Record<'_>) {}
    fn flush(&self) {}
}

/// The logger leaves the level at its default, as one does that filters everything.
#[test]
fn logger_that_filters_a_warning_hides_it() {
    let output = crate::in_child(|| {
        Builder::new().stack_bytes(2_000_000_001);
        log::set_logger(&Silent).unwrap();
        Builder::new().stack_bytes(2_000_000_002);
    });
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("2000000001") && !text.contains("2000000002"), "{text}");
}
