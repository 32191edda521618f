/* What the load and the dialogs of the services share. */
#ifndef LOAD_H
#define LOAD_H

#include <stddef.h>

enum { BUFFER_MAX = 16384, TEXT_MAX = 512, CODE_MAX = 48 };

struct client {
    int fd;
    void *tls;               /* OpenSSL's connection, if it has one */
    int number;              /* its own lock, and its owner */
    int step;                /* where it is in a dialog */
    int is_open;             /* whether it may begin cycles */
    int status;              /* of the last answer, where it is HTTP */
    int xid;                 /* counts its requests */
    unsigned long long lease; /* etcd's */
    double due_s;            /* when the cycle that is under way was due */
    size_t have;             /* bytes in `in` */
    char session[TEXT_MAX];  /* Gorilla: its instance and slot; etcd: its lock's name */
    char held[TEXT_MAX];     /* a token, key or path: what to release */
    char refusal[CODE_MAX];  /* why its last cycle failed, if the service says so */
    unsigned char in[BUFFER_MAX];
};

enum progress { GOES_ON, OPENED, CYCLE_DONE, FAILED };

struct dialog {
    const char *name;
    void (*open)(struct client *);
    void (*begin)(struct client *);
    /* Takes what has come; says how far the client is with its cycle. */
    enum progress (*hear)(struct client *);
    /* Ends its session, which would otherwise expire in another service's turn; may be NULL. */
    void (*close)(struct client *);
};

extern const struct dialog gorilla, etcd, zookeeper;
extern int is_contended; /* whether all clients want the same lock */

void send_all(struct client *, const void *, size_t);

#endif
