package gorilla

// These tests check that an error, or nil, says what has happened.

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestHoldIsNeverUnavailableAfterItsWorkHasSucceeded(t *testing.T) {
	t.Parallel()
	finish := func(ctx context.Context, lock *Lock) error { return lock.Finish(ctx, nil) }
	for _, end := range []func(context.Context, *Lock) error{succeed, finish} {
		f := newFixture(t)
		err := f.Hold(t.Context(), f.name, Options{OnceFor: "v1", Lease: time.Hour}, func(ctx context.Context, lock *Lock) error {
			f.inject(notFound)
			return end(ctx, lock)
		})

		wantError(t, err, ErrUnconfirmed)
		wantOtherError(t, err, ErrUnavailable)
		f.inject(nil)
		eventually(t, "the success is recorded", func() bool { return strings.Contains(f.runs(), `"outcome":"succeeded"`) })
	}
}

func TestOtherErrorOfWorkThatHasCalledFinishIsReturned(t *testing.T) {
	t.Parallel()
	f, outage := newFixture(t), new(outageError) // as of a call for another lock
	err := f.Hold(t.Context(), f.name, Options{OnceFor: "v1"}, func(ctx context.Context, lock *Lock) error {
		wantError(t, lock.Finish(ctx, nil), nil)
		return outage
	})
	wantError(t, err, outage)
}

func TestGroupSucceedsOnlyIfItsLabelIsRecorded(t *testing.T) {
	t.Parallel()
	// One lock is forced free between the check of the group and its release.
	for forced, want := range map[string]error{"/first": ErrLockLost, "/second": nil} {
		f := newFixture(t)
		names, options := []string{f.name + "/first", f.name + "/second"}, Options{OnceFor: "v1", Wait: NoWait, Lease: time.Hour}
		var once sync.Once
		f.inject(func(_ http.ResponseWriter, r *http.Request) bool {
			if r.Method == "DELETE" {
				once.Do(func() { callNode("DELETE", lockPath(f.name+forced)+"?reason=test") })
			}
			return false
		})

		wantError(t, f.HoldAll(t.Context(), names, options, succeed), want)

		if err := f.HoldAll(t.Context(), names, options, succeed); want == nil {
			wantError(t, err, ErrAlreadyDone)
		} else {
			wantError(t, err, nil)
		}
		wantError(t, f.Hold(t.Context(), names[1], Options{Wait: NoWait}, succeed), nil)
	}
}

func TestRestOfALabelledGroupIsReleasedAfterAnOutage(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	lock := must(f.AcquireAll(t.Context(), []string{f.name + "/first", f.name}, Options{OnceFor: "v1", Lease: time.Hour}))
	f.inject(func(w http.ResponseWriter, r *http.Request) bool {
		return r.Method == "DELETE" && strings.Contains(r.URL.Path, "/groups/") && notFound(w, r)
	})

	wantError(t, lock.Finish(t.Context(), nil), ErrOutcomeUnknown)

	f.inject(nil)
	eventually(t, "the second lock is free", f.isFree)
	wantError(t, lock.Finish(t.Context(), nil), nil)
}

// A manualDeadline is a deadline that passes when the test says so, however slow the machine is.
type manualDeadline struct {
	context.Context
	pass func()
	in   time.Duration
}

func newManualDeadline(in time.Duration) *manualDeadline {
	ctx, cancel := context.WithCancel(context.Background())
	return &manualDeadline{ctx, cancel, in}
}

func (d *manualDeadline) Deadline() (time.Time, bool) { return time.Now().Add(d.in), true }

// Value hides the inner context, from which derived contexts would take their error.
func (d *manualDeadline) Value(any) any { return nil }

func (d *manualDeadline) Err() error {
	if d.Context.Err() != nil {
		return context.DeadlineExceeded
	}
	return nil
}

func TestDeadlineOfAWaitForABusyLockNamesTheHolder(t *testing.T) {
	t.Parallel()
	f, ctx := newFixture(t), newManualDeadline(400*time.Millisecond)
	holder := must(f.Acquire(t.Context(), f.name, Options{}))
	defer holder.Release(t.Context())
	f.inject(func(_ http.ResponseWriter, r *http.Request) bool {
		if waitOf(r) >= ctx.in {
			ctx.pass()
		}
		return false
	})

	err := f.Hold(ctx, f.name, Options{}, succeed)

	wantError(t, err, context.DeadlineExceeded)
	wantError(t, err, ErrWaitTimeout)
	wantOtherError(t, err, ErrUnavailable, ErrOutcomeUnknown)
	if refused := new(RefusedError); !errors.As(err, &refused) || refused.Holder != holder.Owner() {
		t.Errorf("%v does not name the holder", err)
	}
}

func TestDeadlineOfAWaitInAnOutageSaysSo(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		served, refused int // acquires, before the node is silent
		want            error
	}{
		"silent at the first read": {-1, 0, ErrUnavailable},
		"silent":                   {0, 0, ErrOutcomeUnknown},
		"busy, and then refusing":  {1, 1, ErrOutcomeUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			f, rival, ctx := newFixture(t), newFixture(t), newManualDeadline(400*time.Millisecond)
			defer must(rival.Acquire(t.Context(), f.name, Options{})).Release(t.Context())
			var acquires counter
			f.inject(func(w http.ResponseWriter, r *http.Request) bool {
				switch n := acquires.countIf(r.Method == "POST"); {
				case n <= c.served || ctx.Err() != nil:
					return false
				case n <= c.served+c.refused:
					return refuseAll(w, r)
				}
				forwarded(r) // a server notices a disconnect only after it has read the body
				ctx.pass()
				<-r.Context().Done()
				return true
			})

			err := f.Hold(ctx, f.name, Options{}, succeed)

			wantError(t, err, context.DeadlineExceeded)
			wantError(t, err, c.want)
			wantOtherError(t, err, ErrWaitTimeout)
		})
	}
}

func TestDeadlineThatHasPassedIsNoOutage(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	ctx, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()

	err := f.Hold(ctx, f.name, Options{}, succeed)

	wantError(t, err, context.DeadlineExceeded)
	wantOtherError(t, err, ErrUnavailable, ErrOutcomeUnknown, ErrWaitTimeout)
}

func TestWaitCancelledInThePauseAfterARefusalLeavesTheQueue(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	transport := roundTripper(func(r *http.Request) (*http.Response, error) {
		response, err := direct.RoundTrip(r.WithContext(context.Background()))
		if err == nil && response.StatusCode == http.StatusServiceUnavailable {
			cancel()
		}
		return response, err
	})
	f := newFixture(t, func(c *Config) {
		c.HTTPClient, c.MaxPoll = &http.Client{Transport: transport}, 200*time.Millisecond
	})
	holder := must(f.Acquire(t.Context(), f.name, Options{}))
	var polls counter
	f.inject(func(w http.ResponseWriter, r *http.Request) bool {
		return polls.countIf(r.Method == "POST") == 2 && ctx.Err() == nil && refuseAll(w, r)
	})

	_, err := f.Acquire(ctx, f.name, Options{})

	wantError(t, err, context.Canceled)
	wantOtherError(t, err, ErrUnavailable, ErrWaitTimeout)
	wantError(t, holder.Release(t.Context()), nil)
	f.awaitUndo()
	if !f.isFree() {
		t.Error("the waiter is still there")
	}
}
