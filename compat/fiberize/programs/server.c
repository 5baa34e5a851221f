/* A server with a thread for each connection, for benchmark.py. It takes one read for a request. */
#include <arpa/inet.h>
#include <err.h>
#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

static void *serve(void *argument) {
    static const char reply[] = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
    char request[512];
    int fd = (long)argument;
    while (recv(fd, request, sizeof request, 0) > 0)
        send(fd, reply, sizeof reply - 1, MSG_NOSIGNAL);
    close(fd);
    return NULL;
}

int main(int argc, char **argv) {
    if (argc != 2) errx(2, "usage: server PORT");
    struct sockaddr_in address = {AF_INET, htons(atoi(argv[1])), {htonl(INADDR_LOOPBACK)}};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    if (bind(listener, (void *)&address, sizeof address) || listen(listener, 16384)) err(1, "bind");
    for (;;) {
        pthread_t thread;
        long fd = accept(listener, NULL, NULL);
        if (fd < 0 || pthread_create(&thread, NULL, serve, (void *)fd)) err(1, "connection");
        pthread_detach(thread);
    }
}
