/* An echo server on loopback, with a fiber for each connection: echo [PORT] */
#include <arpa/inet.h>
#include <err.h>
#include <squall.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static void *serve(void *argument) {
    int fd = (int)(intptr_t)argument;
    char buffer[1024];
    ssize_t count;
    while ((count = read(fd, buffer, sizeof buffer)) > 0) /* suspends only this fiber */
        if (send(fd, buffer, count, MSG_NOSIGNAL) != count) break;
    close(fd);
    return NULL;
}

int main(int argc, char **argv) {
    struct sockaddr_in address = {.sin_family = AF_INET,
                                  .sin_port = htons(argc > 1 ? atoi(argv[1]) : 0),
                                  .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    if (bind(listener, (struct sockaddr *)&address, length) || listen(listener, SOMAXCONN) ||
        getsockname(listener, (struct sockaddr *)&address, &length))
        err(1, "cannot listen");
    printf("127.0.0.1:%d\n", ntohs(address.sin_port));
    fflush(stdout);

    for (;;) {
        int fd = accept(listener, NULL, NULL);
        if (fd < 0) err(1, "accept");
        int error = squall_spawn(NULL, NULL, serve, (void *)(intptr_t)fd);
        if (error) errx(1, "squall_spawn: %s", strerror(error));
    }
}
