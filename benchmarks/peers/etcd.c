/* The dialog with etcd, over gRPC: just enough HTTP/2 and Protocol Buffers for one call at a time.
 *
 * A client with its own lock makes the two calls of etcd's concurrency.Mutex: a transaction, and a
 * deletion. Clients of one lock call etcd's Lock service, which runs that Mutex inside the node,
 * and so saves a waiter the round trips for its reads and its watch. */
#include "load.h"

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { OPENING, ACQUIRING, RELEASING };
enum { DATA = 0, HEADERS = 1, RST_STREAM = 3, SETTINGS = 4, PING = 6, GOAWAY = 7, WINDOW = 8 };
enum { END_STREAM = 1, ACK = 1, END_HEADERS = 4, FRAME_HEAD = 9, MESSAGE_HEAD = 5 };
enum { LEASE_S = 600, WINDOW_BYTES = 1 << 30 };
enum { TARGET_CREATE = 1, SORT_ASCEND = 1, SORT_BY_CREATE = 2 };

struct bytes {
    size_t size;
    unsigned char data[1024];
};

static void put(struct bytes *out, const void *data, size_t size) {
    memcpy(out->data + out->size, data, size);
    out->size += size;
}

static void put_byte(struct bytes *out, uint64_t value) {
    out->data[out->size++] = (unsigned char)value;
}

static void put_word(struct bytes *out, size_t value) {
    for (int shift = 24; shift >= 0; shift -= 8) {
        put_byte(out, value >> shift);
    }
}

/* -- Protocol Buffers */

static void put_varint(struct bytes *out, uint64_t value) {
    for (; value > 127; value >>= 7) {
        put_byte(out, value | 128);
    }
    put_byte(out, value);
}

static void put_number(struct bytes *out, unsigned field, uint64_t value) {
    put_byte(out, field << 3);
    put_varint(out, value);
}

static void put_blob(struct bytes *out, unsigned field, const void *data, size_t size) {
    put_byte(out, field << 3 | 2);
    put_varint(out, size);
    put(out, data, size);
}

static void put_text(struct bytes *out, unsigned field, const char *text) {
    put_blob(out, field, text, strlen(text));
}

static void put_message(struct bytes *out, unsigned field, const struct bytes *message) {
    put_blob(out, field, message->data, message->size);
}

/* -- HTTP/2 */

static void put_literal(struct bytes *out, const char *text) {
    put_byte(out, strlen(text));
    put(out, text, strlen(text));
}

static void put_frame(struct bytes *out, unsigned type, unsigned flags, size_t stream,
                      const void *data, size_t size) {
    put_word(out, size << 8 | type);
    put_byte(out, flags);
    put_word(out, stream);
    put(out, data, size);
}

static void put_preface(struct bytes *out) {
    static const char preface[] = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    struct bytes window = {0};
    put_word(&window, WINDOW_BYTES);
    put(out, preface, sizeof preface - 1);
    put_frame(out, SETTINGS, 0, 0, "", 0);
    put_frame(out, WINDOW, 0, 0, window.data, window.size);
}

static void call(struct client *client, const char *path, const struct bytes *message) {
    struct bytes out = {0}, headers = {0}, body = {0};
    put(&headers, "\x83\x86\x04", 3); /* HPACK: POST, http, and a literal path */
    put_literal(&headers, path);
    if (client->xid) {
        put(&headers, "\xc0\xbf\xbe", 3); /* the three that the first call put into the table */
    } else {
        put_preface(&out);
        put_byte(&headers, 0x41); /* :authority */
        put_literal(&headers, "x");
        put_byte(&headers, 0x5f); /* content-type */
        put_literal(&headers, "application/grpc");
        put_byte(&headers, 0x40);
        put_literal(&headers, "te");
        put_literal(&headers, "trailers");
    }
    size_t stream = 2 * (size_t)client->xid++ + 1;
    put_byte(&body, 0); /* not compressed */
    put_word(&body, message->size);
    put(&body, message->data, message->size);
    put_frame(&out, HEADERS, END_HEADERS, stream, headers.data, headers.size);
    put_frame(&out, DATA, END_STREAM, stream, body.data, body.size);
    client->status = 0;
    send_all(client, out.data, out.size);
}

/* Returns 1 when the call has succeeded, -1 when it has failed, and 0 while it is in flight. A
 * unary call that fails has no message, so its trailers need not be decoded. */
static int read_frames(struct client *client) {
    int result = 0;
    size_t at = 0;
    while (client->have - at >= FRAME_HEAD) {
        const unsigned char *frame = client->in + at;
        size_t size = (size_t)frame[0] << 16 | (size_t)frame[1] << 8 | frame[2];
        unsigned type = frame[3], flags = frame[4];
        if (client->have - at < FRAME_HEAD + size) {
            break;
        }
        if ((type == SETTINGS || type == PING) && !(flags & ACK)) {
            struct bytes out = {0};
            put_frame(&out, type, ACK, 0, frame + FRAME_HEAD, type == PING ? 8 : 0);
            send_all(client, out.data, out.size);
        } else if (type == DATA && size >= MESSAGE_HEAD) {
            client->status = 200;
        } else if (type == HEADERS && flags & END_STREAM) {
            result = client->status ? 1 : -1;
        } else if (type == RST_STREAM || type == GOAWAY) {
            result = -1;
        }
        at += FRAME_HEAD + size;
    }
    client->have -= at;
    memmove(client->in, client->in + at, client->have);
    return result;
}

/* -- The calls */

static uint64_t lease_id(const struct client *client) {
    return (uint64_t)getpid() << 20 | (uint64_t)(client->number + 1);
}

/* Each run has new lock names: etcd would scan the deleted keys of earlier runs under old ones. */
static void grant_lease(struct client *client) {
    struct bytes grant = {0};
    client->lease = lease_id(client);
    put_number(&grant, 1, LEASE_S);
    put_number(&grant, 2, client->lease);
    snprintf(client->session, TEXT_MAX, "%d-%d", getpid(), is_contended ? 0 : client->number);
    snprintf(client->held, TEXT_MAX, "%.32s/%llx", client->session, client->lease);
    client->step = OPENING;
    call(client, "/etcdserverpb.Lease/LeaseGrant", &grant);
}

static void revoke_lease(struct client *client) {
    struct bytes revoke = {0};
    put_number(&revoke, 1, client->lease);
    call(client, "/etcdserverpb.Lease/LeaseRevoke", &revoke);
}

static void put_operation(struct bytes *out, unsigned branch, unsigned kind,
                          const struct bytes *request) {
    struct bytes operation = {0};
    put_message(&operation, kind, request);
    put_message(out, branch, &operation);
}

/* If the client's key is new, put it, else get it; and get the oldest key of the lock. */
static void put_transaction(struct bytes *out, const struct client *client) {
    enum { COMPARE = 1, THEN = 2, ELSE = 3, RANGE = 1, PUT = 2 };
    struct bytes is_new = {0}, create = {0}, own = {0}, oldest = {0};
    char first[64], end[64];
    snprintf(first, sizeof first, "%.32s/", client->session);
    snprintf(end, sizeof end, "%.32s0", client->session); /* '0' follows '/' */
    put_number(&is_new, 2, TARGET_CREATE);
    put_text(&is_new, 3, client->held);
    put_number(&is_new, 5, 0); /* create_revision */
    put_text(&create, 1, client->held);
    put_number(&create, 3, client->lease);
    put_text(&own, 1, client->held);
    put_text(&oldest, 1, first);
    put_text(&oldest, 2, end);
    put_number(&oldest, 3, 1); /* limit */
    put_number(&oldest, 5, SORT_ASCEND);
    put_number(&oldest, 6, SORT_BY_CREATE);
    put_message(out, COMPARE, &is_new);
    put_operation(out, THEN, PUT, &create);
    put_operation(out, THEN, RANGE, &oldest);
    put_operation(out, ELSE, RANGE, &own);
    put_operation(out, ELSE, RANGE, &oldest);
}

static void acquire(struct client *client) {
    struct bytes request = {0};
    client->step = ACQUIRING;
    if (is_contended) {
        put_text(&request, 1, client->session);
        put_number(&request, 2, client->lease);
        call(client, "/v3lockpb.Lock/Lock", &request);
    } else {
        put_transaction(&request, client);
        call(client, "/etcdserverpb.KV/Txn", &request);
    }
}

static enum progress hear(struct client *client) {
    int result = read_frames(client);
    if (result < 0 && client->step == OPENING) {
        fputs("load: etcd granted no lease\n", stderr);
        exit(1);
    }
    if (result <= 0) {
        return result ? FAILED : GOES_ON;
    }
    if (client->step != ACQUIRING) {
        return client->step == OPENING ? OPENED : CYCLE_DONE;
    }
    struct bytes key = {0};
    put_text(&key, 1, client->held);
    client->step = RELEASING;
    call(client, is_contended ? "/v3lockpb.Lock/Unlock" : "/etcdserverpb.KV/DeleteRange", &key);
    return GOES_ON;
}

const struct dialog etcd = {"etcd", grant_lease, acquire, hear, revoke_lease};
