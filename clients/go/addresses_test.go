package gorilla

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Response codes of DNS, and no response.
const (
	dnsSuccess int32 = 0
	dnsFailure int32 = 2
	dnsNoName  int32 = 3
	dnsSilence int32 = -1
)

// A nameServer gives every name the same addresses on loopback.
type nameServer struct {
	net.PacketConn
	addresses []string
	code      atomic.Int32
}

func newNameServer(t *testing.T, addresses ...string) *nameServer {
	s := &nameServer{PacketConn: must(net.ListenPacket("udp", "127.0.0.1:0")), addresses: addresses}
	t.Cleanup(func() { s.Close() })
	go func() {
		for query := make([]byte, 1500); ; {
			n, sender, err := s.ReadFrom(query)
			if err != nil {
				return
			}
			if code := s.code.Load(); code != dnsSilence {
				s.WriteTo(s.respond(query[:n], code), sender)
			}
		}
	}()
	return s
}

func (s *nameServer) respond(query []byte, code int32) []byte {
	nameEnd := 12 + slices.Index(query[12:], 0) + 1
	response := slices.Concat(query[:2], []byte{0x85, 0x80 | byte(code), 0, 1, 0, 0, 0, 0, 0, 0}, query[12:nameEnd+4])
	if isForIPv4 := binary.BigEndian.Uint16(query[nameEnd:]) == 1; isForIPv4 && code == dnsSuccess {
		for _, address := range s.addresses {
			response[7]++
			response = append(response, 0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4)
			response = append(response, netip.MustParseAddr(address).AsSlice()...)
		}
	}
	return response
}

// serve makes the client send all lookups to this server, and nothing to a proxy of the environment.
func (s *nameServer) serve(c *Client) {
	c.http.Transport.(*http.Transport).Proxy = nil
	c.lastAddressHTTP.Transport.(*http.Transport).Proxy = nil
	c.addresses.resolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("udp", s.LocalAddr().String())
	}}
}

// newNamedFixture returns a fixture whose endpoint is a host name, and whose pool stays empty.
func newNamedFixture(t *testing.T) (*fixture, *nameServer) {
	f := newFixture(t, func(c *Config) {
		c.Endpoints[0] = strings.Replace(c.Endpoints[0], "127.0.0.1", "gorilla.test", 1)
	})
	names := newNameServer(t, "127.0.0.1")
	names.serve(f.Client)
	f.proxy.Config.SetKeepAlivesEnabled(false)
	return f, names
}

func TestInADNSOutageTheLastAddressOnlyExtendsAndReleases(t *testing.T) {
	t.Parallel()
	for name, code := range map[string]int32{"failure": dnsFailure, "silence": dnsSilence} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, names := newNamedFixture(t)
			var locks []*Lock
			for _, suffix := range []string{"", "/other"} {
				locks = append(locks, must(f.Acquire(t.Context(), f.name+suffix, Options{Lease: time.Hour})))
			}
			var extensions, others counter
			f.inject(func(_ http.ResponseWriter, r *http.Request) bool {
				isBatch := strings.HasSuffix(r.URL.Path, "/batch")
				isExtension := isBatch || (r.Method == http.MethodPut && !strings.HasSuffix(r.URL.Path, "/checkpoint"))
				extensions.countIf(isExtension)
				others.countIf(!isExtension && (r.Method != http.MethodDelete || strings.Contains(r.URL.Path, "no-token")))
				return false
			})
			names.code.Store(code)
			for _, lock := range locks {
				makeExtensionDue(lock)
			}

			eventually(t, "an extension arrives", func() bool { return extensions.Load() > 0 })
			f.proxy.Config.SetKeepAlivesEnabled(true)
			wantError(t, locks[1].Release(t.Context()), nil)
			ctx, cancel := context.WithTimeout(t.Context(), 2*lookupWait)
			defer cancel()
			saved := make(chan error)
			go func() { saved <- locks[0].SaveCheckpoint(ctx, 1) }()
			_, err := f.Acquire(ctx, f.name+"/new", Options{})

			// The errors match ErrUnavailable, or ErrOutcomeUnknown if the deadline passes as an attempt begins.
			wantError(t, err, context.DeadlineExceeded)
			wantError(t, <-saved, context.DeadlineExceeded)
			wantError(t, locks[0].Release(t.Context()), nil)
			if n := others.Load(); n > 0 {
				t.Errorf("%d other requests went to the last address", n)
			}
		})
	}
}

// releaseAt makes one attempt of a request that may use the last address.
func releaseAt(t *testing.T, c *Client, endpoint string) *failure {
	hold := grant{lease: lease{Resource: "a", Token: "secret"}}
	return c.attempt(t.Context(), endpoint, hold.newRelease(new(requestKey), ""), time.Minute, 0)
}

func wantFailure(t *testing.T, f *failure, part string) {
	t.Helper()
	if f == nil {
		t.Fatalf("the attempt succeeded, want a failure with %q", part)
	}
	wantText(t, f.reason, part)
}

func respondAsNode(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("X-Gorilla-Node", "n1")
	w.Header().Set("Connection", "close")
	w.WriteHeader(http.StatusNoContent)
}

func TestNoSuchNameForgetsTheLastAddress(t *testing.T) {
	t.Parallel()
	server, names := httptest.NewServer(http.HandlerFunc(respondAsNode)), newNameServer(t, "127.0.0.1")
	defer server.Close()
	endpoint := strings.Replace(server.URL, "127.0.0.1", "gorilla.test", 1)
	client := must(New(Config{Endpoints: []string{endpoint}}))
	names.serve(client)
	wantSuccess(t, releaseAt(t, client, endpoint))

	names.code.Store(dnsNoName)
	wantFailure(t, get(t, client, endpoint, "cluster", time.Minute), "no such host")
	names.code.Store(dnsFailure)

	wantFailure(t, releaseAt(t, client, endpoint), "server misbehaving")
}

func TestWriteWhoseLookupFailsHasCertainlyDoneNothing(t *testing.T) {
	t.Parallel()
	const endpoint = "http://gorilla.test"
	client, names := must(New(Config{Endpoints: []string{endpoint}, AttemptTimeout: time.Minute})), newNameServer(t)
	names.serve(client)
	names.code.Store(dnsFailure)
	write := &request{method: http.MethodPost, path: lockPath("a"), key: new(requestKey)}

	wantFailure(t, client.attempt(t.Context(), endpoint, write, time.Minute, 0), "server misbehaving")

	if write.uncertain {
		t.Error("its outcome counts as unknown")
	}
}

func TestTLSVerifiesTheNameAtTheLastAddress(t *testing.T) {
	t.Parallel()
	server, names := httptest.NewUnstartedServer(http.HandlerFunc(respondAsNode)), newNameServer(t, "127.0.0.1")
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	name := server.Certificate().DNSNames[0]
	endpoint := strings.Replace(server.URL, "127.0.0.1", name, 1)
	client := must(New((&pooledServer{Server: server}).config(t, false)))
	names.serve(client)
	wantSuccess(t, releaseAt(t, client, endpoint))
	names.code.Store(dnsFailure)
	settings := client.lastAddressHTTP.Transport.(*http.Transport).TLSClientConfig
	var verified atomic.Value
	settings.VerifyConnection = func(state tls.ConnectionState) error {
		verified.Store(state.ServerName)
		return nil
	}

	wantSuccess(t, releaseAt(t, client, endpoint))

	wantText(t, verified.Load(), name)
	settings.RootCAs = x509.NewCertPool()
	wantFailure(t, releaseAt(t, client, endpoint), "unknown authority")
}

// listenOnTwoAddresses returns listeners with the same port at 127.0.0.1 and 127.0.0.2.
func listenOnTwoAddresses(t *testing.T) (first, second net.Listener, port int) {
	for tries := 0; ; tries++ {
		first = must(net.Listen("tcp", "127.0.0.1:0"))
		port = first.Addr().(*net.TCPAddr).Port
		second, err := net.Listen("tcp", fmt.Sprint("127.0.0.2:", port))
		if err == nil {
			t.Cleanup(func() { first.Close(); second.Close() })
			return first, second, port
		}
		if first.Close(); tries == 10 {
			t.Skip("loopback has only one address:", err)
		}
	}
}

func TestAttemptAfterAFailureUsesAnotherAddressOfTheName(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"no response", "no handshake", "no quorum"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			faulty, healthy, port := listenOnTwoAddresses(t)
			server := &httptest.Server{Listener: healthy, Config: &http.Server{Handler: http.HandlerFunc(respondAsNode)}}
			endpoint := fmt.Sprint("http://gorilla.test:", port)
			if fault == "no handshake" {
				server.StartTLS()
				endpoint = fmt.Sprintf("https://%s:%d", server.Certificate().DNSNames[0], port)
			} else {
				server.Start()
			}
			defer server.Close()
			if fault == "no quorum" { // otherwise only the kernel accepts connections, as for a paused node
				go http.Serve(faulty, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					w.Header().Set("Connection", "close")
					refuseAll(w, r)
				}))
			}
			client := must(New((&pooledServer{Server: server}).config(t, false)))
			newNameServer(t, "127.0.0.1", "127.0.0.2").serve(client)

			// After a stall, the healthy address looks slow, and the client tries the faulty one again.
			succeeds := func() bool { return get(t, client, endpoint, "a", time.Second) == nil }
			eventually(t, "four attempts in a row succeed", func() bool { return succeeds() && succeeds() && succeeds() && succeeds() })
		})
	}
}

func TestWithSlowLookupsAReleaseLeavesALastAddressThatHangs(t *testing.T) {
	t.Parallel()
	for name, addresses := range map[string][]string{"moved": {"127.0.0.2"}, "still listed": {"127.0.0.1", "127.0.0.2"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faulty, healthy, port := listenOnTwoAddresses(t)
			var requests counter
			go http.Serve(healthy, http.HandlerFunc(respondAsNode))
			go http.Serve(faulty, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if requests.Add(1) > 1 {
					<-r.Context().Done()
				}
				respondAsNode(w, r)
			}))
			endpoint := fmt.Sprint("http://gorilla.test:", port)
			client := must(New(Config{Endpoints: []string{endpoint}, AttemptTimeout: time.Minute}))
			first, later := newNameServer(t, "127.0.0.1"), newNameServer(t, addresses...)
			first.serve(client)
			client.addresses.resolver.Dial = func(context.Context, string, string) (net.Conn, error) {
				if requests.Load() == 0 {
					return net.Dial("udp", first.LocalAddr().String())
				}
				time.Sleep(lookupWait * 7 / 5)
				return net.Dial("udp", later.LocalAddr().String())
			}
			wantSuccess(t, releaseAt(t, client, endpoint))

			hold := grant{lease: lease{Resource: "a", Token: "secret"}}
			eventually(t, "a release succeeds", func() bool {
				return client.attempt(t.Context(), endpoint, hold.newRelease(new(requestKey), ""), 4*lookupWait, 0) == nil
			})
		})
	}
}

func TestRetryAfterNoQuorumSkipsThePooledConnectionsToThatAddress(t *testing.T) {
	t.Parallel()
	faulty, healthy, port := listenOnTwoAddresses(t)
	var filling, calls sync.WaitGroup
	filling.Add(poolSize)
	go http.Serve(healthy, http.HandlerFunc(respondAsNode))
	go http.Serve(faulty, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != apiPath+"fill" {
			w.Header().Set("Connection", "close")
			refuseAll(w, r)
			return
		}
		filling.Done()
		filling.Wait()
		w.Header().Set("X-Gorilla-Node", "n1")
		w.WriteHeader(http.StatusNoContent)
	}))
	endpoint := fmt.Sprint("http://gorilla.test:", port)
	client := must(New(Config{Endpoints: []string{endpoint}, AttemptTimeout: time.Minute}))
	newNameServer(t, "127.0.0.1", "127.0.0.2").serve(client)
	// On a busy machine, the other address could win. So only the faulty one connects until the pool
	// is full, and then only the healthy one.
	var isFull atomic.Bool
	client.addresses.connect = func(ctx context.Context, network, address string) (net.Conn, error) {
		if isFaulty := strings.HasPrefix(address, "127.0.0.1:"); isFaulty == isFull.Load() {
			return nil, net.ErrClosed
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	for range poolSize {
		calls.Go(func() { wantSuccess(t, get(t, client, endpoint, "fill", time.Minute)) })
	}
	calls.Wait()
	isFull.Store(true)

	wantFailure(t, get(t, client, endpoint, "a", time.Minute), "No leader")

	wantSuccess(t, get(t, client, endpoint, "a", time.Minute))
}

func TestConnectionDoesNotWaitForAnAddressThatDropsPackets(t *testing.T) {
	t.Parallel()
	_, _, port := listenOnTwoAddresses(t)
	client := must(New(Config{AttemptTimeout: time.Hour}))
	newNameServer(t, "127.0.0.1", "127.0.0.2").serve(client)
	client.addresses.connect = func(ctx context.Context, network, address string) (net.Conn, error) {
		if strings.HasPrefix(address, "127.0.0.1:") {
			<-ctx.Done()
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}

	// After a stall, both addresses look slow, and the client needs another connection to reorder them.
	eventually(t, "a connection begins with the address that works", func() bool {
		conn := must(client.addresses.dial(t.Context(), "tcp", fmt.Sprint("gorilla.test:", port)))
		defer conn.Close()
		wantText(t, conn.RemoteAddr(), "127.0.0.2")
		return client.addresses.host(fmt.Sprint("gorilla.test:", port)).addresses[0].String() == "127.0.0.2"
	})
}
