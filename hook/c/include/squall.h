/* Squall: blocking C and C++ code on fibers. Link with `pkg-config --libs squall`; see squall(7).
 *
 * A function that returns int returns 0 or an error number. A wait suspends a fiber, and blocks a
 * plain thread. A null scheduler is the calling fiber's, or else the default one.
 *
 * SPDX-License-Identifier: MIT OR Apache-2.0 */
#ifndef SQUALL_H
#define SQUALL_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define SQUALL_VERSION "0.1.0"
const char *squall_version(void);

/* Durations are nanoseconds. A negative one counts as 0. */
#define SQUALL_MILLISECOND INT64_C(1000000)
#define SQUALL_SECOND INT64_C(1000000000)
#define SQUALL_FOREVER INT64_MAX

typedef struct squall_fiber squall_fiber;
typedef struct squall_group squall_group;
typedef struct squall_channel squall_channel;
typedef struct squall_scheduler squall_scheduler;
typedef struct squall_timer squall_timer;

/* Fibers: squall_spawn(3). Join or detach each handle once. A null `fiber` spawns detached. */

typedef struct squall_options {
    squall_scheduler *scheduler;
    const char *name;   /* copied; may be null */
    size_t stack_bytes; /* 0: 256 KiB */
    size_t worker;      /* the index of its worker, if pinned */
    bool pinned;
} squall_options;

int squall_spawn(squall_fiber **fiber, const squall_options *options, void *(*function)(void *),
                 void *argument);
int squall_join(squall_fiber *fiber, void **result);
int squall_wait(squall_fiber *fiber, int64_t timeout_ns);
void squall_detach(squall_fiber *fiber);
uint64_t squall_id(const squall_fiber *fiber);
uint64_t squall_current_id(void);

/* Letting other fibers run: squall_yield(3). */

void squall_yield(void);
int squall_sleep(int64_t duration_ns);
int squall_run_blocking(int (*function)(void *), void *argument);

/* Cancellation and deadlines: squall_cancel(3). Waits fail with ECANCELED or ETIMEDOUT. */

int squall_cancel(squall_fiber *fiber);
int squall_interrupted(void);
int squall_with_deadline(int64_t timeout_ns, int (*function)(void *), void *argument);
int squall_shield(int (*function)(void *), void *argument);

/* Fibers that end as one: squall_group_open(3). The first error cancels the others. */

typedef struct squall_group_options {
    size_t limit;       /* of members that run at a time; 0: none */
    int64_t timeout_ns; /* for all members together; 0: none */
    bool collect;       /* keeps the members that succeed for squall_group_next */
} squall_group_options;

int squall_group_open(squall_group **group, const squall_group_options *options);
int squall_group_spawn(squall_group *group, const squall_options *options, int (*function)(void *),
                       void *argument, void (*release)(void *));
int squall_group_next(squall_group *group, void **argument, int64_t timeout_ns);
int squall_group_cancel(squall_group *group);
int squall_group_close(squall_group *group);
int squall_first_ok(const squall_group_options *options, int (*function)(void *),
                    void *const *arguments, size_t count, size_t *winner);

/* Channels of pointers: squall_channel_new(3). EPIPE means closed. */

#define SQUALL_UNBOUNDED SIZE_MAX

typedef struct squall_case {
    squall_channel *channel; /* null disables the case */
    void *value;             /* to send, or received */
    bool send;
} squall_case;

int squall_channel_new(squall_channel **channel, size_t capacity);
int squall_channel_close(squall_channel *channel);
void squall_channel_free(squall_channel *channel);
int squall_send(squall_channel *channel, void *value, int64_t timeout_ns);
int squall_receive(squall_channel *channel, void **value, int64_t timeout_ns);
int squall_select(squall_case *cases, size_t count, size_t *chosen, int64_t timeout_ns);

/* Schedulers: squall_scheduler_new(3). 0 workers means one per CPU. */

#define SQUALL_USE_CALLER 1u

int squall_set_workers(size_t workers);
void squall_set_spare_threads(size_t threads_max);
size_t squall_metrics(char *page, size_t capacity);
int squall_scheduler_new(squall_scheduler **scheduler, size_t workers, unsigned flags);
squall_scheduler *squall_scheduler_current(void);
int squall_scheduler_cancel(squall_scheduler *scheduler);
int squall_scheduler_stop(squall_scheduler *scheduler);
int squall_scheduler_free(squall_scheduler *scheduler);

/* One-shot callbacks for descriptors: squall_add_event(3). `release`, if any, runs last. */

#define SQUALL_READ 1u
#define SQUALL_WRITE 2u

int squall_add_event(squall_scheduler *scheduler, int fd, unsigned events, void (*callback)(void *),
                     void *argument, void (*release)(void *));
int squall_del_event(squall_scheduler *scheduler, int fd, unsigned events);
int squall_cancel_event(squall_scheduler *scheduler, int fd, unsigned events);

/* Timers: squall_add_timer(3). A period of 0 means one call. Detach each handle once. */

int squall_add_timer(squall_timer **timer, squall_scheduler *scheduler, int64_t delay_ns,
                     int64_t period_ns, void (*callback)(void *), void *argument,
                     void (*release)(void *));
int squall_timer_reset(squall_timer *timer, int64_t delay_ns, int64_t period_ns);
int squall_timer_cancel(squall_timer *timer);
void squall_timer_detach(squall_timer *timer);

#ifdef __cplusplus
}
#endif
#endif
