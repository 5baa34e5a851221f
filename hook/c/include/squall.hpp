// Closures and ownership for squall.h, in C++17; see squall(7). Errors throw std::system_error.
//
// SPDX-License-Identifier: MIT OR Apache-2.0
#ifndef SQUALL_HPP
#define SQUALL_HPP

#if !defined(__cplusplus)
#error "squall.hpp is for C++: include <squall.h> in C"
#elif __cplusplus < 201703L
#error "squall.hpp needs C++17 or later: compile with -std=c++17, or include <squall.h> instead"
#else

#include <squall.h>

#include <cerrno>
#include <chrono>
#include <exception>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <system_error>
#include <type_traits>
#include <utility>
#include <vector>

namespace squall {

using Duration = std::chrono::nanoseconds;
inline constexpr Duration forever{SQUALL_FOREVER};

// Thrown by a cancelled wait. It ends a fiber or callback that does not catch it.
struct Cancelled : std::system_error {
    explicit Cancelled(const char *call) : system_error(ECANCELED, std::generic_category(), call) {}
};

namespace detail {

inline void check(int error, const char *call) {
    if (error == ECANCELED) throw Cancelled(call);
    if (error != 0) throw std::system_error(error, std::generic_category(), call);
}

// In a catch (...), lets pthread_exit continue. It unwinds with an exception that is not of C++.
inline void pass_exit() {
    if (!std::current_exception()) throw;
}

template <class F> void call(void *function) {
    try {
        (*static_cast<F *>(function))();
    } catch (const Cancelled &) {
    } catch (...) {
        pass_exit();
        std::terminate(); // As in a std::thread. Inside a handler it prints the exception.
    }
}

template <class F> void release(void *function) noexcept { delete static_cast<F *>(function); }

template <class F> void *call_and_release(void *function) {
    std::unique_ptr<F> owned(static_cast<F *>(function));
    call<F>(function);
    return nullptr;
}

template <class F> int call_in_scope(void *function) {
    (*static_cast<F *>(function))();
    return 0;
}

struct Immovable {
    Immovable() = default;
    Immovable(const Immovable &) = delete;
    Immovable &operator=(const Immovable &) = delete;
};

// Carries exceptions through squall.h as error numbers.
class Exceptions {
public:
    template <class F> int capture(F &&function) {
        try {
            function();
            return 0;
        } catch (...) {
            pass_exit();
            std::lock_guard lock(mutex_);
            caught_.push_back(std::current_exception());
            return first_number + static_cast<int>(caught_.size() - 1);
        }
    }

    // Call it when no function runs any more.
    void rethrow(int error, const char *call) const {
        if (error >= first_number && size_t(error - first_number) < caught_.size())
            std::rethrow_exception(caught_[error - first_number]);
        check(error, call);
    }

private:
    static constexpr int first_number = 1 << 20;
    std::mutex mutex_;
    std::vector<std::exception_ptr> caught_;
};

// A function and its result.
template <class T> struct Task {
    explicit Task(Exceptions &exceptions) : exceptions(exceptions) {}
    virtual ~Task() = default;
    virtual T compute() = 0;

    static int run(void *pointer) {
        Task &task = *static_cast<Task *>(pointer);
        return task.exceptions.capture([&] {
            if constexpr (std::is_void_v<T>) task.compute();
            else task.result.emplace(task.compute());
        });
    }

    Exceptions &exceptions;
    std::optional<std::conditional_t<std::is_void_v<T>, char, T>> result;
};

template <class T, class F> struct TaskOf final : Task<T> {
    TaskOf(Exceptions &exceptions, F function)
        : Task<T>(exceptions), function(std::move(function)) {}
    T compute() override { return static_cast<T>(function()); }
    F function;
};

} // namespace detail

// Like std::jthread: the destructor cancels and joins a fiber that is neither joined nor detached.
class Fiber {
public:
    Fiber() = default;
    template <class F> explicit Fiber(F function, const squall_options &options = {}) {
        auto owned = std::make_unique<F>(std::move(function));
        detail::check(squall_spawn(&handle_, &options, detail::call_and_release<F>, owned.get()),
                      "squall_spawn");
        owned.release();
    }
    Fiber(Fiber &&other) noexcept : handle_(std::exchange(other.handle_, nullptr)) {}
    Fiber &operator=(Fiber &&other) noexcept {
        Fiber previous(std::move(other));
        std::swap(handle_, previous.handle_);
        return *this;
    }
    ~Fiber() {
        cancel();
        if (handle_) join();
    }

    void join() {
        detail::check(squall_join(handle_, nullptr), "squall_join");
        handle_ = nullptr;
    }
    void detach() noexcept { squall_detach(std::exchange(handle_, nullptr)); }
    void cancel() noexcept { squall_cancel(handle_); }
    squall_fiber *get() const noexcept { return handle_; }

private:
    squall_fiber *handle_ = nullptr;
};

// Starts a detached fiber.
template <class F> void spawn(squall_scheduler *scheduler, F function) {
    squall_options options{};
    options.scheduler = scheduler;
    Fiber(std::move(function), options).detach();
}

// Both pass on the function's exceptions.
template <class F> void with_deadline(Duration timeout, F function) {
    detail::check(squall_with_deadline(timeout.count(), detail::call_in_scope<F>, &function),
                  "squall_with_deadline");
}
template <class F> void shield(F function) { squall_shield(detail::call_in_scope<F>, &function); }

// Fibers that end as one, each with a result of type T; see squall_group_open(3). The first
// exception cancels the other members and the owner's waits, and `close` throws it. Without `close`
// the destructor cancels the members and waits. Declare a group after the variables that they use.
// A later group of the same fiber lies inside this one, and must be closed first.
template <class T = void> class Group : detail::Immovable {
public:
    explicit Group(size_t limit = 0, Duration timeout = forever) {
        // In C, 0 means no timeout.
        squall_group_options options{limit, timeout.count() ? timeout.count() : -1,
                                     !std::is_void_v<T>};
        detail::check(squall_group_open(&handle_, &options), "squall_group_open");
    }
    ~Group() {
        cancel();
        if (handle_ && squall_group_close(handle_) == EPERM) std::terminate(); // see the manual
    }

    // Returns false if the group is cancelled, so that the function does not run.
    template <class F> bool spawn(F function, const squall_options &options = {}) {
        std::unique_ptr<Task> task(new detail::TaskOf<T, F>(exceptions_, std::move(function)));
        int error =
            squall_group_spawn(handle_, &options, Task::run, task.get(), detail::release<Task>);
        if (error == ECANCELED) return false;
        detail::check(error, "squall_group_spawn");
        task.release();
        return true;
    }

    // Starts a member that fails alone: its std::exception goes to `on_error`, and ends no other.
    template <class F, class H>
    bool spawn_alone(F function, H on_error, const squall_options &options = {}) {
        static_assert(std::is_void_v<T>, "a member that fails alone has no result");
        auto guarded = [function = std::move(function), on_error = std::move(on_error)]() mutable {
            try {
                function();
            } catch (const std::exception &error) {
                on_error(error);
            }
        };
        return spawn(std::move(guarded), options);
    }

    // Returns the results as they finish. Returns none at the end and after a cancellation, whose
    // cause `close` throws.
    auto next(Duration timeout = forever) {
        static_assert(!std::is_void_v<T>, "only a Group<T> has results");
        for (void *pointer;;) {
            int error = squall_group_next(handle_, &pointer, timeout.count());
            if (error == ENOENT || error == ECANCELED) return std::optional<T>();
            detail::check(error, "squall_group_next");
            std::unique_ptr<Task> task(static_cast<Task *>(pointer));
            if (task->result) return std::move(task->result); // else it has called pthread_exit
        }
    }

    void cancel() noexcept { squall_group_cancel(handle_); }

    // Waits for all members.
    void close() {
        int error = squall_group_close(handle_);
        if (error != EPERM) handle_ = nullptr;
        exceptions_.rethrow(error, "squall_group_close");
    }

private:
    using Task = detail::Task<T>;
    detail::Exceptions exceptions_;
    squall_group *handle_ = nullptr;
};

// Runs the attempts at the same time, returns the first result, and cancels the others. If all of
// them throw, it throws the first exception.
template <class T>
T first_ok(std::vector<std::function<T()>> attempts, const squall_group_options &options = {}) {
    detail::Exceptions exceptions;
    std::vector<std::unique_ptr<detail::Task<T>>> tasks;
    std::vector<void *> pointers;
    for (auto &attempt : attempts) {
        using Attempt = detail::TaskOf<T, std::function<T()>>;
        tasks.push_back(std::make_unique<Attempt>(exceptions, std::move(attempt)));
        pointers.push_back(tasks.back().get());
    }
    size_t winner = 0;
    exceptions.rethrow(
        squall_first_ok(&options, detail::Task<T>::run, pointers.data(), pointers.size(), &winner),
        "squall_first_ok");
    if constexpr (!std::is_void_v<T>) return std::move(tasks[winner]->result.value());
}

// The destructor waits for all fibers, events and timers.
class Scheduler : detail::Immovable {
public:
    explicit Scheduler(size_t workers = 0, unsigned flags = 0) {
        detail::check(squall_scheduler_new(&handle_, workers, flags), "squall_scheduler_new");
    }
    ~Scheduler() { squall_scheduler_free(handle_); }
    operator squall_scheduler *() const noexcept { return handle_; }

private:
    squall_scheduler *handle_ = nullptr;
};

template <class F>
void add_event(squall_scheduler *scheduler, int fd, unsigned events, F callback) {
    auto owned = std::make_unique<F>(std::move(callback));
    detail::check(
        squall_add_event(scheduler, fd, events, detail::call<F>, owned.get(), detail::release<F>),
        "squall_add_event");
    owned.release();
}

// The destructor only detaches: the timer continues.
class Timer : detail::Immovable {
public:
    template <class F>
    Timer(squall_scheduler *scheduler, Duration delay, Duration period, F callback) {
        auto owned = std::make_unique<F>(std::move(callback));
        detail::check(squall_add_timer(&handle_, scheduler, delay.count(), period.count(),
                                       detail::call<F>, owned.get(), detail::release<F>),
                      "squall_add_timer");
        owned.release();
    }
    ~Timer() { squall_timer_detach(handle_); }

    // Both return false if they come too late.
    bool cancel() noexcept { return squall_timer_cancel(handle_) == 0; }
    bool reset(Duration delay, Duration period) noexcept {
        return squall_timer_reset(handle_, delay.count(), period.count()) == 0;
    }

private:
    squall_timer *handle_ = nullptr;
};

// Moves each value to the heap. The destructor destroys the values that were not received.
template <class T> class Channel : detail::Immovable {
public:
    explicit Channel(size_t capacity) {
        detail::check(squall_channel_new(&handle_, capacity), "squall_channel_new");
    }
    ~Channel() {
        close();
        for (void *value; squall_receive(handle_, &value, 0) == 0;) detail::release<T>(value);
        squall_channel_free(handle_);
    }

    // Returns false if the channel is closed.
    bool send(T value, Duration timeout = forever) {
        auto owned = std::make_unique<T>(std::move(value));
        int error = squall_send(handle_, owned.get(), timeout.count());
        if (error == EPIPE) return false;
        detail::check(error, "squall_send");
        owned.release();
        return true;
    }

    // Returns no value if the channel is closed and empty.
    std::optional<T> receive(Duration timeout = forever) {
        void *value;
        int error = squall_receive(handle_, &value, timeout.count());
        if (error == EPIPE) return std::nullopt;
        detail::check(error, "squall_receive");
        return std::move(*std::unique_ptr<T>(static_cast<T *>(value)));
    }

    void close() noexcept { squall_channel_close(handle_); }

private:
    squall_channel *handle_ = nullptr;
};

} // namespace squall
#endif
#endif
