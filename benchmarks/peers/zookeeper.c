/* How ZooKeeper is asked for a lock, as its recipes say: a sequential node below that of the lock;
 * who has the lowest holds it, and the others watch the one before theirs. */
#include "load.h"

#include <arpa/inet.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { CONNECTING, PREPARING, CREATING, LOOKING, WATCHING, DELETING };
enum { CREATE = 1, DELETE = 2, EXISTS = 3, CHILDREN = 8, CLOSE = -11 };
enum { EPHEMERAL_SEQUENTIAL = 3, PERMISSIONS_ALL = 31, TIMEOUT_MS = 60000 };
enum { WATCH_XID = -1, NODE_EXISTS = -110, NO_NODE = -101 };
enum { HEADER = 4 + 16 }; /* length, xid, zxid, error */

struct packet {
    size_t size;
    unsigned char data[2 * TEXT_MAX];
};

static void put(struct packet *packet, int32_t value) {
    uint32_t sent = htonl((uint32_t)value);
    memcpy(packet->data + packet->size, &sent, 4);
    packet->size += 4;
}

static void put_text(struct packet *packet, const char *text) {
    size_t size = strlen(text);
    put(packet, (int32_t)size);
    memcpy(packet->data + packet->size, text, size);
    packet->size += size;
}

static int32_t number_at(const unsigned char *at) {
    uint32_t found;
    memcpy(&found, at, 4);
    return (int32_t)ntohl(found);
}

static void finish(struct client *client, struct packet *packet) {
    uint32_t size = htonl((uint32_t)(packet->size - 4));
    memcpy(packet->data, &size, 4);
    send_all(client, packet->data, packet->size);
}

static struct packet request(struct client *client, int kind, const char *path) {
    struct packet packet = {.size = 4};
    put(&packet, ++client->xid);
    put(&packet, kind);
    put_text(&packet, path);
    return packet;
}

static void name_lock(const struct client *client, char *into) {
    snprintf(into, TEXT_MAX, "/bench-%d", is_contended ? 0 : client->number);
}

static void create(struct client *client, const char *path, int flags) {
    struct packet packet = request(client, CREATE, path);
    put(&packet, 0); /* no data */
    put(&packet, 1);
    put(&packet, PERMISSIONS_ALL);
    put_text(&packet, "world");
    put_text(&packet, "anyone");
    put(&packet, flags);
    finish(client, &packet);
}

static void open_session(struct client *client) {
    struct packet packet = {.size = 4};
    put(&packet, 0);
    put(&packet, 0); /* last zxid seen */
    put(&packet, 0);
    put(&packet, TIMEOUT_MS);
    put(&packet, 0); /* a new session */
    put(&packet, 0);
    put(&packet, 16);
    memset(packet.data + packet.size, 0, 16);
    packet.size += 16;
    client->step = CONNECTING;
    finish(client, &packet);
}

static void begin(struct client *client) {
    char path[TEXT_MAX + 8];
    name_lock(client, path);
    strcat(path, "/lock-");
    client->step = CREATING;
    create(client, path, EPHEMERAL_SEQUENTIAL);
}

static void look(struct client *client) {
    char path[TEXT_MAX];
    name_lock(client, path);
    struct packet packet = request(client, CHILDREN, path);
    packet.data[packet.size++] = 0; /* no watch */
    client->step = LOOKING;
    finish(client, &packet);
}

static void release(struct client *client) {
    struct packet packet = request(client, DELETE, client->held);
    put(&packet, -1); /* any version */
    client->step = DELETING;
    finish(client, &packet);
}

/* Releases at once what is held; otherwise watches whoever is before this client. */
static void judge(struct client *client, const unsigned char *children) {
    const char *mine = strrchr(client->held, '/') + 1;
    char before[TEXT_MAX] = "";
    int count = number_at(children);
    children += 4;
    for (int i = 0; i < count; i++) {
        size_t size = (size_t)number_at(children);
        char name[TEXT_MAX];
        memcpy(name, children + 4, size);
        name[size] = 0;
        children += 4 + size;
        if (strcmp(name, mine) < 0 && strcmp(name, before) > 0) {
            strcpy(before, name);
        }
    }
    if (!*before) {
        release(client);
        return;
    }
    char path[2 * TEXT_MAX];
    name_lock(client, path);
    strcat(strcat(path, "/"), before);
    struct packet packet = request(client, EXISTS, path);
    packet.data[packet.size++] = 1; /* tell me when it goes */
    client->step = WATCHING;
    finish(client, &packet);
}

static enum progress take(struct client *client, const unsigned char *packet) {
    if (client->step == CONNECTING) {
        char path[TEXT_MAX];
        name_lock(client, path);
        client->step = PREPARING;
        create(client, path, 0);
        return GOES_ON;
    }
    int xid = number_at(packet + 4), error = number_at(packet + 16);
    if (xid == WATCH_XID) {
        look(client);
        return GOES_ON;
    }
    if (xid != client->xid) {
        return GOES_ON;
    }
    switch (client->step) {
    case PREPARING:
        if (error && error != NODE_EXISTS) {
            fprintf(stderr, "load: ZooKeeper answered %d\n", error);
            exit(1);
        }
        return OPENED;
    case CREATING: {
        size_t size = error ? TEXT_MAX : (size_t)number_at(packet + HEADER);
        if (size >= TEXT_MAX) {
            return FAILED;
        }
        memcpy(client->held, packet + HEADER + 4, size);
        client->held[size] = 0;
        look(client);
        return GOES_ON;
    }
    case LOOKING:
        if (error) {
            return FAILED;
        }
        judge(client, packet + HEADER);
        return GOES_ON;
    case WATCHING:
        if (error == NO_NODE) {
            look(client); /* it went meanwhile */
        }
        return GOES_ON;
    default:
        return error ? FAILED : CYCLE_DONE;
    }
}

static enum progress hear(struct client *client) {
    enum progress progress = GOES_ON;
    while (client->have >= 4) {
        size_t size = 4 + (size_t)number_at(client->in);
        if (size > BUFFER_MAX) {
            fputs("load: an answer of ZooKeeper is too long\n", stderr);
            exit(1);
        }
        if (client->have < size) {
            break;
        }
        enum progress now = take(client, client->in);
        progress = now == GOES_ON ? progress : now;
        client->have -= size;
        memmove(client->in, client->in + size, client->have);
    }
    return progress;
}

static void close_session(struct client *client) {
    struct packet packet = {.size = 4};
    put(&packet, ++client->xid);
    put(&packet, CLOSE);
    finish(client, &packet);
}

const struct dialog zookeeper = {"zookeeper", open_session, begin, hear, close_session};
