// Closures and ownership for squall.h, in C++17; see squall(7). Errors throw std::system_error.
//
// SPDX-License-Identifier: MIT OR Apache-2.0
#ifndef SQUALL_HPP
#define SQUALL_HPP

#include <squall.h>

#include <cerrno>
#include <chrono>
#include <exception>
#include <memory>
#include <optional>
#include <system_error>
#include <utility>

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

template <class F> void call(void *function) noexcept {
    try {
        (*static_cast<F *>(function))();
    } catch (const Cancelled &) {
    } catch (...) {
        std::terminate(); // As in a std::thread. Inside a handler it prints the exception.
    }
}

template <class F> void release(void *function) noexcept { delete static_cast<F *>(function); }

template <class F> void *call_and_release(void *function) noexcept {
    call<F>(function);
    release<F>(function);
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
