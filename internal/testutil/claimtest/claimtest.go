// Package claimtest helps tests to compare the manual's limits with the code. A test of a limit usually reads the
// limit's constant, so it passes with any value. [Documented] ties that value to the manual.
package claimtest

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// Bytes is a size, which the manual states in KiB, MiB or GiB.
type Bytes int64

// Documented fails the test unless the manual states the values of a limit. A comment marks the paragraph, list item or
// table row that does so, on any page of docs:
//
//	| relay | handshakes | 256, and 64 from one address, for 10 s each <!-- limit: relay-handshakes --> |
//
// The words and the order of the values do not matter. A value is a number, a [time.Duration], [Bytes] or a name.
func Documented(t *testing.T, limit string, values ...any) {
	t.Helper()
	pages, _ := filepath.Glob(filepath.Join(moduleRoot(t), "docs", "*", "*.md")) // the pattern is valid
	marker, found := "<!-- limit: "+limit+" -->", false
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, passage := range marked(string(text), marker) {
			found = true
			if lacks := missing(passage, values); len(lacks) > 0 {
				t.Errorf("the page %s lacks %v in: %s", filepath.Base(page), lacks, passage)
			}
		}
	}
	if !found {
		t.Errorf("no page of docs has the comment %s", marker)
	}
}

// passageBreak matches the beginning of a paragraph, a list item or a table row.
var passageBreak = regexp.MustCompile(`\n(\n|\s*(- |\d+\. |\|))`)

// marked returns the passages of a page that have the marker.
func marked(page, marker string) []string {
	if !strings.Contains(page, marker) {
		return nil
	}
	return slices.DeleteFunc(passageBreak.Split(page, -1), func(p string) bool { return !strings.Contains(p, marker) })
}

// missing returns the values that a passage does not state. Each number there counts for one value.
func missing(passage string, values []any) (lacks []any) {
	stated := quantities(passage)
	for _, value := range values {
		if name, ok := value.(string); ok && strings.Contains(passage, name) {
			continue
		}
		if i := slices.Index(stated, describe(value)); i >= 0 {
			stated = slices.Delete(stated, i, i+1)
		} else {
			lacks = append(lacks, describe(value))
		}
	}
	return lacks
}

var (
	linkTarget = regexp.MustCompile(`\]\([^)]*\)`)
	quantity   = regexp.MustCompile(`\b(\d+(?:,\d{3})*)\b(?:[\s-]+(\w+))?`)
	durations  = map[string]time.Duration{"ms": time.Millisecond, "s": time.Second, "second": time.Second, "minute": time.Minute, "hour": time.Hour}
	sizes      = map[string]Bytes{"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
)

// quantities returns the numbers of a passage, as describe writes them.
func quantities(passage string) (all []string) {
	for _, m := range quantity.FindAllStringSubmatch(linkTarget.ReplaceAllString(passage, ""), -1) {
		n, _ := strconv.ParseInt(strings.ReplaceAll(m[1], ",", ""), 10, 64) // too large a number matches no limit
		var value any = n
		if unit := max(durations[m[2]], durations[strings.TrimSuffix(m[2], "s")]); unit > 0 {
			value = time.Duration(n) * unit
		} else if unit := sizes[m[2]]; unit > 0 {
			value = Bytes(n) * unit
		}
		all = append(all, describe(value))
	}
	return all
}

func describe(value any) string {
	if size, ok := value.(Bytes); ok {
		return fmt.Sprint(int64(size), " bytes")
	}
	return fmt.Sprint(value)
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
