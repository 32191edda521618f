package gorilla

import (
	"context"
	"time"
)

const (
	// shortPoll is the length of a poll near the front of a queue, where only a missing response
	// reveals a silent node. Each waitersPerSecond waiters add a second.
	shortPoll        = 4 * time.Second
	waitersPerSecond = 25
	keepPlace        = 5 * time.Second
)

// A wait consists of long polls, each of which keeps the place in the queue for the next.
type wait struct {
	*acquisition
	request  *request
	longest  time.Duration
	position int

	poll       time.Duration // the length of the latest poll
	keepsPlace bool
}

// queue requests the lock until the wait is over.
func (a *acquisition) queue(ctx context.Context, r *request) error {
	if a.options.Wait <= 0 {
		r.body = mustEncode(a.body)
		return a.send(ctx, r)
	}
	a.client.polls.Add(1)
	defer a.client.polls.Add(-1)
	w := &wait{acquisition: a, request: r, longest: a.client.config.MaxPoll}
	r.prepare = func(isRetry bool) time.Duration { return w.preparePoll(ctx, isRetry) }
	for {
		err := a.send(ctx, r)
		p := problemIn(err)
		if p.Code != ErrWaitTimeout && p.Code != codeWaitReplaced {
			return err
		}
		if p.Code == ErrWaitTimeout {
			a.obstacle = newRefusal(p)
		}
		// A place that is kept must be given up by a last poll.
		if !w.keepsPlace && time.Until(a.waitEnd) < attemptTimeoutMin {
			return err
		}
		a.warnOfSchedule(ctx, p.ScheduleWarning)
		a.key.omitted = false
		w.adaptPolls(ctx, p)
	}
}

// preparePoll makes the request the next poll, and returns how much longer its attempt may take.
func (w *wait) preparePoll(ctx context.Context, isRetry bool) time.Duration {
	left, body, poll := time.Until(w.waitEnd), w.body, w.longest
	if !w.key.omitted { // without a key, the next poll is another holder, and can't use the place
		crowd := max(w.position, int(w.client.polls.Load()))
		poll = min(poll, shortPoll+time.Duration(crowd/waitersPerSecond)*time.Second)
	}
	if w.obstacle == nil || isRetry { // only a response before the deadline tells a busy lock from an outage
		poll = min(poll, timeLeft(ctx)/2)
	}
	if w.keepsPlace = left > poll && !w.key.omitted; w.keepsPlace {
		body.KeepPlace = keepPlace.Seconds()
	}
	w.poll = max(time.Millisecond, min(poll, left)) // 0 would not queue
	body.Wait = w.poll.Seconds()
	w.request.body = mustEncode(body)
	w.key.advance()
	if w.keepsPlace && w.poll <= shortPoll && !isRetry {
		// The node ends such a poll by its own timer, even while the cluster has no leader.
		return max(0, w.poll-w.client.config.AttemptTimeout/2)
	}
	return w.poll
}

// adaptPolls sets the length of further polls by the response that has ended the latest.
func (w *wait) adaptPolls(ctx context.Context, p problem) {
	if p.Place != nil {
		if w.position = p.Place.Position; p.Place.KeptFor == 0 {
			w.position = 1 << 20 // short polls that lose their place would never reach the front
		}
	}
	if took := w.request.sent.elapsed(); took < w.poll-attemptTimeoutMin { // the cluster allows no longer wait
		w.longest = min(w.longest, max(time.Second, took))
		sleep(ctx, attemptTimeoutMin-took)
	}
}
