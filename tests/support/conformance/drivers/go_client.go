// The driver of the Go client.
package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"gorilla.invalid/gorilla"
)

type fields = map[string]any

type command struct {
	Do, Program, Endpoint, Token, Shares string
	Take, Mode, Owner, Label, Schedule   string
	Reason, Trouble                      string
	KeepSession                          bool `json:"keep_session"`
	Resources, Addresses                 []string
	Slice, Timeout, Session, Block       float64
	Wait                                 *float64
	Limit, Attempts                      int
	Fail                                 bool
	Value                                any
	Environment                          map[string]string
	MaxLifetime                          float64   `json:"max_lifetime"`
	TimeZone                             string    `json:"time_zone"`
	StartedAt                            time.Time `json:"started_at"`
	SkipOverdue                          bool      `json:"skip_overdue"`
	NotJSON                              string    `json:"not_json"`
}

var (
	errWork = errors.New("the work failed")
	notJSON = fields{
		"nan":      math.NaN(),
		"infinity": fields{"best": []float64{math.Inf(1)}},
		"date":     time.Date(10000, 1, 1, 0, 0, 0, 0, time.UTC),
	}
	// errorNames are in order of precedence.
	errorNames = []struct {
		err  error
		name string
	}{
		{gorilla.ErrLockLost, "LockLost"},
		{errWork, "WorkError"},
		{gorilla.ErrOutcomeUnknown, "OutcomeUnknown"},
		{gorilla.ErrUnavailable, "Unavailable"},
		{gorilla.ErrAlreadyDone, "AlreadyDone"},
		{gorilla.ErrClosed, "ClosedError"},
	}
	output sync.Mutex
)

func monotonicNow() float64 {
	const clockMonotonic = 1
	var t syscall.Timespec
	syscall.Syscall(syscall.SYS_CLOCK_GETTIME, clockMonotonic, uintptr(unsafe.Pointer(&t)), 0)
	return float64(t.Nano()) / 1e9
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

type program struct {
	opening   command
	client    *gorilla.Client
	open      context.Context
	close     context.CancelFunc
	commands  chan command
	interrupt context.CancelFunc
	sessions  map[string]string // by owner
}

func (p *program) report(event string, observed fields) {
	if observed["at"] == nil {
		observed["at"] = monotonicNow()
	}
	observed["program"], observed["event"] = p.opening.Program, event
	output.Lock()
	defer output.Unlock()
	fmt.Printf("%s\n", must(json.Marshal(observed)))
}

func (p *program) reportResult(event string, err error) {
	if err == nil {
		p.report(event, fields{"error": nil})
		return
	}
	name := fmt.Sprintf("%T", err)
	for _, known := range errorNames {
		if errors.Is(err, known.err) {
			name = known.name
			break
		}
	}
	p.report(event, fields{"error": name, "message": err.Error()})
}

func (p *program) sample(lock *gorilla.Lock, event string, observed fields) {
	observed["at"] = monotonicNow()
	observed["remaining"] = lock.Remaining().Seconds()
	p.report(event, observed)
}

func (p *program) hold(ctx context.Context, c command, commands <-chan command) error {
	for name, value := range c.Environment {
		os.Setenv(name, value)
	}
	options := gorilla.Options{
		Lease: seconds(cmp.Or(c.Timeout, c.Session)), MaxLifetime: seconds(c.MaxLifetime),
		Shared: c.Mode == "shared", Limit: c.Limit, Owner: c.Owner, OnceFor: c.Label,
		Schedule: c.Schedule, StartedAt: c.StartedAt, SkipOverdue: c.SkipOverdue, Attempts: c.Attempts,
		Reason: c.Reason,
	}
	if c.Wait != nil {
		options.Wait = cmp.Or(seconds(*c.Wait), gorilla.NoWait)
	}
	if c.TimeZone != "" {
		options.TimeZone = must(time.LoadLocation(c.TimeZone))
	}
	if c.Session > 0 {
		options.Owner = cmp.Or(options.Owner, p.opening.Program)
		if !c.KeepSession || p.sessions[options.Owner] == "" {
			id, err := p.openSession(options.Owner, c.Session)
			if err != nil {
				return err
			}
			p.sessions[options.Owner] = id
		}
		options.Session = p.sessions[options.Owner]
	}
	work := func(ctx context.Context, lock *gorilla.Lock) error { return p.work(ctx, lock, commands) }
	switch c.Take {
	case "all":
		return p.client.HoldAll(ctx, c.Resources, options, work)
	case "any":
		return p.client.HoldAny(ctx, c.Resources, options, work)
	}
	return p.client.Hold(ctx, c.Resources[0], options, work)
}

// openSession does what the client leaves to a program: it opens a session, and keeps it alive.
func (p *program) openSession(owner string, ttl float64) (string, error) {
	id, err := p.callSession(http.MethodPost, "", must(json.Marshal(fields{"owner": owner, "ttl": ttl})))
	if err != nil {
		return "", err
	}
	p.report("session", fields{"id": id})
	go func() {
		for range time.Tick(seconds(ttl / 3)) {
			if p.open.Err() != nil {
				return
			}
			go p.callSession(http.MethodPut, "/"+id, nil)
		}
	}()
	return id, nil
}

func (p *program) callSession(method, path string, body []byte) (id string, err error) {
	ctx, cancel := context.WithTimeout(p.open, 10*time.Second)
	defer cancel()
	request := must(http.NewRequestWithContext(ctx, method, p.opening.Endpoint+"/api/v1/sessions"+path, bytes.NewReader(body)))
	request.Header.Set("Content-Type", "application/json")
	if p.opening.Token != "" {
		request.Header.Set("Authorization", "Bearer "+p.opening.Token)
	}
	response, err := http.DefaultTransport.RoundTrip(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	var session struct{ ID string }
	if json.NewDecoder(response.Body).Decode(&session) != nil || session.ID == "" {
		return "", errors.New("no session: " + response.Status)
	}
	return session.ID, nil
}

func (p *program) work(ctx context.Context, lock *gorilla.Lock, commands <-chan command) error {
	started := fields{
		"checkpoint": lock.Checkpoint(), "checkpoint_is_current": lock.CheckpointIsCurrent(),
		"label": nil, "due_at": nil,
	}
	if lock.Label() != "" {
		started["label"] = lock.Label()
	}
	if !lock.DueAt().IsZero() {
		started["due_at"] = lock.DueAt().Unix()
	}
	p.sample(lock, "started", started)
	for {
		c := command{Do: "sample"}
		select {
		case c = <-commands:
		case <-p.open.Done():
			return errWork
		case <-time.After(time.Second):
		}
		switch c.Do {
		case "sample":
			p.sample(lock, "sample", fields{})
		case "save":
			if c.NotJSON != "" {
				c.Value = notJSON[c.NotJSON]
			}
			p.reportResult("saved", lock.SaveCheckpoint(context.WithoutCancel(ctx), c.Value))
		case "release":
			p.report("releasing", fields{})
			p.reportResult("released", lock.Finish(ctx, nil))
		case "stop":
			<-ctx.Done()
			p.report("stopping", fields{})
		case "end":
			time.Sleep(seconds(c.Block))
			p.sample(lock, "sample", fields{})
			p.report("finished", fields{"failed": c.Fail})
			if c.Fail {
				return errWork
			}
			return nil
		}
	}
}

func main() {
	programs := map[string]*program{}
	for input := json.NewDecoder(os.Stdin); ; {
		var c command
		if err := input.Decode(&c); errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			panic(err)
		}
		p := programs[c.Program]
		switch c.Do {
		case "open":
			p = &program{opening: c, sessions: map[string]string{}}
			if c.Shares != "" {
				p.client = programs[c.Shares].client
			} else {
				p.client = must(gorilla.New(gorilla.Config{Endpoints: []string{c.Endpoint}, Token: c.Token, MaxPoll: seconds(c.Slice)}))
			}
			p.open, p.close = context.WithCancel(context.Background())
			programs[c.Program] = p
			p.report("opened", fields{"pid": os.Getpid()})
		case "hold":
			ctx, cancel := context.WithCancel(p.open)
			commands := make(chan command, 100)
			p.interrupt, p.commands = cancel, commands
			go func() { p.reportResult("ended", p.hold(ctx, c, commands)) }()
		case "interrupt":
			p.interrupt()
		case "surround":
			surround(c)
			p.report("surrounded", fields{})
		case "stop":
			p.interrupt()
			p.commands <- c
		case "close":
			p.close()
			if p.opening.Shares != "" {
				p.reportResult("closed", nil)
			} else {
				go func() { p.reportResult("closed", p.client.Close()) }()
			}
		default:
			p.commands <- c
		}
	}
}
