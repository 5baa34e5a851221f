/* Channels and select, between fibers on several workers and the main thread. */
#include "check.h"

static void closed_channel_delivers_its_buffer(void) {
    squall_channel *channel = new_channel(2);
    EQUAL(squall_receive(channel, NULL, 0), ETIMEDOUT);
    OK(squall_send(channel, NULL, 0));
    OK(squall_send(channel, VALUE(1), 0));
    EQUAL(squall_send(channel, VALUE(2), SQUALL_MILLISECOND), ETIMEDOUT);
    OK(squall_channel_close(channel));
    EQUAL(squall_channel_close(channel), EPIPE);
    EQUAL(receive(channel), 0);
    EQUAL(squall_send(channel, VALUE(3), 0), EPIPE);
    EQUAL(receive(channel), 1);
    EQUAL(squall_receive(channel, NULL, 0), EPIPE);
    squall_channel_free(channel);
}

static void *sends(void *channel) { return VALUE(squall_send(channel, VALUE(7), SQUALL_FOREVER)); }
static void *receives(void *channel) { return VALUE(squall_receive(channel, NULL, HOUR)); }

static void *selects(void *channel) {
    return VALUE(squall_select(&(squall_case){channel, NULL, true}, 1, NULL, SQUALL_FOREVER));
}

static void cancel_and_close_end_waits(void) {
    void *(*waits[])(void *) = {sends, receives, selects};
    for (int i = 0; i < 3; i++) {
        squall_channel *channel = new_channel(0);
        squall_fiber *cancelled = spawn(waits[i], channel), *closed = spawn(waits[i], channel);
        EQUAL(squall_wait(closed, 10 * SQUALL_MILLISECOND), ETIMEDOUT);
        OK(squall_cancel(cancelled));
        EQUAL(join(cancelled), ECANCELED);
        OK(squall_channel_close(channel));
        EQUAL(join(closed), EPIPE);
        squall_channel_free(channel);
    }
}

static void *produce(void *channel) {
    int count = 0;
    while (count < 1000 && (count % 2 ? sends : selects)(channel) == NULL) count++;
    return VALUE(count);
}

static void concurrent_close_loses_no_value(void) {
    size_t capacities[] = {0, 3, SQUALL_UNBOUNDED};
    for (int round = 0; round < 60; round++) {
        squall_channel *channel = new_channel(capacities[round % 3]);
        squall_fiber *producers[4];
        int count = 0;
        for (int i = 0; i < 4; i++) producers[i] = spawn(produce, channel);
        while (receives(channel) == NULL)
            if (count++ == round) OK(squall_channel_close(channel));
        for (int i = 0; i < 4; i++) count -= join(producers[i]);
        EQUAL(count, 0);
        squall_channel_free(channel);
    }
}

static void receiver_may_free_before_the_send_returns(void) {
    for (int round = 0; round < 200; round++) {
        squall_channel *channel = new_channel(round % 2);
        squall_fiber *sender = spawn(sends, channel);
        EQUAL(receive(channel), 7);
        squall_channel_free(channel);
        OK(join(sender));
    }
}

static void select_completes_one_case(void) {
    squall_channel *in = new_channel(0), *out = new_channel(1);
    squall_case cases[] = {{.channel = NULL}, {out, VALUE(5), true}, {.channel = in}};
    size_t chosen;
    OK(squall_select(cases, 3, &chosen, 0));
    EQUAL(chosen, 1);
    EQUAL(squall_select(cases, 3, &chosen, 0), ETIMEDOUT);
    squall_fiber *sender = spawn(sends, in);
    OK(squall_select(cases, 3, &chosen, SQUALL_FOREVER));
    CHECK(chosen == 2 && cases[2].value == VALUE(7));
    OK(join(sender));
    for (size_t i = 1; i < 3; i++) {
        OK(squall_channel_close(cases[i].channel));
        EQUAL(squall_select(cases, 3, &chosen, SQUALL_FOREVER), EPIPE);
        EQUAL(chosen, i);
        cases[i].channel = NULL;
    }
    EQUAL(squall_select(cases, 3, &chosen, 0), EINVAL);
    EQUAL(receive(out), 5);
    squall_channel_free(in);
    squall_channel_free(out);
}

static void misuse_returns_errors(void) {
    squall_channel *channel;
    EQUAL(squall_channel_new(&channel, SIZE_MAX - 1), EINVAL);
    EQUAL(squall_channel_new(NULL, 0), EINVAL);
    EQUAL(sends(NULL), EINVAL);
    EQUAL(receives(NULL), EINVAL);
    EQUAL(squall_select(NULL, 0, NULL, 0), EINVAL);
    squall_channel_free(NULL);
}

int main(void) {
    OK(squall_set_workers(3));
    RUN(closed_channel_delivers_its_buffer);
    RUN(cancel_and_close_end_waits);
    RUN(concurrent_close_loses_no_value);
    RUN(receiver_may_free_before_the_send_returns);
    RUN(select_completes_one_case);
    RUN(misuse_returns_errors);
}
