/* pthread_exit and its relatives end a fiber as they end a thread. */
#include "check.h"
#include <pthread.h>
#include <threads.h>

static char steps[16];
static pthread_key_t key;

static void step(void *letter) {
    squall_yield();
    strcat(steps, letter);
}

static void by_exit(void) { pthread_exit(VALUE(7)); }
static void by_c11(void) { thrd_exit(-3); }
static int exit_inside(void *unused) { pthread_exit(VALUE(8)); }
static void inside_a_deadline(void) { squall_with_deadline(HOUR, exit_inside, NULL); }

static void by_test(void) {
    OK(pthread_cancel(pthread_self()));
    step("a");
    pthread_testcancel();
}

static void by_sleep(void) {
    pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, NULL);
    OK(pthread_cancel(pthread_self()));
    pthread_testcancel();
    OK(usleep(1));
    step("a");
    pthread_setcancelstate(PTHREAD_CANCEL_ENABLE, NULL);
    sleep(3600);
}

static void at_once(void) {
    pthread_setcanceltype(PTHREAD_CANCEL_ASYNCHRONOUS, NULL);
    pthread_cancel(pthread_self());
}

static const struct way {
    void (*end)(void);
    void *result;
    const char *steps;
} ways[] = {
    {by_exit, VALUE(7), "iok"},          {by_c11, VALUE(-3), "iok"},
    {inside_a_deadline, VALUE(8), "iok"}, {at_once, PTHREAD_CANCELED, "iok"},
    {by_test, PTHREAD_CANCELED, "aiok"}, {by_sleep, PTHREAD_CANCELED, "aiok"},
};

static void *end_with_cleanup(void *way) {
    OK(pthread_setspecific(key, "k"));
    pthread_cleanup_push(step, "o");
    pthread_cleanup_push(step, "i");
    ((struct way *)way)->end();
    pthread_cleanup_pop(0);
    pthread_cleanup_pop(0);
    return NULL;
}

/* Several rounds, because fibers reuse the control blocks of those that have exited. */
static void *cleanup_runs_and_the_value_arrives(void *unused) {
    size_t count = sizeof ways / sizeof *ways;
    for (size_t round = 0; round < 5 * count; round++) {
        const struct way *way = &ways[round % count];
        steps[0] = 0;
        EQUAL(join(spawn(end_with_cleanup, (void *)way)), way->result);
        OK(strcmp(steps, way->steps));
    }
    return NULL;
}

static void fibers_exit(void) { join(spawn(cleanup_runs_and_the_value_arrives, NULL)); }

static void threads_still_exit(void) {
    pthread_t thread;
    void *result;
    for (const struct way *way = ways; way < ways + sizeof ways / sizeof *ways; way++) {
        if (way->end == inside_a_deadline) continue;
        steps[0] = 0;
        OK(pthread_create(&thread, NULL, end_with_cleanup, (void *)way));
        OK(pthread_join(thread, &result));
        EQUAL(result, way->result);
        OK(strcmp(steps, way->steps));
    }
}

static void *pauses(void *unused) { return VALUE(sleep(3600)); }

static void *sends_its_id(void *channel) {
    OK(squall_send(channel, (void *)pthread_self(), SQUALL_FOREVER));
    return VALUE(squall_sleep(HOUR));
}

static void only_threads_are_cancelled_by_others(void) {
    squall_channel *ids = new_channel(1);
    squall_fiber *fiber = spawn(sends_its_id, ids);
    EQUAL(pthread_cancel(receive(ids)), ENOTSUP);
    OK(squall_cancel(fiber));
    EQUAL(join(fiber), ECANCELED);

    pthread_t thread;
    void *result;
    OK(pthread_create(&thread, NULL, pauses, NULL));
    OK(pthread_cancel(thread));
    OK(pthread_join(thread, &result));
    EQUAL(result, PTHREAD_CANCELED);
}

static void report_and_exit(void *channel) {
    OK(squall_send(channel, NULL, SQUALL_FOREVER));
    pthread_exit(NULL);
}

static void exit_ends_one_callback(void) {
    squall_channel *calls = new_channel(SQUALL_UNBOUNDED);
    int ends[2];
    OK(pipe(ends));
    OK(squall_add_event(NULL, ends[1], SQUALL_WRITE, report_and_exit, calls, report_and_exit));
    for (int call = 0; call < 2; call++) receive(calls);
    squall_timer *timer;
    OK(squall_add_timer(&timer, NULL, 0, SQUALL_MILLISECOND, report_and_exit, calls, NULL));
    for (int call = 0; call < 3; call++) receive(calls);
    OK(squall_timer_cancel(timer));
    squall_timer_detach(timer);
}

int main(void) {
    OK(pthread_key_create(&key, step));
    RUN(fibers_exit);
    RUN(threads_still_exit);
    RUN(only_threads_are_cancelled_by_others);
    RUN(exit_ends_one_callback);
}
