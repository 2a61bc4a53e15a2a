package label

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/agext/levenshtein"
)

// This file finds labels that are meant for ovnd and have no effect: mistyped, unknown or misplaced ones.

const prefix = "ovnd"

// keyRE splits a key in lower case into a prefix, a name and the rest, at any separator.
var keyRE = regexp.MustCompile(`^(?:(?:com|io|org|dev)\.)?(ovnd|[a-z]+)[._/: -]*((?:client|drain)[._ -][a-z]+|[a-z]+(?:-ip|6\b)?)?[._/: -]*(.*)$`)

// CheckKeys returns an error that names each of an object's labels that has no effect there, with the remedy. It
// passes the keys in excused, which may be nil.
func CheckKeys(place Place, all, excused map[string]string) error {
	var errs []error
	for _, key := range slices.Sorted(maps.Keys(all)) {
		_, isExcused := excused[key]
		if remedy := check(place, key); remedy != "" && !isExcused && key != Deployed {
			errs = append(errs, fmt.Errorf("label %+q would have no effect: %s", key, remedy))
		}
	}
	return errors.Join(errs...)
}

// check returns the remedy for a key, or "" if the key is right or is not meant for ovnd.
func check(place Place, key string) string {
	m := keyRE.FindStringSubmatch(strings.Map(toASCII, strings.ToLower(strings.TrimSpace(key))))
	if m == nil || m[2] == "" || !resembles(m[1], prefix) {
		return ""
	}
	name, rest := m[2], m[3]
	i := slices.IndexFunc(table, func(l *Label) bool { return resembles(name, l.name()) })
	switch {
	case name == "deny" || name == "block":
		return "rules list only the clients that may connect, as in ovnd.allow.PORT=CLIENTS, and deny all others"
	case i < 0 && m[1] == prefix:
		return "the nearest name is " + nearest(name).keyFor("") + ", and ovnd knows " + known()
	case i < 0:
		return ""
	}
	l := table[i]
	if likely := l.keyFor(rest); likely != key {
		return "did you mean " + likely + "?"
	}
	if slices.Contains(l.Places, place) {
		return ""
	}
	if l.Places[0] == OnTask {
		return "set it on a service's containers, with --container-label"
	}
	return "set it on a service, with --label or under deploy.labels"
}

// toASCII maps a character of a key so that the key can be compared with the ASCII key that it looks like. A letter of
// another script, such as a Cyrillic o, counts as a typo. A combining mark or an invisible character is dropped.
func toASCII(c rune) rune {
	const fullwidthOffset = '！' - '!'
	switch {
	case ' ' <= c && c <= '~':
		return c
	case '！' <= c && c <= '～':
		return c - fullwidthOffset
	case unicode.IsLower(c):
		return 'x'
	}
	return -1
}

// name returns the label's key without the prefix, and without the dot before ports.
func (l *Label) name() string { return strings.Trim(l.Key[len(prefix):], ".") }

// keyFor returns the label's key for some ports, which may be empty.
func (l *Label) keyFor(ports string) string {
	if strings.HasSuffix(l.Key, ".") {
		return l.Key + cmp.Or(ports, "PORT")
	}
	return l.Key
}

// nearest returns the label whose name needs the fewest edits. A name that begins with the typed one comes first.
func nearest(typed string) *Label {
	distance := func(l *Label) int {
		if strings.HasPrefix(l.name(), typed) || strings.HasPrefix(typed, l.name()) {
			return 0
		}
		return levenshtein.Distance(typed, l.name(), nil)
	}
	return slices.MinFunc(table, func(a, b *Label) int { return distance(a) - distance(b) })
}

func known() string {
	keys := make([]string, len(table))
	for i, l := range table {
		keys[i] = l.keyFor("")
	}
	return strings.Join(keys, ", ")
}

// resembles reports whether typed is word with one typo, or with two in a long word. A swap counts as one.
func resembles(typed, word string) bool {
	sameLetters := slices.Equal(slices.Sorted(slices.Values([]byte(typed))), slices.Sorted(slices.Values([]byte(word))))
	return sameLetters || levenshtein.Distance(typed, word, nil) <= 1+len(word)/5
}
