/* What the test programs share. Each prints a scenario's name, runs it, and exits on a failure. */
#include <errno.h>
#include <squall.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define EQUAL(actual, expected) equal((intptr_t)(actual), (intptr_t)(expected), #actual, __LINE__)
#define OK(call) EQUAL(call, 0)
#define CHECK(condition) EQUAL(!!(condition), 1)
#define RUN(scenario) (fputs(#scenario "\n", stderr), scenario())
#define VALUE(number) ((void *)(intptr_t)(number))
#define HOUR (3600 * SQUALL_SECOND)

static inline void equal(intptr_t actual, intptr_t expected, const char *text, int line) {
    if (actual == expected) return;
    fprintf(stderr, "line %d: %s is %ld, not %ld\n", line, text, (long)actual, (long)expected);
    _exit(1);
}

static inline squall_fiber *spawn(void *(*function)(void *), void *argument) {
    squall_fiber *fiber;
    OK(squall_spawn(&fiber, NULL, function, argument));
    return fiber;
}

static inline intptr_t join(squall_fiber *fiber) {
    void *result;
    OK(squall_join(fiber, &result));
    return (intptr_t)result;
}

static inline squall_channel *new_channel(size_t capacity) {
    squall_channel *channel;
    OK(squall_channel_new(&channel, capacity));
    return channel;
}

static inline intptr_t receive(squall_channel *channel) {
    void *value;
    OK(squall_receive(channel, &value, SQUALL_FOREVER));
    return (intptr_t)value;
}

static inline void *sleep_forever(void *unused) { return VALUE(squall_sleep(SQUALL_FOREVER)); }
