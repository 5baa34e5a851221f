// squall::Group and squall::first_ok: exceptions, destructors and results.
#include "check.h"
#include <atomic>
#include <squall.hpp>

template <class F> static std::string thrown_by(F function) {
    try {
        function();
    } catch (const std::exception &error) {
        return error.what();
    }
    return "";
}

static void close_throws_the_first_exception() {
    squall::Channel<int> silent(0);
    squall::Group group;
    group.spawn([&] { silent.receive(); });
    group.spawn([] { throw std::runtime_error("the cause"); });
    CHECK(thrown_by([&] { group.close(); }) == "the cause");
}

static void exception_of_the_owner_ends_the_members() {
    squall::Channel<int> started(0);
    std::atomic<int> error{0};
    auto owner = [&] {
        squall::Group group;
        group.spawn([&] {
            started.send(0);
            error = squall_sleep(HOUR);
        });
        squall::shield([&] { started.receive(); });
        throw std::runtime_error("the owner");
    };
    CHECK(thrown_by(owner) == "the owner");
    EQUAL(error.load(), ECANCELED);
}

static void results_move_out() {
    squall::Group<std::unique_ptr<int>> squares(2);
    for (int n = 1; n <= 4; n++) squares.spawn([n] { return std::make_unique<int>(n * n); });
    int sum = 0;
    while (auto square = squares.next()) sum += **square;
    squares.close();
    EQUAL(sum, 30);
}

static void first_result_wins() {
    auto fails = []() -> std::string { throw std::runtime_error("refused"); };
    auto hangs = []() -> std::string { return squall::Channel<std::string>(0).receive().value(); };
    CHECK(squall::first_ok<std::string>({fails, hangs, [] { return "found"; }}) == "found");
    CHECK(thrown_by([&] { squall::first_ok<std::string>({fails, fails}); }) == "refused");
}

static void member_fails_alone() {
    std::string error;
    bool has_survived = false;
    squall::Group<> group(1);
    auto note = [&](const std::exception &exception) { error = exception.what(); };
    group.spawn_alone([] { throw std::runtime_error("refused"); }, note);
    group.spawn_alone([&] { has_survived = squall_sleep(SQUALL_MILLISECOND) == 0; }, note);
    group.close();
    CHECK(has_survived && error == "refused");
}

static void run_all() {
    RUN(member_fails_alone);
    RUN(close_throws_the_first_exception);
    RUN(exception_of_the_owner_ends_the_members);
    RUN(results_move_out);
    RUN(first_result_wins);
}

int main() {
    run_all();
    squall::Fiber(run_all).join();
}
