/* Locks that processes share, locks that the kernel serves, and the order of waiters. */
#include "scenario.h"
#include <sys/mman.h>

enum { IDS = 600 };

static struct {
    pthread_mutex_t mutex;
    pthread_rwlock_t rwlock;
    pthread_cond_t condition;
    pthread_barrier_t barrier;
    sem_t held, done;
    int turn;
    atomic_int id_count;
    pid_t ids[2 * IDS];
} *shared;

static void share(int type, int robustness, int protocol) {
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    pthread_mutexattr_t m;
    OK(pthread_mutexattr_init(&m) || pthread_mutexattr_setpshared(&m, PTHREAD_PROCESS_SHARED));
    OK(pthread_mutexattr_settype(&m, type) || pthread_mutexattr_setrobust(&m, robustness));
    OK(pthread_mutexattr_setprotocol(&m, protocol) || pthread_mutex_init(&shared->mutex, &m));
    pthread_rwlockattr_t r;
    OK(pthread_rwlockattr_init(&r) || pthread_rwlockattr_setpshared(&r, PTHREAD_PROCESS_SHARED));
    OK(pthread_rwlock_init(&shared->rwlock, &r));
    pthread_condattr_t c;
    OK(pthread_condattr_init(&c) || pthread_condattr_setpshared(&c, PTHREAD_PROCESS_SHARED));
    OK(pthread_cond_init(&shared->condition, &c));
    pthread_barrierattr_t b;
    OK(pthread_barrierattr_init(&b) || pthread_barrierattr_setpshared(&b, PTHREAD_PROCESS_SHARED));
    OK(pthread_barrier_init(&shared->barrier, &b, 2));
    OK(sem_init(&shared->held, 1, 0) || sem_init(&shared->done, 1, 0));
}

/* The caller has no threads, so each child starts its own workers and counts its fibers from 1. */
static pid_t in_child(void *(*routine)(void *), long argument) {
    pid_t child = fork();
    if (child != 0) return child;
    /* After the failure of another process it could wait for ever, and so would the test. */
    alarm(120);
    _exit(join(start(routine, argument)));
}

static void in_two_children(void *(*first)(void *), void *(*second)(void *)) {
    pid_t children[] = {in_child(first, 0), in_child(second, 1)};
    REPEAT(2) OK(status_of(children[i]));
}

static struct timespec in_ms(long ms) {
    struct timespec time;
    OK(clock_gettime(CLOCK_REALTIME, &time));
    long ns = time.tv_nsec + ms * 1000000;
    return (struct timespec){time.tv_sec + ns / 1000000000, ns % 1000000000};
}

ROUTINE(hold_both) {
    assert(is_fiber() == is_fiberized);
    OK(pthread_mutex_lock(&mutex));
    OK(pthread_mutex_trylock(&shared->mutex) || pthread_rwlock_trywrlock(&shared->rwlock));
    assert(pthread_rwlock_rdlock(&shared->rwlock) == EDEADLK);
    OK(sem_post(&shared->held) || sem_wait(&shared->done));
    OK(pthread_mutex_unlock(&shared->mutex) || pthread_rwlock_unlock(&shared->rwlock));
    /* The private mutex still knows its owner. */
    OK(pthread_mutex_unlock(&mutex));
    return NULL;
}

ROUTINE(contend_for_both) {
    OK(sem_wait(&shared->held));
    struct timespec soon = in_ms(5);
    assert(pthread_mutex_unlock(&shared->mutex) == EPERM);
    assert(pthread_rwlock_timedrdlock(&shared->rwlock, &soon) == ETIMEDOUT);
    assert(pthread_mutex_trylock(&shared->mutex) == EBUSY);
    assert(pthread_mutex_timedlock(&shared->mutex, &soon) == ETIMEDOUT);
    assert(pthread_rwlock_timedwrlock(&shared->rwlock, &soon) == ETIMEDOUT);
    OK(sem_post(&shared->done));
    OK(pthread_mutex_lock(&shared->mutex) || pthread_rwlock_wrlock(&shared->rwlock));
    OK(pthread_mutex_unlock(&shared->mutex) || pthread_rwlock_unlock(&shared->rwlock));
    return NULL;
}

SCENARIO(first_threads_of_two_processes_are_two_owners) {
    REPEAT(8) {
        share(i & 1 ? PTHREAD_MUTEX_RECURSIVE : PTHREAD_MUTEX_ERRORCHECK,
              i & 2 ? PTHREAD_MUTEX_ROBUST : PTHREAD_MUTEX_STALLED,
              i & 4 ? PTHREAD_PRIO_INHERIT : PTHREAD_PRIO_NONE);
        in_two_children(hold_both, contend_for_both);
    }
}

ROUTINE(die_as_owner) {
    OK(pthread_mutex_lock(&shared->mutex) || sem_post(&shared->held));
    settle();
    if (argument) kill(getpid(), SIGKILL);
    return NULL;
}

ROUTINE(inherit_mutex) {
    OK(sem_wait(&shared->held));
    assert(pthread_mutex_lock(&shared->mutex) == EOWNERDEAD);
    OK(pthread_mutex_consistent(&shared->mutex) || pthread_mutex_unlock(&shared->mutex));
    return NULL;
}

SCENARIO(robust_mutex_reports_the_end_of_its_thread_or_process) {
    REPEAT(4) {
        share(PTHREAD_MUTEX_NORMAL, PTHREAD_MUTEX_ROBUST, i & 2 ? PTHREAD_PRIO_INHERIT : 0);
        pid_t owner = in_child(die_as_owner, i & 1);
        OK(status_of(in_child(inherit_mutex, 0)));
        assert(status_of(owner) == (i & 1 ? SIGKILL : 0));
    }
    pthread_t heir = start(inherit_mutex, 0);
    OK(join(start(die_as_owner, 0)) || join(heir));
}

ROUTINE(count_slowly) {
    REPEAT(50) {
        OK(pthread_mutex_lock(&shared->mutex));
        int seen = shared->turn;
        sched_yield();
        shared->turn = seen + 1;
        OK(pthread_mutex_unlock(&shared->mutex));
    }
    return NULL;
}

SCENARIO(priority_inheritance_is_kept) {
    pthread_mutexattr_t attributes;
    int protocol;
    OK(pthread_mutexattr_init(&attributes));
    OK(pthread_mutexattr_setprotocol(&attributes, PTHREAD_PRIO_INHERIT));
    OK(pthread_mutexattr_getprotocol(&attributes, &protocol));
    assert(protocol == PTHREAD_PRIO_INHERIT);
    share(0, 0, 0);
    OK(pthread_mutex_init(&shared->mutex, &attributes));
    pthread_t all[4];
    REPEAT(4) all[i] = start(count_slowly, 0);
    count_slowly(0);
    REPEAT(4) join(all[i]);
    assert(shared->turn == 250);
}

static void unlock_both(void *unused) {
    OK(pthread_mutex_unlock(&shared->mutex) || pthread_mutex_unlock(&mutex));
    count++;
}

ROUTINE(wait_with_both) {
    OK(pthread_mutex_lock(&mutex) || pthread_mutex_lock(&shared->mutex) || sem_post(&ready));
    pthread_cleanup_push(unlock_both, NULL);
    for (;;) OK(pthread_cond_wait(argument, &shared->mutex));
    pthread_cleanup_pop(0);
}

SCENARIO(cancelled_waiter_owns_its_mutexes) {
    share(PTHREAD_MUTEX_ERRORCHECK, 0, 0);
    REPEAT(2) {
        pthread_t thread = start(wait_with_both, (long)(i ? &condition : &shared->condition));
        OK(sem_wait(&ready));
        settle();
        OK(pthread_cancel(thread));
        assert(join(thread) == (long)PTHREAD_CANCELED && count == i + 1);
    }
}

static void note(int signal) { sem_post(&ready); }

ROUTINE(wait_once) {
    OK(pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, NULL));
    OK(pthread_mutex_lock(&mutex) || sem_post(&ready) || pthread_cond_wait(&condition, &mutex));
    OK(pthread_mutex_unlock(&mutex));
    return (void *)(long)count;
}

SCENARIO(condition_wait_outlasts_a_handler_and_disabled_cancellation) {
    signal(SIGUSR1, note);
    REPEAT(2) {
        pthread_t thread = start(wait_once, 0);
        OK(sem_wait(&ready) || pthread_mutex_lock(&mutex) || pthread_mutex_unlock(&mutex));
        OK(i ? pthread_cancel(thread) : pthread_kill(thread, SIGUSR1) || sem_wait(&ready));
        settle();
        assert(pthread_mutex_destroy(&mutex) == EBUSY);
        count++;
        OK(pthread_cond_signal(&condition));
        assert(join(thread) == i + 1);
    }
    OK(pthread_mutex_destroy(&mutex));
}

SCENARIO(user_changes_while_a_robust_mutex_is_held) {
    share(PTHREAD_MUTEX_ERRORCHECK, PTHREAD_MUTEX_ROBUST, 0);
    pthread_t thread = start(hold_both, 0);
    OK(sem_wait(&shared->held) || setuid(getuid()) || sem_post(&shared->done));
    join(thread);
}

/* A waiter that polls would wake in vain. */
ROUTINE(take_turns) {
    if (!argument) usleep(100000);
    REPEAT(100) {
        OK(pthread_mutex_lock(&shared->mutex));
        for (int wakes = 0; shared->turn % 2 != (long)argument; wakes++) {
            assert(wakes < 10 && !pthread_cond_wait(&shared->condition, &shared->mutex));
        }
        shared->turn++;
        OK(pthread_cond_signal(&shared->condition) || pthread_mutex_unlock(&shared->mutex));
        OK(sem_post(argument ? &shared->held : &shared->done));
        OK(sem_wait(argument ? &shared->done : &shared->held));
        pthread_barrier_wait(&shared->barrier);
    }
    return NULL;
}

SCENARIO(processes_take_turns_without_polling) {
    REPEAT(2) {
        share(i ? PTHREAD_MUTEX_RECURSIVE : PTHREAD_MUTEX_NORMAL, 0, 0);
        in_two_children(take_turns, take_turns);
        assert(shared->turn == 200);
    }
}

/* Only the kernel finds this deadlock, and only between two that wait inside it. */
ROUTINE(lock_crosswise) {
    struct flock own = {F_WRLCK, SEEK_SET, (long)argument, 1}, other = own;
    other.l_start = !argument;
    OK(fcntl(shared->turn, F_SETLKW, &own));
    pthread_barrier_wait(&shared->barrier);
    /* A wait gives a borrowed thread back. */
    settle();
    if (fcntl(shared->turn, F_SETLKW, &other)) assert(errno == EDEADLK), shared->id_count++;
    return NULL;
}

SCENARIO(file_locks_report_a_deadlock) {
    share(0, 0, 0);
    shared->turn = fileno(tmpfile());
    in_two_children(lock_crosswise, lock_crosswise);
    assert(shared->id_count == 1);
}

ROUTINE(note_id) {
    pid_t id = shared->ids[shared->id_count++] = gettid();
    OK(sem_post(&ready) || sem_wait(&proceed));
    assert(syscall(SYS_gettid) == id && !tgkill(getpid(), id, 0));
    return NULL;
}

ROUTINE(note_many_ids) {
    static pthread_t all[IDS];
    REPEAT(IDS) all[i] = start(note_id, 0);
    REPEAT(IDS) OK(sem_wait(&ready));
    pthread_barrier_wait(&shared->barrier);
    REPEAT(IDS) OK(sem_post(&proceed));
    REPEAT(IDS) join(all[i]);
    return NULL;
}

SCENARIO(thread_ids_differ_between_processes) {
    share(0, 0, 0);
    in_two_children(note_many_ids, note_many_ids);
    REPEAT(2 * IDS) for (int j = 0; j < i; j++) assert(shared->ids[i] != shared->ids[j]);
}

static pthread_rwlock_t rwlock = PTHREAD_RWLOCK_WRITER_NONRECURSIVE_INITIALIZER_NP;

ROUTINE(write_once) {
    struct timespec end = in_ms((long)argument);
    long error = argument ? pthread_rwlock_timedwrlock(&rwlock, &end)
                          : pthread_rwlock_wrlock(&rwlock);
    if (error == 0) count++, OK(pthread_rwlock_unlock(&rwlock));
    return (void *)error;
}

ROUTINE(read_once) {
    OK(pthread_rwlock_rdlock(&rwlock));
    long writes = count;
    OK(pthread_rwlock_unlock(&rwlock));
    return (void *)writes;
}

static void await_writer(void) {
    while (pthread_rwlock_tryrdlock(&rwlock) == 0) {
        OK(pthread_rwlock_unlock(&rwlock) || usleep(100));
    }
}

SCENARIO(readers_queue_behind_a_preferred_writer) {
    REPEAT(2) {
        OK(pthread_rwlock_rdlock(&rwlock));
        pthread_t writer = start(write_once, i * 100000);
        await_writer();
        pthread_t reader = start(read_once, 0);
        settle();
        OK(pthread_rwlock_unlock(&rwlock));
        assert(join(writer) == 0 && join(reader) == i + 1);
    }
    OK(pthread_rwlock_rdlock(&rwlock));
    pthread_t writer = start(write_once, 50);
    settle();
    assert(join(start(read_once, 0)) == 2 && join(writer) == ETIMEDOUT);
}

/* Releases the lock only for an instant. glibc then passes it to a waiter of the other mode. */
ROUTINE(hog) {
    do {
        OK(argument ? pthread_rwlock_wrlock(&rwlock) : pthread_rwlock_rdlock(&rwlock));
        OK(sem_post(&ready) || usleep(1000) || pthread_rwlock_unlock(&rwlock));
    } while (count == 0);
    return NULL;
}

SCENARIO(one_busy_holder_starves_no_waiter) {
    OK(pthread_rwlock_init(&rwlock, NULL));
    REPEAT(2) {
        count = 0;
        OK(sem_init(&ready, 0, 0));
        pthread_t holder = start(hog, i);
        OK(sem_wait(&ready));
        join(start(i ? read_once : write_once, 0));
        count = 1;
        join(holder);
    }
}
