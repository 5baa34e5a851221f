/* Schedulers, with their events and timers. */
#include "check.h"
#include <sys/resource.h>
#include <sys/socket.h>

static squall_scheduler *scheduler;
static squall_timer *timer;
static int ends[2];
static _Atomic int calls, releases;

static void begin(size_t workers, unsigned flags) {
    calls = releases = 0;
    OK(squall_scheduler_new(&scheduler, workers, flags));
    OK(socketpair(AF_UNIX, SOCK_STREAM, 0, ends));
}

static void end(int expected_calls, int expected_releases) {
    OK(squall_scheduler_free(scheduler));
    EQUAL(calls, expected_calls);
    EQUAL(releases, expected_releases);
    squall_timer_detach(timer);
    timer = NULL;
    close(ends[0]);
    close(ends[1]);
}

static void count(void *counter) {
    EQUAL(squall_scheduler_current(), scheduler);
    OK(usleep(100));
    ++*(_Atomic int *)counter;
}

static void release(void *argument) {
    EQUAL(argument, &calls);
    count(&releases);
}

static int add_event(int fd, unsigned events) {
    return squall_add_event(scheduler, fd, events, count, &calls, release);
}

static int add_timer(int64_t delay_ns, int64_t period_ns, void (*callback)(void *)) {
    return squall_add_timer(&timer, scheduler, delay_ns, period_ns, callback, &calls, release);
}

static void *is_on_main_thread(void *unused) {
    EQUAL(squall_scheduler_free(scheduler), EDEADLK);
    return VALUE(gettid() == getpid());
}

static void caller_is_the_first_worker(void) {
    squall_fiber *fibers[4];
    begin(2, SQUALL_USE_CALLER);
    for (int i = 0; i < 4; i++) {
        squall_options options = {.scheduler = scheduler, .worker = i, .pinned = true};
        OK(squall_spawn(&fibers[i], &options, is_on_main_thread, NULL));
    }
    end(0, 0);
    for (int i = 0; i < 4; i++) EQUAL(join(fibers[i]), i % 2 == 0);
}

static void cancelled_scheduler_stops_and_refuses_work(void) {
    begin(0, 0);
    squall_options options = {.scheduler = scheduler};
    OK(squall_spawn(NULL, &options, sleep_forever, NULL));
    OK(add_timer(HOUR, HOUR, count));
    OK(squall_scheduler_cancel(scheduler));
    OK(squall_scheduler_stop(scheduler));
    EQUAL(squall_spawn(NULL, &options, sleep_forever, NULL), ESHUTDOWN);
    EQUAL(add_event(ends[0], SQUALL_READ), ESHUTDOWN);
    EQUAL(add_timer(0, 0, count), ESHUTDOWN);
    end(0, 1);
}

static void each_event_calls_once(void) {
    begin(2, 0);
    OK(add_event(ends[0], SQUALL_READ | SQUALL_WRITE));
    EQUAL(write(ends[1], "x", 1), 1);
    end(2, 1);
}

static void read_and_add_again(void *counter) {
    if (read(ends[0], &(char){0}, 1) != 1) return;
    count(counter);
    OK(squall_add_event(NULL, ends[0], SQUALL_READ, read_and_add_again, counter, NULL));
}

static void callback_adds_its_event_again(void) {
    begin(1, SQUALL_USE_CALLER);
    OK(squall_add_event(scheduler, ends[0], SQUALL_READ, read_and_add_again, &calls, NULL));
    EQUAL(write(ends[1], "abc", 3), 3);
    OK(shutdown(ends[1], SHUT_WR));
    end(3, 0);
}

static void removed_events_release_their_argument(void) {
    begin(1, 0);
    OK(add_event(ends[0], SQUALL_READ));
    EQUAL(add_event(ends[0], SQUALL_READ), EEXIST);
    OK(squall_del_event(scheduler, ends[0], SQUALL_READ));
    EQUAL(squall_del_event(scheduler, ends[0], SQUALL_READ), ENOENT);
    OK(add_event(ends[0], SQUALL_READ));
    OK(squall_cancel_event(scheduler, ends[0], SQUALL_READ | SQUALL_WRITE));
    OK(add_event(ends[0], SQUALL_READ));
    OK(close(ends[0]));
    ends[0] = -1;
    end(1, 3);
}

static void cancel_at_third_call(void *counter) {
    count(counter);
    if (calls == 3) OK(squall_timer_cancel(timer));
}

static void periodic_calls_do_not_overlap(void) {
    begin(2, 0);
    OK(add_timer(0, 1, cancel_at_third_call));
    end(3, 1);
}

static void reset_at_first_call(void *counter) {
    count(counter);
    if (calls == 1) OK(squall_timer_reset(timer, SQUALL_MILLISECOND, 0));
}

static void reset_moves_a_timer_until_it_ends(void) {
    begin(1, 0);
    OK(add_timer(SQUALL_FOREVER, HOUR, reset_at_first_call));
    OK(squall_sleep(10 * SQUALL_MILLISECOND));
    OK(squall_timer_reset(timer, 0, 0));
    OK(squall_scheduler_stop(scheduler));
    EQUAL(squall_timer_reset(timer, 0, 0), ENOENT);
    EQUAL(squall_timer_cancel(timer), ENOENT);
    end(2, 1);
}

static void do_nothing(void *unused) {}
static void cancel_timer(void *unused) { OK(squall_timer_cancel(timer)); }

static void overdue_timer_lets_others_run(void) {
    begin(1, SQUALL_USE_CALLER);
    OK(add_timer(0, 1, do_nothing));
    OK(squall_add_timer(NULL, scheduler, 10 * SQUALL_MILLISECOND, 0, cancel_timer, NULL, NULL));
    end(0, 1);
}

static void *own_scheduler(void *unused) { return squall_scheduler_current(); }

static void default_scheduler_starts_after_a_failure(void) {
    struct rlimit limit;
    OK(getrlimit(RLIMIT_NOFILE, &limit));
    OK(setrlimit(RLIMIT_NOFILE, &(struct rlimit){0, limit.rlim_max}));
    EQUAL(squall_scheduler_new(&scheduler, 1, 0), EMFILE);
    EQUAL(squall_spawn(NULL, NULL, own_scheduler, NULL), EMFILE);
    OK(setrlimit(RLIMIT_NOFILE, &limit));
    CHECK(join(spawn(own_scheduler, NULL)));
}

static void misuse_returns_errors(void) {
    begin(1, 0);
    EQUAL(squall_scheduler_free(VALUE(join(spawn(own_scheduler, NULL)))), EINVAL);
    EQUAL(squall_scheduler_new(&scheduler, -1, 0), EINVAL);
    EQUAL(squall_scheduler_new(&scheduler, 1, 2), EINVAL);
    EQUAL(add_event(-1, SQUALL_READ), EBADF);
    EQUAL(add_event(fileno(tmpfile()), SQUALL_READ), EPERM);
    EQUAL(add_event(ends[0], 4), EINVAL);
    EQUAL(add_timer(0, 0, NULL), EINVAL);
    end(0, 0);
}

int main(void) {
    RUN(caller_is_the_first_worker);
    RUN(cancelled_scheduler_stops_and_refuses_work);
    RUN(each_event_calls_once);
    RUN(callback_adds_its_event_again);
    RUN(removed_events_release_their_argument);
    RUN(periodic_calls_do_not_overlap);
    RUN(reset_moves_a_timer_until_it_ends);
    RUN(overdue_timer_lets_others_run);
    RUN(default_scheduler_starts_after_a_failure);
    RUN(misuse_returns_errors);
}
