/* The load: clients that each acquire and release a lock, again and again.
 *
 *   load gorilla|etcd|zookeeper CLIENTS SECONDS RATE OWN|ONE PORT...
 *
 * With RATE 0 each client begins its next cycle at once. Otherwise cycles are due at that rate, and
 * their time counts from when they were due, whether or not a client was free: a service that stands
 * still is charged for all that had to wait. Prints one JSON document.
 *
 * With LOAD_PERIODS in the environment, the load lasts that many times SECONDS without a break, and
 * prints a document for each period. With LOAD_TLS, clients use TLS. gorilla.c names two more. */
#include "load.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>
#ifdef WITH_TLS
#include <openssl/ssl.h>
#endif

static const double RAMP_S = 0.25, LATE_S_MAX = 10.0;
enum { SAMPLES_MAX = 1 << 22, EVENTS_MAX = 256, REFUSALS_MAX = 16 };

int is_contended;

static double samples_s[SAMPLES_MAX];
static size_t sample_count;
static long errors, total; /* total: all completed cycles, also those of the ramp */
static struct {
    char code[CODE_MAX];
    long count;
} refusals[REFUSALS_MAX];

static double now_s(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

static void fail(const char *what) {
    perror(what);
    exit(1);
}

#ifdef WITH_TLS
/* The certificate is not checked: the nodes are ours, and handshakes are not measured. */
static void encrypt_connection(struct client *client) {
    static SSL_CTX *context;
    context = context ? context : SSL_CTX_new(TLS_client_method());
    SSL_CTX_clear_mode(context, SSL_MODE_AUTO_RETRY);
    client->tls = SSL_new(context);
    if (!SSL_set_fd(client->tls, client->fd) || SSL_connect(client->tls) != 1) {
        fail("TLS");
    }
}
#endif

/* Returns the number of bytes; 0 if what came was only for TLS. */
static size_t received(struct client *client) {
    unsigned char *into = client->in + client->have;
    size_t room = BUFFER_MAX - client->have;
    ssize_t got = client->tls ? -1 : recv(client->fd, into, room, 0);
#ifdef WITH_TLS
    if (client->tls && (got = SSL_read(client->tls, into, (int)room)) <= 0 &&
        SSL_get_error(client->tls, (int)got) == SSL_ERROR_WANT_READ) {
        return 0;
    }
#endif
    if (got <= 0) {
        fail("a connection was closed");
    }
    return (size_t)got;
}

void send_all(struct client *client, const void *data, size_t size) {
#ifdef WITH_TLS
    if (client->tls) {
        errors += SSL_write(client->tls, data, (int)size) != (int)size;
        return;
    }
#endif
    /* Requests are far smaller than what a socket takes at once. */
    if (send(client->fd, data, size, MSG_NOSIGNAL) != (ssize_t)size) {
        errors++;
    }
}

static int connected(int port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    int one = 1, fd = socket(AF_INET, SOCK_STREAM, 0);
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    if (fd < 0 || connect(fd, (struct sockaddr *)&address, sizeof address) < 0) {
        fail("connect");
    }
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    return fd;
}

static int by_size(const void *left, const void *right) {
    double a = *(const double *)left, b = *(const double *)right;
    return (a > b) - (a < b);
}

static double percentile_ms(double part) {
    return sample_count ? samples_s[(size_t)((double)(sample_count - 1) * part)] * 1e3 : 0.0;
}

/* Codes beyond REFUSALS_MAX count only as errors. */
static void count_failure(const struct client *client) {
    errors++;
    for (int i = 0; i < REFUSALS_MAX && *client->refusal; i++) {
        if (!refusals[i].count || !strcmp(refusals[i].code, client->refusal)) {
            strcpy(refusals[i].code, client->refusal);
            refusals[i].count++;
            return;
        }
    }
}

/* Prints the figures of a period, and resets them. */
static void report(double seconds) {
    qsort(samples_s, sample_count, sizeof *samples_s, by_size);
    printf("{\"count\": %zu, \"total\": %ld, \"errors\": %ld, \"seconds\": %g, \"p50_ms\": %.3f, "
           "\"p99_ms\": %.3f, \"max_ms\": %.3f, \"refusals\": {",
           sample_count, total, errors, seconds, percentile_ms(0.5), percentile_ms(0.99),
           percentile_ms(1.0));
    for (int i = 0; i < REFUSALS_MAX && refusals[i].count; i++) {
        printf("%s\"%s\": %ld", i ? ", " : "", refusals[i].code, refusals[i].count);
    }
    puts("}}");
    fflush(stdout);
    memset(refusals, 0, sizeof refusals);
    sample_count = 0;
    total = errors = 0;
}

/* When the next cycle is due; those that nobody was free for stay due. */
struct schedule {
    double next_s, ends_s, every_s;
};

static int is_due(const struct schedule *schedule, double now) {
    return now < schedule->ends_s && (schedule->every_s == 0.0 || schedule->next_s <= now);
}

static void begin(const struct dialog *dialog, struct client *client, struct schedule *schedule,
                  double now) {
    client->due_s = schedule->every_s == 0.0 ? now : schedule->next_s;
    schedule->next_s += schedule->every_s;
    dialog->begin(client);
}

static void wake_at(int timer, double at_s) {
    struct itimerspec when = {0};
    when.it_value.tv_sec = (time_t)at_s;
    when.it_value.tv_nsec = (long)((at_s - (double)(time_t)at_s) * 1e9) + 1;
    timerfd_settime(timer, TFD_TIMER_ABSTIME, &when, NULL);
}

/* Reads what has come for a client; returns how far it is. */
static enum progress heard(const struct dialog *dialog, struct client *client) {
    client->have += received(client);
    return dialog->hear(client);
}

static void run(const struct dialog *dialog, struct client *clients, int count, double seconds,
                double rate, int periods) {
    struct epoll_event events[EVENTS_MAX];
    struct client **idle = calloc((size_t)count, sizeof *idle);
    int timer = timerfd_create(CLOCK_MONOTONIC, TFD_NONBLOCK), poller = epoll_create1(0);
    int idle_count = 0, opening = count, period = 1;
    double begins_s = 0.0;
    struct schedule schedule = {0};
    struct epoll_event wanted = {.events = EPOLLIN, .data.ptr = NULL};
    epoll_ctl(poller, EPOLL_CTL_ADD, timer, &wanted);
    for (int i = 0; i < count; i++) {
        wanted.data.ptr = &clients[i];
        epoll_ctl(poller, EPOLL_CTL_ADD, clients[i].fd, &wanted);
        dialog->open(&clients[i]);
    }
    while (opening || idle_count < count || now_s() < schedule.ends_s) {
        int ready = epoll_wait(poller, events, EVENTS_MAX, 1000);
        for (int i = 0; i < ready; i++) {
            struct client *client = events[i].data.ptr;
            uint64_t expired;
            if (!client && read(timer, &expired, sizeof expired) < 0 && errno != EAGAIN) {
                fail("timer");
            }
            enum progress progress = client ? heard(dialog, client) : GOES_ON;
            if (progress == GOES_ON) {
                continue;
            }
            if (progress == OPENED) {
                client->is_open = 1;
                opening--;
            } else if (progress == FAILED) {
                count_failure(client);
            } else {
                total++;
                if (client->due_s >= begins_s && sample_count < SAMPLES_MAX) {
                    samples_s[sample_count++] = now_s() - client->due_s;
                }
            }
            idle[idle_count++] = client;
        }
        if (opening) {
            continue;
        }
        double now = now_s();
        if (begins_s == 0.0) {
            begins_s = now + RAMP_S;
            double ends_s = begins_s + periods * seconds;
            schedule = (struct schedule){now, ends_s, rate > 0.0 ? 1.0 / rate : 0.0};
        }
        for (; period < periods && now >= begins_s + period * seconds; period++) {
            report(seconds);
        }
        while (idle_count && is_due(&schedule, now)) {
            begin(dialog, idle[--idle_count], &schedule, now);
        }
        if (idle_count && now < schedule.ends_s) {
            wake_at(timer, schedule.next_s);
        }
        if (now > schedule.ends_s + LATE_S_MAX) {
            errors += count - idle_count;
            break;
        }
    }
    free(idle);
}

static void close_sessions(const struct dialog *dialog, struct client *clients, int count) {
    for (int i = 0; i < count; i++) {
        dialog->close(&clients[i]);
    }
    for (int i = 0; i < count; i++) {
        if (recv(clients[i].fd, clients[i].in, BUFFER_MAX, 0) < 0) {
            errors++;
        }
    }
}

int main(int argc, char **argv) {
    const struct dialog *dialogs[] = {&gorilla, &etcd, &zookeeper}, *dialog = NULL;
    if (argc < 7) {
        fputs("usage: load SERVICE CLIENTS SECONDS RATE OWN|ONE PORT...\n", stderr);
        return 2;
    }
    for (size_t i = 0; i < sizeof dialogs / sizeof *dialogs; i++) {
        dialog = strcmp(argv[1], dialogs[i]->name) ? dialog : dialogs[i];
    }
    int count = atoi(argv[2]);
    if (!dialog || count < 1) {
        fputs("load: no such service, or no clients\n", stderr);
        return 2;
    }
    is_contended = !strcmp(argv[5], "ONE");
    const char *periods = getenv("LOAD_PERIODS");
    struct client *clients = calloc((size_t)count, sizeof *clients);
    for (int i = 0; i < count; i++) {
        clients[i].number = i;
        clients[i].fd = connected(atoi(argv[6 + i % (argc - 6)]));
#ifdef WITH_TLS
        if (getenv("LOAD_TLS")) {
            encrypt_connection(&clients[i]);
        }
#endif
    }
    double seconds = atof(argv[3]);
    run(dialog, clients, count, seconds, atof(argv[4]), periods ? atoi(periods) : 1);
    if (dialog->close) {
        close_sessions(dialog, clients, count);
    }
    report(seconds);
    return 0;
}
