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
	isBegun      bool
	request      *request // the one without a definite response yet
	isSplit      bool     // a group's first lock is released alone
	isRest       bool     // request releases the group's other locks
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
	l.releaseErr = err
	return err
}

// sendRelease sends or repeats the release requests. The caller holds l.releasing.
func (l *Lock) sendRelease(ctx context.Context) error {
	state, timeout := &l.releaser, releaseTimeout
	if l.hasEndedAs(succeeded) {
		timeout = l.client.config.CallTimeout
	}
	if !state.isBegun {
		if err := l.checkGroup(ctx, timeout); err != nil {
			return err
		}
		l.beginRelease()
	}
	for state.request != nil {
		err := l.client.send(ctx, state.request, timeout)
		if err != nil && problemIn(err).Code != codeLockNotFound {
			return err
		}
		l.advanceRelease(err)
	}
	return state.result
}

// beginRelease makes the first request. A group's release succeeds for whatever is left of it, so
// only a release of the labelled lock alone shows that a success was recorded.
func (l *Lock) beginRelease() {
	state, target := &l.releaser, &l.grant
	state.isBegun = true
	if state.isSplit = len(l.resources) > 1 && l.options.hasLabel() && l.hasEndedAs(succeeded); state.isSplit {
		target = &grant{lease: l.grant.Locks[0]}
	}
	state.request = l.newRelease(target)
}

// advanceRelease takes the final response to a request: nil, or that nothing was held.
func (l *Lock) advanceRelease(response error) {
	state := &l.releaser
	state.request.key.free()
	state.request = nil
	if state.isRest { // checkGroup has confirmed those locks after the work
		return
	}
	state.result = response
	if refusal, isDefinite := response.(*RefusedError); isDefinite { // otherwise an earlier attempt may have released it
		l.markLostAtRelease(l.newLoss(errors.New(refusal.Detail)))
	}
	if !state.isSplit {
		return
	}
	if state.request, state.isRest = l.newRelease(&l.grant), true; state.request != nil {
		state.request.markUncertain() // whatever happens to it, the release has had an effect
	}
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
	err := l.extend(ctx, timeout, false)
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
func (l *Lock) newRelease(target *grant) *request {
	l.mu.Lock()
	defer l.mu.Unlock()
	how := *l.ending
	if l.ended != ErrReleased {
		if l.isGone {
			return nil
		}
		how = ending{failed, l.ended.Error()}
	}
	r := target.newRelease(new(requestKey), string(how.outcome))
	if how.failure != "" && l.options.hasLabel() {
		r.header = http.Header{"Gorilla-Failure": {url.PathEscape(cleanFailure(how.failure))}}
	}
	return r
}
