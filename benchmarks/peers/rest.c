/* How Gorilla and the JSON gateway of etcd are asked for a lock. */
#include "load.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

char authorization[TEXT_MAX];

enum { OPENING, ACQUIRING, RELEASING };

static void ask(struct client *client, const char *method, const char *path, const char *body) {
    char request[2 * BUFFER_MAX];
    int size = snprintf(request, sizeof request,
                        "%s %s HTTP/1.1\r\nHost: x\r\n%sContent-Type: application/json\r\n"
                        "Content-Length: %zu\r\n\r\n%s",
                        method, path, authorization, strlen(body), body);
    send_all(client, request, (size_t)size);
}

/* Returns the status of the answer when it is whole, with its end marked; 0 before. */
static int answered(struct client *client) {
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

/* Copies the text value of a field of the answer. */
static int take(struct client *client, const char *field, char *into) {
    const char *at = strstr((const char *)client->in, field);
    if (!at) {
        return 0;
    }
    at += strlen(field);
    size_t size = strcspn(at, "\"");
    if (size >= TEXT_MAX) {
        return 0;
    }
    memcpy(into, at, size);
    into[size] = 0;
    return 1;
}

static void acquire_from_gorilla(struct client *client) {
    char path[TEXT_MAX], body[TEXT_MAX];
    snprintf(path, sizeof path, "/api/v1/locks/bench-%d", is_contended ? 0 : client->number);
    snprintf(body, sizeof body, "{\"owner\":\"o%d\",\"timeout\":60%s}", client->number,
             is_contended ? ",\"wait\":60" : "");
    client->step = ACQUIRING;
    ask(client, "POST", path, body);
}

static void open_gorilla(struct client *client) {
    client->step = OPENING;
    ask(client, "GET", "/_health", "");
}

static enum progress hear_gorilla(struct client *client) {
    int status = answered(client);
    if (!status) {
        return GOES_ON;
    }
    if (client->step == OPENING) {
        return OPENED;
    }
    if (client->step == RELEASING) {
        return status == 204 ? CYCLE_DONE : FAILED;
    }
    if (status != 200 || !take(client, "\"token\":\"", client->held)) {
        return FAILED;
    }
    char path[2 * TEXT_MAX];
    snprintf(path, sizeof path, "/api/v1/locks/bench-%d/%s", is_contended ? 0 : client->number,
             client->held);
    client->step = RELEASING;
    ask(client, "DELETE", path, "");
    return GOES_ON;
}

const struct dialog gorilla = {"gorilla", open_gorilla, acquire_from_gorilla, hear_gorilla, NULL};

/* The name of a lock in base64: six digits make eight characters, without padding. */
static void encode(int number, char *into) {
    static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    char name[16];
    snprintf(name, sizeof name, "%06d", number % 1000000);
    for (int i = 0; i < 6; i += 3) {
        unsigned bits = (unsigned)name[i] << 16 | (unsigned)name[i + 1] << 8 | (unsigned)name[i + 2];
        for (int shift = 18; shift >= 0; shift -= 6) {
            *into++ = digits[bits >> shift & 63];
        }
    }
    *into = 0;
}

static void open_etcd(struct client *client) {
    client->step = OPENING;
    ask(client, "POST", "/v3/lease/grant", "{\"TTL\":600}");
}

static void acquire_from_etcd(struct client *client) {
    char name[16], body[2 * TEXT_MAX];
    encode(is_contended ? 0 : client->number, name);
    snprintf(body, sizeof body, "{\"name\":\"%s\",\"lease\":\"%s\"}", name, client->session);
    client->step = ACQUIRING;
    ask(client, "POST", "/v3/lock/lock", body);
}

static enum progress hear_etcd(struct client *client) {
    int status = answered(client);
    if (!status) {
        return GOES_ON;
    }
    if (client->step == OPENING) {
        if (!take(client, "\"ID\":\"", client->session)) {
            fputs("load: etcd granted no lease\n", stderr);
            exit(1);
        }
        return OPENED;
    }
    if (client->step == RELEASING) {
        return status == 200 ? CYCLE_DONE : FAILED;
    }
    if (status != 200 || !take(client, "\"key\":\"", client->held)) {
        return FAILED;
    }
    char body[2 * TEXT_MAX];
    snprintf(body, sizeof body, "{\"key\":\"%s\"}", client->held);
    client->step = RELEASING;
    ask(client, "POST", "/v3/lock/unlock", body);
    return GOES_ON;
}

static void close_etcd(struct client *client) {
    char body[2 * TEXT_MAX];
    snprintf(body, sizeof body, "{\"ID\":\"%s\"}", client->session);
    ask(client, "POST", "/v3/lease/revoke", body);
}

const struct dialog etcd = {"etcd", open_etcd, acquire_from_etcd, hear_etcd, close_etcd};
