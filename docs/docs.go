// Package docs gives programs what the documentation says.
package docs

import (
	_ "embed"
	"regexp"
	"strings"
)

//go:embed reference/drops.md
var dropsPage string

// A DropReason explains why packets were dropped.
type DropReason struct {
	Cause  string `json:"cause"`
	Remedy string `json:"remedy"`
}

// linkText matches a Markdown link, whose text it captures.
var linkText = regexp.MustCompile(`\[([^\]]*)\]\([^)]*\)`)

// DropReasons returns the tables of drop reasons, by reason, as plain text.
func DropReasons() map[string]DropReason {
	reasons := make(map[string]DropReason)
	for line := range strings.Lines(dropsPage) {
		cells := strings.Split(strings.Trim(strings.TrimSpace(line), "|"), "|")
		if len(cells) != 3 || !strings.HasPrefix(strings.TrimSpace(cells[0]), "`") {
			continue
		}
		r := DropReason{Cause: plain(cells[1]), Remedy: plain(cells[2])}
		for name := range strings.SplitSeq(cells[0], ",") {
			reasons[strings.Trim(name, " `")] = r
		}
	}
	return reasons
}

// plain removes Markdown from a table's cell.
func plain(cell string) string {
	return strings.ReplaceAll(linkText.ReplaceAllString(strings.TrimSpace(cell), "$1"), "`", "")
}
