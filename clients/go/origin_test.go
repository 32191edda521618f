package gorilla

import (
	"os"
	"os/user"
	"strings"
	"testing"
)

// originOf returns the machine, user and description in the headers of an acquire.
func originOf(t *testing.T, options Options) string {
	t.Helper()
	client := must(New(Config{Endpoints: unused}))
	defer client.Close()
	a, err := client.newAcquisition(t.Context(), oneLock, []string{"job"}, options)
	if err != nil {
		return err.Error()
	}
	return a.header.Get("Gorilla-Machine") + "|" + a.header.Get("Gorilla-User") + "|" + a.header.Get("Gorilla-Description")
}

func TestOnlyTheStartOfAJobNamesItsMachineUserAndDescription(t *testing.T) {
	name := must(user.Current()).Username
	here := must(os.Hostname()) + "|" + name + "|"

	wantText(t, originOf(t, Options{}), "||")
	wantText(t, originOf(t, Options{OnceFor: "v1"}), here)
	wantText(t, originOf(t, Options{OnceFor: "v1", Description: " "}), here+"%20")
	wantText(t, originOf(t, Options{Schedule: "TZ=UTC @daily", Description: "ö\r\n 1%\xff"}), here+"%C3%B6%201%25%EF%BF%BD")
	wantText(t, originOf(t, Options{OnceFor: "v1", Description: strings.Repeat("ö", 9999)}), here+strings.Repeat("%C3%B6", 200))
	t.Setenv("GORILLA_MACHINE", "pod ä")
	wantText(t, originOf(t, Options{OnceFor: "v1"}), "pod%20%C3%A4|"+name+"|")
	wantText(t, originOf(t, Options{Description: "Backup"}), "Description: requires")
}
