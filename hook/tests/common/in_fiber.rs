//! The frame of a test whose calls must be hooked.

use squall_iomanager::IoManager;

/// Runs the test's body in a fiber, on a manager with two workers.
pub fn in_fiber(body: impl FnOnce() + Send + 'static) {
    let manager = IoManager::new(2, false).unwrap();
    let fiber = manager.spawn(body);
    fiber.join().unwrap();
    manager.stop();
}
