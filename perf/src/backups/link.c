// A slow link between two network namespaces: two TUN devices, and this process between them.
// `link.rs` compiles and starts it. It is C, because creating a device needs `ioctl`.
//
//   link NAME DELAY_NS
//
// It creates the device NAME in the caller's namespace and in a new one, which it enters, and
// prints a line. It then passes each packet to the other device after the delay.

#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/queue.h>
#include <time.h>
#include <unistd.h>

#include <linux/if_tun.h>

enum { PACKET_BYTES_MAX = 65535, NS_PER_S = 1000000000 };

struct packet {
    STAILQ_ENTRY(packet) next;
    int64_t due_ns;
    int destination;
    size_t length;
    char bytes[];
};

// All packets have the same delay, so the first is due first.
static STAILQ_HEAD(, packet) waiting = STAILQ_HEAD_INITIALIZER(waiting);

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * NS_PER_S + now.tv_nsec;
}

static int open_device(const char *name) {
    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
    snprintf(request.ifr_name, sizeof request.ifr_name, "%s", name);
    int device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (device < 0 || ioctl(device, TUNSETIFF, &request) < 0) err(1, "/dev/net/tun");
    return device;
}

static void receive(int source, int destination, int64_t delay_ns) {
    static char bytes[PACKET_BYTES_MAX];
    for (ssize_t length; (length = read(source, bytes, sizeof bytes)) > 0;) {
        struct packet *packet = malloc(sizeof *packet + length);
        if (!packet) err(1, "malloc");
        packet->due_ns = now_ns() + delay_ns;
        packet->destination = destination;
        packet->length = length;
        memcpy(packet->bytes, bytes, length);
        STAILQ_INSERT_TAIL(&waiting, packet, next);
    }
}

// Returns the time until the next packet is due.
static int64_t send_due(void) {
    for (struct packet *packet; (packet = STAILQ_FIRST(&waiting));) {
        int64_t left_ns = packet->due_ns - now_ns();
        if (left_ns > 0) return left_ns;
        // A device that is not up yet loses the packet, as a cable would.
        (void)!write(packet->destination, packet->bytes, packet->length);
        STAILQ_REMOVE_HEAD(&waiting, next);
        free(packet);
    }
    return NS_PER_S;
}

int main(int count, char **words) {
    if (count != 3) errx(2, "usage: link NAME DELAY_NS");
    int64_t delay_ns = atoll(words[2]);
    int here = open_device(words[1]);
    if (unshare(CLONE_NEWNET) < 0) err(1, "creating a network namespace");
    int there = open_device(words[1]);
    puts("ready");
    fflush(stdout);

    struct pollfd devices[] = {{.fd = here, .events = POLLIN}, {.fd = there, .events = POLLIN}};
    for (;;) {
        int64_t left_ns = send_due();
        ppoll(devices, 2, &(struct timespec){left_ns / NS_PER_S, left_ns % NS_PER_S}, NULL);
        if (devices[0].revents) receive(here, there, delay_ns);
        if (devices[1].revents) receive(there, here, delay_ns);
    }
}
