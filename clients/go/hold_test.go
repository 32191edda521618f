package gorilla

// The conformance suite checks what all clients guarantee. These tests add what is particular to Go.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func succeed(context.Context, *Lock) error { return nil }

func TestGoroutinesOfOneClientExcludeEachOtherEvenWithOneOwner(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	var working, lastToken atomic.Int64
	var all sync.WaitGroup
	for range 8 {
		all.Go(func() {
			wantError(t, f.Hold(t.Context(), f.name, Options{Owner: "same"}, func(ctx context.Context, lock *Lock) error {
				defer working.Add(-1)
				if working.Add(1) > 1 || lastToken.Swap(lock.FencingToken()) >= lock.FencingToken() {
					t.Error("two holders overlap, or a fencing token did not grow")
				}
				return lock.SaveCheckpoint(ctx, "takes some time")
			}), nil)
		})
	}
	all.Wait()
}

func TestPanicAndGoexitReleaseTheLockAsFailed(t *testing.T) {
	t.Parallel()
	for want, leave := range map[any]func(){"boom": func() { panic("boom") }, nil: runtime.Goexit} {
		f, recovered := newFixture(t), make(chan any)
		go func() {
			defer func() { recovered <- recover() }()
			f.Hold(t.Context(), f.name, Options{OnceFor: "v1"}, func(context.Context, *Lock) error { leave(); return nil })
		}()
		if got := <-recovered; got != want || !f.isFree() {
			t.Errorf("recovered %v, want %v and a free lock", got, want)
		}
		wantText(t, f.runs(), `"outcome":"failed"`)
	}
}

func TestContextIsCancelledWhileTheClusterStillHoldsTheLease(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	err := f.Hold(t.Context(), f.name, Options{Lease: time.Hour}, func(ctx context.Context, lock *Lock) error {
		f.inject(refuseAll)
		defer f.inject(nil)
		// The machine sleeps for most of the lease: only the wall clock moves, and no timer fires.
		lock.mu.Lock()
		lock.best.sent.wall = lock.best.sent.wall.Add(-55 * time.Minute)
		lock.mu.Unlock()
		eventually(t, "the context is cancelled", func() bool { return ctx.Err() != nil })
		wantError(t, context.Cause(ctx), ErrLockLost)
		wantError(t, lock.SaveCheckpoint(t.Context(), 1), ErrLockLost)
		return ctx.Err()
	})
	wantError(t, err, ErrLockLost)
	if errors.Is(err, context.Canceled) || !f.isFree() {
		t.Errorf("the loss looks like a shutdown, or the lock is still held: %v", err)
	}
}

func TestLossIsReportedTogetherWithTheErrorOfTheWork(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	err := f.Hold(t.Context(), f.name, Options{MaxLifetime: 3 * time.Second}, func(ctx context.Context, _ *Lock) error {
		<-ctx.Done()
		return fs.ErrPermission
	})
	wantError(t, err, ErrLockLost)
	wantError(t, err, fs.ErrPermission)
	wantText(t, err, "MaxLifetime")
}

func TestAcquiredLockOutlivesItsContextAndIsReleasedOnce(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	ctx, cancel := context.WithCancel(t.Context())
	lock := must(f.Acquire(ctx, f.name, Options{OnceFor: "v1"}))
	cancel()
	wantError(t, lock.Context().Err(), nil)
	if text := fmt.Sprintf("%v %+v", lock, lock); strings.Contains(text, lock.grant.Token) {
		t.Errorf("the secret is printed: %s", text)
	}

	wantError(t, lock.Release(ctx), nil)
	wantError(t, lock.Release(ctx), nil)
	wantError(t, context.Cause(lock.Context()), ErrReleased)
	wantError(t, lock.SaveCheckpoint(t.Context(), 1), ErrReleased)
	wantError(t, lock.Finish(ctx, nil), ErrReleased)

	again := must(f.Acquire(t.Context(), f.name, Options{OnceFor: "v1", Wait: NoWait}))
	wantError(t, again.Finish(ctx, nil), nil)
	wantError(t, again.Release(ctx), nil)
	wantError(t, f.Hold(t.Context(), f.name, Options{OnceFor: "v1"}, succeed), ErrAlreadyDone)
}

func TestRefusalsMatchTheirCodeAndNameTheHolder(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	holder := must(f.Acquire(t.Context(), f.name, Options{}))
	defer holder.Release(t.Context())
	for wait, code := range map[time.Duration]Code{NoWait: ErrLockHeld, 200 * time.Millisecond: ErrWaitTimeout} {
		err := f.Hold(t.Context(), f.name, Options{Wait: wait}, succeed)
		wantError(t, err, code)
		if refused := new(RefusedError); !errors.As(err, &refused) || refused.Holder != holder.Owner() {
			t.Errorf("%v does not name the holder", err)
		}
	}
	err := f.Hold(t.Context(), f.name, Options{Schedule: "every day", TimeZone: time.UTC}, succeed)
	wantError(t, err, Code("invalid_request"))
	wantText(t, err, "schedule")
}

func TestCancelledWaitSaysWhyItWaitedAndLeavesTheQueue(t *testing.T) {
	t.Parallel()
	f := newFixture(t, func(c *Config) { c.MaxPoll = 200 * time.Millisecond })
	holder := must(f.Acquire(t.Context(), f.name, Options{}))
	ctx, cancel := context.WithCancelCause(t.Context())
	var polls atomic.Int32
	f.inject(func(_ http.ResponseWriter, r *http.Request) bool {
		if r.Method == "POST" && polls.Add(1) == 3 {
			cancel(fs.ErrClosed)
		}
		return false
	})

	_, err := f.Acquire(ctx, f.name, Options{})

	wantError(t, err, context.Canceled)
	wantError(t, err, fs.ErrClosed)
	wantText(t, err, holder.Owner())
	wantError(t, holder.Release(ctx), nil)
	f.awaitUndo()
	if !f.isFree() {
		t.Error("the waiter is still there")
	}
}

func TestWaitCancelledBetweenTwoPollsLeavesTheQueue(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	transport := roundTripper(func(r *http.Request) (*http.Response, error) {
		response, err := direct.RoundTrip(r.WithContext(context.Background()))
		if err == nil && response.StatusCode == http.StatusConflict {
			cancel()
		}
		return response, err
	})
	f := newFixture(t, func(c *Config) {
		c.HTTPClient, c.MaxPoll = &http.Client{Transport: transport}, 200*time.Millisecond
	})
	holder := must(f.Acquire(t.Context(), f.name, Options{}))

	_, err := f.Acquire(ctx, f.name, Options{})

	wantError(t, err, context.Canceled)
	wantError(t, holder.Release(t.Context()), nil)
	f.awaitUndo()
	if !f.isFree() {
		t.Error("the waiter is still there")
	}
}

func TestUndoCancelsARequestThatArrivesAfterIt(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	ctx, cancel := context.WithCancel(t.Context())
	delayed := make(chan *http.Request, 1)
	f.inject(func(_ http.ResponseWriter, r *http.Request) bool {
		if r.Method != "POST" {
			return false
		}
		delayed <- forwarded(r)
		cancel()
		<-r.Context().Done()
		return true
	})
	_, err := f.Acquire(ctx, f.name, Options{})
	wantError(t, err, context.Canceled)
	f.awaitUndo()

	wantText(t, exchange(<-delayed), "request_superseded")
}

func TestUndoneGrantUsesNoAttempt(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	job := Options{Schedule: "@yearly", TimeZone: time.UTC, StartedAt: time.Now(), Attempts: 1}
	ctx, cancel := context.WithCancel(t.Context())
	f.inject(func(_ http.ResponseWriter, r *http.Request) bool {
		if r.Method != "POST" || ctx.Err() != nil {
			return false
		}
		wantText(t, exchange(forwarded(r)), "fencingToken")
		cancel()
		return true
	})
	wantError(t, f.Hold(ctx, f.name, job, succeed), context.Canceled)
	eventually(t, "the grant is undone", f.isFree)

	wantError(t, f.Hold(t.Context(), f.name, job, succeed), nil)
}

func TestUndoOutlastsAnOutageAndNeverAcquiresAFreeLock(t *testing.T) {
	t.Parallel()
	for _, isGranted := range []bool{true, false} {
		f := newFixture(t)
		ctx, cancel := context.WithCancel(t.Context())
		var undos, probes counter
		f.inject(func(w http.ResponseWriter, r *http.Request) bool {
			if ctx.Err() != nil {
				probes.countIf(r.Method == "POST")
				return undos.countIf(true) <= 3 && notFound(w, r)
			}
			if r.Method != "POST" {
				return false
			}
			if isGranted {
				wantText(t, exchange(forwarded(r)), "fencingToken")
			}
			cancel()
			return true
		})

		wantError(t, f.Hold(ctx, f.name, Options{Lease: time.Hour}, succeed), context.Canceled)

		f.awaitUndo()
		if !f.isFree() || (probes.Load() > 0) != isGranted {
			t.Errorf("granted: %v, free: %v, probes: %d", isGranted, f.isFree(), probes.Load())
		}
	}
}

func TestGrantWithoutTheFieldRepeatedIsNotExtended(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.inject(func(w http.ResponseWriter, r *http.Request) bool {
		switch r.Method {
		case "PUT":
			t.Error("the grant was extended")
		case "POST":
			var granted grant // it has no such field
			json.Unmarshal([]byte(exchange(forwarded(r))), &granted)
			w.Write(mustEncode(granted))
			return true
		}
		return false
	})

	wantError(t, f.Hold(t.Context(), f.name, Options{Lease: time.Hour}, succeed), nil)
}

func TestUnconfirmedSuccessIsAnErrorAndIsRepeatedInTheBackground(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	lock := must(f.Acquire(t.Context(), f.name, Options{OnceFor: "v1", Lease: time.Hour}))
	f.inject(func(w http.ResponseWriter, r *http.Request) bool {
		http.Redirect(w, r, "/moved"+r.RequestURI, http.StatusFound)
		return true
	})

	err := lock.Finish(t.Context(), nil)

	wantError(t, err, ErrUnavailable)
	if strings.Contains(err.Error(), lock.grant.Token) {
		t.Errorf("the error shows the secret: %v", err)
	}
	f.inject(nil)
	wantError(t, f.Close(), nil)
	wantText(t, f.runs(), `"outcome":"succeeded"`)
}

func TestCloseReportsAReleaseThatStaysUnconfirmed(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	wantError(t, f.Hold(t.Context(), f.name, Options{Lease: time.Hour}, func(context.Context, *Lock) error {
		f.inject(func(w http.ResponseWriter, r *http.Request) bool { http.NotFound(w, r); return true })
		return nil
	}), nil)

	wantText(t, f.logged(), "could not be released")
	wantText(t, f.Close(), f.name)
}

// It is not parallel, so that all goroutines are its own.
func TestCloseEndsWaitsAndHoldsAndLeavesNoGoroutine(t *testing.T) {
	before := runtime.NumGoroutine()
	f := newFixture(t)
	lock := must(f.Acquire(t.Context(), f.name, Options{Lease: time.Hour}))
	waited := make(chan error)
	go func() { waited <- f.Hold(t.Context(), f.name, Options{}, succeed) }()
	eventually(t, "the call waits", func() bool { _, waiters := f.state(); return waiters == 1 })

	wantError(t, f.Close(), nil)

	wantError(t, <-waited, ErrClosed)
	wantError(t, context.Cause(lock.Context()), ErrLockLost)
	wantError(t, context.Cause(lock.Context()), ErrClosed)
	wantError(t, f.Hold(t.Context(), f.name, Options{}, succeed), ErrClosed)
	if holders, waiters := f.state(); holders != 1 || waiters != 0 {
		t.Errorf("%d holders and %d waiters, want the lock held until its work has stopped", holders, waiters)
	}
	wantError(t, lock.Release(t.Context()), ErrLockLost)
	eventually(t, "the lock is free", f.isFree)
	const listener = 1 // the proxy's
	eventually(t, "all goroutines have ended", func() bool { return runtime.NumGoroutine() <= before+listener })
}

func TestNamesArriveUnchangedAndKeepTheSpellingOfTheCaller(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	for _, suffix := range []string{" a+b%2F?#;,", "cafe\u0301", "\u212a", "\u1112\u1161\u11ab", "=\u0338"} {
		name := f.name + suffix
		check := func(ctx context.Context, lock *Lock) error {
			if lock.Resource() != name || lock.FencingTokens()[name] != lock.FencingToken() {
				t.Errorf("got %v, want %q", lock, name)
			}
			return errors.Join(lock.extend(ctx, time.Minute, false), lock.SaveCheckpoint(ctx, 1))
		}
		options := Options{Wait: NoWait, Owner: "owner" + suffix}
		wantError(t, f.Hold(t.Context(), name, options, check), nil)
		wantError(t, f.HoldAll(t.Context(), []string{name, f.name}, options, check), nil)
		wantError(t, f.HoldAny(t.Context(), []string{name, f.name + "/é"}, options, check), nil)
	}
}

func TestCallsMoveOnFromEndpointsThatAreDownOrSilent(t *testing.T) {
	t.Parallel()
	down := httptest.NewServer(nil)
	down.Close()
	silent := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		bodyOf(r) // a server notices a disconnect only after it has read the body
		<-r.Context().Done()
	}))
	defer silent.Close()
	f := newFixture(t, func(c *Config) {
		c.Endpoints = append([]string{down.URL, silent.URL}, c.Endpoints...)
		c.AttemptTimeout = 2 * time.Second
	})
	f.preferred.Store(0)

	wantError(t, f.Hold(t.Context(), f.name, Options{Wait: NoWait}, succeed), nil)
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func TestErrorOfASuppliedTransportWithoutTracingIsAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	var isBroken atomic.Bool
	transport := roundTripper(func(r *http.Request) (*http.Response, error) {
		if isBroken.Load() {
			return nil, fs.ErrClosed
		}
		return direct.RoundTrip(r.WithContext(context.Background()))
	})
	f := newFixture(t, func(c *Config) { c.HTTPClient = &http.Client{Transport: transport, Timeout: time.Nanosecond} })
	lock := must(f.Acquire(t.Context(), f.name, Options{}))
	isBroken.Store(true)
	defer isBroken.Store(false)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()

	err := lock.SaveCheckpoint(ctx, 1)

	wantError(t, err, ErrOutcomeUnknown)
	wantError(t, err, context.DeadlineExceeded)
}

func TestCallGoesOnWhenACloneOfTheProcessHasUsedItsSlot(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	var once sync.Once
	f.inject(func(_ http.ResponseWriter, r *http.Request) bool {
		if key := r.Header.Get("Idempotency-Key"); key != "" {
			once.Do(func() {
				clone := must(http.NewRequest("DELETE", node+apiPath+"locks/clone/token", nil))
				clone.Header.Set("Idempotency-Key", "clone"+key[strings.Index(key, ";slot="):])
				exchange(clone)
			})
		}
		return false
	})

	wantError(t, f.Hold(t.Context(), f.name, Options{Wait: NoWait}, succeed), nil)
}

func TestOlderStartsYieldToTheNewestInAnOutage(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.inject(refuseAll)
	job := Options{Schedule: "@yearly", TimeZone: time.UTC, SkipOverdue: true}
	results := make(chan error)
	for range 3 {
		go func() { results <- f.Hold(t.Context(), f.name, job, succeed) }()
	}
	wantError(t, <-results, ErrOverdue)
	wantError(t, <-results, ErrOverdue)
	f.inject(nil)
	wantError(t, <-results, nil)
}

func TestFailedRunShowsTheTypeOfItsErrorOrACleanMessage(t *testing.T) {
	t.Parallel()
	cause := fmt.Errorf("db://u:hunter2@h: %w", &fs.PathError{Op: "open", Path: "größe", Err: os.ErrNotExist})
	for withMessage, want := range map[bool]string{false: `"*fs.PathError"`, true: `"db://u:***@h: open größe: file does not exist"`} {
		f := newFixture(t)
		f.inject(func(_ http.ResponseWriter, r *http.Request) bool {
			if strings.Contains(r.Header.Get("Gorilla-Failure"), "hunter2") {
				t.Error("the password left the machine")
			}
			return false
		})
		job := Options{Schedule: "CRON_TZ=Asia/Tokyo @daily", FailureMessage: withMessage, Grace: time.Minute}
		err := f.Hold(t.Context(), f.name, job, func(context.Context, *Lock) error { return cause })
		if err != cause {
			t.Errorf("got %v, want the work's own error", err)
		}
		shown := callNode("GET", "jobs/"+url.PathEscape(f.name))
		wantText(t, shown, `"failure":`+want)
		wantText(t, shown, `"timeZone":"Asia/Tokyo"`)
		wantText(t, shown, `"grace":60`)
	}
}

func TestLikelyMistakesOfLabelsAndStartsAreLogged(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	wantError(t, f.Hold(t.Context(), f.name, Options{OnceFor: "daily"}, succeed), nil)
	wantText(t, f.logged(), "runs only once")

	later := time.Now().UTC().Add(12 * time.Hour)
	job := Options{Schedule: fmt.Sprintf("0 %d * * *", later.Hour()), TimeZone: time.UTC, StartedAt: time.Now()}
	wantError(t, f.Hold(t.Context(), f.name+"/catch-up", job, succeed), nil)
	job.StartedAt = time.Time{}
	wantError(t, f.Hold(t.Context(), f.name+"/off-schedule", job, succeed), nil)
	wantText(t, f.logged(), "off-schedule")
	if strings.Contains(f.logged(), "catch-up]") {
		t.Errorf("a deliberate catch-up was logged: %s", f.logged())
	}
}

func TestOthersSeeTheReasonAndMetadata(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	lock := must(f.Acquire(t.Context(), f.name, Options{Reason: "deploy", Metadata: map[string]int{"build": 7}}))
	defer lock.Release(t.Context())

	wantText(t, callNode("GET", lockPath(f.name)), `"reason":"deploy"`)
	wantText(t, callNode("GET", lockPath(f.name)), `{"build":7}`)
}

func TestWorkThatCleansUpAfterItsContextStillLearnsOfALoss(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	outer, cancel := context.WithCancel(t.Context())
	err := f.Hold(outer, f.name, Options{}, func(ctx context.Context, lock *Lock) error {
		cancel()
		wantError(t, ctx.Err(), context.Canceled)
		wantError(t, lock.SaveCheckpoint(lock.Context(), "stopped here"), nil)
		callNode("DELETE", lockPath(f.name)+"/"+lock.grant.Token)
		lock.extend(t.Context(), time.Minute, false)
		wantError(t, context.Cause(lock.Context()), ErrLockLost)
		return nil
	})
	wantError(t, err, ErrLockLost)
}

func TestCheckpointIsNotEnlargedByEscapes(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	value := strings.Repeat("<&>", 1300)
	wantError(t, f.Hold(t.Context(), f.name, Options{}, func(ctx context.Context, lock *Lock) error {
		return lock.SaveCheckpoint(ctx, value)
	}), nil)
	wantError(t, f.Hold(t.Context(), f.name, Options{}, func(_ context.Context, lock *Lock) error {
		if string(lock.Checkpoint()) != `"`+value+`"` {
			t.Errorf("got %.40s", lock.Checkpoint())
		}
		return nil
	}), nil)
}

func TestUndoRemovesAWaiterThatALongQueueDoesNotList(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	holder := must(f.Acquire(t.Context(), f.name, Options{}))
	defer holder.Release(t.Context())
	ctx, cancel := context.WithCancel(t.Context())
	response := make(chan string, 1)
	f.inject(func(w http.ResponseWriter, r *http.Request) bool {
		switch {
		case r.Method == "GET":
			fmt.Fprintf(w, `{"resource": %q, "waiters": [{"owner": "other"}], "moreWaiters": 1}`, f.name)
		case r.Method == "POST" && ctx.Err() == nil: // a proxy that hides the disconnect from the node
			request := forwarded(r)
			go func() { response <- exchange(request) }()
			<-r.Context().Done()
		default:
			return false
		}
		return true
	})
	waited := make(chan error)
	go func() { waited <- f.Hold(ctx, f.name, Options{}, succeed) }()
	eventually(t, "the call waits", func() bool { _, waiters := f.state(); return waiters == 1 })

	cancel()

	wantError(t, <-waited, context.Canceled)
	f.awaitUndo()
	if _, waiters := f.state(); waiters != 0 {
		t.Error("the waiter is still there")
	}
	<-response
}

func TestBackgroundReleaseThatIsRefusedOrDroppedIsLogged(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	ctx, cancel := context.WithCancel(t.Context())
	f.inject(func(w http.ResponseWriter, r *http.Request) bool {
		switch r.Method {
		case "GET":
			return false
		case "POST":
			wantText(t, exchange(forwarded(r)), "fencingToken")
			cancel()
		default: // the access token was revoked meanwhile
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusUnauthorized)
			fmt.Fprint(w, `{"status": 401, "code": "unauthenticated", "detail": "Revoked."}`)
		}
		return true
	})
	wantError(t, f.Hold(ctx, f.name, Options{}, succeed), context.Canceled)
	f.awaitUndo()
	wantText(t, f.logged(), "Revoked.")

	stuck := make(chan error)
	defer close(stuck)
	for range cleanupsMax + 1 {
		f.cleanUp(t.Context(), []string{f.name}, time.Hour, func(context.Context) error { return <-stuck })
	}
	wantText(t, f.logged(), "too many releases")
}

func TestFewCleanupsAreInFlightAtOnceAndAllOfThemFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, stalled := must(New(Config{Endpoints: []string{"http://gorilla.test"}})), make(chan error)
		var begun counter
		for range 200 {
			client.cleanUp(t.Context(), []string{"a"}, time.Hour, func(context.Context) error {
				begun.Add(1)
				return <-stalled
			})
		}
		synctest.Wait()
		inStall := begun.Load()
		close(stalled)

		wantError(t, client.Close(), nil)
		if inStall != cleanupsInFlightMax || begun.Load() != 200 {
			t.Errorf("%d cleanups began during the stall, and %d in all", inStall, begun.Load())
		}
	})
}
