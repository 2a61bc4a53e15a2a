package cli

import (
	"strings"
	"time"

	units "github.com/docker/go-units"
)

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

func Seconds(s float64) string {
	return strings.ToLower(units.HumanDuration(time.Duration(s * float64(time.Second))))
}
