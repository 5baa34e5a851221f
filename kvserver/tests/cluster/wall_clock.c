// Preloaded into a node: its wall clock is ten years ahead while the file $CLOCK_AHEAD exists.
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME &&
        syscall(SYS_faccessat, AT_FDCWD, getenv("CLOCK_AHEAD"), F_OK) == 0) {
        time->tv_sec += 10 * 365 * 86400;
    }
    return result;
}
