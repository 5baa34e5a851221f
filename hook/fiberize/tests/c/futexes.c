/* Every operation of futex(2), between fibers, threads and processes. */
#include "scenario.h"
#include <limits.h>
#include <linux/futex.h>
#include <stdint.h>
#include <sys/mman.h>

#define FAILS(call, error) assert((call) == -1 && errno == (error))
#define PRIVATE FUTEX_PRIVATE_FLAG
enum { WAITV = 449, WAKE2 = 454, WAIT2 = 455, REQUEUE2 = 456, PRIVATE_WORD = 2 | PRIVATE };
struct entry { uint64_t value; void *address; uint32_t flags, reserved; };

static atomic_uint first, second;
static int flags = PRIVATE;

static long futex(void *word, int command, long value, long other, void *word2, long last) {
    return syscall(SYS_futex, word, command | flags, value, other, word2, last);
}

/* Moves the waiters of a word to where they are, which counts them. */
static void await_waiters(atomic_uint *word, long wanted) {
    while (futex(word, FUTEX_REQUEUE, 0, INT_MAX, word, 0) != wanted) usleep(1000);
}

ROUTINE(waiter) {
    long result = futex(argument, FUTEX_WAIT, *(atomic_uint *)argument, 0, NULL, 0);
    return count++, (void *)result;
}

/* A stack of the program's keeps a thread a thread. */
static pthread_t start_thread(void *(*routine)(void *), void *argument) {
    pthread_attr_t attributes;
    pthread_t thread;
    OK(pthread_attr_init(&attributes));
    OK(pthread_attr_setstack(&attributes, valloc(1 << 20), 1 << 20));
    OK(pthread_create(&thread, &attributes, routine, argument));
    return thread;
}

static void *shared_page(void) {
    return mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
}

SCENARIO(wake_op_changes_compares_and_wakes) {
    static const struct { int old, operation, operand, comparison, compared, new, both; } rows[] = {
        {5, FUTEX_OP_SET, -1, FUTEX_OP_CMP_EQ, 5, -1, 1},
        {5, FUTEX_OP_ADD, -7, FUTEX_OP_CMP_NE, 5, -2, 0},
        {-3, FUTEX_OP_OR, 2, FUTEX_OP_CMP_LT, -2, -1, 1},
        {7, FUTEX_OP_ANDN, 2, FUTEX_OP_CMP_LE, 6, 5, 0},
        {6, FUTEX_OP_XOR, 3, FUTEX_OP_CMP_GT, -1, 5, 1},
        {0, FUTEX_OP_OR | FUTEX_OP_OPARG_SHIFT, 30, FUTEX_OP_CMP_GE, 1, 1 << 30, 0},
    };
    REPEAT(6) {
        second = rows[i].old;
        pthread_t all[] = {start(waiter, (long)&first), start(waiter, (long)&second),
                           start_thread(waiter, &second)};
        await_waiters(&first, 1), await_waiters(&second, 2);
        int change = FUTEX_OP(rows[i].operation, rows[i].operand, rows[i].comparison,
                              rows[i].compared);
        assert(futex(&first, FUTEX_WAKE_OP, 1, 2, &second, change) == 1 + 2 * rows[i].both);
        assert((int)second == rows[i].new);
        assert(futex(&second, FUTEX_WAKE, 9, 0, NULL, 0) == 2 - 2 * rows[i].both);
        OK(join(all[0]) || join(all[1]) || join(all[2]));
    }
    FAILS(futex(&first, FUTEX_WAKE_OP, 1, 1, &second, FUTEX_OP(7, 0, 0, 0)), ENOSYS);
    FAILS(futex(&first, FUTEX_WAKE_OP, 1, 1, &second, FUTEX_OP(0, 0, 9, 0)), ENOSYS);
}

SCENARIO(requeued_waiters_keep_waiting) {
    pthread_t all[5];
    REPEAT(5) all[i] = i < 3 ? start(waiter, (long)&first) : start_thread(waiter, &first);
    await_waiters(&first, 5);
    FAILS(futex(&first, FUTEX_CMP_REQUEUE, 1, 9, &second, 1), EAGAIN);
    FAILS(futex(&first, FUTEX_CMP_REQUEUE, -1, 9, &second, 0), EINVAL);
    assert(futex(&first, FUTEX_CMP_REQUEUE, 1, 3, &second, 0) == 4);
    settle();
    assert(count <= 1);
    assert(futex(&first, FUTEX_WAKE, 9, 0, NULL, 0) == 1);
    assert(futex(&second, FUTEX_WAKE, 9, 0, NULL, 0) == 3);
    REPEAT(5) OK(join(all[i]));
}

ROUTINE(timed_waiter) {
    struct timespec time = {(long)argument / 1000, (long)argument % 1000 * 1000000};
    return (void *)(long)(futex(&first, FUTEX_WAIT, 0, (long)&time, NULL, 0) ? errno : 0);
}

SCENARIO(requeued_waiter_times_out) {
    pthread_t thread = start(timed_waiter, 100);
    settle();
    futex(&first, FUTEX_REQUEUE, 0, 1, &second, 0);
    assert(join(thread) == ETIMEDOUT);
    OK(futex(&second, FUTEX_REQUEUE, 0, 1, &first, 0));
}

static void ignore(int signal) { (void)signal; }

SCENARIO(handler_ends_a_timed_wait) {
    OK(sigaction(SIGUSR1, &(struct sigaction){.sa_handler = ignore, .sa_flags = SA_RESTART}, NULL));
    for (flags = 0; flags <= PRIVATE; flags += PRIVATE) {
        pthread_t thread = start(timed_waiter, 100000);
        await_waiters(&first, 1);
        OK(pthread_kill(thread, SIGUSR1));
        assert(join(thread) == EINTR);
    }
}

ROUTINE(make_mistakes) {
    void *forbidden = mmap(NULL, 4096, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    void *constant = mmap(NULL, 4096, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    FAILS(futex(forbidden, FUTEX_WAIT, 0, 0, NULL, 0), EFAULT);
    FAILS(futex(&first, FUTEX_WAIT, 0, (long)forbidden, NULL, 0), EFAULT);
    FAILS(futex(forbidden, FUTEX_CMP_REQUEUE, 1, 1, &first, 0), EFAULT);
    FAILS(futex(&first, FUTEX_WAKE_OP, 1, 1, constant, 0), EFAULT);
    FAILS(futex(constant, FUTEX_LOCK_PI, 0, 0, NULL, 0), EFAULT);
    FAILS(futex(&first, FUTEX_REQUEUE, 1, 1, (char *)&second + 1, 0), EINVAL);
    FAILS(futex(&first, FUTEX_WAKE | FUTEX_CLOCK_REALTIME, 1, 0, NULL, 0), ENOSYS);
    return argument;
}

SCENARIO(mistakes_give_errors) { join(start(make_mistakes, 0)); }

static void lock(atomic_uint *word) {
    unsigned free = 0;
    if (!atomic_compare_exchange_strong(word, &free, gettid()))
        OK(futex(word, FUTEX_LOCK_PI, 0, 0, NULL, 0));
    assert((*word & FUTEX_TID_MASK) == (unsigned)gettid());
}

static void unlock(atomic_uint *word) {
    unsigned own = gettid();
    if (!atomic_compare_exchange_strong(word, &own, 0))
        OK(futex(word, FUTEX_UNLOCK_PI, 0, 0, NULL, 0));
}

/* The argument is a lock and its counter. */
ROUTINE(count_under_lock) {
    atomic_uint *words = argument;
    REPEAT(50) {
        lock(words);
        unsigned seen = words[1];
        if (i % 5 == 0) usleep(100);
        words[1] = seen + 1;
        unlock(words);
    }
    return NULL;
}

SCENARIO(inheritance_futex_excludes_fibers_and_threads) {
    static atomic_uint words[2];
    pthread_t all[6];
    REPEAT(6) all[i] = i < 4 ? start(count_under_lock, (long)words)
                             : start_thread(count_under_lock, words);
    REPEAT(6) join(all[i]);
    assert(words[0] == 0 && words[1] == 300);
}

SCENARIO(inheritance_futex_excludes_processes) {
    atomic_uint *words = shared_page();
    flags = 0;
    pthread_t thread = start(count_under_lock, (long)words);
    pid_t child = fork();
    count_under_lock(words);
    if (!child) _exit(0);
    OK(join(thread) || status_of(child));
    assert(words[1] == 150);
}

ROUTINE(try_foreign_lock) {
    struct timespec past = {1, 0};
    FAILS(futex(&first, FUTEX_TRYLOCK_PI, 0, 0, NULL, 0), EAGAIN);
    FAILS(futex(&first, FUTEX_LOCK_PI, 0, (long)&past, NULL, 0), ETIMEDOUT);
    FAILS(futex(&first, FUTEX_UNLOCK_PI, 0, 0, NULL, 0), EPERM);
    OK(futex(&second, FUTEX_TRYLOCK_PI, 0, 0, NULL, 0));
    FAILS(futex(&second, FUTEX_LOCK_PI, 0, 0, NULL, 0), EDEADLK);
    OK(futex(&second, FUTEX_UNLOCK_PI, 0, 0, NULL, 0) || second);
    return argument;
}

SCENARIO(inheritance_futex_knows_its_owner) {
    lock(&first);
    join(start(try_foreign_lock, 0));
    unlock(&first);
}

ROUTINE(await_with_lock) {
    OK(futex(&first, FUTEX_WAIT_REQUEUE_PI, 0, 0, &second, 0));
    assert((second & FUTEX_TID_MASK) == (unsigned)gettid());
    unlock(&second);
    return argument;
}

SCENARIO(requeue_to_inheritance_futex_locks_it) {
    pthread_t all[] = {start(await_with_lock, 0), start_thread(await_with_lock, NULL)};
    for (long reached = 0; reached < 2; usleep(1000))
        reached += futex(&first, FUTEX_CMP_REQUEUE_PI, 1, INT_MAX, &second, 0);
    OK(join(all[0]) || join(all[1]));
}

ROUTINE(take_turns) {
    atomic_uint *turn = (atomic_uint *)((long)argument & ~1);
    for (unsigned own = (long)argument & 1, seen; own < 400; own += 2) {
        while ((seen = *turn) != own) futex(turn, FUTEX_WAIT, seen, 0, NULL, 0);
        ++*turn;
        futex(turn, FUTEX_WAKE, 1, 0, NULL, 0);
    }
    return NULL;
}

SCENARIO(processes_wake_each_other) {
    long turn = (long)shared_page();
    flags = 0;
    pthread_t thread = start(take_turns, turn);
    pid_t child = fork();
    if (!child) _exit(join(start(take_turns, turn + 1)));
    OK(join(thread) || status_of(child));
}

ROUTINE(wait_for_either) {
    struct entry both[] = {{0, &first, PRIVATE_WORD, 0}, {0, &second, PRIVATE_WORD, 0}};
    return (void *)syscall(WAITV, both, 2, 0, NULL, 0);
}

ROUTINE(wait_by_successor) {
    return (void *)syscall(WAIT2, argument, 0L, 1L, PRIVATE_WORD, NULL, 0);
}

SCENARIO(successors_reach_all_waiters) {
    /* Linux before 6.7. */
    if (syscall(WAKE2, &first, 1L, 1, PRIVATE_WORD) != 0) return;
    pthread_t either = start(wait_for_either, 0);
    await_waiters(&second, 1);
    assert(futex(&second, FUTEX_WAKE, 1, 0, NULL, 0) == 1 && join(either) == 1);
    pthread_t all[] = {start(waiter, (long)&first), start(wait_by_successor, (long)&first)};
    await_waiters(&first, 2);
    struct entry both[] = {{0, &first, PRIVATE_WORD, 0}, {0, &second, PRIVATE_WORD, 0}};
    assert(syscall(REQUEUE2, both, 0, 0, 9) == 2);
    OK(syscall(WAKE2, &second, 1L, 0, PRIVATE_WORD));
    assert(syscall(WAKE2, &second, 1L, 9, PRIVATE_WORD) == 2);
    OK(join(all[0]) || join(all[1]));
}
