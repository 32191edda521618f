package gorilla

import (
	"cmp"
	"net/url"
	"os"
	"os/user"
	"strconv"
	"strings"
	"sync"
)

// The limits of gorilla/wire/job_provenance.py, in characters.
const (
	machineLengthMax     = 128
	userLengthMax        = 64
	descriptionLengthMax = 200
)

// stateOrigin says where a job's start comes from, and what the job does. Nodes before 0.6 ignore
// these headers. The host name is read for each start, because a clone of a process has another.
func (a *acquisition) stateOrigin() {
	host, _ := os.Hostname()
	if machine := encodeLine(cmp.Or(variable("GORILLA_MACHINE"), host), machineLengthMax); machine != "" {
		a.header.Set("Gorilla-Machine", machine)
	}
	if name := encodeLine(findUserName(), userLengthMax); name != "" {
		a.header.Set("Gorilla-User", name)
	}
	if text := a.options.Description; text != "" {
		// A proxy may drop an empty header, so a space stands for the empty text.
		a.header.Set("Gorilla-Description", cmp.Or(encodeLine(text, descriptionLengthMax), "%20"))
	}
}

// findUserName does not trust the environment, where sudo may leave the name of another user.
var findUserName = sync.OnceValue(func() string {
	if os.Geteuid() < 0 {
		return os.Getenv("USERNAME") // Windows
	}
	id := strconv.Itoa(os.Geteuid())
	if account, err := user.LookupId(id); err == nil {
		return account.Username
	}
	return "uid-" + id
})

// encodeLine returns the start of text as one percent-encoded line. Invalid UTF-8 becomes U+FFFD.
func encodeLine(text string, lengthMax int) string {
	line := []rune(strings.Join(strings.Fields(text), " "))
	return url.PathEscape(string(line[:min(len(line), lengthMax)]))
}
