package resolver

import (
	"cmp"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// atHome keeps a guest's short name on one network: see [directory.Homes]. The search of the networks has found r, which
// may be nil, on the network on. If the name's home lacks it now, the result is a record without addresses.
func (c *client) atHome(networks []*index, name string, r *record, on *index) (*record, *index) {
	if r == nil || on.snap.Homes == nil {
		return r, on
	}
	isShort, hasChoice := on.lookupAny(name) != nil, c.scope.All || c.scope.IsDefault || len(networks) > 1
	if !isShort || !hasChoice {
		return r, on
	}
	search := directory.Search{IsDefault: c.scope.All || c.scope.IsDefault}
	for _, ix := range networks {
		search.Networks = append(search.Networks, ix.snap)
	}
	service, _ := cutSlot(serviceOf(name)) // tasks.db and db.1 follow db
	home := on.snap.Homes.Pin(service, on.snap, search)
	if home == on.snap.Name {
		return r, on
	}
	for _, ix := range networks {
		if own := ix.lookupAny(name); own != nil && ix.snap.Name == home {
			return own, ix
		}
	}
	return &record{home: home}, on
}

// lookupAny is like lookup, and includes the names of guests.
func (ix *index) lookupAny(name string) *record { return cmp.Or(ix.lookup(name), ix.lookupGuest(name)) }
