/* Fibers, hooks and interruptions. There is one worker, so a call that blocks it hangs the test. */
#include "check.h"
#include <poll.h>
#include <pthread.h>
#include <sys/wait.h>

static int ends[2];
static _Thread_local void *local;

static void *keep_locals(void *value) {
    EQUAL(local, NULL);
    local = value;
    errno = (intptr_t)value;
    squall_yield();
    OK(usleep(100));
    EQUAL(errno, value);
    return local;
}

static void thread_locals_and_errno_are_private(void) {
    squall_fiber *fibers[1000];
    for (int i = 0; i < 1000; i++) fibers[i] = spawn(keep_locals, VALUE(i));
    for (int i = 0; i < 1000; i++) EQUAL(join(fibers[i]), i);
}

static void *use_options(void *unused) {
    char name[16];
    volatile char large[2 << 20];
    large[0] = 0;
    OK(pthread_getname_np(pthread_self(), name, sizeof name));
    OK(strcmp(name, "deep"));
    return VALUE(squall_current_id() + large[0]);
}

static void options_set_name_and_stack(void) {
    squall_options options = {.name = "deep", .stack_bytes = 4 << 20};
    squall_fiber *fiber;
    OK(squall_spawn(&fiber, &options, use_options, NULL));
    uint64_t id = squall_id(fiber);
    EQUAL(join(fiber), id);
    CHECK(id != 0 && squall_current_id() == 0);
}

static int read_byte(void *unused) { return read(ends[0], &(char){0}, 1) == 1 ? 0 : errno; }
static void *reader(void *unused) { return VALUE(read_byte(NULL)); }
static void *writer(void *unused) { return VALUE(write(ends[1], "x", 1)); }

static void *locked_reader(void *unused) {
    static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
    OK(pthread_mutex_lock(&mutex));
    EQUAL(poll(&(struct pollfd){.fd = ends[0], .events = POLLIN}, 1, -1), 1);
    OK(read_byte(NULL));
    return VALUE(pthread_mutex_unlock(&mutex));
}

static void libc_waits_let_detached_fibers_run(void) {
    squall_fiber *first = spawn(locked_reader, NULL), *second = spawn(locked_reader, NULL);
    EQUAL(squall_wait(second, SQUALL_MILLISECOND), ETIMEDOUT);
    squall_detach(spawn(writer, NULL));
    OK(squall_spawn(NULL, NULL, writer, NULL));
    OK(join(first));
    OK(join(second));
}

static int read_with_stdio(void *file) { return fgetc(file); }
static void *offload(void *file) { return VALUE(squall_run_blocking(read_with_stdio, file)); }

static void blocking_pool_frees_the_worker(void) {
    FILE *file = fdopen(dup(ends[0]), "r");
    squall_fiber *fiber = spawn(offload, file);
    join(spawn(writer, NULL));
    EQUAL(join(fiber), 'x');
    OK(fclose(file));
}

static void *wait_for(void *fiber) { return VALUE(squall_wait(fiber, SQUALL_FOREVER)); }
static void *joiner(void *fiber) { return VALUE(join(fiber)); }

static void cancel_ends_waits(void) {
    squall_fiber *sleeper = spawn(sleep_forever, NULL);
    squall_fiber *fibers[] = {spawn(reader, NULL), spawn(wait_for, sleeper), sleeper};
    for (int i = 0; i < 3; i++) {
        EQUAL(squall_wait(fibers[i], -1), ETIMEDOUT);
        OK(squall_cancel(fibers[i]));
        OK(squall_wait(fibers[i], SQUALL_FOREVER));
        OK(squall_wait(fibers[i], 0));
        EQUAL(join(fibers[i]), ECANCELED);
    }
}

static void handle_is_valid_during_a_join(void) {
    squall_fiber *sleeper = spawn(sleep_forever, NULL), *joining = spawn(joiner, sleeper);
    OK(squall_sleep(SQUALL_MILLISECOND));
    OK(squall_cancel(sleeper));
    EQUAL(join(joining), ECANCELED);
}

static int nap(void *unused) { return squall_sleep(SQUALL_MILLISECOND); }

static int exceed_deadline(void *unused) {
    EQUAL(squall_with_deadline(HOUR, read_byte, NULL), ETIMEDOUT);
    OK(squall_shield(nap, NULL));
    EQUAL(squall_interrupted(), ETIMEDOUT);
    return -7;
}

static void *set_deadline(void *unused) {
    EQUAL(squall_with_deadline(SQUALL_MILLISECOND, exceed_deadline, NULL), -7);
    return VALUE(squall_with_deadline(SQUALL_FOREVER, nap, NULL));
}

static void deadlines_nest_and_end(void) { OK(join(spawn(set_deadline, NULL))); }

static void *join_self(void *channel) { return VALUE(squall_join(VALUE(receive(channel)), NULL)); }

static void misuse_returns_errors(void) {
    squall_channel *channel = new_channel(0);
    squall_fiber *fiber = spawn(join_self, channel);
    OK(squall_send(channel, fiber, SQUALL_FOREVER));
    EQUAL(join(fiber), EDEADLK);
    squall_channel_free(channel);
    EQUAL(squall_spawn(NULL, NULL, NULL, NULL), EINVAL);
    EQUAL(squall_spawn(NULL, &(squall_options){.stack_bytes = -1}, reader, NULL), EINVAL);
    EQUAL(squall_join(NULL, NULL), EINVAL);
    EQUAL(squall_cancel(NULL), EINVAL);
    EQUAL(squall_shield(NULL, NULL), EINVAL);
    EQUAL(squall_with_deadline(0, read_byte, NULL), EPERM);
    EQUAL(squall_set_workers(2), EBUSY);
    squall_detach(NULL);
}

static void forked_child_cannot_spawn(void) {
    int status;
    if (fork() == 0) _exit(squall_spawn(NULL, NULL, reader, NULL));
    CHECK(wait(&status) > 0);
    EQUAL(WEXITSTATUS(status), ENOTSUP);
}

static volatile bool has_slept;

static void *compute_until_the_other_has_slept(void *unused) {
    while (!has_slept) {}
    return NULL;
}

static void *sleep_briefly(void *unused) {
    OK(squall_sleep(SQUALL_MILLISECOND));
    has_slept = true;
    return NULL;
}

static void computation_stalls_nobody_and_is_counted(void) {
    squall_scheduler *scheduler;
    squall_fiber *fiber;
    static char page[1 << 16], start[7];
    squall_set_spare_threads(1);
    OK(squall_scheduler_new(&scheduler, 1, 0));
    squall_options options = {.scheduler = scheduler};
    OK(squall_spawn(&fiber, &options, compute_until_the_other_has_slept, NULL));
    OK(squall_spawn(NULL, &options, sleep_briefly, NULL));
    join(fiber);
    size_t length = squall_metrics(page, sizeof page);
    EQUAL(length, strlen(page));
    CHECK(strstr(page, "squall_worker_stalls_total{scheduler=\"1\",worker=\"0\"} 1\n"));
    CHECK(squall_metrics(start, sizeof start) > sizeof start && squall_metrics(NULL, 0) > 0);
    OK(strcmp(start, "# HELP"));
    OK(squall_scheduler_free(scheduler));
}

int main(void) {
    OK(strcmp(squall_version(), SQUALL_VERSION));
    OK(squall_set_workers(1));
    /* A wait that blocks the thread must hang these tests. */
    squall_set_spare_threads(0);
    OK(pipe(ends));
    RUN(thread_locals_and_errno_are_private);
    RUN(options_set_name_and_stack);
    RUN(libc_waits_let_detached_fibers_run);
    RUN(blocking_pool_frees_the_worker);
    RUN(cancel_ends_waits);
    RUN(handle_is_valid_during_a_join);
    RUN(deadlines_nest_and_end);
    RUN(misuse_returns_errors);
    RUN(forked_child_cannot_spawn);
    RUN(computation_stalls_nobody_and_is_counted);
    /* A waiting fiber does not delay the exit. */
    OK(squall_spawn(NULL, NULL, sleep_forever, NULL));
}
