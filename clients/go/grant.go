package gorilla

import (
	"encoding/json"
	"net/http"
	"net/url"
	"slices"
	"time"
)

// A lease is one held lock, as a node describes it to its holder.
type lease struct {
	Resource, Owner, Token                    string
	Timeout                                   float64
	FencingToken, DueAtMs                     int64
	OnceFor, CheckpointLabel, ScheduleWarning string
	Checkpoint                                json.RawMessage
}

// A grant is the response to an acquire or an extension: one lease, or a group of leases.
type grant struct {
	lease
	Group string
	Locks []lease
}

func (g *grant) leases() []lease {
	if g.Group != "" && len(g.Locks) > 0 {
		return g.Locks
	}
	return []lease{g.lease}
}

// length is the time left of the lease that ends first.
func (g *grant) length() time.Duration {
	shortest := forever
	for _, one := range g.leases() {
		shortest = min(shortest, seconds(one.Timeout))
	}
	return shortest
}

// isPartOf reports whether every lease of g is a lease of whole.
func (g *grant) isPartOf(whole *grant) bool {
	return g.Group == whole.Group && !slices.ContainsFunc(g.leases(), func(one lease) bool {
		return !slices.ContainsFunc(whole.leases(), func(other lease) bool {
			return one.Resource == other.Resource && one.FencingToken == other.FencingToken && one.Token == other.Token
		})
	})
}

// newRequest returns a write to the whole hold. Extensions keep its secret, so the path never changes.
func (g *grant) newRequest(method string, key *requestKey) *request {
	r := g.lease.newRequest(method, key)
	if g.Group != "" {
		r.path, r.secret = "groups/"+url.PathEscape(g.Group), g.Group
	}
	r.isForHold = true
	return r
}

func (l *lease) newRequest(method string, key *requestKey) *request {
	return &request{method: method, path: lockPath(l.Resource) + "/" + url.PathEscape(l.Token), secret: l.Token, key: key}
}

func (g *grant) newRelease(key *requestKey, query string) *request {
	r := g.newRequest(http.MethodDelete, key)
	r.path += query
	return r
}
