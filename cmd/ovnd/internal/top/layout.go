package top

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	units "github.com/docker/go-units"
)

// A column of the table, in the order of the screen.
type column struct {
	title string
	width int // the name takes what is left
	value func(*row) string
}

var columns = []column{
	{"IN/s", 8, func(r *row) string { return size(r, r.in) }},
	{"OUT/s", 8, func(r *row) string { return size(r, r.out) }},
	{"PACKETS/s", 9, func(r *row) string {
		if r.section == drops {
			return ""
		}
		return number(r.packets)
	}},
	{"OPEN", 5, func(r *row) string {
		if r.connections < 0 {
			return ""
		}
		return strconv.Itoa(r.connections)
	}},
	{"RTT", 7, func(r *row) string { return duration(r.roundTrip) }},
	{"DROPS/s", 8, func(r *row) string {
		if r.section == drops {
			return number(r.dropped)
		}
		return zeroless(r.dropped)
	}},
}

// leaving are the columns that a narrow screen leaves out, in this order.
var leaving = []string{"PACKETS/s", "RTT", "DROPS/s", "OPEN", "OUT/s"}

const (
	minName     = 20 // columns for the name, while there is another to give up
	networkAt   = 84 // the width from which on there is a column for the network
	networkName = 16
)

// columnsFor returns the columns for a width, and the widths of name and network.
func columnsFor(width int) (shown []column, name, network int) {
	shown = append(shown, columns...)
	if width >= networkAt {
		network = networkName + min(max(width-100, 0)/3, 24)
	}
	room := func() int {
		left := width - network
		if network > 0 {
			left--
		}
		for _, c := range shown {
			left -= c.width + 1
		}
		return left
	}
	for _, title := range leaving {
		if room() >= minName {
			break
		}
		for i, c := range shown {
			if c.title == title {
				shown = append(shown[:i], shown[i+1:]...)
				break
			}
		}
	}
	return shown, max(room(), 1), network
}

// size formats bytes per second, for example 12.3MB.
func size(r *row, v float64) string {
	if r.section == drops {
		return ""
	}
	if v == 0 {
		return "0"
	}
	return units.HumanSizeWithPrecision(v, 3)
}

func number(v float64) string {
	if v > 0 && v < 10 {
		return strconv.FormatFloat(v, 'f', 1, 64)
	}
	return units.CustomSize("%.3g%s", v, 1000, []string{"", "k", "M", "G", "T"})
}

func zeroless(v float64) string {
	if v == 0 {
		return ""
	}
	return number(v)
}

func duration(d time.Duration) string {
	switch {
	case d == 0:
		return ""
	case d < time.Millisecond:
		return strconv.Itoa(int(d.Microseconds())) + "µs"
	case d < 100*time.Millisecond:
		return strconv.FormatFloat(d.Seconds()*1000, 'f', 1, 64) + "ms"
	}
	return strconv.Itoa(int(d.Milliseconds())) + "ms"
}

// shorten removes the middle of s, because names differ at both ends.
func shorten(s string, width int) string {
	r := []rune(s)
	switch {
	case len(r) <= width:
		return s
	case width < 5:
		return string(r[:width])
	}
	head := (width - 1) * 2 / 3
	return string(r[:head]) + "…" + string(r[len(r)-(width-1-head):])
}

// line formats one row.
func line(r *row, shown []column, name, network int) string {
	title := r.name
	switch {
	case r.section == drops:
		title = fmt.Sprintf("%s (%d in all)", r.name, r.total)
	case r.section == services && network == 0:
		title += " on " + r.network // a service has a row for each network
	}
	b := &strings.Builder{}
	fmt.Fprintf(b, "%-*s", name, shorten(title, name))
	if network > 0 {
		other := r.network
		if r.section == networks {
			other = ""
		}
		fmt.Fprintf(b, " %-*s", network, shorten(other, network))
	}
	for _, c := range shown {
		fmt.Fprintf(b, " %*s", c.width, c.value(r))
	}
	return strings.TrimRight(b.String(), " ")
}

// head formats the line above a section.
func head(s section, count, all int, shown []column, name, network int) string {
	title := sectionNames[s]
	if count < all {
		title += fmt.Sprintf(" (%d of %d)", count, all)
	}
	b := &strings.Builder{}
	fmt.Fprintf(b, "%-*s", name, shorten(title, name))
	if network > 0 {
		other := "NETWORK"
		if s == networks || s == drops {
			other = ""
		}
		fmt.Fprintf(b, " %-*s", network, other)
	}
	for _, c := range shown {
		fmt.Fprintf(b, " %*s", c.width, c.title)
	}
	return b.String()
}

// share divides lines among the sections, which have need rows. No section gets more
// than it needs, and sections with few rows are complete.
func share(lines int, need [numSections]int) (got [numSections]int) {
	for lines > 0 {
		open := 0
		for s := range need {
			if got[s] < need[s] {
				open++
			}
		}
		if open == 0 {
			break
		}
		each := max(lines/open, 1)
		for s := range need {
			n := min(each, need[s]-got[s], lines)
			got[s] += n
			lines -= n
		}
	}
	return got
}
