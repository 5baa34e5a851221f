// The C++ runtime in fibers, and squall.hpp. The argument is the number of workers.
#include "check.h"
#include <atomic>
#include <future>
#include <shared_mutex>
#include <squall.hpp>
#include <thread>
#include <vector>

using namespace std::chrono_literals;

constexpr int FIBERS = 50;

static void nap() { std::this_thread::sleep_for(200us); }

template <class F> void in_many_fibers(F function) {
    std::vector<squall::Fiber> fibers;
    for (int i = 0; i < FIBERS; i++) fibers.emplace_back([=] { function(i); });
    for (auto &fiber : fibers) fiber.join();
}

template <class E, class F> E thrown_by(F function) {
    try {
        function();
    } catch (const E &exception) {
        return exception;
    }
    abort();
}

static void exceptions_survive_waits() {
    struct WaitsWhileUnwinding {
        ~WaitsWhileUnwinding() {
            nap();
            EQUAL(std::uncaught_exceptions(), 1);
        }
    };
    in_many_fibers([](int i) {
        try {
            WaitsWhileUnwinding guard;
            throw i;
        } catch (...) {
            nap();
            EQUAL(thrown_by<int>([] { throw; }), i);
        }
    });
}

static void thread_locals_are_destroyed_before_the_join() {
    static std::atomic<int> destroyed;
    struct Local {
        int value = -1;
        ~Local() { nap(), destroyed++; }
    };
    in_many_fibers([](int i) {
        thread_local Local local;
        EQUAL(std::exchange(local.value, i), -1);
        nap();
        EQUAL(local.value, i);
    });
    EQUAL(destroyed, FIBERS);
}

static void standard_locks_suspend_the_fiber() {
    std::mutex mutex;
    std::shared_mutex shared;
    std::condition_variable changed;
    int arrived = 0;
    in_many_fibers([&](int) {
        std::unique_lock exclusive(shared);
        nap();
        exclusive.unlock();
        std::unique_lock lock(mutex);
        if (++arrived == FIBERS) changed.notify_all();
        changed.wait(lock, [&] { return arrived == FIBERS; });
        nap();
    });
}

static void initializers_may_wait_and_throw() {
    std::once_flag once;
    in_many_fibers([&](int i) {
        static int value = (nap(), 7);
        EQUAL(value, 7);
        EQUAL(thrown_by<int>([&] { std::call_once(once, [&] { nap(), throw i; }); }), i);
    });
}

static void future_carries_an_exception() {
    in_many_fibers([](int i) {
        std::packaged_task<void()> task([i] { throw i; });
        auto future = task.get_future();
        squall::spawn(nullptr, std::move(task));
        EQUAL(thrown_by<int>([&] { future.get(); }), i);
    });
}

static void exception_ends_deadline_and_shield() {
    squall::Channel<int> empty(0);
    auto wait = [&] {
        thrown_by<int>([] { squall::shield([] { throw 1; }); });
        empty.receive();
    };
    in_many_fibers([&](int) {
        auto error = thrown_by<std::system_error>([&] { squall::with_deadline(1ms, wait); });
        CHECK(error.code() == std::errc::timed_out);
        OK(squall_interrupted());
    });
}

static void closures_and_values_are_destroyed() {
    auto token = std::make_shared<int>();
    {
        squall::Scheduler scheduler(1);
        squall::Channel<std::shared_ptr<int>> channel(1);
        CHECK(channel.send(token));
        squall::Fiber blocked([&, token] { channel.send(token), abort(); });
        blocked = squall::Fiber([&, token] { channel.send(token), abort(); });
        auto never = [token] { abort(); };
        squall::Timer timer(scheduler, 1h, 0s, never);
        CHECK(timer.reset(2h, 1h) && timer.cancel() && !timer.cancel());
        int ends[2];
        OK(pipe(ends));
        squall::add_event(scheduler, ends[0], SQUALL_READ, never);
        thrown_by<std::system_error>([&] { squall::add_event(scheduler, -1, SQUALL_READ, never); });
        OK(close(ends[0]));
    }
    EQUAL(token.use_count(), 1);
}

int main(int, char **argv) {
    OK(squall_set_workers(atoi(argv[1])));
    RUN(exceptions_survive_waits);
    RUN(thread_locals_are_destroyed_before_the_join);
    RUN(standard_locks_suspend_the_fiber);
    RUN(initializers_may_wait_and_throw);
    RUN(future_carries_an_exception);
    RUN(exception_ends_deadline_and_shield);
    RUN(closures_and_values_are_destroyed);
}
