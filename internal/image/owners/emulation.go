package owners

import (
	"fmt"
	"strings"
)

// LabelUsers chooses the [Emulation] of a container or a service.
const LabelUsers = "ovnd.users"

// An Emulation says how much of several users a container with one user ID sees. The zero value is like EmulateIDs.
type Emulation string

// The values of [LabelUsers].
const (
	EmulateNone Emulation = "none" // setuid succeeds and changes nothing
	EmulateIDs  Emulation = "ids"  // processes have IDs
	EmulateAll  Emulation = "all"  // files show their owners too, as in a build step
)

// EmulateIDsInPlace is EmulateIDs for a container in which other users may regain capabilities that were added. No process
// joins the user namespace of its new user, which would take those away for good. No label chooses it.
const EmulateIDsInPlace Emulation = "ids-in-place"

// EmulationOf returns the value of [LabelUsers] in the first set of labels that has it, or "".
func EmulationOf(sets ...map[string]string) (Emulation, error) {
	for _, labels := range sets {
		text, ok := labels[LabelUsers]
		if !ok {
			continue
		}
		e := Emulation(strings.ToLower(strings.TrimSpace(text)))
		if e != EmulateNone && e != EmulateIDs && e != EmulateAll {
			return "", fmt.Errorf("label %s=%q: want %s, %s or %s", LabelUsers, text, EmulateAll, EmulateIDs, EmulateNone)
		}
		return e, nil
	}
	return "", nil
}
