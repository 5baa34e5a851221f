//! Keeps the workers of a test program on their threads. A test that waits in one fiber for another
//! would otherwise pass even if the wait blocked the thread.

extern "C" fn disable() {
    squall_fiber::set_spare_threads(0);
}

// SAFETY: the loader calls the function before `main`, and it only stores a number.
#[used]
#[unsafe(link_section = ".init_array")]
static AT_START: extern "C" fn() = disable;
