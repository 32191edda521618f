/* The dialog with Gorilla. Its requests are templates in the environment, LOAD_ACQUIRE and
 * LOAD_RELEASE, which tests/support/costs/requests.py defines. Their placeholders:
 *
 *   $l  the lock's number      $i  the hold's instance      $r  12 random characters
 *   $t  the lock's token       $s  the client's slot        $n  the next number of the slot */
#include "load.h"

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

enum { OPENING, ACQUIRING, RELEASING };
enum { INSTANCE_CHARS = 10, SLOT_CHARS = 24, RANDOM_CHARS = 12, REQUEST_MAX = 4096 };

/* Hexadecimal digits from a xorshift generator: a system call for each key would slow the load. */
static char *put_random(char *into, int count) {
    static uint64_t state;
    if (!state && getrandom(&state, sizeof state, 0) < 0) {
        perror("getrandom");
        exit(1);
    }
    for (int i = 0; i < count; i++) {
        if (i % 16 == 0) {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
        }
        *into++ = "0123456789abcdef"[state >> 4 * (i % 16) & 15];
    }
    return into;
}

static char *put_value(struct client *client, char name, char *into) {
    switch (name) {
    case 'l':
        return into + sprintf(into, "%d", is_contended ? 0 : client->number);
    case 't':
        return stpcpy(into, client->held);
    case 'i':
        return mempcpy(into, client->session, INSTANCE_CHARS);
    case 's':
        return mempcpy(into, client->session + INSTANCE_CHARS, SLOT_CHARS);
    case 'n':
        return into + sprintf(into, "%d", ++client->xid);
    default:
        return put_random(into, RANDOM_CHARS);
    }
}

static void send_template(struct client *client, const char *variable) {
    char request[REQUEST_MAX + TEXT_MAX], *end = request;
    const char *rest = getenv(variable);
    if (!*client->session) {
        put_random(client->session, INSTANCE_CHARS + SLOT_CHARS);
    }
    while (rest && *rest) {
        size_t size = strcspn(rest, "$");
        if ((size_t)(end - request) + size > REQUEST_MAX) {
            break;
        }
        end = mempcpy(end, rest, size);
        rest += size;
        if (*rest) {
            end = put_value(client, rest[1], end);
            rest += rest[1] ? 2 : 1;
        }
    }
    if (!rest || *rest) {
        fprintf(stderr, "load: %s is missing or too long\n", variable);
        exit(2);
    }
    send_all(client, request, (size_t)(end - request));
}

/* Returns the status of the response when it is complete, with its end marked; 0 before. */
static int read_status(struct client *client) {
    client->in[client->have < BUFFER_MAX ? client->have : BUFFER_MAX - 1] = 0;
    char *text = (char *)client->in, *head = strstr(text, "\r\n\r\n");
    if (!head) {
        return 0;
    }
    char *length = strcasestr(text, "\r\nContent-Length: ");
    size_t body = length && length < head ? strtoul(length + 18, NULL, 10) : 0;
    if (client->have < (size_t)(head + 4 - text) + body) {
        return 0;
    }
    client->have = 0;
    return client->status = atoi(text + 9);
}

/* Copies the text value of a field of the response; returns whether there is one. */
static int copy_field(struct client *client, const char *field, char *into, size_t room) {
    const char *at = strstr((const char *)client->in, field);
    if (!at) {
        return 0;
    }
    at += strlen(field);
    size_t size = strcspn(at, "\"");
    if (size >= room) {
        return 0;
    }
    memcpy(into, at, size);
    into[size] = 0;
    return 1;
}

static void acquire(struct client *client) {
    client->step = ACQUIRING;
    send_template(client, "LOAD_ACQUIRE");
}

static void open_connection(struct client *client) {
    static const char request[] = "GET /_health HTTP/1.1\r\nHost: x\r\n\r\n";
    client->step = OPENING;
    send_all(client, request, sizeof request - 1);
}

static enum progress hear(struct client *client) {
    int status = read_status(client);
    if (!status) {
        return GOES_ON;
    }
    if (client->step == OPENING) {
        return OPENED;
    }
    if (client->step == RELEASING && status == 204) {
        return CYCLE_DONE;
    }
    if (status == 200 && copy_field(client, "\"token\":\"", client->held, TEXT_MAX)) {
        client->step = RELEASING;
        send_template(client, "LOAD_RELEASE");
        put_random(client->session, INSTANCE_CHARS); /* the next hold has a new owner */
        return GOES_ON;
    }
    if (!copy_field(client, "\"code\":\"", client->refusal, CODE_MAX)) {
        snprintf(client->refusal, CODE_MAX, "%d", status);
    }
    if (!strcmp(client->refusal, "wait_timeout")) {
        acquire(client); /* the next long poll */
        return GOES_ON;
    }
    return FAILED;
}

const struct dialog gorilla = {"gorilla", open_connection, acquire, hear, NULL};
