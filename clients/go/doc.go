// Package gorilla is the Go client of Gorilla, a distributed lock service.
//
// Make one [Client] for the whole program. [Client.Hold] waits for a lock, runs a function while it
// extends the lock, and releases it:
//
//	err := client.Hold(ctx, "orders/42", gorilla.Options{}, func(ctx context.Context, lock *gorilla.Lock) error {
//		return ship(ctx, 42, lock.FencingToken())
//	})
//
// The function's context is cancelled before anybody else can get the lock, and [context.Cause]
// then returns an error that matches [ErrLockLost].
//
// The guide is docs/guides/go.md in Gorilla's repository.
package gorilla
