/* Where pthread_exit and cancellation stop unwinding a fiber. Called by thread.rs.
 * This is C because sigsetjmp returns twice. */
#undef __EXCEPTIONS /* With it, pthread.h hides the functions below. */
#include <pthread.h>

/* Stores the routine's result, unless the routine is unwound. */
void fiberize_run_routine(void *(*routine)(void *), void *argument, void **result) {
    __pthread_unwind_buf_t buffer;
    if (!__sigsetjmp_cancel(buffer.__cancel_jmp_buf, 0)) {
        __pthread_register_cancel(&buffer);
        *result = routine(argument);
    }
    __pthread_unregister_cancel(&buffer);
}
