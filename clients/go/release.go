package gorilla

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

// releaseTimeout is short, because the lock expires anyway.
const releaseTimeout = 5 * time.Second

// An outcome is the query of a release.
type outcome string

const (
	succeeded outcome = "?outcome=succeeded"
	failed    outcome = "?outcome=failed"
)

// An ending is what a release reports. The zero value reports nothing.
type ending struct {
	outcome outcome
	failure string
}

// releaser is the state of a lock's release, which is repeated until it has a definite response.
type releaser struct {
	request      *request
	isDone       bool
	result       error
	isBackground bool
}

// Release cancels the lock's context, and releases the lock without an outcome, which leaves a
// label or due time open. nil means that the cluster held the lock until now. After a loss, the
// error matches [ErrLockLost].
//
// Release ignores the end of ctx, so it can be deferred. If it gets no definite response in 5 s, the
// error matches [ErrUnavailable] or [ErrOutcomeUnknown], and the client goes on trying in the
// background. Further calls repeat the first release, with its outcome.
func (l *Lock) Release(ctx context.Context) error { return l.release(ctx, ending{}) }

// Finish is like [Lock.Release], but reports the result of the work. nil marks the label or due
// time as done, and may take the client's CallTimeout. An error records a failed run.
func (l *Lock) Finish(ctx context.Context, result error) error {
	if result != nil {
		return l.release(ctx, ending{failed, describeFailure(result, l.options.FailureMessage)})
	}
	err := l.release(ctx, ending{outcome: succeeded})
	if err == nil && !l.hasEndedAs(succeeded) {
		return fmt.Errorf("%w: %v: it is too late to record a success", ErrReleased, l)
	}
	return err
}

func (l *Lock) hasEndedAs(o outcome) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.ending != nil && l.ending.outcome == o
}

func (l *Lock) release(ctx context.Context, how ending) error {
	l.mu.Lock()
	l.remainingLocked()
	l.endLocked(ErrReleased)
	if l.ending == nil {
		l.ending = &how
	}
	l.mu.Unlock()

	l.releasing.Lock()
	defer l.releasing.Unlock()
	err := l.sendRelease(context.WithoutCancel(ctx))
	if isOutage(err) && !l.releaser.isBackground {
		l.releaser.isBackground = true
		l.client.cleanUp(ctx, l.resources, l.options.Lease, func(ctx context.Context) error {
			l.releasing.Lock()
			defer l.releasing.Unlock()
			return l.sendRelease(ctx)
		})
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended != ErrReleased {
		return l.ended
	}
	return err
}

// sendRelease sends or repeats the release request. The caller holds l.releasing.
func (l *Lock) sendRelease(ctx context.Context) error {
	state := &l.releaser
	if state.isDone {
		return state.result
	}
	timeout := releaseTimeout
	if l.hasEndedAs(succeeded) {
		timeout = l.client.config.CallTimeout
	}
	if state.request == nil {
		if err := l.checkGroup(ctx, timeout); err != nil {
			return err
		}
		if state.request = l.newRelease(); state.request == nil {
			state.isDone = true
			return nil
		}
	}
	err := l.client.send(ctx, state.request, timeout)
	p := problemIn(err)
	if err != nil && p.Code != codeLockNotFound {
		return err
	}
	state.isDone, state.result = true, err
	state.request.key.free()
	if _, isDefinite := err.(*RefusedError); isDefinite { // otherwise an earlier attempt may have released it
		l.markLostAtRelease(l.newLoss(errors.New(p.Detail)))
	}
	return err
}

// checkGroup finds out whether all locks of a group are still held. A release can't: it succeeds
// for whatever is left. It returns an error only for an outage.
func (l *Lock) checkGroup(ctx context.Context, timeout time.Duration) error {
	l.mu.Lock()
	isNeeded := len(l.resources) > 1 && l.ended == ErrReleased && l.ending.outcome != failed
	l.mu.Unlock()
	if !isNeeded {
		return nil
	}
	err := l.extend(ctx, timeout)
	switch outage, ok := err.(*outageError); {
	case ok:
		outage.uncertain = false // an extension releases nothing
		return outage
	case errors.Is(err, ErrLockLost):
		l.markLostAtRelease(err)
	case err != nil:
		l.markLostAtRelease(l.newLoss(fmt.Errorf("the group could not be confirmed: %v", err)))
	}
	return nil
}

func (l *Lock) markLostAtRelease(loss error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended == ErrReleased {
		l.ended = loss
	}
}

// newRelease returns nil if the lock is lost, and the cluster holds nothing.
func (l *Lock) newRelease() *request {
	l.mu.Lock()
	defer l.mu.Unlock()
	how := *l.ending
	if l.ended != ErrReleased {
		if l.isGone {
			return nil
		}
		how = ending{failed, l.ended.Error()}
	}
	r := l.grant.newRelease(new(requestKey), string(how.outcome))
	if how.failure != "" && l.options.hasLabel() {
		r.header = http.Header{"Gorilla-Failure": {url.PathEscape(cleanFailure(how.failure))}}
	}
	return r
}
