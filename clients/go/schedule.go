package gorilla

import (
	"cmp"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

const newerStartsMax = 8

// stateSchedule fixes the start time and zone for all requests, so that a wait keeps its due time.
func (a *acquisition) stateSchedule(began time.Time) (err error) {
	o := &a.options
	if o.StartedAt.IsZero() {
		o.StartedAt = began
	} else {
		a.header.Set("Gorilla-Start", "explicit")
	}
	a.body.StartedAt = o.StartedAt.UTC().Format("2006-01-02T15:04:05.000Z")
	expression := strings.TrimPrefix(strings.TrimSpace(o.Schedule), "CRON_")
	if o.TimeZone == nil && strings.HasPrefix(expression, "TZ=") {
		return nil
	}
	zone := cmp.Or(o.TimeZone, time.Local)
	// The node's time zone database may differ from this machine's.
	a.header.Set("Gorilla-Utc-Offset", o.StartedAt.In(zone).Format("-07:00"))
	a.body.TimeZone, err = findZoneName(zone, o.StartedAt)
	return err
}

// findZoneName returns an IANA name for zone. time.Local has none, and a fixed zone may have any.
func findZoneName(zone *time.Location, start time.Time) (string, error) {
	names := []string{zone.String()}
	if zone == time.Local {
		path, _ := filepath.EvalSymlinks(cmp.Or(strings.TrimPrefix(os.Getenv("TZ"), ":"), "/etc/localtime"))
		_, linked, _ := strings.Cut(path, "/zoneinfo/")
		written, _ := os.ReadFile("/etc/timezone")
		names = append(names, strings.TrimPrefix(linked, "posix/"), strings.TrimSpace(string(written)))
	}
	_, offset := start.In(zone).Zone()
	names = append(names, "UTC", fmt.Sprintf("Etc/GMT%+d", -offset/3600)) // POSIX inverts the sign
	for _, name := range names {
		if name == "" || name == "Local" {
			continue
		}
		if named, err := time.LoadLocation(name); err == nil && haveSameOffsets(named, zone, start) {
			return name, nil
		}
	}
	return "", fmt.Errorf("TimeZone: found no IANA name for the zone %q; set one from time.LoadLocation", zone)
}

// haveSameOffsets compares two zones on each day of a year.
func haveSameOffsets(a, b *time.Location, start time.Time) bool {
	for day := range 366 {
		t := start.Add(time.Duration(day) * 24 * time.Hour)
		_, first := t.In(a).Zone()
		_, second := t.In(b).Zone()
		if first != second {
			return false
		}
	}
	return true
}

// registerStart lists a call with SkipOverdue until the returned function is called.
func (c *Client) registerStart(a *acquisition) func() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.starts = append(c.starts, a)
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.starts = slices.DeleteFunc(c.starts, func(other *acquisition) bool { return other == a })
	}
}

// yieldToNewerStart keeps calls with SkipOverdue from piling up in an outage, when no node ends an
// overdue wait. The client has no calendar, so the newer start may be for the same due time: it
// must try for at least as long. The order is strict, so the newest start always goes on.
func (c *Client) yieldToNewerStart(a *acquisition) *RefusedError {
	c.mu.Lock()
	defer c.mu.Unlock()
	place, newer := slices.Index(c.starts, a), 0
	for i, other := range c.starts {
		isSameJob := other.resources[0] == a.resources[0] &&
			other.body.Schedule == a.body.Schedule && other.body.TimeZone == a.body.TimeZone
		started := other.options.StartedAt
		isNewer := cmp.Or(started.Compare(a.options.StartedAt), i-place) > 0 && !started.After(time.Now())
		if place < 0 || !isSameJob || !isNewer {
			continue
		}
		newer++
		// Unlimited waits are equal, whichever began first.
		waitsAsLong := other.options.Wait == forever || !other.waitEnd.Before(a.waitEnd)
		outlasts := waitsAsLong && (other.cancelled == nil || other.cancelled == a.cancelled)
		if outlasts || newer >= newerStartsMax {
			detail := fmt.Sprintf("No node can serve the request for %q, and a newer call waits in its place.", a.resources[0])
			return newRefusal(problem{Status: http.StatusConflict, Code: ErrOverdue, Detail: detail})
		}
	}
	return nil
}

// mistakenLabel matches periods, cron expressions and placeholders. Such a label is valid, but the
// same every time.
var mistakenLabel = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`(?i:^([1-9]\d{0,2} ?([smhdw]|(sec|second|min|minute|hour|day|week|month)s?))+$` +
		`|^@?(hour|dai|night|week|month|year)ly$|^today$)|^(\S+ +){2,5}\*( +\S+){0,3}$|\$[({]|\{\{|%Y`)
})
