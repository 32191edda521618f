/* One process under clocks that are slewed: cc -O2 -shared -fPIC -o shim shim.c -ldl.
 *
 * Preloaded, it lets CLOCK_MONOTONIC and CLOCK_BOOTTIME run at another rate than the machine's, as
 * the kernel does to them while NTP corrects the time of day; CLOCK_MONOTONIC_RAW stays as it is.
 * What waits until a point of time on one of them waits by the same clock. The rate is in a mapped
 * file (SLEWING_SHIM names it), whose writer may change it at any time.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#define SECOND 1000000000LL
/* Later than any of these clocks shows, and earlier than any wall clock. */
#define WALL_CLOCK (1000000000LL * SECOND)

struct rate {
    int64_t since_ns, gained_ns, ppm;
};

/* The writer fills the place that nobody reads, then names it. */
static struct shared {
    volatile int64_t current;
    struct rate rates[2];
} nowhere, *shared = &nowhere;

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("SLEWING_SHIM");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) return;
    void *mapped = mmap(NULL, sizeof *shared, PROT_READ, MAP_SHARED, file, 0);
    close(file);
    if (mapped != MAP_FAILED) shared = mapped;
}

#define REAL(name) \
    static __typeof__(&name) real; \
    if (!real) real = (__typeof__(&name))dlsym(RTLD_NEXT, #name)

static int64_t count(const struct timespec *at) { return at->tv_sec * SECOND + at->tv_nsec; }

static struct timespec spec(int64_t ns) {
    if (ns < 0) ns = 0;
    return (struct timespec){.tv_sec = ns / SECOND, .tv_nsec = ns % SECOND};
}

static int is_slewed(clockid_t id) {
    return id == CLOCK_MONOTONIC || id == CLOCK_MONOTONIC_COARSE || id == CLOCK_BOOTTIME;
}

static int real_gettime(clockid_t id, struct timespec *at) {
    REAL(clock_gettime);
    return real(id, at);
}

/* By how much the slewed clocks are ahead of the machine's now. */
static int64_t gained(void) {
    struct timespec now;
    real_gettime(CLOCK_MONOTONIC, &now);
    struct rate rate = shared->rates[shared->current & 1];
    return rate.gained_ns + (count(&now) - rate.since_ns) * rate.ppm / 1000000;
}

int clock_gettime(clockid_t id, struct timespec *at) {
    int result = real_gettime(id, at);
    if (!result && is_slewed(id)) *at = spec(count(at) + gained());
    return result;
}

/* When the machine's clock shows what a slewed one shows at this point of time. */
static struct timespec real_time(clockid_t id, const struct timespec *at) {
    struct timespec now;
    clock_gettime(id, &now);
    int64_t ppm = shared->rates[shared->current & 1].ppm;
    int64_t left = (count(at) - count(&now)) * 1000 / (1000 + ppm / 1000);
    real_gettime(id, &now);
    return spec(count(&now) + left);
}

int clock_nanosleep(clockid_t id, int flags, const struct timespec *at, struct timespec *left) {
    REAL(clock_nanosleep);
    if (!is_slewed(id) || !(flags & TIMER_ABSTIME)) return real(id, flags, at, left);
    struct timespec until = real_time(id, at);
    return real(id, flags, &until, left);
}

int sem_clockwait(sem_t *semaphore, clockid_t id, const struct timespec *at) {
    REAL(sem_clockwait);
    if (!is_slewed(id)) return real(semaphore, id, at);
    struct timespec until = real_time(id, at);
    return real(semaphore, id, &until);
}

int pthread_cond_timedwait(
    pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *at) {
    REAL(pthread_cond_timedwait);
    if (count(at) >= WALL_CLOCK) return real(condition, mutex, at);
    struct timespec until = real_time(CLOCK_MONOTONIC, at);
    return real(condition, mutex, &until);
}

int timerfd_settime(
    int file, int flags, const struct itimerspec *set, struct itimerspec *before) {
    REAL(timerfd_settime);
    struct itimerspec moved = *set;
    if (count(&set->it_value) && (flags & TFD_TIMER_ABSTIME)) {
        if (count(&set->it_value) < WALL_CLOCK)
            moved.it_value = real_time(CLOCK_BOOTTIME, &set->it_value);
    } else if (count(&set->it_value)) {
        int64_t ppm = shared->rates[shared->current & 1].ppm;
        moved.it_value = spec(count(&set->it_value) * 1000 / (1000 + ppm / 1000) + 1);
    }
    return real(file, flags, &moved, before);
}
