// A scheduler on the calling thread, with an event callback, a hooked sleep and a timer.
#include <iostream>
#include <squall.hpp>
#include <unistd.h>

using namespace std::chrono_literals;

int main() {
    int ends[2];
    if (pipe(ends) != 0) return 1;
    squall::Scheduler scheduler(1, SQUALL_USE_CALLER);

    squall::add_event(scheduler, ends[0], SQUALL_READ, [] { std::cout << "read callback\n"; });
    squall::spawn(scheduler, [&] {
        usleep(10'000);
        std::cout << "slept\n";
        squall::Timer timer(scheduler, 10ms, 0ms, [&] {
            std::cout << "timer\n";
            close(ends[1]);
        });
    });
    std::cout << "scheduled\n";
} // The scheduler's destructor runs all three.
