/* The pthread and C11 interfaces. */
#include "scenario.h"
#include <malloc.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <threads.h>

SCENARIO(thousand_threads_need_few_kernel_threads) {
    pthread_t all[1000];
    struct stat tasks;
    REPEAT(1000) all[i] = start(await_proceed, i);
    OK(stat("/proc/self/task", &tasks));
    assert((tasks.st_nlink < 500) == is_fiberized);
    REPEAT(1000) sem_post(&proceed);
    REPEAT(1000) assert(join(all[i]) == i);
}

ROUTINE(join_variants) {
    pthread_t other = start(await_proceed, 7);
    struct timespec past = {1, 0}, far = {time(NULL) + 3600, 0};
    assert(pthread_join(pthread_self(), NULL) == EDEADLK);
    assert(pthread_tryjoin_np(other, NULL) == EBUSY);
    assert(pthread_timedjoin_np(other, NULL, &past) == ETIMEDOUT);
    assert(pthread_clockjoin_np(other, NULL, CLOCK_MONOTONIC, &past) == ETIMEDOUT);
    sem_post(&proceed);
    OK(pthread_timedjoin_np(other, &argument, &far));
    return argument;
}

SCENARIO(joins_time_out_and_refuse_detached_threads) {
    assert(join_variants(0) == (void *)7 && join(start(join_variants, 0)) == 7);
    pthread_t thread = start(await_proceed, 0);
    OK(pthread_detach(thread));
    assert(pthread_join(thread, NULL) == EINVAL);
}

static pthread_key_t key;
static __thread int local = 5;
static void append(void *digit) { usleep(1); count = count * 10 + (long)digit; }

ROUTINE(exit_early) {
    assert(local++ == 5 && !pthread_getspecific(key));
    pthread_setspecific(key, (void *)2);
    pthread_cleanup_push(append, (void *)1);
    pthread_exit(argument);
    pthread_cleanup_pop(0);
}

SCENARIO(exit_runs_cleanup_then_destructors_before_join) {
    OK(pthread_key_create(&key, append));
    REPEAT(200) assert(join(start(exit_early, i)) == i && atomic_exchange(&count, 0) == 12);
}

ROUTINE(outlive_main) { count = join((pthread_t)argument); return NULL; }
static void check_count(void) { assert(count == 3); }

SCENARIO(process_ends_with_its_last_thread) {
    atexit(check_count);
    start(outlive_main, pthread_self());
    pthread_exit((void *)3);
}

static mtx_t c11_mutex;
static cnd_t c11_condition;

static int c11_routine(void *argument) {
    assert(is_fiber() == is_fiberized);
    OK(mtx_lock(&c11_mutex));
    while (!count) OK(cnd_wait(&c11_condition, &c11_mutex));
    OK(mtx_unlock(&c11_mutex) || thrd_sleep(&(struct timespec){0, 1000}, NULL));
    if (argument) thrd_exit(-2);
    return -1;
}

SCENARIO(c11_threads_return_their_results) {
    thrd_t all[2];
    int result;
    OK(mtx_init(&c11_mutex, mtx_plain) || cnd_init(&c11_condition));
    REPEAT(2) OK(thrd_create(&all[i], c11_routine, (void *)i));
    settle();
    OK(mtx_lock(&c11_mutex) || count++ || cnd_broadcast(&c11_condition) || mtx_unlock(&c11_mutex));
    REPEAT(2) assert(thrd_join(all[i], &result) == thrd_success && result == -1 - i);
}

ROUTINE(check_identity) {
    char name[16], *stack;
    size_t bytes;
    pthread_attr_t attributes;
    OK(sem_wait(&proceed) || prctl(PR_GET_NAME, name) || strcmp(name, "named"));
    OK(pthread_getattr_np(pthread_self(), &attributes));
    OK(pthread_attr_getstack(&attributes, (void **)&stack, &bytes));
    assert(stack < name && name < stack + bytes && gettid() == syscall(SYS_gettid));
    OK(tgkill(getpid(), gettid(), 0));
    return (void *)pthread_self();
}

SCENARIO(threads_have_names_ids_and_stacks) {
    pthread_t thread = start(check_identity, 0);
    assert(pthread_setname_np(thread, "sixteen letters!") == ERANGE);
    OK(pthread_setname_np(thread, "named") || sem_post(&proceed));
    assert((pthread_t)join(thread) == thread);
}

ROUTINE(check_kernel_name) {
    OK(pthread_setname_np(pthread_self(), argument));
    REPEAT(20) {
        char name[17] = "";
        FILE *file = fopen("/proc/thread-self/comm", "r");
        assert(fscanf(file, "%16s", name) == 1 && !fclose(file));
        count += !strcmp(name, argument);
        usleep(100);
    }
    return NULL;
}

SCENARIO(kernel_knows_the_name_of_the_running_thread) {
    pthread_t one = start(check_kernel_name, (long)"one");
    pthread_t two = start(check_kernel_name, (long)"two");
    OK(join(one) || join(two));
    /* A fiber may move to a carrier between opening and reading the file. */
    assert(count > 30 || (is_fiberized && !getenv("FIBERIZE_NAME_WORKERS")));
}

ROUTINE(count_cpus) {
    cpu_set_t cpus;
    if (argument) return sem_wait(&proceed), (void *)join(start(count_cpus, 0));
    OK(pthread_getaffinity_np(pthread_self(), sizeof cpus, &cpus));
    return (void *)(long)CPU_COUNT(&cpus);
}

SCENARIO(affinity_applies_to_one_thread_and_its_children) {
    cpu_set_t one = {0};
    CPU_SET(sched_getcpu(), &one);
    pthread_t thread = start(count_cpus, 1);
    OK(pthread_setaffinity_np(thread, sizeof one, &one) || sem_post(&proceed));
    assert(join(thread) == 1 && join(start(count_cpus, 0)) == (long)count_cpus(0));
}

ROUTINE(is_restricted) { return (void *)(long)prctl(PR_GET_NO_NEW_PRIVS, 0, 0, 0, 0); }

SCENARIO(new_threads_inherit_a_late_restriction) {
    join(start(echo, 0));
    OK(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0));
    assert(join(start(is_restricted, 0)) == 1);
}

ROUTINE(frame) { return __builtin_frame_address(0); }

SCENARIO(own_stack_is_used) {
    pthread_attr_t attributes;
    pthread_t thread;
    char *stack = aligned_alloc(1 << 16, 1 << 20);
    OK(pthread_attr_init(&attributes) || pthread_attr_setstack(&attributes, stack, 1 << 20));
    OK(pthread_create(&thread, &attributes, frame, NULL));
    assert((size_t)((char *)join(thread) - stack) < 1 << 20);
}

SCENARIO(address_space_limit_fails_creation) {
    pthread_attr_t attributes;
    pthread_t thread;
    int error;
    OK(setrlimit(RLIMIT_AS, &(struct rlimit){1L << 30, 1L << 30}));
    OK(pthread_attr_init(&attributes) || pthread_attr_setstacksize(&attributes, 1 << 30));
    while (!(error = pthread_create(&thread, &attributes, await_proceed, NULL))) {}
    assert(error == EAGAIN);
}

SCENARIO(process_limit_fails_creation_until_a_thread_ends) {
    pthread_t threads[300];
    int created = 0, error = 0;
    /* The limit does not apply to root. No other process has this user. */
    int is_alone = getuid() == 0 && setuid(2000000 + getpid()) == 0;
    if (!getuid()) return;
    OK(setrlimit(RLIMIT_NPROC, &(struct rlimit){200, 200}));
    while (created < 300 && !(error = pthread_create(&threads[created], NULL, await_proceed, NULL)))
        created++;
    assert(error == EAGAIN && created < 200);
    if (!is_alone) return;
    assert(created == 199);
    REPEAT(created) OK(sem_post(&proceed));
    REPEAT(created) join(threads[i]);
    join(start(echo, 0));
}

/* The test passes the limit of a cgroup that only fiberize sees. */
SCENARIO(cgroup_limit_fails_creation) {
    pthread_t thread;
    int most = atoi(getenv("PIDS_MAX") ?: "0");
    REPEAT(most - 1) start(await_proceed, 0);
    assert(!most || pthread_create(&thread, NULL, echo, NULL) == EAGAIN);
}

ROUTINE(start_many) {
    REPEAT(200) start(await_proceed, 0);
    count = 1;
    return argument;
}

SCENARIO(new_threads_borrow_no_descriptor) {
    /* Without a limit, malloc reads one from a file. */
    assert(mallopt(M_ARENA_MAX, 8));
    int lowest = dup(0);
    close(lowest);
    start(start_many, 0);
    while (!count) assert(dup(0) == lowest && close(lowest) == 0);
}

ROUTINE(await_child) { return (void *)(long)status_of((long)argument); }

SCENARIO(wait_for_a_child_borrows_no_descriptor) {
    int lowest = dup(0);
    close(lowest);
    pid_t child = fork();
    if (!child) _exit(close(ends[1]) || read_byte(NULL));
    pthread_t thread = start(await_child, child);
    settle();
    assert(dup(0) == lowest);
    OK(close(ends[1]) || join(thread));
}

SCENARIO(descriptors_stay_the_programs_own) {
    int lowest = dup(0);
    close(lowest);
    pthread_t thread = start(read_byte, 0);
    assert(dup(0) == lowest);
    closefrom(lowest);
    REPEAT(1100) assert(close(lowest + i) == -1);
    settle();
    assert(write(ends[1], "x", 1) == 1 && join(thread) == 1);
}
