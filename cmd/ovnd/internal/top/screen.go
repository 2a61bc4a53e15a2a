package top

import (
	"strings"
	"unicode/utf8"

	"github.com/ovnd/ovnd/api/types"
)

// A view has the user's choices: sorting, filter and scrolling.
type view struct {
	Filter
	order  string
	only   section // numSections: all
	offset int     // rows of the only section that are scrolled away
	typing bool    // the user types Filter.text
	paused bool
}

// Escape sequences of ECMA-48, which all current terminals support.
const (
	reverse = "\x1b[7m"
	bold    = "\x1b[1m"
	plain   = "\x1b[0m"
)

// render returns the lines of the screen: at most height lines, none wider than width.
// problem says why the counters are out of date, or is empty.
func (v *view) render(before, after *types.Counters, problem string, width, height int) []string {
	var by [numSections][]row
	list := rows(before, after)
	sortRows(list, v.order)
	for i := range list {
		r := &list[i]
		shown := v.only == numSections || v.only == r.section
		if v.chooses(r) && shown {
			by[r.section] = append(by[r.section], *r)
		}
	}
	lines := []string{bold + shorten(v.title(after, problem), width) + plain}
	var need [numSections]int
	heads := 0
	for s := range by {
		need[s] = len(by[s])
		if need[s] > 0 {
			heads++
		}
	}
	if v.only < numSections {
		v.offset = max(min(v.offset, need[v.only]-(height-2-heads)), 0)
		by[v.only] = by[v.only][v.offset:]
	}
	shown, name, network := columnsFor(width)
	for s, n := range share(height-2-heads, need) {
		n = min(n, len(by[s]))
		if n == 0 {
			continue
		}
		lines = append(lines, reverse+head(section(s), n, need[s], shown, name, network)+plain)
		for i := range by[s][:n] {
			lines = append(lines, line(&by[s][i], shown, name, network))
		}
	}
	if heads == 0 {
		lines = append(lines, shorten("Nothing matches the filter.", width))
	}
	lines = lines[:min(len(lines), max(height-1, 1))]
	for len(lines) < height-1 {
		lines = append(lines, "")
	}
	return append(lines, v.keys(width))
}

// title describes the node and the view.
func (v *view) title(c *types.Counters, problem string) string {
	parts := []string{"ovnd top", c.Hostname, c.Time.Local().Format("15:04:05"), "by " + v.order}
	if v.Network != "" {
		parts = append(parts, "network "+v.Network)
	}
	if v.Service != "" {
		parts = append(parts, "service "+v.Service)
	}
	if v.text != "" && !v.typing {
		parts = append(parts, "filter "+v.text)
	}
	if v.paused {
		parts = append(parts, "paused")
	}
	if problem != "" {
		parts = append(parts, problem)
	}
	return strings.Join(parts, "  ")
}

// keys returns help for as many keys as fit.
func (v *view) keys(width int) string {
	if v.typing {
		return shorten("Filter: "+v.text+"_  (Enter keeps it, Esc clears it)", width)
	}
	text := ""
	for _, key := range []string{"q quit", "< > sort", "/ filter", "Tab section", "↑ ↓ scroll", "Space pause"} {
		next := strings.TrimSpace(text + "  " + key)
		if utf8.RuneCountInString(next) > width {
			break
		}
		text = next
	}
	return text
}

// press changes the view according to a key. It returns false if the key ends the
// program.
func (v *view) press(key string) bool {
	if key == "\x03" { // ctrl-C
		return false
	}
	if v.typing {
		v.edit(key)
		return true
	}
	switch key {
	case "q", "Q", "\x04":
		return false
	case "<", "\x1b[D":
		v.reorder(-1)
	case ">", "\x1b[C", "s":
		v.reorder(1)
	case "/", "f":
		v.typing = true
	case "\x1b":
		v.text, v.only, v.offset = "", numSections, 0
	case "\t":
		v.only, v.offset = (v.only+1)%(numSections+1), 0
	case "\x1b[A", "k":
		v.offset = max(v.offset-1, 0)
	case "\x1b[B", "j":
		v.offset++
	case " ":
		v.paused = !v.paused
	}
	return true
}

// edit changes the filter's text.
func (v *view) edit(key string) {
	switch {
	case key == "\r" || key == "\n":
		v.typing = false
	case key == "\x1b":
		v.typing, v.text = false, ""
	case key == "\x7f" || key == "\b":
		r := []rune(v.text)
		v.text = string(r[:max(len(r)-1, 0)])
	case key >= " " && key[0] != 0x1b && len(v.text) < maxFilter:
		v.text += key
	}
}

// maxFilter limits the filter's text, in bytes.
const maxFilter = 64

func (v *view) reorder(by int) {
	for i, o := range orders {
		if o == v.order {
			v.order = orders[(i+by+len(orders))%len(orders)]
			return
		}
	}
}
