package directory

import "strings"

// GuestSuffix ends the name of each endpoint that a manager opens for a guest: HOST.KEY.guest, or
// SERVICE.HOST.guest in a service's place.
const GuestSuffix = ".guest"

// IsGuest reports whether a guest has chosen the endpoint's Name and TaskAliases.
func (ep *Endpoint) IsGuest() bool {
	rest, ok := strings.CutSuffix(ep.Name, GuestSuffix)
	return ok && strings.Contains(rest, ".")
}
