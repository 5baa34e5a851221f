/* An echo server on loopback, with a fiber for each connection: echo [PORT]
 * SIGINT or SIGTERM ends all connections, and then the program. */
#include <arpa/inet.h>
#include <err.h>
#include <errno.h>
#include <signal.h>
#include <squall.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int serve(void *fd) {
    char buffer[1024];
    ssize_t count;
    while ((count = read((intptr_t)fd, buffer, sizeof buffer)) > 0) /* suspends only this fiber */
        if (send((intptr_t)fd, buffer, count, MSG_NOSIGNAL) != count) break;
    return 0; /* An error would cancel the other connections. */
}

static void hang_up(void *fd) { close((intptr_t)fd); }

/* Cancelling this fiber also cancels the members of its group. */
static void *accept_all(void *listener) {
    squall_group *connections;
    int error = squall_group_open(&connections, &(squall_group_options){.limit = 500});
    if (error) errx(1, "squall_group_open: %s", strerror(error));
    intptr_t fd;
    while ((fd = accept((intptr_t)listener, NULL, NULL)) >= 0)
        if (squall_group_spawn(connections, NULL, serve, (void *)fd, hang_up)) close(fd);
    if (errno != ECANCELED) err(1, "accept");
    squall_group_close(connections);
    return NULL;
}

int main(int argc, char **argv) {
    sigset_t stop;
    sigemptyset(&stop);
    sigaddset(&stop, SIGINT);
    sigaddset(&stop, SIGTERM);
    sigprocmask(SIG_BLOCK, &stop, NULL); /* before the workers start, which inherit it */

    struct sockaddr_in address = {.sin_family = AF_INET,
                                  .sin_port = htons(argc > 1 ? atoi(argv[1]) : 0),
                                  .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    intptr_t listener = socket(AF_INET, SOCK_STREAM, 0);
    if (bind(listener, (struct sockaddr *)&address, length) || listen(listener, SOMAXCONN) ||
        getsockname(listener, (struct sockaddr *)&address, &length))
        err(1, "cannot listen");
    printf("127.0.0.1:%d\n", ntohs(address.sin_port));
    fflush(stdout);

    squall_fiber *server;
    int error = squall_spawn(&server, NULL, accept_all, (void *)listener), signal;
    if (error) errx(1, "squall_spawn: %s", strerror(error));
    sigwait(&stop, &signal);
    squall_cancel(server);
    return squall_join(server, NULL);
}
