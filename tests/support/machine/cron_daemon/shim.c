/* Preloaded into a cron daemon, so that a test needs neither a minute nor root. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static time_t now_s;
static int has_slept;

__attribute__((constructor)) static void start(void) {
    now_s = atoll(getenv("CRON_DUE_S")) - 30;
    /* Jobs have the real clock. An unpacked daemon is started by a script, which passes this on. */
    if (strcmp(program_invocation_short_name, "cron") == 0) unsetenv("LD_PRELOAD");
}

/* The clock starts half a minute before the due time, and advances only in sleep(). */
time_t time(time_t *out) { return out ? (*out = now_s) : now_s; }

/* The first sleep, until the due time, returns at once. */
unsigned sleep(unsigned seconds) {
    struct timespec span = {has_slept++ ? seconds : 0, 0};
    if (nanosleep(&span, NULL) == 0) now_s += seconds;
    return 0;
}

/* A user namespace forbids this. */
int initgroups(const char *user, gid_t group) { return 0; }
