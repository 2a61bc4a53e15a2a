package overlay

import "strings"

// RefersTo reports whether a user's term means a network: its name, its ID or the start of
// that. A term of less than the 12 digits that `network ls` shows may be the name of
// another network.
func RefersTo(term, id, name string) bool {
	return term == name || term == id || len(term) >= 12 && strings.HasPrefix(id, term)
}

// NetworkName returns the name of the network that a term means: its ID, its name or the
// start of its ID. names are the networks' names by ID. An unknown or ambiguous term is
// returned unchanged.
func NetworkName(names map[string]string, term string) string {
	if name := names[term]; name != "" {
		return name
	}
	var found []string
	for id, name := range names {
		if name == term {
			return name
		}
		if strings.HasPrefix(id, term) {
			found = append(found, name)
		}
	}
	if term != "" && len(found) == 1 {
		return found[0]
	}
	return term
}
