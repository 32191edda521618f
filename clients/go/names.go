package gorilla

import (
	"fmt"
	"net/url"
	"strings"
	"unicode"
	"unicode/utf8"
)

const nameLengthMax = 255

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
