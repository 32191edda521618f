package gorilla

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// lookupWait is how long an extension or a release waits for a lookup if it has a last address.
	lookupWait = 500 * time.Millisecond
	// connectWait is how long an address may take to connect before the next is tried too.
	connectWait = 300 * time.Millisecond
)

// An addressBook makes the connections of the client's own transports. It learns from each attempt
// which addresses of a host name work.
type addressBook struct {
	resolver *net.Resolver
	connect  func(ctx context.Context, network, address string) (net.Conn, error)
	timeout  time.Duration
	hosts    sync.Map // *host by "name:port", for the endpoints and the proxy
}

func newAddressBook(timeout time.Duration) *addressBook {
	return &addressBook{resolver: net.DefaultResolver, connect: new(net.Dialer).DialContext, timeout: timeout}
}

func (b *addressBook) host(nameAndPort string) *host {
	known, _ := b.hosts.LoadOrStore(nameAndPort, new(host))
	return known.(*host)
}

// A host is what the client knows of one name and port.
type host struct {
	mu        sync.Mutex
	addresses []netip.Addr // of the latest lookup that had a result, in the order in which to try them
	failed    []netip.Addr // those whose latest use has failed, the most recent last
	last      netip.Addr   // the latest that worked
}

// setAddresses takes the result of a lookup, and returns it with the addresses that failed at the end.
func (h *host) setAddresses(found []netip.Addr) []netip.Addr {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.failed = slices.DeleteFunc(h.failed, func(address netip.Addr) bool { return !slices.Contains(found, address) })
	slices.SortStableFunc(found, func(first, second netip.Addr) int {
		return cmp.Compare(slices.Index(h.failed, first), slices.Index(h.failed, second))
	})
	if h.addresses = found; len(found) == 0 {
		h.last = netip.Addr{}
	}
	return found
}

// lastAddresses returns the result of the latest lookup, even if that came too late for its own
// request. The address that worked last comes first, and those that failed come at the end.
func (h *host) lastAddresses() []netip.Addr {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.last.IsValid() {
		return nil
	}
	rank := func(address netip.Addr) int {
		if address == h.last && !slices.Contains(h.failed, address) {
			return math.MinInt
		}
		return slices.Index(h.failed, address)
	}
	return slices.SortedStableFunc(slices.Values(h.addresses), func(first, second netip.Addr) int {
		return cmp.Compare(rank(first), rank(second))
	})
}

// A route is one address of a host.
type route struct {
	host    *host
	address netip.Addr
}

// report notes whether the address has served a request. Without a route, it does nothing.
func (r *route) report(hasWorked bool) {
	if r == nil {
		return
	}
	h := r.host
	h.mu.Lock()
	defer h.mu.Unlock()
	if !slices.Contains(h.addresses, r.address) { // a pooled connection has outlived the name's record
		return
	}
	h.failed = slices.DeleteFunc(h.failed, func(address netip.Addr) bool { return address == r.address })
	if hasWorked {
		h.last = r.address
	} else {
		h.failed = append(h.failed, r.address)
	}
}

// hasAlternative reports whether the host has another address. Without a route, it has none.
func (r *route) hasAlternative() bool {
	if r == nil {
		return false
	}
	r.host.mu.Lock()
	defer r.host.mu.Unlock()
	return slices.ContainsFunc(r.host.addresses, func(address netip.Addr) bool { return address != r.address })
}

// A routedConn is a connection to a host name.
type routedConn struct {
	net.Conn
	route *route
}

// dial connects to an address that a lookup has just returned.
func (b *addressBook) dial(ctx context.Context, network, nameAndPort string) (net.Conn, error) {
	trace := traceOf(ctx)
	ctx, cancel := context.WithTimeout(ctx, b.timeout)
	defer cancel()
	name, port, err := net.SplitHostPort(nameAndPort)
	if _, notAnAddress := netip.ParseAddr(name); err != nil || notAnAddress == nil {
		return b.connect(ctx, network, nameAndPort)
	}
	h := b.host(nameAndPort)
	addresses, err := b.lookUp(ctx, h, name, trace)
	if err != nil {
		return nil, err
	}
	return b.connectToFirst(ctx, network, h, addresses, port)
}

// lookUp diverts the request to the last address if the lookup is slow or gets no result. A slow
// lookup goes on, so that a later request gets its connection.
func (b *addressBook) lookUp(ctx context.Context, h *host, name string, trace *connectionTrace) ([]netip.Addr, error) {
	divert := func() {
		if trace.divert != nil && len(h.lastAddresses()) > 0 {
			trace.divert()
		}
	}
	timer := time.AfterFunc(trace.lookupWait, divert)
	found, err := b.resolver.LookupNetIP(ctx, "ip", name)
	timer.Stop()
	switch failure := new(net.DNSError); {
	case err == nil:
		for i := range found {
			found[i] = found[i].Unmap()
		}
		return h.setAddresses(found), nil
	case errors.As(err, &failure) && failure.IsNotFound:
		h.setAddresses(nil)
	default:
		divert()
	}
	return nil, err
}

// connectToFirst returns the first connection that succeeds. It starts with the next address
// whenever one fails or is slow.
func (b *addressBook) connectToFirst(ctx context.Context, network string, h *host, addresses []netip.Addr, port string) (net.Conn, error) {
	type result struct {
		conn *routedConn
		err  error
	}
	results, returned := make(chan result), make(chan struct{})
	defer close(returned)
	start := func(r *route) {
		conn, err := b.connect(ctx, network, net.JoinHostPort(r.address.String(), port))
		select {
		case results <- result{&routedConn{conn, r}, err}:
		case <-returned:
			if err == nil {
				conn.Close()
			}
		}
	}
	var firstError error
	for started, ended := 0, 0; ended < len(addresses); {
		var latest *route
		var isSlow <-chan time.Time
		if started < len(addresses) {
			latest, isSlow = &route{h, addresses[started]}, time.After(connectWait)
			started++
			go start(latest)
		}
		select {
		case <-isSlow:
			latest.report(false)
		case r := <-results:
			if r.err == nil {
				// A TLS handshake may hang before the request gets the connection.
				traceOf(ctx).route.CompareAndSwap(nil, r.conn.route)
				return r.conn, nil
			}
			r.conn.route.report(false)
			firstError = cmp.Or(firstError, r.err)
			ended++
		}
	}
	return nil, cmp.Or(firstError, errors.New("the name has no address"))
}

// dialLastAddress connects without a lookup. Another cluster may have the address by now, so the
// connection may carry only an extension or a release, which does nothing without a hold's secret.
func (b *addressBook) dialLastAddress(ctx context.Context, network, nameAndPort string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, b.timeout)
	defer cancel()
	h := b.host(nameAndPort)
	addresses := h.lastAddresses()
	_, port, err := net.SplitHostPort(nameAndPort)
	if err != nil || len(addresses) == 0 {
		return nil, errors.New("no address is known for " + nameAndPort)
	}
	return b.connectToFirst(ctx, network, h, addresses, port)
}
