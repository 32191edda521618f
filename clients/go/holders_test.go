package gorilla

// These tests look for a second holder: after a late release, in a copy of the process, and at Close.

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// withhold keeps the first request that it gets for a later delivery, and refuses all.
func withhold(late chan<- *http.Request, w http.ResponseWriter, r *http.Request) bool {
	select {
	case late <- forwarded(r):
	default:
	}
	return notFound(w, r)
}

// grantLapsed lets the node grant a request, but reports that the lease has no time left.
func grantLapsed(w http.ResponseWriter, r *http.Request) (fencingToken int64) {
	var granted grant
	json.Unmarshal([]byte(exchange(forwarded(r))), &granted)
	granted.Timeout = 0
	for i := range granted.Locks {
		granted.Locks[i].Timeout = 0
	}
	w.Write(mustEncode(granted))
	return granted.leases()[0].FencingToken
}

func TestGroupThatWasGivenUpNeverComesBack(t *testing.T) {
	t.Parallel()
	for _, releaseHasKey := range []bool{true, false} {
		f, late := newFixture(t), make(chan *http.Request, 1)
		var acquires, releases, givenUp atomic.Int64
		f.inject(func(w http.ResponseWriter, r *http.Request) bool {
			switch {
			case r.Method == "POST" && acquires.Add(1) == 1:
				givenUp.Store(grantLapsed(w, r))
				return true
			case r.Method == "DELETE" && releases.Add(1) == 1: // after a stall, the next acquire may overtake the release
				return withhold(late, w, r)
			}
			return acquires.Load() == 1 && notFound(w, r)
		})
		err := f.HoldAll(t.Context(), []string{f.name, f.name + "/2"}, Options{Lease: time.Hour}, func(_ context.Context, lock *Lock) error {
			release := <-late
			if !releaseHasKey { // as when the cluster has no room for it
				release.Header.Del("Idempotency-Key")
			}
			exchange(release)
			if f.isFree() || lock.FencingToken() <= givenUp.Load() {
				t.Errorf("the late release has ended %v, or it is the grant %d", lock, givenUp.Load())
			}
			return nil
		})
		wantError(t, err, nil)
	}
}

func TestLateReleaseDoesNotEndTheNextHoldOfANamedOwner(t *testing.T) {
	t.Parallel()
	f, next, late := newFixture(t), newFixture(t), make(chan *http.Request, 1)
	options := Options{Owner: "same", Lease: time.Hour, Shared: true}
	first := must(f.Acquire(t.Context(), f.name, options))
	f.inject(func(w http.ResponseWriter, r *http.Request) bool { return withhold(late, w, r) })
	wantError(t, first.Release(t.Context()), ErrUnavailable)

	second := must(next.Acquire(t.Context(), f.name, options))
	exchange(<-late)

	wantError(t, second.Release(t.Context()), nil)
	if second.FencingToken() <= first.FencingToken() {
		t.Errorf("got %v after %v", second, first)
	}
}

func TestCopyOfAWaitingProcessDoesNotGetTheGrantOfTheOriginal(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	var once sync.Once
	f.inject(func(_ http.ResponseWriter, r *http.Request) bool {
		if r.Method == "POST" {
			once.Do(func() { // the same instance, slot and number, with another random part
				original := forwarded(r)
				original.Header.Set("Idempotency-Key", strings.Replace(r.Header.Get("Idempotency-Key"), ";", ";original", 1))
				wantText(t, exchange(original), "fencingToken")
			})
		}
		return false
	})

	err := f.Hold(t.Context(), f.name, Options{Wait: 200 * time.Millisecond, Lease: time.Hour}, succeed)

	wantError(t, err, ErrWaitTimeout)
	wantError(t, f.Close(), nil)
	if f.isFree() {
		t.Error("the copy has released the lock of the original")
	}
}

func TestCloseUnderRunningWorkFailsItAndKeepsTheLockUntilItReturns(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	err := f.Hold(t.Context(), f.name, Options{OnceFor: "v1", Lease: time.Hour}, func(ctx context.Context, lock *Lock) error {
		wantError(t, f.Close(), nil)
		wantError(t, context.Cause(ctx), ErrClosed)
		if lock.Remaining() != 0 || f.isFree() {
			return fmt.Errorf("%v remain, or the lock is free", lock.Remaining())
		}
		return nil
	})

	wantError(t, err, ErrLockLost)
	if strings.Contains(fmt.Sprint(err), "the work returned") || !f.isFree() {
		t.Errorf("the lock was released too early, or not at all: %v", err)
	}
	wantText(t, f.runs(), `"outcome":"failed"`)
}
