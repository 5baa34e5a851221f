/* The stacks of ended threads return to the kernel, and the library's lists grow safely. */
#include "scenario.h"

enum { KIB = 1024, MIB = 1024 * KIB, KEPT_BYTES_MAX = 48 * MIB };

static pthread_barrier_t all_are_deep;

static long resident_bytes(void) {
    long pages;
    FILE *file = fopen("/proc/self/statm", "r");
    assert(fscanf(file, "%*d %ld", &pages) == 1);
    fclose(file);
    return pages * getpagesize();
}

ROUTINE(go_deep) {
    volatile char frame[(long)argument];
    for (long at = sizeof frame - 1; at >= 0; at -= KIB) frame[at] = 1;
    pthread_barrier_wait(&all_are_deep);
    return NULL;
}

static void check(int threads, long stack_bytes, long depth_bytes) {
    long limit = resident_bytes() + KEPT_BYTES_MAX;
    pthread_attr_t attributes;
    OK(pthread_attr_init(&attributes) || pthread_attr_setstacksize(&attributes, stack_bytes));
    OK(pthread_barrier_init(&all_are_deep, NULL, threads));
    pthread_t all[threads];
    REPEAT(threads) OK(pthread_create(&all[i], &attributes, go_deep, (void *)depth_bytes));
    REPEAT(threads) join(all[i]);
    for (int waits = 0; resident_bytes() > limit; waits++) {
        assert(waits < 1000);
        settle();
    }
}

SCENARIO(default_stacks) { check(50, 8 * MIB, 2 * MIB); }
SCENARIO(small_stacks) { check(500, 256 * KIB, 160 * KIB); }
SCENARIO(one_huge_stack) { check(1, 128 * MIB, 64 * MIB); }
SCENARIO(many_stacks_of_moderate_depth) { check(2000, 8 * MIB, 28 * KIB); }

static __thread int has_slow_copies;

/* Replaces libc's, so that sysmon's signal arrives while one of the library's lists doubles. */
void *memcpy(void *to, const void *from, size_t bytes) {
    if (has_slow_copies && bytes >= KIB && (bytes & (bytes - 1)) == 0)
        for (volatile long turn = 0; turn < 50000000; turn++) {}
    REPEAT(bytes) ((volatile char *)to)[i] = ((const char *)from)[i];
    return to;
}

ROUTINE(start_many) {
    pthread_t all[100];
    has_slow_copies = 1;
    REPEAT(100) all[i] = start(await_proceed, 0);
    has_slow_copies = 0;
    REPEAT(100) OK(sem_post(&proceed));
    REPEAT(100) join(all[i]);
    return NULL;
}

SCENARIO(creator_is_not_moved_under_a_lock) { join(start(start_many, 0)); }
