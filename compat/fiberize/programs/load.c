/* HTTP load for benchmark.py: one request at a time on each connection, with sysbench's output.
 * Unlike wrk, it starts its clock when the server has served every connection once. */
#include <arpa/inet.h>
#include <err.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <time.h>

enum { BUCKETS_PER_SECOND = 10000, BUCKETS = 60 * BUCKETS_PER_SECOND };
static long latencies[BUCKETS];
struct connection { int fd; double sent; };

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void request(struct connection *to) {
    static const char text[] = "GET /index.html HTTP/1.1\r\nHost: x\r\n\r\n";
    to->sent = now();
    if (send(to->fd, text, sizeof text - 1, 0) < 0) err(1, "send");
}

/* Every reply is one small packet that ends with "ok". */
static void receive(struct connection *from) {
    char reply[1024];
    long bytes = recv(from->fd, reply, sizeof reply, 0);
    if (bytes <= 0 || reply[bytes - 1] != 'k') errx(1, "bad reply of %ld bytes", bytes);
}

static void record(struct connection *one) {
    long bucket = (now() - one->sent) * BUCKETS_PER_SECOND;
    latencies[bucket < BUCKETS ? bucket : BUCKETS - 1]++;
}

int main(int argc, char **argv) {
    if (argc != 4) errx(2, "usage: load PORT CONNECTIONS SECONDS");
    struct sockaddr_in address = {AF_INET, htons(atoi(argv[1])), {htonl(INADDR_LOOPBACK)}};
    int open = atoi(argv[2]), epoll = epoll_create1(0);
    struct connection *all = calloc(open, sizeof *all);
    for (int i = 0; i < open; i++) {
        all[i].fd = socket(AF_INET, SOCK_STREAM, 0);
        if (connect(all[i].fd, (void *)&address, sizeof address)) err(1, "connect");
        epoll_ctl(epoll, EPOLL_CTL_ADD, all[i].fd, &(struct epoll_event){EPOLLIN, {&all[i]}});
        request(&all[i]);
    }
    for (int i = 0; i < open; i++) receive(&all[i]);
    dprintf(1, "Threads started!\n");
    double start = now(), end = start + atof(argv[3]);
    long replies = 0, bucket = 0;
    for (int i = 0; i < open; i++) request(&all[i]);
    while (open) {
        struct epoll_event events[256];
        for (int i = 0, ready = epoll_wait(epoll, events, 256, -1); i < ready; i++, replies++) {
            receive(events[i].data.ptr);
            record(events[i].data.ptr);
            if (now() < end) request(events[i].data.ptr);
            else open--;
        }
    }
    for (long seen = 0; seen < replies * 0.99;) seen += latencies[bucket++];
    printf("queries: %ld (%.0f per sec.)\n", replies, replies / (now() - start));
    printf("99th percentile: %.1f\n", bucket * 1000.0 / BUCKETS_PER_SECOND);
}
