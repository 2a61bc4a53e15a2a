package directory

import (
	"fmt"
	"strings"
)

// FindNetwork returns the network that a user's term means, as dockerd does: by ID, else by
// name, else by the start of the ID. describe returns a network's ID and name. Several matches
// are an error.
func FindNetwork[N any](list []N, term string, describe func(N) (id, name string)) (n N, found bool, err error) {
	var byName, byPrefix []N
	for _, one := range list {
		switch id, name := describe(one); {
		case id == term:
			return one, true, nil
		case name == term:
			byName = append(byName, one)
		case term != "" && strings.HasPrefix(id, term):
			byPrefix = append(byPrefix, one)
		}
	}
	matches, by := byName, "name"
	if len(byName) == 0 {
		matches, by = byPrefix, "ID prefix"
	}
	switch len(matches) {
	case 0:
		return n, false, nil
	case 1:
		return matches[0], true, nil
	}
	return n, false, fmt.Errorf("network %s is ambiguous (%d matches found based on %s)", term, len(matches), by)
}
