package directory

import (
	"fmt"
	"strings"
)

// AmbiguityWarning returns the warning about a name that means one thing on the chosen network, and
// something else on others. It has the full names.
func AmbiguityWarning(name, chosen string, others []string) string {
	name = CanonicalName(name)
	return fmt.Sprintf("%s is on several networks, and means %[1]s.%s here: write that or %[1]s.%[3]s to choose",
		name, chosen, strings.Join(others, " or "+name+"."))
}

// AwayFromHome says why a guest's name does not lead to the network found: see [Homes].
func AwayFromHome(name, home, found string) string {
	return fmt.Sprintf("%s means %[1]s.%s until this guest restarts, and that does not exist now: for the one on network %s write %[1]s.%[3]s",
		CanonicalName(name), home, found)
}
