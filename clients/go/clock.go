package gorilla

import (
	"context"
	"time"
)

// forever leaves room for additions, unlike the largest Duration.
const forever = 100 * 365 * 24 * time.Hour

// A moment is read from two clocks: the monotonic one stops while the machine sleeps, and the wall
// clock can be set back.
type moment struct{ monotonic, wall time.Time }

func now() moment {
	t := time.Now()
	return moment{t, t.Round(0)}
}

// elapsed may overestimate, but not underestimate.
func (m moment) elapsed() time.Duration {
	t := now()
	return max(t.monotonic.Sub(m.monotonic), t.wall.Sub(m.wall))
}

func seconds(s float64) time.Duration {
	return time.Duration(min(s, forever.Seconds()) * float64(time.Second))
}

// timeLeft returns the time until the deadline of ctx.
func timeLeft(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return time.Until(deadline)
	}
	return forever
}

// sleep reports whether ctx outlasted the pause.
func sleep(ctx context.Context, pause time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(pause):
	}
	return ctx.Err() == nil
}
