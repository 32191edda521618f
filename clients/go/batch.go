package gorilla

import (
	"bytes"
	"context"
	"encoding/json"
	"math/bits"
	"net/http"
	"slices"
	"strconv"
	"time"
)

const (
	// gatherTime lets the extensions that are due at one moment find each other.
	gatherTime      = 5 * time.Millisecond
	batchedLeaseMin = time.Second
	operationsMax   = 256
	batchSizeMax    = 60_000 // a node takes 64 KiB
	batchSuspension = time.Minute
)

// A batch carries the first attempts of background extensions to one endpoint. Retries go alone, so
// a fault that only batches meet costs no lock.
type batch struct {
	operations []*operation
	size       int
	timeout    time.Duration // the longest of its attempts
	done       chan struct{}
	trace      connectionTrace

	failure   *failure // of the whole batch
	uncertain bool
}

type operation struct {
	ctx     context.Context
	encoded []byte
	result  *operationResult
}

type operationResult struct {
	Status, RetryAfter int
	Body               json.RawMessage
}

// mayBatchLocked reports whether the lock's extensions may share batches with those of other locks.
// A supplied transport may take a trace or a credential from each call's context.
func (l *Lock) mayBatchLocked() bool {
	if l.grant.Group != "" || l.latest.length < batchedLeaseMin || l.client.config.hasTransport() {
		return false
	}
	l.client.mu.Lock()
	defer l.client.mu.Unlock()
	return len(l.client.held) > 1
}

// align shortens the time until an extension, by less than a quarter of the interval between
// extensions, so that it ends at a moment that other locks choose too.
func (c *Client) align(until, interval time.Duration) time.Duration {
	step := time.Duration(1) << (bits.Len64(uint64(interval/4)) - 1)
	return until - (time.Since(c.created)+until)%step
}

// attemptInBatch is like attempt, within the time of limited. If isSettled is false, r must go alone.
func (c *Client) attemptInBatch(ctx, limited context.Context, endpoint string, r *request, timeout time.Duration) (f *failure, isSettled bool) {
	own := &operation{ctx: limited, encoded: mustEncode(map[string]any{
		"method": r.method, "path": apiPath + r.path, "body": json.RawMessage(r.body), "idempotencyKey": r.key.value(),
	})}
	r.sent = now()
	b := c.joinBatch(endpoint, own, timeout)
	if b == nil {
		return nil, false
	}
	select {
	case <-b.done:
	case <-limited.Done():
		r.markUncertain()
		if ctx.Err() == nil { // the retry must not wait for the batch to do this
			b.trace.route.Load().report(false)
			c.discardConnections(ctx, timeout)
		}
		return judgeError(limited.Err(), timeout), true
	}
	if b.uncertain {
		r.markUncertain()
	}
	if own.result == nil {
		return b.failure, b.failure != nil
	}
	header := http.Header{"Content-Type": {"application/problem+json"}, "Retry-After": {strconv.Itoa(own.result.RetryAfter)}}
	return r.judgeResponse(&http.Response{StatusCode: own.result.Status, Header: header}, own.result.Body), true
}

// joinBatch returns nil if the endpoint has refused a batch recently.
func (c *Client) joinBatch(endpoint string, own *operation, timeout time.Duration) *batch {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.batchRefused[endpoint]) < batchSuspension {
		return nil
	}
	b := c.gathering[endpoint]
	if b == nil || len(b.operations) == operationsMax || b.size+len(own.encoded) > batchSizeMax {
		b = &batch{done: make(chan struct{})}
		c.gathering[endpoint] = b
		time.AfterFunc(gatherTime, func() { c.sendBatch(endpoint, b) })
	}
	b.operations = append(b.operations, own)
	b.size += len(own.encoded) + len(",")
	b.timeout = max(b.timeout, timeout)
	return b
}

// sendBatch sets a result for each operation, or a failure for all, or neither if they must go alone.
func (c *Client) sendBatch(endpoint string, b *batch) {
	defer close(b.done)
	c.mu.Lock()
	if c.gathering[endpoint] == b {
		delete(c.gathering, endpoint)
	}
	c.mu.Unlock()
	operations := slices.DeleteFunc(b.operations, func(one *operation) bool { return one.ctx.Err() != nil })
	if len(operations) < 2 {
		return
	}
	r := newBatchRequest(operations)
	r.trace = &b.trace
	f := c.attempt(c.open, endpoint, r, b.timeout, 0)
	b.uncertain = r.uncertain
	if f != nil && (f.permanent || f.problem.Status/100 == 4) { // such as a proxy that forwards only known paths
		c.mu.Lock()
		defer c.mu.Unlock()
		c.batchRefused[endpoint] = time.Now()
		return
	}
	b.failure = f
}

// newBatchRequest returns a request whose success fills in the results of the operations.
func newBatchRequest(operations []*operation) *request {
	var encoded [][]byte
	for _, one := range operations {
		encoded = append(encoded, one.encoded)
	}
	return &request{
		method: http.MethodPost, path: "batch", isForHold: true,
		key:  &requestKey{omitted: true}, // a write, whose keys are in its operations
		body: slices.Concat([]byte(`{"operations":[`), bytes.Join(encoded, []byte(",")), []byte("]}")),
		accept: func(body []byte) bool {
			var response struct{ Results []operationResult }
			if json.Unmarshal(body, &response) != nil || len(response.Results) != len(operations) {
				return false
			}
			for i, one := range operations {
				one.result = &response.Results[i]
			}
			return true
		},
	}
}
