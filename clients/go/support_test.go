package gorilla

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// node is a node of a cluster that the tests may use. tests/e2e/go starts one.
var node = os.Getenv("GORILLA_TEST_NODE")

func TestMain(m *testing.M) {
	flag.Parse()
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "GORILLA_") && !strings.HasPrefix(name, "GORILLA_TEST_") {
			os.Unsetenv(name)
		}
	}
	os.Setenv("GORILLA_ENDPOINTS", node)
	if node == "" {
		fmt.Println("GORILLA_TEST_NODE is not set, so the examples and the tests with a cluster are skipped")
		flag.Set("test.skip", "^Example")
	}
	m.Run()
}

// A fixture is a client behind a proxy that can inject faults.
type fixture struct {
	*Client
	t     *testing.T
	name  string // a lock of this test alone
	proxy *httptest.Server

	mu    sync.Mutex
	fault func(w http.ResponseWriter, r *http.Request) (handled bool)
	log   bytes.Buffer
}

func newFixture(t *testing.T, changes ...func(*Config)) *fixture {
	t.Helper()
	if node == "" {
		t.Skip("GORILLA_TEST_NODE is not set")
	}
	f := &fixture{t: t, name: "go/" + rand.Text()}
	f.proxy = httptest.NewServer(f)
	config := Config{Endpoints: []string{f.proxy.URL}, Logger: slog.New(slog.NewTextHandler(f, nil))}
	// Faults count requests, so a stall must not cause a retry. A release that records no success keeps
	// its timeout of 5 s.
	config.AttemptTimeout, config.CallTimeout = time.Minute, 2*time.Minute
	for _, change := range changes {
		change(&config)
	}
	f.Client = must(New(config))
	t.Cleanup(func() {
		f.inject(nil)
		f.Close()
		f.proxy.Close()
	})
	return f
}

func (f *fixture) Write(line []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.log.Write(line)
}

func (f *fixture) logged() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.log.String()
}

func (f *fixture) inject(fault func(http.ResponseWriter, *http.Request) bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fault = fault
}

// refuseAll makes the proxy respond as a node without a quorum does.
func refuseAll(w http.ResponseWriter, _ *http.Request) bool {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(http.StatusServiceUnavailable)
	io.WriteString(w, `{"status": 503, "code": "no_quorum", "detail": "No leader."}`)
	return true
}

// notFound makes the proxy respond as a server that is no node does, which ends a call at once.
func notFound(w http.ResponseWriter, r *http.Request) bool {
	http.NotFound(w, r)
	return true
}

func (f *fixture) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.mu.Lock()
	fault := f.fault
	f.mu.Unlock()
	if fault != nil && fault(w, r) {
		return
	}
	response, err := direct.RoundTrip(forwarded(r).WithContext(r.Context()))
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	defer response.Body.Close()
	for name, values := range response.Header {
		w.Header()[name] = values
	}
	w.WriteHeader(response.StatusCode)
	io.Copy(w, response.Body)
}

var direct = &http.Transport{DisableKeepAlives: true}

// bodyOf returns the body of r, which can be read again afterwards.
func bodyOf(r *http.Request) []byte {
	body, _ := io.ReadAll(r.Body)
	r.Body = io.NopCloser(bytes.NewReader(body))
	return body
}

// waitOf returns how long r asks the node to wait.
func waitOf(r *http.Request) time.Duration {
	var body acquireBody
	json.Unmarshal(bodyOf(r), &body)
	return seconds(body.Wait)
}

type counter struct{ atomic.Int32 }

func (c *counter) countIf(condition bool) int {
	if condition {
		return int(c.Add(1))
	}
	return int(c.Load())
}

// forwarded returns a copy of r for the node.
func forwarded(r *http.Request) *http.Request {
	request := must(http.NewRequest(r.Method, node+r.RequestURI, bytes.NewReader(bodyOf(r))))
	request.Header = r.Header.Clone()
	return request
}

// exchange sends a request to the node, and returns the body of the response.
func exchange(request *http.Request) string {
	response := must(direct.RoundTrip(request))
	defer response.Body.Close()
	return string(must(io.ReadAll(response.Body)))
}

func callNode(method, path string) string {
	return exchange(must(http.NewRequest(method, node+apiPath+path, nil)))
}

// state returns how many holders and waiters the test's lock has.
func (f *fixture) state() (holders, waiters int) {
	var state struct{ Holders, Waiters []any }
	if err := json.Unmarshal([]byte(callNode("GET", lockPath(f.name))), &state); err != nil {
		panic(err)
	}
	return len(state.Holders), len(state.Waiters)
}

func (f *fixture) isFree() bool {
	holders, waiters := f.state()
	return holders+waiters == 0
}

// awaitUndo waits for the background work, for longer than Close does.
func (f *fixture) awaitUndo() {
	f.t.Helper()
	eventually(f.t, "the undo has ended", func() bool {
		f.Client.mu.Lock()
		defer f.Client.mu.Unlock()
		return len(f.cleanups) == 0
	})
}

func (f *fixture) runs() string {
	return callNode("GET", strings.Replace(lockPath(f.name), "locks/", "runs/", 1))
}

// makeExtensionDue ages a one-hour lease by 20 minutes: its extension is due, but no stall can make it expire.
func makeExtensionDue(lock *Lock) {
	lock.mu.Lock()
	defer lock.mu.Unlock()
	lock.latest.sent.wall = lock.latest.sent.wall.Add(-20 * time.Minute)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("waited in vain until %s", what)
		}
	}
}

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("got the error %v, want %v", got, want)
	}
}

func wantOtherError(t *testing.T, got error, unwanted ...error) {
	t.Helper()
	for _, one := range unwanted {
		if errors.Is(got, one) {
			t.Errorf("the error %v matches %v", got, one)
		}
	}
}

func wantText(t *testing.T, got any, part string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(got), part) {
		t.Errorf("got %q, want a text with %q", fmt.Sprint(got), part)
	}
}
