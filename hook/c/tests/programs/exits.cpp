// pthread_exit runs the destructors of a closure's variables, captures and thread-locals.
#include "check.h"
#include <pthread.h>
#include <squall.hpp>

static std::string steps;

struct Step {
    char letter;
    ~Step() { steps += letter; }
};

int main() {
    squall::Fiber([capture = std::unique_ptr<Step>(new Step{'c'})] {
        thread_local Step local{'t'};
        Step variable{'v'};
        squall::shield([] { pthread_exit(nullptr); });
    }).join();
    CHECK(steps == "vct");
}
