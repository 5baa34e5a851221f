// Preloaded into a node: its wall clock is ten years ahead while the file $CLOCK_AHEAD exists, and
// ten years behind while $CLOCK_BEHIND does.
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int exists(const char *variable) {
    return syscall(SYS_faccessat, AT_FDCWD, getenv(variable), F_OK) == 0;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) {
        time->tv_sec += (exists("CLOCK_AHEAD") - exists("CLOCK_BEHIND")) * 10 * 365 * 86400;
    }
    return result;
}
