package gorilla

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
)

// Checkpoint returns the value that this or an earlier holder saved last, or nil.
func (l *Lock) Checkpoint() json.RawMessage {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.checkpoint)
}

// CheckpointIsCurrent reports whether the checkpoint was saved for this hold's label or due time.
func (l *Lock) CheckpointIsCurrent() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.checkpointIsCurrent
}

// SaveCheckpoint stores a value of up to 4 KiB for later holders, encoded with encoding/json. nil
// removes the checkpoint. Only an exclusive holder can save, and a lost lock saves nothing.
//
// To save after the work's context was cancelled, pass [Lock.Context].
func (l *Lock) SaveCheckpoint(ctx context.Context, value any) error {
	content, err := encode(value)
	if err != nil {
		return fmt.Errorf("gorilla: checkpoint: %w", err)
	}
	l.mu.Lock()
	l.remainingLocked()
	l.begunSave++
	ended, sequence := l.ended, l.begunSave
	l.mu.Unlock()
	if ended != nil {
		return ended
	}

	key := new(requestKey)
	defer key.free()
	first := l.grant.leases()[0]
	type saved struct {
		Resource, SavedAt string
		FencingToken      int64
	}
	r := first.newRequest(http.MethodPut, key)
	r.path += "/checkpoint"
	// By the sequence, the cluster refuses a delayed save after a later one.
	r.body = mustEncode(map[string]any{"checkpoint": json.RawMessage(content), "sequence": sequence})
	r.accept = decodeInto(new(saved), func(s *saved) bool {
		return s.Resource == first.Resource && s.FencingToken == first.FencingToken && s.SavedAt != ""
	})
	err = l.client.send(ctx, r, l.client.config.CallTimeout)

	l.mu.Lock()
	defer l.mu.Unlock()
	switch p := problemIn(err); {
	case p.Code == codeCheckpointOutdated && sequence < l.begunSave: // a concurrent save has replaced it
		return nil
	case p.Code == codeLockNotFound:
		l.endLocked(l.newLoss(errors.New(p.Detail)))
		return l.ended
	case err != nil && errors.Is(l.ended, ErrLockLost):
		return fmt.Errorf("%w; the save ended with: %v", l.ended, err)
	case err == nil && sequence > l.lastSave:
		if string(content) == "null" {
			content = nil
		}
		l.lastSave, l.checkpoint, l.checkpointIsCurrent = sequence, content, content != nil && first.OnceFor != ""
	}
	return err
}
