// Waits that only a C program under fiberize has. `runtime_bench` compiles this file and runs it
// with and without fiberize. Usage and output are those of the harness: waits LOAD COUNT.
#define _GNU_SOURCE
#include <netinet/in.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

#define CHECK(condition) ((condition) ? (void)0 : (perror(#condition), exit(1)))

enum { ACCEPTORS = 1000, WARM_UP_ROUNDS = 100 };

static long rounds;

static long long now_ns(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec * 1000000000LL + time.tv_nsec;
}

static void measure(void (*round)(void)) {
    for (int i = 0; i < WARM_UP_ROUNDS; i++) round();
    long long wall = now_ns(CLOCK_MONOTONIC), cpu = now_ns(CLOCK_PROCESS_CPUTIME_ID);
    for (long i = 0; i < rounds; i++) round();
    printf("{\"operations\":%ld,\"wall_ns\":%lld,\"cpu_ns\":%lld,", rounds,
           now_ns(CLOCK_MONOTONIC) - wall, now_ns(CLOCK_PROCESS_CPUTIME_ID) - cpu);
    printf("\"memory_bytes\":0,\"peak_bytes\":0}\n");
}

static pthread_t start(void *(*body)(void *)) {
    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, body, NULL) == 0);
    return thread;
}

static struct { sem_t request, response; } *shared;

static void exchange(void) {
    CHECK(sem_post(&shared->request) == 0 && sem_wait(&shared->response) == 0);
}

static void *request(void *unused) {
    measure(exchange);
    return unused;
}

static void *respond(void *unused) {
    for (long i = 0; i < WARM_UP_ROUNDS + rounds; i++)
        CHECK(sem_wait(&shared->request) == 0 && sem_post(&shared->response) == 0);
    return unused;
}

// Both sides wait in a second thread, because the main thread never becomes a fiber.
static void between_processes(void) {
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    CHECK(shared != MAP_FAILED);
    CHECK(sem_init(&shared->request, 1, 0) == 0 && sem_init(&shared->response, 1, 0) == 0);
    pid_t child = fork();
    CHECK(child >= 0);
    if (child == 0) prctl(PR_SET_PDEATHSIG, SIGKILL);
    pthread_join(start(child == 0 ? respond : request), NULL);
}

static int listener;
static struct sockaddr_in address = {.sin_family = AF_INET};

static void *serve(void *unused) {
    for (int connection; (connection = accept(listener, NULL, NULL)) >= 0;) close(connection);
    return unused;
}

static void connect_once(void) {
    int connection = socket(AF_INET, SOCK_STREAM, 0);
    char byte;
    CHECK(connect(connection, (struct sockaddr *)&address, sizeof address) == 0);
    CHECK(read(connection, &byte, 1) == 0);
    close(connection);
}

static void many_acceptors(void) {
    // The kernel reserves a descriptor for each thread in accept.
    struct rlimit limit;
    CHECK(getrlimit(RLIMIT_NOFILE, &limit) == 0);
    limit.rlim_cur = limit.rlim_max;
    setrlimit(RLIMIT_NOFILE, &limit);
    socklen_t length = sizeof address;
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    listener = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(bind(listener, (struct sockaddr *)&address, length) == 0 && listen(listener, 128) == 0);
    CHECK(getsockname(listener, (struct sockaddr *)&address, &length) == 0);
    for (int i = 0; i < ACCEPTORS; i++) start(serve);
    // Until all of them wait.
    usleep(100000);
    measure(connect_once);
}

int main(int count, char **arguments) {
    CHECK(count == 3 && (rounds = atol(arguments[2])) > 0);
    if (strcmp(arguments[1], "between-processes") == 0) between_processes();
    else if (strcmp(arguments[1], "many-acceptors") == 0) many_acceptors();
    else return 3;
}
