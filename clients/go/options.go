package gorilla

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"time"
	"unicode/utf8"
)

// NoWait as [Options].Wait fails with [ErrLockHeld] if the lock is taken.
const NoWait time.Duration = -1

// Options describe a hold. The zero value waits for an exclusive lock until the context ends.
type Options struct {
	// Wait limits the wait for the lock, which then fails with ErrWaitTimeout. Zero is no limit, and
	// any negative value is NoWait. A wait also goes on through an outage.
	Wait time.Duration
	// Lease is how long the lock outlives a program that crashes: 30 s by default. It does not limit
	// the work, because the client extends it. The HTTP API calls it timeout.
	Lease time.Duration
	// MaxLifetime, if set, is the time after which the lock counts as lost and is no longer extended.
	// It frees the lock of work that hangs.
	MaxLifetime time.Duration

	// Shared admits other shared holders, but no exclusive one.
	Shared bool
	// Limit admits that many holders, as a semaphore does. All must give the same limit,
	// unless a policy sets it.
	Limit int

	// Owner is the holder's name for people and policies; by default a unique one. Calls with the
	// same owner still exclude each other.
	Owner string
	// Reason is shown to others who look at the lock.
	Reason string
	// Metadata is shown too. It is encoded with encoding/json.
	Metadata any
	// Session is the id of a session of Owner, with which the lock ends. The program keeps it alive.
	Session string

	// OnceFor is a label, such as a version. After work for it has succeeded, calls fail with
	// ErrAlreadyDone.
	OnceFor string
	// Schedule is a cron expression. Its latest due time is the label, and the cluster reports due
	// times without a successful run. The fields from TimeZone to Attempts require it.
	Schedule string
	// TimeZone is the schedule's zone; by default its CRON_TZ= prefix, or else time.Local.
	TimeZone *time.Location
	// StartedAt selects the due time of a deliberate catch-up; by default the time of the call.
	StartedAt time.Time
	// Grace is the time after a due time from which the job counts as missed.
	Grace time.Duration
	// SkipOverdue ends the wait with ErrOverdue when the next due time comes.
	SkipOverdue bool
	// Attempts limits the runs of one due time, from 1 to 10.
	Attempts int
	// Description says what a job with OnceFor or Schedule does, on the web page and in
	// notifications: one line of up to 200 characters. The job retains its latest description, and
	// " " removes it.
	Description string
	// FailureMessage shows the message of a failed run's error to all who may look at the lock.
	// By default they see only its type, because a message may contain secrets.
	FailureMessage bool
}

// acquireBody is the body of an acquire request.
type acquireBody struct {
	Resources []string `json:"resources,omitzero"`
	Owner     string   `json:"owner"`
	Timeout   float64  `json:"timeout"`
	// Reuse is always false. So no other call can be using a grant, and every undo is safe.
	Reuse       bool            `json:"reuse"`
	Wait        float64         `json:"wait,omitzero"`
	KeepPlace   float64         `json:"keepPlace,omitzero"`
	Mode        string          `json:"mode,omitzero"`
	Limit       int             `json:"limit,omitzero"`
	Reason      string          `json:"reason,omitzero"`
	Metadata    json.RawMessage `json:"metadata,omitzero"`
	Session     string          `json:"session,omitzero"`
	OnceFor     string          `json:"onceFor,omitzero"`
	Schedule    string          `json:"schedule,omitzero"`
	TimeZone    string          `json:"timeZone,omitzero"`
	StartedAt   string          `json:"startedAt,omitzero"`
	Grace       float64         `json:"grace,omitzero"`
	SkipOverdue bool            `json:"skipOverdue,omitzero"`
	Attempts    int             `json:"attempts,omitzero"`
}

func (o *Options) hasLabel() bool { return o.OnceFor != "" || o.Schedule != "" }

// complete fills in the defaults. It validates only what the node can't.
func (o *Options) complete() error {
	o.Wait = max(NoWait, min(cmp.Or(o.Wait, forever), forever))
	o.Lease = min(cmp.Or(o.Lease, 30*time.Second), forever)
	o.MaxLifetime = cmp.Or(o.MaxLifetime, forever)
	hasJobOption := o.TimeZone != nil || !o.StartedAt.IsZero() || o.Grace != 0 || o.SkipOverdue || o.Attempts != 0
	switch {
	case hasJobOption && o.Schedule == "":
		return errors.New("TimeZone, StartedAt, Grace, SkipOverdue and Attempts require Schedule")
	case o.Description != "" && !o.hasLabel():
		return errors.New("Description: requires OnceFor or Schedule; other locks have a Reason")
	case o.Session != "" && o.Owner == "":
		return errors.New("Session: requires the session's Owner")
	case !utf8.ValidString(o.Owner) || !utf8.ValidString(o.OnceFor):
		return errors.New("Owner and OnceFor must be UTF-8")
	}
	return errors.Join(
		validateDuration("Lease", o.Lease),
		validateDuration("MaxLifetime", o.MaxLifetime),
		validateDuration("Grace", cmp.Or(o.Grace, forever)),
	)
}

func (o *Options) newBody() (body acquireBody, err error) {
	body = acquireBody{
		Owner: o.Owner, Timeout: o.Lease.Seconds(), Limit: o.Limit, Reason: o.Reason, Session: o.Session,
		OnceFor: o.OnceFor, Schedule: o.Schedule, Grace: o.Grace.Seconds(),
		SkipOverdue: o.SkipOverdue, Attempts: o.Attempts,
	}
	if o.Shared {
		body.Mode = "shared"
	}
	if o.Metadata != nil {
		if body.Metadata, err = encode(o.Metadata); err != nil {
			return body, fmt.Errorf("Metadata: %w", err)
		}
	}
	return body, nil
}

// encode is json.Marshal without the escapes for HTML, which would count against limits on sizes.
func encode(value any) ([]byte, error) {
	var content bytes.Buffer
	encoder := json.NewEncoder(&content)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return bytes.TrimSpace(content.Bytes()), err
}

// mustEncode encodes a request body, whose fields are all valid JSON.
func mustEncode(body any) []byte {
	content, err := encode(body)
	if err != nil {
		panic(err)
	}
	return content
}
