package gorilla

import (
	"context"
	"crypto/tls"
	"encoding/pem"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// A firewall is a listener that can forget its connections. They go silent, while new ones work.
type firewall struct {
	net.Listener
	generation atomic.Int32
}

type firewalledConn struct {
	net.Conn
	firewall   *firewall
	generation int32
}

func (f *firewall) Accept() (net.Conn, error) {
	conn, err := f.Listener.Accept()
	return &firewalledConn{conn, f, f.generation.Load()}, err
}

func (c *firewalledConn) Read(buffer []byte) (int, error) {
	for {
		n, err := c.Conn.Read(buffer)
		if err != nil || c.generation == c.firewall.generation.Load() {
			return n, err
		}
	}
}

const poolSize = 4

// A pooledServer responds to any request. Those for "fill" wait until poolSize of them have come,
// and those for "poll" until the test lets them end.
type pooledServer struct {
	*httptest.Server
	firewall       *firewall
	polled, finish chan struct{}
}

func newPooledServer(t *testing.T, protocol string) *pooledServer {
	s := &pooledServer{polled: make(chan struct{}), finish: make(chan struct{})}
	var filling sync.WaitGroup
	filling.Add(poolSize)
	s.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch strings.TrimPrefix(r.URL.Path, apiPath) {
		case "fill":
			filling.Done()
			filling.Wait()
		case "poll":
			close(s.polled)
			<-s.finish
		}
		w.Header().Set("X-Gorilla-Node", "n1")
		w.WriteHeader(http.StatusNoContent)
	}))
	s.firewall = &firewall{Listener: s.Listener}
	s.Listener, s.EnableHTTP2, s.Config.ErrorLog = s.firewall, protocol == "HTTP/2", log.New(io.Discard, "", 0)
	if protocol == "HTTP" {
		s.Start()
	} else {
		s.StartTLS()
	}
	t.Cleanup(s.Close)
	return s
}

// config returns settings with the client's own transport, or with one that hides its pool, as
// those for tracing do.
func (s *pooledServer) config(t *testing.T, isSupplied bool) (config Config) {
	switch {
	case isSupplied:
		inner := s.Client().Transport.(*http.Transport)
		inner.MaxIdleConnsPerHost = poolSize
		impatient := func(r *http.Request) (*http.Response, error) {
			if !strings.HasSuffix(r.URL.Path, "/lost") {
				return inner.RoundTrip(r)
			}
			ctx, cancel := context.WithTimeout(r.Context(), time.Second)
			defer cancel()
			return inner.RoundTrip(r.WithContext(ctx))
		}
		config.HTTPClient = &http.Client{Transport: roundTripper(impatient)}
	case s.TLS != nil:
		config.CAFile = filepath.Join(t.TempDir(), "ca.pem")
		os.WriteFile(config.CAFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}), 0o600)
	}
	return config
}

func get(t *testing.T, c *Client, endpoint, path string, timeout time.Duration) *failure {
	return c.attempt(t.Context(), endpoint, &request{method: http.MethodGet, path: path}, timeout, 0)
}

func wantSuccess(t *testing.T, f *failure) {
	t.Helper()
	if f != nil {
		t.Errorf("the attempt failed: %s", f.reason)
	}
}

func TestAttemptAfterATimeoutUsesANewConnection(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		protocol   string
		isSupplied bool
	}{
		"own": {"HTTP", false}, "own with TLS": {"TLS", false},
		"supplied": {"HTTP", true}, "supplied with TLS": {"TLS", true}, "supplied with HTTP2": {"HTTP/2", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			servers := []*pooledServer{newPooledServer(t, c.protocol), newPooledServer(t, c.protocol)}
			config := servers[0].config(t, c.isSupplied)
			config.Endpoints, config.AttemptTimeout = []string{servers[0].URL, servers[1].URL}, time.Minute
			client := must(New(config))
			defer client.Close()
			var calls sync.WaitGroup
			for _, s := range servers {
				// Without a first connection, HTTP/2 would open spare ones, which may reach the pool late.
				wantSuccess(t, get(t, client, s.URL, "first", time.Minute))
				for range poolSize {
					calls.Go(func() { wantSuccess(t, get(t, client, s.URL, "fill", time.Minute)) })
				}
			}
			calls.Wait()
			// This request keeps a connection of HTTP/2 from being idle, and must not be aborted.
			calls.Go(func() { wantSuccess(t, get(t, client, servers[0].URL, "poll", time.Minute)) })
			<-servers[0].polled
			for _, s := range servers {
				s.firewall.generation.Add(1)
			}
			timeout := time.Second
			if c.isSupplied { // it times out by itself, which leaves a slow machine time to empty the pool
				timeout = time.Minute
			}

			wantText(t, get(t, client, servers[0].URL, "lost", timeout), "no response")

			for _, s := range servers {
				wantSuccess(t, get(t, client, s.URL, "next", 20*time.Second))
			}
			close(servers[0].finish)
			calls.Wait()
		})
	}
}

func TestDeadlineOfTheCallerLeavesThePoolAlone(t *testing.T) {
	t.Parallel()
	s, ctx := newPooledServer(t, "HTTP/2"), newManualDeadline(time.Hour)
	defer close(s.finish)
	var handshakes atomic.Int32
	s.Client().Transport.(*http.Transport).TLSClientConfig.VerifyConnection = func(tls.ConnectionState) error {
		handshakes.Add(1)
		return nil
	}
	client := must(New(Config{Endpoints: []string{s.URL}, HTTPClient: s.Client()}))
	go func() { <-s.polled; ctx.pass() }()

	wantError(t, client.send(ctx, &request{method: http.MethodGet, path: "poll"}, time.Minute), context.DeadlineExceeded)

	wantSuccess(t, get(t, client, s.URL, "next", time.Minute))
	if n := handshakes.Load(); n != 1 {
		t.Errorf("%d connections, want 1", n)
	}
}

func TestErrorNamesTheProxyWithoutItsCredentials(t *testing.T) {
	t.Parallel()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusProxyAuthRequired)
	}))
	defer proxy.Close()
	address := must(url.Parse(proxy.URL))
	address.User = url.UserPassword("anna", "hunter2")
	for _, endpoint := range []string{"http://gorilla.invalid", "https://gorilla.invalid"} {
		transport := &http.Transport{Proxy: http.ProxyURL(address)}
		client := must(New(Config{Endpoints: []string{endpoint}, HTTPClient: &http.Client{Transport: transport}}))

		reason := get(t, client, endpoint, "cluster", time.Minute).reason

		wantText(t, reason, "through the proxy "+proxy.URL)
		if strings.Contains(reason, "anna") || strings.Contains(reason, "hunter2") {
			t.Errorf("%q shows the credentials", reason)
		}
	}
}
