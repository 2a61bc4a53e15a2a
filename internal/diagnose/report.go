package diagnose

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/text/printable"
)

const (
	// maxListed limits the names in one list of a message.
	maxListed = 4
	// maxChoices is the limit for lists from which the user chooses: networks and open ports.
	maxChoices = 20
	// maxText limits a text or a remedy, in bytes. Other nodes choose parts of them.
	maxText = 1024
)

// A report is the steps so far.
type report []types.CheckStep

func step(name, result, text, remedy string) types.CheckStep {
	return types.CheckStep{Step: name, Result: result, Text: text, Remedy: remedy}
}

func (r *report) ok(name, text string) { *r = append(*r, step(name, types.CheckOK, text, "")) }

func (r *report) warn(name, text, remedy string) {
	*r = append(*r, step(name, types.CheckWarn, text, remedy))
}

func (r *report) fail(name, text, remedy string) {
	*r = append(*r, step(name, types.CheckFail, text, remedy))
}

func (r report) failed() bool { return len(r) > 0 && r[len(r)-1].Result == types.CheckFail }

// response returns the steps with texts that are safe to print.
func (r report) response() types.CheckResponse {
	for i := range r {
		r[i].Text, r[i].Remedy = printable.Cut(r[i].Text, maxText), printable.Cut(r[i].Remedy, maxText)
	}
	return types.CheckResponse{OK: !r.failed(), Steps: r}
}

// taskID matches the end of a task's name.
var taskID = regexp.MustCompile(`\.[0-9a-z]{25}$`)

// shortName returns a task's name without its ID, as commands accept it.
func shortName(name string) string { return taskID.ReplaceAllString(name, "") }

func (a Attempt) shortName() string { return cmp.Or(shortName(a.Name), a.Addr.String()) }

func (a Attempt) String() string { return onNode(cmp.Or(a.Name, a.Addr.String()), a.Node) }

func onNode(name, node string) string {
	if node == "" {
		return shortName(name)
	}
	return shortName(name) + " on node " + node
}

// networks names some networks in a sentence.
func networks(names []string) string {
	switch len(names) {
	case 0:
		return "no network"
	case 1:
		return "network " + names[0]
	}
	return "networks " + printable.FirstNames(names, maxChoices)
}

func list(words []string) string { return printable.FirstNames(words, maxListed) }

func firstOf(words []string) []string { return words[:min(len(words), maxListed)] }

func texts[T fmt.Stringer](values []T) []string {
	out := make([]string, len(values))
	for i, v := range values {
		out[i] = v.String()
	}
	return out
}

// addrText returns "" for an invalid address.
func addrText(addr netip.Addr) string {
	if !addr.IsValid() {
		return ""
	}
	return addr.String()
}

func capitalize(s string) string {
	_, size := utf8.DecodeRuneInString(s)
	return strings.ToUpper(s[:size]) + s[size:]
}
