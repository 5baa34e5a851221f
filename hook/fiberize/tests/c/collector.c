/* What a garbage collector does: it stops threads in a signal handler, wherever they are. */
#include "scenario.h"
#include <linux/futex.h>
#include <malloc.h>

static sem_t answers;
static atomic_int is_stopped, is_over;

static void on_resume(int signal) {}

static void on_stop(int signal) {
    int saved = errno;
    sigset_t others;
    sigfillset(&others);
    sigdelset(&others, SIGUSR2);
    OK(sem_post(&answers));
    while (is_stopped) sigsuspend(&others);
    OK(sem_post(&answers));
    errno = saved;
}

static void prepare(void) {
    struct sigaction action = {.sa_handler = on_stop, .sa_flags = SA_RESTART};
    sigfillset(&action.sa_mask);
    OK(sem_init(&answers, 0, 0) || sigaction(SIGUSR1, &action, NULL));
    action.sa_handler = on_resume;
    OK(sigaction(SIGUSR2, &action, NULL));
}

static void set_stopped(pthread_t *threads, int number, int stops) {
    is_stopped = stops;
    REPEAT(number) OK(pthread_kill(threads[i], stops ? SIGUSR1 : SIGUSR2));
    REPEAT(number) OK(sem_wait(&answers));
}

static pthread_spinlock_t spin_lock;
static pthread_barrier_t barrier;
static pthread_rwlock_t rwlock = PTHREAD_RWLOCK_INITIALIZER;
static pthread_rwlock_t for_writers = PTHREAD_RWLOCK_WRITER_NONRECURSIVE_INITIALIZER_NP;
static pthread_once_t once = PTHREAD_ONCE_INIT;
static sem_t shared_semaphore;

static void initialise(void) { OK(sem_post(&ready) || sem_wait(&proceed)); }
ROUTINE(run_once) { return (void *)(long)pthread_once(&once, initialise); }

enum { WAITS = 9 };

ROUTINE(wait_in) {
    if (count) OK(pthread_setcanceltype(PTHREAD_CANCEL_ASYNCHRONOUS, NULL));
    OK(sem_post(&ready));
    switch ((long)argument) {
    case 0: OK(pthread_spin_lock(&spin_lock) || pthread_spin_unlock(&spin_lock)); break;
    case 1: pthread_barrier_wait(&barrier); break;
    case 2: OK(pthread_mutex_lock(&mutex) || pthread_mutex_unlock(&mutex)); break;
    case 3: OK(pthread_rwlock_rdlock(&rwlock) || pthread_rwlock_unlock(&rwlock)); break;
    case 4: OK(pthread_rwlock_wrlock(&rwlock) || pthread_rwlock_unlock(&rwlock)); break;
    case 5: OK(pthread_rwlock_wrlock(&for_writers) || pthread_rwlock_unlock(&for_writers)); break;
    case 6: run_once(0); break;
    case 7: OK(sem_wait(&shared_semaphore)); break;
    case 8: join(start(await_proceed, 0)); break;
    }
    return NULL;
}

static void start_waiters(pthread_t *all) {
    OK(pthread_spin_init(&spin_lock, 0) || pthread_barrier_init(&barrier, NULL, 2));
    OK(sem_init(&shared_semaphore, 1, 0));
    OK(pthread_spin_lock(&spin_lock) || pthread_mutex_lock(&mutex));
    OK(pthread_rwlock_wrlock(&rwlock) || pthread_rwlock_rdlock(&for_writers));
    start(run_once, 0);
    OK(sem_wait(&ready));
    REPEAT(WAITS) all[i] = start(wait_in, i), OK(sem_wait(&ready));
    settle();
}

SCENARIO(handler_runs_in_every_wait) {
    pthread_t all[WAITS];
    prepare();
    start_waiters(all);
    REPEAT(4) set_stopped(all, WAITS, i % 2 == 0);
    OK(pthread_spin_unlock(&spin_lock) || pthread_mutex_unlock(&mutex));
    OK(pthread_rwlock_unlock(&rwlock) || pthread_rwlock_unlock(&for_writers));
    OK(sem_post(&proceed) || sem_post(&proceed) || sem_post(&shared_semaphore));
    pthread_barrier_wait(&barrier);
    REPEAT(WAITS) join(all[i]);
}

SCENARIO(asynchronous_cancellation_ends_every_wait) {
    pthread_t all[WAITS];
    count = 1;
    start_waiters(all);
    REPEAT(WAITS) OK(pthread_cancel(all[i]));
    REPEAT(WAITS) assert(join(all[i]) == (long)PTHREAD_CANCELED);
}

enum { BUSY = 3, OBJECTS = 128 };

static pthread_cond_t conditions[BUSY + 1][OBJECTS];
static sem_t semaphores[BUSY + 1][OBJECTS];
static int words[BUSY + 1][OBJECTS];

/* Uses objects that no other thread uses, in every part of the runtime's tables. */
static void use_own_objects(long owner, int first, int number) {
    pthread_mutex_t own = PTHREAD_MUTEX_INITIALIZER;
    struct timespec past = {0};
    OK(pthread_mutex_lock(&own));
    for (int i = first; i < first + number; i++) {
        if (owner != BUSY) pthread_cond_timedwait(&conditions[owner][i], &own, &past);
        OK(pthread_cond_broadcast(&conditions[owner][i]));
        OK(sem_post(&semaphores[owner][i]) || sem_wait(&semaphores[owner][i]));
        syscall(SYS_futex, &words[owner][i], FUTEX_WAKE_PRIVATE, 1);
    }
    OK(pthread_mutex_unlock(&own));
}

ROUTINE(use_objects) {
    for (int i = 0; !is_over; i++) use_own_objects((long)argument, i % OBJECTS, 1);
    return NULL;
}

static void stop_repeatedly(void *(*routine)(void *), void (*meanwhile)(void)) {
    pthread_t all[BUSY];
    prepare();
    REPEAT(BUSY) all[i] = start(routine, i);
    REPEAT(100) {
        usleep(100);
        set_stopped(all, BUSY, 1);
        meanwhile();
        set_stopped(all, BUSY, 0);
    }
    is_over = 1;
    REPEAT(BUSY) join(all[i]);
}

static void use_all_objects(void) { use_own_objects(BUSY, 0, OBJECTS); }

SCENARIO(stopped_threads_block_no_other_object) {
    stop_repeatedly(use_objects, use_all_objects);
}

static sem_t calls[BUSY + 1], replies[BUSY + 1];

ROUTINE(reply) {
    for (;;) OK(sem_wait(&calls[(long)argument]) || sem_post(&replies[(long)argument]));
}

static void call(long index) { OK(sem_post(&calls[index]) || sem_wait(&replies[index])); }
static void call_own(void) { call(BUSY); }

ROUTINE(call_often) {
    while (!is_over) call((long)argument);
    return NULL;
}

SCENARIO(stopped_threads_block_no_wake_up) {
    REPEAT(BUSY + 1) start(reply, i);
    stop_repeatedly(call_often, call_own);
}

ROUTINE(allocate) {
    OK(sem_post(&ready));
    while (!is_over) {
        void *volatile piece = malloc(5000);
        free(piece);
    }
    return NULL;
}

ROUTINE(start_and_end_threads) {
    while (!is_over) join(start(echo, 0)), usleep(1000);
    return NULL;
}

/* The first signal to a fiber needs a worker and a new kernel thread. */
SCENARIO(thread_stopped_in_malloc_blocks_no_signal) {
    enum { ALL = 24 };
    assert(mallopt(M_ARENA_MAX, 1));
    prepare();
    for (int round = 0; round < 8; round++) {
        pthread_t all[ALL];
        is_over = 0;
        REPEAT(ALL) all[i] = start(i == 0 ? allocate : start_and_end_threads, 0);
        OK(sem_wait(&ready));
        REPEAT(ALL) set_stopped(&all[i], 1, 1);
        set_stopped(all, ALL, 0);
        is_over = 1;
        REPEAT(ALL) join(all[i]);
    }
}

static ssize_t stop_in_write(void *cookie, const char *text, size_t length) {
    if (is_stopped) OK(raise(SIGUSR1));
    return length;
}

/* `malloc_stats` holds malloc's lock while it writes to stderr. */
ROUTINE(stop_in_malloc) {
    FILE *original = stderr;
    stderr = fopencookie(NULL, "w", (cookie_io_functions_t){.write = stop_in_write});
    setbuf(stderr, NULL);
    malloc_stats();
    stderr = original;
    return NULL;
}

/* A kernel thread that ends may free memory under the lock that each new thread needs. */
SCENARIO(threads_that_end_during_a_stop_block_no_signal) {
    enum { EACH = 32 };
    pthread_t ending[EACH], staying[EACH];
    assert(mallopt(M_ARENA_MAX, 1));
    prepare();
    REPEAT(EACH) ending[i] = start(await_proceed, 0), staying[i] = start(read_byte, 0);
    REPEAT(2) set_stopped(ending, EACH, i == 0);
    is_stopped = 1;
    pthread_t allocator = start(stop_in_malloc, 0);
    OK(sem_wait(&answers));
    REPEAT(EACH) OK(sem_post(&proceed));
    settle();
    REPEAT(2) set_stopped(staying, EACH, i == 0);
    set_stopped(&allocator, 1, 0);
    OK(close(ends[1]));
    join(allocator);
    REPEAT(EACH) join(ending[i]), join(staying[i]);
}
