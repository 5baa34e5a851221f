// Slows a server's monotonic clock as valgrind slows its code, or stops it. `valgrind.rs` preloads
// it.
//
// Otherwise periodic tasks, time budgets and the slow log add instructions to each request, and
// their number depends on the machine's load.

#include <fcntl.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

enum { SLOWDOWN = 100, NS_PER_S = 1000000000 };

// A file. It is all zeroes until the server has started, which needs its timers.
static const volatile struct {
    int64_t is_slow;
    // Unless it is 0, the clock shows this time.
    int64_t stopped_at_ns;
} *control;
static _Atomic int64_t slow_since_ns;

int __clock_gettime(clockid_t clock, struct timespec *time);

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = __clock_gettime(clock, time);
    if (result != 0 || control == NULL) return result;
    if (clock != CLOCK_MONOTONIC && clock != CLOCK_MONOTONIC_COARSE) return result;
    int64_t stopped_ns = control->stopped_at_ns;
    if (stopped_ns != 0) *time = (struct timespec){stopped_ns / NS_PER_S, stopped_ns % NS_PER_S};
    if (stopped_ns != 0 || !control->is_slow) return result;
    int64_t now_ns = time->tv_sec * NS_PER_S + time->tv_nsec, unset = 0;
    // A little later than now, so that no thread has seen a later time.
    atomic_compare_exchange_strong(&slow_since_ns, &unset, now_ns + NS_PER_S / 20);
    int64_t since_ns = slow_since_ns;
    if (now_ns > since_ns) now_ns = since_ns + (now_ns - since_ns) / SLOWDOWN;
    *time = (struct timespec){now_ns / NS_PER_S, now_ns % NS_PER_S};
    return result;
}

__attribute__((constructor)) static void map_switch(void) {
    int file = open(getenv("SLOW_CLOCK_SWITCH"), O_RDONLY);
    void *mapped = mmap(NULL, sizeof *control, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) abort();
    close(file);
    control = mapped;
}
