package gorilla

import (
	"context"
	"net/http"
	"slices"
)

// undo frees whatever a failed acquisition holds or waits for. It can be repeated after an outage.
func (a *acquisition) undo(ctx context.Context) error {
	err := a.releaseUnused(ctx)
	if !isOutage(err) {
		a.key.free()
	}
	return err
}

func (a *acquisition) releaseUnused(ctx context.Context) error {
	send := func(r *request) error {
		a.key.advance()
		return a.client.send(ctx, r, releaseTimeout)
	}
	// Any write in the slot cancels the requests that are still on their way. Without a grant to
	// release, a token that holds nothing will do.
	known := a.unused
	if known == nil {
		known = &grant{lease: lease{Resource: a.resources[0], Token: "no-token-undoing-acquire"}}
	}
	release := known.newRelease(&a.key, a.unusedQuery())
	release.isForHold = a.unused != nil
	if err := send(release); err != nil && problemIn(err).Code != codeLockNotFound {
		return err
	}
	// Look first, because a needless grant would start a policy's gap.
	if isPresent, err := a.mayHoldOrWait(ctx); !isPresent {
		return err
	}
	// The same holder's request returns its grant. The shortest wait takes it out of the queue.
	granted, body := new(grant), a.body
	body.Wait = 0.001
	r := a.newRequest(granted)
	r.body = mustEncode(body)
	if err := send(r); err != nil {
		return err
	}
	a.unused = granted
	return send(granted.newRelease(&a.key, a.unusedQuery()))
}

// abandonGrant releases the unused grant in the background, and makes the call a new holder. The
// release may arrive at any later time, so no request may get that grant back.
func (a *acquisition) abandonGrant(ctx context.Context) {
	release := a.unused.newRelease(new(requestKey), a.unusedQuery())
	a.unused, a.key.instance = nil, newInstance()
	a.client.cleanUp(ctx, a.resources, a.options.Lease, func(ctx context.Context) error {
		err := a.client.send(ctx, release, releaseTimeout)
		if !isOutage(err) {
			release.key.free()
		}
		return err
	})
}

// unusedQuery keeps a grant under which no work began from counting as an attempt.
func (a *acquisition) unusedQuery() string {
	if a.options.hasLabel() {
		return "?started=false"
	}
	return ""
}

func (a *acquisition) mayHoldOrWait(ctx context.Context) (bool, error) {
	type party struct{ Owner string }
	type lockState struct {
		Resource         string
		Holders, Waiters []party
		MoreWaiters      int // those that a long queue does not list
	}
	isOwn := func(p party) bool { return isSameName(a.body.Owner, p.Owner) }
	names := a.resources
	if a.kind == allLocks {
		names = names[:1]
	}
	for _, name := range names {
		var state lockState
		accept := decodeInto(&state, func(s *lockState) bool { return isSameName(name, s.Resource) })
		if err := a.client.send(ctx, &request{method: http.MethodGet, path: lockPath(name), accept: accept}, releaseTimeout); err != nil {
			return false, err
		}
		if state.MoreWaiters > 0 || slices.ContainsFunc(state.Holders, isOwn) || slices.ContainsFunc(state.Waiters, isOwn) {
			return true, nil
		}
	}
	return false, nil
}
