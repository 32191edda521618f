package gorilla

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"time"
)

const idleConnectionsMax = 256 // for each endpoint

// A connectionTrace learns how far a transport has got with a request.
type connectionTrace struct {
	isTraced        atomic.Bool // a supplied transport may ignore the trace
	connections     atomic.Int32
	needsConnection atomic.Bool
	route           atomic.Pointer[route] // if the client's own transport has connected to a host name

	// divert, if set, sends the request to the last address instead, after a lookup of lookupWait.
	divert     func()
	lookupWait time.Duration
}

type traceKey struct{}

func traceOf(ctx context.Context) *connectionTrace {
	if trace, ok := ctx.Value(traceKey{}).(*connectionTrace); ok {
		return trace
	}
	return new(connectionTrace)
}

func (t *connectionTrace) attach(ctx context.Context) context.Context {
	return httptrace.WithClientTrace(context.WithValue(ctx, traceKey{}, t), &httptrace.ClientTrace{
		GetConn: func(string) {
			t.isTraced.Store(true)
			t.needsConnection.Store(true)
		},
		GotConn: func(info httptrace.GotConnInfo) {
			t.connections.Add(1)
			t.needsConnection.Store(false)
			conn := info.Conn
			if secured, ok := conn.(*tls.Conn); ok {
				conn = secured.NetConn()
			}
			if routed, ok := conn.(*routedConn); ok {
				t.route.Store(routed.route)
			}
		},
	})
}

// exchangeWith sends a request, and reads its response.
func exchangeWith(client *http.Client, request *http.Request) (*http.Response, []byte, error) {
	response, err := client.Do(request)
	if err != nil {
		return nil, nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, responseSizeMax))
	return response, body, err
}

// exchangeForHold is for an extension or a release, which must not depend on the resolver.
func (c *Client) exchangeForHold(request *http.Request, trace *connectionTrace) (*http.Response, []byte, error) {
	ctx, cancel := context.WithCancel(request.Context())
	defer cancel()
	trace.lookupWait = min(lookupWait, timeLeft(ctx)/2)
	trace.divert = func() {
		if trace.needsConnection.Load() { // otherwise the pool had one meanwhile
			cancel()
		}
	}
	response, body, err := exchangeWith(c.http, request.WithContext(ctx))
	if isDiverted := err != nil && ctx.Err() != nil && request.Context().Err() == nil; !isDiverted {
		return response, body, err
	}
	request = request.Clone(request.Context())
	request.Body, _ = request.GetBody()
	return exchangeWith(c.lastAddressHTTP, request)
}

// hasUnansweredCopy reports whether a node may have got the request without its response arriving.
// net/http silently repeats a request with an Idempotency-Key if a reused connection breaks.
func (t *connectionTrace) hasUnansweredCopy(err error) bool {
	isUnsent := t.isTraced.Load() && t.connections.Load() == 0
	return t.connections.Load() > 1 || (err != nil && !isUnsent)
}

// wentSilent reports whether the request had a connection, and err is a timeout.
func (t *connectionTrace) wentSilent(err error) bool {
	var network net.Error
	isTimeout := errors.Is(err, context.DeadlineExceeded) || (errors.As(err, &network) && network.Timeout())
	return isTimeout && t.connections.Load() > 0
}

// discardConnections makes the next attempts use new connections. A firewall or load balancer that
// has forgotten one connection has probably forgotten all, and each would cost another timeout.
func (c *Client) discardConnections(ctx context.Context, timeout time.Duration) {
	if !c.config.hasTransport() {
		c.http.CloseIdleConnections()
		return
	}
	// That call won't do for a supplied transport: a wrapper may lack it, it spares a connection of
	// HTTP/2 with another request in flight, and it closes connections to other services.
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var endpoints sync.WaitGroup
	for _, endpoint := range c.config.Endpoints {
		endpoints.Go(func() {
			for n := 0; n < idleConnectionsMax && c.retireConnection(ctx, endpoint); n++ {
			}
		})
	}
	endpoints.Wait()
}

// retireConnection takes one connection out of the pool, and reports whether there was one. It sends
// a harmless request as the connection's last, which lets other requests on it finish.
func (c *Client) retireConnection(ctx context.Context, endpoint string) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var wasPooled atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn:      func(info httptrace.GotConnInfo) { wasPooled.Store(info.Reused) },
		WroteHeaders: cancel,
		// The pool is empty. net/http finishes the new connection, and keeps it for the next request.
		DNSStart:     func(httptrace.DNSStartInfo) { cancel() },
		ConnectStart: func(string, string) { cancel() },
	})
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, endpoint+"/_health", nil)
	if err != nil {
		return false
	}
	request.Close = true
	if response, err := c.http.Do(request); err == nil {
		response.Body.Close()
	}
	return wasPooled.Load()
}

// describeProxy returns words for an error that name the request's proxy, without its credentials.
func (c *Client) describeProxy(request *http.Request) string {
	transport, ok := c.http.Transport.(*http.Transport)
	if !ok || transport.Proxy == nil {
		return ""
	}
	proxy, err := transport.Proxy(request)
	if err != nil || proxy == nil {
		return ""
	}
	return "through the proxy " + proxy.Scheme + "://" + proxy.Host + ": "
}
