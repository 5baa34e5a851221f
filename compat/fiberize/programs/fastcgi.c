/* A FastCGI server has its listener on descriptor 0. Each of its threads accepts there, and answers
 * with the query after a wait. */
#include <fcgiapp.h>
#include <pthread.h>
#include <unistd.h>

static void *serve(void *unused) {
    FCGX_Request request;
    FCGX_InitRequest(&request, 0, 0);
    while (FCGX_Accept_r(&request) >= 0) {
        usleep(1000);
        const char *query = FCGX_GetParam("QUERY_STRING", request.envp);
        FCGX_FPrintF(request.out, "Content-Type: text/plain\r\n\r\n%s", query ? query : "");
        FCGX_Finish_r(&request);
    }
    return unused;
}

int main(int count, char **words) {
    if (count != 2 || FCGX_Init() != 0) return 2;
    if (dup2(FCGX_OpenSocket(words[1], 128), 0) != 0) return 1;
    pthread_t thread;
    for (int index = 0; index < 16; index++) pthread_create(&thread, NULL, serve, NULL);
    pthread_join(thread, NULL);
}
