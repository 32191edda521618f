package gorilla

import (
	"fmt"
	"math/rand/v2"
	"net/url"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	nameLengthMax = 255
	freeOwnersMax = 1024
)

// takeOwner returns an owner that no other call is using. Nodes find the machine of a job's run in
// this form of name. They also cache parsed bodies, so a repeated owner is cheaper than a new one.
func (c *Client) takeOwner() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if last := len(c.owners) - 1; last >= 0 {
		owner := c.owners[last]
		c.owners = c.owners[:last]
		return owner
	}
	suffix := fmt.Sprintf("/%016x", rand.Uint64())
	return fmt.Sprintf("%.*s%s", nameLengthMax-len(suffix), c.config.Name, suffix)
}

// freeOwner lets later calls use a generated owner that holds nothing.
func (c *Client) freeOwner(o *Options) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if o.isOwnerGenerated && len(c.owners) < freeOwnersMax {
		c.owners = append(c.owners, o.Owner)
	}
}

// validateName refuses what a path or JSON would silently change. The node checks the rest.
func validateName(field, name string) error {
	if name == "" || !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl) {
		return fmt.Errorf("%s: %q must be UTF-8 without control characters, and not empty", field, name)
	}
	return nil
}

// isSameName reports whether a node may return got for the name sent. Nodes return names in NFC,
// which the standard library can't compute. So of a name that is not ASCII, only the characters
// that normalisation never touches are compared. That still catches a name that was encoded twice.
func isSameName(sent, got string) bool {
	if sent == got {
		return true
	}
	isASCII := utf8.RuneCountInString(sent) == len(sent)
	return !isASCII && got != "" && stableCharacters(sent) == stableCharacters(got)
}

func stableCharacters(name string) string {
	return strings.Map(func(r rune) rune {
		if r > unicode.MaxASCII || unicode.IsLetter(r) || strings.ContainsRune("<=>;`", r) {
			return -1
		}
		return r
	}, name)
}

// matchName returns the caller's spelling of a name from a node, or the node's if several fit.
func matchName(sent []string, got string) (name string, ok bool) {
	for _, candidate := range sent {
		switch {
		case !isSameName(candidate, got):
		case ok || candidate == got:
			return got, true
		default:
			name, ok = candidate, true
		}
	}
	return name, ok
}

func lockPath(resource string) string { return "locks/" + url.PathEscape(resource) }
