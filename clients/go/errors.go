package gorilla

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// Test for these errors with [errors.Is].
var (
	// ErrLockLost means that a lock ended before its release. Another holder may be working.
	ErrLockLost = errors.New("gorilla: lock lost")
	// ErrReleased means that the program itself has released the lock.
	ErrReleased = errors.New("gorilla: lock released")
	// ErrUnavailable means that no node could serve the call, and none executed it.
	ErrUnavailable = errors.New("gorilla: cluster unavailable")
	// ErrOutcomeUnknown means that the call may have taken effect.
	ErrOutcomeUnknown = errors.New("gorilla: outcome unknown")
	// ErrUnconfirmed means that work with a label or schedule has succeeded, but the cluster has not
	// confirmed its release. The work may run again.
	ErrUnconfirmed = errors.New("gorilla: success unconfirmed")
	// ErrClosed means that [Client.Close] was called.
	ErrClosed = errors.New("gorilla: client closed")
)

// A Code says why the cluster refused a call. A [RefusedError] matches its code in [errors.Is],
// also a code without a constant, such as Code("cooling_down").
type Code string

// The most common codes. docs/reference/api-problems.md lists all.
const (
	ErrLockHeld          Code = "lock_held"          // the lock is taken, and Wait is NoWait
	ErrWaitTimeout       Code = "wait_timeout"       // the lock was still taken after Wait
	ErrDeadlock          Code = "deadlock"           // the wait could never succeed
	ErrAlreadyDone       Code = "already_done"       // the label or due time has had a successful run
	ErrOverdue           Code = "overdue"            // with SkipOverdue, the next due time has come
	ErrAttemptsExhausted Code = "attempts_exhausted" // the due time has used its Attempts
	ErrJobPaused         Code = "job_paused"         // an operator has paused the job
	ErrUpgradeUnfinished Code = "upgrade_unfinished" // the cluster version is too low
)

const (
	codeLockNotFound       Code = "lock_not_found"
	codeTimeoutTooShort    Code = "timeout_too_short"
	codeCheckpointOutdated Code = "checkpoint_outdated"
	codeSuperseded         Code = "request_superseded"
	codeWaitReplaced       Code = "wait_replaced"
)

func (c Code) Error() string { return "gorilla: " + string(c) }

// A RefusedError is the cluster's definite refusal: the call had no effect.
type RefusedError struct {
	Status     int           // the HTTP status
	Code       Code          // stable, unlike Detail
	Detail     string        // an explanation for people
	Holder     string        // the owner that holds the lock, if the refusal names one
	RetryAfter time.Duration // when a retry may succeed, or 0

	problem problem
}

func (e *RefusedError) Error() string {
	if e.Holder != "" {
		return fmt.Sprintf("%v: %s The holder is %s.", e.Code, e.Detail, e.Holder)
	}
	return fmt.Sprintf("%v: %s", e.Code, e.Detail)
}

// Unwrap returns e.Code.
func (e *RefusedError) Unwrap() error { return e.Code }

// problem is the body of a node's error response.
type problem struct {
	Status                         int
	Code                           Code
	Detail, Bound, ScheduleWarning string
	RetryAfter, Remaining          float64
	Holder                         struct{ Owner string }
	Policy                         struct{ Rule string }
	Place                          *struct {
		Position int
		KeptFor  float64
	}
}

func newRefusal(p problem) *RefusedError {
	return &RefusedError{
		Status: p.Status, Code: p.Code, Detail: p.Detail,
		Holder: p.Holder.Owner, RetryAfter: seconds(p.RetryAfter), problem: p,
	}
}

// tableRefusals come from the lock table, which has then seen the request's idempotency key. So
// they also hold for earlier attempts.
var tableRefusals = []Code{
	ErrLockHeld, ErrWaitTimeout, ErrDeadlock, ErrAlreadyDone, ErrOverdue, ErrAttemptsExhausted,
	ErrJobPaused, codeLockNotFound, codeTimeoutTooShort,
	"session_not_found", "mode_conflict", "cooling_down", "policy_refused",
}

func (p problem) isFromTable() bool {
	return slices.Contains(tableRefusals, p.Code) || p.Policy.Rule != ""
}

// lateRefusal is a refusal that followed an attempt with an unknown outcome. It does not unwrap to
// the refusal, which would tell the caller that nothing was done.
type lateRefusal struct{ refusal *RefusedError }

func (e lateRefusal) Error() string {
	return fmt.Sprintf("%v: an attempt may have taken effect; then: %v", ErrOutcomeUnknown, e.refusal)
}

func (e lateRefusal) Unwrap() error { return ErrOutcomeUnknown }

// problemIn returns the refusal that ended a call, definite or not. Without one, its Code is empty.
func problemIn(err error) problem {
	switch err := err.(type) {
	case *RefusedError:
		return err.problem
	case lateRefusal:
		return err.refusal.problem
	}
	return problem{}
}

// contextError matches both the error and the cause of a context that has ended.
func contextError(ctx context.Context) error {
	cause := context.Cause(ctx)
	if errors.Is(cause, ctx.Err()) {
		return cause
	}
	return fmt.Errorf("%w: %w", ctx.Err(), cause)
}
