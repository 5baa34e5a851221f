/* Groups: errors, cancellation, deadlines, limits, results and the first success. */
#include "check.h"
#include <pthread.h>
#include <stdatomic.h>

static atomic_int started, released, running, running_max;

static squall_group *open_group(squall_group_options options) {
    squall_group *group;
    started = released = 0;
    OK(squall_group_open(&group, &options));
    return group;
}

static void count_release(void *unused) { released++; }

static void start(squall_group *group, int (*function)(void *), void *argument) {
    OK(squall_group_spawn(group, NULL, function, argument, count_release));
}

static void await_started(int count) {
    while (started < count) usleep(100);
}

static int returns(void *error) { return (intptr_t)error; }

static int blocks_in_read(void *unused) {
    int ends[2], error;
    OK(pipe(ends));
    CHECK(squall_scheduler_current());
    started++;
    error = read(ends[0], &error, 1) < 0 ? errno : 0;
    close(ends[0]);
    close(ends[1]);
    return error;
}

static int has_a_group(void *unused) {
    squall_group *inner;
    OK(squall_group_open(&inner, NULL));
    int error = squall_group_spawn(inner, NULL, blocks_in_read, NULL, NULL);
    int outcome = squall_group_close(inner);
    return error ? error : outcome;
}

static void first_error_cancels_all_descendants(void) {
    squall_group *group = open_group((squall_group_options){0});
    start(group, blocks_in_read, NULL);
    start(group, has_a_group, NULL);
    await_started(2);
    start(group, returns, VALUE(EDOM));
    if (squall_current_id()) EQUAL(squall_sleep(HOUR), ECANCELED);
    EQUAL(squall_group_close(group), EDOM);
    EQUAL(released, 3);
    OK(squall_interrupted());
}

static void cancelled_group_has_no_error_and_starts_nothing(void) {
    squall_group *group = open_group((squall_group_options){0});
    start(group, blocks_in_read, NULL);
    await_started(1);
    OK(squall_group_cancel(group));
    EQUAL(squall_group_spawn(group, NULL, returns, NULL, count_release), ECANCELED);
    OK(squall_group_close(group));
    EQUAL(released, 1);
}

static void *owns_a_group(void *unused) { return VALUE(has_a_group(NULL)); }

static void owner_passes_on_cancellation_and_deadline(void) {
    started = 0;
    squall_fiber *owner = spawn(owns_a_group, NULL);
    await_started(1);
    OK(squall_cancel(owner));
    EQUAL(join(owner), ECANCELED);
    if (squall_current_id())
        EQUAL(squall_with_deadline(SQUALL_MILLISECOND, has_a_group, NULL), ETIMEDOUT);
    squall_group *group = open_group((squall_group_options){.timeout_ns = SQUALL_MILLISECOND});
    start(group, has_a_group, NULL);
    EQUAL(squall_group_close(group), ETIMEDOUT);
}

static int counts_itself(void *unused) {
    int now = ++running;
    if (now > running_max) running_max = now;
    started++;
    usleep(1000);
    running--;
    return 0;
}

static void limit_bounds_the_running_members(void) {
    squall_group *group = open_group((squall_group_options){.limit = 3});
    for (int member = 0; member < 20; member++) start(group, counts_itself, NULL);
    OK(squall_group_close(group));
    EQUAL(started, 20);
    CHECK(running_max <= 3);
}

static int awaits(void *channel) { return receive(channel); }

static void results_arrive_as_they_finish(void) {
    squall_group *group = open_group((squall_group_options){.collect = true});
    squall_channel *gates[3];
    void *finished;
    for (int member = 0; member < 3; member++) start(group, awaits, gates[member] = new_channel(1));
    EQUAL(squall_group_next(group, &finished, 0), ETIMEDOUT);
    for (int member = 2; member >= 0; member--) {
        OK(squall_send(gates[member], NULL, 0));
        OK(squall_group_next(group, &finished, SQUALL_FOREVER));
        EQUAL(finished, gates[member]);
    }
    EQUAL(squall_group_next(group, &finished, SQUALL_FOREVER), ENOENT);
    start(group, returns, NULL);
    OK(squall_group_close(group));
    EQUAL(released, 1);
}

static int attempt(void *error) { return error == VALUE(-1) ? squall_sleep(HOUR) : returns(error); }

static void first_success_wins(void) {
    void *outcomes[] = {VALUE(EDOM), VALUE(ERANGE), VALUE(-1), NULL};
    size_t winner;
    OK(squall_first_ok(NULL, attempt, outcomes, 4, &winner));
    EQUAL(winner, 3);
    EQUAL(squall_first_ok(&(squall_group_options){.limit = 1}, attempt, outcomes, 2, NULL), EDOM);
    EQUAL(squall_first_ok(NULL, attempt, outcomes, 0, NULL), EINVAL);
}

static int closes(void *group) { pthread_exit(VALUE(squall_group_close(group) + 1000)); }

static void misuse_is_refused(void) {
    squall_group *group = open_group((squall_group_options){0});
    EQUAL(squall_group_next(group, NULL, 0), EINVAL);
    EQUAL(squall_group_spawn(group, NULL, NULL, NULL, NULL), EINVAL);
    start(group, closes, group);
    EQUAL(squall_group_close(group), EPERM + 1000);
    EQUAL(squall_group_close(NULL), EINVAL);
}

static void *closes_in_wrong_order(void *unused) {
    squall_group *outer = open_group((squall_group_options){0});
    squall_group *inner = open_group((squall_group_options){0});
    EQUAL(squall_group_close(outer), EPERM);
    EQUAL(squall_group_close(inner), 0);
    EQUAL(squall_group_close(outer), 0);
    EQUAL(squall_interrupted(), 0);
    return NULL;
}

static void *run_all(void *unused) {
    RUN(first_error_cancels_all_descendants);
    RUN(cancelled_group_has_no_error_and_starts_nothing);
    RUN(owner_passes_on_cancellation_and_deadline);
    RUN(limit_bounds_the_running_members);
    RUN(results_arrive_as_they_finish);
    RUN(first_success_wins);
    RUN(misuse_is_refused);
    return NULL;
}

int main(void) {
    run_all(NULL);
    join(spawn(run_all, NULL));
    join(spawn(closes_in_wrong_order, NULL));
}
