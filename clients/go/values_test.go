package gorilla

import (
	"context"
	"encoding/json"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// unused is an endpoint for clients that send nothing.
var unused = []string{"http://gorilla.invalid"}

func TestConfigComesFromTheEnvironmentUnlessItIsGiven(t *testing.T) {
	t.Setenv("GORILLA_ENDPOINTS", " https://a.invalid/, http://b.invalid:1/locks/api/v1 ")
	t.Setenv("GORILLA_DEADLINE", "1m 30s")
	t.Setenv("GORILLA_ATTEMPT", "2.5")
	t.Setenv("GORILLA_WAIT_SLICE", "10")
	t.Setenv("GORILLA_TOKEN", "Bearer abc\n")
	t.Setenv("GORILLA_TOKEN_FILE", "missing")
	t.Setenv("GORILLA_CLIENT_NAME", "web")

	client := must(New(Config{MaxPoll: time.Second}))

	c := client.config
	if !slices.Equal(c.Endpoints, []string{"https://a.invalid", "http://b.invalid:1/locks"}) || client.token() != "abc" ||
		c.CallTimeout != 90*time.Second || c.AttemptTimeout != 2500*time.Millisecond || c.MaxPoll != time.Second || c.Name != "web" {
		t.Errorf("got %+v", c)
	}
}

func TestTokenFileIsReadAgainAndMayBeMissingForAMoment(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	t.Setenv("GORILLA_TOKEN_FILE", path)
	t.Setenv("GORILLA_ID_TOKEN", "last choice")
	os.WriteFile(path, []byte("first\n"), 0o600)
	client := must(New(Config{Endpoints: unused}))
	os.WriteFile(path, []byte("second\n"), 0o600)
	wantText(t, client.token(), "second")
	os.Remove(path)
	wantText(t, client.token(), "second")
}

func TestInvalidConfigIsRefusedWithoutShowingSecrets(t *testing.T) {
	for want, config := range map[string]Config{
		"URL 1 must be like": {Endpoints: []string{"http://user:hunter2@host"}},
		"URL 2 must be like": {Endpoints: []string{"http://a.invalid,b.invalid:4000"}},
		"has no URL":         {Endpoints: []string{""}},
		"one word":           {Token: "hunter2 hunter2"},
		"TokenFile: no such": {TokenFile: "hunter2"},
		"either Token or":    {Token: "hunter2", TokenFile: "b"},
		"has no certificate": {CAFile: "go.mod"},
		"CertFile: open":     {CertFile: "missing"},
		"requires CertFile":  {KeyFile: "key"},
		"CallTimeout: is 15": {CallTimeout: 15},
		"configure TLS":      {CAFile: "ca", HTTPClient: &http.Client{Transport: direct}},
	} {
		_, err := New(config)
		if wantText(t, err, want); err != nil && strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%v shows a secret", err)
		}
	}
	t.Setenv("GORILLA_DEADLINE", "soon")
	_, err := New(Config{})
	wantText(t, err, "GORILLA_DEADLINE: write it like")
}

func TestInvalidArgumentsAreRefusedBeforeAnyRequest(t *testing.T) {
	transport := roundTripper(func(*http.Request) (*http.Response, error) { panic("a request was sent") })
	client, ctx := must(New(Config{Endpoints: unused, HTTPClient: &http.Client{Transport: transport}})), t.Context()
	hold := func(options Options) error { return client.Hold(ctx, "a", options, succeed) }
	for want, err := range map[string]error{
		"not empty":        client.Hold(ctx, "", Options{}, succeed),
		"must be UTF-8":    client.HoldAll(ctx, []string{"a", "\xff"}, Options{}, succeed),
		"at least one":     client.HoldAny(ctx, nil, Options{}, succeed),
		"any free lock":    client.HoldAny(ctx, []string{"a"}, Options{OnceFor: "v1"}, succeed),
		"work is nil":      client.Hold(ctx, "a", Options{}, nil),
		"Lease: is 30ns":   hold(Options{Lease: 30}),
		"require Schedule": hold(Options{SkipOverdue: true}),
		"session's Owner":  hold(Options{Session: "id"}),
		"Metadata: json":   hold(Options{Metadata: math.NaN()}),
		"no IANA name":     hold(Options{Schedule: "@daily", TimeZone: time.FixedZone("odd", 1000)}),
	} {
		wantText(t, err, want)
	}
}

func TestNameOfAnotherLockIsNotTakenForANormalisedName(t *testing.T) {
	for sent, got := range map[string]string{"a": "b", "é/1": "é/2", "é": "%C3%A9", "ü/x": "ü%2Fx", "ö": ""} {
		if isSameName(sent, got) {
			t.Errorf("%q passes for %q", got, sent)
		}
	}
	for _, sent := range [][]string{{"é", "ü"}, {"ü", "é"}, {"u\u0308", "e\u0301"}} {
		if name, _ := matchName(sent, "é"); name != "é" {
			t.Errorf("got %q of %q", name, sent)
		}
	}
}

func TestSleepCountsAfterTheClockWasSetBackAndAnExtensionConfirmedLess(t *testing.T) {
	lock := &Lock{best: confirmation{now(), time.Hour}}
	advanceClock := func(by time.Duration) {
		lock.best.sent.wall, lock.latest.sent.wall = lock.best.sent.wall.Add(-by), lock.latest.sent.wall.Add(-by)
	}

	advanceClock(-24 * time.Hour)
	lock.setLease(confirmation{now(), time.Minute})
	before := lock.leaseLeftLocked()
	advanceClock(time.Hour)

	if after := lock.leaseLeftLocked(); before < 30*time.Minute || after > 0 {
		t.Errorf("%v were left before an hour of sleep, and %v after it", before, after)
	}
}

func TestZoneIsNamedByItsOffsets(t *testing.T) {
	for want, zone := range map[string]*time.Location{
		"Europe/Berlin": must(time.LoadLocation("Europe/Berlin")),
		"Etc/GMT-1":     time.FixedZone("CET", 3600), // the IANA zone of that name has summer time
		"UTC":           time.FixedZone("", 0),
	} {
		if got, err := findZoneName(zone, time.Now()); got != want {
			t.Errorf("got %q and %v, want %q", got, err, want)
		}
	}
}

func TestStartDoesNotYieldToOneThatMayGiveUpSooner(t *testing.T) {
	job := Options{Schedule: "@daily", TimeZone: time.UTC, SkipOverdue: true}
	for why, change := range map[string]func(*acquisition){
		"a shorter wait":   func(a *acquisition) { a.options.Wait, a.waitEnd = time.Second, time.Now() },
		"its own context":  func(a *acquisition) { a.cancelled = make(chan struct{}) },
		"another schedule": func(a *acquisition) { a.body.Schedule = "@hourly" },
		"an earlier start": func(a *acquisition) { a.options.StartedAt = time.Now().Add(-time.Hour) },
		"a future start":   func(a *acquisition) { a.options.StartedAt = time.Now().Add(time.Hour) },
	} {
		client := must(New(Config{Endpoints: unused}))
		start := func() *acquisition {
			a := must(client.newAcquisition(context.Background(), oneLock, []string{"job"}, job))
			client.registerStart(a)
			return a
		}
		older := start()
		change(start())
		if client.yieldToNewerStart(older) != nil {
			t.Errorf("it yields to a call with %s", why)
		}
		if start(); client.yieldToNewerStart(older) == nil {
			t.Error("it does not yield to an equal call")
		}
	}
}

// It is not parallel, because it replaces findUserName.
func TestExactlyOneOfTwoConcurrentStartsYields(t *testing.T) {
	for name, job := range map[string]Options{
		"no limit": {}, "a limited wait": {Wait: time.Hour}, "a given start": {StartedAt: time.Now()},
	} {
		job.Schedule, job.TimeZone, job.SkipOverdue = "@daily", time.UTC, true
		client := must(New(Config{Endpoints: unused}))
		start := func() { client.registerStart(must(client.newAcquisition(t.Context(), oneLock, []string{"job"}, job))) }
		original := findUserName
		findUserName = func() string {
			findUserName = original
			time.Sleep(time.Millisecond) // so that a coarse clock advances
			start()
			return original()
		}

		start()

		yields := func(place int) bool { return client.yieldToNewerStart(client.starts[place]) != nil }
		if yields(0) == yields(1) {
			t.Errorf("with %s, both calls yield, or neither does", name)
		}
	}
}

func TestOnlyLabelsThatAreTheSameEveryTimeCountAsMistakes(t *testing.T) {
	for label, want := range map[string]bool{
		"1d": true, "@daily": true, "0 22 * * *": true, "${DATE}": true,
		"2025-05-04": false, "v42": false, "123456d": false, "release 1 of 2": false,
	} {
		if mistakenLabel().MatchString(label) != want {
			t.Errorf("%q: want %v", label, want)
		}
	}
}

func TestFailureTextsAreCleanedAsNodesCleanThem(t *testing.T) {
	cases := [][2]string{{"a\xffb", "a\ufffdb"}, {strings.Repeat("é", 600) + "x", strings.Repeat("é", 511) + "x"}}
	// tests/e2e/go adds the cases that all clients share.
	if text := os.Getenv("GORILLA_TEST_FAILURE_TEXTS"); text != "" {
		var shared [][2]string
		wantError(t, json.Unmarshal([]byte(text), &shared), nil)
		cases = append(cases, shared...)
	}
	for _, c := range cases {
		if got := cleanFailure(c[0]); got != c[1] {
			t.Errorf("got %q, want %q", got, c[1])
		}
	}
}
