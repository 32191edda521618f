package gorilla

import (
	"crypto/rand"
	"strconv"
	"sync"
)

const freeSlotsMax = 4096

// A slot serves one call at a time. The cluster retains only the response to its highest number,
// and never executes a lower one.
type slot struct {
	id     string
	number int64
}

// freeSlots is shared by all clients, so that short-lived ones don't fill the cluster's key table.
var freeSlots struct {
	sync.Mutex
	stack []*slot
}

// A requestKey is the idempotency key of a request. It takes a slot on first use.
type requestKey struct {
	instance string // a prefix that names the holder; only an acquisition has one
	slot     *slot
	text     string
	// omitted is set when the cluster has no room for the key.
	omitted bool
}

func (k *requestKey) value() string {
	if k.slot == nil {
		k.slot = takeSlot()
	}
	if k.text == "" {
		k.slot.number++
		// The random part tells this process from a clone of it, which has the same slots.
		k.text = k.instance + rand.Text() + ";slot=" + k.slot.id + ";seq=" + strconv.FormatInt(k.slot.number, 10)
	}
	return k.text
}

// advance makes the next request a new one, which cancels all late copies of earlier ones.
func (k *requestKey) advance() { k.text = "" }

// free returns the slot to the pool. The request must not be sent again.
func (k *requestKey) free() {
	freeSlots.Lock()
	defer freeSlots.Unlock()
	if k.slot != nil && len(freeSlots.stack) < freeSlotsMax {
		freeSlots.stack = append(freeSlots.stack, k.slot)
	}
	k.slot, k.text = nil, ""
}

func newInstance() string { return "instance=" + rand.Text() + ";" }

func newSlot() *slot { return &slot{id: rand.Text()} }

func takeSlot() *slot {
	freeSlots.Lock()
	defer freeSlots.Unlock()
	last := len(freeSlots.stack) - 1
	if last < 0 {
		return newSlot()
	}
	taken := freeSlots.stack[last]
	freeSlots.stack = freeSlots.stack[:last]
	return taken
}
