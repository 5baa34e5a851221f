/* Threads that would keep their worker from the others. */
#include "scenario.h"

ROUTINE(spin) {
    double sum = 0;
    long rounds = 0;
    mask(SIG_BLOCK, SIGUSR1);
    for (count++; count < 6; rounds++, sum += 0.5) {
        long *volatile memory = malloc(8 + rounds % 2000);
        *memory = rounds;
        free(memory);
    }
    usleep(1);
    assert(sum * 2 == rounds && is_blocked(SIGUSR1) && !is_blocked(SIGUSR2));
    return argument;
}

SCENARIO(spinning_threads_let_each_other_run) {
    pthread_t all[6];
    REPEAT(6) all[i] = start(spin, i);
    REPEAT(6) assert(join(all[i]) == i);
}

ROUTINE(get_character) { count++; return (void *)(long)fgetc(argument); }

SCENARIO(threads_that_block_in_stdio_let_each_other_run) {
    pthread_t all[20];
    FILE *stream = fdopen(ends[0], "r");
    REPEAT(20) all[i] = start(get_character, (long)stream);
    while (count < 20) usleep(1000);
    REPEAT(20) assert(write(ends[1], "x", 1) == 1);
    REPEAT(20) assert(join(all[i]) == 'x');
}

static char large[1 << 20];
ROUTINE(print_much) { return (void *)write(1, large, sizeof large); }

ROUTINE(drain) {
    char buffer[4096];
    for (long left = sizeof large; left;) left -= read(ends[0], buffer, sizeof buffer);
    return NULL;
}

SCENARIO(stalled_standard_output_is_written_whole) {
    dup2(ends[1], 1);
    pthread_t printer = start(print_much, 0), reader = start(drain, 0);
    assert(join(printer) == sizeof large && !join(reader));
}

static pthread_once_t once = PTHREAD_ONCE_INIT;
static pthread_barrier_t barrier;
static void initialise(void) { settle(); count++; }

ROUTINE(meet) {
    OK(pthread_once(&once, initialise) || count != 1);
    return (void *)(long)pthread_barrier_wait(&barrier);
}

SCENARIO(once_and_barrier_release_all) {
    pthread_t all[8];
    long sum = 0;
    OK(pthread_barrier_init(&barrier, NULL, 8));
    REPEAT(8) all[i] = start(meet, 0);
    REPEAT(8) sum += join(all[i]);
    assert(sum == PTHREAD_BARRIER_SERIAL_THREAD);
}
