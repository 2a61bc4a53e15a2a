// Package claimtest helps tests to compare the manual's limits with the code. A test of a limit usually reads the
// limit's constant, so it passes with any value. [Documented] ties that value to the manual.
package claimtest

import (
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

var thousands = regexp.MustCompile(`\d(,\d{3})+`)

// Documented fails the test unless a page of docs has the formatted text, as whole words. Line breaks and the commas
// in the page's numbers do not count.
func Documented(t *testing.T, page, format string, args ...any) {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(moduleRoot(t), "docs", page))
	if err != nil {
		t.Fatal(err)
	}
	text := thousands.ReplaceAllStringFunc(string(data), func(n string) string { return strings.ReplaceAll(n, ",", "") })
	want := fmt.Sprintf(format, args...)
	if !regexp.MustCompile(`(^|\W)` + regexp.QuoteMeta(want) + `(\W|$)`).MatchString(strings.Join(strings.Fields(text), " ")) {
		t.Errorf("docs/%s does not say %q", page, want)
	}
}

func moduleRoot(t *testing.T) string {
	t.Helper()
	dir, err := os.Getwd()
	for ; err == nil && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir
		}
	}
	t.Fatalf("the test does not run inside the module: %v", err)
	return ""
}

// Evicts opens one more connection to a TCP address than the server's limit for one client, sends greeting on each,
// and leaves them idle. It fails the test unless the server closes one before its timeout could have ended any.
func Evicts(t *testing.T, addr string, greeting []byte, limit int, timeout time.Duration) {
	t.Helper()
	deadline := time.Now().Add(timeout)
	closed := make(chan time.Time, limit+1)
	for range limit + 1 {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_, _ = conn.Write(greeting) // the read fails too
		go func() {
			_, _ = io.Copy(io.Discard, conn) // an eviction may be a reset
			closed <- time.Now()
		}()
	}
	select {
	case at := <-closed:
		if at.Before(deadline) {
			return
		}
	case <-time.After(time.Until(deadline)):
	}
	t.Errorf("the server has kept %d idle connections of one address for %v", limit+1, timeout)
}
