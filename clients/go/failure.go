package gorilla

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"unicode"
)

const failureSizeMax = 1024

// describeFailure returns the text that the cluster shows for a failed run.
func describeFailure(err error, withMessage bool) string {
	if withMessage {
		return fmt.Sprint(err) // survives an Error method that panics
	}
	for ; err != nil; err = errors.Unwrap(err) {
		// The types behind errors.New and fmt.Errorf say nothing.
		if name := fmt.Sprintf("%T", err); !strings.HasPrefix(name, "*fmt.") && !strings.HasPrefix(name, "*errors.") {
			return name
		}
	}
	return "error"
}

type replacement struct {
	pattern *regexp.Regexp
	with    string
}

// failureReplacements are those of gorilla/wire/failure_text.py. Escape sequences go first, because
// one may be in the middle of a secret.
var failureReplacements = sync.OnceValue(func() []replacement {
	const variables = `GORILLA_(?:TOKEN|LOCK_TOKEN|SESSION)`
	const assignment = `[\\"']* *[:=] *[\\"']*`
	pathToken := replacement{regexp.MustCompile(`(/api/v1/(?:\S*?/)??)[\w-]{24}([^\w-]|$)`), "$1***$2"}
	return []replacement{
		{regexp.MustCompile(`(?:\x1b\[|\x9b)[0-?]*[ -/]*[@-~]?|\x1b[\]PX^_][^\x07\x1b\n]*\x07?|\x1b[ -/]*[0-~]`), ""},
		{regexp.MustCompile(`\r+\n?|[\x{2028}\x{2029}]`), "\n"},
		{regexp.MustCompile(`[\x00-\x08\x0b-\x1f\x7f-\x9f\x{202a}-\x{202e}\x{2066}-\x{2069}]`), "\ufffd"},
		{regexp.MustCompile(`(:\\?/\\?/[^\s:]*:)\S*@`), "$1***@"},
		pathToken, pathToken, // the lock's name may look like a token too
		{regexp.MustCompile(`(?i)([?&;]\w*(?:password|passwd|pwd|secret|token)=)[^\s&]+`), "$1***"},
		{regexp.MustCompile(`(` + variables + `=)\S+|(` + variables + assignment + `)[^\s\\"']{16,}`), "$1$2***"},
		{regexp.MustCompile(`(?i:(authorization` + assignment + `bearer +))[^\s\\"']+|(gorilla_)[\w-]{20,}`), "$1$2***"},
	}
})

// queryPatterns are a query's field, and the signs of a random value, as in failure_text.py.
type queryPatterns struct{ field, wordsOrNumbers, randomRun *regexp.Regexp }

var compileQueryPatterns = sync.OnceValue(func() queryPatterns {
	return queryPatterns{
		field:          regexp.MustCompile(`([?&;][\w.%\[\]-]*=|\?)([^\s&;?"'<>\\=][^\s&;?"'<>\\]*)`),
		wordsOrNumbers: regexp.MustCompile(`^(?:[a-z_-]+|[0-9_-]+)$`),
		randomRun:      regexp.MustCompile(`[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}|[A-Za-z0-9]{16}`),
	}
})

// isRandom reports whether a part of a URL looks like a generated key.
func (p queryPatterns) isRandom(text string) bool {
	if len(text) < 16 || p.wordsOrNumbers.MatchString(text) {
		return false
	}
	// In Base64, punctuation may interrupt every long run.
	hasBothCases := text != strings.ToLower(text) && text != strings.ToUpper(text)
	return hasBothCases && strings.ContainsAny(text, "0123456789") || p.randomRun.MatchString(text)
}

func maskQuerySecrets(text string) string {
	patterns := compileQueryPatterns()
	return patterns.field.ReplaceAllStringFunc(text, func(field string) string {
		parts := patterns.field.FindStringSubmatch(field)
		if name, value := parts[1], parts[2]; patterns.isRandom(value) {
			return name + "***"
		}
		return field
	})
}

// cleanFailure returns the end of a text, printable and without the secrets that Gorilla can
// recognise. Nodes do the same, but a secret should not leave this machine.
func cleanFailure(text string) string {
	text = strings.ToValidUTF8(text, "\ufffd")
	for _, r := range failureReplacements() {
		text = r.pattern.ReplaceAllString(text, r.with)
	}
	text = strings.TrimRightFunc(maskQuerySecrets(text), unicode.IsSpace)
	return strings.TrimLeft(strings.ToValidUTF8(text[max(0, len(text)-failureSizeMax):], ""), "\n")
}
