package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"text/template"
	"time"

	"github.com/docker/cli/templates"
	units "github.com/docker/go-units"
)

// ColumnGap is the number of spaces between two columns of a table.
const ColumnGap = 3

// Day is 24 hours.
const Day = 24 * time.Hour

// Relative returns a time as "3 hours ago" or "in 6 days".
func Relative(t time.Time) string {
	if left := time.Until(t); left > 0 {
		return "in " + strings.ToLower(units.HumanDuration(left))
	}
	return strings.ToLower(units.HumanDuration(time.Since(t))) + " ago"
}

// Until returns " until Jan 2", with the time of day if the end is near, or "" for the zero time.
func Until(end, now time.Time) string {
	layout := "Jan 2"
	switch left := end.Sub(now); {
	case end.IsZero():
		return ""
	case left < time.Hour:
		layout = "Jan 2 15:04:05"
	case left < 2*Day:
		layout = "Jan 2 15:04"
	case left > 300*Day:
		layout = "Jan 2, 2006"
	}
	return " until " + end.In(now.Location()).Format(layout)
}

// Seconds returns a duration in words, such as "3 hours".
func Seconds(s float64) string {
	return strings.ToLower(units.HumanDuration(time.Duration(s * float64(time.Second))))
}

// Join returns the texts of a list's items with sep between them.
func Join[T fmt.Stringer](list []T, sep string) string {
	texts := make([]string, len(list))
	for i, item := range list {
		texts[i] = item.String()
	}
	return strings.Join(texts, sep)
}

// ParseFormat returns the template of --format, which may be "json".
func ParseFormat(format string) (*template.Template, error) {
	if format == "json" {
		format = "{{json .}}"
	}
	tmpl, err := templates.Parse(format)
	if err != nil {
		return nil, Exit(exitBadFormat, "template parsing error: "+err.Error())
	}
	return tmpl, nil
}

// PrintJSON prints a report as indented JSON.
func PrintJSON(w io.Writer, report any) error {
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	return enc.Encode(report)
}
