/* Signals, child processes and changes of user. */
#include "scenario.h"
#include <setjmp.h>
#include <spawn.h>

static _Atomic pthread_t handled_by;
static void note(int signal) { handled_by = pthread_self(); }

static void handle(int signal, int flags) {
    OK(sigaction(signal, &(struct sigaction){.sa_handler = note, .sa_flags = flags}, NULL));
}

ROUTINE(interrupted) {
    struct timespec time = {3600, 0};
    switch ((long)argument) {
    case 0: assert(read_byte(0) == (void *)-1); break;
    case 1: assert(nanosleep(&time, &time) == -1 && time.tv_sec > 0); break;
    case 2: assert(poll(NULL, 0, -1) == -1); break;
    case 3: assert(sem_wait(&proceed) == -1); break;
    case 4: assert(pause() == -1); break;
    }
    assert(errno == EINTR && handled_by == pthread_self());
    return NULL;
}

SCENARIO(handler_ends_each_wait_with_eintr) {
    handle(SIGUSR1, 0);
    REPEAT(5) {
        pthread_t thread = start(interrupted, i);
        while (settle(), pthread_tryjoin_np(thread, NULL)) OK(pthread_kill(thread, SIGUSR1));
    }
}

ROUTINE(lock_once) {
    return (void *)(long)!(pthread_mutex_lock(&mutex) || pthread_mutex_unlock(&mutex));
}

SCENARIO(handler_runs_during_waits_that_restart) {
    handle(SIGUSR1, SA_RESTART);
    OK(pthread_mutex_lock(&mutex));
    pthread_t all[] = {start(read_byte, 0), start(lock_once, 0)};
    settle();
    REPEAT(2) for (OK(pthread_kill(all[i], SIGUSR1)); handled_by != all[i];) usleep(100);
    assert(write(ends[1], "x", 1) == 1 && !pthread_mutex_unlock(&mutex));
    REPEAT(2) assert(join(all[i]) == 1);
}

SCENARIO(alarm_reaches_the_only_thread_that_accepts_it) {
    handle(SIGALRM, 0);
    pthread_t thread = start(interrupted, 0);
    mask(SIG_BLOCK, SIGALRM);
    start(await_proceed, 0);
    ualarm(20000, 200000);
    join(thread);
}

ROUTINE(take_signal) {
    sigset_t set = only((long)argument);
    OK(sem_wait(&proceed));
    return (void *)(long)sigwaitinfo(&set, NULL);
}

SCENARIO(blocked_signals_stay_pending_for_sigwait) {
    mask(SIG_BLOCK, SIGTERM);
    mask(SIG_BLOCK, SIGCHLD);
    pthread_t first = start(take_signal, SIGTERM), second = start(take_signal, SIGCHLD);
    if (!fork()) _exit(0);
    OK(pthread_kill(first, SIGTERM) || sem_post(&proceed) || sem_post(&proceed));
    assert(join(first) == SIGTERM && join(second) == SIGCHLD);
}

static sigjmp_buf landing;
static void jump(int signal) { siglongjmp(landing, 1); }

ROUTINE(leave_handler) {
    if (!sigsetjmp(landing, 1)) sem_post(&ready), read_byte(0);
    return (void *)(long)is_blocked(SIGUSR1);
}

SCENARIO(jump_from_a_handler_restores_the_mask) {
    signal(SIGUSR1, jump);
    pthread_t thread = start(leave_handler, 0);
    OK(sem_wait(&ready) || pthread_kill(thread, SIGUSR1) || join(thread));
}

static void post(int signal) { sem_post(&proceed); }
ROUTINE(consume) { for (;;) sem_wait(&proceed); }

SCENARIO(handler_posts_while_its_thread_posts) {
    signal(SIGALRM, post);
    REPEAT(50) start(consume, 0);
    settle();
    REPEAT(300) {
        ualarm(1 + i % 50, 0);
        REPEAT(20) post(0);
    }
}

ROUTINE(break_pipe) {
    mask((long)argument, SIGPIPE);
    assert(write(ends[1], "x", 1) == -1 && errno == EPIPE);
    return NULL;
}

SCENARIO(broken_pipe_kills_unless_blocked) {
    signal(SIGPIPE, SIG_DFL);
    close(ends[0]);
    pid_t child = fork();
    join(start(break_pipe, child ? SIG_BLOCK : SIG_UNBLOCK));
    assert(status_of(child) == SIGPIPE && signal(SIGPIPE, SIG_DFL) == SIG_DFL);
}

SCENARIO(stopped_process_continues) {
    int status;
    pid_t child = fork();
    if (!child) {
        pthread_t thread = start(read_byte, 0);
        kill(getpid(), SIGSTOP);
        exit(join(thread) != 1);
    }
    assert(waitpid(child, &status, WUNTRACED) == child && WIFSTOPPED(status));
    assert(write(ends[1], "x", 1) == 1);
    OK(kill(child, SIGCONT) || status_of(child));
}

static void in_child(void) { count++; }

ROUTINE(fork_and_return) {
    mask(SIG_BLOCK, SIGUSR2);
    pid_t child = fork();
    if (child) return (void *)(long)status_of(child);
    assert(count == 1 && gettid() == getpid() && is_blocked(SIGUSR2) && !is_blocked(SIGTERM));
    REPEAT(3) assert(join(start(echo, i)) == i);
    return NULL;
}

SCENARIO(forked_child_has_threads_and_the_callers_mask) {
    OK(pthread_atfork(NULL, NULL, in_child) || join(start(fork_and_return, 0)));
}

ROUTINE(start_shells) {
    char *words[] = {"sh", "-c", "kill $$", NULL};
    pid_t child = vfork();
    if (!child) {
        close(ends[0]);
        execlp("sh", "sh", "-c", "kill -$6 $$", "0", "1", "2", "3", "4", "5", "TERM", NULL);
        _exit(1);
    }
    assert(status_of(child) == SIGTERM && system(words[2]) == SIGTERM);
    OK(posix_spawnp(&child, "sh", NULL, NULL, words, environ));
    return (void *)(long)status_of(child);
}

SCENARIO(children_get_signals_and_leave_the_parents_waits_alone) {
    pthread_t reader = start(read_byte, 0);
    settle();
    assert(join(start(start_shells, 0)) == SIGTERM);
    assert(write(ends[1], "x", 1) == 1 && join(reader) == 1);
}

ROUTINE(watch_user) {
    while (!count) if (argument) sched_yield();
    return (void *)syscall(SYS_getuid);
}

ROUTINE(change_user) { return (void *)(long)setuid((long)argument); }

SCENARIO(setuid_changes_all_threads) {
    pthread_t all[] = {start(watch_user, 0), start(watch_user, 1)};
    REPEAT(10) OK(setgid(getgid()) || join(start(change_user, getuid())));
    /* Only root may, and only if its namespace has that user. */
    if (!join(start(change_user, 65534))) assert(getuid() == 65534);
    count = 1;
    REPEAT(2) assert(join(all[i]) == getuid());
}
