/* What behind.c and behind.go run: a task that keeps its worker, and one that waits behind it. */
#include <stdatomic.h>
#include <stdio.h>
#include <time.h>
#include <unistd.h>

static _Atomic double hog_start_ms;
static atomic_int is_released;
static int ends[2];

static double now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1e3 + now.tv_nsec / 1e6;
}

static void prepare(void) {
    hog_start_ms = is_released = 0;
    if (!ends[0] && pipe(ends)) _exit(1);
}

/* Computes, or blocks in stdio, until `release`. */
static void hog(int computes) {
    static FILE *input;
    if (!input) input = fdopen(ends[0], "r");
    hog_start_ms = now_ms();
    while (computes && !is_released) {}
    fgetc(input);
}

static int has_started(void) { return hog_start_ms != 0; }

/* Prints how long the hog has kept the worker. */
static void release(void) {
    printf("%f\n", now_ms() - hog_start_ms);
    fflush(stdout);
    is_released = 1;
    if (write(ends[1], "x", 1) != 1) _exit(1);
}
