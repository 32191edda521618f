/* Runs a command whose fsync and fdatasync calls can be delayed, in whatever language it is written.
 *
 *   slow_syncs CONTROL_FILE COMMAND...
 *
 * The control file holds two 64-bit numbers: the delay in microseconds, which the benchmark sets,
 * and the count of the syncs that were delayed. A seccomp filter hands each sync to a child process,
 * which waits and then lets the kernel execute it. The command keeps this process's id, and the
 * child dies with it. This needs Linux 5.5 or later, but no privileges. */
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { CONCURRENT_SYNCS_MAX = 4 };

static struct {
    _Atomic uint64_t delay_us, delayed_syncs;
} *control;
static int listener;

static void fail(const char *what) {
    perror(what);
    exit(1);
}

static int intercept_syncs(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1UL, 0UL, 0UL, 0UL)) {
        return -1;
    }
    /* Without the second flag, older kernels slow down the whole process against speculation. */
    unsigned flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    return (int)syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
}

static void *delay_syncs(void *unused) {
    for (;;) {
        struct seccomp_notif sync = {0};
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &sync)) {
            if (errno != EINTR && errno != ENOENT) {
                fail("slow_syncs: receive");
            }
            continue;
        }
        uint64_t delay_us = control->delay_us;
        if (delay_us) {
            control->delayed_syncs++;
            usleep((useconds_t)delay_us);
        }
        struct seccomp_notif_resp resume = {.id = sync.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
        ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &resume); /* it fails if the caller has died */
    }
    return unused;
}

static void supervise(pid_t parent) {
    if (prctl(PR_SET_PDEATHSIG, SIGKILL) || getppid() != parent) {
        exit(1);
    }
    for (int i = 1; i < CONCURRENT_SYNCS_MAX; i++) {
        pthread_t thread;
        if ((errno = pthread_create(&thread, NULL, delay_syncs, NULL))) {
            fail("slow_syncs: thread");
        }
    }
    delay_syncs(NULL);
}

int main(int argc, char **argv) {
    if (argc < 3) {
        fputs("usage: slow_syncs CONTROL_FILE COMMAND...\n", stderr);
        return 2;
    }
    int file = open(argv[1], O_RDWR | O_CLOEXEC);
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (file < 0 || control == MAP_FAILED) {
        fail(argv[1]);
    }
    if ((listener = intercept_syncs()) < 0) {
        fail("slow_syncs: seccomp");
    }
    pid_t parent = getpid(), child = fork();
    if (child < 0) {
        fail("slow_syncs: fork");
    }
    if (!child) {
        supervise(parent);
    }
    execvp(argv[2], argv + 2); /* this closes the listener */
    fail(argv[2]);
}
