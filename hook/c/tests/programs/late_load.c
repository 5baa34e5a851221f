/* Loads the library after libc, where its hooks have no effect. */
#include "check.h"
#include <dlfcn.h>

int main(void) {
    void *library = dlopen("libsquall.so.0", RTLD_NOW);
    CHECK(library);
    int (*create)(squall_scheduler **, size_t, unsigned);
    void *symbol = dlsym(library, "squall_scheduler_new");
    memcpy(&create, &symbol, sizeof create);
    squall_scheduler *scheduler;
    EQUAL(create(&scheduler, 1, 0), ENOTSUP);
    OK(dlclose(library));
}
