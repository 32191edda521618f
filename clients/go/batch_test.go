package gorilla

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

// A batchFixture holds some locks, and has an open batch that leaves only when the test says so.
type batchFixture struct {
	*fixture
	locks            []*Lock
	batch            *batch
	batches, singles counter
}

// newBatchFixture lets onBatch, if set, handle the batches instead of the node.
func newBatchFixture(t *testing.T, count int, onBatch func(http.ResponseWriter, *http.Request) bool) *batchFixture {
	t.Parallel()
	f := &batchFixture{fixture: newFixture(t), batch: &batch{done: make(chan struct{})}}
	f.gathering[f.proxy.URL] = f.batch
	for i := range count {
		f.locks = append(f.locks, must(f.Acquire(t.Context(), fmt.Sprint(f.name, i), Options{Lease: time.Hour})))
	}
	f.inject(func(w http.ResponseWriter, r *http.Request) bool {
		isBatch := r.URL.Path == apiPath+"batch"
		f.batches.countIf(isBatch)
		f.singles.countIf(r.Method == http.MethodPut)
		return isBatch && onBatch != nil && onBatch(w, r)
	})
	return f
}

func (f *batchFixture) awaitOperations(count int) {
	eventually(f.t, "the extensions have joined the batch", func() bool {
		f.Client.mu.Lock()
		defer f.Client.mu.Unlock()
		return len(f.batch.operations) == count
	})
}

// extend starts an extension that may be batched, and returns its result later.
func extend(ctx context.Context, lock *Lock) <-chan error {
	result := make(chan error, 1)
	go func() { result <- lock.extend(ctx, 10*time.Minute, true) }()
	return result
}

func (f *batchFixture) extendAll() (results []<-chan error) {
	for _, lock := range f.locks {
		results = append(results, extend(f.t.Context(), lock))
	}
	f.awaitOperations(len(f.locks))
	go f.sendBatch(f.proxy.URL, f.batch)
	return results
}

func (f *batchFixture) wantRequests(batches, singles int32) {
	f.t.Helper()
	if f.batches.Load() != batches || f.singles.Load() != singles {
		f.t.Errorf("got %d batches and %d single extensions, want %d and %d", f.batches.Load(), f.singles.Load(), batches, singles)
	}
}

func TestExtensionsThatAreDueShareABatchAndCountFromBeforeIt(t *testing.T) {
	f := newBatchFixture(t, 3, nil)
	for _, lock := range f.locks {
		makeExtensionDue(lock)
	}
	f.awaitOperations(3)
	left := time.Now()
	f.sendBatch(f.proxy.URL, f.batch)

	for _, lock := range f.locks {
		eventually(t, "the lease counts from before the batch", func() bool {
			lock.mu.Lock()
			defer lock.mu.Unlock()
			return lock.latest.sent.elapsed() < 10*time.Minute && !lock.latest.sent.monotonic.After(left)
		})
	}
	f.wantRequests(1, 0)
}

func TestEachExtensionOfABatchHasItsOwnOutcome(t *testing.T) {
	f := newBatchFixture(t, 3, nil)
	callNode(http.MethodDelete, f.locks[1].grant.newRelease(nil, "").path)

	for i, result := range f.extendAll() {
		wantError(t, <-result, []error{nil, ErrLockLost, nil}[i])
	}
	f.wantRequests(1, 0)
}

func TestCancelledExtensionIsLeftOutOfItsBatch(t *testing.T) {
	sent := make(chan string, 1)
	f := newBatchFixture(t, 3, func(_ http.ResponseWriter, r *http.Request) bool {
		sent <- string(bodyOf(r))
		return false
	})
	ctx, cancel := context.WithCancel(t.Context())
	cancelled, first, second := extend(ctx, f.locks[0]), extend(t.Context(), f.locks[1]), extend(t.Context(), f.locks[2])
	f.awaitOperations(3)
	cancel()
	wantError(t, <-cancelled, context.Canceled)
	f.sendBatch(f.proxy.URL, f.batch)

	wantError(t, <-first, nil)
	wantError(t, <-second, nil)
	if body := <-sent; strings.Contains(body, f.locks[0].grant.Token) {
		t.Errorf("the batch has the cancelled extension: %s", body)
	}
}

func TestExtensionsOfAFailedBatchAreRepeatedAloneWithTheirKeys(t *testing.T) {
	for name, c := range map[string]struct {
		fault                  func(http.ResponseWriter, *http.Request) bool
		isUncertain, isRefused bool
	}{
		"no quorum":    {fault: refuseAll},
		"unknown path": {fault: notFound, isRefused: true},
		"lost response": {isUncertain: true, fault: func(_ http.ResponseWriter, r *http.Request) bool {
			exchange(forwarded(r))
			panic(http.ErrAbortHandler)
		}},
		"too few results": {isUncertain: true, fault: func(w http.ResponseWriter, _ *http.Request) bool {
			io.WriteString(w, `{"results": [{"status": 200}]}`)
			return true
		}},
	} {
		t.Run(name, func(t *testing.T) {
			var f *batchFixture
			var sent struct {
				Operations []struct{ IdempotencyKey string }
			}
			keys := make(chan string, 16)
			f = newBatchFixture(t, 2, func(w http.ResponseWriter, r *http.Request) bool {
				json.Unmarshal(bodyOf(r), &sent)
				f.inject(func(_ http.ResponseWriter, r *http.Request) bool {
					keys <- r.Header.Get("Idempotency-Key")
					return false
				})
				return c.fault(w, r)
			})
			for _, result := range f.extendAll() {
				wantError(t, <-result, nil)
			}

			repeated := <-keys + " " + <-keys
			for _, one := range sent.Operations {
				wantText(t, repeated, one.IdempotencyKey)
			}
			isRefused := f.joinBatch(f.proxy.URL, &operation{ctx: t.Context()}, time.Minute) == nil
			if f.batch.uncertain != c.isUncertain || isRefused != c.isRefused {
				t.Errorf("uncertain: %v, refusal remembered: %v", f.batch.uncertain, isRefused)
			}
		})
	}
}

func TestExtensionDoesNotWaitForItsBatchBeyondItsOwnDeadline(t *testing.T) {
	f := newBatchFixture(t, 2, nil)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	extend(ctx, f.locks[0])
	f.awaitOperations(1)

	f.locks[1].extend(ctx, time.Second, true) // on a busy machine, its retry may fail too

	wantError(t, ctx.Err(), nil)
}

func TestCloseEndsABatchInFlight(t *testing.T) {
	f := newBatchFixture(t, 2, func(_ http.ResponseWriter, r *http.Request) bool {
		bodyOf(r)
		<-r.Context().Done()
		return true
	})
	f.config.AttemptTimeout = time.Hour
	f.extendAll()
	eventually(t, "the batch is in flight", func() bool { return f.batches.Load() == 1 })

	f.Close()

	select {
	case <-f.batch.done:
	case <-time.After(time.Minute):
		t.Error("the batch is still in flight")
	}
}

func TestLoneExtensionGoesAlone(t *testing.T) {
	f := newBatchFixture(t, 1, nil)
	delete(f.gathering, f.proxy.URL)

	wantError(t, <-extend(t.Context(), f.locks[0]), nil)
	f.wantRequests(0, 1)
}

func TestGroupsShortLeasesAndSuppliedTransportsGetNoBatches(t *testing.T) {
	for name, change := range map[string]func(*Lock){
		"nothing":   func(*Lock) {},
		"group":     func(l *Lock) { l.grant.Group = "secret" },
		"lease":     func(l *Lock) { l.latest.length = batchedLeaseMin / 2 },
		"transport": func(l *Lock) { l.client.config.HTTPClient = &http.Client{Transport: direct} },
		"only lock": func(l *Lock) { l.client.held = map[*Lock]struct{}{l: {}} },
	} {
		lock := &Lock{client: &Client{}, latest: confirmation{length: time.Minute}}
		lock.client.held = map[*Lock]struct{}{lock: {}, new(Lock): {}}
		if change(lock); lock.mayBatchLocked() != (name == "nothing") {
			t.Errorf("after a change of %s, mayBatchLocked is %v", name, lock.mayBatchLocked())
		}
	}
}

func TestBatchesStayWithinTheLimitsOfANode(t *testing.T) {
	for _, full := range []*batch{{operations: make([]*operation, operationsMax)}, {size: batchSizeMax}} {
		c := must(New(Config{Endpoints: []string{"http://127.0.0.1"}}))
		c.gathering["endpoint"] = full
		if c.joinBatch("endpoint", &operation{ctx: t.Context(), encoded: []byte("{}")}, time.Minute) == full {
			t.Error("an operation has joined a full batch")
		}
	}
}

func TestAlignedExtensionsAreALittleEarlyAndFallOnFewMoments(t *testing.T) {
	const interval = 100 * time.Hour
	c, moments := &Client{created: time.Now()}, map[time.Duration]bool{}
	for until := interval; until > 0; until -= time.Hour {
		aligned := c.align(until, interval)
		if aligned > until || aligned < until-interval/4 {
			t.Errorf("%v became %v", until, aligned)
		}
		moments[aligned.Round(time.Hour)] = true
	}
	if len(moments) > 9 {
		t.Errorf("the extensions fall on %d moments", len(moments))
	}
}
