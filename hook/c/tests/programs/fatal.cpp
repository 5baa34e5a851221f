// Ends the process from a fiber, in the way that the argument names.
#include "check.h"
#include <pthread.h>
#include <squall.hpp>
#include <sys/resource.h>

static void *throws(void *) { throw std::runtime_error("the reason"); }

static void *overflows(void *) {
    volatile char large[1 << 20];
    large[0] = 0;
    return VALUE(large[0]);
}

int main(int, char **argv) {
    rlimit none{};
    OK(setrlimit(RLIMIT_CORE, &none));
    std::string way = argv[1];
    if (way == "function") join(spawn(throws, nullptr));
    if (way == "closure") squall::Fiber([] { throws(nullptr); }).join();
    if (way == "overflow") join(spawn(overflows, nullptr));
    if (way == "pool")
        squall::Fiber([] {
            squall_run_blocking([](void *) -> int { pthread_exit(nullptr); }, nullptr);
        }).join();
}
