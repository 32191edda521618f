// Without a module, the runtime would behave like that of Go 1.20.
//
//go:debug default=go1.25
package main

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// Each caller keeps one session for all its cycles: callers that shared one would not exclude each other.
// Mutex.Lock always waits.
func connect(address string, _ time.Duration) func(name string) cycle {
	client := must(clientv3.New(clientv3.Config{Endpoints: []string{address}}))
	return func(name string) cycle {
		mutex := concurrency.NewMutex(must(concurrency.NewSession(client)), name)
		return func(work func()) error {
			if err := mutex.Lock(context.Background()); err != nil {
				return err
			}
			work()
			return mutex.Unlock(context.Background())
		}
	}
}
